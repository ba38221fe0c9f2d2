//! The stages of a member: what is written, synced, applied, answered, committed, saved and sent, and in which order.
//!
//! Each stage is a plain value: it takes work, does it when it is told to, and returns what follows. The server runs the stages
//! on threads with queues between them; the simulator runs the same stages in one thread, in an order that a seed decides.
//!
//! ```text
//!  proposals, messages, ticks
//!           │
//!           ▼
//!       NodeLoop ──── LogWork ────► LogWriter      one write and one fdatasync for all that gathered
//!        (raft)  ◄─── Persisted ───
//!           │
//!           ├──────── Order ──────► ApplyStage     the state machine: rows, answers, events
//!           │   ◄─── Applied ──────     │
//!           │                          Job         when a commit, a raft snapshot or a background step is due
//!           │                           ▼
//!           └─◄── snapshot taken ── Committer      one bolt transaction for each commit; snapshots rest on it
//! ```
//!
//! While the member knows of no other, [`NodeLoop`] runs the log writer and the apply stage itself ([`node`] says why), and hands
//! them out when it learns of another member. [`schedule`] then decides which thread runs which stage.
//!
//! Beside the stages: [`read_index`] groups linearizable reads into rounds, with one request to raft each, [`watch`] decides
//! when watchers get their events, [`compaction`] and [`defrag`] divide their work into steps, [`pace`] has the pauses between the steps
//! of all background work, and [`stall`] decides when a disk counts as stalled. [`standing`] decides when a member holds its clients'
//! calls, and when it hands them back.
//!
//! [`WalReader`] reads old entries for followers, if [`catch_up`] prefers them to a snapshot.
//! [`heal`] replaces a damaged WAL, and [`space`] has the budget of disk space.
//! [`authority`] decides when a leader may renew and expire leases, and [`expiry`] is the loop that revokes them.
//!
//! Time, request ids and records of what happened go through [`Environment`], an argument of each call. Nothing here reads a
//! clock, starts a thread or waits for anything but files.
//!
//! Errors are fatal: the member must stop. They mean that the log, the database or the state machine can no longer be trusted.
//!
//! Invariants
//! - a write is acknowledged only when it is durable, and a client is answered only when its entry is applied and visible;
//! - the database holds what the log forgets: a raft snapshot is saved only after the commit that it rests on, and the log's
//!   record of it follows its file;
//! - files of a received snapshot are removed only after the database that came with it is installed and committed.

mod admission;
pub mod apply;
pub mod authority;
pub mod catch_up;
pub mod commit;
pub mod compaction;
pub mod defrag;
mod environment;
pub mod expiry;
pub mod heal;
pub mod log;
pub mod node;
pub mod pace;
pub mod read_index;
pub mod schedule;
mod snapshot_file;
pub mod space;
pub mod stall;
pub mod standing;
#[cfg(test)]
mod testing;
mod ticks;
mod wal_reader;
pub mod watch;

pub use admission::{LARGE_BYTES, proposal_bytes};
pub use apply::ApplyStage;
pub use authority::Authority;
pub use commit::Committer;
pub use environment::{CompactionDone, Environment, LogWrite};
pub use log::LogWriter;
pub use node::NodeLoop;
pub use read_index::ReadIndex;
pub use space::{Space, SpaceStatus, Volumes};
pub use wal_reader::WalReader;
