//! `defrag`: writes the database of a stopped member again, without its free space.
//!
//! Upstream: `etcdutl/etcdutl/defrag_command.go` (3.5.30). Differs: a running member is reported instead of waited for,
//! and the new file has the owner and mode of the old one.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use cmdline::Failure;
use vfs::Dir;
use vfs::real::RealDir;

use crate::files::owner_of;
use crate::log::{self, text};
use crate::{Invocation, Outcome};

/// Names this file in log lines.
const CALLER: &str = "etcdutl/defrag.rs";

pub(crate) fn command(invocation: &Invocation<'_>) -> Outcome {
    let data = invocation.flags.text("data-dir");
    rewrite(Path::new(&data), invocation.flags.bool("accept-damage")).map_err(|reason| {
        Failure::error(format!("Failed to defragment etcd data[{data}] ({reason})"))
    })
}

/// Defragments the database in a member's data directory. Returns the reason of a failure.
pub fn defrag(data: &Path) -> Result<(), String> {
    rewrite(data, false)
}

/// The new file has valid checksums, so a damaged database is refused unless the operator accepts it.
fn rewrite(data: &Path, accepts_damage: bool) -> Result<(), String> {
    let snap = data.join("member/snap");
    let path = snap.join(backend::DB_FILE).display().to_string();
    let missing = |error| format!("open {path}: {}", gotext::system_error(&error));
    let owner = || owner_of(&snap.join(backend::DB_FILE)).map_err(missing);
    let old_owner = owner()?;
    let dir = RealDir::open_for_tool(&snap, Some(old_owner)).map_err(missing)?;
    let options = backend::Options { initial_map_bytes: 0, ..backend::Options::default() };
    if accepts_damage {
        check_is_well_formed(&dir, &options)?;
    }
    let open = if accepts_damage { backend::open_accepting_damage } else { backend::open };
    let (mut writer, reader) = open(&dir, &options).map_err(|error| error.to_string())?;
    let before = reader.size();
    let fields = [
        ("path", text(&path)),
        ("current-db-size-bytes", before.total_bytes.to_string()),
        ("current-db-size", text(&gotext::format_bytes(before.total_bytes))),
        ("current-db-size-in-use-bytes", before.in_use_bytes.to_string()),
        ("current-db-size-in-use", text(&gotext::format_bytes(before.in_use_bytes))),
    ];
    log::info(CALLER, "defragmenting", &fields);

    let start = Instant::now();
    let _progress = crate::progress::Progress::start("Defragmenting");
    let applied = writer.consistent().index;
    let mut job = || writer.take_defrag().expect("no other job of this writer is running");
    let after = match job().run() {
        // Some network shares cannot rename open files. Only there is the lock released before the rename, as etcd always does.
        Err(backend::Error::Io { step: "rename", source, .. })
            if source.kind() == ErrorKind::PermissionDenied =>
        {
            let (copy, size) = job().copy().map_err(|error| error.to_string())?;
            drop((writer, reader));
            let renamed = dir.rename(&copy, backend::DB_FILE).and_then(|()| dir.sync());
            renamed.map_err(|error| {
                format!("rename {copy} to {path}: {}", gotext::system_error(&error))
            })?;
            size
        }
        result => result.map_err(|error| error.to_string())?.after,
    };
    if accepts_damage {
        let cleared = RealDir::open_for_tool(data.join("member"), None)
            .and_then(|member| backend::Damage::clear(&*member));
        cleared.map_err(|error| {
            format!("delete member/QUARANTINED: {}", gotext::system_error(&error))
        })?;
        let message = "the data now differs from earlier backups: take a new one when the member serves, as with `etcdctl snapshot create`";
        log::warn(CALLER, message, &[]);
    }
    let change = |after: u64, before: u64| (i128::from(after) - i128::from(before)).to_string();
    let fields = [
        ("path", text(&path)),
        ("current-db-size-bytes-diff", change(after.total_bytes, before.total_bytes)),
        ("current-db-size-bytes", after.total_bytes.to_string()),
        ("current-db-size", text(&gotext::format_bytes(after.total_bytes))),
        ("current-db-size-in-use-bytes-diff", change(after.in_use_bytes, before.in_use_bytes)),
        ("current-db-size-in-use-bytes", after.in_use_bytes.to_string()),
        ("current-db-size-in-use", text(&gotext::format_bytes(after.in_use_bytes))),
        ("took", text(&gotext::format_duration(start.elapsed()))),
    ];
    log::info(CALLER, "finished defragmenting directory", &fields);
    if owner()?.uid != old_owner.uid {
        let message = "could not keep the owner of the database: change it back with chown";
        log::warn(CALLER, message, &[("path", text(&path)), ("uid", old_owner.uid.to_string())]);
    }
    if accepts_damage { check_has_snapshot(&dir, applied, &path) } else { Ok(()) }
}

/// Fails if valid checksums would not let the member start, because it cannot read a page or a row. Changes nothing, so the old checksums
/// still show the damage.
fn check_is_well_formed(dir: &Arc<dyn Dir>, options: &backend::Options) -> Result<(), String> {
    let refusal = |problem: String| {
        format!(
            "{problem}. Nothing was changed, because a member cannot start on a database with a malformed page or row. Keep this \
             directory. Run `etcdutl recover --dry-run` on the data directories of all members, or accept the data of another member, or \
             restore a backup with `etcdutl snapshot restore`"
        )
    };
    // Opening can write, to create a missing bucket.
    let overlay = vfs::overlay::over(Arc::clone(dir));
    let (_writer, reader) = backend::open_accepting_damage(&overlay, options).map_err(|error| {
        use backend::Error::{BucketMissing, CorruptRow};
        if error.is_damage() || matches!(error, CorruptRow { .. } | BucketMissing { .. }) {
            refusal(error.to_string())
        } else {
            error.to_string()
        }
    })?;
    let view = reader.view();
    machine::check_small_buckets(&view).map_err(|error| refusal(error.to_string()))?;
    mvcc::Loaded::read(&view).map(drop).map_err(|error| refusal(error.to_string()))
}

/// Fails if the member cannot start, because it took a raft snapshot while it was quarantined.
fn check_has_snapshot(dir: &Arc<dyn Dir>, applied: u64, path: &str) -> Result<(), String> {
    let names = wal::snap::names(dir).map_err(|error| error.to_string())?;
    let newest = names.iter().find_map(|name| wal::snap::load(dir, name).ok());
    match newest.map(|snapshot| snapshot.metadata.index).filter(|index| *index > applied) {
        Some(index) => Err(format!(
            "the data is accepted, but it ends at entry {applied}, and the WAL continues after entry {index}, so this member cannot serve it. \
             Accept the data of a more recent member, or lose the later writes and found a new cluster with `etcdutl snapshot restore \
             --skip-hash-check {}`",
            gotext::shell_quote(path)
        )),
        None => Ok(()),
    }
}
