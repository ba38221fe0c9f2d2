//! The machine as a whole: opening it, installing a received state, and access to its parts.
//!
//! A member that is too far behind receives the whole state of another member. The new state is built while the old one
//! still serves requests, and then replaces it:
//!
//! ```text
//!   Machine::receive      opens and checks INDEX.snap.db; reads key index, leases,    takes seconds; on failure, nothing
//!                         members, alarms, users and permissions from it              has changed
//!   Machine::take_over    renames INDEX.snap.db to db                                 a failure is fatal
//!                       ┌ swaps rows, index, revisions, leases and permissions        microseconds, under the lock that
//!                       └                                                             every read takes; cannot fail
//!                         sets members, alarms and applied index
//!   drop of Replaced      frees the old index, leases and file                        takes long, but blocks nothing
//! ```
//!
//! So each read sees rows, revisions and permissions of one state. While both states exist, there are two key indexes in memory.

use std::sync::Arc;

use backend::schema::{self as rows, meta};
use backend::{View, Writer};
use bytes::Bytes;
use lease::{LeaseId, Lessor, SharedLessor};
use mvcc::Store;
use proto::raftpb;

use crate::alarms::Alarms;
use crate::membership::refused::RefusedLearners;
use crate::membership::{Downgrade, Membership, document, recorded};
use crate::suspension::Suspended;
use crate::v2::SharedV2;
use crate::{Fatal, OpenError, Quota, Version};

/// Settings that stay fixed while a member runs.
#[derive(Clone, Debug)]
pub struct Options {
    /// Id of this member.
    pub member_id: u64,
    /// The etcd version that it emulates.
    pub version: Version,
    /// Size limit of the backend.
    pub quota: Quota,
    /// Maximum number of learners, from 3.6 on. 3.5 allows one.
    pub learners_max: usize,
    /// Settings of the lessor.
    pub lease: lease::Config,
    /// Whether lease checkpoints are stored in the backend (`--experimental-enable-lease-checkpoint-persist` of 3.5).
    pub persists_checkpoints: bool,
    /// Whether a member of 3.5 refuses a raft snapshot with keys of the v2 API (`--v2-deprecation=write-only`). Later versions do by default.
    pub refuses_v2_content: bool,
    /// Whether a member of 3.6 or later accepts such a snapshot (`--v2-deprecation=write-only-skip-check`). Its own snapshots do
    /// not contain the keys.
    pub skips_v2_check: bool,
}

impl Options {
    /// Options of a member with etcd's defaults.
    #[must_use]
    pub fn new(member_id: u64, version: Version) -> Self {
        Self {
            member_id,
            version,
            quota: Quota::from_flag(0),
            learners_max: 1,
            lease: lease::Config::default(),
            persists_checkpoints: false,
            refuses_v2_content: false,
            skips_v2_check: false,
        }
    }
}

/// The state machine of one member. See the [crate's documentation](crate).
#[derive(Debug)]
pub struct Machine {
    pub(crate) options: Options,
    /// See [`Machine::enforce_quota`].
    pub(crate) is_quota_enforced: bool,
    pub(crate) writer: Writer,
    pub(crate) suspended: Option<Box<Suspended>>,
    pub(crate) backend: backend::Reader,
    pub(crate) store: Store,
    pub(crate) lessor: SharedLessor,
    pub(crate) auth: auth::Store,
    pub(crate) alarms: Alarms,
    pub(crate) membership: Membership,
    /// `None` from 3.6 on.
    pub(crate) v2: Option<SharedV2>,
    /// The entry up to which `membership` and `conf_state` were current when the machine was opened. Later entries change them.
    pub(crate) membership_index: u64,
    pub(crate) conf_state: raftpb::ConfState,
    pub(crate) refused_learners: RefusedLearners,
    /// Members whose rows wrongly said at open that they are learners.
    pub(crate) corrected_voters: Vec<u64>,
    /// The last entry applied, even if it wrote no rows.
    pub(crate) applied: u64,
    pub(crate) applied_term: u64,
}

impl Machine {
    /// Replaces the quota. It decides only about responses and alarms, not about what an entry writes.
    pub fn set_quota(&mut self, quota: Quota) {
        self.options.quota = quota;
    }

    /// Says whether an entry over the quota gets an error and raises the alarm. At first it does.
    pub fn enforce_quota(&mut self, is_enforced: bool) {
        self.is_quota_enforced = is_enforced;
    }

    /// Returns the quota.
    #[must_use]
    pub fn quota(&self) -> Quota {
        self.options.quota
    }

    /// Opens a machine on a backend.
    ///
    /// `snapshot` is the raft snapshot from which the member starts, with its membership document, or the default value
    /// if there is none. Then apply the entries after it, *including* those up to the backend's consistent index.
    ///
    /// Also returns a compaction that was scheduled but not finished: run it like that of [`crate::Effect::Compact`].
    ///
    /// # Errors
    /// [`OpenError`] if a member cannot start from this data.
    pub fn open(
        options: Options,
        writer: Writer,
        snapshot: &raftpb::Snapshot,
    ) -> Result<(Self, Option<mvcc::Compaction>), OpenError> {
        Self::open_with(options, writer, snapshot, mvcc::Loader::default())
    }

    /// Like [`Machine::open`], with the loader that got the rows when the backend was opened.
    ///
    /// # Errors
    /// [`OpenError`] if a member cannot start from this data.
    pub fn open_with(
        options: Options,
        mut writer: Writer,
        snapshot: &raftpb::Snapshot,
        rows: mvcc::Loader,
    ) -> Result<(Self, Option<mvcc::Compaction>), OpenError> {
        let backend = writer.reader();
        let content = Content::load(&options, &mut writer, snapshot)?;
        let restored = Store::open_with(backend.clone(), crate::mvcc_rules(options.version), rows)?;
        let mut lessor = Lessor::open(options.lease.clone(), &writer.view())?;
        attach(&mut lessor, &restored.attachments);
        let Content { auth, alarms, mut membership, membership_index, v2 } = content;
        let corrected_voters = membership.clear_learner_flags(&mut writer, &membership.voters())?;
        let conf_state = recorded::conf_state(&writer.view(), snapshot, membership_index)?;
        let machine = Self {
            options,
            writer,
            is_quota_enforced: true,
            suspended: None,
            backend,
            store: restored.store,
            lessor: SharedLessor::new(lessor),
            auth,
            alarms,
            membership,
            v2: v2.map(SharedV2::new),
            membership_index,
            conf_state,
            refused_learners: RefusedLearners::default(),
            corrected_voters,
            applied: snapshot.metadata.index,
            applied_term: snapshot.metadata.term,
        };
        Ok((machine, restored.compaction))
    }

    /// Reads and checks the state received with a raft snapshot from another member. The current state stays in use. The
    /// database must be in place as `INDEX.snap.db`. Takes seconds for millions of keys.
    ///
    /// # Errors
    /// The problem found in the received state. This machine is unchanged.
    pub fn receive(&self, snapshot: &raftpb::Snapshot) -> Result<Received, OpenError> {
        self.receive_with(snapshot, mvcc::Loader::default())
    }

    /// Like [`Machine::receive`], with the rows from [`check_download`] of the same file. The file is then not read again.
    ///
    /// # Errors
    /// The problem found in the received state. This machine is unchanged.
    pub fn receive_with(
        &self,
        snapshot: &raftpb::Snapshot,
        mut rows: mvcc::Loader,
    ) -> Result<Received, OpenError> {
        let own = self.suspended.as_ref().map_or(&self.writer, |suspended| &suspended.writer);
        let mut database = own.open_received(snapshot.metadata.index, &mut rows)?;
        let writer = database.writer();
        let mut content = Content::load(&self.options, writer, snapshot)?;
        // The other member's file may have rows of members that are missing in the document.
        content.membership.repair_rows(writer)?;
        writer.publish();
        if content.membership_index > snapshot.metadata.index {
            // Without a document, the members come from the database, which may be ahead of the snapshot. Unlike at
            // start, raft already uses the snapshot's configuration, and must be told of the conf changes after it.
            content.membership = content.membership.rolled_back_to(&snapshot.metadata.conf_state);
            content.v2 = content.v2.map(|_| document::store_of(&content.membership));
            content.membership_index = snapshot.metadata.index;
        }
        let view = writer.view();
        let keys = rows.finish(&view)?;
        let mut lessor = Lessor::open(self.options.lease.clone(), &view)?;
        attach(&mut lessor, keys.attachments());
        let metadata = snapshot.metadata.clone();
        Ok(Received { database, content, keys, lessor, metadata })
    }

    /// Replaces the state of this machine with a received one. Existing handles see the new content at once. All
    /// watchers have to catch up, and the lessor no longer lets leases expire.
    ///
    /// `share` passes the new permissions to the services that check reads. No read starts while it runs. So each read
    /// is either checked against the permissions of the state that it reads, or finds afterwards that they have changed.
    /// `share` must not block.
    ///
    /// Must not be called while a commit runs ([`Writer::is_busy`]).
    ///
    /// # Errors
    /// [`Fatal`] if the database cannot be moved into place on the disk.
    pub fn take_over(
        &mut self,
        received: Received,
        share: impl FnOnce(&Arc<auth::Snapshot>),
    ) -> Result<Replaced, Fatal> {
        let Received { database, content, keys, mut lessor, metadata } = received;
        let Content { auth, alarms, membership, membership_index, v2 } = content;
        if let Some(suspended) = self.suspended.take() {
            self.writer = suspended.writer;
        }
        let replacement = self.writer.adopt(database)?;
        // Nothing fails from here on.
        let mut database = None;
        let keys = {
            // Lock the lessor before the lock that all reads take, so that reads do not wait for the lessor's lock.
            let mut leases = self.lessor.lock();
            self.store.replace(keys, || {
                database = Some(replacement.swap());
                std::mem::swap(&mut *leases, &mut lessor);
                share(auth.snapshot());
            })
        };
        self.auth = auth;
        self.alarms = alarms;
        self.membership = membership;
        if let (Some(own), Some(new)) = (&self.v2, v2) {
            own.replace(new);
        }
        self.membership_index = membership_index;
        self.conf_state = metadata.conf_state;
        self.applied = metadata.index;
        self.applied_term = metadata.term;
        Ok(Replaced { keys, _database: database, _lessor: lessor })
    }

    /// Calls [`Machine::receive`] and [`Machine::take_over`], for a machine without services.
    ///
    /// # Errors
    /// Those of the two methods.
    pub fn install(
        &mut self,
        snapshot: &raftpb::Snapshot,
    ) -> Result<Option<mvcc::Compaction>, Fatal> {
        let received = self.receive(snapshot)?;
        Ok(self.take_over(received, |_| {})?.take_compaction())
    }

    /// Returns a snapshot of the current state. Write it to a `.snap` file or send it to another member, together with a
    /// backend that was committed after the last entry.
    #[must_use]
    pub fn snapshot(&self) -> raftpb::Snapshot {
        let document = match &self.v2 {
            Some(v2) => v2.to_json().into_bytes(),
            None => document::encode(&self.membership),
        };
        raftpb::Snapshot {
            data: Some(Bytes::from(document)),
            metadata: raftpb::SnapshotMetadata {
                conf_state: self.conf_state.clone(),
                index: self.applied,
                term: self.applied_term,
            },
        }
    }

    /// Returns the etcd version that this member emulates.
    #[must_use]
    pub fn version(&self) -> Version {
        self.options.version
    }

    /// Emulates a newer version from the next entry on, like a member that was upgraded. Only the replay of an archived log does this.
    pub fn upgrade(&mut self, version: Version) {
        self.options.version = version;
        self.v2.take_if(|_| !version.has_v2());
    }

    /// Returns the id of this member.
    #[must_use]
    pub fn member_id(&self) -> u64 {
        self.options.member_id
    }

    /// Returns the index of the last entry applied.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Returns the revision of the store.
    #[must_use]
    pub fn revision(&self) -> i64 {
        self.store.current_revision()
    }

    /// Returns a handle for reading keys from any thread.
    #[must_use]
    pub fn reader(&self) -> mvcc::Reader {
        self.store.reader()
    }

    /// Returns the lessor, to renew and list leases, and to find expired ones.
    #[must_use]
    pub fn lessor(&self) -> SharedLessor {
        self.lessor.clone()
    }

    /// Returns the members, the cluster version and the downgrade.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Returns the v2 store, to read and watch it; `None` from 3.6 on.
    #[must_use]
    pub fn v2(&self) -> Option<&SharedV2> {
        self.v2.as_ref()
    }

    /// Returns raft's configuration as of the last entry applied.
    #[must_use]
    pub fn conf_state(&self) -> &raftpb::ConfState {
        &self.conf_state
    }

    /// Returns the voters whose rows wrongly said at open that they are learners. These rows have been corrected.
    #[must_use]
    pub fn corrected_voters(&self) -> &[u64] {
        &self.corrected_voters
    }

    /// Returns users, roles and permissions as of the last entry applied.
    #[must_use]
    pub fn auth(&self) -> &Arc<auth::Snapshot> {
        self.auth.snapshot()
    }

    /// Returns the active alarms.
    #[must_use]
    pub fn alarms(&self) -> &Alarms {
        &self.alarms
    }

    /// Returns the backend's writer, for commits and defragmentations. That is a placeholder while the machine is suspended.
    pub fn writer(&mut self) -> &mut Writer {
        &mut self.writer
    }
}

/// A state received with a raft snapshot, complete and checked, but not yet in use.
#[derive(Debug)]
pub struct Received {
    database: backend::Received,
    content: Content,
    keys: mvcc::Loaded,
    lessor: Lessor,
    metadata: raftpb::SnapshotMetadata,
}

impl Received {
    /// Returns the last entry in the database. That of etcd may be ahead of its snapshot.
    pub fn consistent_index(&mut self) -> u64 {
        self.database.writer().consistent().index
    }

    /// Returns the received users, roles and permissions.
    #[must_use]
    pub fn auth(&self) -> &Arc<auth::Snapshot> {
        self.content.auth.snapshot()
    }
}

/// Checks a database on arrival, while the transfer can still be refused: its pages, their digest, and its rows. Returns the rows
/// for [`Machine::receive_with`].
///
/// # Errors
/// The first problem.
pub fn check_download(download: &backend::Download) -> Result<mvcc::Loader, OpenError> {
    let mut rows = mvcc::Loader::default();
    let (view, scan) = download.check(|view: &View, key, value: &[u8]| {
        mvcc::check_row(view, key, value)?;
        backend::RowSink::add(&mut rows, key, value);
        Ok::<(), OpenError>(())
    })?;
    check_small_buckets(&view)?;
    Ok(rows.with_scan(scan))
}

/// Reads all rows outside the `key` bucket that [`Machine::receive`] will read, and discards them.
///
/// # Errors
/// The first row that etcd could not have written.
pub fn check_small_buckets(view: &View) -> Result<(), OpenError> {
    Membership::load(view)?;
    Alarms::load(view)?;
    rows::auth::users(view)?;
    rows::auth::roles(view)?;
    Lessor::open(lease::Config::default(), view)?;
    Ok(())
}

/// The replaced state. Dropping it frees its index and unmaps its file, which takes long if they are large.
#[derive(Debug)]
#[must_use = "drop it when the new state is served"]
pub struct Replaced {
    keys: mvcc::Replaced,
    _database: Option<backend::Replaced>,
    _lessor: Lessor,
}

impl Replaced {
    /// Takes the compaction that the other member had not finished. Run it like that of [`crate::Effect::Compact`].
    pub fn take_compaction(&mut self) -> Option<mvcc::Compaction> {
        self.keys.compaction.take()
    }
}

/// The state that is read from rows and the raft snapshot, both at start and when a received state is installed.
#[derive(Debug)]
struct Content {
    auth: auth::Store,
    alarms: Alarms,
    membership: Membership,
    membership_index: u64,
    v2: Option<v2store::Store>,
}

impl Content {
    fn load(
        options: &Options,
        writer: &mut Writer,
        snapshot: &raftpb::Snapshot,
    ) -> Result<Self, OpenError> {
        let view = writer.view();
        check_storage_version(&view, options.version)?;
        let snapshot_index = snapshot.metadata.index;
        let document = snapshot.data.as_deref().unwrap_or_default();
        let mut v2 = None;
        let (membership, membership_index) = if !document.is_empty() {
            let store = document::load(document)?;
            if options.refuses_v2_content || !options.version.has_v2() {
                match document::check_no_v2_content(&store) {
                    Err(OpenError::V2Data { path, keys }) if options.skips_v2_check => {
                        tracing::warn!(
                            path,
                            keys,
                            "WARNING: --v2-deprecation=write-only-skip-check is enabled; v2 content detected, but validation \
                             check is being bypassed"
                        );
                    }
                    checked => checked?,
                }
            }
            (document::membership_of(v2.insert(store))?, snapshot_index)
        } else if snapshot_index > 0 {
            // etcd 3.8 writes no document: the members come from the rows, as of the consistent index.
            (Membership::load(&view)?, writer.consistent().index.max(snapshot_index))
        } else {
            // Without a snapshot, the log contains all conf changes.
            (Membership::default(), 0)
        };
        let membership = membership.with_stored_downgrade(&view)?;
        check_version(&membership, options.version)?;
        let v2 =
            options.version.has_v2().then(|| v2.unwrap_or_else(|| document::store_of(&membership)));
        let auth = auth::Store::open(writer)?;
        Ok(Self { auth, alarms: Alarms::load(&view)?, membership, membership_index, v2 })
    }
}

/// Attaches keys to their leases. A key may refer to a lease that no longer exists, which upstream tolerates too.
fn attach(lessor: &mut Lessor, attachments: &[(i64, Bytes)]) {
    for (lease, key) in attachments {
        let _ = lessor.attach(LeaseId(*lease), key);
    }
}

/// Refuses rows of a newer etcd. 3.5 has no storage version and does not check it.
fn check_storage_version(view: &View, own: Version) -> Result<(), OpenError> {
    let Some(found) = meta::storage_version(view)? else { return Ok(()) };
    let is_newer = Version::parse(&found).is_none_or(|version| version > own.of_cluster());
    if own.has_storage_version() && is_newer {
        Err(OpenError::StorageVersion { found, own })
    } else {
        Ok(())
    }
}

/// Refuses a cluster that is newer than this member and, in 3.5, one that is being downgraded to another version.
fn check_version(membership: &Membership, own: Version) -> Result<(), OpenError> {
    let Downgrade { enabled, target_version } = membership.downgrade();
    if Version::parse(target_version).is_some_and(|target| *enabled && target == own.of_cluster()) {
        return Ok(());
    }
    if *enabled && !own.lowers_cluster_version_first() {
        return Err(OpenError::Downgrade { target: target_version.clone(), own });
    }
    if let Some(cluster) = membership.version()
        && cluster > own.of_cluster()
    {
        return Err(OpenError::ClusterVersion { cluster, own });
    }
    Ok(())
}
