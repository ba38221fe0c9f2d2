//! The store of etcd's v2 API: a tree of directories and keys, with its history, watchers and counters.
//!
//! ```text
//!   Store ─┬─ tree         directories and keys, each with the indexes of its creation and last change, and its expiry
//!          ├─ index        counts the changes; the v2 API's counterpart of a revision
//!          ├─ history      the last 1000 events, for watches that begin in the past
//!          ├─ watchers     each with a queue of at most 100 events
//!          └─ Stats        counts requests by kind and success
//! ```
//!
//! The store of a member has four parts: the members and the cluster version ([`CLUSTER`]), the keys of clients ([`KEYS`]), and the
//! users and roles of the v2 API ([`AUTH`]). All of them share the index. Paths in this crate are those of the tree, so a client's
//! key `/a` is `/1/a`; [`Event::below`] and [`Error::below`] remove the prefix.
//!
//! - Each change takes the next index and makes one [`Event`]. A refused request changes nothing, and its [`Error`] has the index.
//! - Names that begin with `_` are hidden: reads of their directory and recursive watches leave them out.
//! - Nodes with a TTL stay readable until [`Store::expire`] deletes them. Members call it for an entry of the log, so that all of
//!   them delete the same nodes at the same index.
//! - A read returns the children of a directory in the order of their names. So "sorted" reads need no option.
//! - Watchers are polled ([`Store::take_ready`], [`Store::take_events`]): the store calls nobody.
//!
//! Time is an argument, as a duration since 1970. Only the `ttl` in answers depends on it, not the tree.
//!
//! [`Store::load`] reads the JSON that etcd keeps in `.snap` files, and the store serializes to the same. Go's JSON also escapes `<`,
//! `>` and `&`, which the caller has to do (`backend::schema::to_go_json`).
//!
//! Differs from etcd: a path has at most [`DEPTH_MAX`] parts, and a watcher that is too slow is ended instead of left without events.
//!
//! Upstream: `server/etcdserver/api/v2store`, `api/v2error` (3.5.36).

mod document;
mod error;
mod event;
mod path;
mod stats;
mod store;
mod tree;
mod watchers;

pub use document::{LoadError, Snapshot};
pub use error::{Code, Error};
pub use event::{Action, Event, NodeView};
pub use stats::Stats;
pub use store::{Condition, Expiry, Found, Store};
pub use watchers::{Taken, WatchId, WatchRange};

/// Directory of the members and the cluster version.
pub const CLUSTER: &str = "/0";
/// Directory of the keys that clients see.
pub const KEYS: &str = "/1";
/// Directory of the users and roles of the v2 API.
pub const AUTH: &str = "/2";

/// The maximum number of parts of a path. Trees are read and written recursively, and must fit on a thread's stack.
pub const DEPTH_MAX: usize = 100;
