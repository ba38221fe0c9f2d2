//! Decides when a member compares its data with that of the others, and what follows from the result.
//!
//! ```text
//! is_due ─► check the digest ─► collect a Round ─► conclude ─► actions
//!
//!            digest fails, or outvoted              the leader's database            a majority agrees
//! healthy ─────────────────────────────► finding ────────────────────────► replaced ───────────────────► healthy
//!                                    (wants_repair)                            └─ outvoted: left to the operator
//! ```
//!
//! A member judges only itself. It is quarantined only if a majority has other data, and can serve in its place. So a damaged member
//! without such a majority keeps serving, as it would without scrubbing.

pub mod fingerprint;
mod verdict;

use std::time::Duration;

use backend::Integrity;

pub use verdict::{Hash, Revisions, Round, Verdict, Witness};

/// Longest wait for the first comparison, and for the next one after a finding or a failure. It is short, so that a member that restarts
/// more often than the interval is scrubbed too.
pub const SOON: Duration = Duration::from_secs(600);

/// Most rounds of one comparison.
const ROUNDS_MAX: usize = 8;

/// The settings of a member.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// `--scrub-interval`.
    pub interval: Duration,
    /// The election timeout, which is also the pause between two rounds.
    pub election: Duration,
    /// `--auto-repair`.
    pub repairs: bool,
}

/// A consequence of a round.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Log the result of a comparison at this revision.
    Report(Verdict, i64),
    /// Log why a comparison had no result.
    Inconclusive(String),
    /// Call [`backend::Reader::confirm_rows`].
    ConfirmRows(Integrity),
    /// Stop serving, because of this evidence.
    Quarantine(String),
    /// The new database is right: end the quarantine, if there is one.
    Repaired,
    /// The new database is wrong too, and no other one is requested.
    RepairFailed,
}

/// Evidence that this member's data is wrong.
#[derive(Debug, Clone, Copy, Default)]
struct Finding {
    /// The generation of the database that it is about.
    generation: u64,
    /// The check of the pages has found it, so the digest may hold.
    is_in_pages: bool,
    has_repair_failed: bool,
    /// The first revision at which all hashes were equal although the digest had failed.
    equal_at: Option<i64>,
}

/// See the [module's documentation](self).
#[derive(Debug)]
pub struct Scrubber {
    settings: Settings,
    next_round: Duration,
    /// The verdicts of the current comparison.
    verdicts: Vec<Verdict>,
    /// The integrity in the last round.
    seen: Integrity,
    finding: Option<Finding>,
    is_quarantined: bool,
    is_suspect: bool,
}

impl Scrubber {
    /// Creates the scrubber of a member that has just started.
    #[must_use]
    pub fn new(settings: Settings, is_quarantined: bool, first_round: Duration) -> Self {
        Self {
            settings,
            next_round: first_round,
            verdicts: Vec::new(),
            seen: Integrity::default(),
            finding: is_quarantined.then(Finding::default),
            is_quarantined,
            is_suspect: false,
        }
    }

    /// Continues the suspicion of an earlier run, and compares at once.
    pub fn resume_suspicion(&mut self) {
        (self.is_suspect, self.next_round) = (true, Duration::ZERO);
    }

    /// Returns whether to run a round. Damage that a backup or a snapshot has found, and a new database, do not wait for the interval.
    #[must_use]
    pub fn is_due(&self, own: Integrity, now: Duration) -> bool {
        let is_new =
            (own.is_damaged && !self.seen.is_damaged) || own.generation != self.seen.generation;
        let awaits_database = self.is_quarantined
            && self.finding.is_some_and(|finding| {
                !self.settings.repairs
                    || finding.has_repair_failed
                    || finding.generation == own.generation
            });
        !awaits_database && (is_new || now >= self.next_round)
    }

    /// Returns whether this member checks its digest before the next round.
    #[must_use]
    pub fn checks_own_digest(&self, own: Integrity) -> bool {
        own != self.seen || self.verdicts.last() != Some(&Verdict::Unknown)
    }

    /// Returns whether the others check their digests in the next round, because it may confirm a mismatch.
    #[must_use]
    pub fn checks_other_digests(&self) -> bool {
        self.verdicts.iter().any(|verdict| *verdict != Verdict::Unknown)
    }

    /// Returns [`MemberStatus::is_suspect`](crate::MemberStatus::is_suspect).
    #[must_use]
    pub fn is_suspect(&self) -> bool {
        self.is_suspect
    }

    /// Returns whether this member needs the leader's database.
    #[must_use]
    pub fn wants_repair(&self, own: Integrity) -> bool {
        self.settings.repairs
            && self.finding.is_some_and(|finding| finding.generation == own.generation)
    }

    /// Records that pages of the database are malformed on disk. That is a reason for a repair, but not for a quarantine: the member
    /// may be serving correct data from memory.
    pub fn found_damaged_pages(&mut self, own: Integrity) {
        self.finding
            .get_or_insert(Finding { generation: own.generation, ..Finding::default() })
            .is_in_pages = true;
    }

    /// Replaces a round, if there is no other voter to compare with.
    pub fn skip_round(&mut self, own: Integrity, now: Duration) {
        self.observe(own);
        self.is_suspect = false;
        self.end_comparison(self.settings.interval, now);
    }

    /// Takes a round, or the reason why it has failed. `own` is from before the round, which must fail if the generation has changed.
    pub fn conclude(
        &mut self,
        own: Integrity,
        round: Result<Round, String>,
        now: Duration,
    ) -> Vec<Action> {
        self.observe(own);
        let verdict = round.as_ref().map_or(Verdict::Unknown, |round| round.verdict(own));
        self.verdicts.push(verdict.clone());
        let Settings { interval, election, .. } = self.settings;
        let reason = match round {
            Ok(round) if verdict::is_confirmed(&self.verdicts) => {
                let mut actions = vec![Action::Report(verdict.clone(), round.hashed.current)];
                actions.extend(self.confirm(&round, own));
                actions.extend(self.judge(&round, &verdict, own));
                let is_settled = verdict == Verdict::Equal
                    && self.finding.is_none()
                    && (round.is_unanimous() || own.provenance != backend::Provenance::Unverified);
                self.end_comparison(if is_settled { interval } else { interval.min(SOON) }, now);
                return actions;
            }
            Ok(_) | Err(_) if self.verdicts.len() < ROUNDS_MAX => {
                self.next_round = now.saturating_add(election);
                return Vec::new();
            }
            Ok(_) if self.checks_other_digests() => "a mismatch was not confirmed".to_owned(),
            Ok(_) => "no other voter returned a hash of the same revision".to_owned(),
            Err(reason) => reason,
        };
        self.end_comparison(interval.min(SOON), now);
        vec![Action::Inconclusive(reason)]
    }

    fn observe(&mut self, own: Integrity) {
        if std::mem::replace(&mut self.seen, own).generation != own.generation {
            self.verdicts.clear();
            self.is_suspect = false;
        }
        let is_current = |finding: &Finding| finding.generation == own.generation;
        if !self.is_quarantined {
            let repairs = self.settings.repairs;
            self.finding.take_if(|finding| {
                if is_current(finding) { !own.is_damaged && !finding.is_in_pages } else { !repairs }
            });
        }
        if own.is_damaged {
            self.finding
                .get_or_insert(Finding { generation: own.generation, ..Finding::default() });
        }
    }

    fn end_comparison(&mut self, pause: Duration, now: Duration) {
        self.verdicts.clear();
        self.next_round = now.saturating_add(pause);
    }

    fn confirm(&mut self, round: &Round, own: Integrity) -> Option<Action> {
        if !round.is_unanimous() {
            return None;
        }
        if own.is_damaged {
            // A hash leaves out some overwritten rows that can still be read. The next compaction removes them.
            let equal_at = *self.finding.as_mut()?.equal_at.get_or_insert(round.hashed.current);
            if round.hashed.compacted < equal_at {
                return None;
            }
        }
        Some(Action::ConfirmRows(own))
    }

    fn judge(&mut self, round: &Round, verdict: &Verdict, own: Integrity) -> Vec<Action> {
        let mut actions = Vec::new();
        // A rival that falls silent clears no suspicion.
        let is_cleared = round.has_majority() || round.is_unanimous();
        self.is_suspect = round.has_rival(own.provenance) || (self.is_suspect && !is_cleared);
        if let Verdict::Outvoted(witnesses) = verdict
            && !std::mem::replace(&mut self.is_quarantined, true)
        {
            self.finding
                .get_or_insert(Finding { generation: own.generation, ..Finding::default() });
            actions.push(Action::Quarantine(evidence(round, witnesses, own)));
        }
        let replaced = self.finding.as_mut().filter(|finding| finding.generation != own.generation);
        let Some(finding) = replaced else { return actions };
        if own.is_damaged || matches!(verdict, Verdict::Outvoted(_)) {
            if !std::mem::replace(&mut finding.has_repair_failed, true) {
                actions.push(Action::RepairFailed);
            }
        } else if round.has_majority() || round.is_unanimous() {
            (self.finding, self.is_quarantined) = (None, false);
            actions.push(Action::Repaired);
        }
        actions
    }
}

fn evidence(round: &Round, witnesses: &[u64], own: Integrity) -> String {
    let Revisions { current, compacted } = round.hashed;
    let hash = match &round.own {
        Ok(hash) => format!("has the hash {hash}"),
        Err(error) => format!("cannot read its data ({error})"),
    };
    format!(
        "At revision {current} (compact revision {compacted}) this member {hash}, and the members {} agree on another hash or have \
         revisions that it lacks.{}",
        names(witnesses),
        if own.is_damaged { " Its database does not match its digest." } else { "" }
    )
}

/// Formats member IDs for a message.
#[must_use]
pub fn names(ids: &[u64]) -> String {
    ids.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests;
