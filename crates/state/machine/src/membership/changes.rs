//! Conf changes: validates them, and applies them to the members.
//!
//! A conf change is validated when its entry is applied, with the same result on every member. Earlier validation is not
//! enough: of two proposals that are valid on their own, the second may be invalid once the first is applied.
//! [`ConfChangeRules`] holds the information that validation needs in addition to the members.
//!
//! Upstream: `ValidateConfigurationChange` in `membership/cluster.go`, `applyConfChange` in `etcdserver/server.go`
//! (3.5.30).

use backend::Writer;
use backend::schema::{members, to_go_json};
use ids::MemberId;
use proto::raftpb::{ConfChange, ConfChangeType};
use serde::{Deserialize, Serialize};

use super::recorded::RecordedMembership;
use super::{Member, Membership};
use crate::RequestError;

/// Context of a conf change that adds, promotes or updates a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfChangeContext {
    /// The new or updated member. Of a promoted member, only the id is used.
    pub member: Member,
    /// Whether the change promotes a learner to a voter.
    pub is_promote: bool,
}

/// The context's field that a member does not have. In the JSON, it is next to the member's fields, without nesting.
#[derive(Serialize, Deserialize)]
struct Promotion {
    #[serde(default, rename = "isPromote")]
    is_promote: bool,
}

impl ConfChangeContext {
    /// Encodes the context as etcd does.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut text = to_go_json(&self.member);
        if self.is_promote {
            // The JSON of a member always has fields, so another one can be added before the closing brace.
            text.pop();
            text.push_str(",\"isPromote\":true}");
        }
        text.into_bytes()
    }

    /// Decodes the context of a change.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, serde_json::Error> {
        let member = serde_json::from_slice(bytes)?;
        let Promotion { is_promote } = serde_json::from_slice(bytes)?;
        Ok(Self { member, is_promote })
    }
}

/// A change of the connections to other members, caused by a conf change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerChange {
    /// Connect to a new member.
    Add {
        /// The member.
        id: u64,
        /// Its peer URLs.
        peer_urls: Vec<String>,
    },
    /// Use other URLs for a member.
    Update {
        /// The member.
        id: u64,
        /// Its new peer URLs.
        peer_urls: Vec<String>,
    },
    /// Disconnect from a removed member.
    Remove {
        /// The member.
        id: u64,
    },
}

/// A conf change with its context decoded.
#[derive(Debug)]
pub(crate) enum Change {
    Add(Member),
    Promote(u64),
    Update(Member),
    Remove(u64),
}

impl Change {
    /// Decodes a conf change.
    ///
    /// # Errors
    /// A message with the problem found. etcd panics instead: no member writes such an entry.
    pub(crate) fn decode(change: &ConfChange) -> Result<Self, String> {
        let kind = ConfChangeType::try_from(change.r#type)
            .map_err(|_| format!("conf change of unknown type {}", change.r#type))?;
        if kind == ConfChangeType::ConfChangeRemoveNode {
            return Ok(Self::Remove(change.node_id));
        }
        let context = change.context.as_deref().unwrap_or_default();
        let ConfChangeContext { member, is_promote } = ConfChangeContext::decode(context)
            .map_err(|error| format!("context of a conf change: {error}"))?;
        if member.id != change.node_id {
            return Err(format!(
                "conf change of node {} has the context of member {}",
                MemberId(change.node_id),
                MemberId(member.id)
            ));
        }
        Ok(match kind {
            ConfChangeType::ConfChangeUpdateNode => Self::Update(member),
            ConfChangeType::ConfChangeAddNode | ConfChangeType::ConfChangeAddLearnerNode
                if is_promote =>
            {
                Self::Promote(member.id)
            }
            ConfChangeType::ConfChangeAddNode | ConfChangeType::ConfChangeAddLearnerNode => {
                Self::Add(member)
            }
            ConfChangeType::ConfChangeRemoveNode => Self::Remove(member.id),
        })
    }

    fn id(&self) -> u64 {
        match self {
            Self::Add(member) | Self::Update(member) => member.id,
            Self::Promote(id) | Self::Remove(id) => *id,
        }
    }

    /// Converts the promotion of an unknown member. If this member refused to add it as a learner, the promotion now adds it as a
    /// voter. Otherwise (`None`) it stays a promotion, which will be refused.
    pub(super) fn promotion_of_refused(id: u64, learner: Option<Member>) -> Self {
        match learner {
            Some(learner) => Self::Add(Member { is_learner: false, ..learner }),
            None => Self::Promote(id),
        }
    }
}

/// Information for validating a conf change, in addition to the members.
#[derive(Debug)]
pub(crate) enum ConfChangeRules<'a> {
    /// For a new change: the maximum number of learners.
    New { learners_max: usize },
    /// For a change whose effects are in the database: `rows` tell its result. `learners` are those of raft's
    /// configuration just before it.
    Recorded { rows: &'a RecordedMembership, learners: &'a [u64] },
}

impl ConfChangeRules<'_> {
    /// Whether this member may be (or was) added to a cluster with this number of learners.
    fn has_room(&self, member: &Member, learners: usize) -> bool {
        match self {
            Self::New { learners_max } => !member.is_learner || learners < *learners_max,
            Self::Recorded { rows, .. } => rows.was_added(member.id),
        }
    }

    /// Whether a promotion took effect although the members in memory say that this is no learner.
    fn was_promoted(&self, id: u64) -> bool {
        match self {
            Self::New { .. } => false,
            Self::Recorded { rows, learners } => rows.was_promoted(id, learners),
        }
    }

    /// Whether a learner keeps its learner flag when its URLs are updated. Before 3.5.31 and 3.6.12 it lost the flag.
    fn update_keeps_learner(&self, id: u64) -> bool {
        match self {
            Self::New { .. } => true,
            // A member without a row was removed later, so its flag makes no difference in the end.
            Self::Recorded { rows, .. } => rows.member(id).is_none_or(|member| member.is_learner),
        }
    }
}

impl Membership {
    /// Checks whether a change is allowed, or was allowed when it was new.
    pub(crate) fn validate(
        &self,
        change: &Change,
        rules: &ConfChangeRules<'_>,
    ) -> Result<(), RequestError> {
        let id = change.id();
        if self.removed.contains(&id) {
            return Err(RequestError::MemberRemoved);
        }
        match change {
            Change::Add(member) => {
                if self.members.contains_key(&id) {
                    return Err(RequestError::MemberExists);
                }
                self.check_urls(member)?;
                let learners = self.members.values().filter(|member| member.is_learner).count();
                if !rules.has_room(member, learners) {
                    return Err(RequestError::TooManyLearners);
                }
            }
            Change::Promote(_) => {
                let member = self.members.get(&id).ok_or(RequestError::MemberNotFound)?;
                if !member.is_learner && !rules.was_promoted(id) {
                    return Err(RequestError::MemberNotLearner);
                }
            }
            Change::Update(member) => {
                if !self.members.contains_key(&id) {
                    return Err(RequestError::MemberNotFound);
                }
                self.check_urls(member)?;
            }
            Change::Remove(_) => {
                if !self.members.contains_key(&id) {
                    return Err(RequestError::MemberNotFound);
                }
            }
        }
        Ok(())
    }

    /// Applies a valid change to the members, and to the rows if there is a writer.
    pub(crate) fn change(
        &mut self,
        change: Change,
        rules: &ConfChangeRules<'_>,
        rows: Option<&mut Writer>,
    ) -> PeerChange {
        match change {
            Change::Add(member) => {
                let peer_change =
                    PeerChange::Add { id: member.id, peer_urls: member.peer_urls.clone() };
                self.put(member, rows);
                peer_change
            }
            Change::Promote(id) => {
                let mut member = self.members.get(&id).cloned().unwrap_or_default();
                member.is_learner = false;
                let peer_change = PeerChange::Update { id, peer_urls: member.peer_urls.clone() };
                self.put(member, rows);
                peer_change
            }
            Change::Update(new) => {
                let mut member = self.members.get(&new.id).cloned().unwrap_or_default();
                member.peer_urls = new.peer_urls;
                if !rules.update_keeps_learner(new.id) {
                    // The value comes from the client's request, which never sets the flag.
                    member.is_learner = new.is_learner;
                }
                let peer_change =
                    PeerChange::Update { id: member.id, peer_urls: member.peer_urls.clone() };
                self.put(member, rows);
                peer_change
            }
            Change::Remove(id) => {
                self.members.remove(&id);
                self.removed.insert(id);
                if let Some(writer) = rows {
                    members::remove(writer, id);
                }
                PeerChange::Remove { id }
            }
        }
    }

    fn put(&mut self, member: Member, rows: Option<&mut Writer>) {
        if let Some(writer) = rows {
            members::put(writer, &member);
        }
        self.members.insert(member.id, member);
    }

    /// Refuses peer URLs that another member uses.
    fn check_urls(&self, member: &Member) -> Result<(), RequestError> {
        let others = self.members.values().filter(|other| other.id != member.id);
        let is_taken =
            others.flat_map(|other| &other.peer_urls).any(|url| member.peer_urls.contains(url));
        if is_taken { Err(RequestError::PeerUrlExists) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests;
