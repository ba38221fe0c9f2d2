//! `bench defrag`: defragments a half-free database under a steady rate of puts, on two servers in turn.
//!
//! ```text
//! fill ─► delete the first half, compact ─► puts ──────────────────────────────────────────────────►
//!                                           warm-up | baseline | Defragment ... old file closed |
//! ```
//!
//! Each put creates a key, so nothing becomes garbage during the run. Latencies count from the intended start of a put. The command
//! fails if the second server refuses a put or keeps too large a file. Times depend on the machine, so they are only printed.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::{self as pb, request_op::Request as Op};
use testkit::cluster::Kind;
use testkit::member::{Member, Options};
use tokio::time::{sleep, timeout};

use crate::access::Access;
use crate::background::Background;
use crate::dataset::Dataset;
use crate::grpc::{self, Connection};
use crate::steady_puts::{longest_pause, p99, put_until};
use crate::{load, process, report};

const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";

/// Keys of a dataset: more than any run stores.
const KEYS_MAX: usize = 99_999_999;
const KEYS_PER_TXN: usize = 64;
const KEYS_PER_DELETE: usize = 10_000;

const WARMUP: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Time after which a run counts as hung.
const RUN_TIMEOUT: Duration = Duration::from_secs(3600);

/// Largest accepted size of the new file, as a multiple of the live data.
const SIZE_RATIO_MAX: f64 = 1.3;

/// Settings of a run.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The server to compare with: a binary, or `real`.
    first: String,
    /// The server to check: a binary, or `ours`.
    second: String,
    /// Size of the database file before the defragmentation, in megabytes.
    #[arg(long, default_value_t = 4000, value_parser = clap::value_parser!(u16).range(1..))]
    file_mb: u16,
    /// Puts per second.
    #[arg(long, default_value = "5000", value_parser = load::parse_rate)]
    rate: f64,
    /// Bytes in a value.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u16).range(100..=16_384))]
    val_size: u16,
    /// Seconds of puts before the defragmentation, for the latency without it.
    #[arg(long, default_value = "10", value_parser = load::parse_seconds)]
    seconds: Duration,
    /// Parent of the data directories. It needs space for twice the file.
    #[arg(long, default_value = ".")]
    folder: PathBuf,
}

/// The results of one server. Sizes are in megabytes.
struct Figures {
    file_before: f64,
    in_use_before: f64,
    file_after: f64,
    /// The pages in use before, and as much again for each later key.
    live: f64,
    keys_and_values: f64,
    took: Duration,
    puts: usize,
    failed: usize,
    p99_before: Duration,
    p99_during: Duration,
    pause: Duration,
}

impl Figures {
    fn column(&self, server: &str) -> report::Column {
        let time = report::duration;
        let cells = [
            (
                "file before (in use)",
                format!("{:.0} MB ({:.0} MB)", self.file_before, self.in_use_before),
            ),
            ("file after", format!("{:.0} MB", self.file_after)),
            ("file after / live data in pages", format!("{:.2}", self.file_after / self.live)),
            (
                "file after / bytes of keys and values",
                format!("{:.2}", self.file_after / self.keys_and_values),
            ),
            ("duration", time(self.took)),
            ("failed puts", format!("{} of {}", self.failed, self.puts)),
            ("put p99 without a rewrite", time(self.p99_before)),
            ("put p99 during the rewrite", time(self.p99_during)),
            ("longest write pause", time(self.pause)),
        ];
        report::Column {
            name: server.to_owned(),
            cells: cells.map(|(row, cell)| (row.to_owned(), cell)).into(),
        }
    }
}

/// Runs both servers and prints the table.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let measure = |server: &str| {
        crate::in_folder(&arguments.folder, false, |folder| run_in(folder, server, arguments))
    };
    let (first, second) = (measure(&arguments.first)?, measure(&arguments.second)?);
    report::print_columns(&[first.column(&arguments.first), second.column(&arguments.second)]);
    report::print_line(&format!(
        "\n{}: p99 is {:.2} times that without a rewrite (goal: at most 2); the longest pause is 1/{:.0} of {}'s (goal: 1/50)",
        arguments.second,
        second.p99_during.div_duration_f64(second.p99_before),
        first.pause.div_duration_f64(second.pause),
        arguments.first,
    ));
    ensure!(second.failed == 0, "{} puts failed", second.failed);
    ensure!(second.file_after <= SIZE_RATIO_MAX * second.live, "the file has not shrunk enough");
    Ok(())
}

fn run_in(folder: &Path, server: &str, arguments: &Arguments) -> Result<Figures> {
    let options = Options::new(&Kind::parse(server)?.etcd, &folder.join("data"));
    // etcd 3.5 would keep all values of the fill in its raft log and its WAL.
    let flags = ["--quota-backend-bytes=137438953472", "--snapshot-count=10000"];
    let member = Member::start(&options.with(&flags))?;
    let run =
        async { timeout(RUN_TIMEOUT, measure(&member, arguments)).await.context("the run hangs")? };
    crate::block_on(run).with_context(|| format!("run {server}"))
}

async fn measure(member: &Member, arguments: &Arguments) -> Result<Figures> {
    let connection = Connection::open(&member.endpoint(), &Access::default()).await?;
    let dataset = |name| Dataset::new(name, KEYS_MAX, arguments.val_size.into());
    let file_bytes = i64::from(arguments.file_mb) * 1_000_000;
    let dead_keys = fill(&connection, &dataset("dead"), file_bytes / 2).await?;
    let live_keys = fill(&connection, &dataset("live"), file_bytes).await?;
    delete_and_compact(&connection, &dataset("dead"), dead_keys).await?;

    let (endpoint, keys, rate) = (member.endpoint(), dataset("puts"), arguments.rate);
    let writer = Background::spawn(async move |stop| put_until(&endpoint, keys, rate, stop).await);
    sleep(WARMUP).await;
    let baseline = Instant::now();
    sleep(arguments.seconds).await;
    let before = status(&connection).await?;
    let begun = Instant::now();
    let _: pb::DefragmentResponse =
        connection.call(grpc::DEFRAGMENT, &pb::DefragmentRequest {}).await?;
    let took = begun.elapsed();
    while process::has_deleted_file(member.pid(), "/db")? {
        sleep(POLL_INTERVAL).await;
    }
    let rewrite = begun..Instant::now();
    let puts = writer.finish().await?;
    // Both servers commit every 100 ms, and the size is that of the last commit.
    sleep(WARMUP).await;
    let after = status(&connection).await?;

    let megabytes = |bytes: i64| bytes as f64 / 1e6;
    let stored =
        |until| live_keys + puts.iter().filter(|put| put.is_ok && put.ended <= until).count();
    let (keys_before, keys_after) = (stored(begun) as f64, stored(Instant::now()) as f64);
    let pair_bytes = dataset("live").key(0).len() + usize::from(arguments.val_size);
    Ok(Figures {
        file_before: megabytes(before.db_size),
        in_use_before: megabytes(before.db_size_in_use),
        file_after: megabytes(after.db_size),
        live: megabytes(before.db_size_in_use) * keys_after / keys_before,
        keys_and_values: keys_after * pair_bytes as f64 / 1e6,
        took,
        puts: puts.len(),
        failed: puts.iter().filter(|put| !put.is_ok).count(),
        p99_before: p99(&puts, &(baseline..begun)),
        p99_during: p99(&puts, &rewrite),
        pause: longest_pause(&puts, &rewrite),
    })
}

async fn status(connection: &Connection) -> Result<pb::StatusResponse> {
    connection.call(grpc::STATUS, &pb::StatusRequest {}).await
}

/// Stores keys until the file has this size. Returns their number.
async fn fill(connection: &Connection, dataset: &Dataset, file_bytes: i64) -> Result<usize> {
    let mut keys = 0;
    while status(connection).await?.db_size < file_bytes {
        let put = |index| pb::RequestOp { request: Some(Op::RequestPut(dataset.put(index))) };
        let success = (keys..keys + KEYS_PER_TXN).map(put).collect();
        let _: pb::TxnResponse =
            connection.call(grpc::TXN, &pb::TxnRequest { success, ..Default::default() }).await?;
        keys += KEYS_PER_TXN;
    }
    Ok(keys)
}

async fn delete_and_compact(connection: &Connection, dataset: &Dataset, keys: usize) -> Result<()> {
    for first in (0..keys).step_by(KEYS_PER_DELETE) {
        let (key, range_end) = (dataset.key(first), dataset.key(first + KEYS_PER_DELETE));
        let request = pb::DeleteRangeRequest { key, range_end, ..Default::default() };
        let _: pb::DeleteRangeResponse = connection.call(DELETE_RANGE, &request).await?;
    }
    let revision = status(connection).await?.header.context("a status has no header")?.revision;
    let request = pb::CompactionRequest { revision, physical: true };
    connection.call::<pb::CompactionResponse>(grpc::COMPACT, &request).await.map(drop)
}
