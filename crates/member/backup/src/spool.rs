//! A queue on the member's disk, for the chunks of a backup that a slow store has not taken yet.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use twox_hash::XxHash3_64;
use vfs::{Dir, File, OpenMode};

/// Its file has no name, so dropping it frees all its disk space at once.
#[derive(Debug)]
pub struct Spool {
    file: Arc<dyn File>,
    len_bytes: u64,
    /// The offset, length and checksum of each chunk.
    chunks: VecDeque<(u64, usize, u64)>,
}

impl Spool {
    /// Creates it in the database's directory.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn create(dir: &dyn Dir) -> io::Result<Self> {
        // Both retcd and etcd remove files with this prefix when they start.
        let name = "db.tmp.backup";
        let file = dir.open(name, OpenMode::Truncate)?;
        dir.remove(name)?;
        Ok(Self { file, len_bytes: 0, chunks: VecDeque::new() })
    }

    /// Appends and syncs a chunk.
    ///
    /// # Errors
    /// The disk is full or fails.
    pub fn push(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.file.write_at(chunk, self.len_bytes)?;
        self.chunks.push_back((self.len_bytes, chunk.len(), XxHash3_64::oneshot(chunk)));
        self.len_bytes += chunk.len() as u64;
        self.file.sync_data()
    }

    /// Takes the oldest chunk.
    ///
    /// # Errors
    /// The disk fails, or returns other bytes.
    pub fn pop(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some((offset, len, checksum)) = self.chunks.pop_front() else { return Ok(None) };
        let mut chunk = vec![0; len];
        self.file.read_at(&mut chunk, offset)?;
        if XxHash3_64::oneshot(&chunk) != checksum {
            return Err(io::Error::other("checksum mismatch"));
        }
        Ok(Some(chunk))
    }

    /// Frees a part of its disk space; see [`File::shrink_deleted`]. Returns true if nothing is left to do.
    ///
    /// # Errors
    /// The file cannot be truncated.
    pub fn shrink(&self, bytes: u64) -> io::Result<bool> {
        self.file.shrink_deleted(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_come_back_in_order_or_as_an_error() {
        let dir = vfs::sim::SimDisk::new().dir();
        let mut spool = Spool::create(&*dir).unwrap();
        assert_eq!(dir.list().unwrap(), []);
        for chunk in [b"one", b"two"] {
            spool.push(chunk).unwrap();
        }
        spool.file.write_at(b"x", 4).unwrap();
        assert_eq!(spool.pop().unwrap().unwrap(), b"one");
        assert!(spool.pop().is_err());
    }
}
