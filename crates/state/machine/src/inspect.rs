//! Classifies the entries of a log, for tools that read or rewrite it without applying it.
//!
//! Upstream: `storage/wal/version.go` (3.7.4), `etcdutl/etcdutl/backup_command.go`, `check_command.go` (3.5.36).

use proto::etcdserverpb::Request;
use proto::etcdserverpb::internal_raft_request::Request as Op;

use crate::committed::{DecodedRequest, decode_request};
use crate::storage::OLDEST_STORAGE;
use crate::v2::MemberRequest;
use crate::{Committed, Fatal, Payload, Version};

/// The subject of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntrySubject {
    /// Nothing: the first entry of a leader's term.
    Nothing,
    /// A conf change.
    ConfChange,
    /// The name and client URLs of a member.
    Publication,
    /// The cluster version.
    ClusterVersion,
    /// A request of the v2 API. Members from 3.6 on do not apply it.
    V2,
    /// Any other request.
    Request,
}

/// Returns the subject of an entry.
///
/// # Errors
/// If no version of etcd writes such an entry.
pub fn entry_subject(entry: Committed) -> Result<EntrySubject, Fatal> {
    match entry.payload {
        Payload::Empty => return Ok(EntrySubject::Nothing),
        Payload::ConfChange(_) => return Ok(EntrySubject::ConfChange),
        Payload::Request(_) | Payload::Raw(_) => {}
    }
    Ok(match request_of(entry)? {
        Some(Op::V2(request)) => match MemberRequest::of(&request) {
            Some(MemberRequest::Publication(_)) => EntrySubject::Publication,
            Some(MemberRequest::ClusterVersion) => EntrySubject::ClusterVersion,
            None => EntrySubject::V2,
        },
        Some(Op::ClusterMemberAttrSet(_)) => EntrySubject::Publication,
        Some(Op::ClusterVersionSet(_)) => EntrySubject::ClusterVersion,
        _ => EntrySubject::Request,
    })
}

/// Returns the v2 request in an entry, if it has one: that of a client or of a member.
///
/// # Errors
/// If no version of etcd writes such an entry.
pub fn v2_request(entry: Committed) -> Result<Option<Box<Request>>, Fatal> {
    Ok(match request_of(entry)? {
        Some(Op::V2(request)) => Some(request),
        Some(_) | None => None,
    })
}

/// Returns the request in an entry, if it has one.
pub(crate) fn request_of(entry: Committed) -> Result<Option<Op>, Fatal> {
    Ok(match entry.payload {
        Payload::Empty | Payload::ConfChange(_) => None,
        Payload::Request(request) => request.request.clone(),
        Payload::Raw(bytes) => match decode_request(entry.index, bytes)? {
            DecodedRequest::Request(request) => request.request,
            DecodedRequest::V2(request) => Some(Op::V2(request)),
        },
    })
}

/// Returns the oldest version, from 3.5 on, that can apply an entry of the log.
///
/// The requests in the log are the same since 3.5, except one that etcd's tests use.
///
/// # Errors
/// If no version of etcd writes such an entry.
pub fn oldest_version(entry: Committed) -> Result<Version, Fatal> {
    let Some(Op::DowngradeVersionTest(request)) = request_of(entry)? else {
        return Ok(OLDEST_STORAGE);
    };
    // The request names the version that the test wants.
    Ok(Version::parse(&request.ver).unwrap_or(OLDEST_STORAGE).max(Version::v3(6, 0)))
}
