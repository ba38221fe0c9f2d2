//! Every command and flag of real etcdctl and etcdutl is there in ours, as far as their help texts tell. The commands of the older API
//! also behave the same (module `v2`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use testenv::CommandExt as _;
use testkit::{embed, programs};

mod syntax;
mod v2;

/// A command or flag of real etcd that ours lack.
#[derive(Debug)]
struct Exception {
    program: &'static str,
    /// Empty for all commands.
    command: &'static str,
    /// Empty for the whole command.
    flag: &'static str,
    reason: &'static str,
}

const EXCEPTIONS: &[Exception] = &[];

/// A command or flag of a real program that ours lacks. The flag is empty if the whole command is missing.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Missing {
    program: String,
    command: String,
    flag: String,
}

impl Exception {
    fn covers(&self, missing: &Missing) -> bool {
        self.program == missing.program
            && (self.command.is_empty() || self.command == missing.command)
            && (self.flag.is_empty() || self.flag == missing.flag)
    }
}

/// Runs a program and returns its standard output.
fn output(program: &Path, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).timed_output().unwrap();
    assert!(output.status.success(), "{} {arguments:?}: {}", program.display(), output.status);
    String::from_utf8(output.stdout).unwrap()
}

/// A command's help text.
fn help(program: &Path, command: &str) -> String {
    let mut words: Vec<&str> = command.split_whitespace().collect();
    // From 3.7 on, this command itself lists the flags that all commands have.
    if command != "options" {
        words.push("--help");
    }
    output(program, &words)
}

/// The commands that a help text lists. They are indented below a title that ends in "commands"; tabs separate names of several
/// words from the description.
fn listed_commands(help: &str) -> Vec<&str> {
    let mut is_listing = false;
    let mut found = Vec::new();
    for line in help.lines().filter(|line| !line.trim().is_empty()) {
        if !line.starts_with([' ', '\t']) {
            is_listing = line.trim_end_matches(':').to_lowercase().ends_with("commands");
        } else if is_listing {
            let line = line.trim_start();
            let name = line.split_once('\t').map(|(name, _)| name);
            found.extend(name.or_else(|| line.split_whitespace().next()));
        }
    }
    found
}

/// The flags that a help text lists, one in a line: `-w, --write-out` or `--write-out`.
fn listed_flags(help: &str) -> BTreeSet<String> {
    let name = |line: &str| {
        let line = line.trim_start();
        let line =
            line.split_once(", ").filter(|(short, _)| short.len() == 2).map_or(line, |p| p.1);
        let name = line.strip_prefix("--")?;
        let end = name.find(|c: char| !c.is_ascii_alphanumeric() && c != '-');
        let name = name.split_at(end.unwrap_or(name.len())).0;
        // A rule in a description has dashes only.
        Some(name.to_owned()).filter(|name| name.starts_with(|c: char| c.is_ascii_alphabetic()))
    };
    help.lines().filter_map(name).collect()
}

/// The commands of a program that have no subcommands, each with its flags.
type Commands = BTreeMap<String, BTreeSet<String>>;

fn commands(program: &Path) -> Commands {
    let mut found = Commands::new();
    let mut waiting = vec![String::new()];
    while let Some(command) = waiting.pop() {
        let help = help(program, &command);
        let listed = listed_commands(&help);
        if listed.is_empty() {
            found.insert(command, listed_flags(&help));
        } else {
            waiting.extend(listed.iter().map(|name| format!("{command} {name}").trim().to_owned()));
        }
    }
    found
}

/// Lists what our program lacks of the commands and flags of the real one.
fn missing(program: &str, (ours, own): &(PathBuf, Commands), real: Commands) -> Vec<Missing> {
    let lacks = |command: &str, flag: &str| Missing {
        program: program.to_owned(),
        command: command.to_owned(),
        flag: flag.to_owned(),
    };
    let mut missing = Vec::new();
    for (command, flags) in real {
        // In etcd 3.6, the shells are arguments of `completion`. Ours has subcommands, as 3.5 does.
        let is_group = own.keys().any(|name| name.starts_with(&format!("{command} ")));
        let own_flags = match own.get(&command) {
            Some(flags) => flags.clone(),
            None if is_group => listed_flags(&help(ours, &command)),
            None => {
                missing.push(lacks(&command, ""));
                continue;
            }
        };
        missing.extend(flags.difference(&own_flags).map(|flag| lacks(&command, flag)));
    }
    missing
}

#[test]
fn etcdctl_and_etcdutl_have_all_commands_and_flags_of_real_etcd() {
    let Some(real) = programs::real_or_skip() else { return };
    let Some(newer) = embed::tools_or_skip() else { return };
    let ours = programs::ours().unwrap();
    let [etcdctl, etcdutl] = [ours.etcdctl, ours.etcdutl.unwrap()].map(|tool| {
        let commands = commands(&tool);
        (tool, commands)
    });
    let mut found: BTreeMap<Missing, Vec<String>> = BTreeMap::new();
    let older = [real.etcdctl, real.etcdutl.unwrap()].map(|tool| (real.label.clone(), tool));
    for (label, tool) in older.into_iter().chain(newer) {
        let program = tool.file_name().unwrap().to_str().unwrap();
        let real = commands(&tool);
        assert!(real.len() > 5, "the help of {} is not understood", tool.display());
        let own = if program == "etcdctl" { &etcdctl } else { &etcdutl };
        for missing in missing(program, own, real) {
            found.entry(missing).or_default().push(label.clone());
        }
    }
    let unexplained: Vec<String> = found
        .iter()
        .filter(|(missing, _)| !EXCEPTIONS.iter().any(|exception| exception.covers(missing)))
        .map(|(Missing { program, command, flag }, labels)| {
            format!("{program} {command} {flag}: {}", labels.join(", "))
        })
        .collect();
    assert!(unexplained.is_empty(), "missing in ours:\n{}", unexplained.join("\n"));
    for Exception { program, command, flag, reason } in EXCEPTIONS {
        eprintln!("known to be missing: {program} {command} {flag}: {reason}");
    }
    let is_unused = |exception: &&Exception| !found.keys().any(|missing| exception.covers(missing));
    let unused: Vec<&Exception> = EXCEPTIONS.iter().filter(is_unused).collect();
    assert!(unused.is_empty(), "ours have these, so they are no exceptions: {unused:#?}");
}
