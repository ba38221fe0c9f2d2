//! Opens or creates a member from its directories: log, database, state machine and raft replica.
//!
//! ```text
//!           prepare: reads and checks                                                            finish: writes
//! new:      database ─► state machine ─► bootstrap entries                                       create the log
//! restart:  database ─► newest valid .snap ─► database at least as new ─► log ─► state machine   repair the files
//! ```
//!
//! An existing database comes first because its lock protects the whole directory: until another process releases it,
//! [`open`] fails ([`Error::is_database_locked`]) without having read or changed anything else, and the caller may try again.
//!
//! After a restart, most entries of a long log are in the database already. They are checked, but only those that change the cluster
//! are kept, and applied again by the state machine: it starts from a raft snapshot, whose members may be older. Raft starts after
//! these entries, as if there were a raft snapshot, and has the last ones in memory. Followers that lag behind get the others from the WAL.
//!
//! The caller passes in directories, versions and seeds, so the server and the simulator open a member with the same code.
//! This crate does not log: [`Origin`] has the details for the caller's log.
//!
//! For tools, [`restore()`] makes the directories of a new member from a backup. The others work on a stopped member: [`check`]
//! tells whether it will start, and why not, [`migrate()`] prepares its directories for another etcd version, [`backup()`] copies
//! them, [`find_v2_content`] examines them, and [`save_with_v2_keys`] moves keys of the v2 API into a backup.
//! [`quorum_loss`] combines the directories of several stopped members into the first member of a new cluster.
//!
//! Invariants
//! - a member that has run before emulates the etcd version of its cluster, unless the operator asks for another (`version`);
//! - if log, snapshot and database contradict each other, or are of different clusters, the member does not start, and the error
//!   names the file. Directories from etcd's recovery tools are the exception (`recovery`);
//! - a refused start changes no file, so the operator can still copy or repair them. It only creates an empty database, or empty
//!   buckets, if they are missing;
//! - a member that has run before does not start without its log: it could vote twice in a term, and its database would skip the
//!   first entries of a new log as applied;
//! - neither does a member whose log has lost records that it needs (`wal_damage`);
//! - the last entry applied to the database is also the log's entry at that index, and raft starts with a commit index that
//!   covers it, so no other entry can replace it. Only a database received from another member may be ahead of the log;
//! - raft starts with the conf state of the state machine;
//! - a start that a crash interrupted can be repeated. In particular, a log without a hard state belongs to a cluster that is
//!   still to be bootstrapped: the member has not voted or acknowledged anything, and without the bootstrap entries it would
//!   wait for ever for members that it does not know.

mod backup;
pub mod check;
mod error;
mod migrate;
mod prepared;
pub mod quorum_loss;
mod recovery;
mod repair;
mod replay;
mod restart;
mod restore;
mod same_cluster;
mod saved;
mod saved_v2;
mod standalone;
mod target;
#[cfg(test)]
mod testing;
mod v2_content;
mod v2_keys;
mod version;
mod wal_damage;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ids::{ClusterId, MemberId};
use machine::bootstrap::Founding;
use machine::{Committed, Machine, Version};
use prost::Message as _;
use proto::etcdserverpb::Metadata;
use proto::{raftpb, walpb};
use raft::{LogIndex, NodeId, Peer, SharedTrace};
use raft_driver::{Replica, Setup};
use vfs::Dir;
use wal::Wal;

use self::prepared::Changes;

pub use backup::{BackupOptions, backup};
pub use error::Error;
pub use migrate::{MigrateError, Migration, migrate};
pub use prepared::Prepared;
pub use repair::prepare_to_run;
pub use replay::{Replay, ReplayError, ReplayedChange};
pub use restore::{
    RestoreError, RestoreOptions, Restored, restore, restore_in_place, restore_stream,
};
pub use saved::{FileReader, check_hash, check_saved, has_bolt_magic, open_saved};
pub use saved_v2::{append_v2_store, take_v2_store};
pub use standalone::Forced;
pub use target::{RestoreTarget, UNFINISHED, check_restore_finished, is_free, is_wal_free};
pub use v2_content::{V2Content, find_v2_content};
pub use v2_keys::{MovedKeys, V2Key, V2Keys, V2KeysError, read_v2_keys, save_with_v2_keys};

/// The directories of a member. Only the log's own directory may be missing.
#[derive(Clone)]
pub struct Dirs {
    /// The database and the raft snapshots.
    pub snap: Arc<dyn Dir>,
    /// Parent of the log's directory.
    pub wal_parent: Arc<dyn Dir>,
    /// Name of the log's directory.
    pub wal_name: String,
}

impl Dirs {
    fn wal_path(&self) -> PathBuf {
        self.wal_parent.path().join(&self.wal_name)
    }

    fn db_path(&self) -> PathBuf {
        self.snap.path().join(backend::DB_FILE)
    }

    /// Reads the newest raft snapshot that has a file, and the log after it. Locks and changes nothing.
    fn read_log(&self) -> Result<(Option<raftpb::Snapshot>, wal::Recovered), wal::Error> {
        let valid = wal::valid_snapshots(&self.wal_parent, &self.wal_name)?;
        let snapshot = wal::snap::find_newest(&self.snap, &valid)?.loaded.map(|file| file.snapshot);
        let start = snapshot.as_ref().map(wal_record).unwrap_or_default();
        Ok((snapshot, wal::read_only(&self.wal_parent, &self.wal_name, &start)?))
    }
}

/// Returns the WAL's record of a raft snapshot.
fn wal_record(snapshot: &raftpb::Snapshot) -> walpb::Snapshot {
    let raftpb::SnapshotMetadata { conf_state, index, term } = snapshot.metadata.clone();
    walpb::Snapshot { index, term, conf_state: (index > 0).then_some(conf_state) }
}

/// Options for [`open`].
#[derive(Clone)]
pub struct Options {
    /// How to create the member if it has no log.
    pub beginning: Beginning,
    /// Options of the log.
    pub wal: wal::Options,
    /// Options of the database.
    pub backend: backend::Options,
    /// Options of the state machine. [`open`] replaces the member id. The version given here is used only if neither the
    /// directories nor `asked_version` have one.
    pub machine: machine::Options,
    /// The etcd version that the operator asked for. Without it, a member that has run before keeps the version of its cluster.
    pub asked_version: Option<Version>,
    /// `--force-new-cluster`: a member that has run before removes all others and continues as a one-member cluster.
    pub force_new_cluster: bool,
    /// Size of the log's end that stays in memory for followers that lag behind, even if it is applied.
    /// [`raft_driver::RESTART_BYTES`], or less in tests.
    pub catchup_bytes: u64,
    /// Ticks without a leader after which the member campaigns.
    pub election_ticks: u32,
    /// Whether to ask for votes before raising the term.
    pub pre_vote: bool,
    /// Seed for the random part of the election timeout, and for the WAL's sync markers.
    pub seed: u64,
    /// Receives the log lines of the raft core.
    pub trace: SharedTrace,
}

/// How to create a member that has no log.
#[derive(Debug, Clone)]
pub enum Beginning {
    /// Bootstrap a new cluster.
    Found(FoundingOptions),
    /// Join an existing cluster. The leader sends the member everything else.
    Join {
        /// Id of the cluster.
        cluster_id: ClusterId,
        /// The id that this member got when it was added to the cluster.
        member_id: MemberId,
    },
}

/// Options for bootstrapping a new cluster.
#[derive(Debug, Clone)]
pub struct FoundingOptions {
    /// This member's name.
    pub name: String,
    /// Names and peer URLs of all members.
    pub members: Vec<(String, Vec<String>)>,
    /// `--initial-cluster-token`: gives clusters with the same members different ids.
    pub cluster_token: String,
}

/// The parts of an open member.
pub struct Member {
    /// Id of the cluster.
    pub cluster_id: ClusterId,
    /// Id of this member.
    pub member_id: MemberId,
    /// The raft replica.
    pub replica: Replica,
    /// The state machine, with the content of the database. The replica will hand out the log's entries after the snapshot.
    pub machine: Machine,
    /// A compaction that was scheduled and not finished.
    pub compaction: Option<mvcc::Compaction>,
    /// The log.
    pub wal: Wal,
    /// The directories it was opened from.
    pub dirs: Dirs,
    /// Index of the raft snapshot that the log starts from.
    pub snapshot_index: u64,
    /// The database.
    pub backend: backend::Reader,
    /// Whether the member is new or has run before.
    pub origin: Origin,
}

/// Whether a member is new or has run before.
#[derive(Debug)]
pub enum Origin {
    /// New: there was no log, or only one without a hard state, left by an interrupted bootstrap.
    New,
    /// Opened from an existing log and database.
    Restart(Restart),
}

/// Details of a restart, for the caller's log.
#[derive(Debug, Default)]
pub struct Restart {
    /// Commit index in the log.
    pub commit_index: u64,
    /// Set if data was cut off at the end of the log.
    pub repair: Option<wal::Repair>,
    /// Set if that data began with a hole in synced records, so that acknowledged writes may be lost.
    pub hole: Option<String>,
    /// Damage in WAL segments that the raft snapshot covers. etcd would not start with it.
    pub ignored_damage: Vec<wal::Error>,
    /// Snapshot files that could not be read, each with the reason. They were renamed.
    pub broken_snapshots: Vec<(String, String)>,
    /// Changes made by `--force-new-cluster`, if it was set.
    pub forced: Option<Forced>,
    /// Whether the database was restored by an old etcdctl, and still had the members of the old cluster. They were replaced.
    pub had_old_members: bool,
    /// Whether this is a copy from an old `etcdctl backup` without a database. v3 keys from before its raft snapshot are missing.
    pub lacked_database: bool,
    /// Whether a restore has written these files, and the member has not taken part in an election since.
    pub is_just_restored: bool,
    /// Whether no other member votes at the end of the log.
    pub is_only_voter: bool,
}

/// Opens a member, or creates it if it has no log. Reads whole files.
///
/// # Errors
/// [`Error`]: the member must not start.
pub fn open(dirs: Dirs, options: &Options) -> Result<Member, Error> {
    prepare(dirs, options)?.finish()
}

/// The first half of [`open`]: reads and checks the files without changing them. The caller may still refuse to start.
///
/// # Errors
/// [`Error`]: the member must not start.
pub fn prepare(dirs: Dirs, options: &Options) -> Result<Prepared, Error> {
    prepare_with(dirs, options, mvcc::Loader::default())
}

/// Like [`prepare`], with the loader for the database, which may have its rows already.
fn prepare_with(dirs: Dirs, options: &Options, rows: mvcc::Loader) -> Result<Prepared, Error> {
    let database = match backend::exists(&dirs.snap)? {
        true => Some(open_database(&dirs, options, rows)?),
        false => None,
    };
    if wal::exists(&dirs.wal_parent, &dirs.wal_name)? {
        restart::prepare(dirs, options, database)
    } else {
        create(dirs, options, database)
    }
}

/// An open database, with its rows for the key index.
type Database = (backend::Writer, mvcc::Loader);

fn open_database(
    dirs: &Dirs,
    options: &Options,
    mut rows: mvcc::Loader,
) -> Result<Database, Error> {
    let (writer, _) = backend::open_keeping_leftovers(&dirs.snap, &options.backend, &mut rows)?;
    Ok((writer, rows))
}

/// The ids of a new member, and its bootstrap entries. A member that joins a cluster has no bootstrap entries.
struct NewMember {
    metadata: Metadata,
    bootstrap: Vec<Peer>,
}

impl NewMember {
    fn new(options: &Options) -> Result<Self, Error> {
        let FoundingOptions { name, members, cluster_token } = match &options.beginning {
            Beginning::Found(founding) => founding,
            &Beginning::Join { cluster_id, member_id } => {
                let metadata = Metadata { node_id: member_id.0, cluster_id: cluster_id.0 };
                return Ok(Self { metadata, bootstrap: Vec::new() });
            }
        };
        let founding = Founding::new(members.iter().cloned(), cluster_token);
        let node_id = match founding.member(name) {
            Some(member) => member.id,
            None => return Err(Error::NotNamed { name: name.clone() }),
        };
        Ok(Self {
            metadata: Metadata { node_id, cluster_id: founding.cluster_id.0 },
            bootstrap: founding
                .contexts()
                .map(|(id, context)| Peer { id: NodeId(id), context: Bytes::from(context) })
                .collect(),
        })
    }
}

/// Creates a member that bootstraps or joins a cluster.
fn create(dirs: Dirs, options: &Options, database: Option<Database>) -> Result<Prepared, Error> {
    let NewMember { metadata, bootstrap } = NewMember::new(options)?;
    let (writer, rows) = match database {
        Some(database) => database,
        None => open_database(&dirs, options, mvcc::Loader::default())?,
    };
    let applied = writer.consistent().index;
    if applied > 0 && needs_log(options, metadata.node_id, &writer.view())? {
        return Err(Error::LogMissing { path: dirs.wal_path(), database: dirs.db_path(), applied });
    }
    let changes = Changes::Create(options.wal.clone());
    let setup = Setup { bootstrap, ..setup(options, metadata.node_id) };
    let start = Start { snapshot: raftpb::Snapshot::default(), replayed: Vec::new(), setup };
    assemble(dirs, options, metadata, (writer, rows), changes, start, Origin::New)
}

/// Whether a database with applied entries is useless without its log. Only a member that joins a cluster may begin with a copy of
/// that cluster's database, as in etcd, since it gets the same log from the leader. But if the database has its client URLs, which a
/// member publishes when it runs, it has run before.
fn needs_log(options: &Options, member_id: u64, view: &backend::View) -> Result<bool, Error> {
    Ok(match options.beginning {
        Beginning::Found(_) => true,
        Beginning::Join { .. } => backend::schema::members::all(view)?
            .iter()
            .any(|member| member.id == member_id && !member.client_urls.is_empty()),
    })
}

/// Whether an entry must be applied again although the database has its effects.
fn needs_data(entry: &raftpb::Entry) -> bool {
    entry.r#type != i32::from(raftpb::EntryType::EntryNormal)
        || !entry.data.as_deref().is_some_and(machine::is_key_change)
}

/// Decodes the ids of member and cluster from a log.
fn log_metadata(encoded: &Bytes, dirs: &Dirs) -> Result<Metadata, Error> {
    Metadata::decode(encoded.clone())
        .map_err(|error| Error::Metadata { path: dirs.wal_path(), why: error.to_string() })
}

/// The state from which the state machine and raft start.
struct Start {
    /// The state machine starts from this raft snapshot,
    snapshot: raftpb::Snapshot,
    /// and applies these entries, whose effects the database has.
    replayed: Vec<raftpb::Entry>,
    /// Raft starts after them.
    setup: Setup,
}

fn assemble(
    dirs: Dirs,
    options: &Options,
    metadata: Metadata,
    (writer, rows): Database,
    changes: Changes,
    Start { snapshot, replayed, mut setup }: Start,
    origin: Origin,
) -> Result<Prepared, Error> {
    let (member_id, backend) = (metadata.node_id, writer.reader());
    let stored = version::read_versions(&writer, &snapshot, &setup.entries)?;
    let version = version::choose(stored, options.asked_version, options.machine.version)?;
    let machine_options = machine::Options { member_id, version, ..options.machine.clone() };
    check_learners(machine::membership::learners(&writer.view())?, &machine_options)?;
    let (mut machine, compaction) = Machine::open_with(machine_options, writer, &snapshot, rows)?;
    for entry in replayed {
        // Nobody waits for an outcome, and the server starts from the members that result.
        machine.apply_metered(&Committed::from_entry(entry)?, Duration::ZERO, &|_, _| false)?;
    }
    if !setup.snapshot.is_empty() {
        let conf_state = machine.conf_state().clone();
        setup.snapshot.metadata.conf_state = raft::codec::conf_state_from_proto(conf_state);
    }
    Ok(Prepared {
        metadata,
        replica: Replica::new(setup)?,
        machine,
        compaction,
        changes,
        seed: options.seed,
        dirs,
        snapshot_index: snapshot.metadata.index,
        backend,
        origin,
    })
}

/// Refuses to start a member if the cluster has more learners than its `--max-learners`. It would reject the next learner that
/// the others accept, and would count other voters than they do once that learner is promoted.
///
/// Upstream: `ValidateMaxLearnerConfig` in `membership/cluster.go` (3.6.14). Before 3.6 the flag has no effect: the limit is
/// one learner.
///
/// # Errors
/// [`Error::TooManyLearners`].
pub fn check_learners(learners: usize, options: &machine::Options) -> Result<(), Error> {
    let learners_max = options.learners_max;
    if options.version.has_learners_max() && learners > learners_max {
        return Err(Error::TooManyLearners { learners, learners_max });
    }
    Ok(())
}

fn setup(options: &Options, member_id: u64) -> Setup {
    Setup {
        id: NodeId(member_id),
        snapshot: raft::Snapshot::default(),
        hard_state: raft::HardState::default(),
        entries: Vec::new(),
        applied: LogIndex::ZERO,
        bootstrap: Vec::new(),
        evicted: Vec::new(),
        compactable: LogIndex::ZERO,
        omits_bootstrap_ids: options
            .asked_version
            .unwrap_or(options.machine.version)
            .omits_bootstrap_ids(),
        election_ticks: options.election_ticks,
        pre_vote: options.pre_vote,
        seed: options.seed ^ member_id,
        trace: Arc::clone(&options.trace),
    }
}

#[cfg(test)]
mod tests;
