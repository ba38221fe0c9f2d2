//! Reads of clients. [`stages::read_index`] decides which linearizable reads share a request to raft.

use std::mem;

use proto::etcdserverpb::RangeRequest;
use raft::{LogIndex, Role};
use stages::read_index::{self, Ended};

use super::client::Answer;
use super::env::{Actor, Env, Step};
use super::marks::Mark;
use super::node::Live;
use super::plant::PlantedBug;
use crate::violation::broken;

/// A read in progress.
#[derive(Debug)]
pub(super) struct PendingRead {
    pub(super) client: usize,
    pub(super) number: u64,
    pub(super) request: RangeRequest,
    /// The result must not be older than this. For a linearizable read, it is the newest revision that any client knew when
    /// the read began; for a serializable one, the newest that this client has read in this life of the member.
    pub(super) floor: i64,
    pub(super) arrived_us: u64,
    /// Whether it reads nothing, and only lets the client's held write go on.
    pub(super) releases_write: bool,
}

impl Live {
    pub(super) fn read_linearizable(&mut self, pending: PendingRead, env: &mut Env) -> Step {
        env.mark(Mark::ReadLinearizable);
        if self.status.reads_locally || env.plant == PlantedBug::ReadWithoutRound {
            return self.read_now(pending, env);
        }
        let request = self.reads.join(pending, self.local(env), |_| false);
        self.ask_round(request, env);
        Ok(())
    }

    fn ask_round(&mut self, request: Option<raft_driver::Input>, env: &mut Env) {
        if let Some(request) = request {
            self.push_raft_input(request, env);
        }
        if let Some(deadline) = self.reads.deadline() {
            self.wake_at(Actor::Reads, deadline, env);
        }
    }

    pub(super) fn ask_reads_again(&mut self, env: &mut Env) {
        let request = self.reads.ask_if_due(self.local(env));
        self.ask_round(request, env);
    }

    pub(super) fn confirm_read(&mut self, context: &[u8], index: LogIndex, env: &mut Env) -> Step {
        let Some(context) = read_index::context_number(context) else {
            return Ok(broken("reads", "a read has a strange context".to_owned())?);
        };
        let now = self.local(env);
        let Some(Ended { waiters, next }) = self.reads.confirm(context, now) else {
            return Ok(());
        };
        self.ask_round(next, env);
        for waiter in &waiters {
            env.check_round_trips(self.id(), "read", waiter.arrived_us)?;
        }
        self.confirmed.extend(waiters.into_iter().map(|waiter| (index.0, waiter)));
        self.release_reads(env)
    }

    pub(super) fn tell_reads_of_leader(&mut self, has_leader: bool, env: &mut Env) {
        let has_leader = has_leader && env.plant != PlantedBug::ReadsNotPipelined;
        let request = self.reads.leader_changed(has_leader, self.local(env));
        self.ask_round(request, env);
    }

    /// Answers the confirmed reads whose index is applied.
    pub(super) fn release_reads(&mut self, env: &mut Env) -> Step {
        let applied = self.machine().visible();
        let confirmed = mem::take(&mut self.confirmed);
        let (ready, later): (Vec<_>, Vec<_>) =
            confirmed.into_iter().partition(|(index, _)| *index <= applied);
        self.confirmed = later;
        for (_, pending) in ready {
            if self.status.role != Role::Leader {
                env.mark(Mark::ReadByFollower);
            }
            self.read_now(pending, env)?;
        }
        Ok(())
    }

    /// Answers a read from the applied state, after comparing the result with the model.
    pub(super) fn read_now(&mut self, pending: PendingRead, env: &mut Env) -> Step {
        let PendingRead { client, number, request, floor, releases_write, .. } = pending;
        if releases_write {
            self.release(client, number, env);
            return Ok(());
        }
        let answer = match self.reader.range(&request) {
            Ok(range) => {
                let response = range.into_response()?;
                env.witness.reads(self.id(), &request, &response, floor)?;
                let revision = response.header.as_ref().map_or(0, |header| header.revision);
                if request.revision > 0 {
                    env.mark(Mark::ReadPast);
                }
                if revision < env.witness.floor() {
                    env.mark(Mark::ReadBehind);
                }
                Answer::Read { revision, life: self.life }
            }
            Err(mvcc::Error::Request(mvcc::RequestError::Compacted { requested, compacted })) => {
                if requested >= compacted || compacted > env.witness.model().compacted() {
                    let detail = format!("{requested} is refused, compacted at {compacted}");
                    return Ok(broken("compaction hides older history only", detail)?);
                }
                env.mark(Mark::ReadCompacted);
                Answer::Refused
            }
            Err(mvcc::Error::Request(mvcc::RequestError::FutureRevision {
                requested,
                current,
            })) => {
                if requested <= current {
                    let detail = format!("{requested} is the future of {current}");
                    return Ok(broken("reads equal the model", detail)?);
                }
                Answer::Refused
            }
            Err(mvcc::Error::Storage(error)) if error.is_damage() => Answer::Unavailable,
            Err(error) => return Ok(broken("everything can be read", error.to_string())?),
        };
        self.answer(client, number, answer, env);
        Ok(())
    }
}
