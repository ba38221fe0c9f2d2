//! The `preStop` hook of retcd's Helm chart: `entrypoint pre-stop DELAY WAIT`, both in seconds.
//!
//! Kubernetes sends SIGTERM when the hook ends. The hook lasts for `DELAY`, in which the pod leaves the Service, and then for at most
//! `WAIT` while the member says that the quorum needs it. The member decides that, in `automation::pre_stop`.
//!
//! The pod's grace period covers `WAIT`, and a hung member would use all of it. So the hook leaves `entrypoint kill-member` behind, which
//! sends SIGKILL in time. That needs `shareProcessNamespace`: process 1 cannot be killed from its own namespace.
//!
//! The kubelet does not end a running hook at `kubectl delete --force`, and the member would keep its volume from the new pod. So the
//! hook also ends when the headless Service in `RETCD_SERVICE` no longer lists this pod. It does list terminating pods.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream, ToSocketAddrs as _, UdpSocket};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};

/// The first argument of the hook.
pub(crate) const HOOK: &str = "pre-stop";
/// The first argument of the process that the hook leaves behind.
pub(crate) const KILL: &str = "kill-member";

/// The port of the chart's probes.
const METRICS_PORT: u16 = 2381;
/// The member needs 2.5 s if another one is silent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two requests.
const POLL: Duration = Duration::from_millis(200);
/// Time for the first verdict. It covers an election. A member that has none by then is hung, not started, or without a quorum.
const FIRST_VERDICT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a verdict to wait stays valid. It covers a restart of the only other member, or a short failure of DNS.
const WAIT_VALIDITY: Duration = Duration::from_secs(60);
/// Time from SIGTERM to SIGKILL: Kubernetes' default.
const KILL_AFTER: Duration = Duration::from_secs(30);
/// Pause between two lookups of the Service.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(3);
/// The pod is gone after this many responses in a row without it. They take 45 s, because CoreDNS's cache can lack a new pod for 30 s.
const MISSES_MAX: u32 = 15;

/// The member's response.
#[derive(Debug, Clone, Copy)]
enum Verdict {
    Stop,
    Wait,
    Unknown,
}

/// When the hook ends. All times count from its start.
#[derive(Debug)]
struct Deadline {
    earliest: Duration,
    latest: Duration,
    by_verdict: Duration,
}

impl Deadline {
    fn new(delay: Duration, wait: Duration) -> Self {
        Self {
            earliest: delay,
            latest: delay.saturating_add(wait),
            by_verdict: FIRST_VERDICT_TIMEOUT,
        }
    }

    /// Records a verdict, and returns whether the hook ends.
    fn is_over(&mut self, verdict: Verdict, now: Duration) -> bool {
        match verdict {
            Verdict::Stop => self.by_verdict = now,
            Verdict::Wait => self.by_verdict = now + WAIT_VALIDITY,
            Verdict::Unknown => {}
        }
        now >= self.by_verdict.clamp(self.earliest, self.latest)
    }
}

/// Runs the hook.
pub(crate) fn hook(arguments: &[String]) -> Result<()> {
    let [delay, wait] = arguments else { bail!("usage: entrypoint {HOOK} DELAY WAIT") };
    let seconds = |text: &str| {
        text.parse().map(Duration::from_secs).with_context(|| format!("read the seconds {text:?}"))
    };
    let (mut deadline, start) = (Deadline::new(seconds(delay)?, seconds(wait)?), Instant::now());
    let service = std::env::var("RETCD_SERVICE").ok();
    // A lookup can block for longer than the member may go without a request.
    let removal = std::thread::spawn(move || {
        wait_for_removal(std::iter::repeat_with(|| {
            std::thread::sleep(LOOKUP_INTERVAL);
            lists_this_pod(service.as_deref()?)
        }));
    });
    while !removal.is_finished()
        && !deadline.is_over(ask().unwrap_or(Verdict::Unknown), start.elapsed())
    {
        std::thread::sleep(POLL);
    }
    // The container runtime waits for every process that has the hook's output open.
    let mut kill = Command::new(std::env::current_exe().context("find the entrypoint")?);
    kill.arg(KILL).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    kill.spawn().map(drop).with_context(|| format!("start {KILL}"))
}

/// Consumes results of [`lists_this_pod`] until they show that the pod is gone. A failed lookup shows nothing.
fn wait_for_removal(lookups: impl Iterator<Item = Option<bool>>) {
    let mut misses = 0;
    for is_listed in lookups.flatten() {
        misses = if is_listed { 0 } else { misses + 1 };
        if misses == MISSES_MAX {
            return;
        }
    }
}

/// Returns whether a name has an address of this pod, or `None` if the lookup fails.
fn lists_this_pod(service: &str) -> Option<bool> {
    let is_remote = |address| {
        UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
    };
    Some(!(service, 0).to_socket_addrs().ok()?.all(is_remote))
}

fn ask() -> std::io::Result<Verdict> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, METRICS_PORT));
    let mut stream = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT)?;
    stream.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    stream.write_all(
        b"POST /retcd/pre-stop HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
    )?;
    let mut status = [0; b"HTTP/1.1 200".len()];
    stream.read_exact(&mut status)?;
    Ok(match &status {
        b"HTTP/1.1 200" => Verdict::Stop,
        b"HTTP/1.1 409" => Verdict::Wait,
        _ => Verdict::Unknown,
    })
}

/// Kills the member of this container after [`KILL_AFTER`]. Normally the container ends first, and this process with it.
pub(crate) fn kill_member() -> Result<()> {
    std::thread::sleep(KILL_AFTER);
    let container = std::fs::read_link("/proc/self/ns/mnt").context("identify the container")?;
    for process in std::fs::read_dir("/proc").context("list the processes")?.flatten() {
        let path = process.path();
        let id = process.file_name().to_str().and_then(|name| name.parse().ok());
        if let Some(id) = id.and_then(Pid::from_raw)
            && std::fs::read(path.join("comm")).is_ok_and(|name| name == b"etcd\n")
            && std::fs::read_link(path.join("ns/mnt")).is_ok_and(|other| other == container)
        {
            kill_process(id, Signal::KILL).context("kill the member")?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Stop, Unknown, Wait};
    use super::*;

    /// Returns the second in which a hook with a delay of 5 s and a wait of 1,000 s ends.
    fn end(verdict_at: impl Fn(u64) -> Verdict) -> u64 {
        let mut deadline = Deadline::new(Duration::from_secs(5), Duration::from_secs(1000));
        (0..2000).find(|now| deadline.is_over(verdict_at(*now), Duration::from_secs(*now))).unwrap()
    }

    #[test]
    fn hook_follows_the_last_verdict_within_its_limits() {
        assert_eq!(end(|_| Stop), 5);
        assert_eq!(end(|_| Wait), 1005);
        assert_eq!(end(|now| if now < 100 { Wait } else { Stop }), 100);
        assert_eq!(end(|now| if now < 3 { Stop } else { Wait }), 1005);
    }

    #[test]
    fn pod_is_gone_only_if_the_service_keeps_responding_without_it() {
        let lookups = |result: fn(u32) -> Option<bool>| {
            let mut numbers = 0..1000;
            wait_for_removal(numbers.by_ref().map(result));
            numbers.start
        };
        assert_eq!(lookups(|number| Some(number < 100)), 115);
        assert_eq!(lookups(|number| (number % 2 == 1).then_some(false)), 30);
        assert_eq!(lookups(|number| Some(number % 12 == 11)), 1000);
        assert_eq!(lookups(|_| None), 1000);
        assert_eq!(lists_this_pod("127.0.0.1"), Some(true));
    }

    #[test]
    fn hook_ends_if_the_member_stays_without_a_verdict() {
        assert_eq!(end(|_| Unknown), 10);
        assert_eq!(end(|now| if now < 3 { Stop } else { Unknown }), 5);
        assert_eq!(end(|now| if now <= 100 { Wait } else { Unknown }), 160);
        assert_eq!(end(|now| if (100..130).contains(&now) { Unknown } else { Wait }), 1005);
    }
}
