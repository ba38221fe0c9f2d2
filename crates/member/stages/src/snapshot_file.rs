//! The file of a raft snapshot.

use std::sync::Arc;

use proto::raftpb;
use vfs::Dir;

use crate::{Environment, Volumes};

/// Saves the file of a raft snapshot; it is durable on return. The log does not know of it yet. Returns false if the volume has no
/// space for it.
pub(crate) fn save(
    dir: &Arc<dyn Dir>,
    volumes: &Volumes,
    snapshot: &raftpb::Snapshot,
    env: &mut impl Environment,
) -> Result<bool, wal::Error> {
    let begin = env.now();
    let encoded = wal::snap::encode(snapshot);
    let at_disk = env.now();
    // A large file must not fill the volume in vain. If the free space is unknown, the attempt tells.
    let bytes = encoded.len() as u64;
    let is_saved = volumes.make_room(bytes)
        && match wal::snap::save_encoded(dir, snapshot, &encoded) {
            Err(error) if error.is_volume_full() => false,
            saved => saved.map(|_| true)?,
        };
    if !is_saved {
        env.snapshot_skipped(bytes);
        return Ok(false);
    }
    let end = env.now();
    env.snapshot_file_saved(at_disk.saturating_sub(begin), end.saturating_sub(at_disk));
    Ok(true)
}
