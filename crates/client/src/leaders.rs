//! Follows the leaders of an election.
//!
//! It lists the candidates once, and then follows their changes with one watch. So it sees even a leader that resigns at once. Only
//! after a compaction does it skip to the current state.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use proto::etcdserverpb::{RangeResponse, ResponseHeader};
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

use crate::concurrency::{OUTAGE_PAUSE, keys_below, revision_of};
use crate::{Client, EtcdError, Result, Watch, prefix_end};

impl Client {
    /// Returns a handle that follows the leaders of an election.
    pub fn leaders(&self, name: &[u8]) -> Leaders {
        Leaders {
            client: self.clone(),
            prefix: [name, b"/"].concat().into(),
            candidates: BTreeMap::new(),
            revision: None,
            watch: None,
            last: None,
            found: VecDeque::new(),
        }
    }
}

/// Follows the leaders of an election, and the values that they proclaim.
#[derive(Debug)]
pub struct Leaders {
    client: Client,
    /// Prefix of the candidates' keys.
    prefix: Bytes,
    candidates: BTreeMap<Bytes, KeyValue>,
    /// The revision of `candidates`; `None` if they have to be listed.
    revision: Option<i64>,
    watch: Option<Watch>,
    /// Key and mod revision of the last value that was found.
    last: Option<(Bytes, i64)>,
    /// Values that the caller has not got yet.
    found: VecDeque<RangeResponse>,
}

impl Leaders {
    /// Returns the leader's key with its value, then every value that it proclaims, then the next leader's. Cancel-safe.
    pub async fn next(&mut self) -> Result<RangeResponse> {
        loop {
            if let Some(found) = self.found.pop_front() {
                return Ok(found);
            }
            let Some(revision) = self.revision else {
                self.list().await?;
                continue;
            };
            let Some(watch) = &mut self.watch else {
                self.watch = Some(
                    self.client
                        .watch_range(self.prefix.clone(), prefix_end(&self.prefix), revision + 1)
                        .await?,
                );
                continue;
            };
            match watch.next().await {
                Some(Ok(response)) => self.apply(&response.events, response.header),
                Some(Err(error))
                    if matches!(
                        error.etcd(),
                        Some(EtcdError::Compacted | EtcdError::FutureRev)
                    ) =>
                {
                    self.revision = None
                }
                Some(Err(error)) if error.is_resumable() => tokio::time::sleep(OUTAGE_PAUSE).await,
                Some(Err(error)) => return Err(error),
                None => {
                    // The outage may have ended with a restore.
                    let listed = self.client.repeated_range(&keys_below(&self.prefix)).await?;
                    if revision_of(listed.header) < revision {
                        self.replace_candidates(listed);
                    }
                    self.watch = None;
                }
            }
        }
    }

    async fn list(&mut self) -> Result<()> {
        let request = keys_below(&self.prefix);
        // As for a watch, the timeout applies only until something was read.
        let listed = match self.watch {
            None => self.client.range(request).await?,
            Some(_) => self.client.repeated_range(&request).await?,
        };
        self.replace_candidates(listed);
        Ok(())
    }

    fn replace_candidates(&mut self, listed: RangeResponse) {
        self.candidates = listed.kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect();
        self.revision = Some(revision_of(listed.header));
        self.note_leader(listed.header);
    }

    fn apply(&mut self, events: &[Event], header: Option<ResponseHeader>) {
        let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
        for events in events.chunk_by(|a, b| revision(a) == revision(b)) {
            for event in events {
                let Some(kv) = event.kv.clone() else { continue };
                self.revision = Some(kv.mod_revision);
                match event.r#type() {
                    EventType::Put => self.candidates.insert(kv.key.clone(), kv),
                    EventType::Delete => self.candidates.remove(&kv.key),
                };
            }
            self.note_leader(header);
        }
    }

    fn note_leader(&mut self, header: Option<ResponseHeader>) {
        let Some(leader) = self.candidates.values().min_by_key(|kv| kv.create_revision) else {
            return;
        };
        let value = Some((leader.key.clone(), leader.mod_revision));
        if value != self.last {
            self.last = value;
            let count = i64::try_from(self.candidates.len()).unwrap_or(i64::MAX);
            self.found.push_back(RangeResponse {
                header,
                kvs: vec![leader.clone()],
                more: count > 1,
                count,
            });
        }
    }
}
