//! Measures what clients of the followers see when the leader is killed (SIGKILL) or frozen (SIGSTOP).
//!
//! A put, a transaction or a lease grant begins every few milliseconds, without waiting for the earlier ones, so that the timeout of
//! a single request does not distort the result. No key may be written twice, and no acknowledged one may be missing.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use proto::etcdserverpb as pb;
use tokio::task::JoinSet;

use super::kind::Kind;
use super::members::{Cluster, HEALTHY_TIMEOUT};
use super::setup::Setup;
use crate::api::{Api, Request};

/// The default election timeout.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Promised limit for 99 in 100 deaths of a leader.
pub const LIMIT: Duration = Duration::from_secs(2 * ELECTION_TIMEOUT.as_secs());

/// Much longer than expected, so that slow failovers are measured too.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Interval between two writes.
const WRITE_INTERVAL: Duration = Duration::from_millis(10);

/// Writes that begin before the fault. The last is still in progress then.
const WRITES_BEFORE: usize = 20;

/// How the leader fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Fault {
    /// Its process ends, and its machine refuses connections.
    Kill,
    /// It falls silent, like a machine without power.
    Freeze,
}

/// A failover after the death of a leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Death {
    /// From the fault until a write that began after it has succeeded.
    pub time: Duration,
    /// Whether the election took more than one term: two members became candidates at the same time, and neither got a
    /// majority. With random timeouts and two survivors this happens about once in a hundred elections.
    pub is_split: bool,
    /// Number of writes that ended with an error.
    pub failed: usize,
    /// Duration of the slowest write.
    pub slowest: Duration,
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

    /// How many writes have failed in all failovers.
    pub fn failed(&self) -> usize {
        self.deaths.iter().map(|death| death.failed).sum()
    }

    /// The duration of the slowest write in all failovers.
    pub fn slowest(&self) -> Duration {
        self.deaths.iter().map(|death| death.slowest).max().unwrap_or_default()
    }

    /// How many elections were split.
    pub fn splits(&self) -> usize {
        self.deaths.iter().filter(|death| death.is_split).count()
    }

    /// Fails if a write has failed, or [`LIMIT`] is exceeded. This needs an otherwise idle machine.
    ///
    /// The limit holds for the p99 if there are at least a hundred deaths; with fewer, the p99 would be the longest
    /// time. In any case every election that was not split must keep the limit, and only few may be split.
    pub fn check(&self) -> Result<()> {
        ensure!(self.failed() == 0, "{} writes failed", self.failed());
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

/// Makes the leader fail `rounds` times, and measures each failover.
pub async fn run(setup: &Setup, kinds: &[Kind], fault: Fault, rounds: usize) -> Result<Report> {
    let mut cluster = Cluster::start(setup.members(kinds.to_vec())).await?;
    let mut deaths = Vec::with_capacity(rounds);
    let mut health = cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
    for round in 0..rounds {
        let (leader, term) = (health.leader, health.term);
        let measured = write_through(&mut cluster, leader, fault, round).await;
        let (time, writes) = measured.with_context(|| format!("round {round}"))?;
        match fault {
            Fault::Kill => cluster.start_node(leader)?,
            Fault::Freeze => cluster.resume_node(leader)?,
        }
        // A leader that resumes still has the first attempts in its sockets, so the check comes after that.
        health = cluster.wait_healthy(HEALTHY_TIMEOUT).await?;
        for write in &writes {
            write.check(cluster.nodes()[health.leader].api()).await?;
        }
        deaths.push(Death {
            time,
            is_split: health.term > term + 1,
            failed: writes.iter().filter(|write| !write.is_acknowledged).count(),
            slowest: writes.iter().map(|write| write.ended - write.begun).max().unwrap_or_default(),
        });
    }
    cluster.equal_hashes().await?;
    cluster.stop().await?;
    deaths.sort_unstable();
    Ok(Report { deaths })
}

/// Writes at the followers from before the fault until a later write succeeds. Returns how long that took, and all writes.
async fn write_through(
    cluster: &mut Cluster,
    leader: usize,
    fault: Fault,
    round: usize,
) -> Result<(Duration, Vec<Write>)> {
    let followers = cluster.serving().into_iter().filter(|index| *index != leader);
    let apis: Vec<Api> = followers.map(|index| cluster.nodes()[index].api().clone()).collect();
    ensure!(!apis.is_empty(), "the cluster has no follower");
    let write = |number: usize| Write::send(apis[number % apis.len()].clone(), round, number);
    let mut running = JoinSet::new();
    for number in 0..WRITES_BEFORE {
        tokio::time::sleep(WRITE_INTERVAL).await;
        running.spawn(write(number));
    }
    let before_fault = Instant::now();
    match fault {
        Fault::Kill => cluster.kill_node(leader)?,
        Fault::Freeze => cluster.pause_node(leader)?,
    }
    // A signal takes a moment to stop all threads.
    tokio::time::sleep(WRITE_INTERVAL).await;
    let (after_fault, mut writes) = (Instant::now(), Vec::<Write>::new());
    let recovered = loop {
        if let Some(first) =
            writes.iter().find(|write| write.is_acknowledged && write.begun > after_fault)
        {
            break first.ended;
        }
        ensure!(before_fault.elapsed() < TIMEOUT, "no write accepted in {TIMEOUT:?}");
        running.spawn(write(writes.len() + running.len()));
        tokio::time::sleep(WRITE_INTERVAL).await;
        while let Some(ended) = running.try_join_next() {
            writes.push(ended?);
        }
    };
    writes.extend(running.join_all().await);
    Ok((recovered - before_fault, writes))
}

/// A write that has ended.
struct Write {
    /// `None` for a lease grant.
    key: Option<String>,
    begun: Instant,
    ended: Instant,
    is_acknowledged: bool,
}

impl Write {
    async fn send(api: Api, round: usize, number: usize) -> Self {
        let key = format!("failover/{round}/{number}");
        let put = pb::PutRequest { key: key.clone().into(), ..Default::default() };
        let (request, key) = match number % 3 {
            0 => (Request::Put(put), Some(key)),
            1 => {
                let success =
                    vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }];
                (Request::Txn(pb::TxnRequest { success, ..Default::default() }), Some(key))
            }
            _ => (Request::LeaseGrant(pb::LeaseGrantRequest { ttl: 3600, id: 0 }), None),
        };
        let begun = Instant::now();
        let is_acknowledged = api.call(request).await.is_ok();
        Self { key, begun, ended: Instant::now(), is_acknowledged }
    }

    async fn check(&self, api: &Api) -> Result<()> {
        let Some(key) = &self.key else { return Ok(()) };
        let found =
            api.range(pb::RangeRequest { key: key.clone().into(), ..Default::default() }).await;
        let found = found.map_err(|refusal| anyhow!("read {key}: {refusal:?}"))?;
        let times = found.kvs.first().map_or(0, |kv| kv.version);
        ensure!(
            times == 1 || (times == 0 && !self.is_acknowledged),
            "{key} was written {times} times"
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deaths(ordinary: &[(usize, u64)], split: usize) -> Report {
        let of = |(count, millis): &(usize, u64)| {
            vec![Death { time: Duration::from_millis(*millis), ..Death::default() }; *count]
        };
        let mut deaths: Vec<Death> = ordinary.iter().flat_map(of).collect();
        deaths.extend(vec![
            Death {
                time: Duration::from_millis(2_900),
                is_split: true,
                ..Death::default()
            };
            split
        ]);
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
