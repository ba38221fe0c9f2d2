//! Reads and writes many keys with ordinary requests and in bounded memory, for `revert`, `export`, `import`, `diff` and `del --dry-run`.
//!
//! ```text
//! `pages` ─► the command decides on each key ─► a [`step::Step`] ─► `spool` ─► `write` ─► transactions of a `batch`
//! ```
//!
//! Each write is guarded by the `mod_revision` that the command has seen. So a request can be repeated after a failure, and a key that
//! another client has changed meanwhile is skipped. `cluster` repeats requests for a minute while the cluster is unavailable.

mod batch;
pub(super) mod cluster;
pub(super) mod pages;
pub(super) mod spool;
pub(super) mod step;
pub(super) mod write;
