//! `/debug/pprof/`: CPU time of each thread, for `go tool pprof`.
//!
//! Go's runtime profiles functions. A Rust program would have to unwind stacks in a signal handler, and the
//! libraries for that sometimes crash the program, which is not acceptable for a database. So `profile` shows
//! threads. Each thread is a stage that requests pass through (`apply`, `wal`, `commit`, the workers of `rpc`), so
//! the profile tells which stage lacks CPU time, and how long it waited for a CPU. For functions use `perf record`
//! from outside; the released programs contain the symbols and line numbers that it needs.
//!
//! The figures come from the kernel (`/proc/self/task/TID/schedstat`), and are read ten times a second. Time that a
//! thread used between the last reading and its end is lost.
//!
//! Requests for Go's other profiles get the reason why there is none (501).
//!
//! Upstream: net/http/pprof as server/embed/serve.go registers it.

mod encoding;
mod threads;

use std::time::{Duration, SystemTime};

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{Html, IntoResponse as _, Response};

use threads::ThreadTimes;

/// Path of the profiles.
pub const PREFIX: &str = "/debug/pprof/";

/// Duration of a profile if the request names none. Same as in Go.
const DEFAULT: Duration = Duration::from_secs(30);
/// Longest duration, so that a forgotten request ends.
const MAX: Duration = Duration::from_secs(3600);
/// Interval between two readings of the threads' times.
const INTERVAL: Duration = Duration::from_millis(100);

/// This header tells `go tool pprof` to show the text of an error.
const IS_PPROF: HeaderName = HeaderName::from_static("x-go-pprof");

const INDEX: &str = "<html><head><title>/debug/pprof/</title></head><body>\n\
    <p><a href=\"profile?seconds=30\">profile</a>: CPU time of each thread, for <code>go tool pprof</code>; \
    runs for the given number of seconds, 30 by default</p>\n\
    <p><a href=\"cmdline\">cmdline</a>: the command line</p>\n\
    <p>For functions: <code>perf record -g -p PID</code></p>\n\
    </body></html>\n";

/// Answers a request for `name`, the part of the path after [`PREFIX`]. The answer can contain `command_line`, which
/// must not hold secrets.
pub async fn answer(command_line: &[String], name: &str, query: &str) -> Response {
    match name {
        "" => with_nosniff(Html(INDEX).into_response()),
        "cmdline" => {
            let text = [(header::CONTENT_TYPE, "text/plain; charset=utf-8")];
            with_nosniff((text, command_line.join("\0")).into_response())
        }
        "profile" => profile(duration(query)).await,
        "heap" | "allocs" => refuse(
            "the allocator does not track allocations; see process_resident_memory_bytes in /metrics",
        ),
        "goroutine" => refuse("there are no goroutines; /debug/pprof/profile shows the threads"),
        "block" | "mutex" | "threadcreate" | "trace" => {
            refuse("it comes from the Go runtime, which this binary does not have")
        }
        "symbol" => refuse("profiles already contain their symbols"),
        _ => failure(StatusCode::NOT_FOUND, "Unknown profile"),
    }
}

/// Returns the duration of the profile. An invalid number of seconds counts as none.
fn duration(query: &str) -> Duration {
    query
        .split('&')
        .find_map(|pair| pair.strip_prefix("seconds="))
        .and_then(|seconds| seconds.parse().ok())
        .filter(|&seconds| seconds > 0)
        .map_or(DEFAULT, |seconds| Duration::from_secs(seconds).min(MAX))
}

async fn profile(duration: Duration) -> Response {
    let start = SystemTime::now();
    let began = tokio::time::Instant::now();
    let end = began + duration;
    let mut times = ThreadTimes::default();
    loop {
        // Reading `/proc` needs no disk, but several system calls for each thread.
        let looked = tokio::task::spawn_blocking(move || times.read_all().map(|()| times)).await;
        times = match looked {
            Ok(Ok(looked)) => looked,
            Ok(Err(error)) => {
                let text = format!("cannot read thread statistics from the kernel: {error}");
                return failure(StatusCode::INTERNAL_SERVER_ERROR, &text);
            }
            // The runtime is shutting down.
            Err(_) => return failure(StatusCode::SERVICE_UNAVAILABLE, "etcd is stopping"),
        };
        let now = tokio::time::Instant::now();
        if end <= now {
            break;
        }
        tokio::time::sleep_until(end.min(now + INTERVAL)).await;
    }
    let bytes = encoding::encode(&times.totals(), start, began.elapsed());
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream"),
        (header::CONTENT_DISPOSITION, "attachment; filename=\"profile\""),
    ];
    with_nosniff((headers, bytes).into_response())
}

/// Answers that this profile does not exist, with the reason.
fn refuse(reason: &str) -> Response {
    failure(StatusCode::NOT_IMPLEMENTED, &format!("no such profile: {reason}"))
}

fn failure(status: StatusCode, text: &str) -> Response {
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8")),
        (IS_PPROF, HeaderValue::from_static("1")),
    ];
    with_nosniff((status, headers, format!("{text}\n")).into_response())
}

fn with_nosniff(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

#[cfg(test)]
mod tests;
