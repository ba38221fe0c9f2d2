//! `ETCD_ROOT_PASSWORD`: no member serves clients before authentication is enabled.
//!
//! A member whose database does not have authentication enabled first runs with a socket in its data directory as its only
//! listener besides the peer URLs. So it takes part in the quorum, but no client reaches it and no readiness probe passes. Every
//! member in this state tries to create the user root and to enable authentication, so any majority is enough. Then it is stopped.

use std::io::Write as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::{Signals, create_data_dir, stop};
use crate::member::Member;

/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// The socket's name. etcd removes it when it stops, and replaces one that was left.
const SOCKET: &str = "setup.sock";

/// The limit of bcrypt.
const PASSWORD_BYTES_MAX: usize = 72;

/// The error for a request without a user when authentication is enabled.
const NO_USER: &str = "user name is empty";

/// Enables authentication, unless it is enabled. Waits for a quorum as long as it takes.
pub(super) fn enable(member: &Member, password: &str, signals: &Signals) -> Result<()> {
    let data = create_data_dir(&member.data_dir())?;
    // Earlier images, and Bitnami's, set only the first word. Checking that takes a second start, so only the first member does it.
    let first_word = password.split_whitespace().next().filter(|word| *word != password);
    let first_word = first_word.filter(|_| member.is_first());
    if first_word.is_none() && is_enabled_in_database(&data)? {
        return Ok(());
    }
    start_and_enable(member, password, first_word, signals)
}

/// Like [`enable`], for a member that joins a cluster. If it has a database, that may be from another cluster.
pub(super) fn enable_when_joining(
    member: &Member,
    password: &str,
    signals: &Signals,
) -> Result<()> {
    start_and_enable(member, password, None, signals)
}

fn start_and_enable(
    member: &Member,
    password: &str,
    first_word: Option<&str>,
    signals: &Signals,
) -> Result<()> {
    let data = create_data_dir(&member.data_dir())?;
    let url = format!("unix://{}", data.join(SOCKET).display());
    let mut command = Command::new("etcd");
    member.configure(&mut command);
    for (flag, value) in [
        ("listen-client-urls", url.as_str()),
        ("listen-client-http-urls", ""),
        ("listen-metrics-urls", ""),
        // The certificate would be generated for the socket's name, and kept for later starts.
        ("auto-tls", "false"),
    ] {
        command.env_remove(crate::member::variable_of(flag)).arg(format!("--{flag}={value}"));
    }
    let mut etcd = command.spawn().context("run etcd")?;
    let enabled = wait_until_enabled(&mut etcd, &data, &url, password, signals);
    if enabled.is_ok() && first_word.is_some_and(|word| is_root_password(&url, word)) {
        eprintln!(
            "entrypoint: WARNING: the password of root is only the first word of ETCD_ROOT_PASSWORD, as an earlier image set it. \
             Run `etcdctl --user root user passwd root`, log in with that word, and enter the whole password; then update your \
             clients"
        );
    }
    stop(&mut etcd)?;
    enabled
}

/// Returns false also if the database is missing or cannot be read: etcd then creates it, or reports the reason.
fn is_enabled_in_database(data: &Path) -> Result<bool> {
    let mut command = Command::new("etcdutl");
    command.args(["bbolt", "get", "--format=hex"]).arg(data.join("member/snap/db"));
    let output = command.args(["auth", "authEnabled"]).output().context("run etcdutl")?;
    Ok(output.status.success() && output.stdout.trim_ascii() == b"01")
}

fn wait_until_enabled(
    etcd: &mut Child,
    data: &Path,
    url: &str,
    password: &str,
    signals: &Signals,
) -> Result<()> {
    let mut last_error = String::new();
    loop {
        let error = match try_to_enable(url, password) {
            Ok(()) => return Ok(()),
            Err(error) if error.is::<UnusablePassword>() => return Err(error),
            Err(error) => format!("{error:#}"),
        };
        if let Some(status) = etcd.try_wait().context("wait for etcd")? {
            bail!("etcd exited before authentication was enabled: {status}");
        }
        signals.check()?;
        // A v2 proxy has no users. `--proxy` alone does not tell: etcd may ignore it, and then starts a member.
        if data.join("proxy").is_dir() {
            return Ok(());
        }
        // `NO_USER` only means that another member was faster.
        if error != last_error && !error.contains(NO_USER) {
            eprintln!("entrypoint: authentication is not enabled yet: {error}");
            last_error = error;
        }
        std::thread::sleep(PAUSE);
    }
}

/// Every step can be repeated: other members run them too, and the container may have been stopped between two of them.
fn try_to_enable(url: &str, password: &str) -> Result<()> {
    let run = |arguments: &[&str]| output_of(etcdctl(url).args(arguments), "");
    // Unlike `auth status`, a learner serves this request. It waits while there is no quorum, so its timeout delays a stop.
    match run(&["get", "--consistency=s", "--keys-only", "--command-timeout=1s", "any"]) {
        Ok(_) => {}
        Err(error) if error.to_string().contains(NO_USER) => return Ok(()),
        Err(error) => return Err(error),
    }
    if !run(&["user", "list"])?.lines().any(|user| user == "root") {
        check_password(password)?;
        // The prompts read whole lines; `--interactive=false` reads one word, and other processes could read an argument.
        let input = format!("{password}\n{password}\n");
        match output_of(etcdctl(url).args(["user", "add", "root"]), &input) {
            Err(error) if !error.to_string().contains("already exists") => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
    run(&["user", "grant-role", "root", "root"])?;
    run(&["auth", "enable"]).map(drop)
}

/// The reason why a new user root cannot have the password. It does not stop a cluster that has this user already.
#[derive(Debug)]
struct UnusablePassword(String);

impl std::fmt::Display for UnusablePassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ETCD_ROOT_PASSWORD {}: choose another password", self.0)
    }
}

fn check_password(password: &str) -> Result<()> {
    ensure!(
        password.len() <= PASSWORD_BYTES_MAX,
        UnusablePassword(format!("is longer than {PASSWORD_BYTES_MAX} bytes"))
    );
    ensure!(
        !password.contains(['\n', '\r', '\0']),
        UnusablePassword("contains a line break or a NUL byte".to_owned())
    );
    Ok(())
}

fn is_root_password(url: &str, password: &str) -> bool {
    /// A login can fail while the leader changes.
    const ATTEMPTS: usize = 3;
    let mut command = etcdctl(url);
    command.env("ETCDCTL_USER", "root").env("ETCDCTL_PASSWORD", password).args(["auth", "status"]);
    for _ in 0..ATTEMPTS {
        match output_of(&mut command, "") {
            Ok(_) => return true,
            Err(error) if error.to_string().contains("authentication failed") => break,
            Err(_) => std::thread::sleep(PAUSE),
        }
    }
    false
}

/// Returns a command for `etcdctl` without the container's variables, which are for other commands.
fn etcdctl(url: &str) -> Command {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut command = Command::new("etcdctl");
    command.env_clear().env("PATH", path).args(["--endpoints", url]);
    command
}

fn output_of(etcdctl: &mut Command, input: &str) -> Result<String> {
    etcdctl.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = etcdctl.spawn().context("run etcdctl")?;
    if let Some(mut stdin) = child.stdin.take() {
        // A command that ends without reading its input says why.
        let _ = stdin.write_all(input.as_bytes());
    }
    let output = child.wait_with_output().context("wait for etcdctl")?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr);
        // Lines before the last one are its log.
        bail!("{}", said.lines().last().unwrap_or("etcdctl failed"));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_that_cannot_be_set_whole_is_refused() {
        for password in [" a \tb ", "-x:\"'\\$é", &"x".repeat(72)] {
            check_password(password).unwrap();
        }
        for password in ["a\nb", "a\0b", &"é".repeat(37)] {
            assert!(check_password(password).unwrap_err().is::<UnusablePassword>(), "{password:?}");
        }
    }
}
