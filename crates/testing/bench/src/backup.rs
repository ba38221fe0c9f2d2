//! `bench backup`: takes compressed and encrypted backups under a steady rate of puts, and restores the last one.
//!
//! ```text
//! fill ─► puts ─────────────────────────► stop ─► export ─► (restore of the plain file | restore of the backup), repeated
//!         (baseline | backup), repeated
//! ```
//!
//! The store is a folder on the member's disk. The command fails if a put fails or the member exceeds its memory limit. Times depend on
//! the machine, so they are only printed. It needs `age-keygen`.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto::etcdserverpb::{self as pb, request_op::Request as Op};
use testkit::cluster::Kind;
use testkit::member::{Member, Options};

use crate::access::Access;
use crate::background::Background;
use crate::dataset::Dataset;
use crate::grpc::{self, Connection};
use crate::process::PeakMemory;
use crate::report::{duration, print_line};
use crate::steady_puts::{p99, put_until};
use crate::{load, pods};

const KEYS_PER_TXN: u64 = 64;
const MEMORY_LIMIT_MIB: f64 = 512.0;

/// Settings of a run.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The server whose `etcdutl` restores the plain file: a binary, or `real`.
    first: String,
    /// The server that takes and restores the backups: a binary, or `ours`.
    second: String,
    /// Size of the database in megabytes.
    #[arg(long, default_value_t = 2000)]
    file_mb: u16,
    /// Puts per second.
    #[arg(long, default_value = "1000", value_parser = load::parse_rate)]
    rate: f64,
    /// Seconds of puts before each backup, for the latency without it.
    #[arg(long, default_value = "10", value_parser = load::parse_seconds)]
    seconds: Duration,
    /// Number of backups, and of restores with each tool.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// Parent of all files. It needs space for four times the database.
    #[arg(long, default_value = ".")]
    folder: PathBuf,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    crate::in_folder(&arguments.folder, false, |folder| {
        run_in(&std::path::absolute(folder)?, arguments)
    })
}

fn run_in(folder: &Path, arguments: &Arguments) -> Result<()> {
    let find = |server| anyhow::Ok(std::path::absolute(Kind::parse(server)?.etcd)?);
    let (first, second) = (find(&arguments.first)?, find(&arguments.second)?);
    tool(folder, "age-keygen", "-o key")?;
    let flags = [
        "--quota-backend-bytes=137438953472",
        &format!("--memory-limit={MEMORY_LIMIT_MIB}MiB"),
        &format!("--backup-url={}/store", folder.display()),
        &format!("--backup-recipient={}", tool(folder, "age-keygen", "-y key")?.trim()),
    ];
    let member = Member::start(&Options::new(&second, &folder.join("data")).with(&flags))?;
    crate::block_on(back_up(&member, &second.with_file_name("etcdctl"), arguments))?;
    member.stop()?;

    tool(
        folder,
        second.with_file_name("etcdutl"),
        "snapshot export store plain.db --identity key",
    )?;
    for _ in 0..arguments.rounds {
        let restore = |server: &Path, source| {
            let start = Instant::now();
            tool(
                folder,
                server.with_file_name("etcdutl"),
                &format!("snapshot restore {source} --data-dir restored"),
            )?;
            let took = start.elapsed();
            std::fs::remove_dir_all(folder.join("restored"))?;
            anyhow::Ok(took)
        };
        let (plain, encrypted) =
            (restore(&first, "plain.db")?, restore(&second, "store --identity key")?);
        print_line(&format!(
            "restore: {} from the backup, {} from the plain file with {}: {:.2} times (goal: at most 1)",
            duration(encrypted),
            duration(plain),
            arguments.first,
            encrypted.div_duration_f64(plain),
        ));
    }
    Ok(())
}

async fn back_up(member: &Member, etcdctl: &Path, arguments: &Arguments) -> Result<()> {
    let file_bytes = fill(member, i64::from(arguments.file_mb) * 1_000_000).await?;
    let memory = PeakMemory::start(vec![member.pid()]);
    // The time before a later backup is no baseline, because the disk still frees the previous copy.
    let mut first_baseline = None;
    for _ in 0..arguments.rounds {
        let (endpoint, keys, rate) =
            (member.endpoint(), Dataset::new("leases", 5000, 512), arguments.rate);
        let writer =
            Background::spawn(async move |stop| put_until(&endpoint, keys, rate, stop).await);
        tokio::time::sleep(arguments.seconds / 5).await;
        let baseline = Instant::now();
        tokio::time::sleep(arguments.seconds).await;
        let begun = Instant::now();
        // The puts have their own thread.
        let saved = tool(
            Path::new("."),
            etcdctl,
            &format!("--endpoints {} snapshot create -w json", member.url()),
        )?;
        let backup = begun..Instant::now();
        let puts = writer.finish().await?;
        ensure!(puts.iter().all(|put| put.is_ok), "a put failed");
        let stored = serde_json::from_str::<serde_json::Value>(&saved)?["bytes"]
            .as_u64()
            .context("the backup has no size")?;
        let (before, during) = (p99(&puts, &(baseline..begun)), p99(&puts, &backup));
        if first_baseline.is_some() {
            print_line(&format!("after that backup: put p99 {}", duration(before)));
        }
        let quiet = *first_baseline.get_or_insert(before);
        print_line(&format!(
            "backup: {} MB stored of {} MB in {}; put p99 {} instead of {}: {:.2} times (goal: at most 1.5)",
            stored / 1_000_000,
            file_bytes / 1_000_000,
            duration(backup.end - begun),
            duration(during),
            duration(quiet),
            during.div_duration_f64(quiet),
        ));
    }
    print_line(&format!(
        "anonymous memory: at most {:.0} of {MEMORY_LIMIT_MIB} MiB",
        memory.peak_mib()
    ));
    ensure!(memory.peak_mib() <= MEMORY_LIMIT_MIB, "the member has exceeded its memory limit");
    Ok(())
}

/// Stores objects until the database has at least this size. Returns its size.
async fn fill(member: &Member, file_bytes: i64) -> Result<i64> {
    let connection = Connection::open(&member.endpoint(), &Access::default()).await?;
    let mut stored = 0;
    loop {
        let status: pb::StatusResponse =
            connection.call(grpc::STATUS, &pb::StatusRequest {}).await?;
        if status.db_size >= file_bytes {
            return Ok(status.db_size);
        }
        let put = |number| pb::RequestOp { request: Some(Op::RequestPut(pods::put(number))) };
        let success = (stored..stored + KEYS_PER_TXN).map(put).collect();
        let _: pb::TxnResponse =
            connection.call(grpc::TXN, &pb::TxnRequest { success, ..Default::default() }).await?;
        stored += KEYS_PER_TXN;
    }
}

/// Runs a command in a folder, and returns its output.
pub(crate) fn tool(folder: &Path, binary: impl AsRef<OsStr>, arguments: &str) -> Result<String> {
    let output = Command::new(&binary).args(arguments.split(' ')).current_dir(folder).output();
    let output = output.with_context(|| format!("run {}", binary.as_ref().display()))?;
    ensure!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}
