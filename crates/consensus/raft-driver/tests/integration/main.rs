//! The integration tests of `raft-driver`. They share one binary, because each binary takes time to link and space on disk.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod first_leader;
mod forwarding;
mod local_reads;
