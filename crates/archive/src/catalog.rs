//! The content of an archive, computed from a listing and the manifests: chains, timelines, gaps and damage.
//!
//! A timeline is a set of chains that can belong to one history. The cluster id is not enough to tell: a cluster that was
//! restored, or started empty by accident, often has its old id. So a chain joins a timeline only if its backup contradicts no
//! point that is known of that timeline, and shares one of its [`HistoryIds`](crate::HistoryIds).

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use crate::{ChainId, FormatError, Manifest, Name, Point, SegmentName, TEMPORARY_SUFFIX, Time};

/// How much older than its time a backup's state may be. The writer confirms a read index just before it starts the copy.
const BACKUP_LAG_MAX: Duration = Duration::from_secs(2);

/// The same for points of two members, whose clocks differ. A larger difference only splits a timeline, which deletes less.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(10);

/// An item of a listing.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object {
    /// The name, relative to the archive's prefix or folder.
    pub name: String,
    /// The size.
    pub size_bytes: u64,
}

/// The content of an archive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Catalog {
    /// The chains that have a manifest and a snapshot, oldest first.
    pub chains: Vec<Chain>,
    /// The damage that is visible without reading snapshots and segments.
    pub problems: Vec<Problem>,
    /// Objects that interrupted uploads and deletions left, with the time of each. An upload in progress looks the same.
    pub(crate) orphans: Vec<(String, Time)>,
}

/// A full backup and the log after it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chain {
    /// The full backup.
    pub manifest: Manifest,
    /// Number of the timeline, from 1 in order of appearance. It can change when chains are deleted.
    pub timeline: usize,
    /// The segments that follow the backup without a hole.
    pub segments: Vec<SegmentName>,
    /// The segments after a hole, which cannot be restored.
    pub stranded: Vec<SegmentName>,
    /// Size of all segments.
    pub log_bytes: u64,
}

/// A part of a timeline that no chain covers. Both ends can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    /// Number of the timeline.
    pub timeline: usize,
    /// The last restorable point before the gap.
    pub after: Point,
    /// The first restorable point after the gap.
    pub before: Point,
}

/// A damaged chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The chain.
    pub chain: ChainId,
    /// The kind of damage.
    pub damage: Damage,
    /// The latest time that the chain is known to have reached.
    pub until: Time,
}

/// Kinds of damage.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// The manifest cannot be decoded.
    #[error("the manifest is unusable: {0}")]
    Manifest(FormatError),
    /// The chain has segments, but no manifest.
    #[error("the manifest is missing (deleted, or the backup's upload has not finished)")]
    ManifestMissing,
    /// The snapshot has the wrong size.
    #[error("the snapshot is damaged: {0}")]
    Snapshot(FormatError),
    /// The manifest has no snapshot.
    #[error("the snapshot is missing")]
    SnapshotMissing,
    /// The log has a hole.
    #[error("the log segment with entry {}, after {after}, is missing", after.index.saturating_add(1))]
    SegmentMissing {
        /// The chain's last restorable point.
        after: Point,
    },
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "chain {}: {}", self.chain, self.damage)
    }
}

/// The listed objects of a chain.
#[derive(Default)]
struct Listed {
    has_manifest: bool,
    snapshot_bytes: Option<u64>,
    segments: Vec<SegmentName>,
    log_bytes: u64,
}

impl Catalog {
    /// Computes the catalogue. Foreign objects are ignored, and so is a chain whose manifest is listed but not in `manifests`:
    /// it was deleted after the listing.
    #[must_use]
    pub fn new(
        objects: &[Object],
        manifests: &BTreeMap<ChainId, Result<Manifest, FormatError>>,
    ) -> Self {
        let mut catalog = Self::default();
        let mut listed = BTreeMap::<ChainId, Listed>::new();
        for object in objects {
            if let Some(name) = object.name.strip_suffix(TEMPORARY_SUFFIX).and_then(Name::parse) {
                catalog.orphans.push((object.name.clone(), name.time()));
            }
            let Some(name) = Name::parse(&object.name) else { continue };
            let chain = listed.entry(name.chain()).or_default();
            match name {
                Name::Manifest(_) => chain.has_manifest = true,
                Name::Snapshot(_) => chain.snapshot_bytes = Some(object.size_bytes),
                Name::Segment(segment) => {
                    chain.segments.push(segment);
                    chain.log_bytes = chain.log_bytes.saturating_add(object.size_bytes);
                }
            }
        }
        for (id, listed) in listed {
            let manifest = manifests.get(&id);
            if manifest.is_some() || !listed.has_manifest {
                catalog.add(id, listed, manifest);
            }
        }
        catalog.chains.sort_by_key(|chain| (chain.start().time, chain.start().index));
        catalog.assign_timelines();
        catalog
    }

    /// Returns the number of timelines.
    #[must_use]
    pub fn timeline_count(&self) -> usize {
        self.chains.iter().map(|chain| chain.timeline).max().unwrap_or(0)
    }

    /// Returns the parts of each timeline in which the revision changed and that no chain covers.
    #[must_use]
    pub fn gaps(&self) -> Vec<Gap> {
        let mut gaps = Vec::new();
        for timeline in 1..=self.timeline_count() {
            let mut chains: Vec<_> = self.timeline(timeline).collect();
            chains.sort_by_key(|chain| chain.start());
            let mut covered: Option<Point> = None;
            for chain in chains {
                let before = chain.start();
                let after = covered.filter(|after| after.revision < before.revision);
                gaps.extend(after.map(|after| Gap { timeline, after, before }));
                covered = covered.max(Some(chain.end()));
            }
        }
        gaps
    }

    /// Returns the newest backup that can be a past state of this cluster. Take `current` after the listing.
    #[must_use]
    pub fn last_backup(&self, cluster_id: u64, current: Point) -> Option<&Manifest> {
        self.chains.iter().rev().map(|chain| &chain.manifest).find(|manifest| {
            manifest.cluster_id == cluster_id
                && manifest.point.index <= current.index
                && manifest.point.revision <= current.revision
        })
    }

    pub(crate) fn timeline(&self, timeline: usize) -> impl Iterator<Item = &Chain> {
        self.chains.iter().filter(move |chain| chain.timeline == timeline)
    }

    fn add(&mut self, id: ChainId, listed: Listed, found: Option<&Result<Manifest, FormatError>>) {
        let started = found.and_then(|found| found.as_ref().ok()).map(|found| found.point.time);
        let ends = listed.segments.iter().map(|segment| segment.end.time);
        let until = ends.chain(started).max().unwrap_or(id.created());
        let damage = match (found, listed.snapshot_bytes) {
            (None, Some(_)) if listed.segments.is_empty() => {
                self.orphans.push((Name::Snapshot(id).to_string(), until));
                return;
            }
            // The snapshot may be a good one, which can still be restored by hand.
            (None, Some(_)) => Damage::ManifestMissing,
            // The snapshot's upload has not finished, or the writer appended to a chain that another member had deleted.
            (None, None) => {
                self.orphans.extend(listed.segments.iter().map(|name| (name.to_string(), until)));
                Damage::ManifestMissing
            }
            (Some(Err(error)), _) => Damage::Manifest(error.clone()),
            (Some(Ok(manifest)), _) if manifest.chain != id => {
                Damage::Manifest(FormatError::WrongName)
            }
            (Some(Ok(_)), None) => Damage::SnapshotMissing,
            (Some(Ok(manifest)), Some(found)) if found != manifest.size_bytes => {
                Damage::Snapshot(FormatError::Size { expected: manifest.size_bytes, found })
            }
            (Some(Ok(manifest)), Some(_)) => {
                let chain = Chain::new(manifest.clone(), listed);
                let hole = chain.hole();
                self.chains.push(chain);
                let Some(hole) = hole else { return };
                hole
            }
        };
        self.problems.push(Problem { chain: id, damage, until });
    }

    /// Puts each chain into the most recently used timeline that it can continue, or into a new timeline.
    fn assign_timelines(&mut self) {
        // Timelines with the positions of their chains; the most recently used one is last.
        let mut timelines: Vec<(usize, Vec<usize>)> = Vec::new();
        for at in 0..self.chains.len() {
            let backup = &self.chains[at].manifest;
            let continued = timelines.iter().rposition(|(_, earlier)| {
                let mut earlier = earlier.iter().rev().map(|&earlier| &self.chains[earlier]);
                shares_history(earlier.clone(), backup)
                    && earlier.all(|earlier| earlier.agrees_with(backup))
            });
            let (number, mut members) = match continued {
                Some(position) => timelines.remove(position),
                None => (timelines.len() + 1, Vec::new()),
            };
            self.chains[at].timeline = number;
            members.push(at);
            timelines.push((number, members));
        }
    }
}

/// Returns true if the backup shares a history id with one of the chains, or if either side has none to compare.
fn shares_history<'a>(chains: impl Iterator<Item = &'a Chain>, backup: &Manifest) -> bool {
    let mut known =
        chains.map(|chain| &chain.manifest.history_ids).filter(|ids| !ids.is_empty()).peekable();
    backup.history_ids.is_empty()
        || known.peek().is_none()
        || known.any(|ids| ids.overlaps(&backup.history_ids))
}

impl Chain {
    fn new(manifest: Manifest, mut listed: Listed) -> Self {
        listed.segments.sort();
        listed.segments.dedup();
        let (segments, stranded) = (Vec::new(), Vec::new());
        let mut chain =
            Self { manifest, timeline: 0, segments, stranded, log_bytes: listed.log_bytes };
        for segment in listed.segments {
            let end = chain.end();
            let follows = end.index.checked_add(1) == Some(segment.first_index)
                && end.revision <= segment.end.revision
                && end.time <= segment.end.time;
            if follows { &mut chain.segments } else { &mut chain.stranded }.push(segment);
        }
        chain
    }

    /// Returns the state in the full backup.
    #[must_use]
    pub fn start(&self) -> Point {
        self.manifest.point
    }

    /// Returns the last restorable point.
    #[must_use]
    pub fn end(&self) -> Point {
        self.segments.last().map_or(self.start(), |segment| segment.end)
    }

    /// Returns the last point that the chain has reached, even if it lies after a hole.
    pub(crate) fn furthest(&self) -> Point {
        self.stranded.iter().map(|segment| segment.end).fold(self.end(), Point::max)
    }

    pub(crate) fn hole(&self) -> Option<Damage> {
        let after = self.end();
        (self.furthest().index > after.index).then_some(Damage::SegmentMissing { after })
    }

    /// Returns true if a backup that was taken after this chain's backup can belong to the same history.
    fn agrees_with(&self, backup: &Manifest) -> bool {
        let is_same_clock = backup.member_id == self.manifest.member_id;
        let tolerance = if is_same_clock { BACKUP_LAG_MAX } else { CLOCK_SKEW_MAX };
        let new = backup.point;
        let contradicts = |old: Point| {
            (old.index <= new.index && old.revision > new.revision)
                || (old.index >= new.index && old.revision < new.revision)
                || (old.index > new.index && new.time.since(old.time) > tolerance)
                || (old.revision > 1 && backup.empty_at.is_some_and(|time| old.time < time))
        };
        let ends = self.segments.iter().chain(&self.stranded).map(|segment| segment.end);
        backup.cluster_id == self.manifest.cluster_id
            && !ends.chain([self.start()]).any(contradicts)
    }
}
