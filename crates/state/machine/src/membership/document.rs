//! The membership in the v2 store, whose JSON is the document in a `.snap` file.
//!
//! ```text
//! /
//! ├── 0
//! │   ├── members/<id>/raftAttributes     {"peerURLs":[..]} and "isLearner":true for a learner
//! │   ├── members/<id>/attributes         {"name":..,"clientURLs":[..]} once the member has started
//! │   ├── removed_members/<id>            ""
//! │   └── version                         3.5.0
//! ├── 1                                   keys of the v2 API
//! └── 2                                   its users and roles
//! ```
//!
//! etcd 3.5 cannot start without this document, and 3.6 refuses keys of the v2 API in it. A member that emulates 3.5 keeps the whole
//! store ([`crate::v2`]) and changes the membership in it in the same steps as etcd. Other members build a store of the membership
//! alone for each snapshot, as in 3.6.
//!
//! Upstream: `server/etcdserver/api/membership/store.go`, `membership/storev2.go` (3.5.30, 3.6.14).

use std::collections::BTreeSet;
use std::time::Duration;

use backend::View;
use backend::schema::to_go_json;
use ids::MemberId;
use proto::raftpb::ConfChange;
use serde::{Deserialize, Serialize};
use v2store::{CLUSTER, Expiry, NodeView, Store};

use super::changes::{Change, ConfChangeRules, PeerChange};
use super::recorded::RecordedMembership;
use super::{Member, Membership};
use crate::{OpenError, Version};

const MEMBERS: &str = "/0/members";
const REMOVED: &str = "/0/removed_members";
pub(crate) const CLUSTER_VERSION: &str = "/0/version";
/// The membership does not expire.
const NEVER: Expiry = Expiry { at: None, is_refresh: false };
/// The time, which is in no answer about the membership.
const NOW: Duration = Duration::ZERO;

/// JSON of `raftAttributes`.
#[derive(Serialize, Deserialize)]
struct RaftAttributes {
    #[serde(rename = "peerURLs", default, deserialize_with = "null_as_default")]
    peer_urls: Vec<String>,
    #[serde(rename = "isLearner", default, skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
}

/// JSON of `attributes`, also used by 3.5 in the v2 request that publishes a member.
#[derive(Serialize, Deserialize)]
pub(crate) struct Attributes {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) name: String,
    #[serde(
        rename = "clientURLs",
        default,
        deserialize_with = "null_as_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub(crate) client_urls: Vec<String>,
}

/// Go writes `null` for a nil slice.
fn null_as_default<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<String>, D::Error> {
    Option::<Vec<String>>::deserialize(deserializer).map(Option::unwrap_or_default)
}

/// Encodes the document for these members.
#[must_use]
pub fn encode(membership: &Membership) -> Vec<u8> {
    to_go_json(&store_of(membership)).into_bytes()
}

/// Creates a v2 store with these members.
pub(crate) fn store_of(membership: &Membership) -> Store {
    let mut store = Store::default();
    add_all(&mut store, membership)
        .and_then(|()| {
            membership.version().map_or(Ok(()), |version| set_version(&mut store, version))
        })
        .expect("a new store has none of these keys");
    store
}

fn add_all(store: &mut Store, membership: &Membership) -> Result<(), v2store::Error> {
    for member in membership.members() {
        add_member(store, membership, member.id)?;
        if !member.client_urls.is_empty() {
            publish_member(store, membership, member.id)?;
        }
    }
    membership.removed().try_for_each(|id| add_removed(store, id))
}

/// Replays a conf change on the v2 store alone. A refused change does not advance the store's index, which later requests may have as a
/// condition. `applied_to` is the database, if it has the effects of this entry.
///
/// # Errors
/// The change, the members in the store or the database cannot be read.
pub fn replay_conf_change(
    store: &mut Store,
    change: &ConfChange,
    applied_to: Option<&View>,
) -> Result<(), OpenError> {
    // The limit on learners was a flag, so only the database tells whether it refused one.
    let rows = applied_to.map(RecordedMembership::load).transpose()?;
    let had_room = rows.is_none_or(|rows| rows.was_added(change.node_id));
    replay_change(store, change, if had_room { usize::MAX } else { 0 })
}

/// Like [`replay_conf_change`], for a known limit on learners.
pub(crate) fn replay_change(
    store: &mut Store,
    change: &ConfChange,
    learners_max: usize,
) -> Result<(), OpenError> {
    let rules = ConfChangeRules::New { learners_max };
    let mut membership = membership_of(store)?;
    let change = Change::decode(change).map_err(OpenError::Document)?;
    let removes_last_voter = matches!(change, Change::Remove(id) if membership.voters() == [id]);
    if removes_last_voter || membership.validate(&change, &rules).is_err() {
        return Ok(());
    }
    let change = membership.change(change, &rules, None);
    change_member(store, &change, &membership)
        .map_err(|error| OpenError::Document(error.to_string()))
}

/// Records that a member was added, changed or removed, which the membership already shows.
pub(crate) fn change_member(
    store: &mut Store,
    change: &PeerChange,
    membership: &Membership,
) -> Result<(), v2store::Error> {
    match change {
        PeerChange::Add { id, .. } => add_member(store, membership, *id),
        PeerChange::Update { id, .. } => update_member(store, membership, *id),
        PeerChange::Remove { id } => remove_member(store, *id),
    }
}

/// Adds a new member.
pub(crate) fn add_member(
    store: &mut Store,
    membership: &Membership,
    id: u64,
) -> Result<(), v2store::Error> {
    let value = raft_attributes(membership, id);
    store.create(&raft_attributes_path(id), Some(&value), false, NEVER, NOW).map(drop)
}

/// Changes the peer URLs and the learner flag of a member.
pub(crate) fn update_member(
    store: &mut Store,
    membership: &Membership,
    id: u64,
) -> Result<(), v2store::Error> {
    let value = raft_attributes(membership, id);
    store.update(&raft_attributes_path(id), &value, NEVER, NOW).map(drop)
}

/// Sets the name and the client URLs of a member.
pub(crate) fn publish_member(
    store: &mut Store,
    membership: &Membership,
    id: u64,
) -> Result<(), v2store::Error> {
    let Member { name, client_urls, .. } = membership.member(id).cloned().unwrap_or_default();
    let value = encode_attributes(name, client_urls);
    store.set(&attributes_path(id), Some(&value), NEVER, NOW).map(drop)
}

/// Removes a member, and records that its id must not be used again.
pub(crate) fn remove_member(store: &mut Store, id: u64) -> Result<(), v2store::Error> {
    store.delete(&format!("{MEMBERS}/{}", MemberId(id)), true, true, NOW)?;
    add_removed(store, id)
}

fn add_removed(store: &mut Store, id: u64) -> Result<(), v2store::Error> {
    store.create(&format!("{REMOVED}/{}", MemberId(id)), Some(""), false, NEVER, NOW).map(drop)
}

/// Sets the cluster version.
pub(crate) fn set_version(store: &mut Store, version: Version) -> Result<(), v2store::Error> {
    store.set(CLUSTER_VERSION, Some(&version.to_string()), NEVER, NOW).map(drop)
}

fn raft_attributes(membership: &Membership, id: u64) -> String {
    let Member { peer_urls, is_learner, .. } = membership.member(id).cloned().unwrap_or_default();
    to_go_json(&RaftAttributes { peer_urls, is_learner })
}

/// Decodes members, removed ids and cluster version from a document.
///
/// # Errors
/// [`OpenError::Document`] if it is malformed, or has a member without `raftAttributes`.
pub fn decode(bytes: &[u8]) -> Result<Membership, OpenError> {
    membership_of(&load(bytes)?)
}

/// Reads the v2 store in a document.
///
/// # Errors
/// [`OpenError::Document`] if it is malformed.
pub fn load(bytes: &[u8]) -> Result<Store, OpenError> {
    Store::load(bytes).map_err(|error| OpenError::Document(error.to_string()))
}

/// Whether a document has keys, users or roles of the v2 API.
///
/// # Errors
/// [`OpenError::Document`] if it is malformed.
pub fn has_v2_content(bytes: &[u8]) -> Result<bool, OpenError> {
    Ok(check_no_v2_content(&load(bytes)?).is_err())
}

/// Replaces the members in a document. Everything else stays, including content of the v2 API.
///
/// # Errors
/// [`OpenError::Document`] if it is malformed.
pub fn replace_members(bytes: &[u8], members: &Membership) -> Result<Vec<u8>, OpenError> {
    replace(load(bytes)?, &[MEMBERS, REMOVED], members)
}

/// Encodes the first document of a restored cluster: its members, and the keys, users and roles in `store`. The cluster decides on its
/// version again.
///
/// # Errors
/// [`OpenError::Document`] if the store has a key in the place of a directory of the membership.
pub fn encode_restored(store: Store, members: &Membership) -> Result<Vec<u8>, OpenError> {
    replace(store, &[MEMBERS, REMOVED, CLUSTER_VERSION], members)
}

/// Deletes these paths, adds the members, and encodes the store.
fn replace(mut store: Store, paths: &[&str], members: &Membership) -> Result<Vec<u8>, OpenError> {
    for path in paths {
        match store.delete(path, true, true, NOW) {
            Err(error) if error.code != v2store::Code::KeyNotFound => {
                return Err(OpenError::Document(error.to_string()));
            }
            Ok(_) | Err(_) => {}
        }
    }
    add_all(&mut store, members).map_err(|error| OpenError::Document(error.to_string()))?;
    Ok(to_go_json(&store).into_bytes())
}

/// Refuses a store with keys, users or roles of the v2 API. The directories for users and roles stay in `/2` when these are deleted,
/// and do not count then.
///
/// # Errors
/// [`OpenError::V2Data`] with the first top-level directory that has some.
pub(crate) fn check_no_v2_content(store: &Store) -> Result<(), OpenError> {
    let mut found: Option<(String, usize)> = None;
    store.for_each("/", |NodeView { key, dir, .. }| {
        let mut parts = key.split('/').skip(1);
        let top = parts.next().unwrap_or_default();
        let depth = if top.is_empty() { 0 } else { 1 + parts.count() };
        let is_custom = match top {
            "" | "0" => false,
            "2" => depth > 2,
            _ => depth > 1 || !dir,
        };
        if is_custom {
            let (path, keys) = found.get_or_insert_with(|| (format!("/{top}"), 0));
            *keys += usize::from(!dir && path.get(1..) == Some(top));
        }
    });
    found.map_or(Ok(()), |(path, keys)| Err(OpenError::V2Data { path, keys }))
}

/// Reads members, removed ids and cluster version from a v2 store.
pub(crate) fn membership_of(store: &Store) -> Result<Membership, OpenError> {
    let mut nodes = Vec::new();
    store.for_each(CLUSTER, |node| nodes.push(node));
    let mut membership = Membership::default();
    // A directory comes before its content.
    let mut without_attributes = BTreeSet::new();
    for NodeView { key, value, .. } in nodes {
        let wrong = |error: serde_json::Error| OpenError::Document(format!("{key}: {error}"));
        let value = value.unwrap_or_default();
        let parts: Vec<&str> = key.split('/').skip(2).collect();
        match parts[..] {
            [] | ["members" | "removed_members"] => {}
            ["version"] => membership.version = Some(crate::parse_cluster_version(&value)?),
            ["removed_members", id] => {
                membership.removed.insert(parse_id(id)?);
            }
            ["members", id] => {
                let id = parse_id(id)?;
                membership.members.insert(id, Member { id, ..Member::default() });
                without_attributes.insert(id);
            }
            ["members", id, "raftAttributes"] => {
                let attributes: RaftAttributes = serde_json::from_str(&value).map_err(wrong)?;
                let id = parse_id(id)?;
                let member = membership.members.entry(id).or_default();
                member.peer_urls = attributes.peer_urls;
                member.is_learner = attributes.is_learner;
                without_attributes.remove(&id);
            }
            ["members", id, "attributes"] => {
                let attributes: Attributes = serde_json::from_str(&value).map_err(wrong)?;
                let member = membership.members.entry(parse_id(id)?).or_default();
                member.name = attributes.name;
                member.client_urls = attributes.client_urls;
            }
            _ => return Err(OpenError::Document(format!("unknown key {key}"))),
        }
    }
    match without_attributes.first() {
        None => Ok(membership),
        Some(id) => Err(OpenError::Document(format!("{} is missing", raft_attributes_path(*id)))),
    }
}

fn raft_attributes_path(member_id: u64) -> String {
    format!("{MEMBERS}/{}/raftAttributes", MemberId(member_id))
}

fn parse_id(text: &str) -> Result<u64, OpenError> {
    u64::from_str_radix(text, 16)
        .map_err(|_| OpenError::Document(format!("{text:?} is not a member id")))
}

/// Returns the member id in `/0/members/<id>/attributes`, the key under which a member publishes its attributes.
pub(crate) fn parse_attributes_path(path: &str) -> Option<u64> {
    let id = path.strip_prefix(MEMBERS)?.strip_prefix('/')?.strip_suffix("/attributes")?;
    u64::from_str_radix(id, 16).ok()
}

/// Returns the key under which a member publishes its attributes; see [`parse_attributes_path`].
pub(crate) fn attributes_path(member_id: u64) -> String {
    format!("{MEMBERS}/{}/attributes", MemberId(member_id))
}

/// Returns the value that a member publishes under this key.
pub(crate) fn encode_attributes(name: String, client_urls: Vec<String>) -> String {
    to_go_json(&Attributes { name, client_urls })
}

/// Whether this is the key of the cluster version.
pub(crate) fn is_cluster_version(path: &str) -> bool {
    path == CLUSTER_VERSION
}

#[cfg(test)]
mod tests;
