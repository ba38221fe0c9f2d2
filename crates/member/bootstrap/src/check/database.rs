//! Checks a snapshot, or a copy of a database: whether a member will start on the directory restored from it.

use std::sync::Arc;

use backend::RowSink as _;
use proto::raftpb;
use vfs::{Dir, OpenMode, overlay};

use super::{CheckOptions, Kind, Report, check_state, facts, report_pages};
use crate::saved::{HASH_BYTES, PAGE_BYTES_MIN, check_hash, check_is_etcd, check_saved};
use crate::{Error, RestoreError, version};

/// Tells whether a member will start on what is restored from this file. Problems with the file are part of the report.
#[must_use]
pub fn check_database(dir: &Arc<dyn Dir>, name: &str, options: &CheckOptions) -> Report {
    let mut report = Report::about_file();
    match examine(dir, name, options, &mut report) {
        Ok(()) => {}
        Err(error) => report.add_error(&error),
    }
    report.finish()
}

fn examine(
    dir: &Arc<dyn Dir>,
    name: &str,
    options: &CheckOptions,
    report: &mut Report,
) -> Result<(), Error> {
    let path = dir.path().join(name);
    let failed = |step| wal::Error::read(path.display(), step);
    let view = backend::open_view(dir, name);
    if view.as_ref().is_err_and(backend::Error::is_locked) {
        view?;
        return Ok(());
    }
    if let Err(error @ RestoreError::NotEtcd { .. }) = check_is_etcd(dir, name) {
        report.add(Kind::Database, true, error.to_string());
        return Ok(());
    }
    let file = dir.open(name, OpenMode::Read).map_err(wal::Error::io(path.display(), "open"))?;
    let file_bytes = file.len_bytes().map_err(failed("read length"))?;
    let after_pages = file_bytes % PAGE_BYTES_MIN;
    let has_hash = after_pages == HASH_BYTES as u64;
    let mut rows = mvcc::Loader::default();
    let (hash, passed) = match view {
        Ok(view) => {
            let checked = check_saved(&*file, &view, &mut |key, value| rows.add(key, value));
            let (hash, passed) = checked.map_err(failed("read"))?;
            (hash, Ok((view, passed)))
        }
        Err(error) => (check_hash(&*file), Err(error)),
    };
    match hash {
        Ok(()) => {}
        Err(RestoreError::Source(error)) => return Err(failed("read")(error).into()),
        Err(error) if has_hash => {
            report.add(Kind::Database, true, format!("the hash at the end is wrong: {error}"));
        }
        Err(error) => report.add(Kind::Database, true, error.to_string()),
    }
    let (view, passed) = passed?;
    report_pages(passed.page_problems(), report);
    let mut rows = rows.with_scan(passed.into_scan(&view));
    drop(view);

    // As after a restore: the database alone, under its usual name.
    let snap = overlay::over(Arc::clone(dir));
    if name != backend::DB_FILE {
        snap.rename(name, backend::DB_FILE).map_err(failed("rename"))?;
    }
    if has_hash {
        let copy = snap
            .open(backend::DB_FILE, OpenMode::ReadWrite)
            .map_err(wal::Error::io(path.display(), "open"))?;
        copy.set_len(file_bytes - after_pages).map_err(failed("cut off the hash of"))?;
    }
    let start = options.start();
    let (mut writer, _) = backend::open_keeping_leftovers(&snap, &start.backend, &mut rows)?;
    let snapshot = raftpb::Snapshot::default();
    machine::check_small_buckets(&writer.view())?;
    version::lower_restored(&mut writer, start.asked_version)?;
    let stored = version::read_versions(&writer, &snapshot, &[])?;
    let version = version::choose(stored, start.asked_version, start.machine.version)?;
    let machine_options = machine::Options { version, ..start.machine };
    let (mut machine, _) = machine::Machine::open_with(machine_options, writer, &snapshot, rows)?;
    let facts = facts(&mut machine);
    check_state(&machine, &facts, options, report);
    report.facts = Some(facts);
    Ok(())
}
