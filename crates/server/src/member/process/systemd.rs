//! Notifies systemd that the member is ready, and that it is alive: datagrams to the socket in `NOTIFY_SOCKET`
//! (`sd_notify(3)`).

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
    loop {
        // If the node loop hangs, stay silent, so that the watchdog acts.
        if !server.raft.status.is_silent_for(interval)
            && let Err(error) = notify(b"WATCHDOG=1")
        {
            tracing::warn!(error = %error, "failed to notify the watchdog of systemd");
        }
        tokio::time::sleep(interval / 2).await;
    }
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
}
