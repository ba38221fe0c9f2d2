//! How a member renews and expires leases. [`stages::authority`] decides when it may.

use std::mem;
use std::time::Duration;

use lease::{LeaseId, RenewError, Renewal};
use proto::etcdserverpb::internal_raft_request::Request;
use proto::etcdserverpb::{LeaseCheckpoint, LeaseCheckpointRequest, LeaseRevokeRequest};
use raft::{Role, Term};
use raft_driver::Input;
use stages::Authority;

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

    /// Revokes expired leases and proposes checkpoints for the others, as the server does while the member leads.
    pub(super) fn expire(&mut self, env: &mut Env) {
        // A lessor that notices pauses would hide these bugs.
        if !matches!(env.plant, PlantedBug::AuthorityNeverEnds | PlantedBug::DeposedLeaderRevokes) {
            lock(&self.machine().lessor()).tick(self.local(env));
        }
        if self.is_quarantined() {
            return;
        }
        if self.status.role == Role::Leader || env.plant == PlantedBug::DeposedLeaderRevokes {
            let term = self.authority.term;
            let lessor = self.machine().lessor();
            let due = self.authority.due_leases(&mut lock(&lessor), self.local(env));
            for (id, rest) in due.checkpoints {
                env.mark(Mark::LeaseCheckpointed);
                self.propose_checkpoint(term, id, rest, env);
            }
            self.revocations.extend(due.expired.into_iter().map(|id| (term, id)));
        }
        if !env.is_calm && env.leases.percent(env.swarm.revocations_wait_percent) {
            return;
        }
        for (term, LeaseId(id)) in mem::take(&mut self.revocations) {
            let name = env.name();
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
