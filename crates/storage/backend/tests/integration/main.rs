//! The integration tests of `backend`. They share one binary, because each binary takes time to link and space on disk.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod common;
mod cost;
mod crash;
mod defrag;
mod golden;
mod model;
mod parallel;
mod sizes;
