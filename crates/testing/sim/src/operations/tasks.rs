//! The tasks of a running member: they collect facts for [`automation`], and check and carry out its actions.

use automation::fitness::Duty;
use automation::scrub::{Comparison, Hash, Revisions, Round, Verdict, Witness};
use automation::supervisor::{Action, Facts};
use automation::{MemberStatus, PeerStatus, repair};
use backend::Cause;
use proto::etcdserverpb::{AlarmMember, AlarmType};
use raft::NodeId;
use raft_driver::Input;

use super::store::Command;
use super::world::{Checked, ELECTION, World};
use super::{Mark, PlantedBug};
use crate::violation::broken;

impl World {
    pub(super) fn run_tasks(&mut self, at: usize) -> Checked {
        if self.hosts[at].member.is_none() {
            return Ok(());
        }
        let volume = self.volume(at);
        let id = volume.member_id;
        let peers = volume.store.members.iter().filter_map(|row| self.peer(at, row.id));
        if peers.chain([at]).any(|peer| self.volume(peer).store.removed.contains(&id)) {
            self.hosts[at].kill();
            return Ok(());
        }
        if volume.store.member(id).is_some_and(|row| row.name.is_empty()) {
            self.propose(at, Command::Publish(id, self.hosts[at].name.clone()))?;
        }
        let Some(own) = self.status(at) else { return Ok(()) };
        let volume = self.volume(at);
        let is_ready =
            volume.store.member(id).is_some_and(|row| row.is_learner && !row.name.is_empty());
        if volume.promotes_itself
            && is_ready
            && self.is_current(at)
            && own.objection(Duty::BePromoted).is_none()
        {
            self.propose(at, Command::Promote(id))?;
        }
        self.supervise(at, own)?;
        self.scrub(at)
    }

    pub(super) fn status(&self, at: usize) -> Option<MemberStatus> {
        let host = &self.hosts[at];
        let member = host.member.as_ref().filter(|_| !host.is_go)?;
        let volume = self.volume(at);
        let members = volume.store.members.iter().map(|row| row.id);
        Some(MemberStatus {
            member_id: Some(volume.member_id),
            applied: Some((volume.store.applied.index.0, volume.store.revision())),
            is_stalled: host.stalled_since.is_some_and(|since| self.now > since + 2 * ELECTION),
            is_damaged: volume.finding == Some(Cause::Checksum),
            provenance: automation::Provenance::of(volume.is_unconfirmed),
            has_mismatch: !self.volume(at).mismatch.is_empty(),
            wants_repair: volume.finding.is_some_and(|cause| {
                repair::objection(cause, self.auto_repair, self.now < member.next_repair).is_none()
            }),
            is_recent_replacement: self.now < member.is_replacement_until,
            is_quarantined: volume.finding.is_some(),
            learner_serves_reads: host.serves_reads,
            leader_priority: host.priority,
            is_fit_to_lead: member.offers_to_lead,
            connected_members: members.filter(|id| self.peer(at, *id).is_some()).collect(),
            ..MemberStatus::default()
        })
    }

    fn statuses(&self, at: usize) -> Vec<(u64, PeerStatus)> {
        let volume = self.volume(at);
        let ask = |id| match self.peer(at, id) {
            Some(peer) => {
                (id, self.status(peer).map_or(PeerStatus::Unsupported, PeerStatus::Known))
            }
            None => (id, PeerStatus::Unreachable),
        };
        volume
            .store
            .members
            .iter()
            .map(|row| row.id)
            .filter(|id| *id != volume.member_id)
            .map(ask)
            .collect()
    }

    fn supervise(&mut self, at: usize, own: MemberStatus) -> Checked {
        let (now, knows_removals) = (self.now, !self.has_bug(PlantedBug::AlarmsOutliveMembers));
        let (member, volume) = self.parts(at);
        let (raft, store) = (member.replica.status(), &volume.store);
        let alarm = |&member_id: &u64| {
            let is_removed = knows_removals && store.removed.contains(&member_id);
            (AlarmMember { member_id, alarm: AlarmType::Nospace.into() }, is_removed)
        };
        let followers = member.replica.followers();
        let mut facts = Facts {
            has_stalled: own.is_stalled,
            own,
            term: raft.term.0,
            leader: raft.leader.0,
            commit: raft.commit.0,
            members: store.members.clone(),
            match_indexes: followers
                .iter()
                .map(|found| (found.id.0, found.match_index.0))
                .collect(),
            alarms: store.alarms.iter().map(alarm).collect(),
        };
        let mut actions = member.supervisor.observe(&facts, now);
        if member.supervisor.wants_statuses(&facts, now) {
            let mut statuses = self.statuses(at);
            if self.has_bug(PlantedBug::StalledLearnerCounts) {
                for (id, status) in &mut statuses {
                    if status.known().is_some_and(|status| status.is_stalled) {
                        *status = PeerStatus::Unsupported;
                        facts.match_indexes.insert(*id, facts.commit);
                    }
                }
            }
            actions.extend(self.parts(at).0.supervisor.decide(&facts, statuses, now));
        }
        actions.into_iter().try_for_each(|action| self.act(at, action))
    }

    fn act(&mut self, at: usize, action: Action) -> Checked {
        match action {
            Action::Disarm(alarm) => {
                self.mark(at, Mark::Disarmed);
                self.propose(at, Command::Disarm(alarm.member_id))?;
            }
            Action::OfferToLead(offers) => self.parts(at).0.offers_to_lead = offers,
            Action::Avoid(ids) => {
                self.input(at, Input::Unfit(ids.into_iter().map(NodeId).collect()))?
            }
            Action::Probe => self.propose(at, Command::Nothing)?,
            Action::Promote(id) => {
                let host = self.host_of(id).map(|learner| &self.hosts[learner]);
                let is_old = |since| self.now > since + 2 * ELECTION;
                if host
                    .is_none_or(|host| host.serves_reads || host.stalled_since.is_some_and(is_old))
                {
                    return broken("only a working learner is promoted", format!("member {id}"));
                }
                self.mark(at, Mark::Promoted);
                self.propose(at, Command::Promote(id))?;
            }
            Action::Prefer(to, _) => {
                self.mark(at, Mark::Preferred);
                self.input(at, Input::TransferLeader(NodeId(to)))?;
            }
            Action::Repair(id) => {
                self.note(at, "repair", id);
                self.input(at, Input::Repair(NodeId(id)))?;
            }
            Action::Withheld(_, id, reason) => self.note(at, reason, id),
        }
        Ok(())
    }

    pub(super) fn has_wrong_checksum(&self, at: usize) -> bool {
        !self.hosts[at].is_go && self.volume(at).adopted != self.volume(at).store.flaw
    }

    fn quarantine(&mut self, at: usize, cause: Cause) -> Checked {
        if self.volume(at).store.is_right() {
            return broken("no healthy member is quarantined", format!("host {at}"));
        }
        self.parts(at).1.finding = Some(cause);
        self.mark(at, Mark::Quarantined);
        self.input(at, Input::Quarantine)
    }

    fn scrub(&mut self, at: usize) -> Checked {
        let (now, interval) = (self.now, self.scrub_interval);
        if self.volume(at).finding.is_some() || now < self.parts(at).0.next_scrub {
            return Ok(());
        }
        // A hash reads all pages.
        let members = self.volume(at).store.members.iter().filter_map(|row| self.peer(at, row.id));
        for peer in members.collect::<Vec<_>>() {
            if self.has_wrong_checksum(peer) && self.volume(peer).finding.is_none() {
                return self.quarantine(peer, Cause::Checksum);
            }
        }
        let round = self.is_current(at).then(|| self.round(at));
        let member = self.parts(at).0;
        member.next_scrub = now + ELECTION;
        let Some(result) = member.comparison.add(round.as_ref().ok_or("")) else { return Ok(()) };
        (member.comparison, member.next_scrub) = (Comparison::default(), now + interval);
        let Ok(verdict) = result else { return Ok(()) };
        if let Some(round) = round {
            let volume = self.parts(at).1;
            round.update_mismatch(&verdict, &mut volume.mismatch);
            volume.is_unconfirmed &= !(volume.mismatch.is_empty() && round.is_unanimous());
        }
        if matches!(verdict, Verdict::Outvoted(_)) {
            self.mark(at, Mark::Outvoted);
            self.quarantine(at, Cause::Majority)?;
        }
        Ok(())
    }

    fn round(&self, at: usize) -> Round {
        let (id, store) = (self.volume(at).member_id, &self.volume(at).store);
        let hashed = Revisions { current: store.revision(), compacted: -1 };
        let is_voter = |id| store.voters().any(|voter| voter == id);
        let witness = |(id, status)| {
            let volume = self.peer(at, id).map(|peer| self.volume(peer));
            let hash = volume
                .filter(|volume| {
                    volume.finding.is_none() && volume.store.revision() >= hashed.current
                })
                .map(|volume| Hash {
                    value: volume.store.flaw,
                    of: hashed,
                    newest: volume.store.revision(),
                });
            Witness { id, hash, status }
        };
        let after = match self.has_bug(PlantedBug::RevisionsNotCompared) {
            true => (u64::MAX, Revisions { current: i64::MAX, ..hashed }),
            false => (store.applied.index.0, hashed),
        };
        let (witnesses, learners) =
            self.statuses(at).into_iter().map(witness).partition(|other| is_voter(other.id));
        Round {
            hashed,
            own: Ok(store.flaw),
            has_keys: true,
            is_voter: is_voter(id),
            after,
            witnesses,
            learners,
        }
    }
}
