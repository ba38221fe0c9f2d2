//! Detects that the source was restored from a backup.
//!
//! A restored cluster uses revisions again for other changes. A watch that resumes there waits for the next revision of the old
//! history, and silently skips all before it. The cluster id may be the same as before, and the revision may have caught up by the
//! time the mirror reconnects. So [`History`] also keeps the latest put and delete that were mirrored, and looks for them at
//! their revisions.

use bytes::Bytes;
use client::Client;
use proto::etcdserverpb::{RangeRequest, ResponseHeader};
use proto::mvccpb::KeyValue;
use rpc::errors::Error as Etcd;

use super::{Outcome, repeat};
use crate::Failure;

/// The facts about the source that a restore changes.
pub(super) struct History {
    /// A key that the user may read.
    key: Bytes,
    cluster_id: u64,
    /// The highest revision that the source has reported.
    revision: i64,
    last_put: Option<KeyValue>,
    /// Key and revision.
    last_delete: Option<(Bytes, i64)>,
}

impl History {
    /// Starts at the current revision of the source.
    pub(super) async fn start(source: &Client, key: Bytes) -> Result<Self, Failure> {
        let ResponseHeader { cluster_id, revision, .. } = header(source, &key).await?;
        Ok(Self { key, cluster_id, revision, last_put: None, last_delete: None })
    }

    pub(super) fn revision(&self) -> i64 {
        self.revision
    }

    pub(super) fn record_revision(&mut self, revision: i64) {
        self.revision = self.revision.max(revision);
    }

    pub(super) fn record_put(&mut self, kv: &KeyValue) {
        // The delete may have been earlier in the same revision, and then no read sees it.
        self.last_delete.take_if(|(key, revision)| *key == kv.key && *revision == kv.mod_revision);
        if self.last_put.as_ref().is_none_or(|last| last.mod_revision <= kv.mod_revision) {
            self.last_put = Some(kv.clone());
        }
    }

    pub(super) fn record_delete(&mut self, kv: &KeyValue) {
        // The put may have been earlier in the same revision, and then no read sees it.
        self.last_put.take_if(|put| put.key == kv.key && put.mod_revision == kv.mod_revision);
        self.last_delete = Some((kv.key.clone(), kv.mod_revision));
    }

    /// Fails if the source no longer has this history. The reads are linearizable, so a member that lags causes no false alarm.
    pub(super) async fn verify(&self, source: &Client) -> Outcome {
        let now = header(source, &self.key).await?;
        if now.revision < self.revision {
            let (old, new) = (self.revision, now.revision);
            return Err(restored(&format!("its revision went back from {old} to {new}")));
        }
        if now.cluster_id != self.cluster_id {
            return Err(restored("its cluster id has changed"));
        }
        if let Some(put) = &self.last_put {
            expect(source, &put.key, put.mod_revision, Some(put)).await?;
        }
        match &self.last_delete {
            Some((key, revision)) => expect(source, key, *revision, None).await,
            None => Ok(()),
        }
    }
}

/// The error for a source that has another history than the mirrored one.
pub(super) fn restored(evidence: &str) -> Failure {
    Failure::error(format!(
        "the source was restored or replaced ({evidence}): remove the mirrored keys from the destination, and start make-mirror again"
    ))
}

pub(super) fn differs_at(revision: i64) -> Failure {
    restored(&format!("revision {revision} differs from the mirrored one"))
}

async fn header(source: &Client, key: &Bytes) -> Result<ResponseHeader, Failure> {
    let request = RangeRequest { key: key.clone(), count_only: true, ..RangeRequest::default() };
    let found = repeat(async || source.range(request.clone()).await).await;
    Ok(found.map_err(Failure::error)?.header.unwrap_or_default())
}

/// Checks the state of a key at a revision, unless that is compacted.
async fn expect(source: &Client, key: &Bytes, revision: i64, state: Option<&KeyValue>) -> Outcome {
    let request = RangeRequest { key: key.clone(), revision, ..RangeRequest::default() };
    match repeat(async || source.range(request.clone()).await).await {
        Ok(found) if found.kvs.first() == state => Ok(()),
        Ok(_) => Err(differs_at(revision)),
        Err(error) if error.etcd() == Some(Etcd::Compacted) => Ok(()),
        Err(error) if error.etcd() == Some(Etcd::FutureRev) => Err(differs_at(revision)),
        Err(error) => Err(Failure::error(error)),
    }
}
