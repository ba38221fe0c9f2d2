//! `backup`: copies the directories of a stopped member. [`bootstrap::backup()`] does the work.
//!
//! Upstream: `etcdutl/etcdutl/backup_command.go` (3.5.36). Differs: the backup directory must have no `member` directory, even an
//! empty one, and the requests that `--with-v3=false` leaves out are logged as one number.

use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use bootstrap::BackupOptions;
use cmdline::Failure;
use machine::EntrySubject;

use crate::files::{check_database, member_dirs, recorded_damage};
use crate::places::Places;
use crate::{Invocation, Outcome, log};

/// Names this file in log lines.
const CALLER: &str = "etcdutl/backup.rs";

pub(crate) fn backup(invocation: &Invocation<'_>) -> Outcome {
    let flags = &invocation.flags;
    copy_member(|name| flags.text(name), flags.bool("with-v3"))
}

/// Copies the directories of a stopped member, with or without its database. `flag` returns the value of a flag that names a directory.
///
/// # Errors
/// The reason for which there is no copy.
pub fn copy_member(flag: impl Fn(&str) -> String, with_database: bool) -> Result<(), Failure> {
    let data = flag("data-dir");
    check_database(&data)?;
    let source = member_dirs(&data, &flag("wal-dir"))?;
    let data = Path::new(&data);
    if with_database && let Some(backend::Damage { evidence, .. }) = recorded_damage(data)? {
        return Err(Failure::error(backend::Error::Damaged {
            evidence,
            advice: backend::accept_advice(&data.join("member/snap")),
        }));
    }
    // As in etcd, the id comes from the time. The old cluster has random ones, and the new one replaces it at its first start.
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let options = BackupOptions {
        with_database,
        placeholder_id: u64::try_from(now.as_nanos()).unwrap_or(u64::MAX),
        wal: wal::Options::default(),
    };
    let replaced = Places::of(&flag("backup-dir"), &flag("backup-wal-dir"))
        .create(|target| bootstrap::backup(&source, target, &options).map_err(Failure::error))?;
    let mut requests = 0;
    for (index, subject) in replaced {
        let message = match subject {
            EntrySubject::ConfChange => "ignoring EntryConfChange raft entry",
            EntrySubject::Publication => "ignoring member attribute update",
            EntrySubject::Nothing
            | EntrySubject::ClusterVersion
            | EntrySubject::V2
            | EntrySubject::Request => {
                requests += 1;
                continue;
            }
        };
        log::info(CALLER, message, &[("index", index.to_string())]);
    }
    if requests > 0 {
        log::info(CALLER, "ignoring v3 raft entries", &[("count", requests.to_string())]);
    }
    log::info(CALLER, "Trimming membership information from the backend...", &[]);
    Ok(())
}
