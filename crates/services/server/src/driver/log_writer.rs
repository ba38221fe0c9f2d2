//! The turns of the log writer, on a member that has peers.

use std::collections::VecDeque;
use std::sync::Arc;

use raft::Append;
use raft_driver::Input;
use stages::log::{LogWork, take_responses};
use stages::schedule::{Due, Stage};
use stages::{Environment as _, LogWriter};

use super::environment::MemberEnvironment;
use crate::pipeline::Work;
use crate::pipeline::mailbox::{Receiver, Sender};

/// The log writer, with everything that its turns need.
pub(crate) struct LogDriver {
    pub(crate) log: LogWriter,
    pub(crate) inbox: Receiver<LogWork>,
    pub(crate) node: Sender<Work>,
    pub(crate) env: MemberEnvironment,
    /// Like `persisted`, it is empty between turns.
    pub(crate) batch: VecDeque<LogWork>,
    pub(crate) persisted: Vec<Append>,
}

impl LogDriver {
    /// Writes what has gathered, and sends the responses.
    pub(crate) fn turn(
        &mut self,
        wake_node: impl FnOnce(),
        due: &mut Due,
    ) -> Result<(), wal::Error> {
        let activities = Arc::clone(&self.env.activities);
        self.take_work();
        let busy = activities.wal.begin();
        if self.log.pending_writes() == 0 {
            self.log.write_staged()?;
        }
        self.log.write(false, &mut self.env, &mut self.persisted)?;
        drop(busy);
        let responses = take_responses(&mut self.persisted);
        let is_awaited =
            self.node.send_quietly(self.persisted.drain(..).map(Input::Persisted).map(Work::from));
        if !responses.is_empty() {
            self.env.peers.send(responses);
        }
        if self.log.has_snapshot_work(&self.env) {
            if is_awaited {
                // This worker stays busy with the disk, so another must run the node loop.
                wake_node();
            }
            let _busy = activities.wal.begin();
            self.log.record_snapshot(&mut self.env)?;
        } else if is_awaited {
            due.now(Stage::Node);
        }
        let now = self.env.now();
        if self.log.has_staged() {
            due.staged(now);
        } else if let Some(deadline) = self.log.deadline(now) {
            due.by(Stage::Log, deadline);
        }
        Ok(())
    }

    /// Writes the remaining work, and closes the log.
    pub(crate) fn close(mut self) -> Result<(), wal::Error> {
        self.take_work();
        self.log.write(false, &mut self.env, &mut self.persisted)?;
        self.log.record_snapshot(&mut self.env)?;
        self.log.close()
    }

    fn take_work(&mut self) {
        self.inbox.try_take(&mut self.batch);
        for work in self.batch.drain(..) {
            self.log.push(work);
        }
    }
}
