//! Moves the keys of etcd's v2 API into the v3 API: makes a backup of a stopped member's database that has them as well.
//!
//! ```text
//! newest .snap ─► v2 store ◄─ requests in the log after it
//!                    └─► V2Keys ─┬─► put into the database, on an overlay ─► backup ─► restore()
//!                                └─► the names that have no place in v3, for the user
//! ```
//!
//! The member's own files do not change. A backup founds a new cluster, so all of its members have the same content, and none of them
//! has a v2 store, with which later versions of etcd do not start.
//!
//! A key keeps its path: `/a/b` in v2 is the v3 key `/a/b`, and a directory is a prefix. Keys with a TTL get a lease for the time that is
//! left; so do the keys in a directory with a TTL. Nothing in v3 is overwritten.
//!
//! Upstream: `etcdctl/ctlv3/command/migrate_command.go` (3.4), which wrote into the member's own database.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use backend::schema::{lease, meta};
use machine::membership::document;
use machine::{Committed, EntrySubject, entry_subject, v2_request};
use mvcc::Rules;
use proto::etcdserverpb::RangeRequest;
use proto::leasepb::Lease;
use sha256::Sha256;
use v2store::{AUTH, KEYS, Store};
use vfs::{Dir, OpenMode, overlay};

use crate::{Dirs, Error};

/// Size of the pieces in which the backup is written.
const PIECE_BYTES: usize = 1 << 20;

/// The first lease id that is tried for keys with a TTL: random ids of etcd are hardly ever near it.
const FIRST_LEASE: i64 = 0x7632_0000_0000_0001;

/// The content of a v2 store.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct V2Keys {
    /// The keys that can be moved, sorted by name.
    pub keys: Vec<V2Key>,
    /// Directories without keys. v3 has no directories.
    pub empty_directories: Vec<String>,
    /// Keys whose time is up, although the member has not deleted them yet.
    pub expired: Vec<String>,
    /// Users, roles and settings of the v2 API's authentication, which v3 cannot use.
    pub accounts: Vec<String>,
}

/// A key of the v2 API.
#[derive(Debug, PartialEq, Eq)]
pub struct V2Key {
    /// Its path, with a slash at the beginning.
    pub key: String,
    /// Its value.
    pub value: String,
    /// When it expires, since 1970.
    pub expires: Option<Duration>,
}

impl V2Key {
    /// Whether v2 left the key out of lists: a part of its path begins with `_`. In v3 it is a key like any other.
    #[must_use]
    pub fn is_hidden(&self) -> bool {
        self.key.contains("/_")
    }
}

/// The result of [`save_with_v2_keys`].
#[derive(Debug, PartialEq, Eq)]
pub struct MovedKeys {
    /// Number of leases that were made.
    pub leases: usize,
    /// The revision with all keys.
    pub revision: i64,
}

/// The reason why keys cannot be moved. Nothing is left of the attempt.
#[derive(Debug, thiserror::Error)]
pub enum V2KeysError {
    /// The directories of the member cannot be read.
    #[error(transparent)]
    Source(#[from] Error),
    /// The v2 store in the `.snap` file is damaged.
    #[error("the v2 store in the .snap file: {0}")]
    Document(#[from] v2store::LoadError),
    /// The database lacks v3 requests of the log.
    #[error(
        "the database lacks the last {count} v3 requests of the WAL, because the member was killed: start it once more with its own \
         version of etcd, and stop it with SIGTERM"
    )]
    BehindLog {
        /// Number of requests.
        count: usize,
    },
    /// v3 has keys with these names.
    #[error("v3 already has {} of the keys: {}", .0.len(), .0.join(", "))]
    Taken(Vec<String>),
    /// The backup cannot be written.
    #[error("write the backup: {0}")]
    Write(io::Error),
}

impl From<wal::Error> for V2KeysError {
    fn from(error: wal::Error) -> Self {
        Self::Source(error.into())
    }
}

impl From<backend::Error> for V2KeysError {
    fn from(error: backend::Error) -> Self {
        Self::Source(error.into())
    }
}

/// Reads the v2 store of a stopped member. `now` is the time since 1970.
///
/// # Errors
/// See [`V2KeysError`].
pub fn read_v2_keys(dirs: &Dirs, now: Duration) -> Result<V2Keys, V2KeysError> {
    let database = backend::open_view(&dirs.snap, backend::DB_FILE)?;
    let applied = meta::consistent_index(&database)?;
    let (snapshot, log) = dirs.read_log()?;
    let store = snapshot.map(|snapshot| Store::load(&snapshot.data.unwrap_or_default()));
    let mut store = store.transpose()?.unwrap_or_default();
    let mut missing = 0;
    for entry in log.entries {
        let invalid =
            |error: machine::Fatal| Error::Entry { path: dirs.wal_path(), why: error.to_string() };
        let index = entry.index;
        let entry = Committed::from_entry(entry).map_err(invalid)?;
        if let machine::Payload::ConfChange(change) = &entry.payload {
            let applied_to = (index <= applied).then_some(&database);
            document::replay_conf_change(&mut store, change, applied_to).map_err(Error::Machine)?;
        } else if let Some(request) = v2_request(entry.clone()).map_err(invalid)? {
            // The member's own store has refused the same requests.
            let _ = machine::v2::execute(&mut store, &request, now);
        } else if index > applied && entry_subject(entry).map_err(invalid)? == EntrySubject::Request
        {
            missing += 1;
        }
    }
    match missing {
        0 => Ok(sort(&store, now)),
        count => Err(V2KeysError::BehindLog { count }),
    }
}

/// Sorts the nodes of a store by what becomes of them.
fn sort(store: &Store, now: Duration) -> V2Keys {
    let mut found = V2Keys::default();
    // The directories above the current node, each with the earliest expiry on the way to it.
    let mut above: Vec<(String, Option<Duration>)> = Vec::new();
    store.for_each(KEYS, |node| {
        let key = node.key.strip_prefix(KEYS).unwrap_or(&node.key).to_owned();
        above.retain(|(directory, _)| key.starts_with(directory.as_str()));
        let inherited = above.last().and_then(|(_, expires)| *expires);
        let expires = node.expiration.into_iter().chain(inherited).min();
        if node.dir {
            // Removed again when the first node in the directory is found.
            found.empty_directories.push(key.clone());
            above.push((format!("{key}/"), expires));
        } else if expires.is_some_and(|at| at <= now) {
            found.expired.push(key);
        } else {
            found.keys.push(V2Key { key, value: node.value.unwrap_or_default(), expires });
        }
    });
    let mut full: Vec<&str> = found.keys.iter().map(|key| key.key.as_str()).collect();
    full.extend(found.expired.iter().map(String::as_str));
    full.extend(found.empty_directories.iter().map(String::as_str));
    full.sort_unstable();
    let is_empty = |directory: &String| {
        let prefix = format!("{directory}/");
        let next = full.partition_point(|name| *name < prefix.as_str());
        !full.get(next).is_some_and(|name| name.starts_with(&prefix))
    };
    let empty = found.empty_directories.iter().filter(|name| !name.is_empty() && is_empty(name));
    let empty = empty.cloned().collect();
    store.for_each(AUTH, |node| {
        // Members with --experimental-enable-v2v3 keep hidden keys there, which are not accounts.
        if !node.dir && !node.key.starts_with("/2/_") {
            found.accounts.push(node.key.strip_prefix(AUTH).unwrap_or(&node.key).to_owned());
        }
    });
    found.keys.sort_by(|a, b| a.key.cmp(&b.key));
    V2Keys { empty_directories: empty, ..found }
}

/// Puts the keys into a copy of the member's database. With a `target`, a directory and the name of a new file in it, writes the copy
/// there as a backup; without one, only tells what it would contain.
///
/// # Errors
/// See [`V2KeysError`].
pub fn save_with_v2_keys(
    dirs: &Dirs,
    found: &V2Keys,
    target: Option<(&Arc<dyn Dir>, &str)>,
    now: Duration,
) -> Result<MovedKeys, V2KeysError> {
    let options = backend::Options { initial_map_bytes: 0, ..backend::Options::default() };
    let (mut writer, reader) = backend::open(&overlay::over(Arc::clone(&dirs.snap)), &options)?;
    let storage = |error: mvcc::StorageError| Error::Machine(error.into());
    let mut store = mvcc::Store::open(reader, Rules::default()).map_err(storage)?.store;
    let mut taken = Vec::new();
    for V2Key { key, .. } in &found.keys {
        let request = RangeRequest {
            key: key.as_bytes().to_vec().into(),
            count_only: true,
            ..RangeRequest::default()
        };
        let count = store.reader().range(&request).map(|range| range.count);
        // The request is valid, so only the database can be at fault, which the store has checked before.
        if count.unwrap_or(1) > 0 {
            taken.push(key.clone());
        }
    }
    if !taken.is_empty() {
        return Err(V2KeysError::Taken(taken));
    }
    let leases = make_leases(&mut writer, found, now)?;
    let mut txn = store.begin(&mut writer);
    for V2Key { key, value, expires } in &found.keys {
        let lease = expires.and_then(|at| leases.get(&at)).copied().unwrap_or_default();
        txn.put(key.as_bytes(), value.as_bytes(), lease);
    }
    txn.finish();
    writer.publish();
    if let Some(job) = writer.take_commit() {
        job.run()?;
    }
    if let Some((dir, name)) = target {
        let partial = format!("{name}.part");
        let written = write(&writer, dir, &partial).and_then(|()| {
            dir.rename(&partial, name).and_then(|()| dir.sync()).map_err(V2KeysError::Write)
        });
        written.inspect_err(|_| {
            // Best effort: the reason for the failure is what the user needs.
            let _ = dir.remove(&partial);
        })?;
    }
    Ok(MovedKeys { leases: leases.len(), revision: store.current_revision() })
}

/// Makes a lease for each time at which keys expire.
fn make_leases(
    writer: &mut backend::Writer,
    found: &V2Keys,
    now: Duration,
) -> Result<BTreeMap<Duration, i64>, backend::Error> {
    let view = writer.view();
    let used: Result<Vec<i64>, _> =
        lease::all(&view)?.map(|lease| lease.map(|lease| lease.id)).collect();
    let used = used?;
    let mut free = (FIRST_LEASE..).filter(|id| !used.contains(id));
    let mut leases = BTreeMap::new();
    for at in found.keys.iter().filter_map(|key| key.expires) {
        if leases.contains_key(&at) {
            continue;
        }
        let Some(id) = free.next() else { break };
        let left = at.saturating_sub(now).as_secs().saturating_add(1);
        let ttl = i64::try_from(left).unwrap_or(i64::MAX);
        lease::put(writer, &Lease { id, ttl, remaining_ttl: 0 });
        leases.insert(at, id);
    }
    Ok(leases)
}

/// Writes the database as a backup: its pages, then their SHA-256.
fn write(writer: &backend::Writer, dir: &Arc<dyn Dir>, name: &str) -> Result<(), V2KeysError> {
    let file = dir.open(name, OpenMode::Truncate).map_err(V2KeysError::Write)?;
    let mut snapshot = writer.view().snapshot();
    let mut sha = Sha256::new();
    let mut piece = vec![0; PIECE_BYTES];
    let mut offset = 0;
    loop {
        let count = snapshot.read(&mut piece)?;
        let Some(bytes) = piece.get(..count).filter(|bytes| !bytes.is_empty()) else { break };
        sha.update(bytes);
        file.write_at(bytes, offset).map_err(V2KeysError::Write)?;
        offset += count as u64;
    }
    file.write_at(&sha.finalize(), offset).map_err(V2KeysError::Write)?;
    file.sync_all().map_err(V2KeysError::Write)
}

#[cfg(test)]
mod tests;
