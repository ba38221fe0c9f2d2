//! `check data`: tells whether a member will start on a data directory, or on what is restored from a snapshot, and why not.
//! [`bootstrap::check`] does the work, without changing a file.
//!
//! Upstream: none.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use automation::recovery::{Hindrance, StartFiles};
use bootstrap::Dirs;
use bootstrap::check::{
    Access, CheckOptions, Facts, Finding, Kind, Report, check_access, check_database, check_member,
};
use cmdline::{Exit, Failure, Flag, Kind as FlagKind, flag};
use machine::{Quota, Version};
use serde_json::{Value, json};
use vfs::real::RealDir;
use vfs::{Dir, overlay};

use crate::files::parent_of;
use crate::input::{DecompressError, Input};
use crate::output::Format;
use crate::version;
use crate::{Invocation, Outcome, print};

/// Flags of `check data`, which have the names of the member's flags.
pub(crate) const DATA_FLAGS: &[Flag] = &[
    flag(
        "emulated-version",
        FlagKind::Text,
        "",
        "etcd version of the member to start: 3.5, 3.6 or 3.7 (default: the version archive's, or the cluster's)",
    ),
    flag("max-learners", FlagKind::Uint32, "1", "--max-learners of the member"),
    flag(
        "quota-backend-bytes",
        FlagKind::Int,
        "0",
        "--quota-backend-bytes of the member (0: the default, 2 GiB)",
    ),
    flag("wal-dir", FlagKind::Text, "", "WAL directory, if not in the data directory"),
];

/// The explanation above the help of `check data`.
pub(crate) const DATA_HELP: &str = "\
Tells whether a member will start on a data directory, or on what is restored from a snapshot or a copy of a db file, and if
not, why and what to do. Nothing is changed. A running member is not disturbed: stop it, or check a copy.

The exit code is that of the first problem. Problems that keep the member from starting come first.
   0  no problem                              17  snapshot: a raft snapshot file is damaged
  10  in-use: a member uses the files         18  mismatch: WAL and database are from different points in time
  11  rights: wrong owner or permissions      19  foreign: WAL and database belong to different members
  12  unreadable: the system cannot read      20  membership: the stores of the members differ, or the member
  13  missing: a file or directory is missing     was removed
  14  log: the WAL is damaged                 21  version: too new or too old
  15  torn-log: the WAL's end is incomplete   22  v2-data: keys or requests of the v2 API
  16  database: the database is damaged       23  quota: more than 90% is used
                                              24  recovery: the member has given way, or was reset";

/// The exit code for a kind of problem.
fn exit_code(kind: Kind) -> i32 {
    match kind {
        Kind::InUse => 10,
        Kind::Rights => 11,
        Kind::Unreadable => 12,
        Kind::Missing => 13,
        Kind::Log => 14,
        Kind::TornLog => 15,
        Kind::Database => 16,
        Kind::Snapshot => 17,
        Kind::Mismatch => 18,
        Kind::Foreign => 19,
        Kind::Membership => 20,
        Kind::Version => 21,
        Kind::V2Data => 22,
        Kind::Quota => 23,
        Kind::Recovery => 24,
    }
}

pub(crate) fn data(invocation: &Invocation<'_>) -> Outcome {
    let path = invocation.only_argument("check data requires exactly one argument")?;
    let format = Format::of(invocation)?;
    let flags = &invocation.flags;
    // The `etcd` of a version archive does not follow its cluster's version.
    let asked_version = match flags.text("emulated-version") {
        text if text.is_empty() => config_reader::stamped_version().map(|_| version::emulated()),
        text => Some(parse_version(&text)?),
    };
    let options = CheckOptions {
        asked_version,
        quota: Quota::from_flag(flags.int("quota-backend-bytes")),
        learners_max: usize::try_from(flags.int("max-learners")).unwrap_or(usize::MAX),
    };
    let place = Path::new(OsStr::from_bytes(path));
    let is_dir = fs::metadata(place).is_ok_and(|found| found.is_dir());
    let report = if is_dir {
        let report = check_dir(place, &flags.text("wal-dir"), &options);
        let recorded = if report.starts() { crate::files::recorded_damage(place)? } else { None };
        report.with(recorded.map(|damage| Finding {
            kind: Kind::Database,
            prevents_start: false,
            what: format!("the database is damaged: {}", damage.evidence),
        }))
    } else {
        match Input::open(path, "stat")?.locate() {
            Ok(file) => check_database(&file.dir, &file.name, &options),
            Err(DecompressError::Content(what)) => Report::about_file().with(Some(Finding {
                kind: Kind::Database,
                prevents_start: true,
                what,
            })),
            Err(DecompressError::Other(failure)) => return Err(failure),
        }
    };
    print(&render(&report, &place.display().to_string(), format))?;
    match report.findings.first() {
        Some(first) => Err(Failure::silent(Exit::OfCommand(exit_code(first.kind)))),
        None => Ok(()),
    }
}

fn parse_version(text: &str) -> Result<Version, Failure> {
    version::of_minor(text).ok_or_else(|| {
        let known = Version::list_emulated("or");
        Failure::arguments(format!("--emulated-version: {text:?} is not {known}"))
    })
}

fn check_dir(data: &Path, wal: &str, options: &CheckOptions) -> Report {
    let wal = if wal.is_empty() { data.join("member/wal") } else { PathBuf::from(wal) };
    // `open` reports a data directory that cannot be opened.
    if let Ok(dir) = RealDir::open(data)
        && let Err(error @ bootstrap::Error::UnfinishedRestore { .. }) =
            bootstrap::check_restore_finished(&dir)
    {
        return Report::from_error(&error);
    }
    let dirs = match open(data, &wal) {
        Ok(dirs) => dirs,
        Err((path, error)) => return Report::of_io_error(&path, &error).with(access(data, &wal)),
    };
    let files = StartFiles::read(|name| fs::read(data.join("member").join(name)));
    let hindrance = files.and_then(|files| files.check()).err();
    // A member that was reset gets its database from the cluster.
    let has_database = data.join("member/snap").join(backend::DB_FILE).exists();
    let is_empty = hindrance == Some(Hindrance::Reset) && !has_database;
    let report = if is_empty { Report::default() } else { check_member(&dirs, options) };
    report.with(access(data, &wal)).with(hindrance.as_ref().map(finding_of))
}

fn finding_of(hindrance: &Hindrance) -> Finding {
    let (kind, prevents_start) = match hindrance {
        Hindrance::Superseded(_) | Hindrance::Damaged { .. } => (Kind::Recovery, true),
        Hindrance::Unreadable { .. } => (Kind::Unreadable, true),
        Hindrance::Removed => (Kind::Membership, true),
        Hindrance::Reset => (Kind::Recovery, false),
    };
    Finding { kind, prevents_start, what: hindrance.to_string() }
}

/// Opens the directories of a member. As at a start, those in the data directory may be missing.
pub(crate) fn open(data: &Path, wal: &Path) -> Result<Dirs, (PathBuf, io::Error)> {
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |error| (path, error)
    };
    let open_or_create = |parent: &Arc<dyn Dir>, name: &str| {
        let opened = match parent.subdir(name) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                overlay::over(Arc::clone(parent)).create_subdir(name)
            }
            opened => opened,
        };
        opened.map_err(failed(&parent.path().join(name)))
    };
    let member = open_or_create(&RealDir::open(data).map_err(failed(data))?, "member")?;
    let snap = open_or_create(&member, "snap")?;
    if wal == data.join("member/wal") {
        return Ok(Dirs { snap, wal_parent: member, wal_name: "wal".to_owned() });
    }
    // `.` and `..` have to be looked up.
    let wal = match wal.file_name() {
        Some(_) => wal.to_owned(),
        None => wal.canonicalize().map_err(failed(wal))?,
    };
    let parent = parent_of(&wal);
    let wal_parent = RealDir::open_for_tool(parent, None).map_err(failed(parent))?;
    let wal_name = wal.file_name().unwrap_or_default().to_string_lossy().into_owned();
    Ok(Dirs { snap, wal_parent, wal_name })
}

/// Checks owner and rights of the directories and of the files that a member uses. Files that cannot be examined are left out:
/// the member's start reports them.
fn access(data: &Path, wal: &Path) -> Option<Finding> {
    let of = |path: &Path| {
        let found = fs::metadata(path).ok()?;
        Some(Access {
            path: path.display().to_string(),
            uid: found.uid(),
            gid: found.gid(),
            mode: found.mode(),
            is_dir: found.is_dir(),
        })
    };
    let dirs = [data.join("member"), data.join("member/snap"), wal.to_owned()];
    let is_used = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        [".wal", ".snap", ".snap.db"].iter().any(|end| name.ends_with(end)) || name == "db"
    };
    let files = dirs
        .iter()
        .filter_map(|dir| fs::read_dir(dir).ok())
        .flatten()
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(is_used);
    let mut others: Vec<Access> =
        dirs.iter().cloned().chain(files).filter_map(|path| of(&path)).collect();
    others.sort_by(|one, other| one.path.cmp(&other.path));
    check_access(&of(data)?, &others)
}

fn render(report: &Report, path: &str, format: Format) -> String {
    match format {
        Format::Simple => simple(report, path),
        Format::Json => format!("{}\n", to_json(report)),
        Format::Fields => {
            let mut text = format!("\"Starts\" : {}\n", report.starts());
            for Finding { kind, prevents_start, what } in &report.findings {
                text.push_str(&format!(
                    "\"Problem\" : {:?}\n\"PreventsStart\" : {prevents_start}\n\"What\" : {what:?}\n\"Advice\" : {:?}\n",
                    kind.name(),
                    report.advice(*kind)
                ));
            }
            text
        }
        Format::Table => {
            let rows: Vec<Vec<String>> = report
                .findings
                .iter()
                .map(|Finding { kind, prevents_start, what }| {
                    vec![kind.name().to_owned(), prevents_start.to_string(), what.clone()]
                })
                .collect();
            gotext::format_table(&["PROBLEM", "PREVENTS START", "WHAT"], &rows)
        }
    }
}

fn simple(report: &Report, path: &str) -> String {
    let mut text = match (report.starts(), report.findings.is_empty()) {
        (true, true) => format!("{path}: no problem: a member will start"),
        (true, false) => format!("{path}: a member will start, but there are problems"),
        (false, _) => format!("{path}: no member will start"),
    };
    if let Some(facts) = &report.facts
        && report.starts()
    {
        text.push_str(&format!(" ({})", describe(facts)));
    }
    text.push('\n');
    for Finding { kind, what, .. } in &report.findings {
        text.push_str(&format!("{}: {what}\n  To do: {}\n", kind.name(), report.advice(*kind)));
    }
    text
}

fn describe(facts: &Facts) -> String {
    let mut parts = Vec::new();
    if facts.member_id != ids::MemberId::NONE {
        let plural = if facts.members == 1 { "" } else { "s" };
        parts.push(format!(
            "member {} of cluster {} with {} member{plural}",
            facts.member_id, facts.cluster_id, facts.members
        ));
    }
    parts.push(format!("etcd {}", facts.version));
    parts.push(format!("revision {}", facts.revision));
    parts.push(gotext::format_bytes(facts.database_bytes));
    if facts.has_space_alarm {
        parts.push("alarm NOSPACE: writes are refused".to_owned());
    }
    if facts.has_corrupt_alarm {
        parts.push("alarm CORRUPT: all requests are refused".to_owned());
    }
    parts.join(", ")
}

fn to_json(report: &Report) -> Value {
    let problems: Vec<Value> = report
        .findings
        .iter()
        .map(|Finding { kind, prevents_start, what }| {
            json!({
                "kind": kind.name(),
                "exitCode": exit_code(*kind),
                "preventsStart": prevents_start,
                "what": what,
                "advice": report.advice(*kind),
            })
        })
        .collect();
    let member = report.facts.as_ref().map(|facts| {
        let alarms = [(facts.has_space_alarm, "NOSPACE"), (facts.has_corrupt_alarm, "CORRUPT")];
        let active: Vec<&str> =
            alarms.iter().filter(|(is_active, _)| *is_active).map(|(_, name)| *name).collect();
        json!({
            "memberId": facts.member_id.0,
            "clusterId": facts.cluster_id.0,
            "members": facts.members,
            "version": facts.version.to_string(),
            "clusterVersion": facts.cluster_version.map(|version| version.to_string()),
            "revision": facts.revision,
            "dbSize": facts.database_bytes,
            "dbSizeInUse": facts.database_in_use_bytes,
            "alarms": active,
        })
    });
    json!({ "starts": report.starts(), "problems": problems, "member": member })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_help_names_each_kind_with_its_exit_code() {
        for kind in Kind::ALL {
            let line = format!("{}  {}: ", exit_code(kind), kind.name());
            assert!(DATA_HELP.contains(&line), "{line}");
        }
    }
}
