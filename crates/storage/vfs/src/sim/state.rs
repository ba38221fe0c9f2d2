//! The state of a simulated disk: written and durable versions of its files and directories. Only an [`Op`] changes it.
//!
//! The live disk and a replayed journal both use [`State::apply`], so a replay gives the same result.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::sync::Arc;

use rustix::io::Errno;

use super::content::Content;
use super::{DirOrder, Model};

/// Identity of a file or directory on a simulated disk, independent of its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeId(pub(super) u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

pub(super) const ROOT: NodeId = NodeId(0);

/// An operation on the disk.
#[derive(Debug, Clone)]
pub enum Op {
    /// Creates an empty file.
    Create {
        /// Directory of the new name.
        dir: NodeId,
        /// The name.
        name: String,
        /// The new file.
        file: NodeId,
    },
    /// Creates an empty directory.
    MakeDir {
        /// Directory of the new name.
        dir: NodeId,
        /// The name.
        name: String,
        /// The new directory.
        made: NodeId,
    },
    /// Renames a file or directory within a directory.
    Rename {
        /// The directory.
        dir: NodeId,
        /// Old name.
        from: String,
        /// New name; a file of that name is replaced.
        to: String,
    },
    /// Removes a name.
    Remove {
        /// The directory.
        dir: NodeId,
        /// The name.
        name: String,
    },
    /// Syncs a directory (`fsync`).
    SyncDir {
        /// The directory.
        dir: NodeId,
    },
    /// Writes to a file.
    Write {
        /// The file.
        file: NodeId,
        /// Offset of the write.
        offset: u64,
        /// The written bytes.
        data: Arc<[u8]>,
    },
    /// Truncates a file, or extends it with zeros.
    SetLen {
        /// The file.
        file: NodeId,
        /// New length.
        len_bytes: u64,
    },
    /// Reserves space, and extends a shorter file.
    Allocate {
        /// The file.
        file: NodeId,
        /// Length up to which space is reserved.
        len_bytes: u64,
    },
    /// Syncs a file's content (`fdatasync`).
    SyncData {
        /// The file.
        file: NodeId,
    },
    /// Syncs a file's content and metadata (`fsync`).
    SyncAll {
        /// The file.
        file: NodeId,
    },
    /// A failed sync: changes that were not durable stay readable, but never become durable.
    SyncFailed {
        /// The file.
        file: NodeId,
    },
    /// A number that the workload added to record its progress (see [`super::SimDisk::mark`]).
    Mark(u64),
}

/// A change to a file that is not durable yet.
#[derive(Clone)]
pub(super) enum FileChange {
    Write { offset: u64, data: Arc<[u8]> },
    Len { len_bytes: u64 },
}

#[derive(Clone, Default)]
pub(super) struct FileNode {
    /// The content that reads return.
    pub(super) written: Content,
    /// The content that survives a crash.
    pub(super) durable: Content,
    /// `written` as it was before the first pending change.
    pub(super) base: Content,
    /// Changes since the last sync, in order.
    pub(super) pending: Vec<FileChange>,
    /// A failed sync dropped changes, so `base` and `durable` now differ permanently.
    pub(super) has_lost: bool,
    /// Bytes that count against the disk's capacity: up to the end of the furthest write or reservation.
    pub(super) reserved_bytes: u64,
}

impl FileNode {
    pub(super) fn settled(content: Content, reserved_bytes: u64) -> FileNode {
        FileNode {
            written: content.clone(),
            durable: content.clone(),
            base: content,
            pending: Vec::new(),
            has_lost: false,
            reserved_bytes,
        }
    }

    fn set_len(&mut self, len_bytes: u64) {
        if len_bytes != self.written.len_bytes() {
            self.pending.push(FileChange::Len { len_bytes });
            self.written.set_len(len_bytes);
        }
    }

    fn write(&mut self, offset: u64, data: &Arc<[u8]>) {
        let end = offset + data.len() as u64;
        if end > self.written.len_bytes() {
            self.set_len(end);
        }
        self.pending.push(FileChange::Write { offset, data: data.clone() });
        self.written.write(data, offset);
        self.reserved_bytes = self.reserved_bytes.max(end);
    }

    /// Returns what the disk has once the dirty pages are written. Pages that a failed sync has marked clean stay lost.
    pub(super) fn written_back(&self) -> Content {
        if !self.has_lost {
            return self.written.clone();
        }
        // A failed sync loses pages, but the file's length is written with the next sync.
        let mut file = self.clone();
        file.durable.set_len(self.base.len_bytes());
        let plan = super::crash::FilePlan::new(&file);
        let picks: Vec<u32> = plan.options().map(|options| options - 1).collect();
        plan.content(&file, &picks)
    }

    fn sync(&mut self) {
        self.durable = self.written_back();
        self.base = self.written.clone();
        self.pending.clear();
    }

    fn sync_failed(&mut self) {
        self.has_lost |= !self.pending.is_empty();
        self.base = self.written.clone();
        self.pending.clear();
    }
}

/// A change to a directory that is not durable yet. Each change is self-contained, so that any subset can be applied.
#[derive(Debug, Clone)]
pub(super) enum DirChange {
    Link { name: String, node: NodeId },
    Unlink { name: String, node: NodeId },
    Rename { from: String, to: String, node: NodeId },
}

impl DirChange {
    pub(super) fn node(&self) -> NodeId {
        match self {
            DirChange::Link { node, .. }
            | DirChange::Unlink { node, .. }
            | DirChange::Rename { node, .. } => *node,
        }
    }

    pub(super) fn apply(&self, names: &mut BTreeMap<String, NodeId>) {
        match self {
            DirChange::Link { name, node } => {
                names.insert(name.clone(), *node);
            }
            DirChange::Unlink { name, node } => unlink(names, name, *node),
            DirChange::Rename { from, to, node } => {
                unlink(names, from, *node);
                names.insert(to.clone(), *node);
            }
        }
    }
}

/// Removes the name if it still refers to this node. If some earlier changes were lost, it may refer to another one.
fn unlink(names: &mut BTreeMap<String, NodeId>, name: &str, node: NodeId) {
    if names.get(name) == Some(&node) {
        names.remove(name);
    }
}

#[derive(Clone, Default)]
pub(super) struct DirNode {
    pub(super) written: BTreeMap<String, NodeId>,
    pub(super) durable: BTreeMap<String, NodeId>,
    pub(super) pending: Vec<DirChange>,
}

impl DirNode {
    fn change(&mut self, change: DirChange) {
        change.apply(&mut self.written);
        self.pending.push(change);
    }

    fn sync(&mut self) {
        self.durable = self.written.clone();
        self.pending.clear();
    }

    /// Makes a file's name durable when the file is synced. In a journalling file system, all earlier changes in
    /// the directory become durable too.
    fn sync_names_of(&mut self, node: NodeId, order: DirOrder) {
        let Some(last) = self.pending.iter().rposition(|change| change.node() == node) else {
            return;
        };
        match order {
            DirOrder::Journal => {
                for change in self.pending.drain(..=last) {
                    change.apply(&mut self.durable);
                }
            }
            DirOrder::Any => {
                let durable = &mut self.durable;
                self.pending.retain(|change| {
                    let is_its = change.node() == node;
                    if is_its {
                        change.apply(durable);
                    }
                    !is_its
                });
            }
        }
    }
}

#[derive(Clone)]
pub(super) enum Node {
    File(FileNode),
    Dir(DirNode),
}

/// All files and directories of a disk.
#[derive(Clone)]
pub(super) struct State {
    pub(super) nodes: BTreeMap<NodeId, Node>,
    next_node: u64,
    pub(super) model: Model,
}

impl State {
    pub(super) fn new(model: Model) -> State {
        State {
            nodes: BTreeMap::from([(ROOT, Node::Dir(DirNode::default()))]),
            next_node: 1,
            model,
        }
    }

    /// Returns a state in which everything is durable.
    pub(super) fn settled(nodes: BTreeMap<NodeId, Node>, next_node: u64, model: Model) -> State {
        State { nodes, next_node, model }
    }

    /// Returns the identity for the next `Create` or `MakeDir`.
    pub(super) fn next_node(&self) -> NodeId {
        NodeId(self.next_node)
    }

    pub(super) fn dir(&self, dir: NodeId) -> io::Result<&DirNode> {
        match self.nodes.get(&dir) {
            Some(Node::Dir(node)) => Ok(node),
            Some(Node::File(_)) => Err(Errno::NOTDIR.into()),
            None => Err(Errno::NOENT.into()),
        }
    }

    fn dir_mut(&mut self, dir: NodeId) -> io::Result<&mut DirNode> {
        match self.nodes.get_mut(&dir) {
            Some(Node::Dir(node)) => Ok(node),
            Some(Node::File(_)) => Err(Errno::NOTDIR.into()),
            None => Err(Errno::NOENT.into()),
        }
    }

    pub(super) fn file(&self, file: NodeId) -> io::Result<&FileNode> {
        match self.nodes.get(&file) {
            Some(Node::File(node)) => Ok(node),
            Some(Node::Dir(_)) => Err(Errno::ISDIR.into()),
            None => Err(Errno::NOENT.into()),
        }
    }

    pub(super) fn file_mut(&mut self, file: NodeId) -> io::Result<&mut FileNode> {
        match self.nodes.get_mut(&file) {
            Some(Node::File(node)) => Ok(node),
            Some(Node::Dir(_)) => Err(Errno::ISDIR.into()),
            None => Err(Errno::NOENT.into()),
        }
    }

    pub(super) fn lookup(&self, dir: NodeId, name: &str) -> io::Result<NodeId> {
        self.dir(dir)?.written.get(name).copied().ok_or_else(|| Errno::NOENT.into())
    }

    /// Executes an operation. Returns the error that the system call would return; in that case nothing has changed.
    pub(super) fn apply(&mut self, op: &Op) -> io::Result<()> {
        match op {
            Op::Create { dir, name, file } => {
                self.link(*dir, name, *file, Node::File(FileNode::default()))
            }
            Op::MakeDir { dir, name, made } => {
                self.link(*dir, name, *made, Node::Dir(DirNode::default()))
            }
            Op::Rename { dir, from, to } => self.rename(*dir, from, to),
            Op::Remove { dir, name } => {
                let node = self.lookup(*dir, name)?;
                if let Some(Node::Dir(gone)) = self.nodes.get(&node)
                    && !gone.written.is_empty()
                {
                    return Err(Errno::NOTEMPTY.into());
                }
                self.dir_mut(*dir)?.change(DirChange::Unlink { name: name.clone(), node });
                Ok(())
            }
            Op::SyncDir { dir } => {
                self.dir_mut(*dir)?.sync();
                Ok(())
            }
            Op::Write { file, offset, data } => {
                self.file_mut(*file)?.write(*offset, data);
                Ok(())
            }
            Op::SetLen { file, len_bytes } => {
                let node = self.file_mut(*file)?;
                node.set_len(*len_bytes);
                node.reserved_bytes = node.reserved_bytes.min(*len_bytes);
                Ok(())
            }
            Op::Allocate { file, len_bytes } => {
                let node = self.file_mut(*file)?;
                node.set_len((*len_bytes).max(node.written.len_bytes()));
                node.reserved_bytes = node.reserved_bytes.max(*len_bytes);
                Ok(())
            }
            Op::SyncData { file } | Op::SyncAll { file } => {
                self.file_mut(*file)?.sync();
                if self.model.names_follow_file_sync {
                    let order = self.model.dir_order;
                    for node in self.nodes.values_mut() {
                        if let Node::Dir(dir) = node {
                            dir.sync_names_of(*file, order);
                        }
                    }
                }
                Ok(())
            }
            Op::SyncFailed { file } => {
                self.file_mut(*file)?.sync_failed();
                Ok(())
            }
            Op::Mark(_) => Ok(()),
        }
    }

    fn link(&mut self, dir: NodeId, name: &str, made: NodeId, node: Node) -> io::Result<()> {
        let parent = self.dir_mut(dir)?;
        if parent.written.contains_key(name) {
            return Err(Errno::EXIST.into());
        }
        parent.change(DirChange::Link { name: name.to_owned(), node: made });
        self.nodes.insert(made, node);
        self.next_node = self.next_node.max(made.0 + 1);
        Ok(())
    }

    fn rename(&mut self, dir: NodeId, from: &str, to: &str) -> io::Result<()> {
        let node = self.lookup(dir, from)?;
        if from == to {
            return Ok(());
        }
        if let Ok(target) = self.lookup(dir, to) {
            let from_is_dir = matches!(self.nodes.get(&node), Some(Node::Dir(_)));
            match self.nodes.get(&target) {
                Some(Node::Dir(_)) if !from_is_dir => return Err(Errno::ISDIR.into()),
                Some(Node::Dir(target)) if !target.written.is_empty() => {
                    return Err(Errno::NOTEMPTY.into());
                }
                Some(Node::File(_)) if from_is_dir => return Err(Errno::NOTDIR.into()),
                Some(Node::Dir(_) | Node::File(_)) | None => {}
            }
        }
        self.dir_mut(dir)?.change(DirChange::Rename {
            from: from.to_owned(),
            to: to.to_owned(),
            node,
        });
        Ok(())
    }

    /// Removes files and directories that no name, durable name, pending change or open handle refers to.
    pub(super) fn remove_unreferenced(&mut self, open: impl Iterator<Item = NodeId>) {
        let mut live = BTreeSet::new();
        let mut queue: Vec<NodeId> = open.collect();
        queue.push(ROOT);
        while let Some(id) = queue.pop() {
            if live.insert(id)
                && let Some(Node::Dir(dir)) = self.nodes.get(&id)
            {
                queue.extend(dir.written.values().chain(dir.durable.values()));
                queue.extend(dir.pending.iter().map(DirChange::node));
            }
        }
        self.nodes.retain(|id, _| live.contains(id));
    }

    /// Returns the number of bytes that files with a name take.
    pub(super) fn used_bytes(&self) -> u64 {
        let mut used = 0;
        let mut queue = vec![ROOT];
        while let Some(id) = queue.pop() {
            match self.nodes.get(&id) {
                Some(Node::Dir(dir)) => queue.extend(dir.written.values()),
                Some(Node::File(file)) => used += file.reserved_bytes,
                None => {}
            }
        }
        used
    }
}
