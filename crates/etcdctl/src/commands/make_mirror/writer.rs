//! Writes changes to the destination, in transactions that fit its limits.
//!
//! The destination does not publish its limits. When it rejects a transaction as too long or too large, the limit here is halved
//! for good, and the changes are sent again.
//!
//! A transaction without a response is sent again, and the original may arrive at any later time. So each has a guard: none of its keys
//! has changed since the destination's last response. A key that was deleted meanwhile passes any guard that it passed before its creation,
//! so the writer looks for such keys, and deletes them again.
//!
//! A guard needs the permission to read, a few bytes, and keys that no other client keeps writing. Otherwise an unknown outcome
//! ends the command, as in etcd.

use std::cell::{Cell, RefCell};
use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use client::{Client, CompareResult, Condition};
use gotext::strconv;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use rpc::errors::Error as Etcd;

use super::{Outcome, repeat};
use crate::Failure;
use crate::commands::errors::{is_too_large, may_pass};

/// Largest size of a transaction with more than one change. Servers accept 1.5 MiB by default.
pub(super) const TXN_BYTES_MAX: usize = 1 << 20;

/// Upper bound of the bytes that the encoding adds to the key and value of a change, with its guard.
const CHANGE_OVERHEAD_BYTES: usize = 40;

/// A guard that fails this often is about a key that another client keeps writing.
const GUARD_FAILURES_MAX: usize = 4;

/// A change of a key.
pub(super) struct Change {
    pub(super) key: Bytes,
    /// `None` deletes the key.
    pub(super) value: Option<Bytes>,
}

impl Change {
    fn size_bytes(&self) -> usize {
        2 * self.key.len() + self.value.as_ref().map_or(0, Bytes::len) + CHANGE_OVERHEAD_BYTES
    }

    fn put(&self) -> Option<PutRequest> {
        let value = self.value.clone()?;
        Some(PutRequest { key: self.key.clone(), value, ..PutRequest::default() })
    }

    fn delete(&self) -> DeleteRangeRequest {
        DeleteRangeRequest { key: self.key.clone(), ..DeleteRangeRequest::default() }
    }

    fn operation(&self) -> RequestOp {
        let delete = || Request::RequestDeleteRange(self.delete());
        RequestOp { request: Some(self.put().map_or_else(delete, Request::RequestPut)) }
    }
}

/// The puts of a key that may still arrive.
#[derive(Default)]
struct LatePuts {
    value_hashes: HashSet<u64>,
    is_deleted: bool,
}

pub(super) struct Writer {
    destination: Client,
    txn_changes_max: Cell<usize>,
    txn_bytes_max: Cell<usize>,
    /// The revision in the destination's last response.
    revision: Cell<i64>,
    may_read: Cell<bool>,
    /// It grows by one transaction in each outage.
    late_puts: RefCell<HashMap<Bytes, LatePuts>>,
    hasher: RandomState,
    /// Number of mirrored changes.
    pub(super) mirrored: Arc<AtomicU64>,
}

impl Writer {
    pub(super) fn new(destination: Client, txn_changes_max: usize) -> Self {
        Self {
            destination,
            txn_changes_max: Cell::new(txn_changes_max),
            txn_bytes_max: Cell::new(TXN_BYTES_MAX),
            revision: Cell::new(0),
            may_read: Cell::new(true),
            late_puts: RefCell::default(),
            hasher: RandomState::new(),
            mirrored: Arc::default(),
        }
    }

    /// Writes changes in as few transactions as possible.
    pub(super) async fn write(&self, changes: Vec<Change>) -> Outcome {
        let changes = last_of_each_key(changes);
        let mut rest = changes.as_slice();
        while let Some(first) = rest.first() {
            let (batch, later) = rest.split_at(self.batch_length(rest));
            match self.send(batch).await {
                Ok(()) => {
                    self.mirrored.fetch_add(batch.len() as u64, Ordering::Relaxed);
                    rest = later;
                    for change in batch {
                        if let Some(late) = self.late_puts.borrow_mut().get_mut(&change.key) {
                            late.is_deleted = change.value.is_none();
                        }
                    }
                }
                Err(error) if batch.len() > 1 && error.etcd() == Some(Etcd::TooManyOps) => {
                    self.txn_changes_max.set(batch.len() / 2);
                }
                Err(error) if batch.len() > 1 && is_too_large(&error) => {
                    self.txn_bytes_max.set(batch.iter().map(Change::size_bytes).sum::<usize>() / 2);
                }
                Err(error) if is_too_large(&error) => {
                    return Err(Failure::error(format!(
                        "key {} is too large for the destination: raise its --max-request-bytes ({error})",
                        strconv::quote(&first.key)
                    )));
                }
                Err(error) => return Err(Failure::error(error)),
            }
        }
        Ok(())
    }

    /// Deletes the keys that a late put has brought back.
    pub(super) async fn remove_late_puts(&self) -> Outcome {
        let deleted = Vec::from_iter(
            self.late_puts
                .borrow()
                .iter()
                .filter(|(_, late)| late.is_deleted && self.may_read.get())
                .map(|(key, _)| key.clone()),
        );
        for key in deleted {
            let found = repeat(async || self.destination.get(key.clone()).await)
                .await
                .map_err(Failure::error)?;
            if found.kvs.iter().any(|kv| {
                self.late_puts.borrow()[&key]
                    .value_hashes
                    .contains(&self.hasher.hash_one(&kv.value))
            }) {
                self.write(vec![Change { key, value: None }]).await?;
            }
        }
        Ok(())
    }

    /// Returns how many changes go into the next request: at least one.
    fn batch_length(&self, changes: &[Change]) -> usize {
        let mut bytes = 0;
        let fitting = changes.iter().take(self.txn_changes_max.get()).take_while(|change| {
            bytes += change.size_bytes();
            bytes <= self.txn_bytes_max.get()
        });
        fitting.count().max(1)
    }

    async fn send(&self, changes: &[Change]) -> client::Result<()> {
        for _ in (0..GUARD_FAILURES_MAX).take_while(|_| self.may_read.get()) {
            match repeat(async || self.send_guarded(changes).await).await {
                Ok(true) => return Ok(()),
                // An earlier attempt or another client has written one of the keys.
                Ok(false) => {}
                Err(error) if error.etcd() == Some(Etcd::PermissionDenied) => {
                    self.may_read.set(false)
                }
                Err(error) if changes.len() == 1 && is_too_large(&error) => break,
                Err(error) => return Err(error),
            }
        }
        repeat(async || self.destination.connected().await).await?;
        self.send_unguarded(changes).await
    }

    /// Returns false if the guard fails.
    async fn send_guarded(&self, changes: &[Change]) -> client::Result<bool> {
        let next = self.revision.get().saturating_add(1);
        let compare = changes
            .iter()
            .map(|change| Condition::mod_revision(&change.key, CompareResult::Less, next).into())
            .collect();
        let success = changes.iter().map(Change::operation).collect();
        let result =
            self.destination.txn(TxnRequest { compare, success, failure: Vec::new() }).await;
        if result.as_ref().is_err_and(may_pass) {
            let mut late_puts = self.late_puts.borrow_mut();
            for put in changes.iter().filter_map(Change::put) {
                // A copy, because the key shares the buffer of a whole response.
                late_puts
                    .entry(Bytes::copy_from_slice(&put.key))
                    .or_default()
                    .value_hashes
                    .insert(self.hasher.hash_one(&put.value));
            }
        }
        let response = result?;
        self.revision.set(response.header.map_or(0, |header| header.revision));
        Ok(response.succeeded)
    }

    /// A single change is sent without a transaction, which would add a few bytes to a request that the source has only just accepted.
    async fn send_unguarded(&self, changes: &[Change]) -> client::Result<()> {
        let [change] = changes else {
            let success = changes.iter().map(Change::operation).collect();
            let request = TxnRequest { success, ..TxnRequest::default() };
            return self.destination.txn(request).await.map(drop);
        };
        match change.put() {
            Some(put) => self.destination.put_with(put).await.map(drop),
            None => self.destination.delete_range(change.delete()).await.map(drop),
        }
    }
}

/// Drops changes that a later one overwrites. A revision can change a key twice, for example by a put and a delete from a key on,
/// but the destination rejects a transaction that names a key twice.
fn last_of_each_key(mut changes: Vec<Change>) -> Vec<Change> {
    let mut seen = HashSet::new();
    changes.reverse();
    changes.retain(|change| seen.insert(change.key.clone()));
    changes.reverse();
    changes
}
