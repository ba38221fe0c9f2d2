//! The gRPC streams that carry the watches of the cluster.
//!
//! Watches with the same token share a stream, as upstream. A stream for each would use up the member's `--max-concurrent-streams`,
//! and then every call through the proxy would wait.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use client::{Client, Watcher};
use tonic::metadata::{Ascii, MetadataValue};

/// Maximum number of watches on a stream. A resumed stream queues all their create requests before it reads a response.
const WATCHES_MAX: usize = 500;

type Token = Option<MetadataValue<Ascii>>;

/// The open streams. Each ends with its last watch.
#[derive(Debug, Default)]
pub(super) struct Streams {
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    by_token: HashMap<Token, Vec<Weak<Watcher>>>,
    /// Number of tokens at which those without a stream are removed.
    sweep_at: usize,
}

impl Streams {
    /// Returns a stream with room for one more watch. Keep the result as long as that watch: its clones are counted.
    pub(super) fn get(&self, client: &Client, token: &Token) -> Arc<Watcher> {
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        let is_used = |stream: &Weak<Watcher>| stream.strong_count() > 0;
        if table.by_token.len() >= table.sweep_at {
            table.by_token.retain(|_, streams| streams.iter().any(is_used));
            table.sweep_at = 2 * table.by_token.len() + 1;
        }
        let streams = table.by_token.entry(token.clone()).or_default();
        streams.retain(is_used);
        let with_room = streams.iter().filter(|stream| stream.strong_count() < WATCHES_MAX);
        let open = with_room.filter_map(Weak::upgrade).find(|stream| !stream.is_closed());
        open.unwrap_or_else(|| {
            let stream = Arc::new(client.clone().with_token(token.clone()).watcher());
            streams.push(Arc::downgrade(&stream));
            stream
        })
    }
}
