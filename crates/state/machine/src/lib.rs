//! The deterministic state machine: applies committed entries one by one, and returns the answer, events and effects of each.
//!
//! ```text
//!   Committed ──► Machine::apply ──► Applied { outcome, events, effects }
//!                    │
//!                    ├── mvcc::Store        keys, revisions
//!                    ├── lease::Lessor      leases (shared with the services that renew and list them)
//!                    ├── auth::Store        users, roles and permissions
//!                    ├── Membership         members, cluster version, downgrade; raft's configuration
//!                    ├── v2store::Store     keys of the v2 API, only in members of 3.5 (shared with the services that read them)
//!                    ├── Alarms, Quota      refusal of requests for lack of space or suspected corruption
//!                    └── backend::Writer    rows, and the index of the last applied entry
//! ```
//!
//! The machine owns all state that members must agree on. It never waits, sends no replies, has no clock (`now` is a
//! parameter) and starts no threads: work for the rest of the server is returned as an [`Effect`].
//!
//! An entry's rows and its index are written to the backend together, and become visible to readers together. After a
//! crash the log is applied again, but entries up to the committed index write no rows. They still change the membership
//! in memory, which starts from the raft snapshot and follows the log from there ([`membership`] says why). The results
//! of those changes are read from the rows, not decided again.
//!
//! Invariants
//! - entries are applied in order and without gaps, and each writes its rows at most once;
//! - the consistent index never exceeds the last entry applied, and is committed together with that entry's rows;
//! - two machines that apply the same entries have the same rows, and so do Go members of the same version;
//! - a refused request writes nothing.
//!
//! While authentication is enabled, every member checks the permissions of the user in an entry's header before it
//! executes the request ([`apply`](Machine::apply)). Requests that members propose themselves need no permission.
//!
//! Members of 3.6 and later support no requests of the v2 API, except the two with which etcd 3.5 publishes a member and sets the
//! cluster version ([`v2`]).
//!
//! Start reading at [`Machine::apply`].
//!
//! Upstream: `server/etcdserver/server.go`, `apply.go`, `api/membership` (3.5.30).

mod alarms;
mod apply;
pub mod bootstrap;
mod committed;
mod fatal;
mod inspect;
mod machine;
pub mod membership;
mod op_name;
mod outcome;
pub mod quota;
mod rules;
mod storage;
mod suspension;
pub mod v2;
mod v2_copy;

pub use alarms::{Alarms, Restriction, alarm_name};
pub use apply::{PasswordHasher, ResponseMeter, StorageMigration, version_set_by, with_hash};
pub use committed::{
    Committed, DecodedRequest, Payload, decode_request, is_auth_request, is_key_change,
    request_user,
};
pub use fatal::{Fatal, OpenError};
pub use inspect::{EntrySubject, entry_subject, oldest_version, v2_request};
pub use machine::{Machine, Options, Received, Replaced, check_download, check_small_buckets};
pub use membership::{ConfChangeContext, Downgrade, Member, Membership, PeerChange};
/// The rows that [`check_download`] returns.
pub use mvcc::Loader;
pub use op_name::op_name;
pub use outcome::{Answer, Applied, Effect, Outcome, RequestError, Response};
pub use quota::Quota;
pub use rules::mvcc_rules;
pub use storage::{OLDEST_STORAGE, put_storage_version, storage_version};
pub use v2::{SharedV2, V2Outcome};
pub use v2_copy::{V2Copy, is_v2_write, replay_on_v2};
pub use versions::Version;

/// Parses a stored cluster version.
pub(crate) fn parse_cluster_version(text: &str) -> Result<Version, OpenError> {
    Version::parse(text).ok_or_else(|| OpenError::MalformedVersion(text.to_owned()))
}
