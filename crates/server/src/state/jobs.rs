//! The background jobs of this member, as its peers see them (`GET /retcd/status` on the peer port).
//!
//! Members use each other's status to take turns. This coordination is advisory: it is not replicated, a status may be out of
//! date when it arrives, and two members that do the same job must be harmless. Each field is written by one task.

use archive::HistoryIds;
use serde::{Deserialize, Serialize};

/// The path of the status on the peer port.
pub(crate) const PATH: &str = "/retcd/status";

/// The status of a member's jobs. It contains no key or user names, because the peer port has no authentication.
///
/// Members of different releases exchange it as JSON: add fields, and never change one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Jobs {
    /// The member wants to defragment its database, and waits for its turn.
    pub(crate) wants_defrag: bool,
    pub(crate) is_defragmenting: bool,
    /// Number of unfinished requests for a defragmentation. It is not sent.
    #[serde(skip)]
    pub(crate) defragmentations: usize,
    pub(crate) is_backing_up: bool,
    /// The member archives its applied entries.
    pub(crate) is_archiving: bool,
    /// The ids that the member puts into its backups; none if it takes no backups.
    #[serde(skip_serializing_if = "HistoryIds::is_empty")]
    pub(crate) history_ids: HistoryIds,
    /// Scrubbing found that the member's data is damaged. It does not serve, lead or take backups.
    pub(crate) is_quarantined: bool,
    /// The member runs with `--learner-serve-reads`. If it is a learner, it is meant to stay one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) learner_serves_reads: bool,
    /// `--leader-priority`. Only a member with a priority sets the next two fields.
    #[serde(skip_serializing_if = "is_zero")]
    pub(crate) leader_priority: u32,
    /// The member keeps up with applying entries, and its disk has not stalled recently.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_fit_to_lead: bool,
    /// The member itself, and those that it is connected to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) connected_members: Vec<u64>,
    /// The term of the leader to which this member last transferred leadership at an operator's request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) moved_leader_term: Option<u64>,
    /// The member has begun a graceful stop.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_stopping: bool,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}
