//! The v2 store outside a member: a copy for a backup, and the replay of later entries on that copy.
//!
//! The store's index counts the changes of the membership too. Clients use it in conditions (`prevIndex`), and it names in-order keys. So
//! a replay must advance the index exactly as the members did, although a restore discards the old members.

use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use v2store::Store;

use crate::inspect::request_of;
use crate::membership::document;
use crate::v2::{MemberRequest, execute, warn_of};
use crate::{Committed, Fatal, Machine, OpenError, Payload, is_key_change, parse_cluster_version};

/// The v2 store of a member at one entry.
#[derive(Clone, Debug)]
pub struct V2Copy {
    /// The last entry applied.
    pub index: u64,
    /// The store's JSON, as in a raft snapshot.
    pub document: Bytes,
    /// See [`Store::has_client_data`].
    pub has_client_data: bool,
}

impl Machine {
    /// Copies the v2 store; `None` from 3.6 on.
    #[must_use]
    pub fn copy_v2(&self) -> Option<V2Copy> {
        let v2 = self.v2.as_ref()?;
        let has_client_data = v2.lock().store.has_client_data();
        Some(V2Copy { index: self.applied, document: v2.to_json().into(), has_client_data })
    }
}

/// Returns true if the data of a normal entry is a request that can change keys, users or roles of the v2 API.
#[must_use]
pub fn is_v2_write(data: &Bytes) -> bool {
    if data.is_empty() || is_key_change(data) {
        return false;
    }
    let entry = Committed { index: 0, term: 0, payload: Payload::Raw(data.clone()) };
    let Ok(Some(Op::V2(request))) = request_of(entry) else { return false };
    MemberRequest::of(&request).is_none() && !matches!(request.method.as_str(), "GET" | "QGET")
}

/// Changes a v2 store as a member of 3.5 does when it applies this entry.
///
/// # Errors
/// The entry, or the members in the store, cannot be read.
pub fn replay_on_v2(store: &mut Store, entry: Committed) -> Result<(), Fatal> {
    let index = entry.index;
    let wrong = |error: OpenError| Fatal::Entry { index, what: error.to_string() };
    if let Payload::ConfChange(change) = &entry.payload {
        // 3.5 allows one learner.
        return document::replay_change(store, change, 1).map_err(wrong);
    }
    if matches!(&entry.payload, Payload::Raw(data) if is_key_change(data)) {
        return Ok(());
    }
    match request_of(entry)? {
        Some(Op::V2(request)) => match MemberRequest::of(&request) {
            Some(MemberRequest::Publication(id)) => publish(store, id).map_err(wrong)?,
            Some(MemberRequest::ClusterVersion) | None => {
                // The members have refused the same requests. The time affects only the TTL in responses.
                let _ = execute(store, &request, Duration::ZERO);
            }
        },
        Some(Op::ClusterMemberAttrSet(request)) => {
            publish(store, request.member_id).map_err(wrong)?;
        }
        Some(Op::ClusterVersionSet(request)) => {
            let version = parse_cluster_version(&request.ver).map_err(wrong)?;
            warn_of(document::set_version(store, version));
        }
        Some(_) | None => {}
    }
    Ok(())
}

/// Counts the publication of a member, unless that member is unknown. Its new name and client URLs are not needed.
fn publish(store: &mut Store, id: u64) -> Result<(), OpenError> {
    let membership = document::membership_of(store)?;
    if membership.member(id).is_some() {
        warn_of(document::publish_member(store, &membership, id));
    }
    Ok(())
}
