//! The raft requests that reach a member without data. They prove that a cluster exists, and that its members find this process at the
//! peer URL.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Wait;

/// A member that has not dialled for this time and two election timeouts has stopped. Members retry several times a second.
const DIALLED_WITHIN: Duration = Duration::from_secs(5);

/// Most dials that are remembered. Any process can send them.
const DIALS_MAX: usize = 256;

/// The IDs in a raft request. Only a request for a stream names both members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dial {
    /// The caller's cluster.
    pub cluster_id: u64,
    /// The caller, and the member that it wants to reach.
    pub stream: Option<(u64, u64)>,
}

/// The recent dials. Times count from the moment when the member began to listen.
#[derive(Debug, Clone)]
pub struct Dials {
    election: Duration,
    latest: BTreeMap<Dial, Duration>,
}

impl Dials {
    /// Creates an empty record for a member with this election timeout.
    #[must_use]
    pub fn new(election: Duration) -> Self {
        Self { election, latest: BTreeMap::new() }
    }

    /// Records a request.
    pub fn record(&mut self, dial: Dial, now: Duration) {
        self.latest.insert(dial, now);
        if self.latest.len() > DIALS_MAX
            && let Some((&oldest, _)) = self.latest.iter().min_by_key(|(_, time)| **time)
        {
            self.latest.remove(&oldest);
        }
    }

    /// Returns the dials of the last few seconds.
    #[must_use]
    pub fn recent(&self, now: Duration) -> Vec<Dial> {
        let limit = DIALLED_WITHIN + 2 * self.election;
        let recent = self.latest.iter().filter(|(_, time)| now.saturating_sub(**time) < limit);
        recent.map(|(dial, _)| *dial).collect()
    }

    /// Makes the last check before a bootstrap.
    pub fn check_none(&self, now: Duration) -> Result<(), Wait> {
        match self.recent(now).first() {
            Some(dial) => Err(Wait::Dialled(ids::ClusterId(dial.cluster_id))),
            None if now < 2 * self.election => Err(Wait::Listening),
            None => Ok(()),
        }
    }
}
