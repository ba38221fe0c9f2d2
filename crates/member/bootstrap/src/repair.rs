//! Starts a member whose database is damaged. The WAL has its promises, so it can vote, and wait for another member's database.
//!
//! If the file cannot be used at all, a placeholder stands in for it. The members then come from the raft snapshot and the log.

use std::sync::Arc;

use backend::Damage;
use vfs::Dir;

use crate::{Dirs, Error, Options, Origin, Prepared, prepare, restart};

/// Like [`prepare`], for a member that is going to run. [`backend::Reader::damage`] has the finding about its database, including one that
/// an earlier run has recorded in `member_dir`.
///
/// # Errors
/// [`Error`]: the member must not start. For a damaged database, that means that no other voter could replace it.
pub fn prepare_to_run(
    dirs: &Dirs,
    member_dir: &Arc<dyn Dir>,
    options: &Options,
) -> Result<Prepared, Error> {
    let prepared = match prepare(dirs.clone(), options) {
        Err(error)
            if error.is_database_damaged()
                && !options.force_new_cluster
                && wal::exists(&dirs.wal_parent, &dirs.wal_name)? =>
        {
            without_database(dirs, options, error)?
        }
        prepared => prepared?,
    };
    let path = || member_dir.path().display().to_string();
    let recorded = Damage::load(&**member_dir).map_err(|source| backend::Error::Io {
        step: "read the markers in",
        path: path(),
        source,
    })?;
    if let Some(damage) = recorded.filter(|_| matches!(prepared.origin, Origin::Restart(_))) {
        prepared.backend.mark_damaged(prepared.backend.generation(), &damage);
    }
    Ok(prepared)
}

fn without_database(dirs: &Dirs, options: &Options, error: Error) -> Result<Prepared, Error> {
    // Without the advice for a member that cannot start.
    let evidence = if let Error::Backend(backend::Error::Damaged { evidence, .. }) = &error {
        evidence.clone()
    } else {
        error.to_string()
    };
    let placeholder = backend::open_placeholder(&dirs.snap, &options.backend, &evidence)?;
    match restart::with_placeholder(dirs.clone(), options, placeholder) {
        Ok(mut prepared) if matches!(&prepared.origin, Origin::Restart(restart) if !restart.is_only_voter) =>
        {
            prepared.machine.suspend()?;
            Ok(prepared)
        }
        Err(in_wal)
            if in_wal.is_wal_damaged()
                || matches!(in_wal, Error::Log(wal::Error::Locked { .. })) =>
        {
            Err(in_wal)
        }
        Ok(_) | Err(_) => Err(error),
    }
}
