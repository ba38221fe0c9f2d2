//! Backups for tests, and the checks that every kind of store must pass.

use std::io::Cursor;
use std::path::Path;

use backup_format::{ChainId, Manifest, Name, Point, Retention, SegmentBuilder, Target, Time};
use backup_store::{BlockingStore, Error, Identities, Location, Options, Store};
use bytes::Bytes;
use ids::{ClusterId, MemberId};
use raft::{Entry, LogIndex};
use sha256::Sha256;

/// Returns the manifest and the snapshot of the cluster's backup with this number.
pub(crate) fn backup(number: u64, len: usize) -> (Manifest, Cursor<Vec<u8>>) {
    let mut snapshot = b"0123456".repeat(len / 7);
    let sha256 = Sha256::digest(&snapshot);
    snapshot.extend(sha256);
    let time = Time(1_698_254_000_000 + number * 3_600_000);
    let manifest = Manifest {
        chain: ChainId::new(time, number),
        cluster_id: ClusterId(1),
        member_id: MemberId(1),
        member_name: "m1".to_owned(),
        version: "3.5.16".to_owned(),
        term: 2,
        point: Point { index: number * 10, revision: number.cast_signed() * 10, time },
        empty_at: None,
        origin: None,
        stored: None,
        base: None,
        writer: None,
        history_ids: backup_format::HistoryIds::default(),
        size_bytes: snapshot.len() as u64,
        sha256,
    };
    (manifest, Cursor::new(snapshot))
}

/// Opens a store that sees only the given variables.
pub(crate) fn open(url: &str, options: &Options, env: &[(&str, String)]) -> Result<Store, Error> {
    let env = |name: &str| env.iter().find(|(key, _)| *key == name).map(|(_, value)| value.clone());
    Store::open_with(&Location::parse(url)?, options, &env)
}

pub(crate) fn open_folder(path: &Path) -> Store {
    open(path.to_str().unwrap(), &Options::default(), &[]).unwrap()
}

/// Returns the text of an error, and checks that no form of it shows a secret. All secrets of the tests contain `hush`.
#[track_caller]
pub(crate) fn failure<T: std::fmt::Debug>(result: Result<T, Error>) -> String {
    let error = result.unwrap_err();
    assert!(!format!("{error} {error:?}").contains("hush"), "{error:?}");
    error.to_string()
}

/// Publishes a chain with one segment, and returns its manifest.
pub(crate) async fn publish_chain(store: &Store, number: u64, len: usize) -> Manifest {
    let (manifest, snapshot) = backup(number, len);
    let manifest = store.publish(&manifest, snapshot).await.unwrap();
    let Point { index, revision, time } = manifest.point;
    let mut builder = SegmentBuilder::new(manifest.chain, manifest.point);
    builder.push(&Entry { index: LogIndex(index + 1), ..Entry::normal("put".into()) }).unwrap();
    let (name, bytes) = builder.finish(time, revision + 1).unwrap();
    for _attempt in 0..2 {
        store.put_log(&Name::Segment(name), bytes.clone()).await.unwrap();
    }
    manifest
}

/// Fills an empty store, prunes it, and damages it.
pub(crate) async fn check_life_cycle(store: &Store) {
    assert!(store.catalog(backup_format::Scope::All).await.unwrap().chains.is_empty());
    let foreign = ["notes.txt", "other/20261226T040000Z-0000000000000001.db"];
    for name in foreign {
        store.put(name, "foreign".into()).await.unwrap();
    }
    publish_chain(store, 1, 100).await;
    // This snapshot has two pieces.
    let manifest = publish_chain(store, 2, 9 << 20).await;
    assert_eq!(store.catalog(backup_format::Scope::Backups).await.unwrap().chains.len(), 2);

    let retention = Retention { keep: 1, ..Retention::default() };
    assert_eq!(store.prune(&retention, manifest.chain, false).await.unwrap(), 3);
    assert_eq!(store.list().await.unwrap().len(), 3 + 1);
    for name in foreign {
        assert_eq!(store.get(name, 7).await.unwrap(), "foreign");
        assert!(failure(store.get(name, 6).await).contains("limit of 6 bytes"));
    }

    let plan =
        store.catalog(backup_format::Scope::All).await.unwrap().plan(Target::Latest, None).unwrap();
    let segment = plan.segments[0];
    let read_segment = move |store: &BlockingStore| store.segment(&manifest, &segment);
    assert!(
        blocking(store, move |store| download(store, &plan.manifest)).await.unwrap()
            == backup(2, 9 << 20).1.into_inner()
    );
    assert_eq!(blocking(store, read_segment.clone()).await.unwrap().entries[0].data, "put");

    // A snapshot without a trailer leaves nothing.
    let (bad, _) = backup(3, 100);
    assert!(failure(store.publish(&bad, &b"short"[..]).await).contains("end of file"));
    assert_eq!(store.list().await.unwrap().len(), 3 + 1);

    store.put(&Name::Manifest(bad.chain).to_string(), Bytes::new()).await.unwrap();
    assert_eq!(store.catalog(backup_format::Scope::All).await.unwrap().problems.len(), 1);
    store.put_log(&Name::Segment(segment), Bytes::new()).await.unwrap();
    assert!(failure(blocking(store, read_segment.clone()).await).contains("not a log segment"));
    for _attempt in 0..2 {
        store.delete(&segment.to_string()).await.unwrap();
    }
    assert!(blocking(store, read_segment.clone()).await.unwrap_err().is_not_found());
    assert!(failure(store.delete("../outside").await).contains("not a valid object name"));
}

/// Reads a store with one chain the way `etcdutl` does, and checks that writing is refused.
pub(crate) fn check_read_only(store: Store) -> String {
    let store = BlockingStore::new(store, Identities::default()).unwrap();
    let plan = store
        .run(|store| store.catalog(backup_format::Scope::All))
        .unwrap()
        .plan(Target::Latest, None)
        .unwrap();
    download(&store, &plan.manifest).unwrap();
    assert_eq!(store.segment(&plan.manifest, &plan.segments[0]).unwrap().entries.len(), 1);
    let (manifest, snapshot) = backup(9, 100);
    failure(store.run(|store| store.publish(&manifest, snapshot)))
}

pub(crate) fn download(store: &BlockingStore, manifest: &Manifest) -> Result<Vec<u8>, Error> {
    let mut copy = Vec::new();
    store.download(manifest, |piece| std::io::Write::write_all(&mut copy, piece))?;
    Ok(copy)
}

async fn blocking<T: Send + 'static>(
    store: &Store,
    work: impl FnOnce(&BlockingStore) -> T + Send + 'static,
) -> T {
    let store = store.clone();
    tokio::task::spawn_blocking(move || {
        work(&BlockingStore::new(store, Identities::default()).unwrap())
    })
    .await
    .unwrap()
}
