//! Finds the process that has opened a TCP connection.
//!
//! The fast way copies the processes' sockets (`pidfd_getfd`) and asks them for their addresses. Containers often forbid
//! that call. Then `/proc/net/tcp` gives the addresses, but reading it takes tens of milliseconds.
//!
//! Either scan takes as long as many messages, and the proxy forwards nothing meanwhile. So one scan answers for all connections that were
//! open at its start. With a scan for each connection, healthy links would stall on a busy machine, and their members would connect again.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::os::fd::RawFd;

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use tokio::time::Instant;

/// The local and the remote address of a socket.
pub(super) type Addresses = (SocketAddr, SocketAddr);

/// The result of the latest scan.
#[derive(Debug, Default)]
pub(super) struct Owners {
    scanned_at: Option<Instant>,
    keys: BTreeMap<Addresses, usize>,
}

impl Owners {
    /// Returns the key of the process that has a socket, which was open at `open_at`.
    pub(super) fn find(
        &mut self,
        pids: &BTreeMap<usize, u32>,
        socket: Addresses,
        open_at: Instant,
    ) -> Option<usize> {
        if self.scanned_at.is_none_or(|scanned_at| scanned_at <= open_at) {
            self.scanned_at = Some(Instant::now());
            self.keys = scan_copies(pids).unwrap_or_else(|_| scan_table(pids));
        }
        self.keys.get(&socket).copied()
    }
}

fn scan_copies(pids: &BTreeMap<usize, u32>) -> Result<BTreeMap<Addresses, usize>, Errno> {
    let mut keys = BTreeMap::new();
    for (key, pid) in pids {
        match addresses_of(*pid) {
            Ok(sockets) => keys.extend(sockets.into_iter().map(|socket| (socket, *key))),
            Err(Errno::SRCH) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(keys)
}

/// Returns the addresses of a process's connected sockets.
fn addresses_of(pid: u32) -> Result<Vec<Addresses>, Errno> {
    let id = pid.try_into().ok().and_then(Pid::from_raw).ok_or(Errno::SRCH)?;
    let process = pidfd_open(id, PidfdFlags::empty())?;
    let mut addresses = Vec::new();
    for (fd, _) in sockets(pid) {
        let socket = match pidfd_getfd(&process, fd, PidfdGetfdFlags::empty()) {
            Ok(copy) => TcpStream::from(copy),
            // The process has closed it meanwhile.
            Err(Errno::BADF) => continue,
            Err(error) => return Err(error),
        };
        addresses.extend(socket.local_addr().ok().zip(socket.peer_addr().ok()));
    }
    Ok(addresses)
}

fn scan_table(pids: &BTreeMap<usize, u32>) -> BTreeMap<Addresses, usize> {
    let mut key_of_inode = BTreeMap::new();
    for (key, pid) in pids {
        key_of_inode.extend(sockets(*pid).map(|(_, inode)| (inode, *key)));
    }
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap_or_default();
    let rows = table.lines().filter_map(parse_row);
    rows.filter_map(|(socket, inode)| Some((socket, *key_of_inode.get(&inode)?))).collect()
}

/// The descriptor and the inode of each socket of a process; none if it has exited.
fn sockets(pid: u32) -> impl Iterator<Item = (RawFd, u64)> {
    let entries = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    entries.filter_map(|entry| {
        let target = std::fs::read_link(entry.path()).ok()?;
        let inode = target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()?;
        Some((entry.file_name().to_str()?.parse().ok()?, inode))
    })
}

/// Returns the addresses and the inode in a row of `/proc/net/tcp`.
fn parse_row(row: &str) -> Option<(Addresses, u64)> {
    // sl, local_address, rem_address, st, queues, timer, retransmissions, uid, timeout, inode
    let mut fields = row.split_whitespace().skip(1);
    let socket = (parse_address(fields.next()?)?, parse_address(fields.next()?)?);
    Some((socket, fields.nth(6)?.parse().ok()?))
}

/// Parses an address such as `0100007F:1F90`: the IP address in the machine's byte order, then the port.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (ip, port) = text.split_once(':')?;
    let ip = u32::from_str_radix(ip, 16).ok()?.to_ne_bytes();
    Some((ip, u16::from_str_radix(port, 16).ok()?).into())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn connect(listener: &TcpListener) -> (TcpStream, Addresses) {
        let remote = listener.local_addr().unwrap();
        let stream = TcpStream::connect(remote).unwrap();
        let local = stream.local_addr().unwrap();
        (stream, (local, remote))
    }

    #[test]
    fn owner_of_a_connection_is_found_by_both_addresses() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (_stream, socket) = connect(&listener);
        let pids = BTreeMap::from([(7, std::process::id())]);
        let mut owners = Owners::default();
        assert_eq!(owners.find(&pids, socket, Instant::now()), Some(7));
        assert_eq!(owners.find(&pids, (socket.0, socket.0), Instant::now()), None);
        // A read of the table can miss a row while other sockets close.
        testenv::wait_until("the table has it", || scan_table(&pids).get(&socket) == Some(&7));
    }

    #[test]
    fn only_a_newer_connection_causes_another_scan() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let [(_first, first), (_second, second)] = [connect(&listener), connect(&listener)];
        let (mut owners, open_at) = (Owners::default(), Instant::now());
        let pids = |key| BTreeMap::from([(key, std::process::id())]);
        assert_eq!(owners.find(&pids(7), first, open_at), Some(7));
        assert_eq!(owners.find(&pids(8), second, open_at), Some(7));
        let (_third, third) = connect(&listener);
        assert_eq!(owners.find(&pids(8), third, Instant::now()), Some(8));
    }
}
