//! Cuts power at every disk operation. The reopened database must be sound, with exactly the rows of its consistent index.

use std::collections::BTreeMap;
use std::sync::Arc;

use backend::Writer;
use backend::schema::{Bucket, Revision, RowKey, meta};
use bytes::Bytes;
use vfs::Dir;
use vfs::sim::{Fault, FaultKind, Op, Replayer, Seeded, SimDisk};

use crate::common::{Content, content, options, put_file, without_index};

/// Opens the database as a member does whose newest raft snapshot is at `index`.
fn open_at_snapshot(
    dir: &Arc<dyn Dir>,
    options: &backend::Options,
    index: u64,
) -> Result<(Writer, backend::Reader), backend::Error> {
    let (mut writer, reader) = backend::open(dir, options)?;
    writer.complete_install(index)?;
    Ok((writer, reader))
}

/// Applies entry `index`: puts a few rows, sometimes deletes some, and changes a row of another bucket.
fn apply(writer: &mut Writer, model: &mut Content, index: u64, seed: &mut Seeded) {
    let main = i64::try_from(index).unwrap() + 1;
    for sub in 0..i64::try_from(1 + seed.below(3)).unwrap() {
        let key = RowKey::put(Revision::new(main, sub));
        let value = vec![u8::try_from(index % 251).unwrap(); seed.below(600)];
        writer.put_row(key, Bytes::from(value.clone()));
        model.insert((Bucket::Key, key.encode().as_ref().to_vec()), value);
    }
    for _ in 0..seed.below(4) {
        let rows: Vec<Vec<u8>> = model
            .keys()
            .filter(|(bucket, _)| *bucket == Bucket::Key)
            .map(|(_, key)| key.clone())
            .collect();
        let Some(key) = rows.get(seed.below(rows.len())) else { break };
        writer.delete_row(RowKey::decode(key).unwrap());
        model.remove(&(Bucket::Key, key.clone()));
    }
    let lease = Bytes::copy_from_slice(&u64::try_from(seed.below(20)).unwrap().to_be_bytes());
    if seed.below(3) == 0 {
        writer.delete(Bucket::Lease, lease.clone());
        model.remove(&(Bucket::Lease, lease.to_vec()));
    } else {
        let value = vec![1; seed.below(100)];
        writer.put(Bucket::Lease, lease.clone(), Bytes::from(value.clone()));
        model.insert((Bucket::Lease, lease.to_vec()), value);
    }
    writer.set_consistent_index(index, 1 + index / 10);
    writer.publish();
}

fn check_image(image: &SimDisk, models: &BTreeMap<u64, Content>, acknowledged: u64, what: &str) {
    let (writer, reader) =
        backend::open(&image.dir(), &options()).unwrap_or_else(|error| panic!("{what}: {error}"));
    let index = writer.consistent().index;
    assert!(index >= acknowledged, "{what}: index {index}, {acknowledged} was durable");
    let view = reader.view();
    assert_eq!(meta::term(&view).unwrap(), if index == 0 { 0 } else { 1 + index / 10 }, "{what}");
    assert!(
        without_index(content(&view)) == models[&index],
        "{what}: rows are not those of index {index}"
    );
    assert_eq!(view.check(), [], "{what}");
    let left: Vec<String> =
        image.dir().list().unwrap().into_iter().map(|entry| entry.name).collect();
    assert_eq!(left, ["db"], "{what}");
}

/// Reads a number from the environment, to test more images for each cut or more seeds.
fn scale(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|figure| figure.parse().ok()).unwrap_or(default)
}

#[test]
fn consistent_index_matches_rows_after_power_loss() {
    let images_for_each_cut = scale("BACKEND_CRASH_IMAGES", 24);
    let mut images = 0;
    for number in 0..scale("BACKEND_CRASH_SEEDS", 12) {
        let mut seed = Seeded::new(number);
        let disk = SimDisk::new();
        let mut models = BTreeMap::from([(0, Content::new())]);
        disk.record();
        let (mut writer, _reader) = backend::open(&disk.dir(), &options()).unwrap();
        let mut model = Content::new();
        let mut index = 0;
        for round in 0..12 {
            for _ in 0..1 + seed.below(6) {
                index += 1;
                apply(&mut writer, &mut model, index, &mut seed);
                models.insert(index, model.clone());
            }
            if round % 5 == 4 {
                writer.take_defrag().unwrap().run().unwrap();
            } else {
                let job = writer.take_commit().unwrap();
                // Entries applied while the commit runs are not part of it.
                index += 1;
                apply(&mut writer, &mut model, index, &mut seed);
                models.insert(index, model.clone());
                let durable = job.run().unwrap().consistent_index;
                disk.mark(durable);
            }
        }
        let journal = disk.take_journal();
        let mut replayer = Replayer::new(&journal);
        let mut acknowledged = 0;
        while let Some(op) = replayer.advance() {
            if let Op::Mark(index) = op {
                acknowledged = *index;
                continue;
            }
            let plan = replayer.plan();
            for (image, picks) in plan.picks(images_for_each_cut, number).enumerate() {
                let what = format!(
                    "seed {number}, cut behind operation {}, image {image}",
                    replayer.done()
                );
                check_image(&plan.image(&picks), &models, acknowledged, &what);
                images += 1;
            }
        }
    }
    assert!(images > 5000, "{images} images");
}

#[test]
fn commit_failure_stops_the_backend() {
    for kind in [FaultKind::Write, FaultKind::Sync] {
        let disk = SimDisk::new();
        let (mut writer, reader) = backend::open(&disk.dir(), &options()).unwrap();
        let mut model = Content::new();
        let mut seed = Seeded::new(1);
        apply(&mut writer, &mut model, 1, &mut seed);
        writer.take_commit().unwrap().run().unwrap();
        let durable = model.clone();
        apply(&mut writer, &mut model, 2, &mut seed);
        disk.inject(Fault::once(kind, 0));
        reader.check_health().unwrap();
        writer.take_commit().unwrap().run().unwrap_err();
        assert!(matches!(reader.check_health(), Err(backend::Error::Poisoned { .. })));
        assert!(writer.take_commit().is_none());
        assert!(writer.take_defrag().is_none());
        // Reads still work until the member stops.
        assert_eq!(without_index(content(&reader.view())), model);
        drop((writer, reader));
        disk.crash(&mut vfs::sim::LoseAll);
        check_image(&disk, &BTreeMap::from([(1, durable)]), 1, "after the failure");
    }
}

#[test]
fn commit_dropped_without_running_stops_the_backend() {
    let disk = SimDisk::new();
    let (mut writer, reader) = backend::open(&disk.dir(), &options()).unwrap();
    drop(writer.take_commit());
    assert!(reader.check_health().is_err());
    assert!(writer.take_commit().is_none());
}

#[test]
fn defrag_on_full_disk_fails_and_leaves_database_usable() {
    let disk = SimDisk::new();
    let (mut writer, reader) = backend::open(&disk.dir(), &options()).unwrap();
    let mut model = Content::new();
    let mut seed = Seeded::new(2);
    for index in 1..50 {
        apply(&mut writer, &mut model, index, &mut seed);
    }
    writer.take_commit().unwrap().run().unwrap();
    disk.set_capacity(Some(disk.used_bytes() + 8192));
    writer.take_defrag().unwrap().run().unwrap_err();
    assert_eq!(disk.dir().list().unwrap().len(), 1, "the copy is removed");
    disk.set_capacity(None);
    reader.check_health().unwrap();
    apply(&mut writer, &mut model, 50, &mut seed);
    writer.take_commit().unwrap().run().unwrap();
    let stats = writer.take_defrag().unwrap().run().unwrap();
    assert!(stats.after.total_bytes <= stats.before.total_bytes);
    assert_eq!(reader.view().size(), stats.after);
    assert_eq!(without_index(content(&reader.view())), model);
    drop((writer, reader));
    check_image(&disk, &BTreeMap::from([(50, model)]), 50, "at the end");
}

#[test]
fn commit_without_space_is_taken_back_and_committed_with_later_writes() {
    let disk = SimDisk::new();
    let (mut writer, reader) = backend::open(&disk.dir(), &options()).unwrap();
    let (mut model, mut seed) = (Content::new(), Seeded::new(2));
    let mut refusals = 0;
    for round in 0..30 {
        for index in 1..10 {
            apply(&mut writer, &mut model, round * 10 + index, &mut seed);
        }
        // By turns, the volume is full, the limit is reached, and there is space.
        disk.set_capacity((round % 3 == 0).then(|| disk.used_bytes()));
        let growth_bytes_max = if round % 3 == 1 { 0 } else { u64::MAX };
        let job = writer.take_commit().unwrap();
        apply(&mut writer, &mut model, round * 10 + 10, &mut seed);
        writer.publish();
        let earlier = reader.view();
        if let Err(job) = job.try_run(growth_bytes_max, &|| std::time::Duration::ZERO).unwrap() {
            refusals += 1;
            writer.take_back(job);
        }
        assert_eq!(without_index(content(&reader.view())), model);
        assert_eq!(without_index(content(&earlier)), model);
    }
    assert!(refusals >= 2, "{refusals}");
    writer.take_commit().unwrap().run().unwrap();
    drop((writer, reader));
    check_image(&disk, &BTreeMap::from([(300, model)]), 300, "at the end");
}

/// Creates a database at `index`, as another member would send it.
fn sent_database(index: u64) -> (Vec<u8>, Content) {
    let disk = SimDisk::new();
    let (mut writer, reader) = backend::open(&disk.dir(), &options()).unwrap();
    let mut model = Content::new();
    apply(&mut writer, &mut model, index, &mut Seeded::new(7));
    writer.take_commit().unwrap().run().unwrap();
    let mut snapshot = reader.view().snapshot();
    let mut bytes = vec![0; usize::try_from(snapshot.len_bytes()).unwrap()];
    assert_eq!(snapshot.read(&mut bytes).unwrap(), bytes.len());
    (bytes, model)
}

#[test]
fn snapshot_install_replaces_all_content() {
    let (bytes, sent) = sent_database(90);
    let disk = SimDisk::new();
    let (mut writer, reader) = backend::open(&disk.dir(), &options()).unwrap();
    let mut model = Content::new();
    let mut seed = Seeded::new(3);
    apply(&mut writer, &mut model, 1, &mut seed);
    writer.take_commit().unwrap().run().unwrap();
    apply(&mut writer, &mut model, 2, &mut seed);
    let before = reader.view();

    let job = writer.take_commit().unwrap();
    put_file(&disk.dir(), &backend::snapshot_db_name(80), &bytes);
    let received = writer.open_received(80, &mut ()).unwrap();
    assert!(matches!(writer.adopt(received), Err(backend::Error::Busy)));
    job.run().unwrap();

    let received = writer.open_received(80, &mut ()).unwrap();
    drop(writer.adopt(received).unwrap().swap());
    assert_eq!(writer.consistent().index, 90);
    assert_eq!(writer.pending_ops(), 0);
    assert_eq!(without_index(content(&reader.view())), sent);
    assert_eq!(without_index(content(&before)), model, "an old view stays");

    let mut model = sent;
    apply(&mut writer, &mut model, 91, &mut seed);
    writer.take_commit().unwrap().run().unwrap();
    drop((writer, reader, before));
    check_image(&disk, &BTreeMap::from([(91, model)]), 91, "reopened");
}

/// The second copy of a snapshot is complete while the first one is being installed.
#[test]
fn snapshot_that_arrives_again_during_its_install_does_not_replace_the_open_file() {
    let (bytes, mut model) = sent_database(90);
    let disk = SimDisk::new();
    let download = |number| {
        let mut download = backend::Download::create(&disk.dir(), 80, number).unwrap();
        download.write(&bytes).unwrap();
        download.sync().unwrap();
        download.check(|_, _, _| Ok::<(), backend::Error>(())).unwrap();
        download.keep().unwrap()
    };
    let (mut writer, reader) = backend::open(&disk.dir(), &options()).unwrap();
    download(1);
    let received = writer.open_received(80, &mut ()).unwrap();
    download(2);
    download(3).withdraw();
    drop(writer.adopt(received).unwrap().swap());
    assert_eq!(disk.dir().list().unwrap().len(), 1, "only db is left");

    apply(&mut writer, &mut model, 91, &mut Seeded::new(3));
    writer.take_commit().unwrap().run().unwrap();
    drop((writer, reader));
    check_image(&disk, &BTreeMap::from([(91, model)]), 91, "reopened");
}

/// The old database stays in use until the new one has been opened.
#[test]
fn snapshot_install_of_damaged_or_old_database_changes_nothing() {
    let (sound, _) = sent_database(90);
    let disk = SimDisk::new();
    let dir = disk.dir();
    let (mut writer, reader) = backend::open(&dir, &options()).unwrap();
    let mut model = Content::new();
    let mut seed = Seeded::new(3);
    apply(&mut writer, &mut model, 1, &mut seed);
    writer.take_commit().unwrap().run().unwrap();
    drop((writer, reader));

    let mut damaged = sound.clone();
    for page in damaged.chunks_mut(4096).skip(2) {
        page[8] = 0xff;
    }
    for (index, bytes, message) in [
        (80, &damaged, "/sim/0000000000000050.snap.db: page "),
        (91, &sound, "/sim/000000000000005b.snap.db is at index 90, which does not match"),
    ] {
        put_file(&dir, &backend::snapshot_db_name(index), bytes);
        let (mut writer, reader) = backend::open(&dir, &options()).unwrap();
        let refused = writer.open_received(index, &mut ()).unwrap_err().to_string();
        assert!(refused.starts_with(message), "{refused}");
        // The member continues with its old database, and can be restarted.
        assert_eq!(without_index(content(&reader.view())), model);
        let next = writer.consistent().index + 1;
        apply(&mut writer, &mut model, next, &mut seed);
        writer.take_commit().unwrap().run().unwrap();
        drop((writer, reader));
        let refused = open_at_snapshot(&dir, &options(), index).unwrap_err().to_string();
        assert!(refused.starts_with(message), "{refused}");
        let (_, reader) = backend::open(&dir, &options()).unwrap();
        assert_eq!(without_index(content(&reader.view())), model);
    }
}

#[test]
fn snapshot_install_interrupted_by_crash_completes_at_start() {
    let (bytes, sent) = sent_database(90);
    let disk = SimDisk::new();
    let dir = disk.dir();
    let (mut writer, reader) = backend::open(&dir, &options()).unwrap();
    apply(&mut writer, &mut Content::new(), 1, &mut Seeded::new(3));
    writer.take_commit().unwrap().run().unwrap();
    drop((writer, reader));

    let missing = open_at_snapshot(&dir, &options(), 80).unwrap_err().to_string();
    assert_eq!(
        missing,
        "failed to find database snapshot file (snap: snapshot file doesn't exist): /sim/db is at index 1, behind the raft snapshot at 80, and 0000000000000050.snap.db is missing"
    );
    assert_eq!(open_at_snapshot(&dir, &options(), 1).unwrap().0.consistent().index, 1);

    put_file(&dir, "db.tmp.123", b"left over");
    put_file(&dir, "0000000000000050.snap.db", &bytes);
    disk.record();
    let (_, reader) = open_at_snapshot(&dir, &options(), 80).unwrap();
    assert_eq!(without_index(content(&reader.view())), sent);
    // After a cut at any point of the swap, the next start completes it.
    let journal = disk.take_journal();
    let mut replayer = Replayer::new(&journal);
    while replayer.advance().is_some() {
        let plan = replayer.plan();
        for picks in plan.picks(16, 0) {
            let image = plan.image(&picks);
            let (writer, reader) = open_at_snapshot(&image.dir(), &options(), 80).unwrap();
            assert_eq!(writer.consistent().index, 90);
            assert_eq!(without_index(content(&reader.view())), sent);
        }
    }
    drop(reader);

    put_file(&dir, "0000000000000100.snap.db", &bytes);
    let behind = open_at_snapshot(&dir, &options(), 0x100).unwrap_err();
    assert!(matches!(
        behind,
        backend::Error::SnapshotMismatch { consistent_index: 90, snapshot_index: 256, .. }
    ));
}

#[test]
fn snapshot_install_is_refused_until_a_defragmentation_has_ended() {
    let (bytes, sent) = sent_database(90);
    let disk = SimDisk::new();
    let (mut writer, reader) = backend::open(&disk.dir(), &options()).unwrap();
    put_file(&disk.dir(), &backend::snapshot_db_name(80), &bytes);
    let job = writer.take_defrag().unwrap();
    let received = writer.open_received(80, &mut ()).unwrap();
    assert!(matches!(writer.adopt(received), Err(backend::Error::Busy)));
    job.run().unwrap();
    writer.complete_install(80).unwrap();
    writer.take_defrag().unwrap().run().unwrap();
    drop((writer, reader));
    disk.crash(&mut vfs::sim::LoseAll);
    check_image(&disk, &BTreeMap::from([(90, sent)]), 90, "after both");
}

/// The WAL's record of the snapshot follows, and a start fails if it finds the record without the file.
#[test]
fn snapshot_database_survives_a_power_loss_once_it_is_kept() {
    let (bytes, _) = sent_database(90);
    let disk = SimDisk::new();
    let mut download = backend::Download::create(&disk.dir(), 80, 1).unwrap();
    download.write(&bytes).unwrap();
    download.sync().unwrap();
    drop(download.keep().unwrap());
    disk.crash(&mut vfs::sim::LoseAll);
    assert_eq!(open_at_snapshot(&disk.dir(), &options(), 80).unwrap().0.consistent().index, 90);
}

#[test]
fn defrag_keeps_the_sync_option() {
    for sync in [false, true] {
        let disk = SimDisk::new();
        let (mut writer, _reader) =
            backend::open(&disk.dir(), &backend::Options { sync, ..options() }).unwrap();
        writer.take_defrag().unwrap().run().unwrap();
        apply(&mut writer, &mut Content::new(), 1, &mut Seeded::new(1));
        disk.record();
        writer.take_commit().unwrap().run().unwrap();
        let journal = disk.take_journal();
        let mut replayer = Replayer::new(&journal);
        let mut has_synced = false;
        while let Some(op) = replayer.advance() {
            has_synced |= matches!(op, Op::SyncData { .. } | Op::SyncAll { .. });
        }
        assert_eq!(has_synced, sync);
    }
}
