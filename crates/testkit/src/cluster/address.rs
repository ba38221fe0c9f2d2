//! Addresses that stay free while a member is down.
//!
//! A member's URLs are fixed before it starts, stay in the cluster's membership, and must be free again for each
//! restart. On 127.0.0.1 the port of a stopped member could go to another process's listener or outgoing connection.
//! Linux answers on all of 127.0.0.0/8, and other programs do not choose ports there. So each cluster has its own
//! loopback address, made of the process id and a counter. Each port is used only once. All ports are below those that
//! the kernel assigns, so they do not collide with listeners on all addresses either.

use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Result, bail};
use tokio::net::TcpSocket;

/// Addresses to try: all that this process can have. Other clusters may hold some of them.
const ATTEMPTS: u32 = 32;

/// The first port. It is below the ports that the kernel assigns (32768 and above).
const FIRST_PORT: u16 = 20_000;

/// A loopback address that no other cluster has.
#[derive(Debug)]
pub(crate) struct Address {
    ip: Ipv4Addr,
    next_port: u16,
    /// Keeps other clusters from choosing the same address.
    _claim: TcpListener,
}

impl Address {
    /// Finds a loopback address.
    pub(crate) fn new() -> Result<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        for _ in 0..ATTEMPTS {
            // Relaxed: the numbers only have to differ.
            let count = COUNT.fetch_add(1, Ordering::Relaxed);
            let number = std::process::id().wrapping_mul(32).wrapping_add(count % 32);
            let [_, a, b, c] = number.to_be_bytes();
            // Other programs listen on 127.0.x.y. Addresses that end in .0 and .255 look like networks, and are not
            // used either.
            let ip = Ipv4Addr::new(127, a.clamp(1, 254), b, c.clamp(1, 254));
            if let Ok(claim) = TcpListener::bind((ip, 1024)) {
                return Ok(Self { ip, next_port: FIRST_PORT, _claim: claim });
            }
        }
        bail!("no free loopback address")
    }

    /// The address.
    pub(crate) fn ip(&self) -> Ipv4Addr {
        self.ip
    }

    /// Returns a free port that was not returned before.
    pub(crate) fn port(&mut self) -> Result<u16> {
        for port in self.next_port..FIRST_PORT + 10_000 {
            self.next_port = port + 1;
            if probe(self.ip, port).is_ok() {
                return Ok(port);
            }
        }
        bail!("no free port on {}", self.ip)
    }
}

/// Fails if the port has a listener. The probe itself does not listen: if another thread forks meanwhile, the child holds the socket
/// until it calls exec, and a listening one would block the port for that long.
fn probe(ip: Ipv4Addr, port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((ip, port).into())?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_returns_only_free_ports_and_each_once() {
        let mut address = Address::new().unwrap();
        let taken = TcpListener::bind((address.ip(), FIRST_PORT + 1)).unwrap();
        let ports = [(); 3].map(|()| address.port().unwrap());
        assert_eq!(ports, [FIRST_PORT, FIRST_PORT + 2, FIRST_PORT + 3]);
        drop(taken);
    }

    #[test]
    fn probe_that_is_still_open_does_not_block_its_port() {
        let address = Address::new().unwrap();
        let _held_by_a_child = probe(address.ip(), FIRST_PORT).unwrap();
        TcpListener::bind((address.ip(), FIRST_PORT)).unwrap();
    }
}
