//! The server's side of an HTTP/2 connection (RFC 9113), without sockets, clocks and threads.
//!
//! ```text
//!  socket ─► input ──► Connection::receive ─► Event: a request, a part of its body, the end of it, a ping
//!  socket ◄─ output ◄─ Connection::{respond, send, finish, reset}
//! ```
//!
//! The caller owns the socket and both buffers' timing: it reads into `input`, takes events until there is none, answers, and
//! writes `output`. A response that the peer's windows hold back waits in the connection and goes out in turns with others.
//!
//! # What can fail
//! - A client breaks a rule of one stream: the stream is reset, and if its request was reported, [`Event::Reset`] follows.
//! - A client breaks a rule of the connection: `receive` returns the [`Reason`], and `output` ends with a GOAWAY frame that tells
//!   it to the client. All streams are gone. The caller writes the output and closes the socket.
//!
//! # Limits
//! A client can make the connection hold at most:
//! - `input` with one frame (16 KiB), and headers that are not complete up to [`Settings::headers_max`] and 16 KiB;
//! - bodies up to [`Settings::connection_window`], at least 64 KiB. A part can be a single byte, so the caller appends the parts
//!   of a message to one buffer: a list of them would be much larger than their text;
//! - [`Settings::max_streams`] streams, with the responses that the caller gives before [`Connection::send`] asks it to wait. How
//!   much that is, [`Connection::unsent_bytes`] tells. They are not copied before they are sent;
//! - answers to frames that demand one (PING, SETTINGS) in `output`: the caller stops reading while
//!   [`Connection::is_output_full`].
//!
//! A client that wastes the server's time loses the connection: [`WASTED_REQUESTS_MAX`]. Three more limits need a clock, and are
//! the caller's: how many pings a client may send ([`Event::Ping`]), how long it may leave a frame or a request incomplete, and how
//! long it may leave a response unread ([`Connection::count_stalls`]).

mod connection;
mod frame;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod hpack;
pub mod lending;
mod request;
mod stream;

pub use connection::{COUNTED_BYTES_MAX, Connection, Event, Settings, WASTED_REQUESTS_MAX};
pub use frame::Reason;
pub use hpack::{Encoder, Field};
pub use request::Request;
