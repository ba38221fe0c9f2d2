//! The integration tests of `raft`. They share one binary, because each binary takes time to link and space on disk.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod candidate;
mod exploration;
mod failover;
mod hostile;
mod learner;
mod properties;
mod removed_leader;
mod scripts;
mod thrifty;
