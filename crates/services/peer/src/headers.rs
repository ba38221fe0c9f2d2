//! Headers of requests between members, and the checks on them.

use std::fmt;

use automation::origin::Claim;
use http::{HeaderMap, HeaderName, HeaderValue};
use ids::{ClusterId, MemberId};

/// The caller's member id.
pub(crate) const SERVER_FROM: HeaderName = HeaderName::from_static("x-server-from");
/// The sender's etcd version, in requests and responses.
pub(crate) const SERVER_VERSION: HeaderName = HeaderName::from_static("x-server-version");
/// The oldest cluster version that the caller supports.
pub(crate) const MIN_CLUSTER_VERSION: HeaderName = HeaderName::from_static("x-min-cluster-version");
/// The sender's cluster id, in requests and responses.
pub const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
/// The caller's peer URLs.
pub(crate) const PEER_URLS: HeaderName = HeaderName::from_static("x-peerurls");
/// The id of the member that a stream request is addressed to.
pub(crate) const RAFT_TO: HeaderName = HeaderName::from_static("x-raft-to");
/// The sender limits its memory and raises no alarm while it replays entries, so a leader may send it many. Only retcd sends this.
pub(crate) const SAFE_REPLAY: HeaderName = HeaderName::from_static("x-retcd-safe-replay");
/// The sender's [`Claim`], in raft requests and in the responses that open a stream. Only retcd sends this.
const ORIGIN: HeaderName = HeaderName::from_static("x-retcd-origin");

/// Oldest cluster version that this member supports; the same for all versions 3.x.
const OLDEST_CLUSTER: MajorMinor = MajorMinor { major: 3, minor: 0 };

/// Returns the header that names a cluster.
#[must_use]
pub fn cluster_header(cluster_id: ClusterId) -> HeaderMap {
    let id = HeaderValue::try_from(cluster_id.to_string());
    id.into_iter().map(|id| (CLUSTER_ID, id)).collect()
}

/// Returns the member or cluster ID in a header.
#[must_use]
pub fn id_header(headers: &HeaderMap, name: impl http::header::AsHeaderName) -> Option<u64> {
    u64::from_str_radix(headers.get(name)?.to_str().ok()?, 16).ok()
}
/// Version assumed if the header is missing.
const VERSION_IF_MISSING: MajorMinor = MajorMinor { major: 2, minor: 0 };

/// This member's identity, as it is sent to peers.
#[derive(Debug, Clone)]
pub struct Identity {
    /// The cluster's id.
    pub cluster_id: ClusterId,
    /// This member's id.
    pub member_id: MemberId,
    /// An etcd version, such as `3.5.30`. Peers use it to decide which streams and messages to send.
    pub server_version: String,
    /// This member's advertised peer URLs.
    pub peer_urls: Vec<String>,
}

impl Identity {
    /// Returns the headers of every request to `/raft` and below.
    pub(crate) fn request_headers(&self) -> HeaderMap {
        let mut headers = self.stream_answer_headers();
        let mut set = |name, value: &str| {
            // Values that are not allowed in a header are left out; the peer then reports the missing header.
            if let Ok(value) = HeaderValue::from_str(value) {
                headers.insert(name, value);
            }
        };
        set(SERVER_FROM, &self.member_id.to_string());
        set(MIN_CLUSTER_VERSION, &format!("{OLDEST_CLUSTER}.0"));
        set(PEER_URLS, &self.peer_urls.join(","));
        headers
    }

    /// Returns the headers of a response to `/raft/stream`.
    pub(crate) fn stream_answer_headers(&self) -> HeaderMap {
        let mut headers = self.answer_headers();
        if let Ok(version) = HeaderValue::from_str(&self.server_version) {
            headers.insert(SERVER_VERSION, version);
        }
        headers.insert(SAFE_REPLAY, HeaderValue::from_static("1"));
        headers
    }

    /// Returns the headers of all other responses.
    pub(crate) fn answer_headers(&self) -> HeaderMap {
        cluster_header(self.cluster_id)
    }

    fn version(&self) -> MajorMinor {
        MajorMinor::parse(&self.server_version).unwrap_or(OLDEST_CLUSTER)
    }

    /// Returns true if the caller's version and this member's can be in the same cluster.
    pub(crate) fn is_compatible(&self, caller: &HeaderMap) -> bool {
        let said = |name| match text(caller, name) {
            None => Some(VERSION_IF_MISSING),
            Some(text) => MajorMinor::parse(text),
        };
        match (said(&SERVER_VERSION), said(&MIN_CLUSTER_VERSION)) {
            (Some(theirs), Some(least)) => theirs >= OLDEST_CLUSTER && least <= self.version(),
            (None, _) | (_, None) => false,
        }
    }

    /// Returns true if a request or a response below `/raft` is from a member of this cluster. Every etcd member sends its cluster id,
    /// so a missing header does not match.
    pub(crate) fn is_same_cluster(&self, headers: &HeaderMap) -> bool {
        text(headers, &CLUSTER_ID) == Some(self.cluster_id.to_string().as_str())
    }

    /// Returns true if a member with these response headers supports this member's streams. All newer versions do.
    pub(crate) fn is_streaming(&self, answer: &HeaderMap) -> bool {
        let said =
            text(answer, &SERVER_VERSION).map_or(Some(VERSION_IF_MISSING), MajorMinor::parse);
        said.is_some_and(|version| {
            let is_listed = matches!(version, MajorMinor { major: 2, minor: 1..=3 })
                || version.major == OLDEST_CLUSTER.major;
            version >= self.version() || is_listed
        })
    }
}

/// Returns the value of a header, if it is valid text.
pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// Returns the header with a claim, if there is one.
pub(crate) fn claim_header(claim: Option<Claim>) -> HeaderMap {
    let json = claim.map(|claim| serde_json::to_string(&claim).expect("a claim has no map"));
    let value = json.map(|json| HeaderValue::try_from(json).expect("its JSON is printable ASCII"));
    value.into_iter().map(|value| (ORIGIN, value)).collect()
}

/// Returns the sender's claim. A claim that this release cannot read counts as none.
pub(crate) fn claim(headers: &HeaderMap) -> Option<Claim> {
    serde_json::from_str(text(headers, &ORIGIN)?).ok()
}

/// Parses a hexadecimal id, as used in paths and headers.
pub(crate) fn parse_id(text: &str) -> Option<u64> {
    // `from_str_radix` would also accept a sign.
    let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hex.then(|| u64::from_str_radix(text, 16).ok()).flatten()
}

/// The part of a version that decides compatibility.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct MajorMinor {
    major: u64,
    minor: u64,
}

impl MajorMinor {
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.splitn(3, '.');
        let (major, minor, patch) = (numbers.next()?, numbers.next()?, numbers.next()?);
        patch.starts_with(|first: char| first.is_ascii_digit()).then_some(())?;
        Some(Self { major: major.parse().ok()?, minor: minor.parse().ok()? })
    }
}

impl fmt::Display for MajorMinor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}
