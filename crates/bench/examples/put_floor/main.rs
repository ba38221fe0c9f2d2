//! The least CPU time that a put can take on this machine: a server that makes the system calls of a put, and does nothing else.
//!
//! ```text
//! cargo run --release -p bench --example put_floor -- 1000          # puts a second
//! cargo run --release -p bench --example put_floor -- 500 event     # each of them also sends an event to a watcher
//! ```
//!
//! Like `etcd`, it has a thread for connections and one for the log:
//!
//! ```text
//!  client ──► connection thread ──► log thread: write, fdatasync ──► connection thread ──► client, watcher
//! ```

#![allow(clippy::print_stdout, reason = "the result")]

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::num::NonZeroU16;
use std::os::unix::fs::FileExt as _;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};

const SECONDS: u32 = 3;
/// About the bytes of a put of 256 bytes, and of its response.
const REQUEST: [u8; 360] = [1; 360];
const RESPONSE: [u8; 100] = [1; 100];
/// Written before the measurement, like a segment of the log.
const FILE_BYTES: usize = 64 * 1024 * 1024;

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (rate, has_event) = match &arguments[..] {
        [rate] => (rate, false),
        [rate, event] if event == "event" => (rate, true),
        _ => bail!("usage: put_floor PUTS_A_SECOND [event]"),
    };
    let rate: NonZeroU16 = rate.parse().context("puts a second")?;
    let puts = u32::from(rate.get()) * SECONDS;
    let file = prepare_file()?;

    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let mut client = TcpStream::connect(address)?;
    let connection = listener.accept()?.0;
    let mut watcher = TcpStream::connect(address)?;
    let watch = has_event.then_some(listener.accept()?.0);
    for stream in [&client, &connection].into_iter().chain(&watch) {
        stream.set_nodelay(true)?;
    }

    let (to_log, requests) = mpsc::channel();
    let (to_connection, written) = mpsc::channel();
    let log = thread::spawn(move || write_log(&file, &requests, &to_connection));
    let server = thread::spawn(move || serve(connection, watch, &to_log, &written));
    let events = thread::spawn(move || while watcher.read(&mut [0; 4096]).is_ok_and(|n| n > 0) {});

    let begin = Instant::now();
    for number in 0..puts {
        let start = begin + Duration::from_secs(SECONDS.into()) * number / puts;
        thread::sleep(start.saturating_duration_since(Instant::now()));
        client.write_all(&REQUEST)?;
        client.read_exact(&mut [0; RESPONSE.len()])?;
    }
    let elapsed = begin.elapsed();
    drop(client);
    let mut cpu = Duration::ZERO;
    for thread in [server, log] {
        cpu += thread.join().ok().context("a thread panicked")??;
    }
    events.join().ok().context("the watcher panicked")?;
    println!(
        "{:.0} puts a second, {:.4} ms of CPU time for one",
        f64::from(puts) / elapsed.as_secs_f64(),
        cpu.as_secs_f64() * 1000.0 / f64::from(puts)
    );
    Ok(())
}

/// Answers each request after the log thread has written it. Returns the thread's CPU time.
fn serve(
    mut connection: TcpStream,
    mut watch: Option<TcpStream>,
    log: &mpsc::Sender<[u8; REQUEST.len()]>,
    written: &mpsc::Receiver<()>,
) -> Result<Duration> {
    let begin = cpu_time()?;
    let mut request = REQUEST;
    while connection.read_exact(&mut request).is_ok() {
        log.send(request)?;
        written.recv()?;
        connection.write_all(&RESPONSE)?;
        if let Some(watch) = &mut watch {
            watch.write_all(&RESPONSE)?;
        }
    }
    Ok(cpu_time()?.saturating_sub(begin))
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
    requests: &mpsc::Receiver<[u8; REQUEST.len()]>,
    written: &mpsc::Sender<()>,
) -> Result<Duration> {
    let begin = cpu_time()?;
    let mut offset = 0;
    for request in requests {
        file.write_all_at(&request, offset % FILE_BYTES as u64)?;
        offset += request.len() as u64;
        file.sync_data()?;
        written.send(())?;
    }
    Ok(cpu_time()?.saturating_sub(begin))
}

/// Returns the CPU time of this thread.
fn cpu_time() -> Result<Duration> {
    let text = fs::read_to_string("/proc/thread-self/schedstat")?;
    let nanoseconds = text.split_whitespace().next().context("an empty schedstat")?.parse()?;
    Ok(Duration::from_nanos(nanoseconds))
}
