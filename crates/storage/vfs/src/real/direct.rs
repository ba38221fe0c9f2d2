//! Reads that bypass the page cache (`O_DIRECT`). They see damage on the disk that a cached copy hides, and evict nothing.

use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;

use rustix::fs::{Mode, OFlags};

/// Alignment of offset, length and memory. Disks have sectors of at most this size.
pub(super) const BLOCK_BYTES: usize = 4096;

/// Opens the same file again, even if it was renamed or removed. Returns `None` if the file system has no direct I/O, or `/proc` is
/// not mounted. Closing the result does not release the locks of `file`, which belong to its open file description.
pub(super) fn reopen(file: &fs::File) -> Option<fs::File> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let flags = OFlags::RDONLY | OFlags::DIRECT | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty()).ok().map(fs::File::from)
}

/// Reads at any offset until `buf` is full or the file ends. Fails with `InvalidInput` if the file system needs larger blocks.
pub(super) fn read_at(file: &fs::File, buf: &mut [u8], offset: u64) -> io::Result<usize> {
    let start = offset - offset % BLOCK_BYTES as u64;
    let skipped = usize::try_from(offset - start).map_err(io::Error::other)?;
    let len = (skipped + buf.len()).next_multiple_of(BLOCK_BYTES);
    let mut memory = vec![0_u8; len + BLOCK_BYTES];
    let aligned = memory.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
    let blocks = &mut memory[aligned..aligned + len];
    let mut done = 0;
    // Only the end of the file gives a part of a block.
    while done < len && done % BLOCK_BYTES == 0 {
        match file.read_at(&mut blocks[done..], start + done as u64) {
            Ok(0) => break,
            Ok(count) => done += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    let count = done.saturating_sub(skipped).min(buf.len());
    buf[..count].copy_from_slice(&blocks[skipped..skipped + count]);
    Ok(count)
}

#[cfg(test)]
mod tests {
    use crate::OpenMode;
    use crate::real::RealDir;

    #[test]
    fn read_from_disk_returns_the_same_bytes_at_any_offset_of_a_removed_file() {
        let folder = tempfile::tempdir().unwrap();
        let dir = RealDir::open(folder.path()).unwrap();
        let file = dir.open("f", OpenMode::Create).unwrap();
        let content: Vec<u8> = (0..=250).cycle().take(10_000).collect();
        file.write_at(&content, 0).unwrap();
        dir.remove("f").unwrap();
        for offset in [0, 1, 4095, 4096, 9999, 10_000, 20_000] {
            for len in [0, 1, 4096, 5000, 20_000] {
                let mut buf = vec![0; len];
                let count = file.read_from_disk(&mut buf, offset as u64).unwrap();
                let expected = &content[offset.min(10_000)..(offset + len).min(10_000)];
                assert_eq!(&buf[..count], expected, "{len} bytes at {offset}");
            }
        }
    }
}
