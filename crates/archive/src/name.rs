//! Object names. They carry enough to compute the restorable spans from a listing, without reading any segment.
//!
//! Parsing accepts only the exact spelling that this module writes, so a similar name of another tool's object is foreign.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::{FormatError, Point, Time};

/// Ends the name of a file in a folder while it is being written.
pub const TEMPORARY_SUFFIX: &str = ".tmp";

/// The last second with a four-digit year.
const SECONDS_MAX: u64 = 253_402_300_799;

/// Identifies a chain. Ids sort by the second of their creation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChainId {
    pub(crate) seconds: u64,
    pub(crate) random: u64,
}

impl ChainId {
    /// Creates an id. `random` keeps the chains of different writers apart.
    #[must_use]
    pub fn new(now: Time, random: u64) -> Self {
        Self { seconds: now.to_unix().as_secs().min(SECONDS_MAX), random }
    }

    /// Returns the time of creation, rounded down to a second.
    #[must_use]
    pub fn created(self) -> Time {
        Time::from_unix(Duration::from_secs(self.seconds))
    }

    fn parse(text: &str) -> Option<Self> {
        let part = |from, to| text.get(from..to);
        let date = format!("{}-{}-{}", part(0, 4)?, part(4, 6)?, part(6, 8)?);
        let time = format!("{}:{}:{}", part(9, 11)?, part(11, 13)?, part(13, 15)?);
        let seconds = gotext::parse_time(&format!("{date}T{time}Z"))?.as_secs();
        let id = Self { seconds, random: u64::from_str_radix(text.get(17..)?, 16).ok()? };
        (id.to_string() == text).then_some(id)
    }
}

impl fmt::Display for ChainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = self.created().to_string().replace(['-', ':'], "");
        f.pad(&format!("{time}-{:016x}", self.random))
    }
}

impl FromStr for ChainId {
    type Err = FormatError;

    fn from_str(text: &str) -> Result<Self, FormatError> {
        Self::parse(text).ok_or_else(|| FormatError::malformed("invalid chain id"))
    }
}

/// Identifies a segment and says which entries it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct SegmentName {
    /// The chain that the segment belongs to.
    pub chain: ChainId,
    /// Index of the first entry.
    pub first_index: u64,
    /// The state after the last entry.
    pub end: Point,
}

impl SegmentName {
    fn parse(chain: ChainId, file: &str) -> Option<Self> {
        let mut numbers = file.strip_suffix(".seg")?.split('-');
        let first_index = numbers.next()?.parse().ok()?;
        let index = numbers.next()?.parse().ok()?;
        let revision = numbers.next()?.parse().ok()?;
        let time = Time(numbers.next()?.parse().ok()?);
        let end = Point { index, revision, time };
        (1..=index).contains(&first_index).then_some(Self { chain, first_index, end })
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { chain, first_index, end: Point { index, revision, time } } = self;
        write!(f, "{chain}.log/{first_index:020}-{index:020}-{revision}-{}.seg", time.0)
    }
}

/// The name of an object, relative to the archive's prefix or folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Name {
    /// The full backup of a chain.
    Snapshot(ChainId),
    /// The manifest of a chain.
    Manifest(ChainId),
    /// A part of a chain's log.
    Segment(SegmentName),
}

impl Name {
    /// Returns `None` for a foreign object.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (chain, rest) = text.split_once('.')?;
        let chain = ChainId::parse(chain)?;
        let name = match rest {
            "db" => Self::Snapshot(chain),
            "json" => Self::Manifest(chain),
            _ => Self::Segment(SegmentName::parse(chain, rest.strip_prefix("log/")?)?),
        };
        (name.to_string() == text).then_some(name)
    }

    /// Returns true if `folder` is the name of a chain's segment folder. A listing need not enter any other folder.
    #[must_use]
    pub fn is_log_folder(folder: &str) -> bool {
        folder.strip_suffix(".log").and_then(ChainId::parse).is_some()
    }

    /// Returns the chain that the object belongs to.
    #[must_use]
    pub fn chain(&self) -> ChainId {
        match self {
            Self::Snapshot(chain) | Self::Manifest(chain) => *chain,
            Self::Segment(segment) => segment.chain,
        }
    }

    /// Returns approximately when the object was written.
    pub(crate) fn time(&self) -> Time {
        match self {
            Self::Snapshot(chain) | Self::Manifest(chain) => chain.created(),
            Self::Segment(segment) => segment.end.time,
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Snapshot(chain) => write!(f, "{chain}.db"),
            Self::Manifest(chain) => write!(f, "{chain}.json"),
            Self::Segment(segment) => segment.fmt(f),
        }
    }
}
