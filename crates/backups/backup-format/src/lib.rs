//! The backup archive: its format, and the decisions about its content.
//!
//! An archive is a set of chains. A chain has one writing process: it uploads a full backup, reads it back, writes the
//! [`Manifest`], and may then append the entries that it applies as [`Segment`]s. When another process takes over, its chain is a
//! `continuation`: it starts with the entries since an earlier chain's end, in place of a full backup. No object is ever changed, so
//! writers need no locks. `docs/dev/archive-format.md` specifies the bytes.
//!
//! ```text
//!  top level + manifests ──► Catalog ──► scope      which logs have to be listed too
//!                                   ├──► timeline   which chains share a history
//!                                   ├──► fork       which chains in a timeline are from a copy
//!                                   ├──► plan       which objects restore a target
//!                                   └──► prune      which objects can be deleted
//! ```
//!
//! This crate does no I/O; `backup-store` moves the bytes.
//!
//! Invariants
//! - a backup counts only once it has a manifest;
//! - all input is untrusted: decoding allocates in proportion to its length, which is limited;
//! - [`Catalog::prune`] returns only names of this format, and only chains that the verified backup supersedes.

mod catalog;
mod chain;
mod continuation;
mod fork;
mod history;
mod lineage;
mod manifest;
mod name;
mod new_cluster;
mod plan;
mod point;
mod policy;
mod retention;
mod scope;
mod segment;
#[cfg(test)]
mod tests;
mod timeline;
mod v2_appendix;

pub use catalog::{Catalog, Damage, Object, Problem};
pub use chain::{Chain, LogSummary};
pub use continuation::{Base, EntryDecoder, RequestMark};
pub use fork::{CommittedEntry, OwnHistory};
pub use history::HistoryIds;
pub use lineage::{Branch, KnownStore, Lineage, MemberState, Origin, Parent, Predecessor, Written};
pub use manifest::{MANIFEST_BYTES_MAX, Manifest, SnapshotCheck, Stored, Writer};
pub use name::{ChainId, Encoding, Name, SegmentName, StoreId, TEMPORARY_SUFFIX};
pub use new_cluster::{FirstState, Outdated};
pub use plan::{Ambiguity, Choice, Nearest, Plan, PlanError, Reading, Skew, Target};
pub use point::{CLOCK_SKEW_MAX, Point, STEP_BACK_MAX, TIME_ERROR_MAX, Time};
pub use policy::{Policy, RetentionRules};
pub use retention::{Deletion, Part, Retention};
pub use scope::Scope;
pub use segment::{SEGMENT_BYTES_MAX, Segment, SegmentBuilder, encode_entry};
pub use timeline::{Gap, LOG_UPLOAD_GRACE};
pub use v2_appendix::V2Appendix;

/// The format version of plain chains, and of the content of segments.
const FORMAT: u32 = 1;

/// The format version of compressed chains, which may be encrypted too.
const FORMAT_ENCODED: u32 = 2;

/// The format version of continuations, in any encoding.
const FORMAT_CONTINUED: u32 = 3;

/// The format version of chains and segments with data of the v2 API, in any encoding. A reader that would drop that data refuses them.
const FORMAT_V2_DATA: u32 = 4;

/// Reasons why an object cannot be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// Another release wrote the object.
    #[error("it has archive format {0}, but this release reads formats 1 to 4; use a newer one")]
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
