//! Copies of a whole state: the stream for snapshots, and the compacting copy for defragmentation.

use crate::meta::Meta;
use crate::page::{Damage, PageId, TxId};
use crate::{BucketMut, Cursor, Db, Error, ReadTx, WriteTx};

/// A reader that returns a state as the bytes of a database file.
///
/// Pages 0 and 1 are metas of the same state, the second with the previous transaction number. The other pages
/// follow as they are in the file. The state stays in use until this is dropped.
#[derive(Debug)]
pub struct CopyStream {
    tx: ReadTx,
    metas: Vec<u8>,
    position: u64,
}

impl CopyStream {
    pub(crate) fn new(tx: ReadTx) -> Self {
        let meta = tx.snapshot.meta;
        let mut metas = meta.encode_page(0);
        // A stored free list keeps its page, so both metas may refer to it.
        let before = Meta { tx: TxId(meta.tx.0.saturating_sub(1)), ..meta };
        metas.extend_from_slice(&before.encode_page(1));
        Self { tx, metas, position: 0 }
    }

    /// Length of the whole stream.
    #[must_use]
    pub fn len_bytes(&self) -> u64 {
        self.tx.size_bytes()
    }

    /// Returns the number of bytes that are still to be read.
    #[must_use]
    pub fn remaining_bytes(&self) -> u64 {
        self.len_bytes() - self.position
    }

    /// Fills `buf`, as far as there are bytes left. Returns the number of bytes, which is 0 only at the end (or for
    /// an empty `buf`).
    ///
    /// Reads the file, not the memory map: free pages are part of the stream, and a commit may be writing to them.
    pub fn read(&mut self, buf: &mut [u8]) -> Result<usize, Error> {
        let mut filled = 0;
        if let Some(rest) = self.metas.get(crate::page::index(self.position)..) {
            filled = rest.len().min(buf.len());
            buf[..filled].copy_from_slice(&rest[..filled]);
        }
        let want = usize::try_from(self.remaining_bytes()).unwrap_or(usize::MAX).min(buf.len());
        if filled < want {
            let file = &self.tx.snapshot.file;
            let at = self.position + filled as u64;
            let read = file.io("read", file.file.read_at(&mut buf[filled..want], at))?;
            if read < want - filled {
                let page = PageId((at + read as u64) / u64::from(self.tx.page_size()));
                return Err(self
                    .tx
                    .snapshot
                    .corrupt(Damage::new(page, "file ends before its high water mark")));
            }
        }
        self.position += want as u64;
        Ok(want)
    }
}

/// Most keys in a batch of the compacting copy, as in etcd.
const BATCH_KEYS: usize = 10_000;
/// Most bytes in a batch: a value can have several megabytes.
const BATCH_BYTES: usize = 16 << 20;
/// Fill percentage of the copy. Its purpose is to be small, so pages are filled completely. etcd (`defragdb`) leaves a tenth
/// free, which is never used in a bucket that is only appended to; in other buckets a full page splits at the first insertion.
const COPY_FILL_PERCENT: f32 = 1.0;
/// Deepest nesting of buckets. Real files have two or three levels; a hostile file could have more.
const NESTING_MAX: usize = 64;

/// The names of the buckets that lead to a bucket. The root bucket has none.
type BucketPath = Vec<Vec<u8>>;

pub(crate) fn copy_missing_buckets(source: &ReadTx, target: &Db) -> Result<(), Error> {
    // An incomplete copy is thrown away, so only the end result has to be durable.
    target.without_syncs(|| copy_buckets(source, target, vec![Vec::new()]))
}

pub(crate) fn copy_appended(
    source: &ReadTx,
    name: &[u8],
    target: &Db,
    bytes: u64,
) -> Result<bool, Error> {
    let bucket = source.bucket(name)?.ok_or(Error::BucketNotFound)?;
    let last = match target.read().bucket(name)? {
        Some(copied) => copied.cursor().last()?.map(|(key, _)| key.to_vec()),
        None => None,
    };
    let mut cursor = bucket.cursor();
    let next = match &last {
        Some(last) if cursor.seek(last)?.is_some_and(|(key, _)| key == last) => cursor.next()?,
        // A damaged branch page has misled the search. Continuing there would leave out entries.
        Some(_) => {
            let what =
                "a search does not find the last copied key, so a page below this one is damaged";
            return Err(source.snapshot.corrupt(Damage::new(source.snapshot.meta.root, what)));
        }
        None => cursor.first()?,
    };
    let mut copier = Copier { source, cursor, next, nested: Vec::new() };
    let mut left = usize::try_from(bytes).unwrap_or(usize::MAX);
    target.without_syncs(|| {
        loop {
            let mut tx = target.write()?;
            if last.is_none() {
                tx.create_bucket_if_missing(name)?.set_sequence(bucket.sequence())?;
            }
            let copied = copier.copy_batch(&mut tx, &[name.to_vec()], left.min(BATCH_BYTES))?;
            tx.commit()?;
            left = left.saturating_sub(copied);
            if left == 0 || copier.next.is_none() {
                return copy_buckets(source, target, std::mem::take(&mut copier.nested));
            }
        }
    })?;
    Ok(copier.next.is_none())
}

/// Copies the content of the buckets in `todo`, which exist in the target already.
fn copy_buckets(source: &ReadTx, target: &Db, mut todo: Vec<BucketPath>) -> Result<(), Error> {
    while let Some(path) = todo.pop() {
        let mut bucket = source.snapshot.root_bucket();
        for name in &path {
            bucket = bucket.bucket(name)?.ok_or(Error::BucketNotFound)?;
        }
        let mut cursor = bucket.cursor();
        let next = cursor.first()?;
        let mut copier = Copier { source, cursor, next, nested: Vec::new() };
        while copier.next.is_some() {
            let mut tx = target.write()?;
            copier.copy_batch(&mut tx, &path, BATCH_BYTES)?;
            tx.commit()?;
        }
        todo.append(&mut copier.nested);
    }
    Ok(())
}

/// The position of a copy in one bucket.
struct Copier<'a> {
    source: &'a ReadTx,
    cursor: Cursor<'a>,
    /// The entry at the cursor, which is not copied yet.
    next: Option<crate::Entry<'a>>,
    /// Nested buckets that were created in the target, and whose content is still to be copied.
    nested: Vec<BucketPath>,
}

impl Copier<'_> {
    /// Copies entries until the batch is full, and returns their size. Skips buckets that the target has already.
    fn copy_batch(
        &mut self,
        tx: &mut WriteTx,
        path: &[Vec<u8>],
        bytes_max: usize,
    ) -> Result<usize, Error> {
        let snapshot = &self.source.snapshot;
        let mut target = open_path(tx, path)?;
        target.set_fill_percent(COPY_FILL_PERCENT);
        let mut batch: Vec<(&[u8], Option<&[u8]>)> = Vec::new();
        let mut batch_bytes = 0;
        while let Some((key, value)) = self.next {
            if !self.cursor.is_bucket() {
                batch.push((key, Some(value)));
            } else if target.bucket(key)?.is_none() {
                if path.len() >= NESTING_MAX {
                    let what = format!("buckets are nested more than {NESTING_MAX} deep");
                    return Err(snapshot.corrupt(Damage::new(snapshot.meta.root, what)));
                }
                let sequence = match self.cursor.raw()? {
                    Some((home, value)) => {
                        let opened = snapshot.root_bucket().open(home, value);
                        opened.map_err(|damage| snapshot.corrupt(damage))?.sequence
                    }
                    None => 0,
                };
                target.create_bucket(key)?.set_sequence(sequence)?;
                let mut nested = path.to_vec();
                nested.push(key.to_vec());
                self.nested.push(nested);
            }
            batch_bytes += key.len() + value.len();
            self.next = self.cursor.next()?;
            if batch.len() >= BATCH_KEYS || batch_bytes >= bytes_max {
                break;
            }
        }
        target.apply_sorted(batch)?;
        Ok(batch_bytes)
    }
}

fn open_path<'tx>(tx: &'tx mut WriteTx, path: &[Vec<u8>]) -> Result<BucketMut<'tx>, Error> {
    let mut bucket = tx.root();
    for name in path {
        bucket = bucket.into_bucket(name)?.ok_or(Error::BucketNotFound)?;
    }
    Ok(bucket)
}
