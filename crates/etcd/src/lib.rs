//! The parts of the `etcd` program: discovery of the other members, and settings of the process ([`memory`],
//! [`descriptors`], [`os_text`]). `main.rs` has the program itself; the member is [`server::Member`]. [`gateway`] and [`grpc_proxy`] are the
//! subcommands `etcd gateway` and `etcd grpc-proxy`.

pub mod descriptors;
pub mod discovery;
pub mod gateway;
pub mod grpc_proxy;
pub mod log;
pub mod memory;
pub mod os_text;
mod proxy_command;
pub mod threads;

use std::io;
use std::num::NonZero;

/// Each worker keeps freed memory for itself, which `--memory-limit` does not count.
const WORKER_THREADS_MAX: usize = 8;

/// Starts the threads that serve clients. It leaves one core to other threads, unless `TOKIO_WORKER_THREADS` sets their number.
///
/// # Errors
/// The process is out of descriptors or cannot start threads, or the variable is invalid.
pub fn runtime(thread_name: &str) -> io::Result<tokio::runtime::Runtime> {
    threads::check()?;
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    let threads = match std::env::var("TOKIO_WORKER_THREADS").unwrap_or_default().as_str() {
        "" => (cores - 1).clamp(1, WORKER_THREADS_MAX),
        text => text
            .parse()
            .map(NonZero::get)
            .map_err(|_| io::Error::other("TOKIO_WORKER_THREADS must be a number above 0"))?,
    };
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .enable_all()
        .thread_name(thread_name)
        .build()
}
