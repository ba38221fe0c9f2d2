//! Tells whether a member will start on its directories, and if not, why, without changing them.
//!
//! ```text
//! directories ─► pages of the database ─► open() on an overlay ─► committed entries ─► both stores of the members ─► Report
//! ```
//!
//! The member is opened with [`crate::open`], on directories whose changes stay in memory ([`vfs::overlay`]). So the answer is that
//! of the start itself, with all its repairs. Afterwards the state machine applies the entries that are committed, as it would after
//! the start. [`check_database`] does the same for a snapshot, or a copy of a database.
//!
//! The database is locked, shared, while it is read. If a member uses it, the answer is [`Kind::InUse`]. A member that is started
//! meanwhile waits.
//!
//! Needs as much memory as the member itself, mostly for the index of the keys.

mod access;
mod database;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use backend::schema::members;
use bytes::Bytes;
use ids::MemberId;
use machine::{Committed, Fatal, Machine, Membership, Quota, Version};
use prost::Message as _;
use proto::etcdserverpb::{AlarmType, Metadata};
use raft_driver::{Effect, Input};
use vfs::overlay;

use crate::error::id_list;
use crate::{Beginning, Dirs, FoundingOptions, Member, Options, Origin};

pub use access::{Access, check_access};
pub use database::check_database;
pub use report::{Facts, Finding, Kind, Report};

/// Most damaged pages that a report names.
const PAGES_MAX: usize = 5;

/// The flags with which the member will be started.
#[derive(Debug, Clone)]
pub struct CheckOptions {
    /// `--emulated-version`; `None` keeps the version of the cluster.
    pub asked_version: Option<Version>,
    /// `--quota-backend-bytes`.
    pub quota: Quota,
    /// `--max-learners`.
    pub learners_max: usize,
}

impl CheckOptions {
    /// Options of a start in which nothing but the directories matters.
    fn start(&self) -> Options {
        let version = self.asked_version.unwrap_or(Version::EMULATED[0]);
        let mut machine = machine::Options::new(0, version);
        machine.quota = self.quota;
        machine.learners_max = self.learners_max;
        // Has no effect on a member that has run before.
        let member = ("default".to_owned(), vec!["http://localhost:2380".to_owned()]);
        Options {
            beginning: Beginning::Found(FoundingOptions {
                name: member.0.clone(),
                members: vec![member],
                cluster_token: String::new(),
            }),
            wal: wal::Options::default(),
            backend: backend::Options { initial_map_bytes: 0, ..backend::Options::default() },
            machine,
            asked_version: self.asked_version,
            force_new_cluster: false,
            catchup_bytes: raft_driver::RESTART_BYTES,
            election_ticks: 10,
            pre_vote: true,
            seed: 1,
            trace: Arc::new(raft::Silent),
        }
    }
}

/// Tells whether a member will start on its directories. Problems with files are part of the report.
#[must_use]
pub fn check_member(dirs: &Dirs, options: &CheckOptions) -> Report {
    let mut report = Report::default();
    match examine(dirs, options, &mut report) {
        Ok(()) => {}
        Err(error) => report.add_error(&error),
    }
    report.finish()
}

fn examine(dirs: &Dirs, options: &CheckOptions, report: &mut Report) -> Result<(), crate::Error> {
    let has_database = backend::exists(&dirs.snap)?;
    let has_log = wal::exists(&dirs.wal_parent, &dirs.wal_name)?;
    if !has_database && !has_log {
        report.add(
            Kind::Missing,
            false,
            format!(
                "{} has no database, and {} has no WAL: a member would start here as a new, empty member",
                dirs.snap.path().display(),
                dirs.wal_path().display()
            ),
        );
        return Ok(());
    }
    let (mut stored, mut rows) = (None, mvcc::Loader::default());
    if has_database {
        match backend::open_view(&dirs.snap, backend::DB_FILE) {
            Ok(view) => {
                let add = &mut |key, value: &[u8]| backend::RowSink::add(&mut rows, key, value);
                let passed = backend::RowPass::new(&view).finish(&view, add);
                report_pages(passed.page_problems(), report);
                rows = rows.with_scan(passed.into_scan(&view));
                // Damaged rows stop the start, which reports them.
                stored = StoredMembers::read(&view).ok();
            }
            Err(error) if error.is_locked() => return Err(error.into()),
            // The start reports it, or repairs it.
            Err(_) => {}
        }
    }
    let own_id = match has_log {
        true => wal::metadata(&dirs.wal_parent, &dirs.wal_name)
            .ok()
            .and_then(|metadata| Metadata::decode(metadata).ok())
            .map(|metadata| metadata.node_id),
        false => None,
    };
    let on_overlay = Dirs {
        snap: overlay::over(Arc::clone(&dirs.snap)),
        wal_parent: overlay::over(Arc::clone(&dirs.wal_parent)),
        wal_name: dirs.wal_name.clone(),
    };
    let opened =
        crate::prepare_with(on_overlay, &options.start(), rows).and_then(crate::Prepared::finish);
    let mut is_member = false;
    let result = opened.and_then(|mut member| {
        let replayed = check_open_member(&mut member, has_log, stored.as_ref(), options, report);
        is_member = member.machine.membership().member(member.member_id.0).is_some();
        replayed
    });
    // A member that joined, and stopped before it had the entry that added it, becomes a member with the rest of the log.
    if let (Some(own_id), Some(stored)) = (own_id, &stored)
        && !is_member
        && !stored.knows(own_id)
    {
        report.add(
            Kind::Foreign,
            false,
            format!(
                "the WAL belongs to member {}, and the cluster in the database does not have this member: it has {}",
                MemberId(own_id),
                id_list(&stored.rows.keys().copied().collect::<Vec<_>>())
            ),
        );
    }
    result
}

/// Reports damaged pages. Not all of them prevent a start.
fn report_pages(problems: &[backend::Problem], report: &mut Report) {
    let Some(first) = problems.first() else { return };
    if first.is_read_error {
        return report.add(Kind::Unreadable, false, first.to_string());
    }
    let shown: Vec<String> = problems.iter().take(PAGES_MAX).map(ToString::to_string).collect();
    let more = match problems.len().saturating_sub(PAGES_MAX) {
        0 => String::new(),
        more => format!("; and {more} more"),
    };
    report.add(Kind::Database, false, format!("damaged pages: {}{more}", shown.join("; ")));
}

/// Members and removed ids in the database, as of its last applied entry.
struct StoredMembers {
    applied: u64,
    rows: BTreeMap<u64, machine::Member>,
    removed: BTreeSet<u64>,
}

impl StoredMembers {
    fn read(view: &backend::View) -> Result<Self, backend::Error> {
        Ok(Self {
            applied: backend::schema::meta::consistent_index(view)?,
            rows: members::all(view)?.into_iter().map(|row| (row.id, row)).collect(),
            removed: members::removed(view)?.into_iter().collect(),
        })
    }

    /// Whether this id may be that of the database's own member. A database without members says nothing.
    fn knows(&self, id: u64) -> bool {
        self.rows.is_empty() || self.rows.contains_key(&id) || self.removed.contains(&id)
    }

    /// Describes the differences to the members according to raft snapshot and log, as of the same entry.
    fn differences(&self, logged: &Membership) -> Vec<String> {
        let mut found = Vec::new();
        let mut differ = |id, what: String| found.push(format!("member {} {what}", MemberId(id)));
        for (&id, row) in &self.rows {
            match logged.member(id) {
                None => differ(id, "is only in the database".to_owned()),
                Some(member) if member.is_learner != row.is_learner => {
                    let kind = |is_learner| if is_learner { "a learner" } else { "a voter" };
                    let (stored, logged) = (kind(row.is_learner), kind(member.is_learner));
                    differ(id, format!("is {stored} in the database and {logged} in the WAL"));
                }
                Some(member) if member.peer_urls != row.peer_urls => {
                    let (stored, logged) = (row.peer_urls.join(","), member.peer_urls.join(","));
                    differ(
                        id,
                        format!("has the URLs {stored} in the database and {logged} in the WAL"),
                    );
                }
                Some(_) => {}
            }
        }
        for member in logged.members().filter(|member| !self.rows.contains_key(&member.id)) {
            differ(member.id, "is only in the WAL".to_owned());
        }
        found
    }
}

/// Looks at what the start repaired, applies the committed entries, and compares the stores of the members.
fn check_open_member(
    member: &mut Member,
    has_log: bool,
    stored: Option<&StoredMembers>,
    options: &CheckOptions,
    report: &mut Report,
) -> Result<(), crate::Error> {
    match &member.origin {
        Origin::New if !has_log => report.add(
            Kind::Missing,
            false,
            format!(
                "{} has no WAL: a member would start here as a new, empty member",
                member.dirs.wal_path().display()
            ),
        ),
        Origin::New => {}
        Origin::Restart(restart) => {
            if let Some(hole) = &restart.hole {
                report.add(Kind::Log, false, format!("{hole}; the start drops all later records"));
            } else if let Some(wal::Repair { file, offset, what, .. }) = &restart.repair {
                let what =
                    format!("{file}: the last record, at offset {offset}, is incomplete: {what}");
                report.add(Kind::TornLog, false, what);
            }
            for damage in &restart.ignored_damage {
                let what = format!(
                    "{damage}; retcd does not need this part of the WAL, but etcd reads it"
                );
                report.add(Kind::Log, false, what);
            }
            for (file, why) in &restart.broken_snapshots {
                let path = member.dirs.snap.path().join(file);
                report.add(Kind::Snapshot, false, format!("{}: {why}", path.display()));
            }
        }
    }
    // The start has replaced the rows of the old cluster.
    let is_replaced = matches!(&member.origin, Origin::Restart(restart) if restart.had_old_members);
    let stored = stored.filter(|_| !is_replaced);
    let logged = replay(member, stored.map_or(0, |stored| stored.applied))?;
    let differences = match (stored, &logged) {
        (Some(stored), Some(logged)) => stored.differences(logged),
        (None, _) | (_, None) => Vec::new(),
    };
    if !differences.is_empty() {
        report.add(
            Kind::Membership,
            false,
            format!("the database and the WAL have different members: {}", differences.join("; ")),
        );
    }
    if member.machine.membership().is_removed(member.member_id.0) {
        report.add(
            Kind::Membership,
            true,
            format!("member {} was removed from its cluster, and stops at once", member.member_id),
        );
    }
    let facts = Facts {
        member_id: member.member_id,
        cluster_id: member.cluster_id,
        ..facts(&mut member.machine)
    };
    check_state(&member.machine, &facts, options, report);
    report.facts = Some(facts);
    Ok(())
}

/// Applies all committed entries in memory. Returns the members after the entry with this index, or `None` if it is not applied.
fn replay(member: &mut Member, index: u64) -> Result<Option<Membership>, crate::Error> {
    let current = |machine: &Machine| {
        (index > 0 && machine.applied() == index).then(|| machine.membership().clone())
    };
    let mut found = current(&member.machine);
    let mut effects = Vec::new();
    member.replica.flush(&mut effects);
    while !effects.is_empty() {
        for effect in std::mem::take(&mut effects) {
            // A start also writes and sends. Nothing committed depends on it.
            let Effect::Apply(apply) = effect else { continue };
            for raft_driver::Committed { entry, .. } in apply.entries {
                let index = entry.index;
                let entry = Committed::from_entry(raft::codec::entry_to_proto(&entry))?;
                for effect in
                    member.machine.apply_metered(&entry, Duration::ZERO, &|_, _| false)?.effects
                {
                    let machine::Effect::ConfChange(change) = effect else { continue };
                    let change =
                        raft::codec::decode_conf_change(Bytes::from(change.encode_to_vec()))
                            .map_err(|error| Fatal::Entry {
                                index: index.0,
                                what: error.to_string(),
                            })?;
                    let input = Input::ConfChangeApplied { index, change: change.into() };
                    member.replica.handle(input, &mut effects);
                }
                found = found.or_else(|| current(&member.machine));
            }
            member.replica.handle(Input::Applied(apply.done), &mut effects);
        }
        member.replica.flush(&mut effects);
    }
    Ok(found)
}

/// Describes an open state machine.
fn facts(machine: &mut Machine) -> Facts {
    let size = machine.writer().view().size();
    Facts {
        member_id: MemberId::NONE,
        cluster_id: ids::ClusterId::default(),
        version: machine.version(),
        cluster_version: machine.membership().version(),
        revision: machine.revision(),
        members: machine.membership().members().count(),
        database_bytes: size.total_bytes,
        database_in_use_bytes: size.in_use_bytes,
        has_space_alarm: machine.alarms().stands(AlarmType::Nospace),
        has_corrupt_alarm: machine.alarms().stands(AlarmType::Corrupt),
    }
}

/// Looks for states in which a member starts, but may soon not serve.
fn check_state(machine: &Machine, facts: &Facts, options: &CheckOptions, report: &mut Report) {
    let &Facts { database_bytes, database_in_use_bytes, .. } = facts;
    // Nearly used: nine tenths.
    if !options.quota.has_room(database_bytes.saturating_add(database_bytes / 9), 1) {
        report.add(
            Kind::Quota,
            false,
            format!(
                "the database has {database_bytes} bytes, {database_in_use_bytes} of them in use: more than 90% of the quota"
            ),
        );
    }
    let own = machine.version().of_cluster();
    let Some(cluster) = machine.membership().version() else { return };
    if cluster.is_decided() && cluster.of_cluster() < own.one_below() {
        report.add(
            Kind::Version,
            false,
            format!("the cluster has version {cluster}, and this member would emulate {own}: minor versions must not be skipped"),
        );
    }
}
