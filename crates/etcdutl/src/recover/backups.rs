//! Compares the result with the old cluster's backups, which have more if the surviving members were behind.

use std::error::Error;
use std::path::Path;

use automation::recovery::BackupEnd;
use backend::OwnFile;
use backup_format::{Catalog, Chain, ChainId, MemberState, OwnHistory, Point, Scope, Target};
use backup_store::{BlockingStore, Identities, Location, Options, Store};
use bootstrap::quorum_loss::Survey;
use vfs::real::RealDir;

use super::CALLER;
use crate::log;

/// The store that an old member has used.
pub(super) struct Backups {
    pub(super) url: String,
    catalog: Catalog,
    /// The old cluster's chain that reaches furthest, unless that may be from a copy of the cluster.
    last: Option<(ChainId, BackupEnd)>,
}

impl Backups {
    /// Returns the store that this data directory remembers.
    pub(super) fn find(data: &Path, survey: &Survey) -> Option<Self> {
        // A recovery must not depend on the store.
        let warn = |error: Box<dyn Error>| {
            let fields = [("error", log::text(&error.to_string()))];
            log::warn(CALLER, "cannot compare the result with the backups", &fields);
        };
        let history = History::read(data, survey).map_err(warn).ok()??;
        let url = history.store()?.clone();
        let catalog = list_folder(&url).map_err(warn).unwrap_or_default();
        let last =
            history.last_chain(&catalog).filter(|last| history.own.is_on_own_side(&catalog, last));
        let last = last.map(|chain| (chain.id(), end_of(chain, survey)));
        Some(Self { url, catalog, last })
    }

    /// Returns whether the store could be read without problems, and has backups of this cluster.
    pub(super) fn is_compared(&self) -> bool {
        self.last.is_some() && self.catalog.problems.is_empty()
    }

    /// Returns the store's last state, if that has entries which a result that ends with the entry `index` lacks.
    pub(super) fn later(&self, index: u64) -> Option<(ChainId, Point)> {
        let (id, end) = self.last?;
        end.has_more_than(index).then_some((id, self.catalog.chain(id)?.end()))
    }

    /// Returns the state that makes the new cluster the successor of these backups, if it has all their writes.
    pub(super) fn successor(&self, index: u64, new_revision: i64) -> Option<MemberState> {
        let last = &self.catalog.chain(self.last?.0)?.manifest;
        (self.is_compared() && self.later(index).is_none())
            .then(|| MemberState::restored_from(last, new_revision, &self.catalog))
    }
}

/// Returns the end of a chain of the surveyed cluster.
pub(crate) fn end_of(chain: &Chain, survey: &Survey) -> BackupEnd {
    let index = chain.end().index;
    BackupEnd {
        index,
        term: chain.as_base().term,
        uncommitted_term: survey.uncommitted_term(index),
    }
}

/// Returns the store that is most likely to have writes after the entry `index`.
pub(super) fn furthest(stores: &[Backups], index: u64) -> Option<&Backups> {
    stores.iter().max_by_key(|store| (store.later(index).map(|(_, end)| end), !store.is_compared()))
}

/// The records of a data directory about the backups of its cluster.
pub(crate) struct History {
    state: MemberState,
    pub(crate) own: OwnHistory,
}

impl History {
    /// Returns `None` if the member has never run with backups.
    pub(crate) fn read(data: &Path, survey: &Survey) -> Result<Option<Self>, Box<dyn Error>> {
        let dir = RealDir::open(data.join("member"))?;
        let Some(state) = OwnFile::BackupState.read(&*dir)? else { return Ok(None) };
        let Some(ids) = OwnFile::BackupHistory.read(&*dir)? else { return Ok(None) };
        let state: MemberState = serde_json::from_slice(&state)?;
        let own = OwnHistory {
            ids: serde_json::from_slice(&ids)?,
            branch: state.origin.lineage.branch,
            committed: survey.committed_entries(),
        };
        Ok(Some(Self { state, own }))
    }

    /// Returns the URL of the store that the member has used last.
    pub(crate) fn store(&self) -> Option<&String> {
        match &self.state.store {
            Some(store) => Some(&store.location),
            None => self.state.url.as_ref(),
        }
    }

    /// Returns this cluster's chain that reaches furthest.
    pub(crate) fn last_chain<'c>(&self, catalog: &'c Catalog) -> Option<&'c Chain> {
        self.own.chains(catalog).into_iter().max_by_key(|chain| chain.end())
    }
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
