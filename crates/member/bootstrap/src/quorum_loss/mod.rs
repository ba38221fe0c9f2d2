//! Recovers from a lost quorum: builds the first member of a new cluster from the directories that are left.
//!
//! ```text
//! each directory ─┬─ `database`: check pages and rows ─┐                      the newest     entries from      a new cluster,
//!                 └─ `wal_scan`: term of each entry ───┴─► `history`: plan ─► database    ─► any WAL (`replay`) ─► as in a restore
//! ```
//!
//! [`examine`] judges each database and each WAL on its own, so a damaged file costs only its own content: the database may come
//! from one directory and the entries after it from others. If no database is usable, a WAL that begins at the first entry is
//! enough. [`Survey::write`] replays the entries in the new directory, and [`Survey::dry_run`] in memory. The v2 store is
//! rebuilt from a raft snapshot and the entries after it (`v2`).
//!
//! A member learns that an entry is committed after the client may have, and stores that later still. So entries above the highest
//! commit index may be acknowledged writes. They are kept by default, and listed. Applying one that was never committed is allowed
//! too: its client got no response, and must expect either outcome.
//!
//! Invariants
//! - the sources are opened for reading only. Their databases stay locked, shared, until the [`Survey`] is dropped;
//! - the result is a prefix of a log that one leader had, and contains every readable entry that is known to be committed;
//! - damage is reported and worked around. Files that contradict each other are refused, since only the operator can choose;
//! - a failure or a crash leaves no member in the target (`target`).
//!
//! Needs as much memory as a member, and 16 bytes for each entry of each WAL. A dry run also keeps the replayed writes in memory.
//!
//! Upstream: none.

mod database;
mod error;
mod history;
mod replay;
#[cfg(test)]
mod tests;
mod v2;
mod wal_scan;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use machine::bootstrap::Founding;
use machine::{Member, Version};
use proto::etcdserverpb::AlarmMember;
use vfs::{Dir, OpenMode, overlay};

use self::database::Databases;
use self::history::Plan;
use self::replay::Replayed;
use self::wal_scan::WalScan;
use crate::saved::{FileReader, copy_database};
use crate::target::io_error;
use crate::{Dirs, FoundingOptions, RestoreOptions, RestoreTarget, restore_in_place};

pub use error::RecoverError;
pub use replay::{Change, UncertainWrite};

/// The directories of a member of the old cluster. Any of its files may be missing or damaged.
#[derive(Clone)]
pub struct Source {
    /// The data directory, for messages.
    pub path: PathBuf,
    /// Its database and its WAL.
    pub dirs: Dirs,
    /// Whether the member has recorded that its database is damaged. Only its WAL is used then.
    pub is_quarantined: bool,
}

/// Identifies an entry. The order is raft's: a higher term is newer, even with a lower index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Term of the entry; 0 if it is unknown.
    pub term: u64,
    /// Index of the entry.
    pub index: u64,
}

/// The usable content of a [`Source`].
#[derive(Debug, Clone)]
pub struct Content {
    /// The data directory.
    pub path: PathBuf,
    /// Id of the member, if its WAL has it.
    pub member_id: Option<u64>,
    /// The last entry applied to the database, and its revision; `None` without a usable database.
    pub database: Option<(Position, i64)>,
    /// The last readable entry of the WAL.
    pub wal_last: Option<Position>,
    /// The commit index in the WAL.
    pub commit: u64,
    /// Whether the WAL ends with entries that a later leader replaced. They were never acknowledged.
    pub has_replaced_entries: bool,
    /// Missing and damaged files.
    pub problems: Vec<String>,
}

/// Options for [`Survey::write`] and [`Survey::dry_run`].
#[derive(Debug, Clone)]
pub struct RecoverOptions {
    /// Whether to leave out the entries that are not known to be committed.
    pub committed_only: bool,
    /// Name of the new member. The default is that of the first source whose member is known.
    pub name: Option<String>,
    /// Peer URLs of the new member. The default is those of the old member with its name.
    pub peer_urls: Option<Vec<String>>,
    /// Token that gives the new cluster its ids.
    pub cluster_token: String,
    /// See [`RestoreOptions::revision_bump`].
    pub revision_bump: i64,
    /// Options of the new WAL.
    pub wal: wal::Options,
}

/// The result of a recovery, or of a dry run. Sources are named by their index.
#[derive(Debug)]
pub struct Recovery {
    /// The source of the database; `None` if it was rebuilt from the first entry on.
    pub database: Option<usize>,
    /// The entries that were applied to it, with their sources.
    pub entries: Vec<(usize, RangeInclusive<u64>)>,
    /// Index of the last entry in the result.
    pub last_index: u64,
    /// The revision after that entry.
    pub revision: i64,
    /// The revision after the last entry that is known to be committed.
    pub committed_revision: i64,
    /// The etcd version of the cluster.
    pub version: Version,
    /// The members of the old cluster.
    pub members: Vec<Member>,
    /// Active alarms, which the new cluster has too.
    pub alarms: Vec<AlarmMember>,
    /// Writes that are not known to be committed. They are in the result, unless [`RecoverOptions::committed_only`] is set.
    pub uncertain: Vec<UncertainWrite>,
    /// Whether acknowledged writes are missing.
    pub loss: Loss,
    /// Voters whose WAL is missing or damaged.
    pub unread_voters: Vec<u64>,
    /// Whether the old cluster has used the v2 API.
    pub has_v2_content: bool,
    /// Whether its v2 keys, users and roles are recovered. That needs a raft snapshot or the start of the log, and all later entries.
    pub is_v2_recovered: bool,
    /// The new cluster and its only member. `None` in a dry run that cannot tell the name or the peer URLs.
    pub founding: Option<Founding>,
}

/// Whether acknowledged writes are missing, apart from those that [`RecoverOptions::committed_only`] leaves out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    /// None is: each was on a majority of the voters, and every majority includes a WAL that was read completely.
    None,
    /// Later writes may have reached only the [`Recovery::unread_voters`]. The sources cannot show how many.
    Possible,
    /// These entries existed, but cannot be read or follow a gap. Later ones may be missing too.
    Known(RangeInclusive<u64>),
}

/// A source that was read.
struct Examined {
    source: Source,
    databases: Databases,
    wal: WalScan,
}

impl Examined {
    fn cluster_id(&self) -> Option<ids::ClusterId> {
        Some(ids::ClusterId(self.wal.metadata.as_ref()?.cluster_id))
    }

    /// Returns the ids of the current and the removed members in the database.
    fn database_members(&self) -> BTreeSet<u64> {
        self.databases.best.as_ref().map(|database| database.ids.clone()).unwrap_or_default()
    }

    /// Returns the ids of the members that the database or the WAL names.
    fn known_members(&self) -> BTreeSet<u64> {
        &self.database_members() | &self.wal.ids
    }
}

/// Sources that fit together, and the plan for their recovery.
pub struct Survey {
    sources: Vec<Examined>,
    plan: Plan,
}

/// Reads and compares the sources.
///
/// # Errors
/// [`RecoverError`]: a member is running, the sources do not fit together, or they are not enough to rebuild a database.
pub fn examine(sources: Vec<Source>) -> Result<Survey, RecoverError> {
    // Take all locks first, so that a running member is reported before any long read.
    let locks = sources.iter().map(database::lock).collect::<Result<Vec<_>, _>>()?;
    let mut examined = Vec::new();
    for (source, lock) in sources.into_iter().zip(locks) {
        let databases = Databases::read(&source, lock)?;
        let mut wal = WalScan::read(&source)?;
        if !databases.has_file && !wal.exists {
            return Err(RecoverError::NoMember { path: source.path });
        }
        if let Some(database) = &databases.best {
            wal.check_reaches(database.applied.index);
        }
        examined.push(Examined { source, databases, wal });
    }
    check_same_cluster(&examined)?;
    history::check(&examined)?;
    database::discard_quarantined(&mut examined);
    database::compare(&mut examined)?;
    let plan = history::plan(&examined)?;
    Ok(Survey { sources: examined, plan })
}

/// Refuses files of different clusters.
///
/// Two sources must have the same cluster id. Only a WAL has one, so without it they must have a member in common. So must the database
/// and the WAL of one source.
fn check_same_cluster(sources: &[Examined]) -> Result<(), RecoverError> {
    for (index, examined) in sources.iter().enumerate() {
        let Source { path, dirs, .. } = &examined.source;
        if are_unrelated(&examined.database_members(), &examined.wal.ids) {
            let wal = dirs.wal_parent.path().join(&dirs.wal_name);
            return Err(RecoverError::ForeignWal { path: path.clone(), wal });
        }
        for earlier in &sources[..index] {
            let why = match earlier.cluster_id().zip(examined.cluster_id()) {
                Some((a, b)) if a != b => format!("their cluster IDs are {a} and {b}"),
                None if are_unrelated(&earlier.known_members(), &examined.known_members()) => {
                    "they have no member in common".to_owned()
                }
                Some(_) | None => continue,
            };
            let paths = [earlier.source.path.clone(), path.clone()];
            return Err(RecoverError::OtherCluster { paths, why });
        }
    }
    Ok(())
}

/// Returns true if two sets of members have none in common. An empty set is no evidence.
fn are_unrelated(a: &BTreeSet<u64>, b: &BTreeSet<u64>) -> bool {
    !a.is_empty() && !b.is_empty() && a.is_disjoint(b)
}

impl Survey {
    /// Describes the sources, in their order.
    #[must_use]
    pub fn contents(&self) -> Vec<Content> {
        let describe = |(place, one): (usize, &Examined)| Content {
            path: one.source.path.clone(),
            member_id: one.wal.member_id(),
            database: one.databases.best.as_ref().map(|db| (db.applied, db.revision)),
            wal_last: one.wal.last(),
            commit: one.wal.commit,
            has_replaced_entries: self.plan.replaced.contains(&place),
            problems: [&one.databases.problems[..], &one.wal.problems[..]].concat(),
        };
        self.sources.iter().enumerate().map(describe).collect()
    }

    /// Returns the index of the source with the newest usable entry.
    #[must_use]
    pub fn newest(&self) -> usize {
        self.plan.steps.last().map(|step| step.source).or(self.plan.database).unwrap_or_default()
    }

    /// Returns the id of the old cluster, if a WAL has it.
    #[must_use]
    pub fn cluster_id(&self) -> Option<u64> {
        self.sources.iter().find_map(|one| Some(one.wal.metadata.as_ref()?.cluster_id))
    }

    /// Returns the term of a recovered entry, unless it precedes the database's last.
    #[must_use]
    pub fn term(&self, index: u64) -> Option<u64> {
        let Some(step) = self.plan.steps.iter().find(|step| step.entries.contains(&index)) else {
            let applied = self.base()?.applied;
            return (applied.index == index && applied.term != 0).then_some(applied.term);
        };
        Some(self.sources[step.source].wal.runs[step.run].mark(index)?.term)
    }

    /// Returns the term of a recovered entry that is not known to be committed. A later leader may have replaced it.
    #[must_use]
    pub fn uncommitted_term(&self, index: u64) -> Option<u64> {
        self.term(index).filter(|_| index > self.plan.commit)
    }

    /// Returns the first and the last entry of each term that are known to be committed.
    #[must_use]
    pub fn committed_entries(&self) -> Vec<backup_format::CommittedEntry> {
        history::committed_entries(&self.sources)
    }

    /// Returns the result that [`Survey::write`] would have. Writes nothing.
    ///
    /// # Errors
    /// An entry cannot be applied, or the new cluster would have the id of the old one.
    pub fn dry_run(&self, options: &RecoverOptions) -> Result<Recovery, RecoverError> {
        let source = &self.sources[self.plan.database.unwrap_or_default()].source;
        let mut snap = overlay::over(Arc::clone(&source.dirs.snap));
        match self.base() {
            Some(base) if base.file == backend::DB_FILE => {}
            Some(base) => snap
                .rename(&base.file, backend::DB_FILE)
                .map_err(io_error("open", &snap, &base.file))?,
            None => snap = snap.create_subdir("dry-run").map_err(io_error("open", &snap, ""))?,
        }
        let replayed = replay::run(self, &snap, options.committed_only, false)?;
        let founding = match self.founding(&replayed.members, options) {
            Ok((_, founding)) => Some(founding),
            Err(RecoverError::MemberUnknown { .. }) => None,
            Err(error) => return Err(error),
        };
        Ok(self.conclude(replayed, founding))
    }

    /// Creates the directories of the new cluster's first member. Everything is durable on return.
    /// `backup_state` gets the index of the last recovered entry, and the new cluster's revision.
    ///
    /// # Errors
    /// [`RecoverError`]: nothing is left in the target.
    pub fn write(
        &self,
        target: &RestoreTarget,
        options: &RecoverOptions,
        backup_state: impl FnOnce(u64, i64) -> Option<backup_format::MemberState>,
    ) -> Result<Recovery, RecoverError> {
        let mut outcome = None;
        let write_database = |snap: &Arc<dyn Dir>| {
            if let Some((source, base)) = self.plan.database.zip(self.base()) {
                let from = &self.sources[source].source.dirs.snap;
                let file = from.open(&base.file, OpenMode::Read);
                let file = file.map_err(io_error("open", from, &base.file))?;
                copy_database(&mut FileReader::new(&*file), snap, false)?;
            }
            let replayed = outcome.insert(replay::run(self, snap, options.committed_only, true)?);
            if let Some(store) = &replayed.v2 {
                crate::append_v2_store(snap, store)?;
            }
            Ok(RestoreOptions {
                revision_bump: options.revision_bump,
                backup_state: backup_state(
                    replayed.last_index,
                    replayed.revision.saturating_add(options.revision_bump),
                ),
                version: replayed.version,
                wal: options.wal.clone(),
                ..RestoreOptions::new(self.founding(&replayed.members, options)?.0)
            })
        };
        let restored = restore_in_place(target, write_database, RecoverError::from)?;
        let replayed = outcome.expect("a restore that succeeds has written the database");
        Ok(self.conclude(replayed, Some(restored.founding)))
    }

    /// Returns the database that the replay starts from.
    fn base(&self) -> Option<&database::Database> {
        self.sources[self.plan.database?].databases.best.as_ref()
    }

    /// Chooses the name and the peer URLs of the new member.
    fn founding(
        &self,
        members: &[Member],
        options: &RecoverOptions,
    ) -> Result<(FoundingOptions, Founding), RecoverError> {
        let named = || members.iter().filter(|member| !member.name.is_empty());
        let old = match &options.name {
            Some(name) => named().find(|member| member.name == *name),
            None => self
                .sources
                .iter()
                .find_map(|one| named().find(|member| Some(member.id) == one.wal.member_id())),
        };
        let name = options.name.as_ref().or(old.map(|old| &old.name));
        let urls = options.peer_urls.as_ref().or(old.map(|old| &old.peer_urls));
        let Some((name, urls)) = name.zip(urls) else {
            let names = named().map(|member| member.name.clone()).collect();
            return Err(RecoverError::MemberUnknown { names });
        };
        let members = vec![(name.clone(), urls.clone())];
        let cluster_token = options.cluster_token.clone();
        let founding = Founding::new(members.clone(), &cluster_token);
        if Some(founding.cluster_id.0) == self.cluster_id() {
            return Err(RecoverError::SameClusterId { cluster_token });
        }
        Ok((FoundingOptions { name: name.clone(), members, cluster_token }, founding))
    }

    /// Decides whether acknowledged writes are missing. `read` are the members whose WALs were read completely.
    ///
    /// A loss is known if the plan cannot reach entries that existed. It is possible if the unread voters are a majority of one of the
    /// `voter_sets`, because they could have committed writes alone.
    ///
    /// Example: of five voters, three complete WALs rule out a loss, and two do not. Of four voters, two are enough.
    fn assess_loss(&self, read: &BTreeSet<u64>, voter_sets: &[BTreeSet<u64>]) -> Loss {
        if let Some(entries) = &self.plan.unreachable {
            return Loss::Known(entries.clone());
        }
        if read.is_empty() {
            return Loss::Possible;
        }
        for voters in voter_sets {
            if voters.difference(read).count() > voters.len() / 2 {
                return Loss::Possible;
            }
        }
        Loss::None
    }

    /// Adds the assessment of what is missing.
    fn conclude(&self, replayed: Replayed, founding: Option<Founding>) -> Recovery {
        let Replayed {
            last_index,
            revision,
            committed_revision,
            version,
            members,
            alarms,
            uncertain,
            voter_sets,
            v2,
        } = replayed;
        let complete = self.sources.iter().filter(|one| one.wal.problems.is_empty());
        let read: BTreeSet<u64> = complete.filter_map(|one| one.wal.member_id()).collect();
        let loss = self.assess_loss(&read, &voter_sets);
        let voters: BTreeSet<u64> = voter_sets.into_iter().flatten().collect();
        // With `committed_only`, the result may end before the plan does.
        let mut entries = Vec::new();
        for step in &self.plan.steps {
            let kept = *step.entries.start()..=last_index.min(*step.entries.end());
            if !kept.is_empty() {
                entries.push((step.source, kept));
            }
        }
        Recovery {
            database: self.plan.database,
            entries,
            last_index,
            revision,
            committed_revision,
            version,
            members,
            alarms,
            uncertain,
            loss,
            unread_voters: voters.difference(&read).copied().collect(),
            has_v2_content: version.has_v2()
                && self.sources.iter().any(|one| one.wal.has_v2_content),
            is_v2_recovered: v2.is_some(),
            founding,
        }
    }
}
