//! Results of conf changes whose effects are in the database already.
//!
//! After a restart, the log after the raft snapshot is applied again, including entries whose effects are in the
//! database. A conf change among them was accepted or refused when it was new, and must get the same result again. Where
//! the rules depend on something that may have changed since (`--max-learners`, the emulated version), the rows decide:
//!
//! ```text
//! add a learner        accepted if a row has its id: every id that was ever accepted is in `members` or `members_removed`
//! promote a learner    accepted unless the member is still a learner
//! update URLs          the member's row tells whether it kept its learner flag
//! ```
//!
//! A member id is a hash of the peer URLs and the time in seconds. So within a second, the same id can be refused as a
//! learner, because there are too many, and then accepted as a voter. When these two entries are applied again, the
//! first one adds the learner, and the second one makes it a voter. From the last entry in the database on, voters and
//! learners are those of the other members.
//!
//! Upstream: none. etcd 3.5 and 3.6 validate these entries again, with the current flags (`ValidateConfigurationChange`,
//! 3.5.30 and 3.6.14). 3.7 ignores these entries.

use std::collections::{BTreeMap, BTreeSet};

use backend::View;
use backend::schema::{members, meta};
use proto::raftpb::{ConfState, Snapshot};

use super::changes::Change;
use super::{Member, Membership};

/// Members, removed ids and raft's configuration as of the consistent index.
#[derive(Debug)]
pub(crate) struct RecordedMembership {
    members: BTreeMap<u64, Member>,
    removed: BTreeSet<u64>,
    /// Empty if no conf change was applied by etcd 3.5 or later. After `etcdutl snapshot restore`, it is the
    /// configuration of the old cluster until the first conf change.
    conf_state: ConfState,
}

impl RecordedMembership {
    /// Reads them from the database.
    pub(crate) fn load(view: &View) -> Result<Self, backend::Error> {
        Ok(Self {
            members: members::all(view)?.into_iter().map(|member| (member.id, member)).collect(),
            removed: members::removed(view)?.into_iter().collect(),
            conf_state: meta::conf_state(view)?.unwrap_or_default().into(),
        })
    }

    /// Whether a member with this id was ever added.
    pub(crate) fn was_added(&self, id: u64) -> bool {
        self.members.contains_key(&id) || self.removed.contains(&id)
    }

    /// Whether this member is a learner.
    ///
    /// Raft's configuration takes precedence, because the row can be wrong: etcd before 3.5.22 did not record promotions
    /// in it, and up to 3.5.30 and 3.6.11 an update of URLs cleared the learner flag.
    pub(crate) fn is_learner(&self, id: u64) -> bool {
        let is_in_row = || self.member(id).is_some_and(|member| member.is_learner);
        self.conf_state.learners.contains(&id)
            || (!self.conf_state.voters.contains(&id) && is_in_row())
    }

    /// Whether this member, one of raft's `learners` at the entry being applied, is no longer a learner at the consistent index.
    pub(crate) fn was_promoted(&self, id: u64, learners: &[u64]) -> bool {
        learners.contains(&id) && !self.is_learner(id)
    }

    /// Converts a change to the one that took effect in the cluster.
    pub(crate) fn effective_change(
        &self,
        change: Change,
        membership: &Membership,
        learners: &[u64],
    ) -> Change {
        match change {
            // The same id was refused as a learner before, see the module's documentation.
            Change::Add(ref member)
                if !member.is_learner && self.was_promoted(member.id, learners) =>
            {
                Change::Promote(member.id)
            }
            Change::Promote(id) if membership.member(id).is_none() => {
                Change::promotion_of_refused(id, self.member(id).cloned())
            }
            Change::Add(_) | Change::Promote(_) | Change::Update(_) | Change::Remove(_) => change,
        }
    }

    /// Returns the row of a member.
    pub(crate) fn member(&self, id: u64) -> Option<&Member> {
        self.members.get(&id)
    }
}

/// Counts the learners as of the consistent index, as compared with `--max-learners`.
///
/// # Errors
/// The rows cannot be read.
pub fn learners(view: &View) -> Result<usize, backend::Error> {
    let RecordedMembership { members, conf_state, .. } = RecordedMembership::load(view)?;
    // The row may lack a promotion, see `RecordedMembership::is_learner`.
    let is_learner =
        |member: &&Member| member.is_learner && !conf_state.voters.contains(&member.id);
    Ok(members.values().filter(is_learner).count())
}

/// Returns raft's configuration for the members with which the machine starts, which are as of `membership_index`.
///
/// If these members come from the snapshot's document, this is the snapshot's configuration. Otherwise it is computed
/// from the rows.
pub(crate) fn conf_state(
    view: &View,
    snapshot: &Snapshot,
    membership_index: u64,
) -> Result<ConfState, backend::Error> {
    if membership_index <= snapshot.metadata.index {
        return Ok(snapshot.metadata.conf_state.clone());
    }
    let rows = RecordedMembership::load(view)?;
    let (learners, voters) = rows.members.keys().partition(|id| rows.is_learner(**id));
    Ok(ConfState { voters, learners, ..ConfState::default() })
}
