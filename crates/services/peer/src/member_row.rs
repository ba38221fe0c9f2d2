//! A member as one row of the response to `/members`.

use proto::etcdserverpb::Member;
use serde::{Deserialize, Serialize};

/// A member in the response to `/members`. The order of the fields is etcd's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberRow {
    /// The member's id.
    pub id: u64,
    /// URLs for other members.
    #[serde(rename = "peerURLs", default)]
    pub peer_urls: Vec<String>,
    /// Whether the member only receives the log, without a vote.
    #[serde(rename = "isLearner", default, skip_serializing_if = "std::ops::Not::not")]
    pub is_learner: bool,
    /// Empty until the member has started.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// URLs for clients. Empty until the member has started.
    #[serde(rename = "clientURLs", default, skip_serializing_if = "Vec::is_empty")]
    pub client_urls: Vec<String>,
}

impl From<&machine::Member> for MemberRow {
    fn from(member: &machine::Member) -> Self {
        Self {
            id: member.id,
            peer_urls: member.peer_urls.clone(),
            is_learner: member.is_learner,
            name: member.name.clone(),
            client_urls: member.client_urls.clone(),
        }
    }
}

impl From<MemberRow> for machine::Member {
    fn from(MemberRow { id, peer_urls, is_learner, name, client_urls }: MemberRow) -> Self {
        Self { id, peer_urls, is_learner, name, client_urls }
    }
}

impl From<Member> for MemberRow {
    fn from(member: Member) -> Self {
        Self {
            id: member.id,
            peer_urls: member.peer_urls,
            is_learner: member.is_learner,
            name: member.name,
            client_urls: member.client_urls,
        }
    }
}

impl From<MemberRow> for Member {
    fn from(row: MemberRow) -> Self {
        Self {
            id: row.id,
            name: row.name,
            peer_urls: row.peer_urls,
            client_urls: row.client_urls,
            is_learner: row.is_learner,
        }
    }
}
