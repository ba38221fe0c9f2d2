//! Child processes beside async tasks. [`testenv::Process`] launches the servers.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Output};

use anyhow::{Context, Result, ensure};
use testenv::{CommandExt as _, Process};

/// Runs a command with a deadline, while other tasks continue.
pub(crate) async fn timed_output(command: &mut Command) -> Result<Output> {
    let mut command = std::mem::replace(command, Command::new(""));
    Ok(tokio::task::spawn_blocking(move || command.timed_output()).await??)
}

/// Runs a command that must succeed, and returns its output.
pub(crate) async fn output(command: &mut Command) -> Result<String> {
    let what = format!("{command:?}");
    let output = timed_output(command).await.with_context(|| what.clone())?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{what}: {}: {errors}", output.status);
    String::from_utf8(output.stdout).context(what)
}

/// Stops a process (SIGTERM) and waits for its exit, while other tasks continue.
pub(crate) async fn stop(process: Process) -> Result<ExitStatus> {
    Ok(tokio::task::spawn_blocking(move || process.stop()).await??)
}

/// The file with everything that a member has printed: next to its data directory, with `.log` added.
pub(crate) fn log_path(data_dir: &Path) -> PathBuf {
    let mut name = data_dir.to_owned().into_os_string();
    name.push(".log");
    PathBuf::from(name)
}
