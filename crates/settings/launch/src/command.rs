//! Finds the member's binary and its arguments in the command of a unit or a pod. Scripts and container runtimes are not read.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use crate::systemd::split;

/// These change only the priority or the CPUs of the program that they run.
const SCHEDULERS: [&str; 5] = ["nice", "ionice", "chrt", "taskset", "numactl"];

/// Where systemd searches for a program without a path.
const SEARCH_PATH: [&str; 6] =
    ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"];

/// Returns the member's binary and then its arguments, or `None` if the command runs another program.
pub(crate) fn member_words(words: &[String]) -> Option<Vec<String>> {
    let first = words.first()?;
    let is_one_of = |names: &[&str]| names.iter().any(|name| Path::new(first).ends_with(name));
    if is_member(first) {
        return Some(words.to_vec());
    }
    let inner = match words {
        [_, flag, script] if is_one_of(&["sh", "bash"]) && flag == "-c" => plain_words(script)?,
        [_, rest @ ..] if is_one_of(&SCHEDULERS) => {
            let is_option = |word: &&String| {
                word.starts_with(|first: char| first == '-' || first.is_ascii_digit())
            };
            rest.iter().skip_while(is_option).cloned().collect()
        }
        _ => return None,
    };
    inner
        .first()
        .is_some_and(|program| program.starts_with('/') && is_member(program))
        .then_some(inner)
}

/// Returns the words of a shell's command if the shell would do nothing but remove quotes. The packages of Fedora and CentOS have
/// `bash -c "GOMAXPROCS=$(nproc) /usr/bin/etcd"`.
fn plain_words(script: &str) -> Option<Vec<String>> {
    let command =
        script.trim().trim_start_matches("GOMAXPROCS=$(nproc) ").trim_start_matches("exec ");
    let is_plain = |next: char| next.is_alphanumeric() || " \t\"'=-_/.,:@+[]".contains(next);
    command.chars().all(is_plain).then(|| split(command))
}

pub(crate) fn is_member(program: &str) -> bool {
    !program.contains(['=', ':', ' '])
        && Path::new(program).file_name().is_some_and(|name| name == "etcd")
}

/// A script of the host may have the name `etcd` too.
pub(crate) fn is_script(program: &str) -> bool {
    // An absolute path replaces the directory.
    let found = SEARCH_PATH.iter().find_map(|dir| File::open(Path::new(dir).join(program)).ok());
    let mut start = [0; 2];
    found.is_some_and(|mut file| file.read_exact(&mut start).is_ok()) && start == *b"#!"
}
