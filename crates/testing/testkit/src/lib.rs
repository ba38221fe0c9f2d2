//! Tests with real processes: our programs beside real etcd, on loopback, with real files and SIGKILL.
//!
//! - [`programs`] finds the programs under test and fetches Debian's etcd;
//! - [`embed`] builds members of newer etcd versions;
//! - [`member`] starts, waits for and stops a server process;
//! - [`cli`] runs golden scripts of etcdctl commands and compares transcripts;
//! - [`api`] is a plain gRPC client;
//! - [`differential`] sends random operations to two servers, swaps their data directories, and compares the responses;
//! - [`cluster`] runs clusters of real processes, with mixed programs, faults and a checked load;
//! - [`crash`] kills a member under load repeatedly, and checks that no acknowledged write is lost;
//! - [`attack`] makes hostile connections to a member, while a well-behaved client uses it;
//! - [`canary`] sends secrets to a member, and searches for them where they do not belong;
//! - [`fixtures`] lets real etcd write data directories, and starts a program on them;
//! - [`conformance`] runs etcd's own tests;
//! - [`s3`] starts a real S3 server;
//! - [`state`] reads everything that a server has stored.
//!
//! Every run is also a subcommand of the program `testkit`, for longer runs than a test has time for; `docs/dev/testing.md`
//! has the commands.

pub mod api;
pub mod attack;
pub mod canary;
pub mod cli;
pub mod cluster;
pub mod conformance;
pub mod crash;
pub mod differential;
pub mod embed;
pub mod fixtures;
pub mod member;
mod process;
pub mod programs;
pub mod random;
pub mod s3;
pub mod state;
mod text;
mod v2_api;
