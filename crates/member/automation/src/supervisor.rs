//! The decisions about other members. Only the leader knows their progress, so it makes nearly all of them.
//!
//! Every member runs a [`Supervisor`], and passes it [`Facts`] twice per election timeout:
//!
//! ```text
//! observe(facts) ─► actions;  wants_statuses? ─► ask all members ─► decide(facts, statuses) ─► actions
//! ```
//!
//! A leader with nothing to do asks once per stable period. An action that fails is decided again later.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use machine::Member;
use proto::etcdserverpb::{AlarmMember, AlarmType};

use crate::fitness::{Candidate, Duty};
use crate::leader_priority::{self, Offer, Planner, STABLE_ELECTIONS, Sample};
use crate::promotion::{self, Probation};
use crate::{MemberStatus, PeerStatus};

/// The pause between two databases for the same member grows up to 2⁹ stable periods: 85 minutes by default.
const REPAIR_DOUBLINGS_MAX: u32 = 9;

/// The settings of a member.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// Its ID.
    pub member_id: u64,
    /// The election timeout.
    pub election: Duration,
    /// `--leader-priority`.
    pub leader_priority: u32,
    /// The feature gate `AutoPromoteLearners`.
    pub promotes_learners: bool,
}

/// A member's view at one moment.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// Its own status.
    pub own: MemberStatus,
    /// Whether its disk has stalled since the previous facts.
    pub has_stalled: bool,
    /// The raft term.
    pub term: u64,
    /// The leader; 0 if none is known.
    pub leader: u64,
    /// The commit index.
    pub commit: u64,
    /// All members.
    pub members: Vec<Member>,
    /// The last entry in each member's log, if this member leads.
    pub match_indexes: BTreeMap<u64, u64>,
    /// The active alarms, each with whether its member was removed.
    pub alarms: Vec<(AlarmMember, bool)>,
}

/// An action. The numbers are member IDs, and the texts are reasons.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Clear this alarm, because its member was removed.
    Disarm(AlarmMember),
    /// Set [`MemberStatus::is_fit_to_lead`].
    OfferToLead(bool),
    /// Tell raft that these members are unfit to [vote](Duty::Vote).
    Avoid(BTreeSet<u64>),
    /// Commit an entry without effect, to see whether learners write it.
    Probe,
    /// Promote a learner.
    Promote(u64),
    /// Transfer leadership to a member with this higher priority. Report a failure with [`Supervisor::transfer_failed`].
    Prefer(u64, u32),
    /// Send the database to a member that asks for it.
    Repair(u64),
    /// Log why an action for a member is not taken. The same reason is not given twice in a row.
    Withheld(Withheld, u64, &'static str),
}

/// An action that is not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Withheld {
    /// [`Action::Promote`].
    Promotion,
    /// [`Action::Prefer`].
    Preference,
    /// [`Action::Repair`]. The reason is about the leader.
    Repair,
}

/// See the [module's documentation](self).
#[derive(Debug)]
pub struct Supervisor {
    settings: Settings,
    priorities: Planner,
    offer: Offer,
    /// The commit index of the previous and of the latest facts. Lag counts from the previous one, so entries in flight are no lag.
    commits: [u64; 2],
    term: TermState,
}

/// The state that a leader forgets with its term.
#[derive(Debug, Default)]
struct TermState {
    number: u64,
    probations: BTreeMap<u64, Probation>,
    /// The learners that are meant to stay learners.
    readers: BTreeSet<u64>,
    /// Whether the last statuses showed an unfit member.
    has_unfit: bool,
    /// The members that were sent a database, and still ask for one.
    repairs: BTreeMap<u64, Backoff>,
    reasons: BTreeMap<(Withheld, u64), &'static str>,
}

/// The pause before a member is sent the next database.
#[derive(Debug, Default)]
struct Backoff {
    until: Duration,
    /// How often the next pause is doubled.
    doublings: u32,
}

impl Supervisor {
    /// Creates the supervisor of a member that has just started.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            priorities: Planner::new(settings.leader_priority, settings.election),
            offer: Offer::new(settings.election),
            commits: [0; 2],
            term: TermState::default(),
        }
    }

    /// Takes the next facts, and returns the actions that need no statuses.
    pub fn observe(&mut self, facts: &Facts, now: Duration) -> Vec<Action> {
        self.commits = [self.commits[1], facts.commit];
        if self.term.number != facts.term {
            self.term = TermState { number: facts.term, ..TermState::default() };
        }
        self.priorities.observe_leader(facts.leader, facts.term, now);
        // Followers too, because the leader may run etcd.
        let stale = facts.alarms.iter().filter(|(_, is_removed)| {
            *is_removed && facts.leader != 0 && !facts.own.is_quarantined
        });
        let mut actions: Vec<Action> = stale.map(|(alarm, _)| Action::Disarm(*alarm)).collect();
        let has_applied = facts.own.applied.is_some_and(|(index, _)| index >= self.commits[0]);
        let offers = self.settings.leader_priority > 0
            && self.offer.observe(facts.has_stalled, has_applied, now);
        if offers != facts.own.is_fit_to_lead {
            actions.push(Action::OfferToLead(offers));
        }
        actions
    }

    /// Returns whether to ask the other members, and call [`Supervisor::decide`].
    #[must_use]
    pub fn wants_statuses(&self, facts: &Facts, now: Duration) -> bool {
        let awaits_promotion =
            |member: &Member| member.is_learner && !self.term.readers.contains(&member.id);
        facts.leader == self.settings.member_id
            && !facts.own.is_stopping
            && (self.priorities.wants_sample(now)
                || self.term.has_unfit
                || (self.settings.promotes_learners && facts.members.iter().any(awaits_promotion)))
    }

    /// Decides as the leader, with the facts that were last observed.
    pub fn decide(
        &mut self,
        facts: &Facts,
        statuses: Vec<(u64, PeerStatus)>,
        now: Duration,
    ) -> Vec<Action> {
        let others: Vec<Candidate> = statuses
            .into_iter()
            .filter_map(|(id, status)| self.candidate(facts, id, status))
            .collect();
        let unfit = others.iter().filter(|other| other.objection(Duty::Vote).is_some());
        let unfit: BTreeSet<u64> = unfit.map(|other| other.id).collect();
        self.term.has_unfit = !unfit.is_empty();
        let mut actions = vec![Action::Avoid(unfit)];
        actions.extend(self.repair(facts, &others, now));
        let (learners, voters): (Vec<_>, Vec<_>) = others.into_iter().partition(|other| {
            facts.members.iter().any(|member| member.id == other.id && member.is_learner)
        });
        if self.settings.promotes_learners {
            actions.extend(self.promote(facts, &learners, now));
        }
        actions.extend(self.transfer(facts, voters, now));
        actions
    }

    /// Records that a member has not taken over. Returns the pause before it is preferred again.
    pub fn transfer_failed(&mut self, to: u64, now: Duration) -> Duration {
        self.priorities.back_off(to, now)
    }

    fn candidate(&self, facts: &Facts, id: u64, status: PeerStatus) -> Option<Candidate> {
        let corrupt = AlarmMember { member_id: id, alarm: AlarmType::Corrupt.into() };
        Some(Candidate {
            id,
            has_started: !facts.members.iter().find(|member| member.id == id)?.name.is_empty(),
            is_connected: facts.own.connected_members.contains(&id),
            lag: self.commits[0].saturating_sub(*facts.match_indexes.get(&id)?),
            has_corrupt_alarm: facts.alarms.iter().any(|(alarm, _)| *alarm == corrupt),
            status,
        })
    }

    /// Sends the database to the requester whose backoff ends first, unless this leader is unfit.
    fn repair(&mut self, facts: &Facts, others: &[Candidate], now: Duration) -> Option<Action> {
        // A member that does not respond may still need its repair, so it keeps its backoff.
        let may_want_repair =
            |other: &Candidate| other.status.known().is_none_or(|status| status.wants_repair);
        self.term
            .repairs
            .retain(|id, _| others.iter().any(|other| other.id == *id && may_want_repair(other)));

        let requester = self.next_requester(others)?;
        let own =
            self.candidate(facts, self.settings.member_id, PeerStatus::Known(facts.own.clone()))?;
        if let Some(reason) = own.objection(Duty::BeCopied) {
            return self.withhold(Withheld::Repair, requester.id, reason);
        }

        let period = self.stable_period();
        let backoff = self.term.repairs.entry(requester.id).or_default();
        if now < backoff.until {
            return None;
        }
        backoff.until = now.saturating_add(period.saturating_mul(1 << backoff.doublings));
        backoff.doublings = REPAIR_DOUBLINGS_MAX.min(backoff.doublings + 1);
        Some(Action::Repair(requester.id))
    }

    /// Returns the member that asks for a repair, and whose backoff ends first.
    fn next_requester<'a>(&self, others: &'a [Candidate]) -> Option<&'a Candidate> {
        let asks =
            |other: &&Candidate| other.status.known().is_some_and(|status| status.wants_repair);
        let backoff_end = |other: &&Candidate| Some(self.term.repairs.get(&other.id)?.until);
        others.iter().filter(asks).min_by_key(backoff_end)
    }

    fn promote(&mut self, facts: &Facts, learners: &[Candidate], now: Duration) -> Vec<Action> {
        let is_reader = |learner: &&Candidate| {
            learner.status.known().is_some_and(|status| status.learner_serves_reads)
        };
        self.term.readers = learners.iter().filter(is_reader).map(|learner| learner.id).collect();
        self.term.probations.retain(|id, _| learners.iter().any(|learner| learner.id == *id));
        let period = self.stable_period();
        let decide = |learner: &Candidate| {
            let indexes = (*facts.match_indexes.get(&learner.id)?, facts.commit);
            let probation = self.term.probations.entry(learner.id).or_default();
            match probation.observe(learner, indexes, period, now) {
                promotion::Decision::Unfit(reason) if learner.has_started && learner.lag == 0 => {
                    self.withhold(Withheld::Promotion, learner.id, reason)
                }
                promotion::Decision::Wait | promotion::Decision::Unfit(_) => None,
                promotion::Decision::Probe => Some(Action::Probe),
                promotion::Decision::Promote => Some(Action::Promote(learner.id)),
            }
        };
        learners.iter().filter_map(decide).collect()
    }

    fn transfer(&mut self, facts: &Facts, voters: Vec<Candidate>, now: Duration) -> Option<Action> {
        // Raft makes a quarantined leader hand over.
        if facts.own.is_quarantined {
            return None;
        }
        let sample = Sample { voters, connected_members: facts.own.connected_members.clone() };
        match self.priorities.decide(&sample, now) {
            leader_priority::Decision::Stay => None,
            leader_priority::Decision::Wait { member, reason } => {
                self.withhold(Withheld::Preference, member, reason)
            }
            leader_priority::Decision::Transfer { to, priority } => {
                Some(Action::Prefer(to, priority))
            }
        }
    }

    fn withhold(&mut self, action: Withheld, member: u64, reason: &'static str) -> Option<Action> {
        let is_new = self.term.reasons.insert((action, member), reason) != Some(reason);
        is_new.then_some(Action::Withheld(action, member, reason))
    }

    fn stable_period(&self) -> Duration {
        self.settings.election.saturating_mul(STABLE_ELECTIONS)
    }
}

#[cfg(test)]
mod tests;
