//! The HTTP/1.1 client of all binaries.
//!
//! ```text
//!  Dialler::dial ──► Dialled ──► Connection::start ──► send ──► response head ──► read_body, or frame by frame
//!   TCP or Unix socket,     │     a task drives it
//!   proxy, TLS              └──► streaming::open: the caller reads the body from the socket
//! ```
//!
//! - A [`Connection`] owns the task that drives it, and dropping it closes the socket. [`Connection::send`] passes it on to the
//!   response body, so a cancelled request or a dropped response leaves nothing behind.
//! - Bodies are streamed in both directions. [`read_body`] collects a response up to a limit.
//! - Each step of dialling has a timeout. The caller limits the request itself, since some responses take arbitrarily long.
//! - The caller sets all headers, including `Host`, and decides about redirects, retries and keeping connections.
//! - Errors carry their causes as values, because etcd words the same failure differently in each of its clients.

mod connection;
mod dialler;
mod proxy;
pub mod streaming;
#[cfg(test)]
mod tests;

pub use connection::{
    BodyError, Connection, HeaderCase, ResponseBody, SendError, TrySendError, read_body,
};
pub use dialler::{Address, DialError, Dialled, Dialler, Server};
pub use proxy::Forwarding;
