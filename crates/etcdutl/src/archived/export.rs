//! `snapshot export URL FILE`: writes a point of the archive as a file like that of `etcdctl snapshot save`.
//!
//! The file is built in a private directory beside it, and gets its name when it is complete. It never replaces another file.

use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use pflag::{Failure, Flag};
use serde_json::json;
use sha256::Sha256;
use vfs::real::RealDir;

use super::interrupt::RemoveOnSignal;
use super::list::point_json;
use super::target::{POINT_FLAGS, describe, open_and_plan};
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
    let parent = path.parent().filter(|parent| *parent != "").unwrap_or(Path::new("."));
    let mut builder = tempfile::Builder::new();
    let folder = builder
        .prefix("etcdutl-export-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir_in(parent)
        .map_err(failed)?;
    let _cleanup = RemoveOnSignal::new(folder.path())?;
    let point = archive.write_database(&plan, &RealDir::open(folder.path()).map_err(failed)?)?;
    let built = folder.path().join(backend::DB_FILE);
    append_hash(&built).map_err(failed)?;
    tempfile::TempPath::try_from_path(built)
        .map_err(failed)?
        .persist_noclobber(path)
        .map_err(|error| failed(error.error))?;
    File::open(parent).and_then(|parent| parent.sync_all()).map_err(failed)?;
    let chain = plan.manifest.chain.to_string();
    print(&match format {
        Format::Json => format!("{}\n", json!({ "chain": chain, "point": point_json(point) })),
        Format::Simple | Format::Fields | Format::Table => {
            format!("Exported {point} from backup {chain} to {}.\n", path.display())
        }
    })
}

fn append_hash(path: &Path) -> io::Result<()> {
    let mut file = File::options().read(true).append(true).open(path)?;
    let (mut reader, mut hash) = (BufReader::with_capacity(1 << 20, &file), Sha256::new());
    while !reader.fill_buf()?.is_empty() {
        hash.update(reader.buffer());
        reader.consume(reader.buffer().len());
    }
    file.write_all(&hash.finalize())?;
    file.sync_all()
}
