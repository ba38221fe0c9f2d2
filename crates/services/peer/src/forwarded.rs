//! Checks proposals that other members forward to this one.
//!
//! etcd does not check the length of a new user or role name, and stops for good when it applies one that is too long for a key
//! of its database. So a leader drops such a proposal, and the client of the forwarding member gets a timeout.

use backend::schema::auth::{NAME_BYTES_MAX, is_storable_name};
use machine::DecodedRequest;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use raft::{Body, Entry, EntryKind, Message};

/// Returns true if the message proposes a user or role whose name the database cannot store.
pub(crate) fn proposes_long_name(message: &Message) -> bool {
    matches!(&message.body, Body::Propose { entries } if entries.iter().any(adds_long_name))
}

fn adds_long_name(entry: &Entry) -> bool {
    // Short entries and writes of keys are not decoded.
    if entry.data.len() <= NAME_BYTES_MAX
        || entry.kind != EntryKind::Normal
        || machine::is_key_change(&entry.data)
    {
        return false;
    }
    let Ok(DecodedRequest::Request(request)) = machine::decode_request(0, entry.data.clone())
    else {
        return false;
    };
    matches!(&request.request, Some(Op::AuthUserAdd(user)) if !is_storable_name(user.name.as_bytes()))
        || matches!(&request.request, Some(Op::AuthRoleAdd(role)) if !is_storable_name(role.name.as_bytes()))
}
