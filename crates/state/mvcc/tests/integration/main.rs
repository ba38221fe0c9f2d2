//! The integration tests of `mvcc`. They share one binary, because each binary takes time to link and space on disk.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod common;
mod compaction;
mod crash;
mod damage;
mod golden;
mod model;
mod reload;
mod watch;
mod watch_during_snapshot_install;
