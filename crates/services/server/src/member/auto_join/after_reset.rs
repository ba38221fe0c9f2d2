//! The files `member/JOIN` and `member/RESET`, one of which `etcdutl reset` leaves in place of the member's data.
//!
//! Each lists the running cluster in the form of `--initial-cluster`. While it exists, the member never bootstraps, whatever its settings
//! say: see [`first_start`]. The file is deleted when the member has joined.

use std::io;

use automation::recovery::{FirstStart, Guard, first_start};
use backend::OwnFile;
use vfs::real::RealDir;

use super::record::{allow_missing, failed};
use crate::config::{AutoJoin, ClusterState, Config};
use crate::member::bootstrap::StartError;

const FILES: [(Guard, OwnFile); 2] =
    [(Guard::Join, OwnFile::Join), (Guard::AddByHand, OwnFile::Reset)];

/// Returns the settings with which the member joins. Without such a file, those are its own.
pub(super) fn apply(config: &Config) -> Result<Config, StartError> {
    let mut config = config.clone();
    for (guard, file) in FILES {
        let path = config.member_dir().join(file.name());
        let failed = || failed("read the list that `etcdutl reset` has left", &path);
        let content = RealDir::open(config.member_dir()).and_then(|dir| file.read(&*dir));
        let Some(content) = allow_missing(content).map_err(failed())? else { continue };
        match first_start(Some(guard), config.auto_join.is_some()) {
            FirstStart::AsConfigured => {}
            FirstStart::AsAdded => {
                config.initial_cluster_state = ClusterState::Existing;
                tracing::info!(
                    path = %path.display(),
                    "this member was reset, so it joins an existing cluster, whatever its --initial-cluster-state says"
                );
            }
            FirstStart::AutoJoin => {
                join_listed(&mut config, &content).map_err(failed())?;
                tracing::info!(
                    path = %path.display(),
                    "auto-join: this member was reset, so it joins the members in this file, whatever its --initial-cluster says"
                );
            }
        }
    }
    Ok(config)
}

fn join_listed(config: &mut Config, list: &[u8]) -> io::Result<()> {
    let others = address::parse_initial_cluster(String::from_utf8_lossy(list).trim());
    config.initial_cluster = others.map_err(io::Error::other)?;
    config.initial_cluster.push((config.name.clone(), config.initial_advertise_peer_urls.clone()));
    config.auto_join = Some(AutoJoin { may_bootstrap: false, ..join_client::settings(config) });
    Ok(())
}

pub(super) fn clear(config: &Config) -> Result<(), StartError> {
    for (_, file) in FILES {
        let path = config.member_dir().join(file.name());
        if path.exists() {
            let removed = RealDir::open(config.member_dir()).and_then(|dir| file.remove(&*dir));
            removed.map_err(failed("delete the list that `etcdutl reset` has left", &path))?;
        }
    }
    Ok(())
}
