//! The connections that carry the watch streams to the cluster.
//!
//! Each watch of the cluster has a gRPC stream of its own, so that it cannot delay or break another one. A member may limit the streams
//! of a connection with `--max-concurrent-streams`, and calls beyond the limit wait. So watches take only a quarter of the streams of
//! the proxy's main connections, and the proxy opens more connections for the others.

use std::sync::{Arc, OnceLock, Weak};

use client::Client;
use inbound::descriptors::{self, Permit, Reserve};
use locks::Mutex;

/// The additional connections take at most this fraction of the file descriptors. Further streams wait until others have ended.
const DESCRIPTORS_DIVISOR: usize = 8;

/// A client with a connection to each member.
#[derive(Debug)]
pub(super) struct StreamClient {
    pub(super) client: Client,
    _descriptors: Vec<Permit>,
}

/// Chooses the client for each stream. The reference count of a client is the number of its streams.
#[derive(Debug)]
pub(super) struct Connections {
    main: Arc<StreamClient>,
    /// Each closes its connections with its last stream.
    additional: Mutex<Vec<Weak<StreamClient>>>,
    /// Made on first use, since most members have no limit.
    reserve: OnceLock<Reserve>,
}

impl Connections {
    pub(super) fn new(main: Client) -> Self {
        let main = Arc::new(StreamClient { client: main, _descriptors: Vec::new() });
        Self { main, additional: Mutex::default(), reserve: OnceLock::new() }
    }

    /// Returns the client for one more stream. Keep the result until the stream has ended.
    pub(super) fn get(&self) -> client::Result<Arc<StreamClient>> {
        let mut additional = self.additional.lock();
        additional.retain(|client| client.strong_count() > 0);
        let endpoints = self.main.client.endpoints();
        let open = additional.iter().filter_map(Weak::upgrade);
        open.for_each(|upstream| upstream.client.set_endpoints(endpoints.clone()));

        let streams_max = self.main.client.transport().streams_max().unwrap_or(usize::MAX);
        if Arc::strong_count(&self.main) <= streams_max / 4 {
            return Ok(Arc::clone(&self.main));
        }
        let least_used = additional.iter().min_by_key(|client| client.strong_count());
        let least_used = least_used.and_then(Weak::upgrade);
        if let Some(upstream) = least_used.as_ref().filter(|u| Arc::strong_count(u) <= streams_max)
        {
            return Ok(Arc::clone(upstream));
        }
        let reserve = self.reserve.get_or_init(|| {
            Reserve::new(
                u16::try_from(descriptors::limit() / DESCRIPTORS_DIVISOR).unwrap_or(u16::MAX),
            )
        });
        let permits: Option<Vec<_>> = endpoints.iter().map(|_| reserve.try_take()).collect();
        let Some(permits) = permits else {
            return Ok(least_used.unwrap_or_else(|| Arc::clone(&self.main)));
        };
        let client = self.main.client.with_own_connections()?;
        let upstream = Arc::new(StreamClient { client, _descriptors: permits });
        additional.push(Arc::downgrade(&upstream));
        Ok(upstream)
    }
}
