//! The steps of `bench large`, on one cluster.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb::{self as pb, request_op::Request as Op};
use rustix::fs::{Advice, fadvise};
use testkit::cluster::{Cluster, Config, Kind, Node};
use tokio::time::{sleep, timeout};

use super::objects::Objects;
use super::{Arguments, POLL_INTERVAL, STEP_TIMEOUT, Step, for_each, leases};
use crate::access::Access;
use crate::background::Background;
use crate::dataset::Dataset;
use crate::degraded::endpoint;
use crate::grpc::{self, Connection, Incoming, Outgoing, frame, frame_watch};
use crate::process::{self, PeakMemory, Processes};
use crate::report::{Column, duration, time};
use crate::steady_puts::{Put, call_until, longest_pause, p99};

const FILE_BYTES_PER_KEY: usize = 3000;
/// The fill updates one in this many objects.
const UPDATED_ONE_IN: usize = 50;
/// etcd keeps thousands of entries in memory, so they must be small.
const KEYS_PER_TXN: usize = 16;
const FILL_CALLERS: usize = 32;
const WORKING_SET_KEYS: usize = 10_000;
const JOIN_RATE_FACTOR: f64 = 5.0;
const RESTART_WAIT_MIN: Duration = Duration::from_secs(60);

/// A cluster under test.
pub(super) struct Run<'a> {
    arguments: &'a Arguments,
    figures: &'a mut Column,
    kind: Kind,
    cluster: Cluster,
    /// The member that gets all requests. It leads, unless the load causes an election.
    leader: usize,
    connection: Connection,
    watches: Vec<(Outgoing, Incoming)>,
    memory: PeakMemory,
    /// The requests for the working set.
    puts: Vec<Bytes>,
    gets: Vec<Bytes>,
    failed_calls: usize,
}

impl<'a> Run<'a> {
    pub(super) async fn start(
        folder: &Path,
        kind: Kind,
        arguments: &'a Arguments,
        figures: &'a mut Column,
    ) -> Result<Self> {
        let mut cluster = Cluster::start(Config {
            kinds: vec![kind.clone(); arguments.members.into()],
            flags: arguments.member_flags(&[]),
            folder: folder.to_owned(),
            is_proxied: false,
            has_disks: false,
        })
        .await?;
        let leader = cluster.wait_healthy(STEP_TIMEOUT).await?.leader;
        Ok(Self {
            connection: connect(&cluster.nodes()[leader]).await?,
            memory: PeakMemory::start(pids(&cluster)),
            watches: Vec::new(),
            puts: Vec::new(),
            gets: Vec::new(),
            failed_calls: 0,
            arguments,
            figures,
            kind,
            cluster,
            leader,
        })
    }

    pub(super) async fn fill(&mut self) -> Result<()> {
        let (begun, objects) = (Instant::now(), Rc::new(Objects::new()));
        let file_bytes = usize::from(self.arguments.data_mb) * 1_000_000;
        let keys = (file_bytes / FILE_BYTES_PER_KEY).next_multiple_of(KEYS_PER_TXN);
        store(&self.connection, &objects, keys, 1).await?;
        let updated = (keys / UPDATED_ONE_IN / KEYS_PER_TXN).max(1) * KEYS_PER_TXN;
        let mut revisions = keys;
        while usize::try_from(status(&self.connection).await?.db_size)? < file_bytes {
            store(&self.connection, &objects, updated, keys / updated).await?;
            revisions += updated;
        }
        for number in (0..keys).step_by(keys.div_ceil(WORKING_SET_KEYS)) {
            let put = objects.put(number);
            self.gets.push(frame(&pb::RangeRequest { key: put.key.clone(), ..Default::default() }));
            self.puts.push(frame(&put));
        }
        self.figures.add("keys / revisions", format!("{keys} / {revisions}"));
        self.figures.add("fill", duration(begun.elapsed()));
        self.record_size("database").await?;
        self.open_watches().await
    }

    pub(super) async fn step(&mut self, step: Step) -> Result<()> {
        let (connection, rate) = (self.connection.clone(), self.arguments.rate);
        match step {
            Step::Requests => {
                for get in &self.gets {
                    connection.unary(&connection.method(grpc::RANGE), get.clone()).await?;
                }
                self.quiet("get", grpc::RANGE, rate).await?;
                self.quiet("put", grpc::PUT, rate).await
            }
            Step::Leases => {
                let count = self.arguments.leases;
                self.beside_puts("leases expire", rate, async |_| {
                    leases::expire(&connection, count).await
                })
                .await
            }
            Step::Compaction => {
                let request = pb::CompactionRequest {
                    revision: revision(&connection).await?,
                    physical: true,
                };
                let compact =
                    timed(connection.call::<pb::CompactionResponse>(grpc::COMPACT, &request));
                self.beside_puts("compaction", rate, async |_| compact.await).await?;
                self.quiet("put after the compaction", grpc::PUT, rate).await
            }
            Step::Backup => {
                let download = timed(async {
                    let call = connection
                        .send(&connection.method(grpc::SNAPSHOT), frame(&pb::SnapshotRequest {}))
                        .await?;
                    Ok(call.response().await?.finish().await?)
                });
                self.beside_puts("backup", rate, async |_| download.await).await
            }
            Step::Defrag => {
                let pid = self.node().pid().context("the leader has exited")?;
                let defragment = timed(async {
                    connection
                        .call::<pb::DefragmentResponse>(grpc::DEFRAGMENT, &pb::DefragmentRequest {})
                        .await?;
                    while process::has_deleted_database(pid)? {
                        sleep(POLL_INTERVAL).await;
                    }
                    Ok(())
                });
                self.beside_puts("defragmentation", rate, async |_| defragment.await).await?;
                self.record_size("database after the defragmentation").await
            }
            Step::Scrub => self.scrub().await,
            Step::Restart => {
                let uncached = self.restart(&[], true).await?;
                self.figures.add("restart until ready, uncached", duration(uncached));
                let took = self.cached_restart("restart").await?;
                let Some(other) = &self.arguments.restart_with else { return Ok(()) };
                let own = std::mem::replace(&mut self.kind, Kind::parse(other)?);
                let (name, limit) =
                    (format!("restart of {other}"), (took * 10).max(RESTART_WAIT_MIN));
                if let Ok(result) = timeout(limit, self.cached_restart(&name)).await {
                    result?;
                } else {
                    self.figures.add(&name, format!("not ready after {}", duration(limit)));
                    self.cluster.kill_node(self.leader)?;
                }
                self.kind = own;
                self.restart(&[], false).await.map(drop)
            }
            Step::NewMember => self.add_learner().await,
        }
    }

    /// Shows as progress in which step the memory has reached its peak.
    pub(super) fn show_peak_memory(&self) {
        eprintln!("{}: peak memory so far: {:.0} MiB", self.figures.name, self.memory.peak_mib());
    }

    pub(super) fn finish(self) {
        self.figures.add("failed requests", self.failed_calls.to_string());
        self.figures
            .add("peak anonymous memory of a member", format!("{:.0} MiB", self.memory.peak_mib()));
    }

    fn node(&self) -> &Node {
        &self.cluster.nodes()[self.leader]
    }

    /// Samples the current processes, except that of `--restart-with`.
    fn follow_memory(&self) {
        let own = self.cluster.nodes().iter().filter(|node| node.kind.label == self.figures.name);
        self.memory.set_pids(own.filter_map(Node::pid).collect());
    }

    fn database(&self) -> PathBuf {
        self.node().data_dir().join("member/snap/db")
    }

    async fn record_size(&mut self, name: &str) -> Result<()> {
        let bytes = status(&self.connection).await?.db_size;
        self.figures.add(name, format!("{} MB", bytes / 1_000_000));
        Ok(())
    }

    async fn open_watches(&mut self) -> Result<()> {
        self.watches.clear();
        let create = frame_watch(Dataset::new("watched", 1, 1).watch());
        for node in self.cluster.nodes().iter().cycle().take(self.arguments.connections) {
            let connection = connect(node).await?;
            let mut stream =
                connection.stream(&connection.method(grpc::WATCH), create.clone()).await?;
            stream.1.next().await?.context("a watch stream has ended")?;
            self.watches.push(stream);
        }
        Ok(())
    }

    /// Starts puts or gets of the working set, and lets them warm up.
    async fn start_calls(&self, method: &'static str, rate: f64) -> Background<Vec<Put>> {
        let requests = if method == grpc::PUT { self.puts.clone() } else { self.gets.clone() };
        let request = move |number: usize| requests[number % requests.len()].clone();
        let endpoint = endpoint(self.node());
        let calls = Background::spawn(async move |stop| {
            call_until(&endpoint, method, request, rate, stop).await
        });
        sleep(self.arguments.seconds / 10).await;
        calls
    }

    async fn finish_calls(&mut self, calls: Background<Vec<Put>>) -> Result<Vec<Put>> {
        let calls = calls.finish().await?;
        self.failed_calls += calls.iter().filter(|call| !call.is_ok).count();
        Ok(calls)
    }

    /// Measures requests without background work. The CPU time is that of all members.
    async fn quiet(&mut self, name: &str, method: &'static str, rate: f64) -> Result<()> {
        let (calls, members) =
            (self.start_calls(method, rate).await, Processes::new(&pids(&self.cluster)));
        let (before, begun) = (members.sample()?, Instant::now());
        sleep(self.arguments.seconds).await;
        let (after, window) = (members.sample()?, begun..Instant::now());
        let calls = self.finish_calls(calls).await?;
        let count = calls.iter().filter(|call| window.contains(&call.ended)).count().max(1);
        let cpu_micros = (after.cpu_seconds - before.cpu_seconds) * 1e6 / count as f64;
        self.figures.add(
            &format!("{name}: CPU time / p99"),
            format!("{} / {}", time(cpu_micros), duration(p99(&calls, &window))),
        );
        Ok(())
    }

    /// Runs `work`, which returns the time to measure.
    async fn beside_puts(
        &mut self,
        name: &str,
        rate: f64,
        work: impl AsyncFnOnce(&mut Self) -> Result<Range<Instant>>,
    ) -> Result<()> {
        let calls = self.start_calls(grpc::PUT, rate).await;
        let window = work(self).await?;
        let puts = self.finish_calls(calls).await?;
        let times = [window.end - window.start, p99(&puts, &window), longest_pause(&puts, &window)];
        self.figures.add(
            &format!("{name}: duration / put p99 / longest pause"),
            times.map(duration).join(" / "),
        );
        Ok(())
    }

    async fn cached_restart(&mut self, name: &str) -> Result<Duration> {
        let took = self.restart(&[], false).await?;
        let memory = PeakMemory::start(self.node().pid().into_iter().collect());
        let cell = format!("{} / {:.0} MiB", duration(took), memory.peak_mib());
        self.figures.add(&format!("{name}: until ready / anonymous memory"), cell);
        Ok(took)
    }

    /// Restarts the leader, and lets it lead again. Returns the time from its start to its first linearizable read.
    async fn restart(&mut self, flags: &[&str], evicts: bool) -> Result<Duration> {
        self.cluster.stop_node(self.leader).await?;
        self.cluster.set_flags(self.arguments.member_flags(flags));
        if evicts {
            fadvise(File::open(self.database())?, 0, None, Advice::DontNeed)?;
        }
        let begun = Instant::now();
        self.cluster.replace_program(self.leader, &self.kind).await?;
        self.follow_memory();
        self.connection = loop {
            let read = async {
                let connection = connect(self.node()).await?;
                connection.unary(&connection.method(grpc::RANGE), self.gets[0].clone()).await?;
                anyhow::Ok(connection)
            };
            if let Ok(Ok(connection)) = timeout(5 * POLL_INTERVAL, read).await {
                break connection;
            }
            self.check_alive(self.leader, POLL_INTERVAL / 10).await?;
        };
        let took = begun.elapsed();
        self.cluster.wait_healthy(STEP_TIMEOUT).await?;
        if self.cluster.leader().await != Some(self.leader) {
            self.cluster.move_leader(self.leader).await?;
        }
        self.open_watches().await?;
        Ok(took)
    }

    async fn check_alive(&mut self, index: usize, pause: Duration) -> Result<()> {
        sleep(pause).await;
        ensure!(
            self.cluster.wait_ended(index, Duration::ZERO).await?.is_none(),
            "a member has exited"
        );
        Ok(())
    }

    /// Measures the checks that run at full speed. The paced check of the pages runs beside them, and is not awaited.
    async fn scrub(&mut self) -> Result<()> {
        let version = Command::new(&self.kind.etcd).arg("--version").output()?;
        if !String::from_utf8_lossy(&version.stdout).contains("retcd") {
            return Ok(());
        }
        self.restart(&["--scrub-interval=2s"], false).await?;
        let last =
            if self.arguments.members == 1 { r#""check":"digest""# } else { r#""check":"hash""# };
        let log = self.node().log_path().to_owned();
        let results = || anyhow::Ok(std::fs::read_to_string(&log)?.matches(last).count());
        let check = timed(async {
            let before = results()?;
            while results()? == before {
                sleep(5 * POLL_INTERVAL).await;
            }
            Ok(())
        });
        self.beside_puts("scrub", self.arguments.rate, async |_| check.await).await?;
        // Turn scrubbing off again, unless the next step does.
        if !self.arguments.selects(Step::Restart) {
            self.restart(&[], false).await?;
        }
        Ok(())
    }

    /// Measures from the start of a learner until it has reached a revision that the leader had just before.
    async fn add_learner(&mut self) -> Result<()> {
        let rate = self.arguments.rate * JOIN_RATE_FACTOR;
        self.quiet("put at five times the rate", grpc::PUT, rate).await?;
        let (database, learner) = (self.database(), self.cluster.nodes().len());
        let file_bytes = database.metadata()?.len();
        self.beside_puts("new member", rate, async |run| {
            run.cluster.add_member(&run.kind, true).await?;
            let begun = Instant::now();
            run.follow_memory();
            loop {
                let target = revision(&run.connection).await?;
                run.check_alive(learner, POLL_INTERVAL).await?;
                // It refuses connections, or does not respond, until it has the database.
                let own = async { revision(&connect(&run.cluster.nodes()[learner]).await?).await };
                if matches!(timeout(POLL_INTERVAL, own).await, Ok(Ok(own)) if own >= target) {
                    return Ok(begun..Instant::now());
                }
            }
        })
        .await?;
        let log = std::fs::read_to_string(self.cluster.nodes()[learner].log_path())?;
        self.figures.add(
            "new member: transfers",
            log.matches("receiving database snapshot").count().to_string(),
        );
        self.cluster.remove_member(learner).await?;
        self.cluster.discard(learner)?;
        let copied =
            tokio::task::spawn_blocking(move || time_copy(&database, file_bytes)).await??;
        self.figures.add("copy of the file", duration(copied));
        sleep(self.arguments.seconds).await;
        Ok(())
    }
}

fn pids(cluster: &Cluster) -> Vec<u32> {
    cluster.nodes().iter().filter_map(Node::pid).collect()
}

async fn connect(node: &Node) -> Result<Connection> {
    Connection::open(&endpoint(node), &Access::default()).await
}

async fn status(connection: &Connection) -> Result<pb::StatusResponse> {
    connection.call(grpc::STATUS, &pb::StatusRequest {}).await
}

async fn revision(connection: &Connection) -> Result<i64> {
    Ok(status(connection).await?.header.context("a status has no header")?.revision)
}

async fn timed<T>(work: impl Future<Output = Result<T>>) -> Result<Range<Instant>> {
    let begun = Instant::now();
    work.await?;
    Ok(begun..Instant::now())
}

/// Stores `count` objects, whose numbers are multiples of `stride`.
async fn store(
    connection: &Connection,
    objects: &Rc<Objects>,
    count: usize,
    stride: usize,
) -> Result<()> {
    let (connection, objects) = (connection.clone(), Rc::clone(objects));
    for_each(count / KEYS_PER_TXN, FILL_CALLERS, async move |txn| {
        let put =
            |index| pb::RequestOp { request: Some(Op::RequestPut(objects.put(index * stride))) };
        let success = (txn * KEYS_PER_TXN..).take(KEYS_PER_TXN).map(put).collect();
        let request = frame(&pb::TxnRequest { success, ..Default::default() });
        loop {
            match connection.unary(&connection.method(grpc::TXN), request.clone()).await {
                // A saturated disk can cause a timeout or an election.
                Err(error) if error.is_unavailable() => sleep(POLL_INTERVAL).await,
                result => return Ok(result.map(drop)?),
            }
        }
    })
    .await
}

/// Returns the time for a durable copy of the first `bytes` of a file on the same volume, without reflinks. The copy is deleted again.
fn time_copy(path: &Path, bytes: u64) -> Result<Duration> {
    let folder = path.parent().context("no folder")?;
    let (mut source, mut copy) = (File::open(path)?.take(bytes), tempfile::tempfile_in(folder)?);
    rustix::fs::syncfs(&copy)?;
    let (begun, mut buffer) = (Instant::now(), vec![0; 1 << 20]);
    while let length @ 1.. = source.read(&mut buffer)? {
        copy.write_all(&buffer[..length])?;
    }
    copy.sync_all()?;
    let took = begun.elapsed();
    // Freeing the blocks must not overlap with the next measurement.
    copy.set_len(0)?;
    copy.sync_all()?;
    Ok(took)
}
