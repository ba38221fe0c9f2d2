//! The steps of `bench large`, on one cluster.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use proto::etcdserverpb as pb;
use testkit::cluster::{Cluster, Config, Kind, Node};
use testkit::random::Random;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::compactor::Compactor;
use super::disk::{self, Reads};
use super::objects::Objects;
use super::page_cache::CacheLimit;
use super::{Arguments, POLL_INTERVAL, STEP_TIMEOUT, Step, fill, leases, revision, status};
use crate::access::Access;
use crate::background::Background;
use crate::control::{self, Control};
use crate::dataset::Dataset;
use crate::degraded::endpoint;
use crate::grpc::{self, Connection, Incoming, Outgoing, frame, frame_watch};
use crate::process::{self, PeakMemory, Processes};
use crate::report::{Column, duration, time};
use crate::steady_puts::{Put, call_until, longest_pause, p99, p99_without};

mod rolling_restart;

const RANDOM_GETS: usize = 2000;
const WORKING_SET_KEYS: usize = 10_000;
/// The default of `--max-wals`, and the preallocated segment.
const WAL_FILES_MAX: usize = 6;
/// A member that has not taken a raft snapshot for long keeps more segments.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(60);
const JOIN_RATE_FACTOR: f64 = 5.0;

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
    /// By the index of the member.
    cache_limits: BTreeMap<usize, CacheLimit>,
    keys: usize,
    /// Flags that only retcd has.
    own_flags: Vec<String>,
    /// The requests for the working set.
    puts: Vec<Bytes>,
    gets: Vec<Bytes>,
    failed_calls: usize,
    compactor: Rc<Mutex<Compactor>>,
}

impl<'a> Run<'a> {
    pub(super) async fn start(
        folder: &Path,
        kind: Kind,
        arguments: &'a Arguments,
        figures: &'a mut Column,
    ) -> Result<Self> {
        let mut own_flags = Vec::new();
        if is_retcd(&kind)? && arguments.selects(Step::ScheduledBackup) {
            // The first backup is that of the empty database, so the step's is the only large one.
            let store = std::path::absolute(folder)?.join("backups");
            std::fs::create_dir(&store)?;
            own_flags.push(format!("--backup-url={}", store.display()));
            own_flags.push("--backup-interval=1000h".to_owned());
        }
        if is_retcd(&kind)? && arguments.cache_mb.is_some() {
            // retcd would derive its memory limit from that of the cgroup.
            own_flags.push("--memory-limit=16GiB".to_owned());
        }
        let mut cluster = Cluster::start(Config {
            kinds: vec![kind.clone(); arguments.members.into()],
            flags: [own_flags.clone(), arguments.member_flags(&fill::FLAGS)].concat(),
            folder: folder.to_owned(),
            is_proxied: false,
            has_disks: false,
        })
        .await?;
        let leader = cluster.wait_healthy(STEP_TIMEOUT).await?.leader;
        Ok(Self {
            connection: connect(&cluster.nodes()[leader]).await?,
            memory: PeakMemory::start(pids(&cluster)),
            cache_limits: BTreeMap::new(),
            keys: 0,
            own_flags,
            watches: Vec::new(),
            puts: Vec::new(),
            gets: Vec::new(),
            failed_calls: 0,
            compactor: Rc::new(Mutex::new(Compactor::new())),
            arguments,
            figures,
            kind,
            cluster,
            leader,
        })
    }

    pub(super) async fn fill(&mut self) -> Result<()> {
        let (begun, objects) = (Instant::now(), Objects::new());
        let file_bytes = usize::from(self.arguments.data_mb) * 1_000_000;
        let keys =
            fill::fill(&self.connection, file_bytes, self.arguments.ageing_rounds.into()).await?;
        self.keys = keys;
        for number in (0..keys).step_by(keys.div_ceil(WORKING_SET_KEYS)) {
            let put = objects.put(number);
            self.gets.push(frame(&pb::RangeRequest { key: put.key.clone(), ..Default::default() }));
            self.puts.push(frame(&put));
        }
        self.figures.add("keys", keys.to_string());
        self.figures.add("fill", duration(begun.elapsed()));
        self.record_size("database").await?;
        self.restart_all().await
    }

    /// Goes on with another server on the same data.
    pub(super) async fn take_over(&mut self, kind: Kind, figures: &'a mut Column) -> Result<()> {
        (self.kind, self.figures) = (kind, figures);
        self.failed_calls = 0;
        self.restart_all().await?;
        self.memory = PeakMemory::start(pids(&self.cluster));
        Ok(())
    }

    pub(super) fn label(&self) -> &str {
        &self.kind.label
    }

    /// Gives the members their usual flags, and the limit of their page cache.
    async fn restart_all(&mut self) -> Result<()> {
        for index in 0..self.founders().len() {
            if index != self.leader {
                self.start_again(index, &[], false).await?;
                self.cluster.wait_healthy(STEP_TIMEOUT).await?;
            }
        }
        self.restart(&[], false).await?;
        self.settle().await
    }

    /// Waits until the members have purged their WALs and freed their deleted files. That would delay the syncs of the next step.
    async fn settle(&self) -> Result<()> {
        let deadline = Instant::now() + SETTLE_TIME_MAX;
        for node in self.cluster.nodes() {
            let (wal, Some(pid)) = (node.data_dir().join("member/wal"), node.pid()) else {
                continue;
            };
            while (wal.read_dir()?.count() > WAL_FILES_MAX || process::has_deleted_file(pid, "")?)
                && Instant::now() < deadline
            {
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(rustix::fs::syncfs(std::fs::File::open(self.cluster.folder())?)?)
    }

    pub(super) async fn step(&mut self, step: Step) -> Result<()> {
        let (connection, rate) = (self.connection.clone(), self.arguments.rate);
        match step {
            Step::Requests => {
                for get in &self.gets {
                    connection.unary(&connection.method(grpc::RANGE), get.clone()).await?;
                }
                self.quiet("get", grpc::RANGE, rate).await?;
                self.quiet("put", grpc::PUT, rate).await?;
                self.random_gets().await
            }
            Step::Leases => {
                let count = self.arguments.leases;
                self.beside_puts("leases expire", rate, async |_| {
                    leases::expire(&connection, count).await
                })
                .await
            }
            Step::Compaction => self.compaction().await,
            Step::RollingRestart => self.rolling_restart().await,
            Step::Backup => {
                let download = timed(async {
                    let call = connection
                        .send(&connection.method(grpc::SNAPSHOT), frame(&pb::SnapshotRequest {}))
                        .await?;
                    Ok(call.response().await?.finish().await?)
                });
                self.beside_puts("backup", rate, async |_| download.await).await
            }
            Step::Hash => {
                let request = pb::HashKvRequest { revision: 0 };
                let hash = timed(connection.call::<pb::HashKvResponse>(grpc::HASH_KV, &request));
                self.beside_puts("HashKV", rate, async |_| hash.await).await
            }
            Step::ScheduledBackup => self.scheduled_backup().await,
            Step::Restore => self.restore().await,
            Step::Defrag => {
                let pid = self.node().pid().context("the leader has exited")?;
                let defragment = timed(async {
                    connection
                        .call::<pb::DefragmentResponse>(grpc::DEFRAGMENT, &pb::DefragmentRequest {})
                        .await?;
                    while process::has_deleted_file(pid, "/db")? {
                        sleep(POLL_INTERVAL).await;
                    }
                    Ok(())
                });
                self.beside_puts("defragmentation", rate, async |_| defragment.await).await?;
                self.record_size("database after the defragmentation").await
            }
            Step::Scrub => self.scrub().await,
            Step::Restart => {
                let (path, bytes) = (self.database(self.leader), self.file_bytes().await?);
                self.cluster.stop_node(self.leader).await?;
                self.figures.add("read of the file", duration(disk::time_read(&path, bytes)?));
                let before = Reads::of(None, self.cluster.folder())?;
                let uncached = self.restart(&[], true).await?;
                self.figures.add("restart until ready, uncached", duration(uncached));
                self.record_reads("restart", self.leader, before, bytes)?;
                self.cached_restart().await
            }
            Step::NewMember => self.add_learner().await,
        }
    }

    /// Shows as progress in which step the memory has reached its peak.
    pub(super) fn show_peak_memory(&self) {
        eprintln!("{}: peak memory so far: {:.0} MiB", self.figures.name, self.memory.peak_mib());
    }

    pub(super) fn finish(&mut self) {
        self.figures.add("failed requests", self.failed_calls.to_string());
        self.figures
            .add("peak anonymous memory of a member", format!("{:.0} MiB", self.memory.peak_mib()));
    }

    /// Returns the members without the learners that have been added and removed.
    fn founders(&self) -> &[Node] {
        &self.cluster.nodes()[..self.arguments.members.into()]
    }

    fn node(&self) -> &Node {
        &self.cluster.nodes()[self.leader]
    }

    /// Samples the current processes.
    fn follow_memory(&self) {
        self.memory.set_pids(pids(&self.cluster));
    }

    fn database(&self, index: usize) -> PathBuf {
        self.cluster.nodes()[index].data_dir().join("member/snap/db")
    }

    async fn file_bytes(&self) -> Result<u64> {
        Ok(status(&self.connection).await?.db_size.try_into()?)
    }

    fn limit_cache(&mut self, index: usize) -> Result<()> {
        let Some(megabytes) = self.arguments.cache_mb else { return Ok(()) };
        let pid = self.cluster.nodes()[index].pid().context("a member has exited")?;
        self.cache_limits.insert(index, CacheLimit::new(pid, u64::from(megabytes) * 1_000_000)?);
        Ok(())
    }

    fn reads(&self, index: usize) -> Result<Reads> {
        let pid = self.cluster.nodes()[index].pid().context("a member has exited")?;
        Reads::of(Some(pid), self.cluster.folder())
    }

    fn record_reads(
        &mut self,
        name: &str,
        index: usize,
        before: Reads,
        file_bytes: u64,
    ) -> Result<()> {
        let cell = self.reads(index)?.since(before, file_bytes);
        self.figures.add(&format!("{name}: times the file is read / disk requests"), cell);
        Ok(())
    }

    async fn random_gets(&mut self) -> Result<()> {
        let (objects, mut random, before) =
            (Objects::new(), Random::new(1), self.reads(self.leader)?);
        for _ in 0..RANDOM_GETS {
            let key = objects.put(random.index(self.keys)).key;
            let request = frame(&pb::RangeRequest { key, ..Default::default() });
            self.connection.unary(&self.connection.method(grpc::RANGE), request).await?;
        }
        let bytes = self.reads(self.leader)?.bytes - before.bytes;
        let kib = bytes as f64 / 1024.0 / RANDOM_GETS as f64;
        self.figures.add("random get: read from the disk", format!("{kib:.1} KiB"));
        Ok(())
    }

    async fn record_size(&mut self, name: &str) -> Result<()> {
        let bytes = status(&self.connection).await?.db_size;
        self.figures.add(name, format!("{} MB", bytes / 1_000_000));
        Ok(())
    }

    async fn open_watches(&mut self) -> Result<()> {
        self.watches.clear();
        let create = frame_watch(Dataset::new("watched", 1, 1).watch());
        for index in (0..self.founders().len()).cycle().take(self.arguments.connections) {
            let connection = connect(&self.founders()[index]).await?;
            let mut stream =
                connection.stream(&connection.method(grpc::WATCH), create.clone()).await?;
            stream.1.next().await?.context("a watch stream has ended")?;
            self.watches.push(stream);
        }
        Ok(())
    }

    /// Starts puts or gets of the working set, and lets them warm up.
    async fn start_calls(&self, method: &'static str, rate: f64) -> Background<Vec<Put>> {
        self.start_calls_at(self.leader, method, rate).await
    }

    async fn start_calls_at(
        &self,
        index: usize,
        method: &'static str,
        rate: f64,
    ) -> Background<Vec<Put>> {
        let requests = if method == grpc::PUT { self.puts.clone() } else { self.gets.clone() };
        let request = move |number: usize| requests[number % requests.len()].clone();
        let endpoint = endpoint(&self.cluster.nodes()[index]);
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
        let (file_bytes, before) = (self.file_bytes().await?, self.reads(self.leader)?);
        let control = Control::start(self.cluster.folder(), control::INTERVAL)?;
        let window = self.beside_compactions(work).await?;
        let growth = self.file_bytes().await?.saturating_sub(file_bytes);
        self.figures
            .add(&format!("{name}: growth of the file"), format!("{} MB", growth / 1_000_000));
        self.record_reads(name, self.leader, before, file_bytes)?;
        let puts = self.finish_calls(calls).await?;
        let times = [window.end - window.start, p99(&puts, &window), longest_pause(&puts, &window)];
        self.figures.add(
            &format!("{name}: duration / put p99 / longest pause"),
            times.map(duration).join(" / "),
        );
        let own = p99_without(&puts, &window, &control.finish()?);
        self.figures.add(&format!("{name}: put p99 without the control's"), duration(own));
        Ok(())
    }

    async fn beside_compactions<T>(
        &mut self,
        work: impl AsyncFnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let compactor = Rc::clone(&self.compactor);
        let mut compactor = compactor.lock().await;
        let endpoints = self.cluster.serving().into_iter();
        let endpoints = endpoints.map(|index| endpoint(&self.cluster.nodes()[index])).collect();
        tokio::select! {
            result = work(self) => result,
            Err(error) = compactor.run(endpoints) => Err(error.context("periodic compaction")),
        }
    }

    async fn cached_restart(&mut self) -> Result<()> {
        let took = self.restart(&[], false).await?;
        let memory = PeakMemory::start(self.node().pid().into_iter().collect());
        let cell = format!("{} / {:.0} MiB", duration(took), memory.peak_mib());
        self.figures.add("restart: until ready / anonymous memory", cell);
        Ok(())
    }

    async fn compaction(&mut self) -> Result<()> {
        let (connection, rate) = (self.connection.clone(), self.arguments.rate);
        // A compaction needs a new revision.
        fill::update(&connection, self.keys, 1).await?;
        fill::compact(&connection).await?;
        let rows = self.arguments.obsolete_rows.unwrap_or(self.keys / 100);
        fill::update(&connection, self.keys, rows).await?;
        self.figures.add("compaction: rows", rows.to_string());
        let request =
            pb::CompactionRequest { revision: revision(&connection).await?, physical: true };
        self.settle().await?;
        disk::evict(&self.database(self.leader))?;
        // The periodic compaction's revision is too old now.
        *self.compactor.lock().await = Compactor::new();
        let compact = timed(connection.call::<pb::CompactionResponse>(grpc::COMPACT, &request));
        self.beside_puts("compaction", rate, async |_| compact.await).await?;
        self.quiet("put after the compaction", grpc::PUT, rate).await
    }

    /// Starts a member again, with these additional flags. `evicts` takes its database out of the page cache. Returns the time of the start.
    async fn start_again(&mut self, index: usize, flags: &[&str], evicts: bool) -> Result<Instant> {
        if self.cluster.nodes()[index].pid().is_some() {
            self.cluster.stop_node(index).await?;
        }
        let own = if is_retcd(&self.kind)? { self.own_flags.clone() } else { Vec::new() };
        self.cluster.set_flags([own, self.arguments.member_flags(flags)].concat());
        // Pages that the last process has cached would not count against the limit of the next.
        if evicts || self.arguments.cache_mb.is_some() {
            disk::evict(&self.database(index))?;
        }
        let begun = Instant::now();
        self.cluster.replace_program(index, &self.kind).await?;
        self.limit_cache(index)?;
        Ok(begun)
    }

    /// Restarts the leader, and lets it lead again. Returns the time from its start to its first linearizable read.
    async fn restart(&mut self, flags: &[&str], evicts: bool) -> Result<Duration> {
        let begun = self.start_again(self.leader, flags, evicts).await?;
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

    async fn scheduled_backup(&mut self) -> Result<()> {
        if !is_retcd(&self.kind)? {
            return Ok(());
        }
        let mut create = Command::new(self.kind.etcd.with_file_name("etcdctl"));
        create.args(["--endpoints", &endpoint(self.node()), "snapshot", "create"]);
        let backup = timed(output_of(create));
        self.beside_puts("scheduled backup", self.arguments.rate, async |_| backup.await).await?;
        self.settle().await
    }

    async fn restore(&mut self) -> Result<()> {
        if !is_retcd(&self.kind)? {
            return Ok(());
        }
        let (etcdutl, folder) = (self.kind.etcd.with_file_name("etcdutl"), self.cluster.folder());
        let (mut restore, target) = (Command::new(&etcdutl), folder.join("restored"));
        restore
            .args(["snapshot", "restore", "--data-dir"])
            .arg(&target)
            .arg(folder.join("backups"));
        let restore = timed(output_of(restore));
        self.beside_puts("restore", self.arguments.rate, async |_| restore.await).await?;

        let mut status = Command::new(etcdutl);
        // From 3.6 on, this counts keys instead of revisions.
        status
            .env("ETCD_EMULATED_VERSION", "3.7")
            .args(["snapshot", "status"])
            .arg(target.join("member/snap/db"));
        let status = output_of(status).await?;
        let keys: usize =
            status.split(", ").nth(2).context("the status has no key count")?.parse()?;
        ensure!(keys >= self.keys, "the restored database has {keys} of {} keys", self.keys);
        std::fs::remove_dir_all(target)?;
        self.settle().await
    }

    /// Measures until the pages are checked. With several members, a comparison of hashes runs beside that, so its reads count too.
    async fn scrub(&mut self) -> Result<()> {
        if !is_retcd(&self.kind)? {
            return Ok(());
        }
        self.restart(&["--scrub-interval=2s"], false).await?;
        let last = r#""check":"database""#;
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
        let (database, learner) = (self.database(self.leader), self.cluster.nodes().len());
        let (file_bytes, before) =
            (self.file_bytes().await?, Reads::of(None, self.cluster.folder())?);
        self.beside_puts("new member", rate, async |run| {
            run.cluster.add_member(&run.kind, true).await?;
            let begun = Instant::now();
            run.limit_cache(learner)?;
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
        self.record_reads("the new member itself", learner, before, file_bytes)?;
        let log = std::fs::read_to_string(self.cluster.nodes()[learner].log_path())?;
        self.figures.add(
            "new member: transfers",
            log.matches("receiving database snapshot").count().to_string(),
        );
        self.cluster.remove_member(learner).await?;
        self.cluster.discard(learner)?;
        self.cache_limits.remove(&learner);
        let copied =
            tokio::task::spawn_blocking(move || disk::time_copy(&database, file_bytes)).await??;
        self.figures.add("copy of the file", duration(copied));
        sleep(self.arguments.seconds).await;
        Ok(())
    }
}

fn is_retcd(kind: &Kind) -> Result<bool> {
    let version = Command::new(&kind.etcd).arg("--version").output()?;
    Ok(String::from_utf8_lossy(&version.stdout).contains("retcd"))
}

async fn output_of(mut command: Command) -> Result<String> {
    let output = tokio::task::spawn_blocking(move || command.output()).await??;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

fn pids(cluster: &Cluster) -> Vec<u32> {
    cluster.nodes().iter().filter_map(Node::pid).collect()
}

async fn connect(node: &Node) -> Result<Connection> {
    Connection::open(&endpoint(node), &Access::default()).await
}

async fn timed<T>(work: impl Future<Output = Result<T>>) -> Result<Range<Instant>> {
    let begun = Instant::now();
    work.await?;
    Ok(begun..Instant::now())
}
