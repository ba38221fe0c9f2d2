//! The integration tests of `bolt`. They share one binary, because each binary takes time to link and space on disk.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod checksums;
mod common;
mod crash;
mod golden;
mod hostile;
mod model;
mod page_cache;
mod readers;
mod scrub;
