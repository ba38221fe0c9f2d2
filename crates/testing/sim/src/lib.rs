//! Simulators: they run the production code from a seed, on simulated disks, networks and clocks.
//!
//! [`Solo`] runs a whole member in one thread, from its log to the rows of its database. What depends on timing in the
//! server (when a commit is taken, when it runs, when a compaction continues) is up to the caller. [`workload`] decides it
//! from a seed, records all disk operations, and notes when each write was acknowledged. [`crash`] opens the disks that a
//! power cut could leave, and compares their content with [`Model`], which shares no code with the member.
//!
//! [`cluster`] runs whole raft groups (level L1). [`server`] runs clusters of whole members with their clients
//! and operators (level L2). [`operations`] runs the automatic features through faults and mistakes (level L3).
//! The integration tests in `backup` run scheduled backups and log archiving against a simulated store.
//!
//! Invariants
//! - the same seed gives the same journal, byte for byte;
//! - the server does not use this crate, and this crate does not use the server.

pub mod cluster;
pub mod crash;
pub mod fuzz;
mod marks;
mod model;
mod net;
pub mod operations;
mod queue;
mod rng;
pub mod server;
mod solo;
mod trace;
mod violation;
pub mod workload;

pub use model::{Model, ModelEvent, Told};
pub use rng::Stream;
pub use solo::{Failure, PlantedBug, Settings, Solo};
