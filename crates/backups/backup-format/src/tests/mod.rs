//! Tests of the format and of the decisions, on an archive in memory.

mod clock;
mod continuation;
mod format;
mod plan;
mod retention;
mod scope;
mod timeline;

use std::collections::BTreeMap;

use bytes::Bytes;
use ids::{ClusterId, MemberId};
use raft::{Entry, EntryKind, LogIndex, Term};
use sha256::Sha256;

use crate::*;

const HOUR: u64 = 3600;

/// Returns the time this many seconds after 2026-12-26T03:00:00Z.
fn at(seconds: u64) -> Time {
    Time((1_798_254_000 + seconds) * 1000)
}

fn point(index: u64, revision: i64, seconds: u64) -> Point {
    Point { index, revision, time: at(seconds) }
}

fn entry(index: u64, data: &[u8]) -> Entry {
    let data = Bytes::copy_from_slice(data);
    Entry { kind: EntryKind::Normal, term: Term(2), index: LogIndex(index), data }
}

/// Returns a manifest and its snapshot.
fn backup(cluster_id: u64, point: Point) -> (Manifest, Vec<u8>) {
    let sha256 = Sha256::digest(b"database");
    let snapshot = [b"database".as_slice(), &sha256].concat();
    let manifest = Manifest {
        chain: ChainId::new(point.time, point.index.wrapping_mul(31) ^ (cluster_id << 32)),
        cluster_id: ClusterId(cluster_id),
        member_id: MemberId(1),
        member_name: "m1".to_owned(),
        version: "3.5.16".to_owned(),
        term: 2,
        point,
        empty_at: None,
        origin: None,
        stored: None,
        base: None,
        writer: None,
        history_ids: HistoryIds::default(),
        size_bytes: snapshot.len() as u64,
        sha256,
    };
    (manifest, snapshot)
}

#[derive(Debug, Default, Clone)]
struct Archive(BTreeMap<String, Bytes>);

impl Archive {
    /// Adds a chain. Each segment has ten entries, one each second, and each entry has a revision and a mark.
    fn chain(&mut self, cluster_id: u64, start: Point, segments: u64) -> ChainId {
        let (manifest, snapshot) = backup(cluster_id, start);
        let id = manifest.chain;
        self.put(Name::Snapshot(id, Encoding::Plain), snapshot);
        self.put(Name::Manifest(id), manifest.encode());
        let (mut builder, mut now) = (SegmentBuilder::new(id, start), start);
        for _ in 0..segments {
            for _ in 0..10 {
                let time = Time(now.time.0 + 1000);
                now = Point { index: now.index + 1, revision: now.revision + 1, time };
                builder.push(&entry(now.index, b"put")).unwrap();
                builder.mark(now);
            }
            let (name, bytes) = builder.finish(now.time, now.revision).unwrap();
            self.put(name, bytes);
        }
        id
    }

    fn put(&mut self, name: impl ToString, bytes: impl Into<Bytes>) {
        self.0.insert(name.to_string(), bytes.into());
    }

    fn remove(&mut self, name: impl ToString) {
        self.0.remove(&name.to_string()).unwrap();
    }

    fn segment(&self, name: &SegmentName) -> Segment {
        Segment::decode(name, self.0[&name.to_string()].clone()).unwrap()
    }

    /// Gives a chain the identity that this release records.
    fn record(&mut self, id: ChainId, history: u64, origin: &Origin) -> Manifest {
        let old = Manifest::decode(&self.0[&Name::Manifest(id).to_string()]).unwrap();
        let manifest =
            Manifest { history_ids: HistoryIds::new(history), origin: Some(origin.clone()), ..old };
        self.put(Name::Manifest(id), manifest.encode());
        manifest
    }

    fn catalog(&self) -> Catalog {
        self.list(Scope::All, at(99 * HOUR)).0
    }

    /// Returns the catalogue, and the number of logs that were listed.
    fn list(&self, scope: Scope, now: Time) -> (Catalog, usize) {
        let (mut folders, mut manifests) =
            (BTreeMap::<String, Vec<Object>>::new(), BTreeMap::new());
        for (name, bytes) in &self.0 {
            let folder = name.split_once('/').unwrap_or_default().0.to_owned();
            folders
                .entry(folder)
                .or_default()
                .push(Object { name: name.clone(), size_bytes: bytes.len() as u64 });
            if let Some(Name::Manifest(chain)) = Name::parse(name) {
                manifests.insert(chain, Manifest::decode(bytes).map_err(Damage::Manifest));
            }
        }
        let top = folders.remove("").unwrap_or_default();
        let names = Vec::from_iter(folders.keys().cloned());
        let mut catalog = Catalog::new(&top, &names, manifests, now);
        while !catalog.missing_logs(scope).is_empty() {
            for id in catalog.missing_logs(scope) {
                catalog.add_log(id, Ok(folders.remove(&format!("{id}.log")).unwrap()));
            }
            catalog.update();
        }
        (catalog, names.len() - folders.len())
    }

    fn prunable(&self, retention: &Retention, verified: ChainId, now: Time) -> Vec<String> {
        let deletions =
            self.list(Scope::Prune(*retention, verified), now).0.prune(retention, verified);
        deletions.into_iter().flat_map(|deletion| deletion.names).collect()
    }

    fn ids(&self) -> Vec<ChainId> {
        self.catalog().chains.iter().map(|chain| chain.manifest.chain).collect()
    }
}
