//! Combines the settings of members that disagree, so that the weakest one does not undo what the others protect.
//!
//! Each manifest records the retention that was in force, and the next writer carries it on. So a rule outlives the member that had it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Catalog, Encoding, Name, Retention};

/// A value for each setting that decides how long backups are kept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionRules<T = u64> {
    /// `--backup-retention`.
    pub keep: T,
    /// `--backup-keep-daily`.
    pub daily: T,
    /// `--backup-keep-weekly`.
    pub weekly: T,
    /// `--backup-interval`. With a shorter one, the same number of backups would reach less far back.
    pub interval_ms: T,
}

impl<T> RetentionRules<T> {
    fn into_array(self) -> [T; 4] {
        [self.keep, self.daily, self.weekly, self.interval_ms]
    }

    fn from_fn(value: impl Fn(usize) -> T) -> Self {
        let [keep, daily, weekly, interval_ms] = std::array::from_fn(value);
        Self { keep, daily, weekly, interval_ms }
    }
}

impl RetentionRules {
    /// Returns the chains to keep. The minimum age keeps extra backups from displacing history.
    #[must_use]
    pub fn retention(self) -> Retention {
        let count = |value| usize::try_from(value).unwrap_or(usize::MAX);
        let history_ms = self
            .interval_ms
            .saturating_mul(self.keep.saturating_sub(1))
            .saturating_sub(self.interval_ms / 2);
        Retention {
            keep: count(self.keep),
            min_age: Duration::from_millis(history_ms),
            daily: count(self.daily),
            weekly: count(self.weekly),
            keeps_unrecorded: false,
        }
    }
}

/// The settings with which a member protects its store. Members exchange them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Policy {
    /// Its retention.
    pub retention: RetentionRules,
    /// Whether the operator has set each rule. The others are defaults.
    pub explicit: RetentionRules<bool>,
    /// Whether it has recipients.
    pub encrypts: bool,
}

impl Catalog {
    /// Returns the longest retention of these members and of the manifests. The manifests do not count for a rule that all members set
    /// explicitly, unless the policy of a voter is unknown.
    #[must_use]
    pub fn retention_in_force(&self, members: &[Policy], knows_all_voters: bool) -> RetentionRules {
        RetentionRules::from_fn(|rule| {
            let is_agreed =
                knows_all_voters && members.iter().all(|member| member.explicit.into_array()[rule]);
            let recorded = if is_agreed { 0 } else { self.recorded(rule) };
            members
                .iter()
                .map(|member| member.retention.into_array()[rule])
                .fold(recorded, u64::max)
        })
    }

    /// Returns true if the manifests keep at least as much as the explicit rules of this member.
    #[must_use]
    pub fn records(&self, member: &Policy) -> bool {
        let rules = member.retention.into_array().into_iter().zip(member.explicit.into_array());
        rules
            .enumerate()
            .all(|(rule, (value, is_explicit))| !is_explicit || value <= self.recorded(rule))
    }

    /// Returns true if any backup is encrypted, even a damaged one or that of another cluster.
    #[must_use]
    pub fn has_encrypted(&self) -> bool {
        let mut names = self.listed.values().flat_map(|listed| listed.snapshots.keys());
        names.any(|name| {
            matches!(
                name,
                Name::Snapshot(_, Encoding::ZstdAge) | Name::Entries(_, Encoding::ZstdAge)
            )
        })
    }

    fn recorded(&self, rule: usize) -> u64 {
        let writers = self.listed.keys().filter_map(|id| self.manifest(*id)?.writer);
        writers.map(|writer| writer.retention.into_array()[rule]).max().unwrap_or(0)
    }
}
