//! Decides whether members without data may create a cluster that will write to this archive.
//!
//! When all volumes are lost, the settings are still those of the first start. The archive is then the only evidence that a cluster has
//! run, and that a restore has been done.

use crate::{Catalog, Chain, ChainId};

/// The first state of a new cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstState {
    /// It is empty, or comes from a file or from another archive.
    Unrelated,
    /// It is restored from this archive, perhaps from a chain that the operator has named.
    Restored(Option<ChainId>),
}

/// Why a new cluster would serve an outdated state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Outdated {
    /// The new cluster would lack the archived history.
    #[error("it has the backups of an earlier cluster")]
    HasHistory,
    /// The same settings may have caused an earlier restore. The chain has the latest state of the cluster that resulted.
    #[error(
        "a cluster has been restored from it before, so the restore settings may be outdated. That cluster's latest backup is chain {0}"
    )]
    RestoredBefore(ChainId),
}

impl Catalog {
    /// Checks that a new cluster leaves no history behind, other than by a restore that has not been done yet.
    ///
    /// A restore counts as done if a timeline was restored from that of its chain. Without a chain, every restored timeline counts.
    ///
    /// Example: timeline 2 was restored from revision 40 of timeline 1. Another restore of revision 40 is refused, and so is one of a
    /// chain of timeline 1. A chain of timeline 2 passes: no setting from before that restore can name it.
    ///
    /// # Errors
    /// The new cluster would be outdated. Damaged chains count as history too.
    pub fn check_new_cluster(&self, first_state: FirstState) -> Result<(), Outdated> {
        let FirstState::Restored(named) = first_state else {
            let is_empty = self.chains.is_empty() && self.problems.is_empty();
            return if is_empty { Ok(()) } else { Err(Outdated::HasHistory) };
        };
        let mut replaced = Vec::new();
        for old in 1..=self.timeline_count() {
            if (1..=self.timeline_count()).any(|new| new != old && self.follows(new, old)) {
                replaced.push(old);
            }
        }
        let is_done = match named.and_then(|id| self.chain(id)) {
            Some(chain) => replaced.contains(&chain.timeline),
            None => !replaced.is_empty(),
        };
        if !is_done {
            return Ok(());
        }
        let candidates = self.chains.iter().filter(|chain| !replaced.contains(&chain.timeline));
        let latest = candidates.max_by_key(|chain| (chain.end().time, chain.end().index));
        Err(latest.map(Chain::id).map_or(Outdated::HasHistory, Outdated::RestoredBefore))
    }
}
