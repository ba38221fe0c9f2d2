//! Raft snapshot files: `member/snap/TERM-INDEX.snap`.
//!
//! ```text
//! snappb.Snapshot { crc: CRC-32C of data, data: raftpb.Snapshot { data: v2store document, metadata } }
//! ```
//!
//! A snapshot file is only used if the log has a record of its term and index, so the file is saved first and the
//! record written second. Other files in the directory: `db`, `INDEX.snap.db` (a database from the leader), `tmp*`
//! and `db.tmp*` (incomplete files).
//!
//! Upstream: server/etcdserver/api/snap/snapshotter.go (3.5.30). Differs: a snapshot is written to a temporary file
//! and renamed, so that saving the same snapshot again cannot damage it, and the directory is synced.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use proto::{raftpb, snappb, walpb};
use vfs::{Dir, OpenMode};

use crate::Error;

/// Suffix of snapshot files.
const SNAP_SUFFIX: &str = ".snap";
/// Suffix of databases that came from the leader.
const DB_SUFFIX: &str = ".snap.db";
/// A file contains the whole v2 store, so its size has no limit. Above this size it is read only if its first bytes announce
/// exactly its length, so that a huge damaged file takes no memory.
const UNCHECKED_BYTES_MAX: u64 = 1 << 20;

/// A snapshot and the name of its file.
#[derive(Debug, Clone)]
pub struct Loaded {
    /// Name of the file.
    pub name: String,
    /// The decoded snapshot.
    pub snapshot: raftpb::Snapshot,
}

/// The result of [`load_newest`] and [`find_newest`].
#[derive(Debug, Default)]
pub struct Newest {
    /// The snapshot to start from. `None` if there is none, so that the log must start at index 1.
    pub loaded: Option<Loaded>,
    /// Damaged files, each with the reason. [`load_newest`] has renamed them with the suffix `.broken`.
    pub broken: Vec<(String, String)>,
}

/// Returns `TERM-INDEX.snap`, with 16 hexadecimal digits each.
#[must_use]
pub fn file_name(term: u64, index: u64) -> String {
    format!("{term:016x}-{index:016x}{SNAP_SUFFIX}")
}

/// Returns `INDEX.snap.db`, the name of a database that came from the leader and will replace `db`.
#[must_use]
pub fn db_file_name(index: u64) -> String {
    format!("{index:016x}{DB_SUFFIX}")
}

/// Writes a snapshot file and makes it durable, including its name. The caller must then write its record to the
/// log ([`crate::Wal::save_snapshot`]). Returns the file's name; an empty snapshot (index 0) is not written.
pub fn save(dir: &Arc<dyn Dir>, snapshot: &raftpb::Snapshot) -> Result<Option<String>, Error> {
    save_encoded(dir, snapshot, &encode(snapshot))
}

/// Like [`save`], with the snapshot already encoded by [`encode`].
pub fn save_encoded(
    dir: &Arc<dyn Dir>,
    snapshot: &raftpb::Snapshot,
    encoded: &[u8],
) -> Result<Option<String>, Error> {
    if snapshot.metadata.index == 0 {
        return Ok(None);
    }
    let name = file_name(snapshot.metadata.term, snapshot.metadata.index);
    let path = path_of(dir, &name);
    // Names of incomplete files begin with `tmp`: etcd removes those at start, and so does `remove_leftovers`.
    let building = format!("tmp-{}", name.trim_end_matches(SNAP_SUFFIX));
    let saved = write_durably(dir, &building, encoded, &path)
        .and_then(|()| dir.rename(&building, &name).map_err(Error::io(&path, "rename snapshot")));
    if saved.is_err() {
        // Remove the incomplete file, since the disk may be full. The first error is the one to report.
        let _ = dir.remove(&building);
    }
    saved?;
    sync_dir(dir)?;
    Ok(Some(name))
}

fn write_durably(dir: &Arc<dyn Dir>, name: &str, bytes: &[u8], path: &str) -> Result<(), Error> {
    let file = dir.open(name, OpenMode::Truncate).map_err(Error::io(path, "create snapshot"))?;
    file.write_at(bytes, 0).map_err(Error::io(path, "write snapshot"))?;
    file.sync_all().map_err(Error::io(path, "sync snapshot"))
}

/// Returns the content of a snapshot file.
#[must_use]
pub fn encode(snapshot: &raftpb::Snapshot) -> Vec<u8> {
    let data = snapshot.encode_to_vec();
    snappb::Snapshot { crc: crc32c::crc32c(&data), data: Some(Bytes::from(data)) }.encode_to_vec()
}

/// Decodes the content of a snapshot file. The error describes the damage, in etcd's words if etcd has a message for it.
pub fn decode(bytes: Bytes) -> Result<raftpb::Snapshot, String> {
    if bytes.is_empty() {
        return Err("snap: empty snapshot: the file is empty".to_owned());
    }
    let envelope =
        snappb::Snapshot::decode(bytes).map_err(|error| format!("no snappb.Snapshot: {error}"))?;
    let data = envelope.data.unwrap_or_default();
    if data.is_empty() || envelope.crc == 0 {
        return Err("snap: empty snapshot: no data or no checksum".to_owned());
    }
    let computed = crc32c::crc32c(&data);
    if computed != envelope.crc {
        return Err(format!(
            "snap: crc mismatch: {:08x} in the file, {computed:08x} computed",
            envelope.crc
        ));
    }
    raftpb::Snapshot::decode(data).map_err(|error| format!("no raftpb.Snapshot: {error}"))
}

/// Reads a snapshot file.
pub fn load(dir: &Arc<dyn Dir>, name: &str) -> Result<raftpb::Snapshot, Error> {
    let path = path_of(dir, name);
    let file = dir.open(name, OpenMode::Read).map_err(Error::io(&path, "open snapshot"))?;
    let len_bytes = file.len_bytes().map_err(Error::read(&path, "read length"))?;
    let corrupt = |what| Error::Corrupt { file: path.clone(), offset: 0, what };
    if len_bytes > UNCHECKED_BYTES_MAX {
        // Two tags and two varints.
        let mut head = [0; 22];
        file.read_at(&mut head, 0).map_err(Error::read(&path, "read snapshot"))?;
        if announced_bytes(&head) != Some(len_bytes) {
            return Err(corrupt(format!("no snappb.Snapshot of {len_bytes} bytes begins here")));
        }
    }
    let len_bytes = usize::try_from(len_bytes).unwrap_or(usize::MAX);
    let mut bytes = Vec::new();
    // Lack of memory is no damage: the file must not be renamed for it.
    let reserved = bytes.try_reserve_exact(len_bytes).map_err(io::Error::from);
    reserved.map_err(Error::read(&path, "read snapshot"))?;
    bytes.resize(len_bytes, 0);
    let count = file.read_at(&mut bytes, 0).map_err(Error::read(&path, "read snapshot"))?;
    bytes.truncate(count);
    decode(Bytes::from(bytes)).map_err(corrupt)
}

/// Returns the length of the `snappb.Snapshot` that begins with these bytes: a checksum, then the length of the data.
fn announced_bytes(head: &[u8]) -> Option<u64> {
    let mut rest = head;
    let mut field = |key| {
        decode_key(&mut rest).ok().filter(|found| *found == key)?;
        decode_varint(&mut rest).ok()
    };
    field((1, WireType::Varint))?;
    let data_bytes = field((2, WireType::LengthDelimited))?;
    data_bytes.checked_add((head.len() - rest.len()) as u64)
}

/// Loads the newest intact snapshot that is in `valid` (from [`crate::valid_snapshots`]). Damaged files are renamed
/// to `.broken`, and so are files with unreadable sectors.
pub fn load_newest(dir: &Arc<dyn Dir>, valid: &[walpb::Snapshot]) -> Result<Newest, Error> {
    let newest = find_newest(dir, valid)?;
    rename_broken(dir, &newest.broken)?;
    Ok(newest)
}

/// Like [`load_newest`], but changes no file.
pub fn find_newest(dir: &Arc<dyn Dir>, valid: &[walpb::Snapshot]) -> Result<Newest, Error> {
    let mut newest = Newest::default();
    for name in names(dir)? {
        // Damage needs a second read.
        match load(dir, &name).or_else(|_| load(dir, &name)) {
            Ok(snapshot) => {
                let metadata = &snapshot.metadata;
                if valid
                    .iter()
                    .any(|record| record.index == metadata.index && record.term == metadata.term)
                {
                    newest.loaded = Some(Loaded { name, snapshot });
                    break;
                }
            }
            Err(Error::Corrupt { what, .. }) => newest.broken.push((name, what)),
            Err(error) if error.is_damage() => newest.broken.push((name, error.to_string())),
            Err(error) => return Err(error),
        }
    }
    Ok(newest)
}

/// Fails if the newest snapshot file is damaged. The next start needs it, unless the log reaches back to an older one.
pub fn check_newest(dir: &Arc<dyn Dir>) -> Result<(), Error> {
    names(dir)?.first().map_or(Ok(()), |name| load(dir, name).map(drop))
}

/// Renames the files of [`Newest::broken`] with the suffix `.broken`.
pub fn rename_broken(dir: &Arc<dyn Dir>, broken: &[(String, String)]) -> Result<(), Error> {
    for (name, _) in broken {
        dir.rename(name, &format!("{name}.broken"))
            .map_err(Error::io(path_of(dir, name), "rename broken snapshot"))?;
    }
    Ok(())
}

/// Returns the names of the snapshot files, newest first.
pub fn names(dir: &Arc<dyn Dir>) -> Result<Vec<String>, Error> {
    let mut names = files(dir, |name| name.ends_with(SNAP_SUFFIX))?;
    names.reverse();
    Ok(names)
}

/// Removes the files that an interrupted download, save or defragmentation left (`tmp*`, `db.tmp*`). Returns their names.
pub fn remove_leftovers(dir: &Arc<dyn Dir>) -> Result<Vec<String>, Error> {
    let leftovers = files(dir, |name| name.starts_with("tmp") || name.starts_with("db.tmp"))?;
    remove_all(dir, leftovers)
}

/// Removes `.snap.db` files of snapshots before `index`, which were never installed and are out of date. Returns their names.
pub fn remove_orphan_dbs(dir: &Arc<dyn Dir>, index: u64) -> Result<Vec<String>, Error> {
    let is_orphan = |name: &str| {
        let digits = name.strip_suffix(DB_SUFFIX).filter(|digits| digits.len() == 16);
        digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()).is_some_and(|of| of < index)
    };
    let orphans = files(dir, is_orphan)?;
    remove_all(dir, orphans)
}

/// Removes all but the `keep` newest `.snap` files with an index up to `vouched`, the last snapshot whose record in
/// the log is durable; 0 keeps all. Returns the names of the removed files.
///
/// A file with a later index was left by a crash before its record was durable. If it were counted, a file that has
/// a record might be removed instead. It stays until a later snapshot is recorded.
///
/// Databases (`.snap.db`) are not counted: several may have been received and still wait to be installed one after
/// the other, so only [`remove_orphan_dbs`] can tell which are no longer needed.
pub fn purge(dir: &Arc<dyn Dir>, keep: usize, vouched: u64) -> Result<Vec<String>, Error> {
    if keep == 0 {
        return Ok(Vec::new());
    }
    let is_vouched = |name: &str| {
        let index = name.strip_suffix(SNAP_SUFFIX).and_then(|name| name.split_once('-'));
        let index = index.and_then(|(_, index)| u64::from_str_radix(index, 16).ok());
        index.is_some_and(|index| index <= vouched)
    };
    let mut names = files(dir, is_vouched)?;
    names.truncate(names.len().saturating_sub(keep));
    remove_all(dir, names)
}

/// Returns the sorted names of the files that `wanted` accepts. Names start with the term (or the index), so the oldest is first.
fn files(dir: &Arc<dyn Dir>, wanted: impl Fn(&str) -> bool) -> Result<Vec<String>, Error> {
    let entries = dir.list().map_err(Error::io(dir.path().display(), "list"))?;
    Ok(entries
        .into_iter()
        .filter(|entry| !entry.is_dir && wanted(&entry.name))
        .map(|entry| entry.name)
        .collect())
}

fn remove_all(dir: &Arc<dyn Dir>, names: Vec<String>) -> Result<Vec<String>, Error> {
    for name in &names {
        dir.remove(name).map_err(Error::io(path_of(dir, name), "remove"))?;
    }
    if !names.is_empty() {
        sync_dir(dir)?;
    }
    Ok(names)
}

fn sync_dir(dir: &Arc<dyn Dir>) -> Result<(), Error> {
    dir.sync().map_err(Error::io(dir.path().display(), "sync directory"))
}

fn path_of(dir: &Arc<dyn Dir>, name: &str) -> String {
    dir.path().join(name).display().to_string()
}

#[cfg(test)]
mod tests {
    use vfs::sim::{Fault, FaultKind, LoseAll, SimDisk};

    use super::*;

    fn snapshot(term: u64, index: u64) -> raftpb::Snapshot {
        raftpb::Snapshot {
            data: Some(Bytes::from_static(b"{\"Root\":{}}")),
            metadata: raftpb::SnapshotMetadata {
                conf_state: raftpb::ConfState { voters: vec![1], ..Default::default() },
                index,
                term,
            },
        }
    }

    fn record(term: u64, index: u64) -> walpb::Snapshot {
        walpb::Snapshot { index, term, conf_state: None }
    }

    fn list(disk: &SimDisk) -> Vec<String> {
        disk.dir().list().unwrap().into_iter().map(|entry| entry.name).collect()
    }

    #[test]
    fn snapshot_file_survives_a_crash() {
        let disk = SimDisk::new();
        assert_eq!(save(&disk.dir(), &raftpb::Snapshot::default()).unwrap(), None);
        let name = save(&disk.dir(), &snapshot(2, 0x3d)).unwrap().unwrap();
        assert_eq!(name, "0000000000000002-000000000000003d.snap");
        disk.crash(&mut LoseAll);
        assert_eq!(load(&disk.dir(), &name).unwrap(), snapshot(2, 0x3d));
        assert_eq!(list(&disk), [name]);
    }

    #[test]
    fn snapshot_load_takes_newest_with_a_wal_record() {
        let disk = SimDisk::new();
        let dir = disk.dir();
        for (term, index) in [(1, 300), (2, 100), (2, 200), (3, 50)] {
            save(&dir, &snapshot(term, index)).unwrap();
        }
        let loaded = |valid: &[walpb::Snapshot]| {
            let loaded = load_newest(&dir, valid).unwrap().loaded;
            loaded.map(|loaded| (loaded.snapshot.metadata.term, loaded.snapshot.metadata.index))
        };
        assert_eq!(
            loaded(&[record(0, 0), record(1, 300), record(2, 100), record(2, 200)]),
            Some((2, 200))
        );
        assert_eq!(loaded(&[record(0, 0), record(1, 300), record(2, 300)]), Some((1, 300)));
        assert_eq!(loaded(&[record(0, 0)]), None);
    }

    #[test]
    fn snapshot_file_that_is_damaged_is_renamed() {
        let disk = SimDisk::new();
        let dir = disk.dir();
        let good = save(&dir, &snapshot(1, 1)).unwrap().unwrap();
        let flipped = save(&dir, &snapshot(1, 2)).unwrap().unwrap();
        disk.flip_bit(&flipped, 8 * 20).unwrap();
        let empty = file_name(1, 3);
        dir.open(&empty, OpenMode::Create).unwrap();
        let nonsense = file_name(1, 4);
        dir.open(&nonsense, OpenMode::Create).unwrap().write_at(&[0xff; 40], 0).unwrap();
        let newest =
            load_newest(&dir, &[record(1, 1), record(1, 2), record(1, 3), record(1, 4)]).unwrap();
        assert_eq!(newest.loaded.unwrap().name, good);
        let broken: Vec<&String> = newest.broken.iter().map(|(name, _)| name).collect();
        assert_eq!(broken, [&nonsense, &empty, &flipped]);
        assert!(newest.broken[2].1.contains("crc mismatch"), "{:?}", newest.broken);
        let broken = |name: &String| format!("{name}.broken");
        assert_eq!(list(&disk), [good, broken(&flipped), broken(&empty), broken(&nonsense)]);
    }

    #[test]
    fn snapshot_file_of_any_size_is_read_if_it_announces_its_length() {
        let disk = SimDisk::new();
        let dir = disk.dir();
        let large = raftpb::Snapshot { data: Some(vec![b' '; 2 << 20].into()), ..snapshot(1, 1) };
        let name = save(&dir, &large).unwrap().unwrap();
        assert!(load(&dir, &name).unwrap() == large);

        // 512 TiB: too much for memory, so `load` fails just before it would read the file.
        let file = dir.open(&name, OpenMode::ReadWrite).unwrap();
        let mut head = vec![0x08, 0x01, 0x12];
        prost::encoding::encode_varint(1 << 49, &mut head);
        file.write_at(&head, 0).unwrap();
        file.set_len((1 << 49) + head.len() as u64).unwrap();
        let error = load(&dir, &name).unwrap_err();
        assert!(error.to_string().contains("out of memory"), "{error}");

        file.set_len(1 << 40).unwrap();
        let error = load(&dir, &name).unwrap_err();
        assert!(matches!(error, Error::Corrupt { .. }), "{error}");
    }

    #[test]
    fn snapshot_file_with_one_read_error_is_not_renamed() {
        let disk = SimDisk::new();
        let name = save(&disk.dir(), &snapshot(1, 1)).unwrap().unwrap();
        disk.inject(Fault::once(FaultKind::Read, 0));
        assert!(load_newest(&disk.dir(), &[record(1, 1)]).unwrap().loaded.is_some());
        assert_eq!(list(&disk), [name]);
    }

    #[test]
    fn snapshot_save_that_fails_keeps_the_old_file() {
        let disk = SimDisk::new();
        let name = save(&disk.dir(), &snapshot(1, 1)).unwrap().unwrap();
        for kind in [FaultKind::Write, FaultKind::Sync] {
            disk.inject(Fault::once(kind, 0));
            save(&disk.dir(), &snapshot(1, 1)).unwrap_err();
            assert_eq!(list(&disk), std::slice::from_ref(&name));
            load(&disk.dir(), &name).unwrap();
        }
    }

    #[test]
    fn snapshot_purge_keeps_newest_recorded_files() {
        let disk = SimDisk::new();
        let dir = disk.dir();
        for index in 1..=4 {
            save(&dir, &snapshot(1, index)).unwrap();
            dir.open(&db_file_name(index), OpenMode::Create).unwrap();
        }
        for name in ["db", "tmp123", "db.tmp.7", "x.snap.broken", "zz.snap.db"] {
            dir.open(name, OpenMode::Create).unwrap();
        }
        assert_eq!(remove_leftovers(&dir).unwrap(), ["db.tmp.7", "tmp123"]);
        assert_eq!(remove_orphan_dbs(&dir, 3).unwrap(), [db_file_name(1), db_file_name(2)]);
        assert_eq!(purge(&dir, 0, 4).unwrap(), [""; 0]);
        // The fourth snapshot has no record in the log; the third is the last that has one.
        assert_eq!(purge(&dir, 3, 3).unwrap(), [""; 0]);
        // Databases that are still needed stay, whatever their number.
        assert_eq!(purge(&dir, 2, 4).unwrap(), [file_name(1, 1), file_name(1, 2)]);
        assert_eq!(
            list(&disk),
            [
                file_name(1, 3),
                file_name(1, 4),
                db_file_name(3),
                db_file_name(4),
                "db".to_owned(),
                "x.snap.broken".to_owned(),
                "zz.snap.db".to_owned()
            ]
        );
    }
}
