//! How a member renews and expires leases. [`stages::authority`] and [`stages::expiry`] make the decisions.

use std::collections::BTreeSet;
use std::mem;
use std::time::Duration;

use lease::{LeaseId, RenewError, Renewal};
use proto::etcdserverpb::internal_raft_request::Request;
use proto::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest};
use raft::{Role, Term};
use raft_driver::Input;
use stages::Authority;
use stages::expiry::{self, Expiry, Leader, Round};

use super::client::{Answer, Op, proposal};
use super::env::{Env, Event, Step};
use super::marks::Mark;
use super::node::Live;
use super::plant::PlantedBug;
use crate::solo::lock;

/// A keep-alive that the lessor has accepted, and that is not acknowledged yet.
#[derive(Debug)]
pub(super) struct PendingRenewal {
    client: usize,
    number: u64,
    id: i64,
    /// The lessor's term.
    term: u64,
    /// When it arrived, on the member's clock and in virtual time.
    arrived: (Duration, u64),
}

/// Longest time between two runs of the expiry loop, which also lets the lessor detect pauses.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

/// Time after which a revocation counts as failed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// The expiry loop, and the rounds that it has begun.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    expiry: Expiry,
    open: Vec<OpenRound>,
}

/// A round keeps the leases whose revocations are not proposed yet.
#[derive(Debug)]
struct OpenRound {
    round: Round,
    /// The revocations that have no result yet, and when they were proposed.
    requests: BTreeSet<u64>,
    proposed: Duration,
}

impl Rounds {
    /// Records the result of a request, and ends the rounds that wait for nothing more.
    pub(super) fn request_ended(&mut self, name: u64, now: Duration) {
        for open in &mut self.open {
            open.requests.remove(&name);
        }
        self.end_finished(now);
    }

    fn end_finished(&mut self, now: Duration) {
        let has_ended = |open: &mut OpenRound| {
            open.round.due.expired.is_empty()
                && (open.requests.is_empty() || now >= open.proposed + REQUEST_TIMEOUT)
        };
        for open in self.open.extract_if(.., has_ended) {
            self.expiry.end_round(open.round, now);
        }
    }
}

impl Live {
    /// Renews a lease, or forwards the request to the leader.
    pub(super) fn renew(
        &mut self,
        client: usize,
        number: u64,
        id: i64,
        is_forwarded: bool,
        env: &mut Env,
    ) -> Step {
        if self.status.role != Role::Leader {
            match env.routes.get(&self.status.leader.0).copied() {
                Some(at) if !is_forwarded => {
                    if let Some(arrives_us) = env.net.fate(env.now_us(), self.id(), at).arrives_us {
                        let op = Box::new(Op::Renew(id, true));
                        env.queue.at(arrives_us, Event::Arrive { client, number, at, op });
                    }
                }
                _ => self.answer(client, number, Answer::Unavailable, env),
            }
            return Ok(());
        }
        env.trace(self.id(), "renew", [id.unsigned_abs(), 0, 0]);
        let now = self.local(env);
        let renewed = lock(&self.machine().lessor()).renew(LeaseId(id), now);
        let answer = match renewed {
            Ok(Renewal::Renewed { term, .. }) => {
                let arrived = (now, env.now_us());
                self.renewals.push(PendingRenewal { client, number, id, term, arrived });
                return self.acknowledge_renewals(env);
            }
            Ok(Renewal::ClearCheckpoint) => {
                // The client tries again.
                self.propose_checkpoint(self.status.term, LeaseId(id), 0, env);
                Answer::Unavailable
            }
            Err(RenewError::NotPrimary) => Answer::Unavailable,
            Err(RenewError::NotFound { .. } | RenewError::Expired { .. }) => Answer::Refused,
        };
        self.answer(client, number, answer, env);
        Ok(())
    }

    pub(super) fn set_authority(&mut self, authority: Authority, env: &mut Env) -> Step {
        self.authority = match env.plant {
            PlantedBug::AuthorityNeverEnds | PlantedBug::DeposedLeaderRevokes => {
                Authority::until(authority.term, Duration::MAX)
            }
            _ => authority,
        };
        self.acknowledge_renewals(env)
    }

    /// Acknowledges the keep-alives that the authority covers, and fails those whose term has ended.
    pub(super) fn acknowledge_renewals(&mut self, env: &mut Env) -> Step {
        for renewal in mem::take(&mut self.renewals) {
            let PendingRenewal { client, number, id, term, arrived: (arrived, arrived_us) } =
                renewal;
            if self.authority.covers(term, arrived) {
                env.mark(Mark::LeaseRenewed);
                env.witness.renewed(self.id(), id, arrived_us, env.queue.now_us())?;
                env.check_round_trips(self.id(), "keep-alive", arrived_us)?;
                self.answer(client, number, Answer::Renewed, env);
            } else if self.status.role == Role::Leader && self.status.term.0 == term {
                self.renewals.push(renewal);
            } else {
                env.mark(Mark::RenewalUnconfirmed);
                self.answer(client, number, Answer::Unavailable, env);
            }
        }
        Ok(())
    }

    /// Proposes a checkpoint with the remaining TTL of a lease, for the next leader.
    fn propose_checkpoint(&mut self, term: Term, id: LeaseId, remaining_ttl: i64, env: &mut Env) {
        let checkpoints = vec![LeaseCheckpoint { id: id.0, remaining_ttl }];
        let request = Request::LeaseCheckpoint(LeaseCheckpointRequest { checkpoints });
        let name = env.name();
        self.push_raft_input(Input::ProposeAsLeader(term, proposal(name, request)), env);
    }

    /// Runs the expiry loop. Returns the time until it must run again.
    pub(super) fn expire(&mut self, env: &mut Env) -> Duration {
        let now = self.local(env);
        // A lessor that notices pauses would hide these bugs.
        if !matches!(env.plant, PlantedBug::AuthorityNeverEnds | PlantedBug::DeposedLeaderRevokes) {
            lock(&self.machine().lessor()).tick(now);
        }
        let leader = Leader {
            term: self.status.term,
            commit: self.status.commit,
            authority: self.authority,
            is_quarantined: self.is_quarantined(),
        };
        let leads =
            self.status.role == Role::Leader || env.plant == PlantedBug::DeposedLeaderRevokes;
        // The voters report no applied index, like those that run etcd.
        let deadline = |rounds: &Rounds| rounds.expiry.deadline(&leader, &[None]).filter(|_| leads);
        if deadline(&self.rounds).is_some_and(|deadline| deadline <= now) {
            self.begin_round(&leader, env);
        }
        if env.is_calm || !env.leases.percent(env.swarm.revocations_wait_percent) {
            let mut open = mem::take(&mut self.rounds.open);
            open.iter_mut().for_each(|open| self.propose_revocations(open, env));
            self.rounds.open = open;
        }
        self.rounds.end_finished(now);
        let wait = deadline(&self.rounds).map(|deadline| deadline.saturating_sub(now));
        wait.unwrap_or(EXPIRY_INTERVAL).clamp(Duration::from_millis(1), EXPIRY_INTERVAL)
    }

    fn begin_round(&mut self, leader: &Leader, env: &mut Env) {
        let (lessor, now) = (self.machine().lessor(), self.local(env));
        let mut round = self.rounds.expiry.begin_round(leader, &lessor, now);
        for (id, rest) in mem::take(&mut round.due.checkpoints) {
            env.mark(Mark::LeaseCheckpointed);
            self.propose_checkpoint(round.term, id, rest, env);
        }
        self.rounds.open.push(OpenRound { round, requests: BTreeSet::new(), proposed: now });
    }

    fn propose_revocations(&mut self, open: &mut OpenRound, env: &mut Env) {
        let (term, now) = (open.round.term, self.local(env));
        for id in mem::take(&mut open.round.due.expired) {
            // This check would hide the bug in most runs.
            if env.plant != PlantedBug::RevokeOutlivesTerm
                && !expiry::is_still_due(id, &mut lock(&self.machine().lessor()), now)
            {
                continue;
            }
            let (name, LeaseId(id)) = (env.name(), id);
            open.requests.insert(name);
            open.proposed = now;
            env.witness.expires(name, id);
            env.trace(self.id(), "expired", [id.unsigned_abs(), name, term.0]);
            let proposal = proposal(name, Request::LeaseRevoke(LeaseRevokeRequest { id }));
            let input = match env.plant {
                PlantedBug::DeposedLeaderRevokes => Input::Propose(proposal),
                PlantedBug::RevokeOutlivesTerm => {
                    Input::ProposeAsLeader(self.status.term, proposal)
                }
                _ => Input::ProposeAsLeader(term, proposal),
            };
            self.push_raft_input(input, env);
        }
    }
}
