//! Quarantine: a member whose state machine is damaged sends no snapshots, and leads only to pass on its log.
//!
//! Its log is intact, so it still votes and replicates. It ignores leadership transfers to it, and campaigns only when the group may
//! need it: after it has refused its vote to a candidate with a shorter log, or after a long time without a leader. As leader it tries
//! one transfer for each other voter, which brings that voter up to date, and then steps down.
//!
//! A leader also [knows the unfit members](Core::set_unfit), and relies on them only if it has no choice. None of this affects safety.

use std::collections::BTreeSet;

use super::Core;
use crate::{
    storage::Storage,
    trace::trace,
    types::{NodeId, Role},
};

/// Election timeouts without a leader after which a quarantined member campaigns unasked. The others may lack the entry that makes them
/// voters.
const LEADERLESS_TIMEOUTS: u32 = 5;

/// The state of a quarantined member.
#[derive(Debug, Default)]
pub(super) struct Quarantine {
    /// The members that it has tried to transfer leadership to.
    tried: Vec<NodeId>,
    /// Whether it may campaign.
    pub(super) is_needed: bool,
}

impl<S: Storage> Core<S> {
    /// Makes this member give up leadership, and stop sending snapshots. It still votes and replicates.
    pub fn quarantine(&mut self) {
        self.quarantine.get_or_insert_default();
        match self.role {
            Role::Leader => self.yield_if_quarantined(),
            Role::Candidate | Role::PreCandidate => self.become_follower(self.term, NodeId::NONE),
            Role::Follower => {}
        }
    }

    /// Ends the quarantine, because the state machine was replaced.
    pub fn end_quarantine(&mut self) {
        self.quarantine = None;
    }

    /// Names the members that this leader should not choose for a quorum or as its successor. It forgets them with its term.
    pub fn set_unfit(&mut self, unfit: &BTreeSet<NodeId>) {
        for (id, progress) in &mut self.tracker.progress {
            progress.is_unfit = unfit.contains(id);
        }
    }

    /// Decides whether a quarantined member that does not lead may campaign. Call it before the election timer moves.
    pub(super) fn tick_quarantine(&mut self) {
        let Some(quarantine) = &mut self.quarantine else { return };
        quarantine.tried.clear();
        let limit = self.config.election_ticks.saturating_mul(LEADERLESS_TIMEOUTS);
        if self.leader != NodeId::NONE && self.election_elapsed == 0 {
            quarantine.is_needed = false;
        } else if self.election_elapsed >= limit {
            quarantine.is_needed = true;
        }
    }

    /// Begins the next transfer of a quarantined leader, unless one is in progress.
    pub(super) fn yield_if_quarantined(&mut self) {
        let Some(quarantine) = &mut self.quarantine else { return };
        if self.role != Role::Leader || self.transferee != NodeId::NONE {
            return;
        }
        quarantine.is_needed = false;
        let own = self.config.id;
        let others = self.tracker.progress.iter().filter(|(id, progress)| {
            **id != own && !progress.is_learner && !quarantine.tried.contains(id)
        });
        let fittest = others
            .max_by_key(|(_, progress)| {
                (progress.transferee_rank(), progress.match_index, progress.recent_active)
            })
            .map(|(id, _)| *id);
        if let Some(to) = fittest {
            quarantine.tried.push(to);
            self.handle_transfer(to);
        } else if !quarantine.tried.is_empty() {
            trace!(
                self.config.trace,
                Warn, "{own} stepped down to follower since it is quarantined"
            );
            self.become_follower(self.term, NodeId::NONE);
        }
    }
}
