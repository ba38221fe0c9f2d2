//! The least CPU time that a put can take on this machine: a server that makes the system calls of a put, and does nothing else.
//!
//! ```text
//! cargo run --release -p bench --example put_floor -- 1000          # puts a second
//! cargo run --release -p bench --example put_floor -- 500 event     # each of them also sends an event to a watcher
//! cargo run --release -p bench --example put_floor -- 500 --members 3 --val-size 2048
//! ```
//!
//! Like `etcd`, a single member has a thread for connections and one for the log:
//!
//! ```text
//!  client ──► connection thread ──► log thread: write, fdatasync ──► connection thread ──► client, watcher
//! ```
//!
//! [`cluster`] has the three members.

#![allow(clippy::print_stdout, reason = "the result")]

mod cluster;

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::num::NonZeroU16;
use std::os::unix::fs::FileExt as _;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use clap::Parser;

const SECONDS: u32 = 3;
/// About the bytes of a put besides its value.
const REQUEST_OVERHEAD: usize = 104;
const RESPONSE: [u8; 100] = [1; 100];
/// Written before the measurement, like a segment of the log.
const FILE_BYTES: usize = 64 * 1024 * 1024;

#[derive(Parser)]
struct Arguments {
    /// Puts a second.
    rate: NonZeroU16,
    /// Each put also sends an event to a watcher.
    #[arg(value_parser = ["event"])]
    event: Option<String>,
    /// Members of the cluster.
    #[arg(long, default_value = "1", value_parser = ["1", "3"])]
    members: String,
    /// Bytes in a value.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u16).range(..=16_384))]
    val_size: u16,
}

/// A thread of a server. It returns its CPU time.
type Thread = thread::JoinHandle<Result<Duration>>;

/// The sockets of a member: to its client, and to its watcher if there are events.
struct Served {
    client: TcpStream,
    watcher: Option<TcpStream>,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let puts = u32::from(arguments.rate.get()) * SECONDS;
    let request = vec![cluster::PUT; REQUEST_OVERHEAD + usize::from(arguments.val_size)];
    let (mut clients, mut members) = (Vec::new(), Vec::new());
    for _ in 0..arguments.members.parse::<u8>()? {
        let (client, served) = socket_pair()?;
        let (mut events, watcher) = socket_pair()?;
        thread::spawn(move || while events.read(&mut [0; 4096]).is_ok_and(|count| count > 0) {});
        clients.push(client);
        members.push(Served { client: served, watcher: arguments.event.as_ref().map(|_| watcher) });
    }
    let threads = match members.try_into() {
        Ok(three) => cluster::start(three, request.len())?,
        Err(mut one) => start(Vec::remove(&mut one, 0), request.len())?,
    };

    let begin = Instant::now();
    for (number, mut client) in (0..puts).zip(clients.iter().cycle()) {
        let start = begin + Duration::from_secs(SECONDS.into()) * number / puts;
        thread::sleep(start.saturating_duration_since(Instant::now()));
        client.write_all(&request)?;
        client.read_exact(&mut [0; RESPONSE.len()])?;
    }
    let elapsed = begin.elapsed();
    // The slowest member completes the last put.
    thread::sleep(Duration::from_millis(100));
    drop(clients);
    let mut cpu = Duration::ZERO;
    for thread in threads {
        cpu += thread.join().ok().context("a thread panicked")??;
    }
    println!(
        "{:.0} puts a second, {:.4} ms of CPU time for one",
        f64::from(puts) / elapsed.as_secs_f64(),
        cpu.as_secs_f64() * 1000.0 / f64::from(puts)
    );
    Ok(())
}

/// Returns both ends of a TCP connection.
fn socket_pair() -> Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let pair = (TcpStream::connect(listener.local_addr()?)?, listener.accept()?.0);
    pair.0.set_nodelay(true)?;
    pair.1.set_nodelay(true)?;
    Ok(pair)
}

/// Starts a single member.
fn start(served: Served, request_bytes: usize) -> Result<Vec<Thread>> {
    let file = prepare_file()?;
    let (to_log, requests) = mpsc::channel();
    let (to_connection, written) = mpsc::channel();
    Ok(vec![
        thread::spawn(move || serve(served, request_bytes, &to_log, &written)),
        thread::spawn(move || write_log(&file, &requests, |_| Ok(to_connection.send(())?))),
    ])
}

/// Answers each request after the log thread has written it. Returns the thread's CPU time.
fn serve(
    mut served: Served,
    request_bytes: usize,
    log: &mpsc::Sender<Vec<u8>>,
    written: &mpsc::Receiver<()>,
) -> Result<Duration> {
    let begin = cpu_time()?;
    let mut request = vec![0; request_bytes];
    while served.client.read_exact(&mut request).is_ok() {
        log.send(request.clone())?;
        written.recv()?;
        served.respond()?;
    }
    Ok(cpu_time()?.saturating_sub(begin))
}

impl Served {
    fn respond(&mut self) -> Result<()> {
        self.client.write_all(&RESPONSE)?;
        Ok(self.watcher.as_mut().map_or(Ok(()), |watcher| watcher.write_all(&RESPONSE))?)
    }
}

/// Creates a file without a name in the working directory.
fn prepare_file() -> Result<File> {
    let path = format!("put_floor.{}", std::process::id());
    let file = File::create_new(&path)?;
    fs::remove_file(path)?;
    file.write_all_at(&vec![0; FILE_BYTES], 0)?;
    file.sync_all()?;
    Ok(file)
}

/// Writes each request to the file. Returns the thread's CPU time.
fn write_log(
    file: &File,
    requests: &mpsc::Receiver<Vec<u8>>,
    written: impl Fn(Vec<u8>) -> Result<()>,
) -> Result<Duration> {
    let begin = cpu_time()?;
    let mut offset = 0;
    for request in requests {
        write_record(file, &mut offset, &request)?;
        written(request)?;
    }
    Ok(cpu_time()?.saturating_sub(begin))
}

/// Writes and syncs a record, and advances the offset.
fn write_record(file: &File, offset: &mut u64, record: &[u8]) -> Result<()> {
    file.write_all_at(record, *offset % FILE_BYTES as u64)?;
    *offset += record.len() as u64;
    Ok(file.sync_data()?)
}

/// Returns the CPU time of this thread.
fn cpu_time() -> Result<Duration> {
    let text = fs::read_to_string("/proc/thread-self/schedstat")?;
    let nanoseconds = text.split_whitespace().next().context("an empty schedstat")?.parse()?;
    Ok(Duration::from_nanos(nanoseconds))
}
