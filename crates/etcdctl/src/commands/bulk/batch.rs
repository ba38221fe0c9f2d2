//! Builds the transactions, and interprets their results.
//!
//! A transaction writes all of its keys if all guards hold, and reads them otherwise. The read shows which keys have changed. Those
//! leave the queue, so each response makes progress however busy other writers are.
//!
//! A transaction with an unknown outcome is sent again. If the first copy was applied, the guards of the second fail, and its read
//! finds the old values in place. A late first copy is harmless, unless all its guards say that a key is absent, which can become true again.
//!
//! Servers do not publish their limits. When one refuses a transaction as too long or too large, the limit here is halved.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use client::Code;
use client::{CompareResult, Condition, Delete, Get, Put};
use proto::etcdserverpb::response_op::Response;
use proto::etcdserverpb::{Compare, RequestOp, TxnRequest, TxnResponse};
use proto::mvccpb::KeyValue;
use rpc::errors::Error as Etcd;

use super::step::{Step, Verdict};
use crate::commands::errors::{is_too_large, may_pass};

/// The default of the server's `--max-txn-ops`.
const TXN_KEYS_MAX: usize = 128;

/// Largest size of a transaction with more than one key. Servers accept 1.5 MiB by default.
const TXN_BYTES_MAX: usize = 1 << 20;

/// Upper bound of the bytes that the encoding adds for a key's guard, write and read.
const STEP_OVERHEAD_BYTES: usize = 64;

/// The steps that are written next.
#[derive(Debug)]
pub(super) struct Batch {
    queue: VecDeque<Queued>,
    keys_max: usize,
    bytes_max: usize,
    /// Results that [`Batch::take_results`] has not returned yet.
    results: Vec<(Verdict, Bytes)>,
    /// The newest revision that the command has written.
    pub(super) last_revision: Option<i64>,
}

#[derive(Debug)]
struct Queued {
    step: Step,
    doubt: Doubt,
}

/// Whether a transaction that failed may have written a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Doubt {
    None,
    /// The transaction has ended, so a read gives the answer.
    Ended,
    /// The transaction may still be applied later.
    InFlight,
}

/// The caller's next action after a failed transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Send,
    SendAfterPause,
    /// Look up [`Batch::leases`] again.
    CheckLeases,
    Stop,
}

/// A response does not match its request.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the server's response does not match the transaction")]
pub(super) struct Mismatch;

impl Batch {
    pub(super) fn new() -> Self {
        Self {
            queue: VecDeque::new(),
            keys_max: TXN_KEYS_MAX,
            bytes_max: TXN_BYTES_MAX,
            results: Vec::new(),
            last_revision: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns true if the queue fills a transaction.
    pub(super) fn is_full(&self) -> bool {
        self.queue.len() >= self.keys_max
            || self.queue.iter().map(Queued::size_bytes).sum::<usize>() >= self.bytes_max
    }

    /// Adds a step that writes. Call it only between a result and the next [`Batch::request`].
    pub(super) fn push(&mut self, step: Step) {
        self.queue.push_back(Queued { step, doubt: Doubt::None });
    }

    pub(super) fn take_results(&mut self) -> Vec<(Verdict, Bytes)> {
        std::mem::take(&mut self.results)
    }

    /// Returns the leases of the queued steps.
    pub(super) fn leases(&self) -> BTreeSet<i64> {
        self.queue.iter().map(|queued| queued.step.lease).filter(|lease| *lease != 0).collect()
    }

    /// Skips the keys of a lease that no longer exists.
    pub(super) fn on_lease_gone(&mut self, lease: i64) {
        self.queue.retain(|Queued { step, .. }| {
            if step.lease == lease {
                self.results.push((Verdict::LeaseGone, step.key.clone()));
            }
            step.lease != lease
        });
    }

    /// Returns the next transaction.
    pub(super) fn request(&self) -> TxnRequest {
        let sent = || self.queue.iter().take(self.length());
        TxnRequest {
            compare: sent().map(Queued::guard).collect(),
            success: sent().map(Queued::write).collect(),
            failure: sent().map(Queued::read).collect(),
        }
    }

    /// Handles the response to [`Batch::request`].
    pub(super) fn on_response(&mut self, response: &TxnResponse) -> Result<(), Mismatch> {
        let length = self.length();
        if response.succeeded {
            let written = self.queue.drain(..length);
            self.results.extend(written.map(|Queued { step, .. }| (step.verdict, step.key)));
            self.last_revision = self.last_revision.max(Some(revision_of(response)));
            return Ok(());
        }
        let before = self.queue.len();
        self.settle(length, response)?;
        if self.queue.len() < before { Ok(()) } else { Err(Mismatch) }
    }

    /// Handles the failure of [`Batch::request`].
    pub(super) fn on_error(&mut self, error: &client::Error) -> Next {
        let length = self.length();
        if error.etcd() == Some(Etcd::TooManyOps) && length > 1 {
            self.keys_max = length / 2;
            return Next::Send;
        }
        if error.etcd() == Some(Etcd::LeaseNotFound) {
            return Next::CheckLeases;
        }
        if is_too_large(error) {
            if length > 1 {
                let sent = self.queue.iter().take(length);
                self.bytes_max = sent.map(Queued::size_bytes).sum::<usize>() / 2;
            } else if let Some(Queued { step, .. }) = self.queue.pop_front() {
                self.results.push((Verdict::TooLarge, step.key));
            }
            return Next::Send;
        }
        for queued in self.queue.iter_mut().take(length) {
            queued.doubt = queued.doubt.max(doubt_after(error));
        }
        if may_pass(error) { Next::SendAfterPause } else { Next::Stop }
    }

    /// Returns the first and last key of the failed transaction, if its guards can hold a second time.
    pub(super) fn unguarded(&self) -> Option<(&Bytes, &Bytes)> {
        let mut sent = self.queue.iter().take(self.length());
        let (first, last) = (sent.clone().next()?, sent.clone().next_back()?);
        sent.all(|queued| queued.step.guard == 0 && queued.doubt == Doubt::InFlight)
            .then_some((&first.step.key, &last.step.key))
    }

    /// Returns a read of the keys that may have been written, if there are any. Use it before [`Batch::stop`].
    pub(super) fn inspection(&self) -> Option<TxnRequest> {
        let success: Vec<_> = self.in_doubt().map(Queued::read).collect();
        (!success.is_empty()).then(|| TxnRequest { success, ..TxnRequest::default() })
    }

    /// Gives up the queue. `inspected` is the response to [`Batch::inspection`], if there was one.
    pub(super) fn stop(&mut self, inspected: Option<&TxnResponse>) {
        let length = self.in_doubt().count();
        let is_inspected = inspected.is_some_and(|response| self.settle(length, response).is_ok());
        for Queued { step, doubt } in self.queue.drain(..) {
            let verdict = match doubt {
                Doubt::None => Verdict::Left,
                Doubt::Ended if is_inspected => Verdict::Left,
                Doubt::Ended | Doubt::InFlight => Verdict::Unknown,
            };
            self.results.push((verdict, step.key));
        }
    }

    /// Transactions take their steps from the front, so those in doubt are there.
    fn in_doubt(&self) -> impl Iterator<Item = &Queued> {
        self.queue.iter().take_while(|queued| queued.doubt != Doubt::None)
    }

    /// Returns the number of steps in the next transaction: at least one, unless the queue is empty.
    fn length(&self) -> usize {
        let mut bytes = 0;
        let fitting = self.queue.iter().take(self.keys_max).take_while(|queued| {
            bytes += queued.size_bytes();
            bytes <= self.bytes_max
        });
        fitting.count().max(1).min(self.queue.len())
    }

    /// Removes those of the first `length` steps whose guard no longer holds. `response` has a read of each.
    fn settle(&mut self, length: usize, response: &TxnResponse) -> Result<(), Mismatch> {
        let mut found = Vec::new();
        for operation in &response.responses {
            let Some(Response::ResponseRange(range)) = &operation.response else {
                return Err(Mismatch);
            };
            found.push(range.kvs.first());
        }
        if found.len() != length {
            return Err(Mismatch);
        }
        let mut found = found.into_iter();
        self.queue.retain(|queued| {
            let Some(now) = found.next() else { return true };
            if now.map_or(0, |now| now.mod_revision) == queued.step.guard {
                return true;
            }
            let verdict = if !queued.is_reverted(now) {
                Verdict::Changed
            } else if queued.doubt == Doubt::None {
                Verdict::Unchanged
            } else {
                // A deleted key does not show when it was deleted.
                let revision = now.map_or(revision_of(response), |now| now.mod_revision);
                self.last_revision = self.last_revision.max(Some(revision));
                queued.step.verdict
            };
            self.results.push((verdict, queued.step.key.clone()));
            false
        });
        Ok(())
    }
}

impl Queued {
    fn size_bytes(&self) -> usize {
        3 * self.step.key.len() + self.step.value.len() + STEP_OVERHEAD_BYTES
    }

    fn guard(&self) -> Compare {
        Condition::mod_revision(&self.step.key, CompareResult::Equal, self.step.guard).into()
    }

    fn write(&self) -> RequestOp {
        let Step { verdict, key, value, lease, .. } = &self.step;
        if *verdict == Verdict::Delete {
            Delete::new(key).into()
        } else {
            Put::new(key, value).lease(*lease).into()
        }
    }

    fn read(&self) -> RequestOp {
        Get::new(&self.step.key).into()
    }

    /// Returns true if the key is in the state that the step would produce.
    fn is_reverted(&self, now: Option<&KeyValue>) -> bool {
        let Step { verdict, value, lease, .. } = &self.step;
        let wanted = (*verdict != Verdict::Delete).then_some((value, *lease));
        now.map(|now| (&now.value, now.lease)) == wanted
    }
}

fn revision_of(response: &TxnResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}

fn doubt_after(error: &client::Error) -> Doubt {
    // etcd applies the transaction that exceeds the quota, and then returns this error.
    if error.etcd() == Some(Etcd::NoSpace) {
        return Doubt::Ended;
    }
    let is_refusal = matches!(
        error.code(),
        Code::InvalidArgument
            | Code::FailedPrecondition
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::ResourceExhausted
            | Code::DataLoss
    );
    if is_refusal { Doubt::None } else { Doubt::InFlight }
}

#[cfg(test)]
mod tests;
