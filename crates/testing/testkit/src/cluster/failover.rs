//! Measures how long a cluster accepts no writes after its leader was killed.
//!
//! The leader is killed (SIGKILL) repeatedly. After each kill, a new write is sent to every survivor every few
//! milliseconds, without waiting for the earlier ones, so that the time-out of a single request does not distort the
//! result.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::kind::Kind;
use super::members::{Cluster, HEALTHY_TIMEOUT};
use super::setup::Setup;

/// The default election timeout.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Promised limit for 99 in 100 deaths of a leader.
pub const LIMIT: Duration = Duration::from_secs(2 * ELECTION_TIMEOUT.as_secs());

/// Much longer than expected, so that slow failovers are measured too.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A failover after the death of a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Death {
    /// From the kill to the first accepted write.
    pub time: Duration,
    /// Whether the election took more than one term: two members became candidates at the same time, and neither got a
    /// majority. With random timeouts and two survivors this happens about once in a hundred elections.
    pub is_split: bool,
}

/// All failovers, the shortest first.
#[derive(Clone, Debug)]
pub struct Report {
    /// The deaths.
    pub deaths: Vec<Death>,
}

impl Report {
    /// The time that `percent` percent of the failovers do not exceed (nearest rank).
    pub fn percentile(&self, percent: usize) -> Duration {
        let rank = (self.deaths.len() * percent).div_ceil(100).max(1);
        self.deaths.get(rank - 1).map(|death| death.time).unwrap_or_default()
    }

    /// How many elections were split.
    pub fn splits(&self) -> usize {
        self.deaths.iter().filter(|death| death.is_split).count()
    }

    /// Fails if [`LIMIT`] is exceeded. This needs an otherwise idle machine.
    ///
    /// The limit holds for the p99 if there are at least a hundred deaths; with fewer, the p99 would be the longest
    /// time. In any case every election that was not split must keep the limit, and only few may be split.
    pub fn check(&self) -> Result<()> {
        if self.deaths.len() >= 100 {
            let p99 = self.percentile(99);
            ensure!(p99 <= LIMIT, "no write accepted for {p99:.2?} (p99); {LIMIT:?} are promised");
        }
        let longest = self.deaths.iter().rfind(|death| !death.is_split);
        let longest = longest.map(|death| death.time).unwrap_or_default();
        ensure!(longest <= LIMIT, "no write accepted for {longest:.2?}; {LIMIT:?} are promised");
        let (splits, most) = (self.splits(), 1 + self.deaths.len() / 15);
        ensure!(splits <= most, "{splits} of {} elections were split", self.deaths.len());
        Ok(())
    }
}

/// Kills the leader `rounds` times and measures each failover.
pub async fn run(setup: &Setup, kinds: &[Kind], rounds: usize) -> Result<Report> {
    let mut cluster = Cluster::start(setup.members(kinds.to_vec())).await?;
    let mut deaths = Vec::with_capacity(rounds);
    let mut health = cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
    for round in 0..rounds {
        let mut survivors = cluster.serving();
        survivors.retain(|index| *index != health.leader);
        let killed = Instant::now();
        cluster.kill_node(health.leader)?;
        cluster
            .wait_writes_accepted(&survivors, TIMEOUT)
            .await
            .with_context(|| format!("round {round}"))?;
        let time = killed.elapsed();
        cluster.start_node(health.leader)?;
        let term = health.term;
        health = cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
        deaths.push(Death { time, is_split: health.term > term + 1 });
    }
    cluster.equal_hashes().await?;
    cluster.stop().await?;
    deaths.sort_unstable();
    Ok(Report { deaths })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deaths(ordinary: &[(usize, u64)], split: usize) -> Report {
        let of = |(count, millis): &(usize, u64)| {
            vec![Death { time: Duration::from_millis(*millis), is_split: false }; *count]
        };
        let mut deaths: Vec<Death> = ordinary.iter().flat_map(of).collect();
        deaths.extend(vec![Death { time: Duration::from_millis(2_900), is_split: true }; split]);
        deaths.sort_unstable();
        Report { deaths }
    }

    #[test]
    fn failover_limit_applies_to_p99_and_to_unsplit_elections() {
        assert!(deaths(&[(24, 1_500), (1, 2_000)], 0).check().is_ok());
        assert!(deaths(&[(24, 1_500), (1, 2_001)], 0).check().is_err(), "one is too long");
        assert!(deaths(&[(23, 1_500)], 2).check().is_ok(), "two that came by chance");
        assert!(deaths(&[(22, 1_500)], 3).check().is_err(), "so many do not come by chance");
        assert!(deaths(&[(99, 1_500)], 1).check().is_ok(), "1 in 100");
        assert!(deaths(&[(98, 1_500)], 2).check().is_err(), "2 in 100 are above the p99");
    }

    #[test]
    fn failover_percentile_is_a_measured_time() {
        let report = deaths(&[(50, 1_000), (49, 1_500)], 1);
        let percentiles = [50, 51, 99, 100].map(|percent| report.percentile(percent).as_millis());
        assert_eq!(percentiles, [1_000, 1_500, 1_500, 2_900]);
    }
}
