//! The version of a member's first start: that of `--initial-cluster-version`, of the cluster that it joins, or of its backup.
//!
//! The log has no cluster version until all first members have run together. A member that restarts before must keep its choice, even if
//! its database is damaged, and one that finds another program's directory must not make a choice at all. So the first start records it in
//! `member/INITIAL_VERSION`. etcd ignores that file, and so does retcd once the cluster has a version.

use std::io;

use backend::OwnFile;
use machine::Version;
use vfs::real::RealDir;

use crate::config::Config;
use crate::version::{NEW_CLUSTER, parse_emulated};

const FILE: OwnFile = OwnFile::InitialVersion;

/// Returns the version to emulate while the cluster has none. Without a readable record, that is the lowest, which upgrades nothing.
pub(super) fn choose(config: &Config) -> Version {
    if !config.has_log() {
        return config.initial_cluster_version;
    }
    let path = config.member_dir().join(FILE.name());
    let recorded = match RealDir::open(config.member_dir()).and_then(|dir| FILE.read(&*dir)) {
        Ok(Some(text)) => {
            parse_emulated(String::from_utf8_lossy(&text).trim()).map_err(|error| error.to_string())
        }
        Ok(None) => Ok(NEW_CLUSTER),
        Err(error) => Err(error.to_string()),
    };
    recorded.unwrap_or_else(|error| {
        tracing::warn!(path = %path.display(), error, "ignored the initial cluster version, which cannot be read");
        NEW_CLUSTER
    })
}

/// Records the version of a member's first start, unless that is the default or `--emulated-version` has set it.
pub(super) fn record(config: &Config, version: Version) -> io::Result<()> {
    let dir = RealDir::open(config.member_dir())?;
    if version == NEW_CLUSTER || config.emulated_version.is_some() {
        // An earlier cluster in this directory may have left a record.
        return FILE.remove(&*dir);
    }
    FILE.replace(&*dir, version.major_minor().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bootstrap_with_the_default_version_removes_an_earlier_record() {
        let dir = tempfile::tempdir().unwrap();
        let config = crate::member::unconnected::config(dir.path());
        std::fs::create_dir_all(config.member_dir()).unwrap();
        record(&config, parse_emulated("3.7").unwrap()).unwrap();
        assert!(config.member_dir().join(FILE.name()).exists());
        record(&config, NEW_CLUSTER).unwrap();
        assert!(!config.member_dir().join(FILE.name()).exists());
    }
}
