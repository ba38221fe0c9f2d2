//! Completion of command lines in shells.
//!
//! `etcdctl completion bash` prints a script for the shell ([`script`]). While somebody types, the script calls
//! `etcdctl __complete WORD...` with the words so far, the last of them incomplete, and [`answer`] finds the candidates in the table
//! of commands. The answer is that of cobra, so that the scripts of etcd's own packages work too: a line for each candidate, with
//! its description after a tab, and at the end `:4`, or `:0` if the word may also name a file, or `:6` if no space must follow it.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use crate::command::locate;
use crate::{Action, Command, Flag, Kind, flag, group};

/// The hidden command that the scripts call.
const COMPLETE: &str = "__complete";
/// The same, for answers without descriptions.
const COMPLETE_BARE: &str = "__completeNoDesc";

const BASH: &str = include_str!("completion/bash.sh");
const FISH: &str = include_str!("completion/fish.fish");
const POWERSHELL: &str = include_str!("completion/powershell.ps1");
const ZSH: &str = include_str!("completion/zsh.zsh");

/// A shell for which there is a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shell {
    /// GNU bash.
    Bash,
    /// fish.
    Fish,
    /// PowerShell.
    Powershell,
    /// zsh.
    Zsh,
}

const FLAGS: &[Flag] =
    &[flag("no-descriptions", Kind::Bool, "false", "disable completion descriptions")];

/// Makes the command `completion`, with a subcommand for each shell.
pub fn completion() -> Command {
    let command = |name, short, shell| Command {
        flags: FLAGS,
        action: Action::Completion(shell),
        ..group(name, short, Vec::new())
    };
    group(
        "completion",
        "Generates completion scripts for shells",
        vec![
            command("bash", "Generates a script for bash", Shell::Bash),
            command("fish", "Generates a script for fish", Shell::Fish),
            command("powershell", "Generates a script for powershell", Shell::Powershell),
            command("zsh", "Generates a script for zsh", Shell::Zsh),
        ],
    )
}

/// Returns the script that makes a shell complete the command lines of a program.
pub fn script(shell: Shell, program: &str, has_descriptions: bool) -> String {
    let template = match shell {
        Shell::Bash => BASH,
        Shell::Fish => FISH,
        Shell::Powershell => POWERSHELL,
        Shell::Zsh => ZSH,
    };
    let command = if has_descriptions { COMPLETE } else { COMPLETE_BARE };
    template.replace("PROGRAM", program).replace("COMPLETE", command)
}

/// Returns the candidates for a positional argument, given the words before it and its start. `None` means that it may be a file.
pub type Operands<'a> = dyn Fn(&[OsString], &str) -> Option<Vec<String>> + 'a;

/// Answers the call of a script; `None` if the arguments are an ordinary command line. The flags in `common` belong to all commands.
pub fn answer(
    root: &Command,
    common: &[Flag],
    arguments: &[OsString],
    operands: &Operands<'_>,
) -> Option<String> {
    let (first, given) = arguments.split_first()?;
    let has_descriptions = match first.to_str()? {
        COMPLETE => true,
        COMPLETE_BARE => false,
        _ => return None,
    };
    let words: Vec<&[u8]> = given.iter().map(|word| word.as_bytes()).collect();
    let (typed, before) = words.split_last().map_or((&b""[..], &[][..]), |(l, b)| (*l, b));
    let typed = String::from_utf8_lossy(typed);
    let proposal =
        propose(root, common, before, &typed, || operands(&given[..before.len()], &typed));
    let end = match &proposal.candidates[..] {
        _ if proposal.may_be_file => ":0\n",
        // Like a directory, it goes on.
        [only] if only.word.ends_with('/') => ":6\n",
        _ => ":4\n",
    };
    let mut text = String::new();
    for Candidate { word, help } in proposal.candidates {
        text.push_str(&word);
        if has_descriptions && !help.is_empty() {
            text.push_str(&format!("\t{help}"));
        }
        text.push('\n');
    }
    text.push_str(end);
    Some(text)
}

/// A word to propose.
struct Candidate {
    word: String,
    help: &'static str,
}

/// The words that may stand in a place.
#[derive(Default)]
struct Proposal {
    candidates: Vec<Candidate>,
    may_be_file: bool,
}

/// Finds the words that begin with `typed` and may follow those `before`.
fn propose(
    root: &Command,
    common: &[Flag],
    before: &[&[u8]],
    typed: &str,
    operands: impl FnOnce() -> Option<Vec<String>>,
) -> Proposal {
    let any_file = || Proposal { candidates: Vec::new(), may_be_file: true };
    // After an unknown command, there is nothing to propose.
    let Ok((path, flags, rest)) = locate(root, common, before) else { return Proposal::default() };
    let Some(command) = path.last() else { return Proposal::default() };
    match last_flag(&flags, &rest) {
        Place::Value(flag) => return values(flag, "", typed),
        Place::AfterDashes => return any_file(),
        Place::Free => {}
    }
    if let Some((name, value)) = typed.split_once('=')
        && let Some(flag) = flags.iter().find(|flag| flag.is_named_by(name))
    {
        return values(flag, &format!("{name}="), value);
    }
    if typed.starts_with('-') {
        let named = flags.iter().map(|flag| (format!("--{}", flag.name), flag.help));
        return Proposal { candidates: starting_with(typed, named), may_be_file: false };
    }
    if command.commands.is_empty() {
        let Some(words) = operands() else { return any_file() };
        let candidates = starting_with(typed, words.into_iter().map(|word| (word, "")));
        return Proposal { candidates, may_be_file: false };
    }
    let named = command.commands.iter().map(|child| (child.name.to_owned(), child.short));
    Proposal { candidates: starting_with(typed, named), may_be_file: false }
}

fn starting_with(
    typed: &str,
    words: impl Iterator<Item = (String, &'static str)>,
) -> Vec<Candidate> {
    let mut found: Vec<Candidate> = words
        .filter(|(word, _)| word.starts_with(typed))
        .map(|(word, help)| Candidate { word, help })
        .collect();
    found.sort_by(|a, b| a.word.cmp(&b.word));
    found
}

/// The values of a flag, each after `prefix`.
fn values(flag: &Flag, prefix: &str, typed: &str) -> Proposal {
    let fixed = match flag.kind {
        Kind::Choice(values) => values,
        Kind::Bool => &["false", "true"],
        Kind::Text => return Proposal { candidates: Vec::new(), may_be_file: true },
        Kind::List | Kind::Int | Kind::Uint | Kind::Uint32 | Kind::Duration => &[],
    };
    let words = fixed.iter().map(|value| (format!("{prefix}{value}"), ""));
    let typed = format!("{prefix}{typed}");
    Proposal { candidates: starting_with(&typed, words), may_be_file: false }
}

/// The place behind some arguments.
enum Place<'f> {
    /// Anything may follow.
    Free,
    /// The value of a flag follows.
    Value(&'f Flag),
    /// Only positional arguments follow.
    AfterDashes,
}

fn last_flag<'f>(flags: &'f [Flag], arguments: &[&[u8]]) -> Place<'f> {
    let mut place = Place::Free;
    for argument in arguments {
        let text = String::from_utf8_lossy(argument);
        place = match place {
            Place::Value(_) => Place::Free,
            Place::AfterDashes => return place,
            Place::Free if text == "--" => Place::AfterDashes,
            Place::Free => flags
                .iter()
                .find(|flag| flag.kind != Kind::Bool && expects_value(flag, &text))
                .map_or(Place::Free, Place::Value),
        };
    }
    place
}

/// Whether the value of the flag is the next argument. `-nvalue` and `--name=value` are complete.
fn expects_value(flag: &Flag, argument: &str) -> bool {
    argument.starts_with('-')
        && flag.is_named_by(argument)
        && (argument.starts_with("--") || argument.chars().count() == 2)
}
