//! The connection through which a member's responses go to its clients.
//!
//! Usually the connection's task writes them. The worker that has applied a few entries borrows the connection instead, by the rules of
//! [`http2::lending`]. No response may be left without a thread that will write it.

use std::mem;

use http2::lending::Place;

use super::client::Answer;
use super::env::{Actor, Env, Event, Step};
use super::marks::Mark;
use super::node::Live;
use super::plant::PlantedBug;
use crate::violation::broken;

/// A connection. All clients of a member share it, so that its task and the borrowers often meet.
#[derive(Debug)]
pub(super) struct Connection {
    place: Place<()>,
    /// Responses that are not written yet, with their clients and the numbers of the operations.
    ready: Vec<(usize, u64, Answer)>,
    /// Whether a worker collects responses to write them itself.
    is_collecting: bool,
}

impl Connection {
    pub(super) fn new() -> Self {
        Self { place: Place::Idle(()), ready: Vec::new(), is_collecting: false }
    }
}

impl Live {
    /// Completes a call.
    pub(super) fn answer(&mut self, client: usize, number: u64, answer: Answer, env: &mut Env) {
        self.connection.ready.push((client, number, answer));
        if !self.connection.is_collecting {
            self.wake(Actor::Connection, env);
        }
    }

    /// Runs `complete`, and writes the responses of the calls that it has completed.
    pub(super) fn respond_directly(
        &mut self,
        env: &mut Env,
        complete: impl FnOnce(&mut Self, &mut Env) -> Step,
    ) -> Step {
        let before = self.connection.ready.len();
        self.connection.is_collecting = true;
        let completed = complete(self, env);
        self.connection.is_collecting = false;
        if self.connection.ready.len() == before {
            return completed;
        }
        if self.connection.place.take(false).is_some() {
            env.mark(Mark::RespondedDirectly);
            self.write_responses(env);
            self.wake(Actor::Borrower, env);
        } else {
            self.wake(Actor::Connection, env);
        }
        completed
    }

    /// Lets the borrower give the connection back.
    pub(super) fn run_borrower(&mut self, env: &mut Env) -> Step {
        if self.connection.place.put_back(()) == Ok(true) {
            env.mark(Mark::TaskMissedPoll);
            if env.plant != PlantedBug::MissedPollIgnored {
                self.wake(Actor::Connection, env);
            }
        }
        if self.connection.ready.is_empty() || self.awake[Actor::Connection as usize] {
            return Ok(());
        }
        let detail = format!("n{} has {:?}", self.id(), self.connection);
        Ok(broken("every response is written", detail)?)
    }

    /// Polls the connection's task.
    pub(super) fn run_connection(&mut self, env: &mut Env) {
        if self.connection.place.take(true).is_some() {
            self.write_responses(env);
            assert_eq!(self.connection.place.put_back(()), Ok(false));
        }
    }

    /// Sends the responses. Some get lost.
    fn write_responses(&mut self, env: &mut Env) {
        for (client, number, answer) in mem::take(&mut self.connection.ready) {
            if env.is_calm || !env.workload.percent(1) {
                let delay = env.workload.around(1_000);
                env.after(delay, Event::Answer { client, number, answer: Box::new(answer) });
            }
        }
    }
}
