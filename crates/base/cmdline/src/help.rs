//! The list of flags in help texts.

use crate::{Flag, Kind};

/// Lists flags in pflag's layout: a line for each flag, with its names, the type of its value, its description and its default.
///
/// Upstream: `FlagUsages` of pflag. The order is the caller's; pflag sorts by name.
pub fn usages(flags: &[Flag]) -> String {
    let width = flags.iter().map(|flag| names_and_type(flag).len()).max().unwrap_or_default() + 3;
    let line = |flag: &Flag| {
        format!("{:width$}{}{}\n", names_and_type(flag), flag.help, shown_default(flag))
    };
    flags.iter().map(line).collect()
}

fn names_and_type(flag: &Flag) -> String {
    let value_type = match flag.kind {
        Kind::Text | Kind::Choice(_) => " string",
        Kind::List => " strings",
        Kind::Bool => "",
        Kind::Int => " int",
        Kind::Uint => " uint",
        Kind::Uint32 => " uint32",
        Kind::Duration => " duration",
    };
    flag.heading() + value_type
}

/// The default in parentheses, unless it is the zero value of the type.
fn shown_default(flag: &Flag) -> String {
    match (flag.default, flag.kind) {
        ("" | "0" | "0s" | "false", _) => String::new(),
        (text, Kind::Text | Kind::Choice(_)) => format!(" (default {text:?})"),
        (text, Kind::List) => format!(" (default [{text}])"),
        (text, Kind::Bool | Kind::Int | Kind::Uint | Kind::Uint32 | Kind::Duration) => {
            format!(" (default {text})")
        }
    }
}
