//! The jobs and the health of a member, as its peers see them (`GET /retcd/status` on the peer port).

use backup_format::{ChainId, HistoryIds, Lineage, Policy, StoreId, Written};
use serde::{Deserialize, Serialize};

use crate::origin::Record;
use crate::recovery::Recovered;

/// The path of the status on the peer port.
pub const STATUS_PATH: &str = "/retcd/status";

/// The status of a member. It contains no key or user names, because the peer port has no authentication.
///
/// Members of different releases exchange it as JSON: add fields, and change none that the previous release reads.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    /// The member's ID, because its address may lead to another one.
    pub member_id: Option<u64>,
    /// Its `--initial-cluster-token`.
    pub token: String,
    /// Its applied index, and a revision that was read after that index.
    pub applied: Option<(u64, i64)>,
    /// Size of its database, which a repair may copy.
    pub db_bytes: u64,
    /// Its disk is stalled.
    pub is_stalled: bool,
    /// Its volume is nearly full.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_short_of_space: bool,
    /// It is short of space, but its own writes do not take the room for its recovery.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub fits_in_files: bool,
    /// Its volume is full, so that it completes no writes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_out_of_space: bool,
    /// Its database does not match its checksums.
    pub is_damaged: bool,
    /// Whether its hash counts against other members.
    pub provenance: Provenance,
    /// Its last comparison found a voter with another hash.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_mismatch: bool,
    /// It asks the leader for a copy of the database.
    pub wants_repair: bool,
    /// Always true. Only a leader of 0.5 reads it: without it, that leader withholds entries during the repair.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_log: bool,
    /// It has taken the place of a voter, and its `--auto-join-replace-interval` has not passed yet.
    pub is_recent_replacement: bool,
    /// The member wants to defragment its database, and waits for its turn.
    pub wants_defrag: bool,
    /// The member defragments its database.
    pub is_defragmenting: bool,
    /// The member takes a backup.
    pub is_backing_up: bool,
    /// The member archives its applied entries.
    pub is_archiving: bool,
    /// The index and the id of the full backup that its log follows.
    pub log_backup: Option<(u64, ChainId)>,
    /// The marker of the store into which it archives.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store: Option<StoreId>,
    /// The ids that the member puts into its backups; none if it takes no backups.
    #[serde(skip_serializing_if = "HistoryIds::is_empty")]
    pub history_ids: HistoryIds,
    /// The origin of the timeline of its backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Box<Lineage>>,
    /// Its account of the chains that it has written. Releases before 0.6 send none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub written: Option<Written>,
    /// Its retention and encryption, if it takes backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup_policy: Option<Policy>,
    /// The member's data is damaged, so it does not serve, lead or take backups.
    pub is_quarantined: bool,
    /// The member runs with `--learner-serve-reads`. If it is a learner, it is meant to stay one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub learner_serves_reads: bool,
    /// `--leader-priority`. Only a member with a priority sets the next field.
    #[serde(skip_serializing_if = "is_zero")]
    pub leader_priority: u32,
    /// The member keeps up with applying entries, and its disk has not stalled recently.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_fit_to_lead: bool,
    /// The member itself, and those that it is connected to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub connected_members: Vec<u64>,
    /// The members whose connection to this one has lasted for [a minute](crate::pre_stop::STABLE_AFTER).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stable_members: Vec<u64>,
    /// The members whose connection to this one [keeps failing](crate::pre_stop::is_flapping).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub flapping_members: Vec<u64>,
    /// The term of the leader to which this member last transferred leadership at an operator's request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub moved_leader_term: Option<u64>,
    /// The member has begun a graceful stop.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_stopping: bool,
    /// The member's pod was deleted. It stops as soon as [the quorum allows](crate::pre_stop).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_leaving: bool,
    /// The member has not begun to serve clients.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_starting: bool,
    /// The record of the recovery or restore that has made this member a new cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovered: Option<Box<Recovered>>,
    /// Where its data came from. Releases before 0.6 do not tell.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origin: Option<Box<Record>>,
}

/// Whether a database is independent of those of the other members.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Provenance {
    /// It is [unconfirmed](backend::Reader::is_unconfirmed).
    #[default]
    Unverified,
    /// The member has written all of it, or all members have had its hash.
    Confirmed,
}

impl Provenance {
    /// Returns the provenance of a database.
    #[must_use]
    pub fn of(is_unconfirmed: bool) -> Self {
        if is_unconfirmed { Self::Unverified } else { Self::Confirmed }
    }
}

/// The response of another member to a status request.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "there is one for each member, and nearly all are known"
)]
pub enum PeerStatus {
    /// Its status.
    Known(MemberStatus),
    /// The member runs etcd, which has no status.
    Unsupported,
    /// There was no response, or one from another member or cluster.
    Unreachable,
}

impl PeerStatus {
    /// Returns the status, if there is one.
    #[must_use]
    pub fn known(&self) -> Option<&MemberStatus> {
        match self {
            Self::Known(status) => Some(status),
            Self::Unsupported | Self::Unreachable => None,
        }
    }
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}
