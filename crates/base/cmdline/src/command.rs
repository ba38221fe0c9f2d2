//! Commands and subcommands: a program's table of them, and the command that the arguments name.
//!
//! Upstream: spf13/cobra as etcd's tools set it up.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use gotext::strconv::quote;

use crate::completion::Shell;
use crate::{Failure, Flag, Flags, Kind, parse, positional};

/// Largest edit distance at which a command is suggested for an unknown word.
const SUGGESTION_DISTANCE_MAX: usize = 2;

/// The function that runs a command.
pub type Run = fn(&Invocation<'_>) -> Result<(), Failure>;

/// The action of a command.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// Shows the help of a group.
    Group,
    /// Shows the version. Only the program's `main` knows the commit.
    Version,
    /// Prints a completion script.
    Completion(Shell),
    /// Calls a function.
    Run(Run),
}

/// A command, or a group of commands.
#[derive(Clone, Debug)]
pub struct Command {
    /// Its word on the command line.
    pub name: &'static str,
    /// Length of its shortest abbreviation. A new command sets it to leave shorter ones to the command that had them.
    pub abbreviation_min: usize,
    /// Its arguments in the usage line.
    pub arguments: &'static str,
    /// Its description in lists of commands.
    pub short: &'static str,
    /// A paragraph for its own help.
    pub long: &'static str,
    /// Its own flags. A group repeats those switches of its commands that may stand before the command's word.
    pub flags: &'static [Flag],
    /// Commands of a group.
    pub commands: Vec<Command>,
    /// Flags without which it does not run. The program checks them.
    pub required: &'static [&'static str],
    /// Its action.
    pub action: Action,
}

impl Command {
    /// Sets the flags without which the command does not run.
    #[must_use]
    pub fn requiring(self, required: &'static [&'static str]) -> Self {
        Self { required, ..self }
    }

    /// Finds the subcommand that a word names: in full, or by a prefix that no other subcommand has.
    pub fn child(&self, word: &str) -> Option<&Self> {
        if let Some(exact) = self.commands.iter().find(|child| child.name == word) {
            return Some(exact);
        }
        let mut starting = self
            .commands
            .iter()
            .filter(|child| word.len() >= child.abbreviation_min && child.name.starts_with(word));
        starting.next().filter(|_| starting.next().is_none())
    }
}

/// Makes a command without subcommands.
pub fn leaf(
    name: &'static str,
    arguments: &'static str,
    short: &'static str,
    flags: &'static [Flag],
    run: Run,
) -> Command {
    Command { arguments, flags, action: Action::Run(run), ..group(name, short, Vec::new()) }
}

/// Makes a group of commands.
pub fn group(name: &'static str, short: &'static str, commands: Vec<Command>) -> Command {
    Command {
        name,
        abbreviation_min: 0,
        arguments: "",
        short,
        long: "",
        flags: &[],
        commands,
        required: &[],
        action: Action::Group,
    }
}

/// A command to run.
#[derive(Debug)]
pub struct Invocation<'s> {
    /// The commands from the root to this one.
    pub path: Vec<&'s Command>,
    /// Its flags.
    pub flags: Flags,
    /// The positional arguments.
    pub arguments: Vec<Vec<u8>>,
    /// The arguments after the first `--`, if there is one. They are also part of `arguments`.
    pub after_dashes: Option<Vec<Vec<u8>>>,
}

impl Invocation<'_> {
    /// Returns the only positional argument, or `complaint` as the error if there is not exactly one.
    pub fn only_argument(&self, complaint: &str) -> Result<&[u8], Failure> {
        match self.arguments.as_slice() {
            [only] => Ok(only),
            _ => Err(Failure::arguments(complaint)),
        }
    }
}

/// Refuses the arguments after the first `used` ones, which etcd's tools drop. An empty argument, as from `"$OPTIONS"`, loses nothing.
///
/// # Errors
/// There is such an argument. The error does not quote it, because it may be a part of a secret.
pub fn refuse_surplus(arguments: &[Vec<u8>], used: usize) -> Result<(), Failure> {
    if arguments.iter().skip(used).all(Vec::is_empty) {
        return Ok(());
    }
    Err(Failure::arguments(match used {
        0 => "too many arguments: this command takes only flags".to_owned(),
        _ => format!(
            "too many arguments: this command takes at most {used}; put quotes around a key or value that has spaces or quotes"
        ),
    }))
}

/// Why a command line is invalid.
#[derive(Debug)]
pub struct Refusal<'s> {
    /// The error in the words of cobra or pflag.
    pub text: String,
    /// If a flag is wrong: the commands from the root to the one that was called. `None` if there is no such command.
    pub path: Option<Vec<&'s Command>>,
}

/// Finds the command, and parses its flags and the `common` ones, which all commands have.
///
/// The words of the command may stand anywhere among the flags, and a prefix of a word is enough if it is unambiguous.
pub fn parse_command<'s>(
    root: &'s Command,
    common: &[Flag],
    arguments: &[OsString],
) -> Result<Invocation<'s>, Refusal<'s>> {
    let arguments: Vec<&[u8]> = arguments.iter().map(|argument| argument.as_bytes()).collect();
    let (path, flags, rest) = locate(root, common, &arguments)
        .map_err(|word| Refusal { text: unknown_command(root, &word), path: None })?;
    match parse(&flags, &rest) {
        Ok((flags, arguments)) => {
            Ok(Invocation { path, flags, arguments, after_dashes: after_dashes(&rest) })
        }
        Err(error) => Err(Refusal { text: error.to_string(), path: Some(path) }),
    }
}

/// The commands from the root to the one that was found, its flags with the common ones, and the arguments without its words.
type Located<'s, 'a> = (Vec<&'s Command>, Vec<Flag>, Vec<&'a [u8]>);

/// Finds the command that the arguments name.
///
/// # Errors
/// The first word, if it is no command.
pub(crate) fn locate<'s, 'a>(
    root: &'s Command,
    common: &[Flag],
    arguments: &[&'a [u8]],
) -> Result<Located<'s, 'a>, String> {
    let mut path = vec![root];
    let mut rest = arguments.to_vec();
    let mut flags = [root.flags, common].concat();
    while let Some(current) = path.last().copied() {
        let Some((place, word)) = first_word(&rest, &flags) else { break };
        let Some(child) = current.child(&word) else {
            if path.len() == 1 {
                return Err(word);
            }
            break;
        };
        rest.remove(place);
        path.push(child);
        flags = [child.flags, common].concat();
    }
    Ok((path, flags, rest))
}

/// Finds the command that the words after `help` name. As in cobra, only the first word must be a command.
///
/// # Errors
/// The message for an unknown command. The program prints it, and then the help of the root.
pub fn help_topic<'s>(root: &'s Command, words: &[Vec<u8>]) -> Result<Vec<&'s Command>, String> {
    let text = |word: &Vec<u8>| String::from_utf8_lossy(word).into_owned();
    let mut path = vec![root];
    for word in words {
        match path.last().and_then(|command| command.child(&text(word))) {
            Some(child) => path.push(child),
            None if path.len() == 1 => {
                let topics: Vec<String> =
                    words.iter().map(|word| format!("`{}`", text(word))).collect();
                return Err(format!("Unknown help topic [{}]", topics.join(" ")));
            }
            None => break,
        }
    }
    Ok(path)
}

/// The first argument that is neither a flag nor a flag's value, with its position.
fn first_word(arguments: &[&[u8]], flags: &[Flag]) -> Option<(usize, String)> {
    let is_switch =
        |name: &str| flags.iter().any(|flag| flag.kind == Kind::Bool && flag.is_named_by(name));
    positional(arguments, |name| !is_switch(name))
        .find(|(_, word)| !word.is_empty())
        .map(|(place, word)| (place, word.into_owned()))
}

/// The error for an unknown command, with the commands that may have been meant.
fn unknown_command(root: &Command, word: &str) -> String {
    let mut text = format!("unknown command {} for {:?}", quote(word.as_bytes()), root.name);
    let similar = similar(root, word);
    if !similar.is_empty() {
        text.push_str(&format!("\n\nDid you mean this?\n\t{}\n", similar.join("\n\t")));
    }
    text
}

fn similar(root: &Command, word: &str) -> Vec<&'static str> {
    let word = word.to_lowercase();
    root.commands
        .iter()
        .filter(|command| command.name != "help")
        .filter(|command| {
            // A new command with a short name would be added to the suggestions for many words.
            let is_new = usize::from(command.abbreviation_min > 0);
            strsim::levenshtein(&word, command.name) <= SUGGESTION_DISTANCE_MAX - is_new
                || command.name.starts_with(&word)
        })
        .map(|command| command.name)
        .collect()
}

fn after_dashes(arguments: &[&[u8]]) -> Option<Vec<Vec<u8>>> {
    let dashes = arguments.iter().position(|argument| *argument == b"--")?;
    Some(arguments.iter().skip(dashes + 1).map(|argument| argument.to_vec()).collect())
}
