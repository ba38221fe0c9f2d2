//! Finds the process that has opened a TCP connection.
//!
//! The fast way copies the processes' sockets (`pidfd_getfd`) and asks them for their addresses. Containers often forbid
//! that call. Then `/proc/net/tcp` gives the inode of the socket, but reading it takes tens of milliseconds.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::os::fd::RawFd;

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};

/// Returns the key of the process that has the socket with these local and remote addresses.
pub(super) fn find(
    pids: &BTreeMap<usize, u32>,
    local: SocketAddr,
    remote: SocketAddr,
) -> Option<usize> {
    for (key, pid) in pids {
        match has_socket(*pid, local, remote) {
            Ok(true) => return Some(*key),
            Ok(false) | Err(Errno::SRCH) => {}
            Err(_) => return find_in_table(pids, local, remote),
        }
    }
    None
}

fn has_socket(pid: u32, local: SocketAddr, remote: SocketAddr) -> Result<bool, Errno> {
    let id = pid.try_into().ok().and_then(Pid::from_raw).ok_or(Errno::SRCH)?;
    let process = pidfd_open(id, PidfdFlags::empty())?;
    for (fd, _) in sockets(pid) {
        let socket = match pidfd_getfd(&process, fd, PidfdGetfdFlags::empty()) {
            Ok(copy) => TcpStream::from(copy),
            // The process has closed it meanwhile.
            Err(Errno::BADF) => continue,
            Err(error) => return Err(error),
        };
        if socket.local_addr().ok() == Some(local) && socket.peer_addr().ok() == Some(remote) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn find_in_table(
    pids: &BTreeMap<usize, u32>,
    local: SocketAddr,
    remote: SocketAddr,
) -> Option<usize> {
    let wanted = inode_of(&std::fs::read_to_string("/proc/net/tcp").ok()?, local, remote)?;
    let owner = pids.iter().find(|(_, pid)| sockets(**pid).any(|(_, inode)| inode == wanted));
    owner.map(|(key, _)| *key)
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

/// Returns the inode of the socket with these local and remote addresses.
fn inode_of(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else { return None };
    let (local, remote) = (in_table(local), in_table(remote));
    table.lines().find_map(|line| {
        // sl, local_address, rem_address, st, queues, timer, retransmissions, uid, timeout, inode
        let mut fields = line.split_whitespace().skip(1);
        let is_found = fields.next() == Some(&local) && fields.next() == Some(&remote);
        if is_found { fields.nth(6)?.parse().ok() } else { None }
    })
}

/// Formats an address as `/proc/net/tcp` does, `0100007F:1F90`: IP address in the machine's byte order, then the port.
fn in_table(address: SocketAddrV4) -> String {
    let ip: &Ipv4Addr = address.ip();
    format!("{:08X}:{:04X}", u32::from_ne_bytes(ip.octets()), address.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owner_of_a_connection_is_found_by_both_addresses() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let remote = listener.local_addr().unwrap();
        let socket = TcpStream::connect(remote).unwrap();
        let local = socket.local_addr().unwrap();
        let pids = BTreeMap::from([(7, std::process::id())]);
        assert_eq!(find(&pids, local, remote), Some(7));
        assert_eq!(find(&pids, local, local), None);
    }
}
