//! Runs our own synchronisation under the model checker `loom`, which tries the interleavings of threads and the effects of weak memory.
//!
//! The shipped files are compiled here a second time, and this crate takes the place of `locks` and `http2` for them. [`models`] has the scenarios.

#![cfg(not(test))]
#![allow(dead_code, reason = "the models use only the concurrent parts of the shipped files")]

extern crate self as http2;
extern crate self as locks;

#[path = "../../../crates/base/locks/src/atomic.rs"]
pub mod atomic;
#[path = "../../../crates/network/inbound/src/connection/calls.rs"]
mod calls;
#[path = "../../../crates/network/inbound/src/connection/direct.rs"]
pub mod direct;
#[path = "../../../crates/network/http2/src/lending.rs"]
mod lending;
#[path = "../../../crates/services/server/src/pipeline/mailbox.rs"]
mod mailbox;
pub mod models;
mod sync;

pub use sync::atomic::check;
use sync::{Condvar, Mutex, MutexGuard};
