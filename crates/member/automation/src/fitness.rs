//! The one definition of a member that is fit for a duty. Features add their own timing, but no conditions about health.

use crate::{MemberStatus, PeerStatus, Provenance};

/// Number of committed entries that a learner may lack when it is promoted, as in Consul's autopilot. etcd allows a tenth of the log,
/// which is ten million entries at index 100 million. Such a voter would stop all writes as soon as the quorum needs it.
pub(crate) const LAG_MAX: u64 = 250;

/// A duty that a member is chosen for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// To be in the quorum that gets entries first. Silence and lag do not count, because raft notices them sooner.
    Vote,
    /// To become a voter.
    BePromoted,
    /// To take over leadership.
    Lead,
    /// To send its database to a damaged member.
    BeCopied,
    /// To keep the quorum while another voter stops. A damaged member still votes.
    KeepQuorum,
    /// To do that, and serve clients.
    Serve,
}

/// A member as the leader sees it.
#[derive(Debug, Clone)]
pub struct Candidate {
    /// Its ID.
    pub id: u64,
    /// Whether it has published its name.
    pub has_started: bool,
    /// Whether the leader is connected to it.
    pub is_connected: bool,
    /// Number of entries that it lacks, of those that were committed half an election timeout ago.
    pub lag: u64,
    /// Whether a corruption check has raised an alarm for it.
    pub has_corrupt_alarm: bool,
    /// Its response to a status request.
    pub status: PeerStatus,
}

impl Candidate {
    /// Returns why the member is not fit for a duty.
    #[must_use]
    pub fn objection(&self, duty: Duty) -> Option<&'static str> {
        let must_keep_up = matches!(duty, Duty::BePromoted | Duty::Lead);
        // Raft abandons a transfer after an election timeout.
        let lag_max = if duty == Duty::Lead { 0 } else { LAG_MAX };
        self.status.known().and_then(|status| status.objection(duty)).or(first([
            (self.has_corrupt_alarm, "it has a CORRUPT alarm"),
            (must_keep_up && !self.has_started, "it has not started"),
            (must_keep_up && !self.is_connected, "it is not connected"),
            (must_keep_up && self.lag > lag_max, "it lacks entries"),
            (must_keep_up && self.status == PeerStatus::Unreachable, "its status request failed"),
        ]))
    }
}

impl MemberStatus {
    /// Returns why the member's own status makes it unfit for a duty.
    #[must_use]
    pub fn objection(&self, duty: Duty) -> Option<&'static str> {
        if matches!(duty, Duty::KeepQuorum | Duty::Serve) {
            return first([
                (self.is_stopping, "it is stopping"),
                (self.is_out_of_space, "its volume is full"),
                (self.is_stalled, "its disk is stalled"),
                (duty == Duty::Serve && self.has_wrong_data(), "its data is damaged"),
            ]);
        }
        self.data_objection().or(first([
            (
                duty == Duty::BeCopied
                    && self.has_mismatch
                    && self.provenance == Provenance::Unverified,
                "its database is unconfirmed, and differs from that of another voter; run `etcdctl doctor`",
            ),
            (self.is_stalled, "its disk is stalled"),
            (duty != Duty::BeCopied && self.is_short_of_space, "its volume is nearly full"),
            (self.is_stopping, "it is stopping"),
            (duty == Duty::Lead && self.is_defragmenting, "it is defragmenting"),
            (
                duty == Duty::BePromoted && self.learner_serves_reads,
                "it runs with --learner-serve-reads",
            ),
        ]))
    }

    /// Returns whether the member's data is known to be wrong.
    #[must_use]
    pub fn has_wrong_data(&self) -> bool {
        self.is_quarantined || self.is_damaged
    }

    /// Returns why the member's data cannot be trusted.
    pub(crate) fn data_objection(&self) -> Option<&'static str> {
        first([
            (self.is_quarantined, "it is quarantined"),
            (self.is_damaged, "its database is damaged"),
        ])
    }
}

/// Returns the first reason that applies.
pub(crate) fn first<const N: usize>(reasons: [(bool, &'static str); N]) -> Option<&'static str> {
    reasons.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
}

#[cfg(test)]
impl Candidate {
    pub(crate) fn healthy(id: u64, status: PeerStatus) -> Self {
        Self { id, has_started: true, is_connected: true, lag: 0, has_corrupt_alarm: false, status }
    }
}
