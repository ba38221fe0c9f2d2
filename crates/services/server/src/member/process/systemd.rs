//! Notifies systemd that the member is ready, and that it is alive: datagrams to the socket in `NOTIFY_SOCKET`
//! (`sd_notify(3)`).

use std::ffi::OsString;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::time::Duration;

use crate::member::Member;
use crate::state::Server;

/// Notifies systemd that this member is ready, and from then on that it is alive, if systemd has a watchdog.
pub fn member_ready(member: &mut Member) {
    ready();
    if let Some(interval) = watchdog_interval() {
        member.tasks.spawn(watch(Arc::clone(&member.server), interval));
    }
}

/// Notifies systemd that the member is ready. If systemd did not ask for that, this only writes to the log, as etcd does.
pub fn ready() {
    tracing::info!("notifying init daemon");
    match notify(b"READY=1") {
        Ok(()) => tracing::info!("successfully notified init daemon"),
        Err(error) => tracing::error!(error = %error, "failed to notify systemd for readiness"),
    }
}

fn notify(message: &[u8]) -> io::Result<()> {
    match std::env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty()) {
        Some(socket) => send(socket.as_bytes(), message),
        None => Ok(()),
    }
}

/// Returns the interval in which systemd expects to hear from this process (`WatchdogSec=`), if it does.
fn watchdog_interval() -> Option<Duration> {
    let text = |name: &str| std::env::var(name).ok();
    text("NOTIFY_SOCKET")?;
    interval_of(&text("WATCHDOG_USEC")?, text("WATCHDOG_PID").as_deref(), std::process::id())
}

fn interval_of(micros: &str, pid: Option<&str>, own_pid: u32) -> Option<Duration> {
    if pid.is_some_and(|pid| pid.parse() != Ok(own_pid)) {
        return None;
    }
    micros.parse().ok().filter(|micros| *micros > 0).map(Duration::from_micros)
}

/// Notifies systemd twice in each interval, as long as the node loop ticks.
async fn watch(server: Arc<Server>, interval: Duration) {
    let socket = std::env::var_os("NOTIFY_SOCKET").unwrap_or_default();
    if socket.is_empty() {
        return;
    }
    loop {
        // If the node loop hangs, stay silent, so that the watchdog acts.
        if !server.raft.status.is_silent_for(interval)
            && let Err(error) = send_alive(socket.clone()).await
        {
            tracing::warn!(error = %error, "failed to notify the watchdog of systemd");
        }
        tokio::time::sleep(interval / 2).await;
    }
}

/// Notifies the watchdog from a thread that may block: a send waits while the socket's queue is full.
async fn send_alive(socket: OsString) -> io::Result<()> {
    tokio::task::spawn_blocking(move || send(socket.as_bytes(), b"WATCHDOG=1")).await?
}

/// Sends a datagram to a Unix socket. `@` at the start of the name stands for the abstract namespace.
fn send(socket: &[u8], message: &[u8]) -> io::Result<()> {
    let address = match socket.strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(std::ffi::OsStr::from_bytes(socket))?,
    };
    UnixDatagram::unbound()?.send_to_addr(message, &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_watchdog_is_only_for_the_named_process() {
        let second = Some(Duration::from_secs(1));
        assert_eq!(interval_of("1000000", None, 7), second);
        assert_eq!(interval_of("1000000", Some("7"), 7), second);
        assert_eq!(interval_of("1000000", Some("8"), 7), None);
        assert_eq!(interval_of("0", None, 7), None);
        assert_eq!(interval_of("x", None, 7), None);
    }

    #[test]
    fn systemd_notification_reaches_path_and_abstract_sockets() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let name = format!("retcd-test-{}", std::process::id());
        let at_path = SocketAddr::from_pathname(&path).unwrap();
        let at_name = SocketAddr::from_abstract_name(&name).unwrap();
        let given_name = format!("@{name}");
        let given_path = path.to_str().unwrap().to_owned();
        for (address, given) in [(at_path, given_path), (at_name, given_name)] {
            let init = UnixDatagram::bind_addr(&address).unwrap();
            send(given.as_bytes(), b"READY=1").unwrap();
            let mut message = [0; 16];
            let length = init.recv(&mut message).unwrap();
            assert_eq!(&message[..length], b"READY=1");
        }
        assert!(send(b"/nowhere/notify", b"READY=1").is_err());
    }

    #[tokio::test]
    async fn systemd_that_does_not_read_does_not_block_the_runtime() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("notify");
        let init = UnixDatagram::bind(&path).unwrap();
        // A new sender each time, so that the receiver's queue fills and not the sender's buffer.
        let try_send = || {
            let sender = UnixDatagram::unbound().unwrap();
            sender.set_nonblocking(true).unwrap();
            sender.send_to(b"x", &path)
        };
        while try_send().is_ok() {}
        let (resume, resumed) = std::sync::mpsc::channel();
        let reader = std::thread::spawn(move || {
            let was_resumed = resumed.recv_timeout(Duration::from_secs(30)).is_ok();
            while init.recv(&mut [0; 16]).unwrap() != b"WATCHDOG=1".len() {}
            was_resumed
        });
        let (sent, _) = tokio::join!(biased; send_alive(path.into()), async { resume.send(()) });
        sent.unwrap();
        assert!(reader.join().unwrap(), "the other task did not run while the queue was full");
    }
}
