//! The resources, value sizes and request counts of the load phase of `tests/benchmarks/control-plane/run`, with Kubernetes 1.34.
//!
//! That benchmark prints the counts, and the sizes of the stored objects. The sizes of their earlier versions, and the number of
//! conflicts, are from a member's WAL.

use Operation::{
    Conflict, ConsistentRead, Create, Delete, Get, GrantLease, List, ListKeys, Update,
};
use Stored::{PerNode, Total};

/// The kind of a request to etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Create,
    Update,
    Delete,
    /// A write whose comparison fails, so that it returns the current object.
    Conflict,
    Get,
    /// Reads a page of one namespace.
    List,
    /// Estimates the size of a resource that has no watch cache.
    ListKeys,
    /// A consistent read from the watch cache: gets the current revision, and requests progress.
    ConsistentRead,
    /// Replaces the lease for later writes.
    GrantLease,
}

/// The number of objects at the start. It is that of the real cluster halfway through its load.
#[derive(Clone, Copy)]
pub(super) enum Stored {
    PerNode(usize),
    Total(usize),
}

/// How the cluster uses a resource.
pub(super) struct Profile {
    pub(super) name: &'static str,
    pub(super) stored: Stored,
    /// Successive writes cycle through these sizes.
    pub(super) value_bytes: &'static [usize],
    /// Requests go to this many recent objects in turn: a rollout changes the objects that it has just created.
    pub(super) active: usize,
    pub(super) requests: &'static [(Operation, u32)],
}

const ALL: usize = usize::MAX;

/// The position of the nodes' Lease objects in [`PROFILES`].
const LEASES: usize = 0;

/// The only resource that has no watch cache, and whose keys have a lease.
pub(super) const EVENTS: &str = "events";

pub(super) const PROFILES: &[Profile] = &[
    Profile { name: "leases", stored: PerNode(1), value_bytes: &[325], active: ALL, requests: &[] },
    Profile {
        name: EVENTS,
        stored: Total(4100),
        value_bytes: &[590, 600, 645],
        active: 20,
        requests: &[
            (Create, 8217),
            (Update, 1114),
            (Get, 1114),
            (List, 45),
            (ListKeys, 5),
            (GrantLease, 29),
        ],
    },
    Profile {
        name: "pods",
        stored: PerNode(10),
        value_bytes: &[4250, 4300, 5450, 5480],
        active: 20,
        requests: &[
            (Create, 2200),
            (Update, 7200),
            (Delete, 200),
            (Conflict, 137),
            (Get, 430),
            (ConsistentRead, 24),
        ],
    },
    Profile {
        name: "endpointslices",
        stored: Total(50),
        value_bytes: &[1100, 2400, 3700],
        active: 2,
        requests: &[(Create, 100), (Update, 1282)],
    },
    // With their Endpoints.
    Profile {
        name: "services",
        stored: Total(100),
        value_bytes: &[750, 1750, 2800],
        active: 2,
        requests: &[(Create, 200), (Update, 1255)],
    },
    Profile {
        name: "replicasets",
        stored: Total(50),
        value_bytes: &[4790],
        active: 2,
        requests: &[(Create, 110), (Update, 1174), (Conflict, 35), (Get, 449)],
    },
    Profile {
        name: "deployments",
        stored: Total(50),
        value_bytes: &[4950],
        active: 2,
        requests: &[(Create, 100), (Update, 1098), (Get, 188)],
    },
    Profile {
        name: "custom-resources",
        stored: Total(100),
        value_bytes: &[3615, 4270, 4270],
        active: ALL,
        requests: &[(Create, 200), (Update, 329)],
    },
    Profile {
        name: "secrets",
        stored: Total(50),
        value_bytes: &[5460],
        active: ALL,
        requests: &[(Create, 100), (Get, 356), (ConsistentRead, 22)],
    },
    // Secrets too, but they are never read.
    Profile {
        name: "helm-releases",
        stored: Total(50),
        value_bytes: &[20_300, 200_300, 20_300, 40_300, 60_300],
        active: ALL,
        requests: &[(Create, 110)],
    },
    Profile {
        name: "minions",
        stored: PerNode(1),
        value_bytes: &[6460],
        active: ALL,
        requests: &[(Update, 165)],
    },
    Profile {
        name: "configmaps",
        stored: Total(50),
        value_bytes: &[4216],
        active: ALL,
        requests: &[(Create, 100)],
    },
    Profile {
        name: "ipaddresses",
        stored: Total(50),
        value_bytes: &[530],
        active: ALL,
        requests: &[(Create, 100)],
    },
    Profile { name: "limitranges", requests: &[(ConsistentRead, 46)], ..UNUSED },
];

/// Most resources only have a watcher.
pub(super) const UNUSED: Profile =
    Profile { name: "unused", stored: Total(0), value_bytes: &[], active: ALL, requests: &[] };

/// The number of resources, with the unused ones.
pub(super) const RESOURCES: usize = 63;

const HEARTBEATS_PER_NODE_AND_SECOND: f64 = 0.1;
/// The rate of the real cluster.
const REQUESTS_PER_NODE_AND_SECOND: f64 = 1.9;
/// The fractional parts of the multiples of the golden ratio are spread evenly, so even a short run has the right mix.
const STRIDE: f64 = 0.618_033_988_749_895;

/// The sequence of operations. Each node sends a heartbeat every ten seconds, and [`PROFILES`] shares the rest of the rate.
///
/// With 500 nodes and 100 requests a second, half of the requests are heartbeats.
pub(super) struct Mix {
    /// The position of a resource in [`PROFILES`], an operation, and its share of all requests.
    shares: Vec<(usize, Operation, f64)>,
}

impl Mix {
    /// A closed loop has no rate, and gets the mix of the real cluster.
    pub(super) fn new(nodes: usize, rate: Option<f64>) -> Self {
        let rate_per_node = rate.map_or(REQUESTS_PER_NODE_AND_SECOND, |rate| rate / nodes as f64);
        let rest = (1.0 - HEARTBEATS_PER_NODE_AND_SECOND / rate_per_node).max(0.0);
        let requests = PROFILES.iter().flat_map(|profile| profile.requests);
        let total: u32 = requests.map(|(_, count)| count).sum();
        let mut shares = Vec::new();
        for (resource, profile) in PROFILES.iter().enumerate() {
            for &(operation, count) in profile.requests {
                shares.push((resource, operation, rest * f64::from(count) / f64::from(total)));
            }
        }
        Self { shares }
    }

    /// Returns the resource and the operation of the request with this number.
    pub(super) fn request(&self, number: usize) -> (usize, Operation) {
        let mut place = (number as f64 * STRIDE).fract();
        for &(resource, operation, share) in &self.shares {
            if place < share {
                return (resource, operation);
            }
            place -= share;
        }
        (LEASES, Update)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(mix: &Mix, requests: usize, name: &str, operation: Operation) -> usize {
        let resource = PROFILES.iter().position(|profile| profile.name == name).unwrap();
        (0..requests).filter(|&number| mix.request(number) == (resource, operation)).count()
    }

    #[test]
    fn each_node_sends_a_heartbeat_in_ten_seconds_at_any_rate() {
        for (nodes, rate) in [(100, 10), (100, 190), (500, 100), (5000, 1000)] {
            let mix = Mix::new(nodes, Some(rate as f64));
            let heartbeats = count(&mix, 10 * rate, "leases", Update);
            assert!(heartbeats.abs_diff(nodes) <= 3, "{heartbeats} heartbeats of {nodes} nodes");
        }
    }

    #[test]
    fn run_of_two_seconds_has_the_real_mix() {
        // Of the real requests, 27 % create an event, and 24 % update a pod.
        let mix = Mix::new(100, Some(190.0));
        assert!(count(&mix, 380, EVENTS, Create).abs_diff(103) <= 5);
        assert!(count(&mix, 380, "pods", Update).abs_diff(91) <= 5);
    }
}
