//! Command lines that are generated from real etcd's command trees. If a real tool finds the command and accepts the flags, so must ours.
//! Each line asks for help, so no command runs.

use super::*;

/// A program, and the help texts that were read from it.
struct Tool {
    path: PathBuf,
    help: BTreeMap<String, String>,
}

impl Tool {
    fn new(path: PathBuf) -> Self {
        Self { path, help: BTreeMap::new() }
    }

    /// Whether `line` is a valid way to call `command`.
    fn accepts(&mut self, command: &str, line: &str) -> bool {
        let run = |line: &str| {
            // The last flag of the line may take the first `--help` for its value.
            let words = line.split(' ').chain(["--help", "--help"]);
            let output = Command::new(&self.path).args(words).timed_output().unwrap();
            output.status.success().then(|| String::from_utf8(output.stdout).unwrap())
        };
        let expected = self.help.entry(command.to_owned()).or_insert_with(|| run(command).unwrap());
        run(line).as_ref() == Some(expected)
    }
}

/// Returns the flags of a help text as they are typed: `--write-out` and `-w`.
fn spellings(help: &str) -> BTreeSet<String> {
    let short = help.lines().filter_map(|line| Some(line.trim_start().split_once(", --")?.0));
    let short = short.filter(|name| name.len() == 2).map(str::to_owned);
    short.chain(listed_flags(help).iter().map(|name| format!("--{name}"))).collect()
}

/// Returns the command with the flag at each position from `first` on, with and without a value. Flags of all types accept 0.
fn placements(command: &str, flag: &str, first: usize) -> Vec<String> {
    let words: Vec<&str> = command.split(' ').collect();
    let place = |at| {
        let (before, after) = words.split_at(at);
        ["", "=0", " 0"]
            .map(|value| [before, &[&format!("{flag}{value}")], after].concat().join(" "))
    };
    (first..=words.len()).flat_map(place).collect()
}

/// Returns the command with one of its words cut to one, two or three letters.
fn abbreviations(command: &str) -> Vec<String> {
    let words: Vec<&str> = command.split(' ').collect();
    let mut lines = Vec::new();
    for (at, word) in words.iter().enumerate() {
        for len in 1..word.len().min(4) {
            lines
                .push([&words[..at], &[word.split_at(len).0], &words[at + 1..]].concat().join(" "));
        }
    }
    lines
}

/// Compares etcdctl or etcdutl. The global flags are tried only with `sample`, because all commands treat them alike.
fn compare(program: &str, sample: &str) {
    let (Some(real), Some(newer)) = (programs::real_or_skip(), embed::tools_or_skip()) else {
        return;
    };
    let mut ours = Tool::new(programs::ours().unwrap().etcd.with_file_name(program));
    let paths = newer.into_iter().map(|(_, path)| path).chain([real.etcdctl]).chain(real.etcdutl);
    let mut versions: Vec<_> = paths
        .filter(|path| path.ends_with(program))
        .map(|path| (commands(&path), Tool::new(path)))
        .collect();
    let mut flags = BTreeMap::<String, BTreeSet<String>>::new();
    for (commands, real) in &versions {
        let root = if commands.contains_key("options") { "options" } else { "" };
        let global = spellings(&help(&real.path, root));
        for command in commands.keys() {
            flags
                .entry(command.clone())
                .or_default()
                .extend(&spellings(&help(&real.path, command)) - &global);
        }
        flags.get_mut(sample).unwrap().extend(global);
    }
    let mut refused = Vec::new();
    for (command, flags) in &flags {
        let mut real: Vec<_> = versions
            .iter_mut()
            .filter(|(commands, _)| commands.contains_key(command))
            .map(|(_, tool)| tool)
            .collect();
        let flags = flags.iter().filter(|flag| !["-h", "--help"].contains(&flag.as_str()));
        refused.extend(flags.flat_map(|flag| placements(command, flag, 0)).filter(|line| {
            !ours.accepts(command, line) && real.iter_mut().any(|real| real.accepts(command, line))
        }));
        // Ours has the commands of all versions, so an abbreviation counts only if it is unambiguous among those.
        refused.extend(abbreviations(command).into_iter().filter(|line| {
            is_unambiguous(line, command, &versions) && !ours.accepts(command, line)
        }));
    }
    assert!(refused.is_empty(), "only the real {program} accepts: {refused:#?}");
}

fn is_unambiguous(line: &str, command: &str, versions: &[(Commands, Tool)]) -> bool {
    let common = line.bytes().zip(command.bytes()).take_while(|(a, b)| a == b).count();
    let (typed, rest) = command.split_at(common);
    let all = versions.iter().flat_map(|(commands, _)| commands.keys());
    all.filter_map(|other| other.strip_prefix(typed))
        .all(|other| other.split(' ').next() == rest.split(' ').next())
}

#[test]
fn etcdctl_accepts_each_flag_position_and_abbreviation_of_real_etcd() {
    compare("etcdctl", "endpoint health");
}

#[test]
fn etcdutl_accepts_each_flag_position_and_abbreviation_of_real_etcd() {
    compare("etcdutl", "snapshot status");
}

#[test]
fn proxies_accept_each_flag_position_of_real_etcd() {
    if !embed::are_there_or_skip() {
        return;
    }
    let mut ours = Tool::new(programs::ours().unwrap().etcd);
    let mut real: Vec<_> =
        embed::VERSIONS.iter().map(|version| Tool::new(embed::find(version).unwrap())).collect();
    for command in ["gateway start", "grpc-proxy start"] {
        let mut flags: BTreeSet<_> =
            real.iter().flat_map(|real| spellings(&help(&real.path, command))).collect();
        flags.retain(|flag| flag != "-h" && flag != "--help");
        assert!(flags.contains("--endpoints"), "the help of {command} is not understood");
        // A flag before the first word would be one of a member.
        for line in flags.iter().flat_map(|flag| placements(command, flag, 1)) {
            assert!(
                ours.accepts(command, &line)
                    || !real.iter_mut().any(|real| real.accepts(command, &line)),
                "{line}"
            );
        }
    }
}
