//! Users, roles and permissions: which user may read, write or administer what.
//!
//! ```text
//!   log entry ──► Store::apply ──► rows (auth, authUsers, authRoles)
//!                     │            answer, Effect
//!                     └──► Arc<Snapshot> ──► all checks: when entries are applied, and in services that read
//! ```
//!
//! The [`Store`] applies changes and belongs to the state machine. Its decisions depend only on the entry and on the
//! state before it, so all members agree, Go members included. Each change creates a new immutable [`Snapshot`]. A
//! reader keeps an `Arc` of it for the duration of a request, and shares no lock with the writer.
//!
//! A snapshot caches permissions: the key ranges of all roles of a user, merged where they overlap or touch, separately
//! for reading and for writing ([`Ranges`]). So a check is a single search. After a role has changed, the next check
//! for a user computes the ranges again.
//!
//! The caller's identity has been established before, from a token or a certificate: a [`Caller`] is a user name,
//! and the *auth revision* at which it was authenticated. Each change of users and roles raises this revision.
//! Permission checks for keys reject a caller with an older revision, since its token may have been issued for
//! permissions that no longer exist. Checks for administrators look at the current roles instead.
//!
//! Invariants
//! - every successful change raises the revision by one, except for enabling authentication, and a rejected one
//!   writes nothing;
//! - while authentication is on, the user `root` exists and has the role `root`;
//! - the roles of a user are sorted, and the permissions of a role sorted by key;
//! - rows and snapshot have the same content: [`Store::open`] on the rows returns the snapshot that was there.
//!
//! Deliberately absent: plain text passwords (the password is hashed before a request is proposed, and checked by
//! the member that serves the client), tokens (each member stores its own; an [`Effect`] says how an entry changes
//! them), and call metadata.
//!
//! Upstream: `server/auth/store.go`, `range_perm_cache.go`, `server/etcdserver/apply_auth.go` (3.5.30), `apply/auth.go` (3.6).

mod caller;
mod error;
mod ranges;
pub mod regrant;
mod requests;
mod roles;
mod snapshot;
mod store;

pub use caller::Caller;
pub use error::Error;
pub use ranges::Ranges;
pub use requests::LeasedKeys;
pub use snapshot::{Login, Snapshot};
pub use store::{Answer, Applied, Effect, Rules, Store};

/// The user that must exist while authentication is enabled.
pub const ROOT_USER: &str = "root";

/// The role that has all permissions.
pub const ROOT_ROLE: &str = "root";
