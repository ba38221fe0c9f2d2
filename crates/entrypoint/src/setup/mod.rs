//! Steps before a member's start that run other binaries: restoring a snapshot, and enabling authentication.
//!
//! Both may wait for other members without a time limit. SIGTERM and SIGINT end the wait, and the child process with it.

mod authentication;
mod auto_join;
mod restored_mark;
mod snapshot;

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGINT, SIGTERM};

use crate::member::Member;

/// Pause between two checks whether a child process has ended.
const POLL: Duration = Duration::from_millis(20);

/// Runs the steps that the member needs.
pub(crate) fn run(member: &mut Member) -> Result<()> {
    let auto_join = member.auto_join.take();
    let restores = member.snapshot.is_some()
        || auto_join.as_ref().is_some_and(|auto_join| auto_join.backup.is_some());
    let checks_store = auto_join.is_none() && member.may_bootstrap_beside_backups();
    if !restores && !checks_store && member.root_password.is_none() {
        return Ok(());
    }
    let signals = Signals::register()?;
    if let Some(auto_join) = auto_join {
        auto_join::prepare(member, &auto_join, &signals)?;
        return signals.check();
    }
    if let Some(snapshot) = member.snapshot.take() {
        snapshot::restore(member, &snapshot, &signals)?;
    } else if checks_store {
        snapshot::check_store(member, &signals)?;
    }
    if let Some(password) = &member.root_password {
        authentication::enable(member, password, &signals)?;
    }
    signals.check()
}

/// Records SIGTERM and SIGINT. Process 1 gets a signal only if it handles it.
struct Signals(Arc<AtomicBool>);

impl Signals {
    fn register() -> Result<Self> {
        let is_stopped = Arc::new(AtomicBool::new(false));
        for signal in [SIGTERM, SIGINT] {
            signal_hook::flag::register(signal, Arc::clone(&is_stopped))
                .context("handle signals")?;
        }
        Ok(Self(is_stopped))
    }

    /// Fails if a signal has arrived.
    fn check(&self) -> Result<()> {
        ensure!(!self.0.load(Ordering::Relaxed), "stopped by a signal before the member started");
        Ok(())
    }

    /// Waits for a child process to end. A signal stops it.
    fn wait(&self, child: &mut Child) -> Result<ExitStatus> {
        loop {
            if let Some(status) = child.try_wait().context("wait for a child process")? {
                return Ok(status);
            }
            if let Err(stopped) = self.check() {
                stop(child)?;
                return Err(stopped);
            }
            std::thread::sleep(POLL);
        }
    }
}

/// Stops a child process, unless it has ended.
fn stop(child: &mut Child) -> Result<()> {
    if child.try_wait().context("wait for a child process")?.is_none() {
        kill_process(Pid::from_child(child), Signal::TERM).context("stop a child process")?;
    }
    child.wait().context("wait for a child process").map(drop)
}

/// Creates the data directory with the mode that etcd wants. Returns its absolute path.
fn create_data_dir(data: &Path) -> Result<PathBuf> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(data);
    created
        .and_then(|()| std::path::absolute(data))
        .with_context(|| format!("create the data directory {}", data.display()))
}
