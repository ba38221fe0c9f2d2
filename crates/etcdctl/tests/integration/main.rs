//! The integration tests of `etcdctl`. They share one binary, because each binary takes time to link and space on disk.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod build;
mod golden;
mod program;
