//! Runs in which each of three members is at a site of its own, and nothing fails.
//!
//! Once the cluster has settled, a member must get the read index of each linearizable read within one round trip, however many reads
//! wait. The leader must acknowledge a keep-alive without a round trip of its own, since a follower that forwarded it has spent one.

use super::env::{Env, Step};
use super::marks::Mark;
use crate::violation::broken;

/// The first election and the first entries are over by this time.
const SETTLED_US: u64 = 6_000_000;

/// Allowed beyond the round trip: the interval between two rounds, and the delays of the threads.
const SLACK_US: u64 = 20_000;

impl Env {
    /// Checks how long a read or a keep-alive has waited at a member.
    pub(super) fn check_round_trips(&mut self, id: u64, what: &str, arrived_us: u64) -> Step {
        if !self.swarm.has_sites || self.is_calm || arrived_us < SETTLED_US {
            return Ok(());
        }
        self.mark(Mark::ServedAcrossSites);
        let round_trip_us = if what == "read" { 2 * self.swarm.delay_us.1 } else { 0 };
        let waited_us = self.now_us() - arrived_us;
        if waited_us > round_trip_us + SLACK_US {
            let detail = format!("a {what} waited for {waited_us} us at n{id}");
            return Ok(broken("distant members take one round trip", detail)?);
        }
        Ok(())
    }
}
