//! Clusters of real processes: members of different programs in one cluster, faults, and a workload that is checked.
//!
//! - [`Kind`] is the program that a member runs, and [`Cluster`] starts, stops, kills, pauses, replaces, adds and
//!   removes members;
//! - `disk` and `trace` make a member's writes fail, and `sync_delay` makes its syncs slow;
//! - [`proxy`] stands in front of each member's peer port and can delay, limit, stall, drop or cut each direction of each link;
//! - [`workload`] runs many clients that record their operations ([`history`]), and [`check`] verifies that record;
//! - `locks` runs impatient clients of locks and elections, which check that they exclude each other;
//! - [`Trial`] combines these: load on a cluster, then a quiet phase with all checks;
//! - the runs: [`roll`], [`pairs`], [`snapshot`], [`learner`], [`faults`], [`failover`], [`tokens`], [`deploy`],
//!   [`names`], [`restore`], [`soak`], [`upgrade`], [`v2`], [`clients`]; most of them take a [`Setup`].
//!
//! Except for the table of clients, everything runs on one thread, because the members need the cores.
//! Longer waits are async, so that the clients continue meanwhile.

mod certificate;
pub mod check;
pub mod clients;
pub mod deploy;
mod disk;
pub mod failover;
pub mod faults;
pub mod history;
mod kind;
pub mod learner;
mod locks;
mod members;
pub mod names;
mod namespace;
pub mod pairs;
pub mod proxy;
pub mod restore;
pub mod roll;
mod seccomp;
mod setup;
pub mod snapshot;
pub mod soak;
mod socket_owner;
mod sync_delay;
pub mod tokens;
mod trace;
mod trial;
pub mod upgrade;
pub mod v2;
pub mod workload;

pub use disk::check_volumes;
pub use kind::Kind;
pub use members::{Cluster, Config, Environment, HashAt, Health, Node};
pub use seccomp::Sandbox;
pub use setup::Setup;
pub use sync_delay::SyncDelays;
pub use trial::Trial;
