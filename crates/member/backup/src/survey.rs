//! Acts on a survey of the store: checks that the member may write there, notes its content, and starts the work that is due.

use std::time::Duration;

use backup_format::{Base, Catalog, Chain, Gap, LOG_UPLOAD_GRACE};

use super::schedule::{self, Decision, Situation};
use super::{
    Action, Archiver, Backups, Job, Problem, Pruning, Purpose, Request, SURVEY_INTERVAL_MAX, Step,
    StoreLag, Survey, continuation,
};

impl Backups {
    /// Starts the job that is due, if this is the member's store and the member would not write plain text among encrypted backups.
    ///
    /// Before that, it ends the live chain if a copy of the cluster has written to its timeline, or if the store has lost a part of it.
    pub(super) fn surveyed(&mut self, mut survey: Survey, now: Duration) -> Option<Action> {
        self.merge_identities(&survey.peers, now);
        let accepts_new_store =
            matches!(self.request, Request::Running { accepts_new_store: true });
        if let Err(error) = self.identity.check_store(&survey.catalog, accepts_new_store) {
            self.survey_failed(Problem::StoreMissing, &error, now);
            return None;
        }
        self.monitor.set(Problem::StoreMissing, None);
        self.identity.find_markers(&survey);
        self.identity.ignore_other_stores(&mut survey.peers);
        let survey = &survey;
        if let Some(chain) =
            self.identity.branch_off_if_copied(survey, self.standing.is_quarantined)
        {
            tracing::warn!(%chain, "the store has a backup of a copy of this cluster, or of a state that it has lost; starting a new timeline");
            self.chains.interrupt("this member has started a new timeline");
        }
        if let Step::Surveying(Some((id, index))) = self.step {
            let mut chains = survey.catalog.chains.iter();
            if !chains.any(|chain| chain.manifest.chain == id && chain.end().index >= index) {
                self.chains.interrupt("a part of the chain is missing in the store");
            }
        }
        self.step = Step::Idle;
        self.note_archiver(&survey.peers, now);
        let own = self.identity.own_chains(&survey.catalog);
        let pruning = self.note_content(survey, &own, now);
        if let Err(error) = self.settings.check_encryption(
            survey.catalog.has_encrypted(),
            &survey.peers,
            self.identity.marker,
        ) {
            self.chains.discard_all();
            self.survey_failed(Problem::Backup, &error, now);
            return None;
        }
        self.start_due_job(survey, &own, pruning, now)
    }

    /// Starts the job that is due, or sets the time of the next survey. `own` are the cluster's chains in order of time.
    fn start_due_job(
        &mut self,
        survey: &Survey,
        own: &[&Chain],
        pruning: Pruning,
        now: Duration,
    ) -> Option<Action> {
        let log_end = continuation::bases(survey, own).pop();
        let gaps = match self.settings.log_interval {
            Some(_) => continuation::gaps(survey, own),
            None => Vec::new(),
        };
        self.report_gaps(&survey.catalog, &gaps);
        let situation = self.situation(survey, log_end, &gaps, now);
        // Only one survey skips the continuation.
        self.continuations.is_given_up = false;
        let decision = schedule::decide(&self.settings, situation, survey, own);
        if decision == Decision::Defer {
            self.deferred_since.get_or_insert(now);
        } else {
            self.deferred_since = None;
        }
        let job = |purpose, with_log, prunes: bool| Job {
            purpose,
            began: now,
            with_log,
            pruning: prunes.then_some(pruning),
            log_end: log_end.map(|base| base.point.index),
            random: survey.random,
            peer_count: u32::try_from(survey.peers.len()).unwrap_or(0),
        };
        let mut work = None;
        match decision {
            Decision::Refuse { stored_revision } => {
                self.empty_at = Some(survey.current.time);
                let error = format!(
                    "the cluster is empty, but the store has a backup at revision {stored_revision}: restore it with `etcdutl \
                     snapshot restore`, or use another --backup-url"
                );
                self.survey_failed(Problem::Backup, &error, now);
                return None;
            }
            Decision::Wait(time) => {
                let has_pending_gap = gaps.iter().any(|(gap, _)| survey.catalog.is_pending(gap));
                let limit = if has_pending_gap { LOG_UPLOAD_GRACE } else { SURVEY_INTERVAL_MAX };
                self.survey_at = now + time.min(limit).min(self.monitor.survey_delay(now));
                self.monitor.set(Problem::Backup, None);
            }
            Decision::Defer => self.not_before = now + self.settings.turn_duration(),
            Decision::Continue(_) | Decision::CloseGap(_) | Decision::BackUp { .. }
                if self.is_stopping => {}
            Decision::CloseGap(base) => {
                self.monitor.set(Problem::Backup, None);
                work = Some((job(Purpose::Gap(base.point.index), false, false), Some(base)));
            }
            Decision::Continue(base) => {
                self.status.log_backup = continuation::full_backup(&survey.catalog, base.chain);
                work = Some((job(Purpose::Continuation(base.point.index), true, true), Some(base)));
            }
            Decision::BackUp { .. } if self.standing.is_quarantined => {
                self.survey_failed(Problem::Backup, "this member's database is damaged", now);
                return None;
            }
            Decision::BackUp { with_log, prunes } => {
                let leaves_gap = log_end.is_some() && self.archiver.vacant_since().is_some();
                let purpose = if leaves_gap { Purpose::Fallback } else { Purpose::FullBackup };
                work = Some((job(purpose, with_log, prunes), None));
            }
        }
        self.survey_retry.succeeded("the backup store is usable again");
        let (job, base) = work?;
        debug_assert!(matches!(self.step, Step::Idle), "one job runs at a time");
        debug_assert!(
            base.is_some() || !self.standing.is_quarantined,
            "a damaged database is not copied"
        );
        self.step = Step::Capturing(job);
        if job.with_log {
            self.chains.prepare(survey.current, now);
        }
        // A backup that fails stays due, and one may be due after a continuation.
        self.survey_at = now;
        Some(Action::Capture(base))
    }

    /// Reports the newest gap that no pending upload can close.
    fn report_gaps(&mut self, catalog: &Catalog, gaps: &[(Gap, Base)]) {
        let lasting = gaps.iter().rfind(|(gap, _)| !catalog.is_pending(gap));
        let evidence = lasting.map(|(gap, _)| {
            format!("nothing can be restored between {} and {}", gap.after, gap.before)
        });
        self.monitor.report(Problem::Gap, evidence);
    }

    /// Collects the member's own inputs of [`schedule::decide`].
    fn situation(
        &self,
        survey: &Survey,
        log_end: Option<Base>,
        gaps: &[(Gap, Base)],
        now: Duration,
    ) -> Situation {
        // If the WAL does not reach back to an entry, it does not reach any earlier one.
        let may_be_in_wal = |base: &Base| Some(base.point.index) > self.continuations.wal_lacks;
        let is_requested = matches!(self.request, Request::Running { .. });
        Situation {
            live: self.chains.live().map(|(id, _)| id),
            log_end: if self.continuations.is_given_up {
                None
            } else {
                log_end.filter(may_be_in_wal)
            },
            gap: gaps.iter().map(|(_, base)| *base).find(may_be_in_wal),
            own_backup_age: self.backed_up_at.map(|at| now - at),
            deferred_for: now - self.deferred_since.unwrap_or(now),
            is_forced: is_requested || self.chains.is_ahead_of(survey.current.time),
        }
    }

    pub(super) fn survey_failed(&mut self, problem: Problem, error: &str, now: Duration) {
        self.monitor.set(problem, Some(error.to_owned()));
        self.respond(Err(error.to_owned()));
        self.step = Step::Idle;
        self.continuations.is_given_up = false;
        self.status.backup_failures += 1;
        self.not_before = self.survey_retry.failed("cannot take backups", error, now);
    }

    /// Notes the newest backup, and the problems of the store.
    fn note_content(&mut self, survey: &Survey, own: &[&Chain], now: Duration) -> Pruning {
        let Survey { catalog, current, peers, .. } = survey;
        let last = own
            .iter()
            .rfind(|chain| chain.is_full_backup() && !chain.start().time.is_future(current.time));
        self.status.last_backup =
            last.map(|last| (last.start().time, last.manifest.stored_bytes()));
        if let Archiver::Nobody { store_lag, .. } = &mut self.archiver {
            let end = own.iter().map(|chain| chain.end()).max();
            let behind = end.filter(|end| end.index < current.index);
            *store_lag =
                behind.map(|end| StoreLag { surveyed_at: now, lag: current.time.since(end.time) });
        }
        let (rules, retention) = self.settings.retention_in_force(survey);
        if rules != self.rules && rules != self.settings.policy().retention {
            tracing::warn!(retention = rules.keep, keep_daily = rules.daily, keep_weekly = rules.weekly, interval = ?Duration::from_millis(rules.interval_ms),
                "a longer retention than this member's is in force; to shorten it, set it explicitly on all members");
        }
        self.rules = rules;
        let newest =
            last.map(|last| last.id()).filter(|id| !catalog.expired(&retention, *id).is_empty());
        if newest.is_none() {
            self.monitor.set(Problem::Prune, None);
        }
        let is_restored = self.state().origin.lineage.parent.is_some();
        self.monitor.check_content(catalog, own, is_restored, (now, current.time));
        // A chain that is being written or deleted looks damaged.
        if !peers.iter().any(|peer| peer.is_backing_up) {
            self.note_damage(catalog);
        }
        Pruning { retention, newest, peer_has_mismatch: peers.iter().any(|peer| peer.has_mismatch) }
    }

    fn note_damage(&mut self, catalog: &Catalog) {
        if catalog.problems.len() > self.status.damaged_chains
            && let Some(problem) = catalog.problems.last()
        {
            tracing::warn!(
                %problem,
                damaged_chains = catalog.problems.len(),
                "the backup store has damaged chains; `etcdutl snapshot list` shows what can be restored"
            );
        }
        self.status.damaged_chains = catalog.problems.len();
        self.monitor.set(Problem::Damage, catalog.problems.last().map(ToString::to_string));
    }
}
