//! Help texts in etcdctl 3.5's layout.
//!
//! Tabs separate the columns, up to the next multiple of eight, so that they line up on any terminal: see `align`.
//!
//! Upstream: etcdctl/ctlv3/help.go (3.5). The wording is ours.

use cmdline::{Flag, Kind};

use crate::spec::{Command, GLOBAL, HELP};

/// The help of the last command in a path from the root.
pub fn help(path: &[&Command]) -> String {
    let Some(command) = path.last() else { return String::new() };
    let is_root = path.len() == 1;
    let words: Vec<&str> =
        path.iter().skip(usize::from(!is_root)).map(|command| command.name).collect();
    let words = words.join(" ");
    let usage = if is_root { "etcdctl".to_owned() } else { format!("etcdctl {words}") };
    let is_subgroup = !is_root && !command.commands.is_empty();
    let arguments = if is_subgroup { " <subcommand>" } else { command.arguments };

    let version = etcdutl::version::emulated();
    let mut text =
        format!("NAME:\n\t{words} - {}\n\nUSAGE:\n\t{usage}{arguments} [flags]\n", command.short);
    if is_root {
        text.push_str(&format!("\nVERSION:\n\t{version}\n"));
    }
    if !command.commands.is_empty() {
        let api = format!("{}.{}", version.major, version.minor);
        text.push_str(&format!("\nAPI VERSION:\n\t{api}\n\n\nCOMMANDS:\n"));
        text.push_str(&command_list(command));
    }
    if !command.long.is_empty() {
        text.push_str("\nDESCRIPTION:\n");
        for line in command.long.lines() {
            text.push_str(&format!("\t{line}\n"));
        }
    }
    let mut own: Vec<Flag> = if is_root { GLOBAL.to_vec() } else { command.flags.to_vec() };
    own.push(HELP);
    own.sort_by_key(|flag| flag.name);
    text.push_str(&format!("\nOPTIONS:\n{}\n", flag_list(&own)));
    if !is_root {
        text.push_str(&format!("GLOBAL OPTIONS:\n{}\n", flag_list(GLOBAL)));
    }
    text
}

/// The flags that all commands have, as `options` of etcdctl 3.7 lists them.
pub fn options() -> String {
    format!("The following options can be passed to any command:\n\n{}", cmdline::usages(GLOBAL))
}

/// Lists all commands below this one that have no subcommands, sorted by name.
fn command_list(command: &Command) -> String {
    let mut rows = Vec::new();
    collect(command, "", &mut rows);
    rows.sort();
    align(&rows).lines().map(|line| format!("\t{line}\n")).collect()
}

fn collect(command: &Command, prefix: &str, rows: &mut Vec<(String, String)>) {
    for child in &command.commands {
        let words = format!("{prefix}{}", child.name);
        if child.commands.is_empty() {
            rows.push((words, child.short.to_owned()));
        } else {
            collect(child, &format!("{words} "), rows);
        }
    }
}

fn flag_list(flags: &[Flag]) -> String {
    let rows: Vec<(String, String)> =
        flags.iter().map(|flag| (flag_text(flag), flag.help.to_owned())).collect();
    align(&rows)
}

fn flag_text(flag: &Flag) -> String {
    let name = flag.heading();
    match flag.kind {
        Kind::Bool => format!("{name}[={}]", flag.default),
        Kind::Text | Kind::Choice(_) => format!("{name}=\"{}\"", flag.default),
        Kind::List => format!("{name}=[{}]", flag.default),
        Kind::Int | Kind::Uint | Kind::Uint32 | Kind::Duration => {
            format!("{name}={}", flag.default)
        }
    }
}

/// Formats two columns. Tabs pad the first one to the length of its longest cell plus one, rounded up to a multiple of eight.
fn align(rows: &[(String, String)]) -> String {
    const TAB: usize = 8;
    let longest = rows.iter().map(|(cell, _)| cell.chars().count()).max().unwrap_or(0);
    let width = (longest + 1).next_multiple_of(TAB);
    let mut text = String::new();
    for (cell, rest) in rows {
        let tabs = (width - cell.chars().count()).div_ceil(TAB);
        text.push_str(&format!("{cell}{}{rest}\n", "\t".repeat(tabs)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec;

    #[test]
    fn help_of_a_command_has_the_layout_of_etcdctl() {
        let root = spec::root();
        let get = root.commands.iter().find(|command| command.name == "get").unwrap();
        let text = help(&[&root, get]);
        let start = "NAME:\n\tget - Reads a key or a range of keys\n\nUSAGE:\n\tetcdctl get [options] <key> [range_end] [flags]\n\n\
                     OPTIONS:\n      --consistency=\"l\"\t\t\tlinearizable (l) or serializable (s)\n      --count-only[=false]\t\t";
        assert!(text.starts_with(start), "{text}");
        assert!(text.contains("\n  -h, --help[=false]\t\t\thelp for this command\n"), "{text}");
        assert!(text.contains("\n\nGLOBAL OPTIONS:\n      --auth-jwt-token=\"\"\t\t\t"), "{text}");
        assert!(text.ends_with("protobuf, simple or table\n\n"), "{text}");
    }

    #[test]
    fn help_of_a_group_has_the_layout_of_etcdctl() {
        let root = spec::root();
        let alarm = root.commands.iter().find(|command| command.name == "alarm").unwrap();
        let text = help(&[&root, alarm]);
        let start = "NAME:\n\talarm - Lists and disarms alarms\n\nUSAGE:\n\tetcdctl alarm <subcommand> [flags]\n\n\
                     API VERSION:\n\t3.5\n\n\nCOMMANDS:\n\tdisarm\tDisarms all alarms\n\tlist\tLists the alarms\n\nOPTIONS:\n";
        assert!(text.starts_with(start), "{text}");
    }
}
