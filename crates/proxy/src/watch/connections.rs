//! The connections that carry the watch streams to the cluster.
//!
//! Each watch of the cluster has a gRPC stream of its own, so that it cannot delay or break another one. A member may limit the streams
//! of a connection with `--max-concurrent-streams`, and calls beyond the limit wait. So watches take only a quarter of the streams of
//! the proxy's main connections, and the proxy opens more connections for the others.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use client::Client;

/// Maximum number of additional connections to each member. Further streams wait until others have ended.
const ADDITIONAL_MAX: usize = 256;

/// Chooses the client for each stream. The reference count of a client is the number of its streams.
#[derive(Debug)]
pub(super) struct Connections {
    main: Arc<Client>,
    /// Each closes its connections with its last stream.
    additional: Mutex<Vec<Weak<Client>>>,
}

impl Connections {
    pub(super) fn new(main: Client) -> Self {
        Self { main: Arc::new(main), additional: Mutex::default() }
    }

    /// Returns the client for one more stream. Keep the result until the stream has ended.
    pub(super) fn get(&self) -> client::Result<Arc<Client>> {
        let mut additional = self.additional.lock().unwrap_or_else(PoisonError::into_inner);
        additional.retain(|client| client.strong_count() > 0);
        let endpoints = self.main.endpoints();
        let open = additional.iter().filter_map(Weak::upgrade);
        open.for_each(|client| client.set_endpoints(endpoints.clone()));

        let streams_max = self.main.transport().streams_max().unwrap_or(usize::MAX);
        if Arc::strong_count(&self.main) <= streams_max / 4 {
            return Ok(Arc::clone(&self.main));
        }
        let least_used = additional.iter().min_by_key(|client| client.strong_count());
        let usable = least_used.filter(|client| {
            client.strong_count() < streams_max || additional.len() >= ADDITIONAL_MAX
        });
        if let Some(client) = usable.and_then(Weak::upgrade) {
            return Ok(client);
        }
        let client = Arc::new(self.main.with_own_connections()?);
        additional.push(Arc::downgrade(&client));
        Ok(client)
    }
}
