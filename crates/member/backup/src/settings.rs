//! The settings of a member, and its identity at the start.

use std::time::Duration;

use backup_format::{HistoryIds, MemberState, RetentionRules};
use ids::{ClusterId, MemberId};

/// The settings of a member.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Id of the cluster.
    pub cluster_id: ClusterId,
    /// Id of this member.
    pub member_id: MemberId,
    /// Name of this member.
    pub member_name: String,
    /// The history ids in the member's data directory at its start.
    pub history_ids: HistoryIds,
    /// The state in the member's data directory at its start.
    pub state: MemberState,
    /// URL or path of the store.
    pub location: String,
    /// The public keys for which the member encrypts.
    pub recipients: Vec<String>,
    /// Whether the operator has turned encryption off explicitly.
    pub allows_plain_text: bool,
    /// The etcd version that this member emulates.
    pub version: String,
    /// Time between two full backups.
    pub interval: Duration,
    /// Number of full backups to keep.
    pub retention: usize,
    /// See [`backup_format::Retention::daily`].
    pub keep_daily: usize,
    /// See [`backup_format::Retention::weekly`].
    pub keep_weekly: usize,
    /// Which of the last four the operator has set.
    pub explicit: RetentionRules<bool>,
    /// Longest time that an applied entry waits for its upload; `None` if entries are not archived.
    pub log_interval: Option<Duration>,
    /// Memory for segments that wait for their upload.
    pub log_bytes_max: usize,
    /// Hashes the plain passwords in entries of etcd before 3.5, as the apply stage does.
    pub password_hasher: Option<machine::PasswordHasher>,
}
