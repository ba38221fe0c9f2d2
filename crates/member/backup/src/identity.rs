//! Tells the cluster's own backups from those of other clusters, and its store from other places.
//!
//! A *marker* is an object that identifies a store. A *timeline* consists of the chains of one history of a cluster.

use std::collections::BTreeMap;

use backup_format::{
    Catalog, Chain, ChainId, HistoryIds, KnownStore, Manifest, MemberState, Origin, StoreId, Time,
};
use ids::{ClusterId, MemberId};

use super::{Peer, Settings, Survey};

/// Surveys after which a marker counts as that of another store. The first may have listed the store just before the peer wrote it.
const MISSES_MIN: u8 = 2;

#[derive(Debug)]
pub(super) struct Identity {
    cluster_id: ClusterId,
    member_id: MemberId,
    location: String,
    pub(super) history_ids: HistoryIds,
    pub(super) state: MemberState,
    /// The marker that the store had at the last survey or backup.
    pub(super) marker: Option<StoreId>,
    /// All markers at the last survey.
    pub(super) listed_markers: Vec<StoreId>,
    /// The markers of archiving peers, each with the number of surveys that have not found it.
    missed_markers: BTreeMap<StoreId, u8>,
}

impl Identity {
    pub(super) fn new(settings: &Settings) -> Self {
        let Settings { cluster_id, member_id, location, history_ids, state, .. } = settings.clone();
        Self {
            cluster_id,
            member_id,
            location,
            history_ids,
            state,
            marker: None,
            listed_markers: Vec::new(),
            missed_markers: BTreeMap::new(),
        }
    }

    pub(super) fn merge(&mut self, peer: &Peer) {
        self.history_ids.merge(&peer.history_ids);
        self.state.origin.lineage.merge(&peer.lineage);
    }

    /// Returns the chains of this cluster's timeline, in order of time.
    pub(super) fn own_chains<'c>(&self, catalog: &'c Catalog) -> Vec<&'c Chain> {
        let branch = self.state.origin.lineage.branch;
        catalog
            .chains
            .iter()
            .filter(|chain| self.shares_history(chain) && chain.manifest.branch() == branch)
            .collect()
    }

    /// Checks that this is the store that the member has used: it has the marker, or the newest backup that the member knows.
    ///
    /// A later backup of this cluster counts too. Any store passes on first use, at a changed location, or with `accepts_new`.
    ///
    /// Example: the member has seen a backup at entry 500 on a share. While that is not mounted, its directory is empty, and is refused.
    pub(super) fn check_store(
        &mut self,
        catalog: &Catalog,
        accepts_new: bool,
    ) -> Result<(), String> {
        let own = catalog.chains.iter().filter(|chain| self.shares_history(chain));
        let newest = own.map(|chain| chain.start().index).max();
        let mut marker = None;
        let mut remembered = None;
        if let Some(known) = &self.state.store
            && known.location == self.location
            && !accepts_new
        {
            marker = known.id.filter(|id| catalog.markers.contains(id));
            remembered = Some(known.index);
        }
        // `None` is below every index: an empty store fails, unless the member remembers no backup.
        if marker.is_none() && newest < remembered {
            return Err(format!(
                "{} lacks the marker and the backups that this member has seen there: mount the share, or correct the endpoint. If \
                 the store was emptied on purpose, run `etcdctl snapshot create --new-store`",
                self.location
            ));
        }
        self.marker = marker.or(catalog.markers.first().copied());
        self.remember_store(newest.max(remembered));
        Ok(())
    }

    /// Notes which of the peers' markers a survey has found.
    pub(super) fn find_markers(&mut self, survey: &Survey) {
        self.listed_markers = survey.catalog.markers.iter().copied().collect();
        let missed = survey.peers.iter().filter_map(|peer| self.unlisted_marker(peer));
        let count = |marker| {
            (marker, self.missed_markers.get(&marker).map_or(1, |count| count.saturating_add(1)))
        };
        self.missed_markers = missed.map(count).collect();
        if self.missed_markers.values().any(|count| *count == MISSES_MIN) {
            tracing::warn!(
                url = self.location,
                "another member archives the log into a different store, so this store gets a log of its own. If they should share one, check \
                 --backup-url and the mounts of all members"
            );
        }
    }

    /// Makes the peers that archive into another store count as not archiving. Returns true if a survey has to decide that for one of them.
    pub(super) fn ignore_other_stores(&self, peers: &mut [Peer]) -> bool {
        let mut is_undecided = false;
        for peer in peers {
            let Some(marker) = self.unlisted_marker(peer) else { continue };
            peer.is_archiving =
                self.missed_markers.get(&marker).is_none_or(|count| *count < MISSES_MIN);
            is_undecided |= peer.is_archiving;
        }
        is_undecided
    }

    fn unlisted_marker(&self, peer: &Peer) -> Option<StoreId> {
        peer.store.filter(|marker| peer.is_archiving && !self.listed_markers.contains(marker))
    }

    /// Starts a new timeline if a copy of this cluster has written to the current one. Returns the chain that shows it.
    ///
    /// A chain is that of a copy if it is ahead of the cluster, or if its writer [contradicts](backup_format::Written::contradicts) it.
    /// The survey confirms a read index and asks the peers after the listing, so neither holds for a chain of the cluster itself.
    ///
    /// Example: the machines were rolled back to entry 700, and the store has entries up to 900. The new entries from 701 on differ from
    /// the stored ones, so they must not go into the same timeline.
    pub(super) fn branch_off_if_copied(
        &mut self,
        survey: &Survey,
        is_damaged: bool,
    ) -> Option<ChainId> {
        for chain in self.own_chains(&survey.catalog) {
            let end = chain.end();
            // A damaged member's revision is no evidence.
            let is_ahead = end.index > survey.current.index
                || (end.revision > survey.current.revision && !is_damaged);
            if is_ahead || self.is_denied_by_writer(chain, &survey.peers) {
                self.state.origin.lineage.branch_off(survey.random);
                return Some(chain.id());
            }
        }
        None
    }

    /// A writer that does not respond is no evidence: it may have been cut off or removed after it wrote the chain.
    fn is_denied_by_writer(&self, chain: &Chain, peers: &[Peer]) -> bool {
        let writer = chain.manifest.member_id;
        let written = if writer == self.member_id {
            Some(self.state.written())
        } else {
            peers.iter().find(|peer| peer.id == writer.0).and_then(|peer| peer.written)
        };
        written.is_some_and(|written| written.contradicts(chain))
    }

    /// Notes a new backup, and returns its origin.
    pub(super) fn begin_backup(&mut self, chain: ChainId, time: Time) -> Origin {
        self.state.last_chain = Some(chain);
        self.state.end_max = None;
        let origin = &mut self.state.origin;
        origin.sequence = origin.sequence.saturating_add(1);
        origin.lineage.began = Some(origin.lineage.began.map_or(time, |began| began.min(time)));
        origin.clone()
    }

    pub(super) fn published(&mut self, manifest: &Manifest) {
        self.marker.get_or_insert(manifest.chain.into());
        self.remember_store(Some(manifest.point.index));
    }

    fn remember_store(&mut self, newest: Option<u64>) {
        self.state.store = newest.map(|index| KnownStore {
            location: self.location.clone(),
            id: self.marker,
            index,
        });
    }

    fn shares_history(&self, chain: &Chain) -> bool {
        chain.manifest.cluster_id == self.cluster_id
            && chain.manifest.history_ids.overlaps(&self.history_ids)
    }
}
