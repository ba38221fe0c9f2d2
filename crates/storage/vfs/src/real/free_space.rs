//! The free space that this process may fill. For root, that includes the blocks that ext4 keeps from other users.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::LazyLock;

/// The type that `statfs` reports for ext2, ext3 and ext4.
const EXT_MAGIC: i128 = 0xEF53;

/// ext4 keeps up to this many free blocks for its own metadata, even from root.
const EXT_METADATA_BLOCKS: u64 = 4096;

/// Whether this process is root for the file systems. The root of a rootless container is not.
static IS_ROOT: LazyLock<bool> = LazyLock::new(|| {
    let maps_root = |map: String| map.split_whitespace().take(2).eq(["0", "0"]);
    rustix::process::geteuid().is_root()
        && std::fs::read_to_string("/proc/self/uid_map").ok().is_none_or(maps_root)
});

/// See [`crate::Dir::free_bytes`].
pub(super) fn measure(dir: &OwnedFd) -> io::Result<Option<u64>> {
    let stat = match rustix::fs::fstatvfs(dir) {
        Err(error) if crate::is_unsupported(&error.into()) => return Ok(None),
        stat => stat?,
    };
    // Other file systems have unavailable blocks too, but root cannot use those.
    let root_blocks = stat.f_bfree.saturating_sub(EXT_METADATA_BLOCKS);
    let has_reserve = root_blocks > stat.f_bavail
        && *IS_ROOT
        && i128::from(rustix::fs::fstatfs(dir)?.f_type) == EXT_MAGIC;
    let blocks = if has_reserve { root_blocks } else { stat.f_bavail };
    // File systems without a size (ramfs, some FUSE ones) report no blocks at all.
    Ok((stat.f_blocks > 0).then(|| blocks.saturating_mul(stat.f_frsize)))
}
