//! `snapshot export URL FILE`: writes a point of the archive as a file like that of `etcdctl snapshot save`.
//!
//! The file is built in a private directory beside it, and gets its name when it is complete. It never replaces another file.

use std::ffi::OsStr;
use std::fs::Permissions;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use cmdline::{Failure, Flag};
use serde_json::json;
use sha256::Sha256;
use vfs::real::RealDir;
use vfs::{Dir, Lock, OpenMode};

use super::interrupt::RemoveOnSignal;
use super::list::point_json;
use super::target::{POINT_FLAGS, describe, open_and_plan};
use super::temporary;
use crate::files::failure;
use crate::output::Format;
use crate::{Invocation, Outcome, print};

pub(crate) const EXPORT_FLAGS: &[Flag] = &POINT_FLAGS;

pub(crate) fn export(invocation: &Invocation<'_>) -> Outcome {
    let [url, path] = invocation.arguments.as_slice() else {
        return Err(Failure::arguments(
            "snapshot export requires a URL or folder, and a file name",
        ));
    };
    let (path, format) = (Path::new(OsStr::from_bytes(path)), Format::of(invocation)?);
    let failed = |error| failure("create", path.display(), &error);
    if path.symlink_metadata().is_ok() {
        return Err(Failure::error(format!("{} exists", path.display())));
    }
    let (archive, plan) = open_and_plan(url, &invocation.flags)?;
    if invocation.flags.bool("dry-run") {
        return print(&describe(&archive, &plan, format));
    }
    let parent = path.parent().filter(|parent| !parent.is_empty()).unwrap_or(Path::new("."));
    let mut builder = tempfile::Builder::new();
    let folder = builder
        .prefix("etcdutl-export-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent)
        .map_err(failed)?;
    let _cleanup = RemoveOnSignal::new(folder.path())?;
    let beside = RealDir::open_for_tool(folder.path(), None).map_err(failed)?;
    let file = beside.open(backend::DB_FILE, OpenMode::Create).map_err(failed)?;
    // A database needs locks and memory maps, which a share that only stores snapshots may lack.
    let is_in_place = file.try_lock(Lock::Exclusive).is_ok() && file.map(1).is_ok();
    drop(file);
    let dir = if is_in_place { Arc::clone(&beside) } else { temporary::database_dir()? };
    let point = archive.write_database(&plan, &dir)?;
    write_with_hash(&dir, &beside).map_err(failed)?;
    rename_new(&folder.path().join(backend::DB_FILE), path).map_err(failed)?;
    RealDir::open_for_tool(parent, None).and_then(|parent| parent.sync()).map_err(failed)?;
    let chain = plan.manifest.chain.to_string();
    print(&match format {
        Format::Json => format!("{}\n", json!({ "chain": chain, "point": point_json(point) })),
        Format::Simple | Format::Fields | Format::Table => {
            format!("Exported {point} from backup {chain} to {}.\n", path.display())
        }
    })
}

/// Copies the database to the directory `to`, unless it is there already, and appends its hash.
fn write_with_hash(from: &Arc<dyn Dir>, to: &Arc<dyn Dir>) -> io::Result<()> {
    let source = from.open(backend::DB_FILE, OpenMode::Read)?;
    let file = to.open(backend::DB_FILE, OpenMode::ReadWrite)?;
    let (mut piece, mut hash, mut offset) = (vec![0; 1 << 20], Sha256::new(), 0);
    while let count @ 1.. = source.read_at(&mut piece, offset)? {
        hash.update(&piece[..count]);
        if !Arc::ptr_eq(from, to) {
            file.write_at(&piece[..count], offset)?;
        }
        offset += count as u64;
    }
    file.write_at(&hash.finalize(), offset)?;
    file.sync_all()
}

/// Renames a file unless `to` exists. The check is a separate step on a share that has neither rename flags nor hard links.
fn rename_new(from: &Path, to: &Path) -> io::Result<()> {
    match tempfile::TempPath::try_from_path(from)?.persist_noclobber(to) {
        Err(failed)
            if failed.error.kind() != io::ErrorKind::AlreadyExists && !to.try_exists()? =>
        {
            Ok(failed.path.persist(to)?)
        }
        renamed => Ok(renamed?),
    }
}
