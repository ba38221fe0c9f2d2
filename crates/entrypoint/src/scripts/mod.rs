//! The scripts in `/opt/bitnami/scripts/etcd`, which Bitnami's Helm chart runs as probes, hooks and jobs.
//!
//! | Script | Runs in | Does |
//! | --- | --- | --- |
//! | `healthcheck.sh` | a member's container | checks that this member serves a linearizable read |
//! | `prestop.sh` | a member's container, up to chart 10 | removes this member, if it joins again at its next start |
//! | `preupgrade.sh` | a Job, from chart 11 | removes the members that the new release does not have |
//! | `snapshot.sh` | a CronJob | saves a snapshot and deletes old ones |
//!
//! Each reads the chart's variables ([`settings`]) and runs `etcdctl`. A failure is exit code 1 with the reason.

mod membership;
mod settings;
mod snapshots;

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

pub(crate) use self::membership::{pre_stop, pre_upgrade};
use self::settings::Settings;
pub(crate) use self::snapshots::snapshot;

/// `healthcheck.sh`.
pub(crate) fn health_check() -> Result<()> {
    let settings = Settings::from_environment()?;
    run(settings.etcdctl_for_own_member().args(["endpoint", "health"]))
}

/// Runs `etcdctl` with the output of this process.
fn run(etcdctl: &mut Command) -> Result<()> {
    let status = etcdctl.stdin(Stdio::null()).status().context("run etcdctl")?;
    ensure!(status.success(), "etcdctl failed: {status}");
    Ok(())
}
