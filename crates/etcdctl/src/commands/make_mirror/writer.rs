//! Writes changes to the destination, in transactions that fit its limits.
//!
//! The destination does not publish its limits. When it rejects a transaction as too long or too large, the limit here is halved
//! for good, and the changes are sent again. A single change is sent without a transaction, which would add a few bytes to a
//! request that the source has only just accepted.

use std::cell::Cell;
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use client::Client;
use gotext::strconv;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use rpc::errors::Error as Etcd;

use super::{Outcome, repeat};
use crate::Failure;
use crate::commands::errors::is_too_large;

/// Largest size of a transaction with more than one change. Servers accept 1.5 MiB by default.
pub(super) const TXN_BYTES_MAX: usize = 1 << 20;

/// Upper bound of the bytes that the encoding adds to the key and value of a change.
const CHANGE_OVERHEAD_BYTES: usize = 16;

/// A change of a key.
pub(super) struct Change {
    pub(super) key: Bytes,
    /// `None` deletes the key.
    pub(super) value: Option<Bytes>,
}

impl Change {
    fn size_bytes(&self) -> usize {
        self.key.len() + self.value.as_ref().map_or(0, Bytes::len) + CHANGE_OVERHEAD_BYTES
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

pub(super) struct Writer {
    destination: Client,
    txn_changes_max: Cell<usize>,
    txn_bytes_max: Cell<usize>,
    /// Number of mirrored changes.
    pub(super) mirrored: Arc<AtomicU64>,
}

impl Writer {
    pub(super) fn new(destination: Client, txn_changes_max: usize) -> Self {
        Self {
            destination,
            txn_changes_max: Cell::new(txn_changes_max),
            txn_bytes_max: Cell::new(TXN_BYTES_MAX),
            mirrored: Arc::default(),
        }
    }

    /// Writes changes in as few transactions as possible.
    pub(super) async fn write(&self, changes: Vec<Change>) -> Outcome {
        let changes = last_of_each_key(changes);
        let mut rest = changes.as_slice();
        while let Some(first) = rest.first() {
            let (batch, later) = rest.split_at(self.batch_length(rest));
            match repeat(async || self.send(batch).await).await {
                Ok(()) => {
                    self.mirrored.fetch_add(batch.len() as u64, Ordering::Relaxed);
                    rest = later;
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
