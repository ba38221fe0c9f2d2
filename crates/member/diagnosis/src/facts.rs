//! The facts about one member.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// A WAL sync above this is slow. It is a bound of etcd's histogram, and two thirds of the default heartbeat interval.
pub const SLOW_FSYNC_SECONDS: f64 = 0.064;
/// The same for a database commit, which has two syncs.
pub const SLOW_COMMIT_SECONDS: f64 = 0.128;

/// Name of the quota in [`Facts::settings`]. Its value is the limit in bytes, or 0 for none.
pub const QUOTA_SETTING: &str = "quota-backend-bytes";

/// The subject in [`Facts::restart_problems`] of a directory that is missing or not writable.
pub const DATA_DIR: &str = "data directory";

/// The facts about one member. They contain no key or user names, because peers read them without authentication. IDs are hexadecimal.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Facts {
    /// ID of the member.
    pub id: String,
    /// ID of its cluster; empty if unknown.
    pub cluster_id: String,
    /// Its etcd version, which retcd emulates.
    pub version: String,
    /// Whether it runs retcd.
    pub is_retcd: bool,
    /// Its build of retcd. `None` for etcd.
    pub build: Option<Build>,
    /// The members that it knows.
    pub members: Vec<MemberInfo>,
    /// Whether it knows a leader.
    pub has_leader: bool,
    /// Whether it is the leader.
    pub is_leader: bool,
    /// Its commit index.
    pub commit_index: u64,
    /// Its applied index.
    pub applied_index: u64,
    /// Its revision.
    pub revision: Option<i64>,
    /// The revision of the last compaction; at most 0 if there was none.
    pub compact_revision: Option<i64>,
    /// Time since the last compaction, or since the start of the member.
    pub uncompacted_seconds: Option<f64>,
    /// Whether it compacts automatically.
    pub compacts_automatically: Option<bool>,
    /// Its retention in revisions, if no database holds that many.
    pub unreachable_retention: Option<i64>,
    /// Number of live keys.
    pub keys: Option<u64>,
    /// Size of the database file.
    pub db_bytes: Option<u64>,
    /// The part of it that is in use.
    pub db_in_use_bytes: Option<u64>,
    /// The active alarms, as pairs of member ID and `NOSPACE` or `CORRUPT`.
    pub alarms: Option<Vec<(String, String)>>,
    /// The checks of scrubbing that have found damage.
    pub damage: Vec<String>,
    /// Whether it has asked the leader for a new database.
    pub wants_repair: bool,
    /// Whether its database was replaced because of damage, since its start.
    pub was_repaired: bool,
    /// Whether its database came from another member or from etcd, and no scrub has confirmed it.
    pub is_unconfirmed: bool,
    /// The operation that waits for a stalled disk.
    pub stalled: Option<String>,
    /// Why it sends its clients to other members.
    pub stuck: Option<Stuck>,
    /// Durations of WAL syncs.
    pub wal_fsync: Option<Latency>,
    /// Durations of database commits.
    pub backend_commit: Option<Latency>,
    /// Its recent leader changes.
    pub elections: Option<Elections>,
    /// Its links to the other members.
    pub links: Vec<Link>,
    /// Its certificates. Of etcd, only that of the client port is known.
    pub certificates: Vec<Certificate>,
    /// The reason why each TLS file that it cannot load is unusable, by flag.
    pub unusable_tls_files: BTreeMap<String, String>,
    /// Its flags with a listener that lets other machines in without the certificate that the port asks for.
    pub plaintext_flags: Vec<String>,
    /// The subject of a CA whose client certificates also open its peer port.
    pub shared_ca: Option<String>,
    /// The roles in which a range still has more than its last grant. Only its client port tells them.
    pub roles_with_ineffective_grants: Vec<String>,
    /// The roles whose entries etcd may sort differently. Only its client port tells them.
    pub roles_with_uncertain_order: Vec<String>,
    /// Whether every certificate of its client CA may do everything at the client port.
    pub trusts_all_clients: bool,
    /// Whether authentication is off, and all its keys are those of a Kubernetes API server. `None` if that is unknown.
    pub serves_only_kubernetes: Option<bool>,
    /// The members that keep dialling it as their peer, but that it does not know.
    pub unknown_peers: Vec<UnknownPeer>,
    /// Whether it signs JWTs with a secret, which is not compared.
    pub has_hmac_key: bool,
    /// Its scheduled backups; `None` if it takes none.
    pub backups: Option<Backups>,
    /// The settings that should be equal on all members, by flag. For a file, the value describes its content. A remark may follow
    /// the flag, after a space.
    pub settings: BTreeMap<String, String>,
    /// The settings that may differ without harm.
    pub minor_settings: BTreeMap<String, String>,
    /// Its data directory.
    pub data_dir: Option<String>,
    /// The volume of its database, and that of its WAL if it has a directory of its own. Empty if they were not measured.
    pub volumes: Vec<Volume>,
    /// Whether it reports that a volume is nearly full.
    pub is_short_of_space: bool,
    /// Whether it refuses clients because a volume is full, or until it has caught up after that.
    pub refuses_clients: bool,
    /// Its use of file descriptors.
    pub descriptors: Option<Descriptors>,
    /// A random number that tells its process from a clone with the same ID, name and URLs.
    pub process_nonce: Option<u32>,
    /// Whether it has refused its last reload. A start may accept the same file.
    pub has_refused_reload: bool,
    /// Why it would not start again, by [`DATA_DIR`] or another subject. `None` if that was not checked.
    pub restart_problems: Option<BTreeMap<String, String>>,
    /// Why its audit log loses records.
    pub audit_problem: Option<String>,
    /// Whether only its gRPC status is known, which has no links and no durations.
    pub is_status_only: bool,
    /// Whether it has refused to tell the caller its facts, so that these come from its metrics and status. A fact that is absent then
    /// says nothing about the member.
    pub is_restricted: bool,
}

/// The state of a member that cannot keep up with its cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stuck {
    /// The `cause` of `retcd_member_stuck`.
    pub cause: String,
    /// The names of the peers whose links are the cause.
    pub peers: Vec<String>,
}

/// A caller at the peer port that is not in the member list, as it describes itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnknownPeer {
    /// Its member ID.
    pub id: String,
    /// ID of its cluster.
    pub cluster_id: String,
    /// Its first peer URL.
    pub peer_url: Option<String>,
}

/// A build of retcd.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Build {
    /// The version of retcd, such as `0.2.0`.
    pub version: String,
    /// The abbreviated commit, or `unknown`.
    pub commit: String,
}

/// The free space of a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Volume {
    /// The member's directory on it.
    pub path: String,
    /// Its free space.
    pub free_bytes: u64,
    /// With less free space, the member stops writes, or does not accept them again.
    pub needed_bytes: u64,
    /// The size of `member/db.damaged`, if a repair has left that file there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub damaged_file_bytes: Option<u64>,
    /// The directories with earlier data that a recovery, a reset or a removal has left there, and their sizes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub kept_bytes: BTreeMap<String, u64>,
}

/// The file descriptors of a process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Descriptors {
    /// Number of open ones.
    pub open: u64,
    /// The number at which it refuses clients.
    pub limit: u64,
}

/// A member's findings about another, for an operator who cannot reach that one.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerFacts {
    /// The facts from the other member's peer port.
    pub facts: Option<Facts>,
    /// Why there are none.
    pub error: Option<String>,
    /// Why none of its client URLs accepts a connection, if that is so.
    pub client_url_error: Option<String>,
}

impl Facts {
    /// Returns whether a full volume explains that its disk is stalled.
    pub(crate) fn waits_for_space(&self) -> bool {
        self.is_short_of_space && self.stalled.is_some() && !self.volumes.is_empty()
    }

    /// Returns whether it may have closed its raft connections because a volume is full. That has a finding of its own.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.refuses_clients && self.is_short_of_space
    }

    /// Returns the quota; `None` if there is none, or it is unknown.
    #[must_use]
    pub fn quota_bytes(&self) -> Option<u64> {
        self.settings.get(QUOTA_SETTING)?.parse().ok().filter(|bytes| *bytes > 0)
    }
}

/// An entry of the member list.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberInfo {
    /// Its ID.
    pub id: String,
    /// Its name; empty until it has started.
    pub name: String,
    /// Whether it is a learner.
    pub is_learner: bool,
    /// Its advertised client URLs.
    pub client_urls: Vec<String>,
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
}

/// A summary of a histogram of durations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Latency {
    /// The time that it covers.
    pub window_seconds: f64,
    /// Number of operations.
    pub count: u64,
    /// Number of slow ones.
    pub slow: u64,
    /// The upper bound of the bucket with the 99th percentile, or the last finite bound.
    pub p99_seconds: f64,
}

impl Latency {
    /// Summarises cumulative buckets: upper bounds in seconds, each with the number of operations up to it.
    #[must_use]
    pub fn of_buckets(buckets: &[(f64, u64)], slow_seconds: f64, window_seconds: f64) -> Self {
        let count = buckets.last().map_or(0, |(_, count)| *count);
        let fast = buckets.iter().rfind(|(bound, _)| *bound <= slow_seconds * 1.001);
        let finite = || buckets.iter().filter(|(bound, _)| bound.is_finite());
        let p99 =
            finite().find(|(_, below)| *below >= count - count / 100).or(finite().next_back());
        Self {
            window_seconds,
            count,
            slow: count.saturating_sub(fast.map_or(0, |(_, count)| *count)),
            p99_seconds: p99.filter(|_| count > 0).map_or(0.0, |(bound, _)| *bound),
        }
    }

    /// Whether more than 1 % of the operations were slow, and too many to be outliers.
    #[must_use]
    pub fn is_slow(&self) -> bool {
        self.slow >= 3 && self.slow > self.count / 100
    }
}

/// The leader changes that a member has seen, without its first leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Elections {
    /// The time that the count covers.
    pub window_seconds: f64,
    /// Their number.
    pub count: u64,
}

/// A member's view of its link to another.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Link {
    /// ID of the other member.
    pub to: String,
    /// Whether that member responds.
    pub is_up: bool,
    /// The round-trip time.
    pub rtt_seconds: Option<f64>,
    /// Why it is not up. Only retcd reports this.
    pub error: Option<String>,
    /// How far the other member's clock is ahead; negative if it is behind.
    pub clock_ahead_seconds: Option<f64>,
    /// Whether small requests reach the other member, and large ones do not.
    pub loses_large_packets: bool,
    /// Why the two refuse each other, if a restore is the reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_conflict: Option<RestoreConflict>,
}

/// How the data of a member differs from that of the other end of its [`Link`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RestoreConflict {
    /// Only the other member was restored.
    OwnDataIsOld,
    /// Only this member was restored.
    PeerDataIsOld,
    /// The two were restored from different data.
    DifferentRestores,
}

/// The validity of a certificate.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Certificate {
    /// The flag that names its file.
    pub flag: String,
    /// Its lifetime.
    pub lifetime_seconds: i64,
    /// The time until it expires; negative if it has.
    pub remaining_seconds: i64,
}

impl Certificate {
    /// Describes a certificate that is valid between two Unix times.
    #[must_use]
    pub fn new(flag: String, validity: std::ops::Range<i64>, now: i64) -> Self {
        let lifetime_seconds = validity.end.saturating_sub(validity.start);
        Self { flag, lifetime_seconds, remaining_seconds: validity.end.saturating_sub(now) }
    }
}

/// The state of a member's scheduled backups.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backups {
    /// Time between two full backups.
    pub interval_seconds: f64,
    /// Age of the cluster's newest backup; `None` if the member has seen none.
    pub age_seconds: Option<f64>,
    /// Size of that backup.
    pub bytes: u64,
    /// Number of failed attempts.
    pub failures: u64,
    /// How far the archived log is behind; `None` without `--backup-log`.
    pub log_lag_seconds: Option<f64>,
    /// `--backup-log-interval`.
    pub log_interval_seconds: Option<f64>,
    /// The evidence for each current problem, by the `kind` of `retcd_backup_problem`.
    pub problems: BTreeMap<String, String>,
    /// The URL and the flags with which `etcdutl` reaches the store.
    pub store_arguments: Vec<String>,
    /// The cluster's backups share one of these ids.
    pub history_ids: Vec<String>,
    /// The markers that the member has found in its store.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub store_markers: BTreeSet<String>,
}

/// A backup that an operator has asked for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedBackup {
    /// ID of its chain.
    pub chain: String,
    /// Its revision.
    pub revision: i64,
    /// Its stored size.
    pub bytes: u64,
    /// Whether it is encrypted.
    pub is_encrypted: bool,
}
