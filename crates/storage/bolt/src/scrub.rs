//! Scrubbing: verifies the checksums of an open database against the disk, in short steps and in the order of the file.
//!
//! A step reads past the page cache, so it finds damage that a cached copy hides, and evicts nothing. It checks the nodes that are in use at
//! that moment, and keeps no state in use afterwards: a pass takes so long that the file could grow to its quota meanwhile. Pages that are
//! written behind the scrub, or beyond the end that the file had at its first step, are left to the next pass.

use std::ops::Range;

use crate::checksum::Checksum;
use crate::page::{Damage, Page, PageId, index};
use crate::snapshot::Snapshot;
use crate::{Db, Error, ReadTx};

/// The progress of one pass over a database.
#[derive(Debug, Default)]
pub struct Scrub {
    /// The pages that remain; `None` before the first step.
    remaining: Option<Range<u64>>,
}

/// The pages of a node, and its checksum.
type Node = (Range<u64>, Checksum);

impl Scrub {
    /// Checks about `bytes` more bytes of pages. Returns the number of bytes read, or `None` if the pass was complete already.
    ///
    /// # Errors
    /// [`Error::Corrupt`] for the first node that is damaged in two attempts. Other errors say nothing about the file.
    pub fn step(&mut self, db: &Db, bytes: u64) -> Result<Option<u64>, Error> {
        let (tx, nodes) = self.next_nodes(db, bytes);
        let (Some((first, _)), Some((last, _))) = (nodes.first(), nodes.last()) else {
            return Ok(None);
        };
        let (snapshot, pages) = (&*tx.snapshot, first.start..last.end);
        // After an error, each node is read alone: the cause may be a free page between them.
        let block = snapshot.read_from_disk(pages.clone()).unwrap_or_default();
        for node in &nodes {
            let offset = index(node.0.start - pages.start) * snapshot.page_size();
            if verify(snapshot, node, block.get(offset..).unwrap_or_default()).is_err() {
                let alone = snapshot.read_from_disk(node.0.clone());
                let verified = alone.and_then(|alone| verify(snapshot, node, &alone));
                verified.map_err(|damage| snapshot.corrupt(damage))?;
            }
        }
        Ok(Some((pages.end - pages.start) * snapshot.page_size() as u64))
    }

    /// Returns the current state, and its next nodes that begin within `bytes`.
    fn next_nodes(&mut self, db: &Db, bytes: u64) -> (ReadTx, Vec<Node>) {
        let in_use = db.in_use();
        let tx = db.read();
        let checksum = |page| tx.snapshot.view.checksums.get(PageId(page));
        let remaining = self.remaining.get_or_insert(0..tx.snapshot.meta.high_water.0);
        let mut nodes: Vec<Node> = Vec::new();
        while let Some(start) = in_use.next(remaining.start).filter(|page| *page < remaining.end)
            && nodes
                .first()
                .is_none_or(|(first, _)| (start - first.start) * u64::from(tx.page_size()) < bytes)
        {
            remaining.start = start + 1;
            while in_use.contains(remaining.start) && checksum(remaining.start).is_none() {
                remaining.start += 1;
            }
            nodes.extend(checksum(start).map(|checksum| (start..remaining.start, checksum)));
        }
        (tx, nodes)
    }
}

fn verify(snapshot: &Snapshot, (pages, checksum): &Node, bytes: &[u8]) -> Result<(), Damage> {
    let page = Page::parse(PageId(pages.start), bytes, snapshot.page_size())?;
    if checksum.again(&page) == *checksum { Ok(()) } else { Err(Damage::checksum(page.id)) }
}
