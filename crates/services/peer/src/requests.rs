//! Decoders for the bodies of the requests that members send to paths outside `/raft`. The server answers these requests.

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseTimeToLiveRequest};
use proto::leasepb::LeaseInternalRequest;
use serde::Deserialize;

#[derive(Deserialize)]
struct HashKvQuestion {
    #[serde(default)]
    revision: i64,
}

/// Returns the revision from a request to `/members/hashkv`.
#[must_use]
pub fn revision_to_hash(body: &[u8]) -> Option<i64> {
    serde_json::from_slice::<HashKvQuestion>(body).ok().map(|question| question.revision)
}

/// Returns the lease id from a request to `/leases`.
#[must_use]
pub fn lease_to_renew(body: Bytes) -> Option<i64> {
    LeaseKeepAliveRequest::decode(body).ok().map(|request| request.id)
}

/// Decodes a request to `/leases/internal`.
#[must_use]
pub fn time_to_live_request(body: Bytes) -> Option<LeaseTimeToLiveRequest> {
    LeaseInternalRequest::decode(body).ok()?.lease_time_to_live_request
}
