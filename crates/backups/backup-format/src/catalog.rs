//! The content of an archive, computed from a listing and the manifests: chains and damage.
//!
//! A catalogue starts with the top level of the store. The caller then lists only the logs that its [`Scope`](crate::Scope) needs.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::chain::StepBack;
use crate::{
    Chain, ChainId, FormatError, LogSummary, Manifest, Name, Point, SegmentName, StoreId,
    TEMPORARY_SUFFIX, Time,
};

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
    /// The damage that is visible without reading snapshots and segments. A hole that a continuation has filled is not damage.
    pub problems: Vec<Problem>,
    /// The store's markers. Members that first used it at the same time have each written one.
    pub markers: BTreeSet<StoreId>,
    /// The time of the listing.
    pub now: Time,
    pub(crate) listed: BTreeMap<ChainId, Listed>,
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
    /// The store refuses to return the manifest or to list the log. They may be intact.
    #[error("it cannot be read: {0}")]
    Unreadable(String),
    /// The chain has segments, but no manifest.
    #[error("the manifest is missing (deleted, or the backup's upload has not finished)")]
    ManifestMissing,
    /// The snapshot has the wrong size.
    #[error("the snapshot is damaged: {0}")]
    Snapshot(FormatError),
    /// The manifest has no snapshot.
    #[error("the snapshot is missing")]
    SnapshotMissing,
    /// A continuation has lost a chain before it, or a part of that.
    #[error("it continues chain {0}, which is damaged or missing")]
    BaseMissing(ChainId),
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

/// The state of a chain's log folder.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum Log {
    #[default]
    Absent,
    Unlisted,
    Listed,
    Unreadable(String),
}

/// The listed objects of a chain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Listed {
    pub(crate) has_manifest: bool,
    pub(crate) manifest: Option<Result<Manifest, Damage>>,
    pub(crate) snapshots: BTreeMap<Name, u64>,
    pub(crate) log: Log,
    /// Each segment with its size.
    pub(crate) segments: BTreeMap<SegmentName, u64>,
    /// The first index of each term.
    pub(crate) terms: BTreeMap<u64, u64>,
    /// Whether the chain is a continuation, or has one.
    pub(crate) is_continued: bool,
    pub(crate) log_bytes: u64,
    pub(crate) requests: Vec<crate::RequestMark>,
    pub(crate) idle: Vec<Point>,
    pub(crate) untimed: Vec<(Time, Time)>,
    pub(crate) steps_back: Vec<StepBack>,
    pub(crate) summaries: Vec<LogSummary>,
    /// The files that still have [`TEMPORARY_SUFFIX`].
    pub(crate) temporary: Vec<Name>,
    /// The latest time in a name.
    pub(crate) until: Time,
}

impl Listed {
    /// Returns true if all objects of the chain are known.
    pub(crate) fn is_complete(&self) -> bool {
        matches!(self.log, Log::Absent | Log::Listed)
    }

    /// Returns the manifest if the backup is usable, and `None` for an unfinished upload or deletion.
    fn backup(&self, id: ChainId) -> Result<Option<&Manifest>, Damage> {
        let manifest = match &self.manifest {
            Some(decoded) => decoded.as_ref().map_err(Damage::clone)?,
            None if self.has_manifest || self.segments.is_empty() => return Ok(None),
            None => return Err(Damage::ManifestMissing),
        };
        if manifest.chain != id {
            return Err(Damage::Manifest(FormatError::WrongName));
        }
        let expected = manifest.stored_bytes();
        match self.snapshots.get(&manifest.snapshot_name()) {
            None => Err(Damage::SnapshotMissing),
            Some(&found) if found != expected => {
                Err(Damage::Snapshot(FormatError::Size { expected, found }))
            }
            Some(_) => Ok(Some(manifest)),
        }
    }
}

impl Catalog {
    /// Computes the catalogue from the objects and folders of the top level. Foreign names are ignored, and so is a chain whose
    /// manifest is listed but not in `manifests`: it was deleted after the listing.
    #[must_use]
    pub fn new(
        objects: &[Object],
        folders: &[String],
        manifests: BTreeMap<ChainId, Result<Manifest, Damage>>,
        now: Time,
    ) -> Self {
        let mut catalog = Self { now, ..Self::default() };
        objects.iter().for_each(|object| catalog.add_object(object));
        for id in folders.iter().filter_map(|folder| Name::log_folder_chain(folder)) {
            catalog.listed.entry(id).or_default().log = Log::Unlisted;
        }
        for (id, manifest) in manifests {
            if let Ok(Manifest { base: Some(base), .. }) = &manifest {
                for id in [id, base.backup] {
                    catalog.listed.entry(id).and_modify(|listed| listed.is_continued = true);
                }
            }
            catalog.listed.entry(id).or_default().manifest = Some(manifest);
        }
        catalog.update();
        catalog
    }

    /// Adds the listing of a log, or the reason why the store refuses it. Call [`Catalog::update`] after the last one.
    pub fn add_log(&mut self, id: ChainId, objects: Result<Vec<Object>, String>) {
        objects.iter().flatten().for_each(|object| self.add_object(object));
        self.listed.entry(id).or_default().log = match objects {
            Ok(objects) if objects.is_empty() => Log::Absent,
            Ok(_) => Log::Listed,
            Err(reason) => Log::Unreadable(reason),
        };
    }

    /// Computes the chains, timelines and problems again.
    ///
    /// Example: chain A lacks a segment, and chain B continues A after that hole. A is usable up to the hole, B is unusable, and each is a
    /// problem. Both problems end once a chain C has continued A from before the hole, and has all entries that A and B had.
    pub fn update(&mut self) {
        let mut damaged = self.build_chains();

        // A continuation cannot be restored without the chains before it.
        let cut_off = self.cut_off_continuations(&damaged);
        let unusable: Vec<Chain> =
            self.chains.extract_if(.., |chain| cut_off.contains_key(&chain.id())).collect();
        damaged.extend(cut_off);

        // Missing entries are no damage if another chain has them.
        for chain in self.chains.iter().chain(&unusable) {
            let lacks_entries = matches!(
                damaged.get(&chain.id()),
                Some(Damage::SegmentMissing { .. } | Damage::BaseMissing(_))
            );
            if lacks_entries && self.is_archived_again(chain) {
                damaged.remove(&chain.id());
            }
        }

        self.problems = damaged.into_iter().map(|(id, damage)| self.problem(id, damage)).collect();
        self.chains.sort_by_key(|chain| (chain.start().time, chain.start().index));
        self.assign_timelines();
    }

    /// Makes a chain of each usable backup. Returns the damage in each chain's own objects.
    fn build_chains(&mut self) -> BTreeMap<ChainId, Damage> {
        self.chains.clear();
        let mut damaged = BTreeMap::new();
        for (&id, listed) in &self.listed {
            match listed.backup(id) {
                Ok(Some(manifest)) => {
                    let chain = Chain::new(manifest.clone(), listed);
                    if let Log::Unreadable(reason) = &listed.log {
                        damaged.insert(id, Damage::Unreadable(reason.clone()));
                    } else if let Some(hole) = chain.hole() {
                        damaged.insert(id, hole);
                    }
                    self.chains.push(chain);
                }
                Ok(None) => {}
                Err(damage) => {
                    damaged.insert(id, damage);
                }
            }
        }
        damaged
    }

    fn problem(&self, id: ChainId, damage: Damage) -> Problem {
        let started = match self.manifest(id) {
            Some(manifest) => manifest.point.time,
            // The name of a chain has only whole seconds.
            None => Time(id.created().0 + 999),
        };
        Problem { chain: id, damage, until: self.listed[&id].until.max(started) }
    }

    /// Returns a chain whose backup is usable.
    #[must_use]
    pub fn chain(&self, id: ChainId) -> Option<&Chain> {
        self.chains.iter().find(|chain| chain.id() == id)
    }

    /// Returns the stored size of a listed segment.
    #[must_use]
    pub fn segment_bytes(&self, name: &SegmentName) -> Option<u64> {
        self.listed.get(&name.chain)?.segments.get(name).copied()
    }

    /// Forgets the chains of other clusters, if this cluster has any.
    pub fn prefer_cluster(&mut self, cluster_id: ids::ClusterId) {
        if self.chains.iter().any(|chain| chain.manifest.cluster_id == cluster_id) {
            self.retain(|manifest| manifest.cluster_id == cluster_id);
        }
    }

    /// Forgets the chains with other manifests. A chain without a usable manifest stays, because it may be a wanted one.
    pub fn retain(&mut self, is_wanted: impl Fn(&Manifest) -> bool) {
        self.listed.retain(|_, listed| match &listed.manifest {
            Some(Ok(manifest)) => is_wanted(manifest),
            Some(Err(_)) | None => true,
        });
        self.update();
    }

    /// Returns a manifest, even if its snapshot is unusable.
    pub(crate) fn manifest(&self, id: ChainId) -> Option<&Manifest> {
        self.listed.get(&id)?.manifest.as_ref()?.as_ref().ok()
    }

    fn add_object(&mut self, object: &Object) {
        self.markers.extend(StoreId::parse(&object.name));
        if let Some(name) = object.name.strip_suffix(TEMPORARY_SUFFIX).and_then(Name::parse) {
            self.listed.entry(name.chain()).or_default().temporary.push(name);
        }
        let Some(name) = Name::parse(&object.name) else { return };
        let chain = self.listed.entry(name.chain()).or_default();
        chain.until = chain.until.max(name.time());
        match name {
            Name::Manifest(_) => chain.has_manifest = true,
            Name::Term(_, index, term) => {
                chain.terms.insert(index, term);
            }
            Name::Snapshot(..) | Name::Entries(..) => {
                chain.snapshots.insert(name, object.size_bytes);
            }
            Name::Segment(segment) => {
                chain.segments.insert(segment, object.size_bytes);
                chain.log_bytes = chain.log_bytes.saturating_add(object.size_bytes);
            }
            Name::Request(_, mark) => chain.requests.push(mark),
            Name::Idle(_, point) => chain.idle.push(point),
            Name::Untimed(_, from, to) => chain.untimed.push((from, to)),
            Name::StepBack(_, from, to) => chain.steps_back.push(StepBack { from, to }),
            Name::Summary(_, summary) => chain.summaries.push(summary),
        }
    }
}
