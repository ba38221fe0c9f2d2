//! Why an attempt to connect failed: a kind for programs, and gRPC's text, which operators search for.

use std::fmt::Display;
use std::io;

use dial::DialError;

/// Why an attempt to connect failed. See [`Client::connect_error_kind`](crate::Client::connect_error_kind).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectErrorKind {
    /// The address is invalid, was not resolved, has no route, or refuses connections.
    Unreachable,
    /// The TCP connection or a handshake took too long.
    TimedOut,
    /// TLS failed, for example because one side refused the other's certificate.
    Tls,
    /// The server accepted the connection, and closed it without a reason.
    Closed,
    /// Any other failure.
    Other,
}

/// A failed attempt to connect.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct ConnectError {
    pub(crate) kind: ConnectErrorKind,
    pub(crate) text: String,
}

impl ConnectError {
    pub(crate) fn unreachable(reason: impl Display) -> Self {
        Self::dialing(ConnectErrorKind::Unreachable, reason)
    }

    pub(crate) fn timed_out() -> Self {
        Self::dialing(ConnectErrorKind::TimedOut, "i/o timeout")
    }

    pub(crate) fn closed() -> Self {
        Self::preface(ConnectErrorKind::Closed, "EOF")
    }

    pub(crate) fn other(reason: impl Display) -> Self {
        Self { kind: ConnectErrorKind::Other, text: format!("transport: {reason}") }
    }

    pub(crate) fn from_dial(error: DialError) -> Self {
        let kind = match &error {
            DialError::TimedOut { .. } => ConnectErrorKind::TimedOut,
            DialError::Connect { source, .. } => timeout_or(ConnectErrorKind::Unreachable, source),
            // The server may well be running.
            DialError::Proxy { .. } => ConnectErrorKind::Other,
            DialError::Lookup(_) | DialError::NoSuitableAddress { .. } => {
                ConnectErrorKind::Unreachable
            }
        };
        Self::dialing(kind, error)
    }

    pub(crate) fn from_tls_handshake(error: io::Error) -> Self {
        let text = format!("transport: authentication handshake failed: {error}");
        Self { kind: timeout_or(ConnectErrorKind::Tls, &error), text }
    }

    /// Describes an error that came in place of the server's first bytes.
    pub(crate) fn from_preface(error: &io::Error) -> Self {
        // rustls reports alerts as invalid data, which a socket never does.
        let kind = if error.kind() == io::ErrorKind::InvalidData {
            ConnectErrorKind::Tls
        } else {
            timeout_or(ConnectErrorKind::Closed, error)
        };
        Self::preface(kind, &gotext::system_error(error))
    }

    fn dialing(kind: ConnectErrorKind, reason: impl Display) -> Self {
        Self { kind, text: format!("transport: Error while dialing: {reason}") }
    }

    fn preface(kind: ConnectErrorKind, reason: &str) -> Self {
        Self { kind, text: format!("error reading server preface: {reason}") }
    }
}

fn timeout_or(kind: ConnectErrorKind, error: &io::Error) -> ConnectErrorKind {
    if error.kind() == io::ErrorKind::TimedOut { ConnectErrorKind::TimedOut } else { kind }
}
