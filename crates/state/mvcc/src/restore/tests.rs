use proptest::prelude::*;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use vfs::{Dir, sim::SimDisk};

use super::*;
use crate::{KeyRange, Reader, Rules};

/// A key with its create revision, revision, version and lease.
type Pair = (Bytes, i64, i64, i64, i64);

#[derive(Debug, Clone)]
enum Step {
    Put {
        key: u8,
        lease: i64,
    },
    Delete(u8),
    /// Compacts at this part of the history, and finishes the compaction or leaves it after its first step.
    Compact {
        part: i64,
        is_finished: bool,
    },
    Commit,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        8 => (0u8..40, 0i64..3).prop_map(|(key, lease)| Step::Put { key, lease }),
        4 => (0u8..40).prop_map(Step::Delete),
        1 => (0i64..=100, any::<bool>()).prop_map(|(part, is_finished)| Step::Compact { part, is_finished }),
        1 => Just(Step::Commit),
    ];
    prop::collection::vec(step, 1..200)
}

fn key(number: u8) -> Bytes {
    format!("/registry/{}/{number}", if number.is_multiple_of(2) { "pods" } else { "leases" })
        .into()
}

/// Applies the steps to a new database.
fn build(steps: &[Step]) -> (Store, backend::Writer) {
    let dir: std::sync::Arc<dyn Dir> = SimDisk::new().dir();
    let (mut writer, reader) = backend::open(&dir, &backend::Options::default()).unwrap();
    let mut store = Store::open(reader, Rules::default()).unwrap().store;
    for step in steps {
        match *step {
            Step::Put { key: number, lease } => {
                let request = PutRequest { key: key(number), lease, ..Default::default() };
                store.put(&mut writer, &request, &|_| true).unwrap();
            }
            Step::Delete(number) => {
                let request = DeleteRangeRequest { key: key(number), ..Default::default() };
                store.delete_range(&mut writer, &request).unwrap();
            }
            Step::Compact { part, is_finished } => {
                let at = store.current_revision() * part / 100;
                let Ok(mut compaction) = store.compact(&mut writer, at) else { continue };
                while compaction.step(10).unwrap().apply(&mut writer).is_continue() && is_finished {
                }
            }
            Step::Commit => {
                writer.take_commit().unwrap().run().unwrap();
            }
        }
    }
    (store, writer)
}

fn pairs_of_store(reader: &Reader, revision: i64) -> Vec<Pair> {
    let request =
        RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() };
    let response = reader.range(&request).unwrap().into_response().unwrap();
    let pair = |kv: proto::mvccpb::KeyValue| {
        (kv.key, kv.create_revision, kv.mod_revision, kv.version, kv.lease)
    };
    response.kvs.into_iter().map(pair).collect()
}

fn pairs_of_index(loaded: &Loaded, revision: i64) -> Vec<(Bytes, i64, i64, i64)> {
    let pair = |(key, found): (Vec<u8>, crate::index::Found)| {
        (Bytes::from(key), found.created, found.modified.main, found.version)
    };
    loaded.index.all(KeyRange::From(b""), revision).into_iter().map(pair).collect()
}

/// Gives the loader the first rows in an order that depends on `seed`, and lets it read the others.
fn restore(view: &View, batch_bytes: usize, first_rows: usize, seed: u64) -> Loaded {
    let mut rows: Vec<_> = view.rows(..).unwrap().take(first_rows).map(Result::unwrap).collect();
    rows.sort_by_key(|(key, _)| key.revision.main.unsigned_abs().wrapping_mul(seed | 1));
    let mut loader = Loader { batch_bytes, ..Loader::default() };
    rows.iter().for_each(|(key, value)| loader.add(*key, value));
    loader.finish(view).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: crate::cases(48), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn key_index_read_from_database_is_that_of_the_store(steps in steps(), batch_bytes in 100usize..5000, seed: u64) {
        let (store, writer) = build(&steps);
        let view = writer.view();
        let one_by_one = restore(&view, 1, 0, 0);
        let current = store.current_revision();
        for loaded in [&one_by_one, &restore(&view, 1, 200, seed), &restore(&view, batch_bytes, 80, seed), &restore(&view, BATCH_BYTES, 200, seed)] {
            prop_assert_eq!(loaded.index.histories(), one_by_one.index.histories());
            prop_assert_eq!(loaded.index.live(), one_by_one.index.live());
            prop_assert_eq!((loaded.current, loaded.compacted), (current, store.compact_revision()));
            for revision in store.compact_revision().max(1)..=current {
                let expected: Vec<_> = pairs_of_store(&store.reader(), revision)
                    .into_iter()
                    .map(|(key, created, modified, version, _)| (key, created, modified, version))
                    .collect();
                prop_assert_eq!(pairs_of_index(loaded, revision), expected, "at revision {}", revision);
            }
            let attached: Vec<_> = pairs_of_store(&store.reader(), 0)
                .into_iter()
                .filter(|(.., lease)| *lease != 0)
                .map(|(key, .., lease)| (lease, key))
                .collect();
            prop_assert_eq!(&loaded.attachments, &attached);
        }
    }
}
