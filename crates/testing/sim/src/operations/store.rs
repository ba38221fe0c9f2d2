//! The model of a member's database. Equal logs give equal keys, so only the deviations from the log are stored.

use std::collections::BTreeSet;

use machine::Member;
use raft::{ConfChangeKind, ConfState, EntryId, NodeId};

/// The content of a log entry.
#[derive(Debug, Clone)]
pub(super) enum Command {
    Put,
    Nothing,
    Publish(u64, String),
    Alarm(u64),
    Disarm(u64),
    AddLearner(u64, String),
    Promote(u64),
    Remove(u64),
}

impl Command {
    pub(super) fn conf_change(&self) -> Option<(ConfChangeKind, u64)> {
        match *self {
            Self::AddLearner(id, _) => Some((ConfChangeKind::AddLearnerNode, id)),
            Self::Promote(id) => Some((ConfChangeKind::AddNode, id)),
            Self::Remove(id) => Some((ConfChangeKind::RemoveNode, id)),
            Self::Put | Self::Nothing | Self::Publish(..) | Self::Alarm(_) | Self::Disarm(_) => {
                None
            }
        }
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Store {
    pub(super) applied: EntryId,
    pub(super) members: Vec<Member>,
    pub(super) removed: BTreeSet<u64>,
    /// The members with a NOSPACE alarm.
    pub(super) alarms: BTreeSet<u64>,
    pub(super) puts: i64,
    /// Number of puts that the database lacks.
    pub(super) lost: i64,
    /// Identifies the flipped bytes; 0 if there are none.
    pub(super) flaw: u32,
}

impl Store {
    pub(super) fn revision(&self) -> i64 {
        self.puts - self.lost
    }

    pub(super) fn is_right(&self) -> bool {
        (self.lost, self.flaw) == (0, 0)
    }

    pub(super) fn member(&self, id: u64) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = u64> {
        self.members.iter().filter(|member| !member.is_learner).map(|member| member.id)
    }

    pub(super) fn conf_state(&self) -> ConfState {
        let learners = self.members.iter().filter(|member| member.is_learner);
        let learners = learners.map(|member| NodeId(member.id)).collect();
        ConfState { voters: self.voters().map(NodeId).collect(), learners, ..ConfState::default() }
    }

    /// Returns `None` if etcd would refuse the command. It allows one learner.
    pub(super) fn apply(&mut self, command: Command) -> Option<()> {
        let place = |id| self.members.iter().position(|member| member.id == id);
        match command {
            Command::Put => self.puts += 1,
            Command::Nothing => {}
            Command::Publish(id, name) => {
                let at = place(id)?;
                self.members[at].name = name;
            }
            Command::Alarm(id) => self.alarms.extend([id]),
            Command::Disarm(id) => self.alarms.retain(|alarm| *alarm != id),
            Command::AddLearner(id, url) => {
                if self
                    .members
                    .iter()
                    .any(|member| member.is_learner || member.peer_urls.contains(&url))
                {
                    return None;
                }
                self.members.push(Member {
                    id,
                    peer_urls: vec![url],
                    is_learner: true,
                    ..Member::default()
                });
            }
            Command::Promote(id) => {
                let at = place(id)?;
                self.members[at].is_learner = false;
            }
            Command::Remove(id) => {
                self.members.remove(place(id)?);
                self.removed.insert(id);
            }
        }
        Some(())
    }
}
