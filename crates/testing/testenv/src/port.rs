//! Loopback ports for servers that must know their address before they start, and for addresses that refuse connections.
//!
//! A port that a test binds and closes can go to any other process before the server binds it. A reservation prevents that: it is a
//! bound socket with `SO_REUSEADDR` that never listens. Linux does not assign its port to another socket, but a listener with
//! `SO_REUSEADDR` can bind it by number. Go, Rust's standard library and tokio set that option on listeners.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};

use rustix::net::{self, AddressFamily, SocketFlags, SocketType};

use crate::lock;

/// Bounds the file descriptors of a process that starts thousands of servers.
const RESERVATIONS_MAX: usize = 256;

/// Reserves a port on 127.0.0.1. The address refuses connections until a server listens on it.
///
/// The reservation lasts until the process exits or has made 256 newer ones, so it also covers a restart of the server. Parallel
/// tests count too: a long test holds a [`Reservation`].
pub fn reserve_address() -> io::Result<SocketAddr> {
    reserve_address_on(Ipv4Addr::LOCALHOST)
}

/// Like [`reserve_address`], on another loopback address.
pub fn reserve_address_on(ip: Ipv4Addr) -> io::Result<SocketAddr> {
    Ok(Reservation::on(ip)?.address())
}

/// A reservation like that of [`reserve_address`], which also lasts at least as long as this value.
#[derive(Clone, Debug)]
pub struct Reservation {
    address: SocketAddr,
    _socket: Arc<OwnedFd>,
}

impl Reservation {
    /// Reserves a port on a loopback address.
    pub fn on(ip: Ipv4Addr) -> io::Result<Self> {
        static LATEST: Mutex<VecDeque<Reservation>> = Mutex::new(VecDeque::new());

        let socket =
            net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        net::sockopt::set_socket_reuseaddr(&socket, true)?;
        net::bind(&socket, &SocketAddr::from((ip, 0)))?;
        let address = net::getsockname(&socket)?.try_into()?;
        let reservation = Self { address, _socket: Arc::new(socket) };

        let mut latest = lock(&LATEST);
        if latest.len() == RESERVATIONS_MAX {
            latest.pop_front();
        }
        latest.push_back(reservation.clone());
        Ok(reservation)
    }

    /// The reserved address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn reserved_address_refuses_connections_unless_a_server_listens() {
        let address = reserve_address().unwrap();
        for _ in 0..2 {
            let error = TcpStream::connect(address).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
            let listener = TcpListener::bind(address).unwrap();
            TcpStream::connect(address).unwrap();
            // Closing it is not enough: a process that another test is starting has a copy until its `exec`.
            net::shutdown(&listener, net::Shutdown::Both).unwrap();
        }
    }

    /// Without the reservations, about 70 of these listeners would get one of the ports.
    #[test]
    fn kernel_does_not_assign_a_reserved_port() {
        let reserved: HashSet<_> = (0..100).map(|_| reserve_address().unwrap()).collect();
        assert_eq!(reserved.len(), 100);
        for _ in 0..5000 {
            let assigned = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
            assert!(!reserved.contains(&assigned), "{assigned}");
        }
    }
}
