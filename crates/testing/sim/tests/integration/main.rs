//! The integration tests of `sim`. They share one binary, because each binary takes time to link and space on disk.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod backup;
mod behind;
mod cluster;
mod crash;
mod defrag;
mod disk_space;
mod operations;
mod requests;
mod seeds;
mod server;
mod wal_damage;
