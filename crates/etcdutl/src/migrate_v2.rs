//! `migrate-v2`: moves the keys of the v2 API into a backup for the v3 API. [`bootstrap::save_with_v2_keys()`] does the work.
//!
//! Every key that is not moved, or that looks different in v3, has a line of its own.
//!
//! Upstream: `migrate` of etcdctl 3.4, which had `--data-dir`, `--wal-dir` and `--no-ttl` too. Differs: the result is a new file.

use std::ffi::OsStr;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bootstrap::{V2Key, V2Keys};
use cmdline::{Failure, Flag, Kind, flag};
use gotext::strconv;
use vfs::Dir;
use vfs::real::RealDir;

use crate::files::{check_database, failure, member_dirs, parent_of};
use crate::{Invocation, Outcome, print};

/// Flags of the command.
pub(crate) const FLAGS: &[Flag] = &[
    flag("data-dir", Kind::Text, "", "data directory of a stopped member; required"),
    flag("dry-run", Kind::Bool, "false", "only list what would be moved"),
    flag("no-ttl", Kind::Bool, "false", "leave out keys that expire"),
    flag("output", Kind::Text, "", "backup file to create; required without --dry-run"),
    flag("wal-dir", Kind::Text, "", "the member's WAL directory, if not in the data directory"),
];

pub(crate) fn migrate_v2(invocation: &Invocation<'_>) -> Outcome {
    let flags = &invocation.flags;
    let (output, dry_run) = (flags.text("output"), flags.bool("dry-run"));
    if output.is_empty() && !dry_run {
        return Err(Failure::arguments("--output is required without --dry-run"));
    }
    let data = flags.text("data-dir");
    check_database(&data)?;
    let source = member_dirs(&data, &flags.text("wal-dir"))?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut found = bootstrap::read_v2_keys(&source, now).map_err(Failure::error)?;
    let mut left_out = Vec::new();
    if flags.bool("no-ttl") {
        left_out = found.keys.extract_if(.., |key| key.expires.is_some()).collect();
    }
    let path = Path::new(&output);
    let target = match (dry_run, path.file_name().and_then(OsStr::to_str)) {
        (true, _) => None,
        (false, None) => return Err(Failure::arguments("--output must name a file, in UTF-8")),
        (false, Some(_)) if path.symlink_metadata().is_ok() => {
            return Err(Failure::error(format!("{output} already exists")));
        }
        (false, Some(name)) => {
            let parent = parent_of(path);
            let dir = RealDir::open_for_tool(parent, None);
            Some((dir.map_err(|error| failure("open", parent.display(), &error))?, name))
        }
    };
    let target = target.as_ref().map(|(dir, name)| (dir as &std::sync::Arc<dyn Dir>, *name));
    print(&report(&found, &left_out, now, dry_run))?;
    let moved = bootstrap::save_with_v2_keys(&source, &found, target, now);
    let moved = moved.map_err(Failure::error)?;
    let (keys, leases, revision) = (found.keys.len(), moved.leases, moved.revision);
    print(&match dry_run {
        true => format!("{keys} keys would be moved, with {leases} leases; nothing was written\n"),
        false => {
            format!("{keys} keys moved, with {leases} leases: {output} has revision {revision}\n")
        }
    })
}

/// Lists the keys. The names are quoted, since they may have any characters.
fn report(found: &V2Keys, left_out: &[V2Key], now: Duration, lists_all: bool) -> String {
    let mut text = String::new();
    let mut line = |step: &str, name: &str, note: &str| {
        text.push_str(&format!("{step} {}{note}\n", strconv::quote(name.as_bytes())));
    };
    for key in &found.keys {
        let hidden =
            if key.is_hidden() { " (hidden in v2, a key like any other in v3)" } else { "" };
        let lease = match key.expires {
            Some(at) => format!(" (lease of {}s)", at.saturating_sub(now).as_secs() + 1),
            None => String::new(),
        };
        if lists_all || key.is_hidden() {
            line("move", &key.key, &format!("{lease}{hidden}"));
        }
    }
    for key in left_out {
        line("skip", &key.key, " (expires)");
    }
    for name in &found.expired {
        line("skip", name, " (its TTL has run out)");
    }
    for name in &found.empty_directories {
        line("skip", name, " (an empty directory)");
    }
    for name in &found.accounts {
        line("skip", name, " (authentication of the v2 API: create users and roles with etcdctl)");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migrate_v2_names_every_key_that_is_not_moved() {
        let key = |key: &str, seconds: Option<u64>| V2Key {
            key: key.to_owned(),
            value: String::new(),
            expires: seconds.map(Duration::from_secs),
        };
        let found = V2Keys {
            keys: vec![key("/_h", None), key("/a\n", Some(59))],
            empty_directories: vec!["/d".to_owned()],
            expired: vec!["/e".to_owned()],
            accounts: vec!["/users/root".to_owned()],
        };
        let text = report(&found, &[key("/t", Some(9))], Duration::ZERO, true);
        let expected = "move \"/_h\" (hidden in v2, a key like any other in v3)\n\
            move \"/a\\n\" (lease of 60s)\n\
            skip \"/t\" (expires)\n\
            skip \"/e\" (its TTL has run out)\n\
            skip \"/d\" (an empty directory)\n\
            skip \"/users/root\" (authentication of the v2 API: create users and roles with etcdctl)\n";
        assert_eq!(text, expected);
        assert_eq!(report(&found, &[], Duration::ZERO, false).lines().count(), 4);
    }
}
