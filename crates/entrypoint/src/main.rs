//! `entrypoint`: the first process of the container image.
//!
//! It prepares the start of a member, and then becomes `etcd`. The image has no shell, so this is a program. Without variables of
//! Bitnami's discontinued image, `etcd` gets its command line and environment unchanged. Other commands, such as `etcdctl`,
//! are run as they are, but that `ETCDCTL_PASSWORD` may come from the file `ETCDCTL_PASSWORD_FILE`.
//!
//! ```text
//! arguments, environment ─► member::Member ─► snapshot restored ─► authentication enabled ─► etcd
//!                           (decides)         (setup::snapshot)     (setup::authentication)
//! ```
//!
//! The image also has this binary under the names of Bitnami's scripts ([`scripts`]). It is also the hook of retcd's own chart
//! ([`pre_stop`]). The snapshot jobs of both charts keep files that they must not replace ([`old_snapshots`]).

mod member;
mod old_snapshots;
mod pre_stop;
mod scripts;
mod setup;

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};

use self::member::Member;

/// Exit code for variables that contradict each other, and for steps that fail.
const FAILED: u8 = 1;

fn main() -> ExitCode {
    let mut arguments = std::env::args();
    let path = arguments.next().unwrap_or_default();
    let arguments: Vec<String> = arguments.collect();
    let is_command = |name: &str| arguments.first().is_some_and(|first| first == name);
    let result = match path.rsplit('/').next().unwrap_or_default() {
        "healthcheck.sh" => scripts::health_check(),
        "prestop.sh" => scripts::pre_stop(),
        "preupgrade.sh" => scripts::pre_upgrade(),
        "snapshot.sh" => scripts::snapshot(),
        _ if is_command(pre_stop::HOOK) => pre_stop::hook(&arguments[1..]),
        _ if is_command(pre_stop::KILL) => pre_stop::kill_member(),
        // Also `entrypoint.sh` and `run.sh`.
        _ => run(arguments).map(|never| match never {}),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("entrypoint: {error:#}");
            ExitCode::from(FAILED)
        }
    }
}

/// Replaces this process by the command. Returns only if that fails.
fn run(mut arguments: Vec<String>) -> Result<!> {
    if arguments.first().is_none_or(|first| first.starts_with('-')) {
        arguments.insert(0, "etcd".to_owned());
    }
    let program = arguments.remove(0);
    let mut command = Command::new(&program);
    if starts_member(&program, &arguments) {
        let mut member = Member::new(arguments, std::env::vars_os(), Path::new("/"))?;
        for note in &member.notes {
            eprintln!("entrypoint: {note}");
        }
        setup::run(&mut member)?;
        member.configure(&mut command);
    } else {
        command.args(arguments);
        add_password_file(&mut command)?;
        let replaced = std::env::var_os(old_snapshots::REPLACED_FILE).map(PathBuf::from);
        if let Some(path) = replaced.filter(|path| path.exists()) {
            let current = old_snapshots::State::of_cluster(|| {
                let mut etcdctl = Command::new("etcdctl");
                add_password_file(&mut etcdctl)?;
                Ok(etcdctl)
            });
            old_snapshots::keep_if_other(&path, &current.context("read the cluster's state")?)?;
        }
    }
    Err(command.exec()).with_context(|| format!("run {program}"))
}

/// Gives a command the password in `ETCDCTL_PASSWORD_FILE`, if that is set.
fn add_password_file(command: &mut Command) -> Result<()> {
    let path = std::env::var_os("ETCDCTL_PASSWORD_FILE").filter(|path| !path.is_empty());
    path.map_or(Ok(()), |path| add_password(command, Path::new(&path)))
}

/// Gives the password in a file to a command, as etcdctl expects it.
///
/// The chart's hook can run before its Secret exists, and then needs no password. If etcdctl does need one, it asks for it or fails.
fn add_password(command: &mut Command, path: &Path) -> Result<()> {
    command.env_remove("ETCDCTL_PASSWORD_FILE");
    if matches!(path.try_exists(), Ok(false)) {
        eprintln!("entrypoint: the password file {} does not exist", path.display());
    } else {
        command.env("ETCDCTL_PASSWORD", member::read_value("ETCDCTL_PASSWORD", path)?);
    }
    Ok(())
}

/// Returns whether the command runs a member, and not a proxy or another program.
fn starts_member(program: &str, arguments: &[String]) -> bool {
    let is_etcd = Path::new(program).file_name().is_some_and(|name| name == "etcd");
    let other =
        ["gateway", "grpc-proxy", "ask-peers", "--version", "-version", "--help", "-help", "-h"];
    is_etcd && !arguments.first().is_some_and(|first| other.contains(&first.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_reads_the_password_of_etcdctl_from_a_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "secret\n").unwrap();
        let mut command = Command::new("etcdctl");
        add_password(&mut command, file.path()).unwrap();
        let value = command.get_envs().find(|(name, _)| *name == "ETCDCTL_PASSWORD").unwrap().1;
        assert_eq!(value.unwrap(), "secret");
        assert!(add_password(&mut command, Path::new("/")).is_err());
    }

    #[test]
    fn command_runs_without_a_password_if_the_file_is_missing() {
        let mut command = Command::new("etcdctl");
        add_password(&mut command, Path::new("/absent")).unwrap();
        assert!(command.get_envs().all(|(_, value)| value.is_none()));
    }

    #[test]
    fn image_prepares_members_only() {
        let starts = |program: &str, first: &str| starts_member(program, &[first.to_owned()]);
        assert!(starts("etcd", "--name=a") && starts("/usr/local/bin/etcd", "--data-dir"));
        assert!(!starts("etcd", "gateway") && !starts("etcd", "--version"));
        assert!(!starts("etcdctl", "--endpoints"));
    }
}
