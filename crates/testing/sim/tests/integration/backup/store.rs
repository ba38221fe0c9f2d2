//! The simulated store, and the checks of its content.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use backup_format::{
    Catalog, Chain, ChainId, Damage, EntryDecoder, Manifest, Name, Object, Plan, Point, Scope,
    Segment, Target, Time,
};
use bootstrap::Replay;
use bytes::Bytes;
use machine::Machine;
use proto::etcdserverpb::RangeRequest;
use vfs::OpenMode;
use vfs::sim::SimDisk;

use sim::Model;

#[derive(Debug, Default)]
pub(super) struct Store {
    pub(super) objects: BTreeMap<String, Bytes>,
    manifests: BTreeMap<ChainId, Result<Manifest, Damage>>,
    /// Chains that were replayed before their deletion began.
    replayed: BTreeSet<ChainId>,
    /// Whether a test damages objects or sets clocks, so that chains need not be intact when they are deleted.
    pub(super) has_faults: bool,
}

impl Store {
    pub(super) fn catalog(&self) -> Catalog {
        self.list(Scope::All, Time(u64::MAX))
    }

    pub(super) fn list(&self, scope: Scope, now: Time) -> Catalog {
        let mut folders = BTreeMap::<String, Vec<Object>>::new();
        for (name, bytes) in &self.objects {
            let folder = name.split_once('/').unwrap_or_default().0.to_owned();
            folders
                .entry(folder)
                .or_default()
                .push(Object { name: name.clone(), size_bytes: bytes.len() as u64 });
        }
        let top = folders.remove("").unwrap_or_default();
        let mut catalog = Catalog::new(
            &top,
            &Vec::from_iter(folders.keys().cloned()),
            self.manifests.clone(),
            now,
        );
        while let Some(id) = catalog.missing_logs(scope).first() {
            catalog.add_log(*id, Ok(folders.remove(&format!("{id}.log")).unwrap()));
            catalog.update();
        }
        catalog
    }

    /// Restores like `etcdutl`, and compares the result with the model. Returns `None` if an object is damaged.
    pub(super) fn restore(&self, plan: &Plan, history: &[(Model, Time)]) -> Option<Point> {
        let dir = SimDisk::new().dir();
        let point = self.apply(plan, &dir, |_| ())?;
        let manifest = Manifest { point, ..plan.manifest.clone() };
        let restored = Replay::open(&dir, &Plan { manifest, ..plan.clone() }).unwrap();
        compare(restored.machine(), &history[usize::try_from(point.index).unwrap()].0);
        Some(point)
    }

    /// Replays a plan, and calls `check` at each index.
    fn apply(
        &self,
        plan: &Plan,
        dir: &Arc<dyn vfs::Dir>,
        check: impl Fn(&Replay),
    ) -> Option<Point> {
        dir.open(backend::DB_FILE, OpenMode::Create)
            .unwrap()
            .write_at(self.verified(&plan.manifest)?, 0)
            .unwrap();
        let mut replay = Replay::open(dir, plan).unwrap();
        check(&replay);
        for manifest in plan.manifests() {
            for entry in EntryDecoder::new(manifest).push(self.verified(manifest)?).unwrap() {
                replay.apply_continuation(manifest, &[entry]).unwrap();
                check(&replay);
            }
            for name in plan.segments_of(manifest.chain) {
                let segment =
                    Segment::decode(name, self.objects[&name.to_string()].clone()).ok()?;
                for entry in segment.entries {
                    replay
                        .apply(&Segment {
                            name: *name,
                            entries: vec![entry],
                            marks: segment.marks.clone(),
                        })
                        .unwrap();
                    check(&replay);
                }
            }
        }
        Some(replay.finish().unwrap())
    }

    fn verified(&self, manifest: &Manifest) -> Option<&Bytes> {
        let snapshot = &self.objects[&manifest.snapshot_name().to_string()];
        let mut check = manifest.check();
        check.update(snapshot);
        check.finish().ok().map(|()| snapshot)
    }

    pub(super) fn remove(&mut self, name: &str) {
        if let Some(Name::Manifest(id)) = Name::parse(name) {
            self.manifests.remove(&id);
        }
        self.objects.remove(name);
    }

    /// Returns the index of the latest restorable point.
    pub(super) fn latest(&self) -> u64 {
        self.catalog().chains.iter().map(|chain| chain.end().index).max().unwrap_or(0)
    }

    pub(super) fn put(&mut self, name: Name, bytes: Bytes) {
        if let Name::Manifest(id) = name {
            self.manifests.insert(id, Manifest::decode(&bytes).map_err(Damage::Manifest));
        }
        self.objects.insert(name.to_string(), bytes);
    }

    pub(super) fn delete(&mut self, name: &str, history: &[(Model, Time)]) {
        if self.has_faults {
            return self.remove(name);
        }
        let (catalog, latest) = (self.catalog(), self.latest());
        let id = Name::parse(name).unwrap().chain();
        if let Some(chain) = catalog.chains.iter().find(|chain| chain.manifest.chain == id)
            && self.replayed.insert(id)
        {
            self.replay(chain, history);
        }
        self.remove(name);
        assert_eq!(self.latest(), latest, "deleting {name} has lost the latest state");
    }

    pub(super) fn check(&self, history: &[(Model, Time)]) {
        self.catalog().chains.iter().for_each(|chain| self.replay(chain, history));
    }

    fn replay(&self, chain: &Chain, history: &[(Model, Time)]) {
        assert_eq!(chain.stranded, [], "the chain has a hole");
        let plan = self.catalog().plan(Target::Index(chain.end().index), Some(chain.id())).unwrap();
        let at = |index: u64| &history[usize::try_from(index).unwrap()];
        let check_state = |replay: &Replay| {
            let point = replay.point();
            let (state, applied_at) = at(point.index);
            compare(replay.machine(), state);
            assert!(*applied_at <= point.time, "{point} precedes its entry");
        };
        assert_eq!(
            self.apply(&plan, &SimDisk::new().dir(), check_state).unwrap().index,
            chain.end().index
        );
    }
}

fn compare(machine: &Machine, state: &Model) {
    let (reader, index, revision) = (machine.reader(), machine.applied(), state.revision());
    let revisions = (reader.current_revision(), reader.compact_revision());
    assert_eq!(revisions, (revision, state.compacted()), "at index {index}");
    let all = Bytes::from_static(&[0]);
    let request = RangeRequest { key: all.clone(), range_end: all, ..RangeRequest::default() };
    let pairs = reader.range(&request).unwrap().into_response().unwrap().kvs;
    assert!(pairs.iter().eq(state.pairs()), "pairs at index {index}");
    let mut leases: Vec<i64> = machine.lessor().lock().leases().iter().map(|id| id.0).collect();
    leases.sort_unstable();
    assert!(leases.iter().eq(state.leases().keys()), "leases at index {index}");
    // The hash covers the history. At a compact revision it is the stored one from before that compaction.
    if revision > state.compacted() && !pairs.is_empty() {
        let hash = reader.hash_kv(revision).unwrap().hashed.hash;
        assert_eq!(hash, state.hash(revision), "history at index {index}");
    }
}
