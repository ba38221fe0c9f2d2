//! The tasks of a running member: they collect facts for [`automation`], and check and carry out its actions.

use automation::fitness::Duty;
use automation::scrub::{self, Hash, Revisions, Round, Verdict, Witness};
use automation::supervisor::{Action, Facts};
use automation::{MemberStatus, PeerStatus};
use backend::Provenance;
use proto::etcdserverpb::{AlarmMember, AlarmType};
use raft::NodeId;
use replica::Input;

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
            is_damaged: volume.integrity.is_damaged,
            is_suspect: member.scrubber.is_suspect(),
            provenance: match self.has_bug(PlantedBug::CopyIsWitness) {
                true => Provenance::Log,
                false => volume.integrity.provenance,
            },
            wants_repair: member.scrubber.wants_repair(volume.integrity),
            is_recent_replacement: self.now < member.is_replacement_until,
            is_quarantined: volume.is_quarantined,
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
            Action::Prefer(to, _) | Action::Yield(to, _) => {
                self.mark(
                    at,
                    if matches!(action, Action::Yield(..)) {
                        Mark::Yielded
                    } else {
                        Mark::Preferred
                    },
                );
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

    fn scrub(&mut self, at: usize) -> Checked {
        let now = self.now;
        let (member, volume) = self.parts(at);
        if !member.scrubber.is_due(volume.integrity, now) {
            return Ok(());
        }
        if member.scrubber.checks_own_digest(volume.integrity) {
            volume.check_digest();
        }
        let (own, checks_digests) = (volume.integrity, member.scrubber.checks_other_digests());
        let round = if self.is_current(at) {
            Ok(self.round(at, checks_digests))
        } else {
            Err(String::new())
        };
        for action in self.parts(at).0.scrubber.conclude(own, round, now) {
            let (member, volume) = self.parts(at);
            match action {
                scrub::Action::Report(verdict, _) => {
                    member.has_mismatch = verdict != Verdict::Equal;
                    if matches!(verdict, Verdict::Disputed(_)) {
                        self.mark(at, Mark::Disputed);
                    }
                }
                scrub::Action::Inconclusive(_) | scrub::Action::RepairFailed => {}
                scrub::Action::ConfirmRows(_) | scrub::Action::Repaired
                    if volume.store.flaw != 0 && volume.digest != 0 =>
                {
                    return broken("damage is never confirmed", format!("host {at}"));
                }
                scrub::Action::ConfirmRows(_) => {
                    volume.integrity.provenance = own.provenance.max(Provenance::Confirmed);
                }
                scrub::Action::Quarantine(evidence) if volume.store.is_right() => {
                    return broken(
                        "no healthy member is quarantined",
                        format!("host {at}: {evidence}"),
                    );
                }
                scrub::Action::Quarantine(_) => {
                    volume.is_quarantined = true;
                    self.mark(at, Mark::Quarantined);
                    self.input(at, Input::Quarantine)?;
                }
                scrub::Action::Repaired => {
                    volume.is_quarantined = false;
                    self.mark(at, Mark::Repaired);
                    self.input(at, Input::EndQuarantine)?;
                }
            }
        }
        Ok(())
    }

    fn round(&mut self, at: usize, checks_digests: bool) -> Round {
        let (id, store) = (self.volume(at).member_id, self.volume(at).store.clone());
        for row in &store.members {
            let checks = |peer: &usize| checks_digests && *peer != at && !self.hosts[*peer].is_go;
            if let Some(peer) = self.peer(at, row.id).filter(checks) {
                self.parts(peer).1.check_digest();
            }
        }
        let hashed = Revisions { current: store.revision(), compacted: -1 };
        let is_voter = |id| store.voters().any(|voter| voter == id);
        let witness = |(id, status)| {
            let volume = self.peer(at, id).map(|peer| self.volume(peer));
            let hash = volume
                .filter(|volume| {
                    !volume.is_quarantined && volume.store.revision() >= hashed.current
                })
                .map(|volume| Hash {
                    value: volume.store.flaw,
                    of: hashed,
                    newest: volume.store.revision(),
                });
            Witness { id, is_voter: is_voter(id), hash, status }
        };
        let after = match self.has_bug(PlantedBug::RevisionsNotCompared) {
            true => (u64::MAX, Revisions { current: i64::MAX, ..hashed }),
            false => (store.applied.index.0, hashed),
        };
        let witnesses = self.statuses(at).into_iter().map(witness).collect();
        Round {
            hashed,
            own: Ok(store.flaw),
            has_keys: true,
            is_voter: is_voter(id),
            after,
            witnesses,
        }
    }
}
