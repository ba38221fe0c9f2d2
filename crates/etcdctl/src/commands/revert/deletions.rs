//! Finds the keys that were deleted after the mistake, by a client or by the end of a lease.
//!
//! A read cannot show them. For example, the mistake deletes a key at revision 10, a client writes it at 11, and deletes it at 12. The key
//! is absent both at 10 and now, like one that no client has touched. So this module reads the events after revision 10.
//!
//! It does that only when the comparison has found an absent key. If the events are compacted or cannot be read, the command fails
//! before its first write. Memory holds the deleted keys, without values.

use std::collections::BTreeSet;

use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::event::EventType;
use rpc::errors::Error as Etcd;

use crate::Failure;
use crate::commands::Outcome;
use crate::commands::bulk::cluster::{Cluster, explain};
use crate::commands::changes::history::History;
use crate::commands::selection::Selection;
use crate::globals::Globals;

pub(super) struct Deletions<'a> {
    cluster: &'a Cluster,
    globals: &'a Globals,
    selection: &'a Selection,
    /// `keys` has the deletions from the mistake up to this revision.
    read_until: i64,
    keys: BTreeSet<Vec<u8>>,
}

impl<'a> Deletions<'a> {
    /// Prepares to find the deletions after the revision `since`.
    pub(super) fn new(
        cluster: &'a Cluster,
        globals: &'a Globals,
        selection: &'a Selection,
        since: i64,
    ) -> Self {
        Self { cluster, globals, selection, read_until: since, keys: BTreeSet::new() }
    }

    /// Returns true if `key` was deleted after the mistake. `now` is the revision at which the key is absent.
    pub(super) async fn contains(&mut self, key: &[u8], now: i64) -> Result<bool, Failure> {
        if self.read_until < now {
            let read = self.read_events().await;
            // A history skips compacted revisions, and a compaction explains a failure best.
            self.refuse_if_compacted().await?;
            read.map_err(|failure| self.unknown(&failure.text.unwrap_or_default()))?;
            self.read_until = now;
        }
        Ok(self.keys.contains(key))
    }

    async fn read_events(&mut self) -> Outcome {
        let selection = self.selection;
        let first = self.read_until + 1;
        // A single watch would need the permission for the keys between the prefixes too.
        for prefix in selection.prefixes() {
            let part = Selection::Prefixes(vec![prefix.to_owned()]);
            let mut history =
                History::open(&self.cluster.client, self.globals, &part, first).await?;
            while let Some(events) = history.next_events().await? {
                for event in &events {
                    if let Some(kv) = &event.kv
                        && event.r#type() == EventType::Delete
                        && selection.contains(&kv.key)
                    {
                        self.keys.insert(kv.key.to_vec());
                    }
                }
            }
        }
        Ok(())
    }

    async fn refuse_if_compacted(&self) -> Outcome {
        let (key, _) = self.selection.ranges().remove(0);
        let revision = self.read_until;
        let count = RangeRequest { key, revision, count_only: true, ..RangeRequest::default() };
        match self.cluster.read(async |client| client.range(count.clone()).await).await {
            Ok(_) => Ok(()),
            Err(error) if error.etcd() == Some(Etcd::Compacted) => Err(Failure::error(format!(
                "revision {revision} has been compacted, so the keys that were deleted after it are unknown; nothing was \
                 changed. Without --keep-changes-after, revert undoes the later changes too: check them with --dry-run"
            ))),
            Err(error) => Err(self.unknown(&explain(&error))),
        }
    }

    fn unknown(&self, reason: &str) -> Failure {
        Failure::error(format!(
            "cannot find the keys that were deleted after revision {}: {reason}; nothing was changed",
            self.read_until
        ))
    }
}
