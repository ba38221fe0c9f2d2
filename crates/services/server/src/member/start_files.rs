//! Reads the [files that say how the member may start](StartFiles), and applies them to its settings.
//!
//! While the guard of `etcdutl reset` exists, the member never bootstraps, whatever its settings say: see [`first_start`]. The guard is
//! deleted when the member has joined.

use std::{fs, io};

use automation::recovery::{FirstStart, Guard, Hindrance, StartFiles, first_start};
use vfs::real::RealDir;

use super::bootstrap::StartError;
use crate::config::{AutoJoin, ClusterState, Config};

pub(super) fn read(config: &Config) -> Result<StartFiles, StartError> {
    let files = StartFiles::read(|name| fs::read(config.member_dir().join(name)));
    files.map_err(|hindrance| refused(config, &hindrance))
}

/// Returns the settings with which the member starts, or the reason why it must not.
pub(super) fn apply(config: &Config) -> Result<Config, StartError> {
    let files = read(config)?;
    if let Some(hindrance) = files.check().err().filter(Hindrance::forbids_start) {
        return Err(refused(config, &hindrance));
    }
    let mut config = config.clone();
    match first_start(files.reset, config.auto_join.is_some()) {
        FirstStart::AsConfigured => {}
        FirstStart::AsAdded => {
            config.initial_cluster_state = ClusterState::Existing;
            tracing::info!(
                "this member was reset, so it joins an existing cluster, whatever its --initial-cluster-state says"
            );
        }
        FirstStart::AutoJoin => {
            let own = (config.name.clone(), config.initial_advertise_peer_urls.clone());
            config.initial_cluster = files.to_join;
            config.initial_cluster.push(own);
            config.auto_join =
                Some(AutoJoin { may_bootstrap: false, ..join_client::settings(&config) });
            tracing::info!(
                "auto-join: this member was reset, so it joins the members that the reset has found, whatever its --initial-cluster says"
            );
        }
    }
    Ok(config)
}

/// Deletes the guard of a reset.
pub(super) fn clear_guard(config: &Config) -> Result<(), StartError> {
    let what = "delete the list that `etcdutl reset` has left";
    for file in [Guard::Join, Guard::AddByHand].map(Guard::file) {
        if config.member_dir().join(file.name()).exists() {
            let removed = RealDir::open(config.member_dir()).and_then(|dir| file.remove(&*dir));
            removed.map_err(|source| StartError::System { what, source })?;
        }
    }
    Ok(())
}

fn refused(config: &Config, hindrance: &Hindrance) -> StartError {
    let source = io::Error::other(format!("{}: {hindrance}", config.data_dir.display()));
    StartError::System { what: "check the data directory", source }
}
