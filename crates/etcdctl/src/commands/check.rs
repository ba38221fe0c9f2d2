//! `check perf` and `check datascale`: write many keys with many clients, delete them, and judge the measurements.
//!
//! The clients write when [`Pace`] says so. [`Measured`] has their measurements, [`Progress`] shows how far they are.
//!
//! Upstream: etcdctl/ctlv3/command/check.go (3.5). Differs: a write has a time limit; SIGTERM ends the check like SIGINT;
//! progress is shown on terminals only.

mod load;
mod progress;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, Delete, Get, Keys};
use cmdline::Flags;
use gotext::strconv;
use proto::etcdserverpb::CompactionRequest;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::task::JoinSet;

use self::load::{KeySize, Measured, Pace, write_keys};
use self::progress::Progress;
use super::concurrency::interruptions;
use super::{Outcome, member_at, run};
use crate::command_line::Invocation;
use crate::globals::Globals;
use crate::terminal;
use crate::{Exit, Failure};

/// Limit of the calls that delete the keys, compact and defragment.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

const PERF_DURATION: Duration = Duration::from_secs(60);

/// A size of `check perf`.
struct PerfLoad {
    writes_per_second: u32,
    clients: usize,
}

const PERF_LOADS: [PerfLoad; 4] = [
    PerfLoad { writes_per_second: 150, clients: 50 },
    PerfLoad { writes_per_second: 1000, clients: 200 },
    PerfLoad { writes_per_second: 8000, clients: 500 },
    PerfLoad { writes_per_second: 15_000, clients: 1000 },
];

/// A size of `check datascale`.
struct DatascaleLoad {
    keys: u64,
    clients: usize,
}

const DATASCALE_LOADS: [DatascaleLoad; 4] = [
    DatascaleLoad { keys: 10_000, clients: 50 },
    DatascaleLoad { keys: 100_000, clients: 200 },
    DatascaleLoad { keys: 1_000_000, clients: 500 },
    DatascaleLoad { keys: 3_000_000, clients: 1000 },
];

/// Picks the size that `--load` names.
fn chosen<T>(loads: [T; 4], flags: &Flags) -> Result<T, Failure> {
    let name = flags.text("load");
    let [s, m, l, xl] = loads;
    match name.as_str() {
        "s" | "small" => Ok(s),
        "m" | "medium" => Ok(m),
        "l" | "large" => Ok(l),
        "xl" | "xLarge" => Ok(xl),
        _ => Err(Failure::new(Exit::BadFeature, format!("unknown load option {name}"))),
    }
}

pub(crate) fn perf(invocation: &Invocation<'_>) -> Outcome {
    cmdline::refuse_surplus(&invocation.arguments, 0)?;
    let flags = &invocation.flags;
    let PerfLoad { writes_per_second, clients } = chosen(PERF_LOADS, flags)?;
    let prefix = flags.text("prefix");
    run(invocation, async |globals| {
        refuse_existing_keys(&globals, &prefix, "'").await?;
        let clients = connect(&globals, clients).await?;
        let client = cleaner(&clients)?;
        let size = KeySize { key_bytes: 256, value_bytes: 1024 };
        let pace = Pace::steady(writes_per_second, PERF_DURATION);
        let measured = measure(&clients, &prefix, size, pace).await?;
        match delete(&client, &prefix).await {
            Ok(revision) => compact_and_defragment(&client, flags, revision).await?,
            Err(error) => terminal::out_line(&format!(
                "FAIL: Cleanup failed during key deletion: ERROR({error})"
            )),
        }
        let verdicts = judge(&measured, writes_per_second);
        for (_, line) in &verdicts {
            terminal::out_line(line);
        }
        let passes = verdicts.iter().all(|(passes, _)| *passes);
        terminal::out_line(if passes { "PASS" } else { "FAIL" });
        if passes { Ok(()) } else { Err(Failure::silent(Exit::Error)) }
    })
}

/// Compares the measurements with etcd's limits. Returns a line for each, and whether the check passes it.
fn judge(measured: &Measured, writes_per_second: u32) -> Vec<(bool, String)> {
    let mut verdicts: Vec<(bool, String)> =
        error_lines(measured).into_iter().map(|line| (false, line)).collect();
    let throughput = measured.writes_per_second();
    // etcd rounds up in this way.
    let shown = throughput.floor() + 1.0;
    verdicts.push(match throughput / f64::from(writes_per_second) > 0.9 {
        true => (true, format!("PASS: Throughput is {shown} writes/s")),
        false => (false, format!("FAIL: Throughput too low: {shown} writes/s")),
    });
    let slowest = measured.slowest_s();
    verdicts.push(match slowest <= 0.5 {
        true => (true, format!("PASS: Slowest request took {slowest:.6}s")),
        false => (false, format!("Slowest request took too long: {slowest:.6}s")),
    });
    let deviation = measured.deviation_s();
    verdicts.push(match deviation <= 0.1 {
        true => (true, format!("PASS: Stddev is {deviation:.6}s")),
        false => (false, format!("Stddev too high: {deviation:.6}s")),
    });
    verdicts
}

fn error_lines(measured: &Measured) -> Vec<String> {
    if measured.errors.is_empty() {
        return Vec::new();
    }
    let errors = measured.errors.iter();
    let lines = errors.map(|(error, count)| format!("FAIL: ERROR({error}) -> {count}"));
    ["FAIL: too many errors".to_owned()].into_iter().chain(lines).collect()
}

pub(crate) fn datascale(invocation: &Invocation<'_>) -> Outcome {
    cmdline::refuse_surplus(&invocation.arguments, 0)?;
    let flags = &invocation.flags;
    let DatascaleLoad { keys, clients } = chosen(DATASCALE_LOADS, flags)?;
    let prefix = flags.text("prefix");
    run(invocation, async |globals| {
        refuse_existing_keys(&globals, &prefix, "").await?;
        let clients = connect(&globals, clients).await?;
        let client = cleaner(&clients)?;
        let before = memory_bytes(&client, "before").await?;
        let size = KeySize { key_bytes: 512, value_bytes: 512 };
        terminal::out_line(&format!(
            "Start data scale check for work load [{keys} key-value pairs, {} bytes per key-value, {} concurrent clients].",
            size.key_bytes + size.value_bytes,
            clients.len()
        ));
        let measured = measure(&clients, &prefix, size, Pace::count(keys)).await?;
        let after = memory_bytes(&client, "after").await;
        let revision = delete(&client, &prefix).await.map_err(Failure::error)?;
        compact_and_defragment(&client, flags, revision).await?;
        if measured.is_interrupted {
            return Err(Failure::new(Exit::Interrupted, "the check was interrupted"));
        }
        let used_mb = (after? - before) / f64::from(1 << 20);
        let errors = error_lines(&measured);
        if errors.is_empty() {
            terminal::out_line(&format!("PASS: Approximate system memory used : {used_mb:.2} MB."));
            return Ok(());
        }
        errors.iter().for_each(|line| terminal::out_line(line));
        Err(Failure::silent(Exit::Error))
    })
}

/// Refuses to run if there are keys with this prefix, since the check deletes them. `quote` surrounds the command in the advice.
async fn refuse_existing_keys(globals: &Globals, prefix: &str, quote: &str) -> Outcome {
    let request = Get::new(Keys::prefix(prefix)).limit(1);
    let found = globals.client().await?.execute(request).await.map_err(Failure::error)?;
    if found.kvs.is_empty() {
        return Ok(());
    }
    let quoted = strconv::quote(prefix.as_bytes());
    let advice = format!("{quote}etcdctl del --prefix {}{quote}", gotext::shell_quote(prefix));
    let text = format!("prefix {quoted} has keys. Delete with {advice} first");
    Err(Failure::new(Exit::InvalidInput, text))
}

/// Makes clients with connections of their own, and waits until these exist, so that they are not measured.
async fn connect(globals: &Globals, count: usize) -> Result<Vec<Client>, Failure> {
    let files = getrlimit(Resource::Nofile);
    // Large checks have more connections than the usual limit of open files. If it cannot be raised, connecting fails.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files });
    let mut connecting = JoinSet::new();
    for _ in 0..count {
        let globals = globals.clone();
        connecting.spawn(async move {
            let client = globals.client_without_timeout().await?;
            let connected = client.clone().with_timeout(Some(CONNECT_TIMEOUT)).connected().await;
            connected.map(|()| client).map_err(Failure::error)
        });
    }
    let mut clients = Vec::new();
    while let Some(client) = connecting.join_next().await {
        clients.push(client.map_err(Failure::error)??);
    }
    Ok(clients)
}

/// The client for the calls before and after the check.
fn cleaner(clients: &[Client]) -> Result<Client, Failure> {
    let client = clients.first().cloned().ok_or_else(|| Failure::error("there are no clients"))?;
    Ok(client.with_timeout(Some(CLEANUP_TIMEOUT)))
}

/// Writes keys and shows the progress. After a signal no more writes begin, so that the keys are deleted and the result is shown.
async fn measure(
    clients: &[Client],
    prefix: &str,
    size: KeySize,
    pace: Pace,
) -> Result<Measured, Failure> {
    let mut interrupted = interruptions()?;
    let pace = Arc::new(pace);
    let progress = Progress::start(&pace);
    let mut writing = pin!(write_keys(clients, prefix, size, &pace));
    let measured = tokio::select! {
        measured = &mut writing => measured?,
        _ = interrupted.wait_for(|interrupted| *interrupted) => {
            pace.stop();
            writing.await?
        }
    };
    progress.finish(&pace);
    Ok(measured)
}

/// Deletes all keys of the check. Returns the revision.
async fn delete(client: &Client, prefix: &str) -> client::Result<i64> {
    let response = client.execute(Delete::new(Keys::prefix(prefix))).await?;
    Ok(response.header.map_or(0, |header| header.revision))
}

/// Does what `--auto-compact` and `--auto-defrag` ask for.
async fn compact_and_defragment(client: &Client, flags: &Flags, revision: i64) -> Outcome {
    if flags.bool("auto-compact") {
        terminal::out_line(&format!("Compacting with revision {revision}"));
        let request = CompactionRequest { revision, physical: true };
        client.compact(request).await.map_err(Failure::error)?;
        terminal::out_line(&format!("Compacted with revision {revision}"));
    }
    if flags.bool("auto-defrag") {
        for endpoint in client.endpoints() {
            let quoted = strconv::quote(endpoint.as_bytes());
            terminal::out_line(&format!("Defragmenting {quoted}"));
            member_at(client, &endpoint)?.defragment().await.map_err(Failure::error)?;
            terminal::out_line(&format!("Defragmented {quoted}"));
        }
    }
    Ok(())
}

/// Reads how much memory the first endpoint's member uses. `moment` is for the error.
async fn memory_bytes(client: &Client, moment: &str) -> Result<f64, Failure> {
    const NAME: &str = "process_resident_memory_bytes";
    let found = match client.metrics().await {
        Ok(metrics) => parse_metric(&metrics, NAME).ok_or(format!("could not find: {NAME}")),
        Err(error) => Err(format!("fetch error: {}", error.message())),
    };
    found.map_err(|reason| {
        terminal::out_line(&reason);
        terminal::out_line(&format!("FAIL: Could not read {NAME} {moment} the put operations."));
        Failure::silent(Exit::Error)
    })
}

/// Finds a metric without labels in Prometheus' text format.
fn parse_metric(metrics: &str, name: &str) -> Option<f64> {
    metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_perf_has_the_lines_and_limits_of_etcdctl() {
        let lines = |measured: &Measured| -> Vec<String> {
            judge(measured, 150).into_iter().map(|(_, line)| line).collect()
        };
        let mut measured = Measured::default();
        for _ in 0..300 {
            measured.add(Ok(()), Duration::from_millis(250));
        }
        measured.duration = Duration::from_millis(2100);
        let passed = [
            "PASS: Throughput is 143 writes/s",
            "PASS: Slowest request took 0.250000s",
            "PASS: Stddev is 0.000000s",
        ];
        assert_eq!(lines(&measured), passed);
        measured.add(Ok(()), Duration::from_secs(3));
        measured.add(Err("x".to_owned()), Duration::ZERO);
        measured.duration = Duration::from_secs(4);
        let failed = [
            "FAIL: too many errors",
            "FAIL: ERROR(x) -> 1",
            "FAIL: Throughput too low: 76 writes/s",
            "Slowest request took too long: 3.000000s",
            "Stddev too high: 0.158244s",
        ];
        assert_eq!(lines(&measured), failed);
    }

    #[test]
    fn check_datascale_finds_the_memory_among_the_metrics() {
        let metrics = "# TYPE a gauge\na_max 5\na{b=\"c\"} 6\na 1.5e+07\n";
        assert_eq!(parse_metric(metrics, "a"), Some(1.5e7));
        assert_eq!(parse_metric(metrics, "b"), None);
    }
}
