//! Makes system calls of a running member fail, with `strace`.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use testenv::{CommandExt as _, Process};

const STRACE: &str = "strace";

/// Returns the reason why `strace` cannot attach to a member on this machine, if there is one.
pub(crate) fn obstacle() -> Option<&'static str> {
    if !Command::new(STRACE).arg("-V").timed_output().is_ok_and(|output| output.status.success()) {
        return Some("strace is not installed");
    }
    // Ubuntu's default lets other users than root trace only descendants, and the member is a sibling of `strace`.
    let scope = std::fs::read_to_string("/proc/sys/kernel/yama/ptrace_scope");
    let is_restricted = scope.is_ok_and(|scope| scope.trim() != "0") && !testenv::is_root();
    is_restricted.then_some("kernel.yama.ptrace_scope lets only root attach strace")
}

/// A running `strace`. It detaches from the member when it is dropped.
#[derive(Debug)]
pub(crate) struct Tracer(#[allow(dead_code, reason = "held to be dropped")] Process);

/// Makes the next sync of each thread of a process fail with an input/output error.
///
/// Returns before `strace` has attached to the process. Its output goes to `log`.
pub(crate) fn fail_next_sync(pid: u32, log: &Path) -> Result<Tracer> {
    let mut command = Command::new(STRACE);
    command
        .args(["-f", "-q", "-e", "trace=fsync,fdatasync"])
        .args(["-e", "inject=fsync,fdatasync:error=EIO:when=1"])
        .args(["-p", &pid.to_string()]);
    Ok(Tracer(Process::spawn(command, STRACE.to_owned(), log).context("trace a member")?))
}
