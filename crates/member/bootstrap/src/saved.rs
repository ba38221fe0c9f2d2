//! Reads a saved database: its pages, then their SHA-256 if `etcdctl snapshot save` wrote the file.

use std::io::{self, Read};
use std::sync::Arc;

use backend::schema::{Bucket, RowKey};
use backend::{Passed, RowPass, View};
use sha256::Sha256;
use vfs::{Dir, File, OpenMode};

use crate::RestoreError;
use crate::target::io_error;

/// Length of the SHA-256 after a saved database.
pub(crate) const HASH_BYTES: usize = 32;
/// The length of a database is a multiple of this, so the remainder tells whether a hash follows.
pub(crate) const PAGE_BYTES_MIN: u64 = 512;
/// Size of the pieces in which the database is copied. A multiple of [`PAGE_BYTES_MIN`], so the hash is whole in the last one.
const COPY_BYTES: u64 = 1 << 20;

/// Reads a file from its beginning.
#[derive(Debug)]
pub struct FileReader<'f> {
    file: &'f dyn File,
    offset: u64,
}

impl<'f> FileReader<'f> {
    /// Creates a reader at the beginning of the file.
    #[must_use]
    pub fn new(file: &'f dyn File) -> Self {
        Self { file, offset: 0 }
    }
}

impl Read for FileReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

/// Whether the data begins with bbolt's magic number, which follows the header of the first page.
///
/// # Errors
/// The data cannot be read.
pub fn has_bolt_magic(source: &mut dyn Read) -> io::Result<bool> {
    let mut head = Vec::new();
    source.take(20).read_to_end(&mut head)?;
    Ok(head.get(16..) == Some(&0xED0C_DAED_u32.to_le_bytes()[..]))
}

/// Compares a saved database with the hash at its end. A copy of a member's `db` file has none, and passes.
///
/// # Errors
/// [`RestoreError::HashMismatch`], [`RestoreError::CutOff`], or [`RestoreError::Source`] if the file cannot be read.
pub fn check_hash(file: &dyn File) -> Result<(), RestoreError> {
    check_hash_of_pieces(file, |_, _| ())
}

/// Checks the hash and the pages of a saved database in one pass, and passes its rows to `visit`. Returns the result of [`check_hash`],
/// and that of the pass.
///
/// # Errors
/// The file cannot be read.
pub fn check_saved(
    file: &dyn File,
    view: &View,
    visit: &mut dyn FnMut(RowKey, &[u8]),
) -> io::Result<(Result<(), RestoreError>, Passed)> {
    let mut pass = RowPass::new(view);
    match check_hash_of_pieces(file, |piece, offset| pass.follow(offset, piece, visit)) {
        Err(RestoreError::Source(error)) => Err(error),
        hash => Ok((hash, pass.finish(view, visit))),
    }
}

fn check_hash_of_pieces(
    file: &dyn File,
    mut take: impl FnMut(&[u8], u64),
) -> Result<(), RestoreError> {
    match file.len_bytes().map_err(RestoreError::Source)? % PAGE_BYTES_MIN {
        0 => Ok(()),
        bytes if bytes == HASH_BYTES as u64 => {
            read_database(&mut FileReader::new(file), true, |piece, offset| {
                take(piece, offset);
                Ok(())
            })
        }
        bytes => Err(RestoreError::CutOff { bytes }),
    }
}

/// Refuses a file that is not a bbolt database with the bucket for etcd's keys.
pub(crate) fn check_is_etcd(dir: &Arc<dyn Dir>, name: &str) -> Result<(), RestoreError> {
    let not_etcd = |why: &str| Err(RestoreError::NotEtcd { why: why.to_owned() });
    let file = dir.open(name, OpenMode::Read).map_err(RestoreError::Source)?;
    if file.len_bytes().map_err(RestoreError::Source)? == 0 {
        return not_etcd("it is empty");
    }
    let has_magic = has_bolt_magic(&mut FileReader::new(&*file)).map_err(RestoreError::Source)?;
    let view = match backend::open_view(dir, name) {
        Err(_) if !has_magic => return not_etcd("it does not begin like a bbolt file"),
        view => view?,
    };
    match view.scan(Bucket::Key, &[], None).map(drop) {
        Err(backend::Error::BucketMissing { .. }) => not_etcd("it has no bucket \"key\""),
        scanned => Ok(scanned?),
    }
}

/// Opens the saved database [`backend::DB_FILE`] in `dir` for writing, without syncs. Cuts off the hash at its end, unchecked.
///
/// # Errors
/// The file is not a database of etcd, or cannot be read or written.
pub fn open_saved(dir: &Arc<dyn Dir>) -> Result<backend::Writer, RestoreError> {
    let failed = |step| io_error(step, dir, backend::DB_FILE);
    let file = dir.open(backend::DB_FILE, OpenMode::ReadWrite).map_err(failed("open"))?;
    let len_bytes = file.len_bytes().map_err(failed("read"))?;
    if len_bytes % PAGE_BYTES_MIN == HASH_BYTES as u64 {
        file.set_len(len_bytes - HASH_BYTES as u64).map_err(failed("truncate"))?;
    }
    check_is_etcd(dir, backend::DB_FILE)?;
    let options =
        backend::Options { initial_map_bytes: 0, sync: false, ..backend::Options::default() };
    Ok(backend::open(dir, &options)?.0)
}

/// Copies the database, and compares it with the hash that follows it.
pub(crate) fn copy_database(
    source: &mut dyn Read,
    snap: &Arc<dyn Dir>,
    checks_hash: bool,
) -> Result<(), RestoreError> {
    let write_error = || io_error("write", snap, backend::DB_FILE);
    let copy = snap.open(backend::DB_FILE, OpenMode::Truncate).map_err(write_error())?;
    read_database(source, checks_hash, |piece, offset| {
        copy.write_at(piece, offset).map_err(write_error())
    })?;
    copy.sync_all().map_err(write_error())
}

/// Reads the database in pieces, which `take` gets with their offsets, and compares it with the hash that follows it.
pub(crate) fn read_database(
    source: &mut dyn Read,
    checks_hash: bool,
    mut take: impl FnMut(&[u8], u64) -> Result<(), RestoreError>,
) -> Result<(), RestoreError> {
    let mut sha = Sha256::new();
    let mut piece = Vec::new();
    let mut offset = 0;
    let expected = loop {
        piece.clear();
        (&mut *source).take(COPY_BYTES).read_to_end(&mut piece).map_err(RestoreError::Source)?;
        let count = piece.len() as u64;
        let (pages, hash) = match piece.split_last_chunk::<HASH_BYTES>() {
            Some((pages, hash)) if count % PAGE_BYTES_MIN == HASH_BYTES as u64 => {
                (pages, Some(*hash))
            }
            Some(_) | None => (piece.as_slice(), None),
        };
        if !pages.is_empty() {
            if checks_hash {
                sha.update(pages);
            }
            take(pages, offset)?;
        }
        if count < COPY_BYTES {
            break hash;
        }
        offset += count;
    };
    if !checks_hash {
        return Ok(());
    }
    let expected = expected.ok_or(RestoreError::HashMissing)?;
    let found: [u8; HASH_BYTES] = sha.finalize();
    if found == expected { Ok(()) } else { Err(RestoreError::HashMismatch { expected, found }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_is_found_at_any_distance_from_the_end_of_a_piece() {
        for len in [512, COPY_BYTES - 512, COPY_BYTES, COPY_BYTES + 512] {
            let pages = vec![7; usize::try_from(len).unwrap()];
            let saved = [pages.as_slice(), &Sha256::digest(&pages)].concat();
            let mut copy = Vec::new();
            read_database(&mut saved.as_slice(), true, |piece, offset| {
                assert_eq!(offset, copy.len() as u64);
                copy.extend_from_slice(piece);
                Ok(())
            })
            .unwrap();
            assert!(copy == pages, "{len}");
        }
    }
}
