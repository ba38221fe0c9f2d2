//! State shared by the writer, the readers and the running job: the tree and the buffers that make up the current content.

use std::sync::Arc;

use locks::{RwLock, RwLockWriteGuard};
use vfs::Dir;

use crate::pending::PendingWrites;
use crate::{Cause, Error, Options, View};

/// Shared by the writer and all readers of one backend.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) dir: Arc<dyn Dir>,
    pub(crate) options: Options,
    /// Held only while a few pointers are copied. The only locks taken under it are those of a buffer's maps.
    pub(crate) state: RwLock<State>,
}

/// The current content: the rows of `tree`, changed by `committing`, then by `current`.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) db: bolt::Db,
    /// The last committed tree.
    pub(crate) tree: bolt::ReadTx,
    /// The kind of the damage that `tree` has recorded, if it has any.
    pub(crate) cause: Cause,
    /// See [`Reader::is_unconfirmed`].
    pub(crate) is_unconfirmed: bool,
    /// See [`Reader::generation`].
    pub(crate) generation: u64,
    /// The buffer that a running commit writes. It no longer changes.
    pub(crate) committing: Option<Arc<PendingWrites>>,
    /// The buffer that receives new writes.
    pub(crate) current: Arc<PendingWrites>,
    /// Set while a commit or a defragmentation runs, and for ever once a commit has failed or was dropped.
    pub(crate) is_busy: bool,
    /// Compared by identity. It stays the same as long as commits only append to the `key` bucket.
    pub(crate) row_history: Arc<()>,
    /// The first failure after which the backend must not be used.
    pub(crate) poison: Option<String>,
}

impl State {
    /// Bytes written that are not durable yet, see [`PendingWrites::bytes`].
    pub(crate) fn uncommitted_bytes(&self) -> u64 {
        self.current.bytes() + self.committing.as_ref().map_or(0, |committing| committing.bytes())
    }
}

impl Shared {
    pub(crate) fn new(dir: Arc<dyn Dir>, options: Options, db: bolt::Db) -> Self {
        let tree = db.read();
        let current = Arc::new(PendingWrites::default());
        let state = State {
            db,
            tree,
            cause: Cause::default(),
            is_unconfirmed: false,
            generation: 0,
            committing: None,
            current,
            is_busy: false,
            row_history: Arc::default(),
            poison: None,
        };
        Self { dir, options, state: RwLock::new(state) }
    }

    /// Locks the state exclusively. Requests only take the shared lock.
    pub(crate) fn lock(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write()
    }

    /// Records a fatal failure. The first one is kept.
    pub(crate) fn poison(&self, cause: &dyn std::fmt::Display) {
        self.lock().poison.get_or_insert_with(|| cause.to_string());
    }

    pub(crate) fn view(&self) -> View {
        let state = self.state.read();
        let committing = state.committing.clone();
        View::new(state.tree.clone(), committing, Arc::clone(&state.current))
    }

    pub(crate) fn check_health(&self) -> Result<(), Error> {
        match &self.state.read().poison {
            None => Ok(()),
            Some(cause) => Err(Error::Poisoned { cause: cause.clone() }),
        }
    }
}

/// Handle for reading. Cheap to clone, usable from any thread.
#[derive(Debug, Clone)]
pub struct Reader {
    pub(crate) shared: Arc<Shared>,
}

impl Reader {
    /// Returns a view of the content last published by the writer. Takes a lock for a few pointer copies.
    ///
    /// A view pins the pages of its tree, so the file grows while an old view is kept. Drop it when the request is answered.
    #[must_use]
    pub fn view(&self) -> View {
        self.shared.view()
    }

    /// Returns the directory of the database.
    #[must_use]
    pub fn dir(&self) -> Arc<dyn Dir> {
        Arc::clone(&self.shared.dir)
    }

    /// Size of the file, and of the pages that the last commit uses. A defragmentation shrinks the file to about the second, or less.
    ///
    /// Pages that the last commit has freed, or that are kept for older views, do not count as in use. In etcd they do until a later
    /// commit, which a full database does not get.
    #[must_use]
    pub fn size(&self) -> Size {
        let tree = &self.shared.state.read().tree;
        Size { total_bytes: tree.stats().size_bytes, in_use_bytes: live_bytes(tree) }
    }

    /// Fails once a commit, or the last step of a defragmentation, has failed. The member must then stop: applied
    /// entries are missing on disk, and the backend gives out no more jobs.
    pub fn check_health(&self) -> Result<(), Error> {
        self.shared.check_health()
    }

    /// Approximate size of the file once everything written so far is committed. New rows take free pages first.
    ///
    /// Compare this with the quota, not [`Reader::size`]: during a long commit or defragmentation, the buffers may hold
    /// far more than the file.
    #[must_use]
    pub fn size_when_committed(&self) -> u64 {
        let state = self.shared.state.read();
        let stats = state.tree.stats();
        stats.size_bytes.max(stats.size_in_use_bytes() + state.uncommitted_bytes())
    }

    /// Like [`Reader::size_when_committed`], without the free pages.
    #[must_use]
    pub fn used_when_committed(&self) -> u64 {
        let state = self.shared.state.read();
        state.tree.stats().size_in_use_bytes() + state.uncommitted_bytes()
    }
}

/// See [`Reader::size`].
pub(crate) fn live_bytes(tree: &bolt::ReadTx) -> u64 {
    let stats = tree.stats();
    stats.size_in_use_bytes().saturating_sub(stats.pending_pages * u64::from(stats.page_size))
}

/// Size of the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Size {
    /// Size including free pages: etcd's `dbSize`.
    pub total_bytes: u64,
    /// Size without free pages: etcd's `dbSizeInUse`.
    pub in_use_bytes: u64,
}
