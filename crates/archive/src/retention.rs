//! Decides which objects can be deleted after a new backup was verified.
//!
//! Only whole chains of the new backup's own timeline are deleted, and none that reaches beyond it. So a cluster that is empty,
//! was restored to an earlier point, or merely shares the prefix, never displaces good backups. Chains with an unusable manifest
//! or snapshot neither count nor are deleted. A backup with history ids deletes no chain without them: nothing proves that it
//! continues such a chain.

use std::time::Duration;

use crate::{Catalog, Chain, ChainId, Name, Time};

/// Age at which an incomplete upload is taken to be abandoned. It leaves room for slow uploads and wrong clocks.
const ORPHAN_AGE: Duration = Duration::from_secs(24 * 3600);

/// How many chains to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// The newest chains of a timeline are kept, up to this number; at least one is.
    pub keep: usize,
    /// Chains that ended less than this long ago are kept too, so that a series of restarts does not displace the history.
    pub min_age: Duration,
}

impl Catalog {
    /// Returns the names of the objects to delete. Delete them in this order, and stop at the first error: a chain then gets
    /// shorter, but never has a hole. Returns nothing unless the chain `verified` is in the catalogue.
    #[must_use]
    pub fn prune(&self, retention: &Retention, verified: ChainId, now: Time) -> Vec<String> {
        let Some(new) = self.chains.iter().find(|chain| chain.manifest.chain == verified) else {
            return Vec::new();
        };
        let chains: Vec<_> = self.timeline(new.timeline).collect();
        // The first chain is the evidence that this timeline does not continue an earlier one of the same cluster. Without
        // it, later backups with high enough revisions would join that timeline and delete its chains.
        let has_branched = self.chains.iter().any(|chain| {
            chain.timeline < new.timeline && chain.manifest.cluster_id == new.manifest.cluster_id
        });
        let is_superseded = |chain: &&&Chain| {
            let end = chain.furthest();
            chain.manifest.chain != verified
                && chain.manifest.history_ids.is_empty() == new.manifest.history_ids.is_empty()
                && end.index <= new.end().index
                && end.revision <= new.end().revision
                && now.since(end.time) >= retention.min_age
        };
        let surplus = chains.len().saturating_sub(retention.keep.max(1));
        let expired = chains.iter().take(surplus).skip(has_branched.into()).filter(is_superseded);
        let orphans = self.orphans.iter().filter(|(_, time)| now.since(*time) >= ORPHAN_AGE);
        let names = expired.flat_map(|chain| deletion_order(chain)).map(|name| name.to_string());
        names.chain(orphans.map(|(name, _)| name.clone())).collect()
    }
}

fn deletion_order(chain: &Chain) -> impl Iterator<Item = Name> {
    let id = chain.manifest.chain;
    let segments = chain.segments.iter().chain(&chain.stranded).rev();
    segments.copied().map(Name::Segment).chain([Name::Manifest(id), Name::Snapshot(id)])
}
