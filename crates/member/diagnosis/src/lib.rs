//! The documents of `retcd.v1.Operations`, and the checks of `etcdctl doctor`.
//!
//! ```text
//!  retcd member ── Facts ─────────────────────────┐
//!  etcd member ─── /metrics ─► Facts::of_metrics ─┼─► Cluster ─► diagnose ─► Diagnosis ─► etcdctl doctor, status page
//! ```
//!
//! [`Usage`] is the document of `etcdctl top`, and [`Settings`] that of `etcdctl config show`.
//!
//! Binaries of different releases exchange the documents as JSON: add fields, and never change one. A missing fact is `None`, and a check
//! that needs it says so in [`Diagnosis::unchecked`].

mod checks;
mod command;
mod facts;
mod prometheus;
mod settings;
mod usage;

pub use checks::{
    Cause, Check, Cluster, Diagnosis, Finding, LocalMember, Member, Severity, Status, Unchecked,
    by_cause, diagnose, diagnose_old_and_new, diagnose_silence, diagnose_split,
};
pub use command::Connection;
pub use facts::{
    Backups, Build, Certificate, DATA_DIR, Descriptors, Elections, Facts, Latency, Link,
    MemberInfo, PeerFacts, QUOTA_SETTING, RestoreConflict, SLOW_COMMIT_SECONDS, SLOW_FSYNC_SECONDS,
    SavedBackup, Stuck, UnknownPeer, Volume,
};
pub use settings::{Setting, Settings};
pub use usage::{
    Activity, ClientActivity, KeyActivity, KeySpace, PrefixActivity, PrefixSpace, SlowRequest,
    Space, Traffic, Usage, busiest, display_key, most_written, prefix_of,
};
