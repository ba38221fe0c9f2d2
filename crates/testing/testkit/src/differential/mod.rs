//! Sends the same random operations to two servers and compares all responses.
//!
//! Each server has its own copy of the seeded [`Generator`], which learns only from that server's responses. As long as
//! the servers agree, both copies generate the same requests. Each driver may be ahead of the other by a bounded number
//! of responses, so the slower server never waits for the comparison. Reads between two writes are sent at the same
//! time.
//!
//! With authentication (`users`), requests are sent as root, as other users, without a user and with invalid tokens,
//! while permissions, passwords and authentication itself change.
//!
//! Some requests create several watches on one stream. Keys in their ranges are written, and the events are compared
//! when each watch has received the last of these writes. Between two servers of 3.7, some ranges are read with
//! RangeStream.
//!
//! [`run_quota`] is a separate run, without random choices, in which both servers use up their quota.
//!
//! [`run_v2`] does the same with requests of the v2 API, which the clients of the other runs do not speak.
//!
//! A run has phases. Between phases both members stop (SIGTERM or SIGKILL), and the two programs may swap their data
//! directories. Afterwards both must serve the same as before: every key at every readable revision, every HashKV,
//! every lease.

mod compare;
mod generate;
mod quota;
mod run;
pub(crate) mod users;
mod v2;

pub use compare::{Tolerance, normalise_reply};
pub use generate::{Generator, Known, TxnRanges};
pub use quota::{QuotaStep, run_quota};
pub use run::{Config, Report, Stop, run};
pub use users::Rules;
pub use v2::run_v2;
