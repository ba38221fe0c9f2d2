//! Compares the result with the old cluster's backups, which have more if the surviving members were behind.

use std::error::Error;
use std::path::Path;

use backend::OwnFile;
use backup_format::{Catalog, Chain, ChainId, HistoryIds, MemberState, Point, Scope, Target};
use backup_store::{BlockingStore, Identities, Location, Options, Store};
use vfs::real::RealDir;

use super::CALLER;
use crate::log;

/// The store that an old member has used.
pub(super) struct Backups {
    pub(super) url: String,
    /// Its last state, if that is known to be later than the result.
    pub(super) later: Option<(ChainId, Point)>,
    /// Whether the store could be read without problems, and has backups of this cluster.
    pub(super) is_compared: bool,
}

impl Backups {
    /// Returns the store that this data directory remembers. `index` is the last entry of the result.
    pub(super) fn find(data: &Path, index: u64) -> Option<Self> {
        // A recovery must not depend on the store.
        let warn = |error: Box<dyn Error>| {
            let fields = [("error", log::text(&error.to_string()))];
            log::warn(CALLER, "cannot compare the result with the backups", &fields);
        };
        let (state, ids) = identity(data).map_err(warn).ok()??;
        let url = state.store?.location;
        let is_own = |chain: &Chain| {
            chain.manifest.history_ids.overlaps(&ids)
                && chain.manifest.branch() == state.origin.lineage.branch
        };
        let Catalog { mut chains, problems, .. } =
            list_folder(&url).map_err(warn).unwrap_or_default();
        chains.retain(is_own);
        let is_compared = !chains.is_empty() && problems.is_empty();
        let last =
            chains.iter().filter(|chain| chain.end().index > index).max_by_key(|chain| chain.end());
        Some(Self { url, later: last.map(|chain| (chain.id(), chain.end())), is_compared })
    }
}

fn identity(data: &Path) -> Result<Option<(MemberState, HistoryIds)>, Box<dyn Error>> {
    let dir = RealDir::open(data.join("member"))?;
    let files = OwnFile::BackupState.read(&*dir)?.zip(OwnFile::BackupHistory.read(&*dir)?);
    let Some((state, ids)) = files else { return Ok(None) };
    Ok(Some((serde_json::from_slice(&state)?, serde_json::from_slice(&ids)?)))
}

/// Returns no chains for a bucket, because the data directory has neither its endpoint nor its credentials.
fn list_folder(url: &str) -> Result<Catalog, Box<dyn Error>> {
    let location = Location::parse(url)?;
    if location.folder().is_none() {
        return Ok(Catalog::default());
    }
    log::info(CALLER, "listing the backups", &[("url", log::text(url))]);
    let store =
        BlockingStore::new(Store::open(&location, &Options::default())?, Identities::default())?;
    Ok(store.run(|store| store.catalog(Scope::Restore(Target::Latest)))?)
}
