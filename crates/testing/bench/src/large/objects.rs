//! The content of a large Kubernetes cluster: as many Events as [`pods`], spread over 200 namespaces.
//!
//! Keys have 55 to 75 bytes, and are created in random order. Values come from a small pool, so that the load generator is fast.

use bytes::Bytes;
use proto::etcdserverpb::PutRequest;
use testkit::random::Random;

use crate::pods;

const POOL_VALUES: u64 = 1024;
const EVENT_BYTES: usize = 600;

/// Creates the requests for any number of objects.
pub(super) struct Objects {
    pool: Vec<Bytes>,
}

impl Objects {
    pub(super) fn new() -> Self {
        Self { pool: (0..POOL_VALUES).map(|number| pods::put(number).value).collect() }
    }

    /// Returns the request that stores the object with this number.
    pub(super) fn put(&self, number: usize) -> PutRequest {
        let mut random = Random::new(number as u64);
        let (deployment, id) = (random.below(5000), random.number());
        let pod = format!(
            "team-{}/service-{deployment}-{:08x}-{number:07x}",
            deployment % 200,
            deployment * 858_001
        );
        let value = &self.pool[random.index(self.pool.len())];
        let (key, value) = match random.one_in(2) {
            true => (format!("/registry/pods/{pod}"), value.clone()),
            false => (format!("/registry/events/{pod}.{id:016x}"), value.slice(..EVENT_BYTES)),
        };
        PutRequest { key: key.into(), value, ..Default::default() }
    }
}
