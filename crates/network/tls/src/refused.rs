//! The error of a rejected connection, with details about the client.

use std::net::IpAddr;
use std::{fmt, io};

/// Why a listener rejected a connection. It is inside the error of [`Acceptor::accept`](crate::Acceptor::accept).
#[derive(Debug, Default)]
pub struct Refused {
    /// The server name that the client requested; empty if there was none.
    pub server_name: String,
    /// IP addresses in a certificate that is trusted, but belongs to another host.
    pub addresses: Vec<IpAddr>,
    /// Host names in that certificate.
    pub names: Vec<String>,
    pub(crate) why: String,
}

impl Refused {
    /// Adds these details to an error.
    pub(crate) fn because(self, error: &io::Error) -> io::Error {
        io::Error::new(error.kind(), Self { why: error.to_string(), ..self })
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

impl std::error::Error for Refused {}
