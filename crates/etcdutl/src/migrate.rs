//! `migrate`: changes the storage version of a stopped member. [`bootstrap::migrate()`] does the work.
//!
//! Upstream: `etcdutl/etcdutl/migrate_command.go` (3.7.4). Differs: a running member is reported instead of waited for.

use bootstrap::{MigrateError, Migration};
use cmdline::Failure;
use gotext::strconv;
use machine::Version;

use crate::files::{check_database, member_dirs};
use crate::log::{self, text};
use crate::{Invocation, Outcome};

/// Names this file in log lines.
const CALLER: &str = "etcdutl/migrate.rs";

pub(crate) fn migrate(invocation: &Invocation<'_>) -> Outcome {
    let flags = &invocation.flags;
    let target = parse_target(&flags.text("target-version")).map_err(Failure::arguments)?;
    let data = flags.text("data-dir");
    check_database(&data)?;
    let dirs = member_dirs(&data, &flags.text("wal-dir"))?;
    let migration = bootstrap::migrate(&dirs, target, flags.bool("force"));
    let migration = migration.map_err(|error| {
        if matches!(error, MigrateError::UnknownVersion) {
            let hint = "failed to detect storage version. Please make sure you are using data dir from etcd v3.5 and older";
            log::error(CALLER, hint, &[]);
        }
        Failure::error(error)
    })?;
    match migration {
        Migration::UpToDate => {
            let fields = [("storage-version", text(&shown(target)))];
            log::info(CALLER, "storage version up-to-date", &fields);
        }
        Migration::Migrated(steps) => {
            for version in steps {
                let fields = [("new-storage-version", text(&version.to_string()))];
                log::info(CALLER, "updated storage version", &fields);
            }
        }
        Migration::Forced(refused) => {
            let fields = [("error", text(&refused.to_string()))];
            log::info(CALLER, "normal migrate failed, trying with force", &fields);
            if target.has_storage_version() {
                let fields = [("storage-version", text(&shown(target)))];
                log::warn(CALLER, "forcefully set storage version", &fields);
            } else {
                log::warn(CALLER, "forcefully cleared storage version", &[]);
            }
        }
    }
    Ok(())
}

/// Parses `X.Y`.
fn parse_target(given: &str) -> Result<Version, String> {
    let failed = |error: String| format!("failed to parse target version: {error}");
    if given.matches('.').count() != 1 {
        let quoted = strconv::quote(given.as_bytes());
        return Err(format!("wrong target version format, expected \"X.Y\", got {quoted}"));
    }
    // The library of etcd takes the rest for a suffix such as `-rc.0`, and misses the patch level then.
    let number = given.split(['-', '+']).next().unwrap_or_default();
    let Some((major, minor)) = number.split_once('.').filter(|_| number == given) else {
        return Err(failed(format!("{number} is not in dotted-tri format")));
    };
    let parse = |text: &str| {
        let number = strconv::parse_int(text, 10)?;
        u32::try_from(number).map_err(|_| format!("{number} is too high for a version"))
    };
    let version = Version {
        major: parse(major).map_err(failed)?,
        minor: parse(minor).map_err(failed)?,
        patch: 0,
    };
    match version >= machine::OLDEST_STORAGE {
        true => Ok(version),
        false => Err(format!("target version {:?} not supported. Minimal \"3.5\"", shown(version))),
    }
}

/// A version without patch level, as `--target-version` has it.
fn shown(version: Version) -> String {
    format!("{}.{}", version.major, version.minor)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn migrate_accepts_target_versions_as_etcdutl_does() {
        assert_eq!(parse_target("3.6"), Ok(Version::v3(6, 0)));
        for (given, error) in [
            ("3", "wrong target version format, expected \"X.Y\", got \"3\""),
            ("3.6.0", "wrong target version format, expected \"X.Y\", got \"3.6.0\""),
            (
                "3.x",
                "failed to parse target version: strconv.ParseInt: parsing \"x\": invalid syntax",
            ),
            ("3.6-rc", "failed to parse target version: 3.6 is not in dotted-tri format"),
            ("3.4", "target version \"3.4\" not supported. Minimal \"3.5\""),
        ] {
            assert_eq!(parse_target(given), Err(error.to_owned()));
        }
    }
}
