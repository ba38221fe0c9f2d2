//! The command line of the v2 mode. It has the syntax of the library urfave/cli, which differs from that of the other commands:
//!
//! - Global flags stand before the command. `-name` is the same as `--name`, and short flags cannot be combined.
//! - The flags of a command may also follow its arguments. They are moved to the front, each with the next word if that is no flag.
//! - The long and the short form of a flag cannot be used together.
//!
//! Parsing has no side effects: its outcome is a command to run, or an [`Answer`] with the text to print.
//!
//! Upstream: urfave/cli 1.22.9, with which Debian builds etcd 3.5, and Go's package `flag`. Differs: `exec-watch KEY -- COMMAND` works
//! without flags too, as in upstream's own build.

use gotext::strconv;

use super::help;
use super::spec::{self, Run};

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Bool,
    Int,
    Duration,
    Text,
    /// A text that may be given several times.
    List,
}

/// A flag.
#[derive(Debug)]
pub(super) struct Flag {
    /// Its names without dashes; the first one identifies it.
    pub(super) names: &'static [&'static str],
    pub(super) kind: Kind,
    /// As the help shows it; may be empty.
    pub(super) default: &'static str,
    /// The name of the value in the help.
    pub(super) placeholder: &'static str,
    pub(super) usage: &'static str,
}

/// A command, or a group of commands.
#[derive(Debug)]
pub(super) struct Command {
    pub(super) name: &'static str,
    pub(super) usage: &'static str,
    /// Replaces the line below `USAGE`, if not empty.
    pub(super) usage_text: &'static str,
    pub(super) arguments: &'static str,
    pub(super) description: &'static str,
    pub(super) flags: &'static [Flag],
    pub(super) subcommands: &'static [Command],
    pub(super) run: Run,
}

/// The flags that were given.
#[derive(Debug, Default)]
pub(super) struct Values(Vec<Given>);

#[derive(Debug)]
struct Given {
    flag: &'static Flag,
    /// The name that was used.
    form: &'static str,
    value: Vec<u8>,
}

/// A command to run.
#[derive(Debug)]
pub(super) struct Invocation {
    pub(super) command: &'static Command,
    pub(super) globals: Values,
    pub(super) flags: Values,
    pub(super) arguments: Vec<Vec<u8>>,
}

/// The outcome of a command line that runs no command: a help text, or an error.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Answer {
    pub(super) out: String,
    /// A line for standard error.
    pub(super) error: Option<String>,
    pub(super) exit: i32,
}

impl Values {
    /// The last value of a flag.
    pub(super) fn get(&self, name: &str) -> Option<&[u8]> {
        self.all(name).last()
    }

    /// All values of a flag.
    pub(super) fn all(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        let of_flag = move |given: &&Given| given.flag.names.first() == Some(&name);
        self.0.iter().filter(of_flag).map(|given| given.value.as_slice())
    }

    /// The value as text; empty if the flag is not given.
    pub(super) fn text(&self, name: &str) -> String {
        String::from_utf8_lossy(self.get(name).unwrap_or_default()).into_owned()
    }

    pub(super) fn bool(&self, name: &str) -> bool {
        self.get(name).is_some() && strconv::parse_bool(&self.text(name)).unwrap_or_default()
    }

    /// The value of a number; 0 if the flag is not given.
    pub(super) fn int(&self, name: &str) -> i64 {
        strconv::parse_int(&self.text(name), 0).unwrap_or_default()
    }

    /// Refuses the long and the short form of a flag together.
    fn check_forms(&self, flags: &[&'static Flag]) -> Result<(), String> {
        for flag in flags {
            let is_used = |form: &&&str| self.0.iter().any(|given| given.form == **form);
            let mut used = flag.names.iter().filter(is_used);
            if let (Some(first), Some(second)) = (used.next(), used.next()) {
                return Err(format!("Cannot use two forms of the same flag: {second} {first}"));
            }
        }
        Ok(())
    }
}

/// Parses the whole command line. `version` is that of the program.
pub(super) fn parse(arguments: &[Vec<u8>], version: &str) -> Result<Invocation, Answer> {
    let flags: Vec<&Flag> = spec::GLOBAL.iter().chain([&spec::HELP, &spec::VERSION]).collect();
    let (globals, rest, parsed) = parse_flags(&flags, arguments.to_vec());
    let help = || help::program(version);
    globals.check_forms(&flags).map_err(|error| refusal(format!("{error}\n{}", help()), error))?;
    parsed.map_err(|error| refusal(format!("Incorrect Usage. {error}\n\n{}", help()), error))?;
    if globals.bool("help") {
        return Err(text(help()));
    }
    if globals.bool("version") {
        return Err(text(format!("etcdctl version: {version}\nAPI version: 2\n")));
    }
    let Some((name, rest)) = rest.split_first() else { return Err(text(help())) };
    if let Some(command) = find(spec::COMMANDS, name) {
        return parse_command(command, globals, rest, version);
    }
    match (is_help(name), rest.first()) {
        (true, None) => Err(text(help())),
        (true, Some(topic)) => Err(help_topic("etcdctl", spec::COMMANDS, topic)),
        (false, _) => Err(no_topic(name)),
    }
}

fn parse_command(
    command: &'static Command,
    globals: Values,
    rest: &[Vec<u8>],
    version: &str,
) -> Result<Invocation, Answer> {
    if command.subcommands.is_empty() {
        return parse_leaf("etcdctl", command, globals, rest);
    }
    let help = || help::group(command);
    let flags = [&spec::HELP];
    let (values, rest, parsed) = parse_flags(&flags, rest.to_vec());
    values.check_forms(&flags).map_err(|error| refusal(format!("{error}\n\n{}", help()), error))?;
    parsed.map_err(|error| refusal(format!("Incorrect Usage. {error}\n\n{}", help()), error))?;
    let Some((name, rest)) = rest.split_first().filter(|_| !values.bool("help")) else {
        return Err(text(help()));
    };
    let path = format!("etcdctl {}", command.name);
    if let Some(subcommand) = find(command.subcommands, name) {
        return parse_leaf(&path, subcommand, globals, rest);
    }
    match (is_help(name), rest.first()) {
        (true, None) => Err(text(help::group_as_program(command, version))),
        (true, Some(topic)) => Err(help_topic(&path, command.subcommands, topic)),
        (false, _) => Err(no_topic(name)),
    }
}

fn parse_leaf(
    path: &str,
    command: &'static Command,
    globals: Values,
    rest: &[Vec<u8>],
) -> Result<Invocation, Answer> {
    let flags: Vec<&Flag> = command.flags.iter().chain([&spec::HELP]).collect();
    let words = flags_first(&flags, rest, command.name == "exec-watch");
    let (values, arguments, parsed) = parse_flags(&flags, words);
    parsed.and_then(|()| values.check_forms(&flags)).map_err(|error| {
        refusal(format!("Incorrect Usage: {error}\n\n{}", help::command(path, command)), error)
    })?;
    if values.bool("help") {
        return Err(text(help::command(path, command)));
    }
    Ok(Invocation { command, globals, flags: values, arguments })
}

fn find(commands: &'static [Command], name: &[u8]) -> Option<&'static Command> {
    commands.iter().find(|command| command.name.as_bytes() == name)
}

fn is_help(name: &[u8]) -> bool {
    matches!(name, b"help" | b"h")
}

fn help_topic(path: &str, commands: &'static [Command], topic: &[u8]) -> Answer {
    let known = if is_help(topic) { Some(&spec::HELP_COMMAND) } else { find(commands, topic) };
    known.map_or_else(|| no_topic(topic), |command| text(help::command(path, command)))
}

fn no_topic(name: &[u8]) -> Answer {
    let error = format!("No help topic for '{}'", String::from_utf8_lossy(name));
    Answer { out: String::new(), error: Some(error), exit: 3 }
}

fn text(out: String) -> Answer {
    Answer { out, ..Answer::default() }
}

fn refusal(out: String, error: String) -> Answer {
    Answer { out, error: Some(error), exit: 1 }
}

/// Moves the flags of a command before its arguments, each with the next word if that may be its value. The words after `--` stay
/// arguments. `exec-watch` also needs the dashes themselves, since they separate key and command.
fn flags_first(flags: &[&Flag], words: &[Vec<u8>], keeps_dashes: bool) -> Vec<Vec<u8>> {
    let (mut first, mut others) = (Vec::new(), Vec::new());
    let mut may_be_value = false;
    for (place, word) in words.iter().enumerate() {
        if may_be_value && !is_flag(flags, word) {
            may_be_value = false;
            first.push(word.clone());
        } else if word == b"--" {
            if !keeps_dashes {
                others.insert(0, word.clone());
            }
            others.extend(words.iter().skip(place + usize::from(!keeps_dashes)).cloned());
            break;
        } else if is_flag(flags, word) {
            first.push(word.clone());
            may_be_value = !word.contains(&b'=');
        } else {
            others.push(word.clone());
        }
    }
    first.append(&mut others);
    first
}

fn is_flag(flags: &[&Flag], word: &[u8]) -> bool {
    let Some(name) = word.strip_prefix(b"-") else { return false };
    let name = name.strip_prefix(b"-").unwrap_or(name);
    let name = name.split(|byte| *byte == b'=').next().unwrap_or_default();
    flags.iter().any(|flag| flag.names.iter().any(|known| known.as_bytes() == name))
}

/// Parses flags up to the first word that is none. Returns them with the other words, and the error that ended the parsing.
fn parse_flags(
    flags: &[&'static Flag],
    words: Vec<Vec<u8>>,
) -> (Values, Vec<Vec<u8>>, Result<(), String>) {
    let mut values = Values::default();
    let mut words = words.into_iter().peekable();
    while let Some(word) = words.next_if(|word| word.len() > 1 && word.starts_with(b"-")) {
        if word == b"--" {
            break;
        }
        let next = |words: &mut std::iter::Peekable<_>| words.next();
        match parse_flag(flags, &word, || next(&mut words)) {
            Ok(given) => values.0.push(given),
            Err(error) => return (values, words.collect(), Err(error)),
        }
    }
    (values, words.collect(), Ok(()))
}

fn parse_flag(
    flags: &[&'static Flag],
    word: &[u8],
    next: impl FnOnce() -> Option<Vec<u8>>,
) -> Result<Given, String> {
    let shown = |text: &[u8]| String::from_utf8_lossy(text).into_owned();
    let name = word.strip_prefix(b"-").unwrap_or(word);
    let name = name.strip_prefix(b"-").unwrap_or(name);
    if name.is_empty() || name.starts_with(b"-") || name.starts_with(b"=") {
        return Err(format!("bad flag syntax: {}", shown(word)));
    }
    let (name, value) = match name.iter().position(|byte| *byte == b'=') {
        Some(place) => {
            let (name, value) = name.split_at(place);
            (name, value.get(1..).map(<[u8]>::to_vec))
        }
        None => (name, None),
    };
    let known = flags.iter().find_map(|flag| {
        let form = flag.names.iter().find(|known| known.as_bytes() == name)?;
        Some((*flag, *form))
    });
    let Some((flag, form)) = known else {
        return Err(format!("flag provided but not defined: -{}", shown(name)));
    };
    let value = match value {
        Some(value) => value,
        None if flag.kind == Kind::Bool => b"true".to_vec(),
        None => next().ok_or_else(|| format!("flag needs an argument: -{form}"))?,
    };
    let text = shown(&value);
    let parsed = match flag.kind {
        Kind::Bool => strconv::parse_bool(&text).map(drop),
        Kind::Int => strconv::parse_int(&text, 0).map(drop),
        Kind::Duration => strconv::parse_duration(&text).map(drop),
        Kind::Text | Kind::List => Ok(()),
    };
    parsed.map_err(|_| {
        let is_range = flag.kind == Kind::Int && strconv::parse_saturating(&text, 0).is_some();
        let reason = if is_range { "value out of range" } else { "parse error" };
        let quoted = strconv::quote(&value);
        if flag.kind == Kind::Bool {
            format!("invalid boolean value {quoted} for -{form}: {reason}")
        } else {
            format!("invalid value {quoted} for flag -{form}: {reason}")
        }
    })?;
    Ok(Given { flag, form, value })
}

#[cfg(test)]
mod tests;
