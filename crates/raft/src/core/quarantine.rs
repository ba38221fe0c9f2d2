//! Quarantine: a member whose state machine is damaged does not lead, because its snapshots would spread the damage.
//!
//! It does not campaign, ignores leadership transfers to it, and sends no snapshots. Its log is intact, so it still votes and
//! replicates, and the group keeps its quorum. If it leads, it tries one transfer for each other voter, and then steps down.
//!
//! This does not affect safety. It can affect availability: a quorum that needs this member's vote elects no leader while this
//! member has the longest log in it.

use super::Core;
use crate::{
    storage::Storage,
    trace::trace,
    types::{NodeId, Role},
};

/// The state of a quarantined member.
#[derive(Debug, Default)]
pub(super) struct Quarantine {
    /// The members that it has tried to transfer leadership to.
    tried: Vec<NodeId>,
}

impl<S: Storage> Core<S> {
    /// Makes this member give up leadership, and never lead or send a snapshot again. It still votes and replicates.
    pub fn quarantine(&mut self) {
        self.quarantine.get_or_insert_default();
        match self.role {
            Role::Leader => self.yield_if_quarantined(),
            Role::Candidate | Role::PreCandidate => self.become_follower(self.term, NodeId::NONE),
            Role::Follower => {}
        }
    }

    /// Begins the next transfer of a quarantined leader, unless one is in progress.
    pub(super) fn yield_if_quarantined(&mut self) {
        let Some(quarantine) = &mut self.quarantine else { return };
        if self.role != Role::Leader || self.transferee != NodeId::NONE {
            return;
        }
        let own = self.config.id;
        let others = self.tracker.progress.iter().filter(|(id, progress)| {
            **id != own && !progress.is_learner && !quarantine.tried.contains(id)
        });
        let fittest = others
            .max_by_key(|(_, progress)| (progress.match_index, progress.recent_active))
            .map(|(id, _)| *id);
        if let Some(to) = fittest {
            quarantine.tried.push(to);
            self.handle_transfer(to);
        } else {
            trace!(
                self.config.trace,
                Warn, "{own} stepped down to follower since it is quarantined"
            );
            self.become_follower(self.term, NodeId::NONE);
        }
    }
}
