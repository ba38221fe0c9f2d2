//! The integration tests of `etcd`. They share one binary, because each binary takes time to link and space on disk.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod access;
mod program;
mod start;
