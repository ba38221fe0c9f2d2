//! Whether a member that Kubernetes has deleted may stop, or must run on because the quorum needs it.
//!
//! A StatefulSet replaces its last pod even if another one is down. So the pod's `preStop` hook asks its member until it may stop.
//! Meanwhile the member is *leaving* ([`MemberStatus::is_leaving`]).
//!
//! - A member may stop if a quorum remains without it: voters that respond, of which one is connected to the others.
//! - A connection that keeps failing, as in a crash loop, does not count until it has lasted for a minute ([`is_flapping`]).
//! - The leaving member's own network may be the fault. So only connections between the others count, and a voter that it cannot reach counts
//!   if another one has a stable connection to it.
//! - A damaged member votes but serves no client, so it can stand in only for another damaged member.
//! - Leaving members stop in the order of their health, their network and their IDs. A member
//!   counts on those that come after it, so no two wait for each
//!   other, and the replacement of an unhealthy member never waits for a healthy one.
//! - A leaving member has left the Service, so it waits only for the sake of another member that stays and serves clients. If there is
//!   none, as when the cluster is shut down, a restart is the shorter outage.
//! - A member waits only for a quorum that exists. Otherwise an update could not repair a cluster that has lost it.

use std::time::Duration;

use crate::fitness::{Duty, LAG_MAX};
use crate::{MemberStatus, PeerStatus};

/// Two lost connections within this time are a crash loop. Kubernetes restarts such a container at least every five minutes.
const FLAPPING_WINDOW: Duration = Duration::from_secs(900);

/// A connection is stable after this time.
pub const STABLE_AFTER: Duration = Duration::from_secs(60);

/// When a member stops or hangs, all others have noticed it after this time. Until then, their statuses may still show it as connected.
pub const LOSS_NOTICED_AFTER: Duration = Duration::from_secs(15);

/// Returns whether a member is likely to fail again, from the age of its connection and of the second last loss of one.
///
/// Rolling updates never look like that: between two of its own restarts, a member sees each other member restart once.
#[must_use]
pub fn is_flapping(connected_for: Duration, since_second_last_loss: Duration) -> bool {
    connected_for < STABLE_AFTER && since_second_last_loss < FLAPPING_WINDOW
}

/// The cluster as a leaving member sees it.
#[derive(Debug, Clone)]
pub struct Facts {
    /// Its ID.
    pub id: u64,
    /// Whether it is a voter.
    pub is_voter: bool,
    /// The leader that it knows.
    pub leader: Option<u64>,
    /// Its applied index a moment before the requests. A member that keeps up has reached it.
    pub applied_before: u64,
    /// The other voters, and their responses.
    pub voters: Vec<(u64, PeerStatus)>,
    /// The voters whose connection to this member was lost within [`LOSS_NOTICED_AFTER`].
    pub just_lost: Vec<u64>,
    /// The voters that have not responded to any status request for [`LOSS_NOTICED_AFTER`].
    pub long_silent: Vec<u64>,
    /// Its own status, a moment after the responses.
    pub own: MemberStatus,
}

/// The response to the hook.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The member may stop.
    Stop,
    /// The quorum needs the member. These are the voters that it cannot count on, with the reasons.
    Wait(Vec<(u64, &'static str)>),
    /// No other member serves clients with this one's vote, or it cannot tell. The hook lets it stop if that lasts.
    Unknown,
}

/// How much a voter does for the cluster, from least to most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    Down,
    Damaged,
    Healthy,
}

/// Returns the health of a member that should have applied `index`, and the reason if it is not healthy.
fn health(status: &MemberStatus, index: u64) -> (Health, Option<&'static str>) {
    let lags = status.applied.is_some_and(|(applied, _)| index.saturating_sub(applied) > LAG_MAX);
    let down = status.objection(Duty::KeepQuorum).or(lags.then_some("it lacks entries"));
    match (down, status.objection(Duty::Serve)) {
        (Some(_), _) => (Health::Down, down),
        (None, None) => (Health::Healthy, None),
        (None, damage) => (Health::Damaged, damage),
    }
}

impl Facts {
    /// Decides whether the member may stop now.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        if !self.is_voter || self.voters.is_empty() {
            return Verdict::Stop;
        }
        let count = self.voters.len() + 1;
        let quorum = count / 2 + 1;
        let applied = self.voters.iter().filter_map(|(_, status)| status.known()?.applied);
        let (own, _) = health(&self.own, applied.map(|(index, _)| index).max().unwrap_or(0));

        // For a member that runs etcd, or that only the others can reach.
        let plain = MemberStatus::default();
        let (mut serving, mut leaving, mut missing) = (0, 1, Vec::new());
        let mut remaining = Vec::new();
        let own_rank = (own, self.has_sound_network(self.id, &self.own), self.id);
        for (id, response) in &self.voters {
            let status = if self.long_silent.contains(id) && self.is_stable_elsewhere(*id) {
                &plain
            } else if *response != PeerStatus::Unreachable
                && self.own.connected_members.contains(id)
            {
                response.known().unwrap_or(&plain)
            } else {
                missing.push((*id, "it does not respond"));
                continue;
            };
            if status.is_leaving || status.is_stopping {
                leaving += 1;
            } else if status.objection(Duty::Serve).is_none() {
                serving += 1;
            }
            let (other, reason) = health(status, self.applied_before);
            let is_unfit = other == Health::Down || other < own;
            let stops_first =
                status.is_leaving && (other, self.has_sound_network(*id, status), *id) < own_rank;
            if is_unfit || stops_first {
                missing.push((*id, reason.unwrap_or("it stops first")));
            } else {
                remaining.push((*id, status));
            }
        }
        let cut_off = self.cut_off(&remaining);
        missing.extend(cut_off.iter().map(|id| match self.flapping_reports(*id) {
            0 => (*id, "it is not connected to the other members"),
            _ => (*id, "it keeps restarting or disconnecting"),
        }));
        missing.sort_unstable();

        if remaining.len() - cut_off.len() >= quorum || (serving == 0 && leaving >= quorum) {
            Verdict::Stop
        } else if serving == 0 || own == Health::Down || self.leader.is_none() {
            Verdict::Unknown
        } else {
            Verdict::Wait(missing)
        }
    }

    /// Returns the remaining voters that the best leader among them would not reach.
    fn cut_off(&self, remaining: &[(u64, &MemberStatus)]) -> Vec<u64> {
        // etcd does not list its connections.
        let reaches = |from: &MemberStatus, to: &u64| {
            (from.connected_members.is_empty() || from.connected_members.contains(to))
                && !from.flapping_members.contains(to)
        };
        let candidates = remaining.iter().map(|(id, status)| {
            let others =
                remaining.iter().filter(|(to, other)| !(reaches(status, to) && reaches(other, id)));
            (others.map(|(id, _)| *id).collect::<Vec<u64>>(), *id)
        });
        let best = candidates.min_by_key(|(cut_off, id)| {
            (cut_off.len(), self.flapping_reports(*id), Some(*id) != self.leader)
        });
        best.map(|(cut_off, _)| cut_off).unwrap_or_default()
    }

    /// Returns the statuses of the voters that have responded, and this member's own.
    fn statuses(&self) -> impl Iterator<Item = &MemberStatus> {
        self.voters.iter().filter_map(|(_, response)| response.known()).chain([&self.own])
    }

    /// Returns whether another voter has a stable connection to this one.
    fn is_stable_elsewhere(&self, id: u64) -> bool {
        let mut others = self.voters.iter().filter_map(|(_, response)| response.known());
        !self.just_lost.contains(&id) && others.any(|status| status.stable_members.contains(&id))
    }

    /// Returns false if a voter lacks a connection that another one has, or if its connections to several keep failing.
    fn has_sound_network(&self, id: u64, status: &MemberStatus) -> bool {
        let mut voters = self.voters.iter().map(|(id, _)| *id).chain([self.id]);
        let lacks = |other| {
            let is_stable =
                self.own.stable_members.contains(&other) || self.is_stable_elsewhere(other);
            is_stable && !status.connected_members.contains(&other)
        };
        !voters.any(lacks) && self.flapping_reports(id) < 2
    }

    /// Counts the members whose connection to this voter keeps failing.
    fn flapping_reports(&self, id: u64) -> usize {
        self.statuses().filter(|status| status.flapping_members.contains(&id)).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the verdict of one member. Each word describes a voter, whose ID is its position.
    fn verdict(cluster: &str, id: u64) -> Verdict {
        facts(cluster, id).verdict()
    }

    fn facts(cluster: &str, id: u64) -> Facts {
        let words: Vec<(u64, &str)> = (0..).zip(cluster.split(' ')).collect();
        let status = |word: &str| MemberStatus {
            applied: Some((if word.contains("lagging") { 1 } else { 1000 }, 1)),
            is_leaving: word.contains("leaving"),
            is_stopping: word.contains("stopping"),
            is_stalled: word.contains("stalled"),
            is_out_of_space: word.contains("full"),
            is_quarantined: word.contains("damaged"),
            connected_members: words.iter().filter(|w| w.1 != "foreign").map(|w| w.0).collect(),
            // A connection fails at both ends.
            flapping_members: words
                .iter()
                .filter(|w| w.1.contains("flapping") != word.contains("flapping"))
                .map(|w| w.0)
                .collect(),
            ..MemberStatus::default()
        };
        let response = |word: &str| match word {
            "silent" => PeerStatus::Unreachable,
            "etcd" | "foreign" => PeerStatus::Unsupported,
            _ => PeerStatus::Known(status(word)),
        };
        let own = status(words.iter().find(|word| word.0 == id).unwrap().1);
        Facts {
            id,
            is_voter: true,
            leader: Some(1),
            just_lost: Vec::new(),
            long_silent: Vec::new(),
            applied_before: own.applied.unwrap().0,
            voters: words.iter().filter(|w| w.0 != id).map(|w| (w.0, response(w.1))).collect(),
            own,
        }
    }

    fn waits_for(cluster: &str, id: u64) -> Vec<u64> {
        let Verdict::Wait(missing) = verdict(cluster, id) else { panic!("{cluster}: no wait") };
        missing.into_iter().map(|(id, _)| id).collect()
    }

    #[test]
    fn member_stops_if_a_quorum_remains() {
        for cluster in ["leaving", "leaving ok ok", "leaving etcd ok", "leaving silent ok ok ok"] {
            assert_eq!(verdict(cluster, 0), Verdict::Stop, "{cluster}");
        }
        let learner = Facts { is_voter: false, ..facts("leaving silent ok", 0) };
        assert_eq!(learner.verdict(), Verdict::Stop);
    }

    #[test]
    fn member_waits_while_the_quorum_needs_it() {
        for fault in
            ["silent", "foreign", "stalled", "full", "lagging", "damaged", "stopping", "flapping"]
        {
            assert_eq!(waits_for(&format!("{fault} ok leaving"), 2), [0]);
            assert_eq!(waits_for(&format!("{fault} ok silent ok leaving"), 4), [0, 2]);
        }
        // The third member is a learner.
        assert_eq!(verdict("ok leaving", 1), Verdict::Wait(Vec::new()));
        assert_eq!(waits_for("silent ok damaged,leaving", 2), [0]);
    }

    #[test]
    fn member_waits_if_the_others_reach_each_other_only_through_it() {
        let with_cut = |cluster: &str, id: u64| {
            let mut facts = facts(cluster, id);
            let PeerStatus::Known(first) = &mut facts.voters[0].1 else { unreachable!() };
            first.connected_members.retain(|other| *other != 1);
            facts.verdict()
        };
        let waits = Verdict::Wait(vec![(0, "it is not connected to the other members")]);
        assert_eq!(with_cut("ok ok leaving", 2), waits);
        assert_eq!(with_cut("ok ok ok silent leaving", 4), Verdict::Stop);
    }

    #[test]
    fn member_whose_own_network_keeps_failing_stops() {
        assert_eq!(verdict("ok ok flapping,leaving", 2), Verdict::Stop);
        assert_eq!(waits_for("ok flapping leaving", 2), [1], "also if that one leads");
    }

    #[test]
    fn member_that_cannot_reach_another_one_stops_first() {
        // Member 2 has no connection to member 1.
        let cut = |cluster: &str, id: u64| {
            let mut facts = facts(cluster, id);
            let change = |of: u64, status: &mut MemberStatus| {
                status.connected_members.retain(|other| of + other != 3);
                status.stable_members.clone_from(&status.connected_members);
            };
            change(id, &mut facts.own);
            facts.long_silent = vec![3 - id];
            for (other, response) in &mut facts.voters {
                match response {
                    PeerStatus::Known(status) if id + *other != 3 => change(*other, status),
                    PeerStatus::Known(_) | PeerStatus::Unsupported | PeerStatus::Unreachable => {
                        *response = PeerStatus::Unreachable
                    }
                }
            }
            facts.verdict()
        };
        assert_eq!(cut("ok ok leaving", 2), Verdict::Stop);
        assert_eq!(cut("leaving ok leaving", 2), Verdict::Stop);
        assert!(matches!(cut("leaving ok leaving", 0), Verdict::Wait(_)));
        assert_eq!(verdict("leaving ok flapping,leaving", 2), Verdict::Stop);
        assert_eq!(waits_for("leaving ok flapping,leaving", 0), [2]);
    }

    #[test]
    fn member_that_has_just_stopped_does_not_count_through_an_older_status() {
        for (first, just_lost) in [("silent", vec![0]), ("damaged", Vec::new())] {
            let mut facts = Facts { just_lost, ..facts(&format!("{first} ok leaving"), 2) };
            facts.own.connected_members = vec![1, 2];
            let PeerStatus::Known(older) = &mut facts.voters[1].1 else { unreachable!() };
            older.stable_members = vec![0, 2];
            assert_eq!(facts.verdict(), Verdict::Wait(vec![(0, "it does not respond")]));
        }
    }

    #[test]
    fn voter_that_only_this_member_cannot_dial_counts_after_a_while() {
        let mut facts = facts("silent ok leaving", 2);
        facts.own.stable_members = vec![0, 1];
        facts.long_silent = vec![0];
        assert!(matches!(facts.verdict(), Verdict::Wait(_)), "its own connection is no evidence");
        let PeerStatus::Known(witness) = &mut facts.voters[1].1 else { unreachable!() };
        witness.stable_members = vec![0, 2];
        assert_eq!(facts.verdict(), Verdict::Stop);
        facts.long_silent.clear();
        assert!(matches!(facts.verdict(), Verdict::Wait(_)), "it may have just hung");
    }

    #[test]
    fn crash_loop_ends_after_a_minute_without_a_crash() {
        let seconds = Duration::from_secs;
        assert!(is_flapping(seconds(6), seconds(620)));
        assert!(!is_flapping(seconds(60), seconds(620)));
        assert!(!is_flapping(seconds(6), seconds(3600)));
    }

    #[test]
    fn unhealthy_member_stops_before_the_one_that_waits_for_it() {
        for fault in ["stalled", "full", "lagging", "damaged"] {
            let cluster = format!("leaving ok {fault},leaving");
            assert_eq!(waits_for(&cluster, 0), [2]);
            assert_eq!(verdict(&cluster, 2), Verdict::Stop, "{fault}");
        }
        assert_eq!(verdict("damaged ok damaged,leaving", 2), Verdict::Stop);
    }

    #[test]
    fn leaving_members_take_turns() {
        assert_eq!(verdict("leaving leaving ok", 0), Verdict::Stop);
        assert_eq!(waits_for("leaving leaving ok", 1), [0]);
        let cluster = "leaving leaving leaving ok ok";
        assert_eq!([verdict(cluster, 0), verdict(cluster, 1)], [Verdict::Stop, Verdict::Stop]);
        assert_eq!(waits_for(cluster, 2), [0, 1]);
    }

    #[test]
    fn whole_cluster_stops() {
        for first in ["leaving", "stopping", "silent"] {
            for id in [1, 2] {
                assert_eq!(verdict(&format!("{first} leaving leaving"), id), Verdict::Stop);
            }
        }
    }

    #[test]
    fn member_does_not_wait_while_the_service_is_empty() {
        for fault in ["stalled", "full", "damaged"] {
            for id in [1, 2] {
                assert_eq!(verdict(&format!("{fault} leaving leaving"), id), Verdict::Stop);
            }
            assert_eq!(verdict(&format!("silent {fault} leaving"), 2), Verdict::Unknown);
        }
        assert_eq!(waits_for("silent lagging leaving", 2), [0, 1]);
    }

    #[test]
    fn member_does_not_wait_for_a_lost_quorum() {
        // Also after `helm uninstall`, which deletes the members' DNS names while they are still connected.
        assert_eq!(verdict("silent silent leaving", 2), Verdict::Unknown);
        assert_eq!(verdict("silent ok stalled,leaving", 2), Verdict::Unknown);
        let leaderless = Facts { leader: None, ..facts("silent ok leaving", 2) };
        assert_eq!(leaderless.verdict(), Verdict::Unknown);
    }
}
