//! `bench jobs`: the time of each maintenance job on two servers, and its cost for a steady rate of puts.
//!
//! ```text
//! fill ─► each round, on each server: update a fifth of the keys ─► compaction ─► save ─► save to disk ─► backup ─► defragmentation
//! ```
//!
//! A [control] syncs a file beside the member. A pause that it shares is a stall of the disk or the machine, although
//! the job may have provoked it. Latencies count until the job's files are freed. The command fails if a put fails on
//! retcd. On etcd, puts time out during a long defragmentation, and each counts with the time until its error.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb as pb;
use rustix::process::Signal;
use testkit::cluster::Kind;
use testkit::member::{Member, Options};
use testkit::random::Random;
use tokio::time::sleep;

use crate::access::Access;
use crate::background::Background;
use crate::dataset::{Dataset, store_puts};
use crate::grpc::{self, Connection, frame};
use crate::steady_puts::{p99, p99_without, pauses, put_until};
use crate::{backup, control, load, process, report};

/// Time before and after a job in which the puts run too.
const MARGIN: Duration = Duration::from_millis(300);

/// Settings of a run.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The servers: binaries, or names such as `etcd-3.7`. The last one is retcd, and also takes scheduled backups.
    #[arg(required = true)]
    servers: Vec<String>,
    /// Megabytes of values.
    #[arg(long, default_value_t = 700, value_parser = clap::value_parser!(u16).range(1..))]
    data_mb: u16,
    /// Bytes in a value.
    #[arg(long, default_value_t = 2400, value_parser = clap::value_parser!(u32).range(100..=1_000_000))]
    val_size: u32,
    /// Puts per second.
    #[arg(long, default_value = "200", value_parser = load::parse_rate)]
    rate: f64,
    /// Number of rounds. The table has their medians.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// The jobs.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "compaction,save,save-to-disk,backup,defragmentation"
    )]
    jobs: Vec<Job>,
    /// Parent of all files.
    #[arg(long, default_value = ".")]
    folder: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Job {
    Compaction,
    /// `snapshot save`, discarded by the client.
    Save,
    SaveToDisk,
    /// It also deletes the previous backup.
    Backup,
    Defragmentation,
}

const FIGURES: [&str; 5] = [
    "time",
    "put p99",
    "put p99 without the control's",
    "longest pause",
    "longest pause without the control's",
];
type Figures = [Duration; FIGURES.len()];

struct Server {
    member: Member,
    /// Set if it takes backups.
    etcdctl: Option<PathBuf>,
    results: Vec<(Job, Figures)>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    crate::in_folder(&arguments.folder, false, |folder| {
        run_in(&std::path::absolute(folder)?, arguments)
    })
}

fn run_in(folder: &Path, arguments: &Arguments) -> Result<()> {
    let value_bytes = arguments.val_size as usize;
    let data = Dataset::new(
        "objects",
        usize::from(arguments.data_mb) * 1_000_000 / value_bytes,
        value_bytes,
    );
    let mut servers = Vec::new();
    for (number, name) in (1..).zip(&arguments.servers) {
        let etcd = std::path::absolute(Kind::parse(name)?.etcd)?;
        let etcdctl = (number == arguments.servers.len()).then(|| etcd.with_file_name("etcdctl"));
        let mut options = Options::new(&etcd, &folder.join(format!("data-{number}")))
            .with(&["--quota-backend-bytes=137438953472"]);
        if etcdctl.is_some() {
            options = options.with(&[
                &format!("--backup-url={}/store", folder.display()),
                "--backup-retention=1",
            ]);
        }
        let member = Member::start(&options)?;
        crate::block_on(data.store(&member.endpoint()))?;
        // Its purge of the WAL would stall the disk during another server's turn.
        member.process().signal(Signal::STOP)?;
        servers.push(Server { member, etcdctl, results: Vec::new() });
    }
    for round in 0..arguments.rounds {
        for (server, name) in servers.iter_mut().zip(&arguments.servers) {
            server.member.process().signal(Signal::CONT)?;
            crate::block_on(server.update(&data, round))?;
            for &job in &arguments.jobs {
                if job != Job::Backup || server.etcdctl.is_some() {
                    let figures = server.measure(job, arguments.rate, folder)?;
                    report::print_line(&format!(
                        "{name}, {job:?}: {}",
                        figures.map(report::duration).join(", ")
                    ));
                    server.results.push((job, figures));
                }
            }
            server.member.process().signal(Signal::STOP)?;
        }
    }
    let columns = servers
        .iter()
        .zip(&arguments.servers)
        .map(|(server, name)| server.column(name, &arguments.jobs));
    report::print_columns(&columns.collect::<Vec<_>>());
    Ok(())
}

impl Server {
    async fn connect(&self) -> Result<Connection> {
        Connection::open(&self.member.endpoint(), &Access::default()).await
    }

    async fn update(&self, data: &Dataset, round: u8) -> Result<()> {
        let mut random = Random::new(round.into());
        let updated = (0..data.count()).filter(|_| random.one_in(5));
        store_puts(&self.connect().await?, updated.map(|index| data.put(index))).await
    }

    fn measure(&self, job: Job, rate: f64, folder: &Path) -> Result<Figures> {
        let saved = tempfile::tempfile_in(folder)?;
        // The disk may still be freeing the last job's files.
        rustix::fs::syncfs(&saved)?;
        let work = async {
            let (endpoint, keys) = (self.member.endpoint(), Dataset::new("leases", 5000, 512));
            let writer =
                Background::spawn(async move |stop| put_until(&endpoint, keys, rate, stop).await);
            sleep(MARGIN).await;
            let begun = Instant::now();
            self.run(job, &saved).await?;
            let took = begun.elapsed();
            sleep(MARGIN).await;
            while process::has_deleted_file(self.member.pid(), "db")? {
                sleep(MARGIN).await;
            }
            anyhow::Ok((took, begun..Instant::now(), writer.finish().await?))
        };
        let ((took, time, puts), stalls) =
            control::beside(folder, control::INTERVAL, || crate::block_on(work))?;
        let failed = puts.iter().filter(|put| !put.is_ok).count();
        if failed > 0 {
            let message = format!("{failed} puts failed during the job {job:?}");
            let is_retcd = self.etcdctl.is_some();
            ensure!(!is_retcd, "{message}");
            report::print_line(&message);
        }
        let longest = |stalls: &[_]| {
            pauses(&puts, &time)
                .map(|pause| control::unshared(&pause, stalls))
                .max()
                .unwrap_or_default()
        };
        Ok([
            took,
            p99(&puts, &time),
            p99_without(&puts, &time, &stalls),
            longest(&[]),
            longest(&stalls),
        ])
    }

    async fn run(&self, job: Job, saved: &File) -> Result<()> {
        let connection = self.connect().await?;
        match job {
            Job::Compaction => {
                let status: pb::StatusResponse =
                    connection.call(grpc::STATUS, &pb::StatusRequest {}).await?;
                let revision = status.header.context("a status has no header")?.revision;
                let request = pb::CompactionRequest { revision, physical: true };
                connection.call::<pb::CompactionResponse>(grpc::COMPACT, &request).await.map(drop)
            }
            Job::Save => save(&connection, std::io::sink()).await,
            Job::SaveToDisk => save(&connection, saved).await.and_then(|()| Ok(saved.sync_all()?)),
            Job::Backup => {
                let line = format!("--endpoints {} snapshot create", self.member.url());
                backup::tool(Path::new("."), self.etcdctl.as_ref().context("no backups")?, &line)
                    .map(drop)
            }
            Job::Defragmentation => connection
                .call::<pb::DefragmentResponse>(grpc::DEFRAGMENT, &pb::DefragmentRequest {})
                .await
                .map(drop),
        }
    }

    fn column(&self, name: &str, jobs: &[Job]) -> report::Column {
        let mut column = report::Column::new(name);
        for job in jobs {
            for (at, figure) in FIGURES.iter().enumerate() {
                let rounds = self.results.iter().filter(|(done, _)| done == job);
                let mut values: Vec<_> = rounds.map(|(_, figures)| figures[at]).collect();
                values.sort_unstable();
                let median = values.get(values.len() / 2).copied().map(report::duration);
                column.add(&format!("{job:?}: {figure}"), median.unwrap_or_default());
            }
        }
        column
    }
}

/// Writes the messages of a snapshot as they are: only their size matters.
async fn save(connection: &Connection, mut output: impl Write) -> Result<()> {
    let call =
        connection.send(&connection.method(grpc::SNAPSHOT), frame(&pb::SnapshotRequest {})).await?;
    let mut messages = call.response().await?;
    while let Some(message) = messages.next().await? {
        output.write_all(&message)?;
    }
    Ok(messages.finish().await?)
}
