//! The backup archive: its format, and the decisions about its content.
//!
//! An archive is a set of chains. A chain has one writing process: it uploads a full backup, reads it back, writes the
//! [`Manifest`], and may then append the entries that it applies as [`Segment`]s. No object is ever changed, and chains are never
//! joined, so writers need no locks. `docs/dev/archive-format.md` specifies the bytes.
//!
//! ```text
//!  listing + manifests ──► Catalog ──► plan    which objects restore a target
//!                                 └──► prune   which objects can be deleted
//! ```
//!
//! This crate does no I/O; `archive-store` moves the bytes.
//!
//! Invariants
//! - a backup counts only once it has a manifest;
//! - all input is untrusted: decoding allocates in proportion to its length, which is limited;
//! - [`Catalog::prune`] returns only names of this format, and only chains that the verified backup supersedes.

mod catalog;
mod history;
mod manifest;
mod name;
mod plan;
mod point;
mod retention;
mod segment;
#[cfg(test)]
mod tests;

pub use catalog::{Catalog, Chain, Damage, Gap, Object, Problem};
pub use history::HistoryIds;
pub use manifest::{MANIFEST_BYTES_MAX, Manifest, SnapshotCheck};
pub use name::{ChainId, Name, SegmentName, TEMPORARY_SUFFIX};
pub use plan::{Choice, Plan, PlanError, Target};
pub use point::{Point, Time};
pub use retention::Retention;
pub use segment::{SEGMENT_BYTES_MAX, Segment, SegmentBuilder};

/// The format version that this crate writes, and the only one that it reads.
pub const FORMAT: u32 = 1;

/// Reasons why an object cannot be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// Another release wrote the object.
    #[error("it has archive format {0}, but this release reads format {FORMAT}; use a newer one")]
    Version(u32),
    /// The content differs from its checksum.
    #[error("checksum mismatch")]
    Checksum,
    /// A snapshot is longer or shorter than its manifest says.
    #[error("it has {found} bytes instead of {expected}")]
    Size {
        /// Size according to the manifest.
        expected: u64,
        /// Actual size.
        found: u64,
    },
    /// The object exceeds the limit for its kind.
    #[error("it is larger than the limit of {0} bytes")]
    TooLarge(usize),
    /// The content belongs to an object with another name.
    #[error("its content does not match its name")]
    WrongName,
    /// An entry does not follow the previous entry.
    #[error("expected entry {expected}, but got entry {found}")]
    NotConsecutive {
        /// The next index of the chain.
        expected: u64,
        /// Index of the entry.
        found: u64,
    },
    /// The content violates the format.
    #[error("malformed content: {0}")]
    Malformed(String),
}

impl FormatError {
    fn malformed(reason: &str) -> Self {
        Self::Malformed(reason.to_owned())
    }
}
