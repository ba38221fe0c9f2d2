//! Keeps a member that has lost a setting from weakening the store: it deletes no more than before, and writes no plain text.

use backup_format::{Policy, Retention, RetentionRules, StoreId};

use super::{Peer, Settings, Survey};

impl Settings {
    /// Returns the settings that the caller shows to the peers.
    #[must_use]
    pub fn policy(&self) -> Policy {
        let interval_ms = u64::try_from(self.interval.as_millis()).unwrap_or(u64::MAX);
        let retention = RetentionRules {
            keep: self.retention as u64,
            daily: self.keep_daily as u64,
            weekly: self.keep_weekly as u64,
            interval_ms,
        };
        Policy { retention, explicit: self.explicit, encrypts: !self.recipients.is_empty() }
    }

    /// Returns the rules to record in the next manifest, and the retention to apply.
    ///
    /// For each rule, the longest value of any member or manifest applies. The manifests stop counting once the settings of all voters
    /// are known, and all members that take backups set that rule explicitly.
    ///
    /// Example: the manifests record that 30 backups are kept. A member that was rebuilt with a lower default still keeps 30.
    pub(super) fn retention_in_force(&self, survey: &Survey) -> (RetentionRules, Retention) {
        let knows_all = !survey.has_silent_voter;
        let members = survey.peers.iter().filter_map(|peer| peer.policy).chain([self.policy()]);
        let rules = survey.catalog.retention_in_force(&Vec::from_iter(members), knows_all);
        debug_assert!(
            rules.keep >= self.retention as u64,
            "other members only extend the retention"
        );
        let retention = rules.retention();
        // This protects a chain that a peer still writes.
        let min_age = retention.min_age.max(2 * self.log_interval.unwrap_or_default());
        (rules, Retention { min_age, keeps_unrecorded: !knows_all, ..retention })
    }

    /// Checks that the member may write to the store with this marker.
    ///
    /// A member without recipients is refused if the store has an encrypted backup, or if a peer encrypts for the same store, unless the
    /// operator has asked for plain text. Until the store has a marker, every peer may share it.
    pub(super) fn check_encryption(
        &self,
        has_encrypted: bool,
        peers: &[Peer],
        marker: Option<StoreId>,
    ) -> Result<(), String> {
        if self.allows_plain_text || !self.recipients.is_empty() {
            return Ok(());
        }
        let encrypts_here = |peer: &&Peer| {
            peer.policy.is_some_and(|policy| policy.encrypts)
                && (marker.is_none() || peer.store == marker)
        };
        let evidence = if has_encrypted {
            "the store has encrypted backups".to_owned()
        } else if let Some(peer) = peers.iter().find(encrypts_here) {
            format!("member {} encrypts its backups", ids::MemberId(peer.id))
        } else {
            return Ok(());
        };
        Err(format!(
            "{evidence}, but this member has no --backup-recipient: set the public key, or `none` to write plain text"
        ))
    }
}
