//! From arguments to values.

use std::borrow::Cow;

use crate::{Flag, Flags, Kind};

/// Why the arguments do not parse, with pflag's texts.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// `-h` or `--help`, if the table has no such flag. The program shows its help.
    #[error("pflag: help requested")]
    Help,
    /// `---x` or `--=x`.
    #[error("bad flag syntax: {argument}")]
    BadSyntax {
        /// The whole argument.
        argument: String,
    },
    /// The table has no flag with this name.
    #[error("unknown flag: --{name}")]
    UnknownFlag {
        /// The name without dashes.
        name: String,
    },
    /// The table has no flag with this letter.
    #[error("unknown shorthand flag: {letter:?} in -{letters}")]
    UnknownShorthand {
        /// The letter.
        letter: char,
        /// The rest of the argument from this letter on.
        letters: String,
    },
    /// The last argument is `--x`, and this flag needs a value.
    #[error("flag needs an argument: --{name}")]
    MissingValue {
        /// The name without dashes.
        name: String,
    },
    /// The last argument is `-x`, and this flag needs a value.
    #[error("flag needs an argument: {letter:?} in -{letter}")]
    MissingShorthandValue {
        /// The letter.
        letter: char,
    },
    /// The value has the wrong type.
    #[error("invalid argument {value} for \"{flag}\" flag: {reason}")]
    InvalidValue {
        /// The value in quotes.
        value: String,
        /// All names of the flag.
        flag: String,
        /// The error of Go's parser.
        reason: String,
    },
}

/// Parses all arguments, up to the first error. Returns the values of the `known` flags and the positional arguments.
pub fn parse<A: AsRef<[u8]>>(
    known: &[Flag],
    arguments: &[A],
) -> Result<(Flags, Vec<Vec<u8>>), Error> {
    let mut parser = Parser { known, rest: arguments.iter(), flags: Flags::default() };
    let mut positional = Vec::new();
    while let Some(argument) = parser.rest.next() {
        let text = String::from_utf8_lossy(argument.as_ref());
        if text == "--" {
            positional.extend(parser.rest.by_ref().map(|argument| argument.as_ref().to_vec()));
        } else if let Some(body) = text.strip_prefix("--") {
            parser.long(body)?;
        } else if let Some(letters) = text.strip_prefix('-').filter(|letters| !letters.is_empty()) {
            parser.shorthands(letters)?;
        } else {
            positional.push(argument.as_ref().to_vec());
        }
    }
    parser.flags.add_defaults(known);
    Ok((parser.flags, positional))
}

/// Returns the arguments up to `--` that are neither flags nor values of flags, with their positions. The first one is the name
/// of a subcommand. As in cobra, a single `-` is left out.
///
/// The flags of the subcommand are not known yet, so the caller decides which flags have values: `takes_value` gets arguments
/// like `--name` and `-n`, and returns whether the next argument is the value.
pub fn positional<A: AsRef<[u8]>>(
    arguments: &[A],
    takes_value: impl Fn(&str) -> bool,
) -> impl Iterator<Item = (usize, Cow<'_, str>)> {
    let mut next = 0;
    std::iter::from_fn(move || {
        loop {
            let place = next;
            let text = String::from_utf8_lossy(arguments.get(place)?.as_ref());
            if text == "--" {
                return None;
            }
            next += 1;
            if !text.starts_with('-') {
                return Some((place, text));
            }
            let may_take_value = match text.starts_with("--") {
                true => !text.contains('='),
                // `-nvalue` and `-ni` are complete.
                false => text.chars().count() == 2,
            };
            if may_take_value && takes_value(&text) {
                next += 1;
            }
        }
    })
}

struct Parser<'a, A> {
    known: &'a [Flag],
    /// The arguments that were not read yet.
    rest: std::slice::Iter<'a, A>,
    flags: Flags,
}

impl<A: AsRef<[u8]>> Parser<'_, A> {
    /// Parses an argument that begins with two dashes; `body` is the rest of it.
    fn long(&mut self, body: &str) -> Result<(), Error> {
        let (name, value) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (body, None),
        };
        if name.is_empty() || name.starts_with('-') {
            return Err(Error::BadSyntax { argument: format!("--{body}") });
        }
        let Some(flag) = self.known.iter().find(|flag| flag.name == name).copied() else {
            return Err(match name {
                "help" => Error::Help,
                _ => Error::UnknownFlag { name: name.to_owned() },
            });
        };
        let value = match value {
            Some(value) => value,
            None if flag.kind == Kind::Bool => "true".to_owned(),
            None => {
                self.next_value().ok_or_else(|| Error::MissingValue { name: name.to_owned() })?
            }
        };
        self.give(&flag, &value)
    }

    /// Parses an argument that begins with one dash: the letters of switches, and possibly the letter of a flag with its value.
    fn shorthands(&mut self, mut letters: &str) -> Result<(), Error> {
        while let Some(letter) = letters.chars().next() {
            let Some(flag) = self.known.iter().find(|flag| flag.short == Some(letter)).copied()
            else {
                return Err(match letter {
                    'h' => Error::Help,
                    _ => Error::UnknownShorthand { letter, letters: letters.to_owned() },
                });
            };
            letters = letters.strip_prefix(letter).unwrap_or_default();
            if let Some(value) = letters.strip_prefix('=') {
                return self.give(&flag, value);
            }
            if flag.kind == Kind::Bool {
                self.give(&flag, "true")?;
            } else if letters.is_empty() {
                let value = self.next_value().ok_or(Error::MissingShorthandValue { letter })?;
                return self.give(&flag, &value);
            } else {
                return self.give(&flag, letters);
            }
        }
        Ok(())
    }

    fn next_value(&mut self) -> Option<String> {
        self.rest.next().map(|value| String::from_utf8_lossy(value.as_ref()).into_owned())
    }

    fn give(&mut self, flag: &Flag, text: &str) -> Result<(), Error> {
        let value = flag.parse(text).map_err(|reason| Error::InvalidValue {
            value: gotext::strconv::quote(text.as_bytes()),
            flag: flag.heading().trim_start().to_owned(),
            reason: reason + &flag.suggestion(text),
        })?;
        self.flags.give(flag, value);
        Ok(())
    }
}
