//! `--initial-cluster-version`, which only a member that bootstraps a cluster reads.
//!
//! The cluster has no version until all its first members have run together. A member that restarts before must keep its choice, and one
//! that finds another program's directory must not make a choice at all. So the first start records it in `member/INITIAL_VERSION`. etcd
//! ignores that file, and so does retcd once the cluster has a version.

use std::io;

use machine::Version;
use vfs::OpenMode;
use vfs::real::RealDir;

use crate::config::Config;
use crate::version::{NEW_CLUSTER, parse_emulated};

const FILE: &str = "INITIAL_VERSION";

/// Returns the version to emulate while the cluster has none. Without a readable record, that is the lowest, which upgrades nothing.
pub(super) fn choose(config: &Config) -> Version {
    if !config.has_log() {
        return config.initial_cluster_version;
    }
    let recorded = std::fs::read_to_string(config.member_dir().join(FILE));
    recorded.ok().and_then(|text| parse_emulated(&text).ok()).unwrap_or(NEW_CLUSTER)
}

/// Records the version of a member that has just bootstrapped, unless that is the default or `--emulated-version` has set it.
pub(super) fn record(config: &Config, version: Version) -> io::Result<()> {
    if version == NEW_CLUSTER || config.emulated_version.is_some() {
        return Ok(());
    }
    let dir = RealDir::open(config.member_dir())?;
    let file = dir.open(FILE, OpenMode::Truncate)?;
    file.write_at(version.major_minor().as_bytes(), 0)?;
    file.sync_all()?;
    dir.sync()
}
