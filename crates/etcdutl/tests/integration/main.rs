//! The integration tests of `etcdutl`. They share one binary, because each binary takes time to link and space on disk.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod bbolt;
mod build;
mod check;
mod dump;
mod fixtures;
mod members;
mod program;
