//! The first entries of a new cluster's log.
//!
//! Each founding member writes the same entries by itself: one conf change for each member, ordered by id, with term 1
//! and indexes from 1. They count as committed.
//!
//! Upstream: `server/etcdserver/bootstrap.go`, `raft.go` (3.5.30).

use ids::ClusterId;
use prost::Message;
use proto::raftpb;

use crate::membership::{ConfChangeContext, Member};

/// A new cluster: its id, and its members in the order of their ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founding {
    /// Id of the cluster.
    pub cluster_id: ClusterId,
    /// The members.
    pub members: Vec<Member>,
}

impl Founding {
    /// Creates a cluster of these members (names, and peer URLs as normalised by a URL parser) with a cluster token.
    #[must_use]
    pub fn new(
        members: impl IntoIterator<Item = (String, Vec<String>)>,
        cluster_token: &str,
    ) -> Self {
        let mut members: Vec<Member> = members
            .into_iter()
            .map(|(name, mut peer_urls)| {
                peer_urls.sort_unstable();
                Member {
                    id: ids::founder_id(&peer_urls, cluster_token),
                    name,
                    peer_urls,
                    ..Member::default()
                }
            })
            .collect();
        members.sort_unstable_by_key(|member| member.id);
        let cluster_id = ClusterId(ids::cluster_id(members.iter().map(|member| member.id)));
        Self { cluster_id, members }
    }

    /// Returns the member of this name.
    #[must_use]
    pub fn member(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.name == name)
    }

    /// Returns each member's id with the context of its conf change, as needed to bootstrap a raft core.
    pub fn contexts(&self) -> impl Iterator<Item = (u64, Vec<u8>)> {
        self.members.iter().map(|member| {
            (member.id, ConfChangeContext { member: member.clone(), is_promote: false }.encode())
        })
    }

    /// Returns the log entries.
    #[must_use]
    pub fn entries(&self) -> Vec<raftpb::Entry> {
        self.contexts()
            .zip(1..)
            .map(|((node_id, context), index)| {
                let change = raftpb::ConfChange {
                    id: 0,
                    r#type: raftpb::ConfChangeType::ConfChangeAddNode.into(),
                    node_id,
                    context: Some(context.into()),
                };
                raftpb::Entry {
                    r#type: raftpb::EntryType::EntryConfChange.into(),
                    term: 1,
                    index,
                    data: Some(change.encode_to_vec().into()),
                }
            })
            .collect()
    }
}
