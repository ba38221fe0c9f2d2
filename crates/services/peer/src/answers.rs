//! Decoders for the responses that other members give to this one's requests. Invalid responses are rejected.

use std::time::Duration;

use bytes::Bytes;
use http::StatusCode;
use machine::Version;
use prost::Message as _;
use proto::etcdserverpb::{LeaseKeepAliveResponse, LeaseTimeToLiveResponse};
use proto::leasepb::LeaseInternalResponse;
use serde::Deserialize;

use super::{Answer, MemberRow};

/// Decodes the response to `/members` and `/members/promote/…`.
///
/// # Errors
/// The body is not such a list.
pub fn members(body: &[u8]) -> Result<Vec<MemberRow>, serde_json::Error> {
    serde_json::from_slice(body)
}

/// Response to `/version`. Other fields are ignored.
#[derive(Deserialize)]
struct Versions {
    etcdserver: Option<String>,
    etcdcluster: Option<String>,
}

/// Returns the cluster version from the response to `/version`; `None` while the cluster has not decided it.
#[must_use]
pub fn cluster_version(body: &[u8]) -> Option<Version> {
    let versions: Versions = serde_json::from_slice(body).ok()?;
    Version::parse(&versions.etcdcluster?)
}

/// Returns the member's own version from the response to `/version`.
#[must_use]
pub fn server_version(body: &[u8]) -> Option<Version> {
    let versions: Versions = serde_json::from_slice(body).ok()?;
    Version::parse(&versions.etcdserver?)
}

/// Returns the time to live in seconds from the response to `/leases` for the lease `id`.
#[must_use]
pub fn renewed(id: i64, body: Bytes) -> Option<i64> {
    let response = LeaseKeepAliveResponse::decode(body).ok()?;
    (response.id == id).then_some(response.ttl)
}

/// Decodes the response to `/leases/internal` for the lease `id`.
#[must_use]
pub fn time_to_live(id: i64, body: Bytes) -> Option<LeaseTimeToLiveResponse> {
    let response = LeaseInternalResponse::decode(body).ok()?.lease_time_to_live_response?;
    (response.id == id).then_some(response)
}

/// Returns true if the response to `/leases` or `/leases/internal` says that the lease does not exist. The status alone could be any
/// web server's, and these responses have no cluster id.
#[must_use]
pub fn is_lease_gone(response: &Answer) -> bool {
    response.status == StatusCode::NOT_FOUND && response.body.trim_ascii() == b"lease not found"
}

/// A member's answer to a request for its hash at a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerHash {
    /// Hash of all keys with their history.
    pub hash: u32,
    /// -1 if it never compacted.
    pub compact_revision: i64,
    /// The newest revision of that member.
    pub current_revision: i64,
}

/// Decodes the response to `/members/hashkv`.
#[must_use]
pub fn hash(body: &[u8]) -> Option<PeerHash> {
    #[derive(Deserialize)]
    struct Header {
        #[serde(default)]
        revision: i64,
    }
    #[derive(Deserialize)]
    struct Hash {
        header: Header,
        #[serde(default)]
        hash: u32,
        #[serde(default)]
        compact_revision: i64,
    }
    let Hash { header, hash, compact_revision } = serde_json::from_slice(body).ok()?;
    Some(PeerHash { hash, compact_revision, current_revision: header.revision })
}

/// Returns the member's clock from its response to `/raft/probing`, as time since 1970; `None` if the member reports itself
/// unhealthy.
#[must_use]
pub fn probed(body: &[u8]) -> Option<Duration> {
    #[derive(Deserialize)]
    struct Health {
        #[serde(rename = "OK")]
        ok: bool,
        #[serde(rename = "Now")]
        now: String,
    }
    let Health { ok, now } = serde_json::from_slice(body).ok()?;
    gotext::parse_time(&now).filter(|_| ok)
}
