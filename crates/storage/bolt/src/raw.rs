//! Single pages of a file, as they are, for tools that examine or repair it.
//!
//! [`crate::Db`] refuses damaged files. Here, only those numbers are checked that decide what is read: the page size and the lengths of
//! pages and elements. Errors are texts for the user of the tool, in the words of `bbolt`.
//!
//! Upstream: `internal/guts_cli`, `internal/surgeon` and `internal/common` of bbolt (1.5.1).

use std::fmt;
use std::io;
use std::sync::Arc;

use vfs::File;

use crate::freelist;
use crate::meta::{MAGIC, META_BYTES, NO_FREELIST, VERSION, fnv1a, is_page_size};
use crate::page::{
    BucketHeader, Damage, ELEMENT_BYTES, FLAG_BRANCH, FLAG_FREELIST, FLAG_LEAF, FLAG_META, Header,
    Kind, PAGE_HEADER_BYTES, Page, PageId, index, u32_at, u64_at,
};

/// A file whose pages are read one by one.
#[derive(Debug, Clone)]
pub struct PageFile {
    file: Arc<dyn File>,
    page_size: u64,
    high_water: u64,
}

impl PageFile {
    /// Reads the page size from the first meta page.
    pub fn new(file: Arc<dyn File>) -> Result<Self, String> {
        let meta = read_meta(&*file, 0)?;
        if meta.magic != MAGIC {
            return Err("the Meta Page has wrong (unexpected) magic".to_owned());
        }
        if !is_page_size(meta.page_size) {
            return Err(format!("the Meta Page has the page size {}", meta.page_size));
        }
        let page_size = u64::from(meta.page_size);
        let file_bytes = file.len_bytes().map_err(|error| error.to_string())?;
        // One page more, so that a caller who reads all pages notices that some are missing.
        let high_water = meta.high_water.min(file_bytes / page_size + 1);
        Ok(Self { file, page_size, high_water })
    }

    /// Size of a page.
    #[must_use]
    pub fn page_size(&self) -> u64 {
        self.page_size
    }

    /// The number of pages that have ever been in use, from the first meta page. At most one more than the file has.
    #[must_use]
    pub fn high_water(&self) -> u64 {
        self.high_water
    }

    /// Reads the bytes of one page, without its overflow pages.
    pub fn read_block(&self, id: u64) -> Result<Vec<u8>, String> {
        self.read_bytes(id, 1)
    }

    /// Reads a page with its overflow pages.
    pub fn read(&self, id: u64) -> Result<RawPage, String> {
        let first = self.read_bytes(id, 1)?;
        let page = RawPage { bytes: first };
        let Header { id: found, overflow, .. } = page.header();
        if found.0 != id {
            return Err(format!(
                "error: invalid value due to unexpected Page id: {} != {id}",
                found.0
            ));
        }
        if overflow == 0 {
            return Ok(page);
        }
        // Besides the page itself, there are two meta pages.
        if u64::from(overflow) + 3 >= self.high_water {
            return Err(format!(
                "error: invalid value, Page claims to have {overflow} overflow pages (>=hwm={}). Interrupting to avoid risky OOM",
                self.high_water
            ));
        }
        Ok(RawPage { bytes: self.read_bytes(id, u64::from(overflow) + 1)? })
    }

    /// Writes a page to the place of its number.
    pub fn write(&self, page: &RawPage) -> Result<(), String> {
        let at = page.id().checked_mul(self.page_size).ok_or("EOF")?;
        self.file.write_at(&page.bytes, at).map_err(|error| error.to_string())
    }

    fn read_bytes(&self, id: u64, pages: u64) -> Result<Vec<u8>, String> {
        let io = |error: io::Error| error.to_string();
        let at = id.checked_mul(self.page_size).ok_or("EOF")?;
        let len_bytes = pages * self.page_size;
        // Allocates only what the file has.
        if at.saturating_add(len_bytes) > self.file.len_bytes().map_err(io)? {
            return Err("EOF".to_owned());
        }
        let mut bytes = vec![0; index(len_bytes)];
        match self.file.read_at(&mut bytes, at).map_err(io)? {
            count if count == bytes.len() => Ok(bytes),
            _ => Err("EOF".to_owned()),
        }
    }
}

/// The type of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PageType {
    /// A page that refers to others.
    Branch,
    /// A page with keys and values.
    Leaf,
    /// A root of the file. There are two.
    Meta,
    /// The stored list of free pages.
    Freelist,
    /// Flags that no version of bbolt writes.
    Unknown(u16),
}

impl PageType {
    pub(crate) fn of(flags: u16) -> Self {
        match flags {
            FLAG_BRANCH => Self::Branch,
            FLAG_LEAF => Self::Leaf,
            FLAG_META => Self::Meta,
            FLAG_FREELIST => Self::Freelist,
            flags => Self::Unknown(flags),
        }
    }
}

impl fmt::Display for PageType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Branch => f.pad("branch"),
            Self::Leaf => f.pad("leaf"),
            Self::Meta => f.pad("meta"),
            Self::Freelist => f.pad("freelist"),
            Self::Unknown(flags) => f.pad(&format!("unknown<{flags:02x}>")),
        }
    }
}

/// A page with its overflow pages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawPage {
    /// At least one page.
    bytes: Vec<u8>,
}

/// The content of an element of a leaf page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RawValue<'a> {
    /// A plain value.
    Plain(&'a [u8]),
    /// A nested bucket.
    Bucket {
        /// Root page, or 0 for an inline bucket.
        root: u64,
        /// The bucket's sequence number.
        sequence: u64,
    },
}

impl RawPage {
    fn header(&self) -> Header {
        Header::parse(&self.bytes).expect("a page has at least 512 bytes")
    }

    fn set_header(&mut self, header: Header) {
        self.bytes[..PAGE_HEADER_BYTES].copy_from_slice(&header.encode());
    }

    fn tree_page(&self) -> Result<Page<'_>, String> {
        Page::with_header(self.header(), &self.bytes).map_err(in_words)
    }

    /// The number that the page says it has.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.header().id.0
    }

    /// Changes the number of the page.
    pub fn set_id(&mut self, id: u64) {
        self.set_header(Header { id: PageId(id), ..self.header() });
    }

    /// Type of the page.
    #[must_use]
    pub fn page_type(&self) -> PageType {
        PageType::of(self.header().flags)
    }

    /// Number of elements.
    #[must_use]
    pub fn count(&self) -> usize {
        usize::from(self.header().count)
    }

    /// Number of pages after the first one.
    #[must_use]
    pub fn overflow(&self) -> u32 {
        self.header().overflow
    }

    /// Size with overflow pages.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// An element of a leaf page.
    pub fn leaf(&self, index: usize) -> Result<(&[u8], RawValue<'_>), String> {
        let page = self.tree_page()?;
        let element = page.leaf(index).map_err(in_words)?;
        let value = if element.is_bucket {
            let (header, _) = BucketHeader::parse(page.id, element.value).map_err(in_words)?;
            RawValue::Bucket { root: header.root.map_or(0, |id| id.0), sequence: header.sequence }
        } else {
            RawValue::Plain(element.value)
        };
        Ok((element.key, value))
    }

    /// The value of a leaf element as it is stored, also that of a bucket.
    pub fn leaf_bytes(&self, index: usize) -> Result<&[u8], String> {
        Ok(self.tree_page()?.leaf(index).map_err(in_words)?.value)
    }

    /// An element of a branch page: its key and child page.
    pub fn branch(&self, index: usize) -> Result<(&[u8], u64), String> {
        let page = self.tree_page()?;
        Ok((page.key(index).map_err(in_words)?, page.child(index).map_err(in_words)?.0))
    }

    /// The pages in a stored free list.
    pub fn free_pages(&self) -> Result<Vec<u64>, String> {
        freelist::entries(&self.bytes)
            .ok_or_else(|| "free list reaches outside its pages".to_owned())
    }

    /// The content of a meta page.
    #[must_use]
    pub fn meta(&self) -> RawMeta {
        RawMeta::parse(&self.bytes)
    }

    /// Replaces the content of a meta page.
    pub fn set_meta(&mut self, meta: &RawMeta) {
        self.bytes[PAGE_HEADER_BYTES..PAGE_HEADER_BYTES + META_BYTES]
            .copy_from_slice(&meta.encode());
    }

    /// Removes the elements from `start` to before `end` (`None`: to the last one) of a tree page. Frees overflow pages that are no
    /// longer needed. Returns whether pages may have become unreachable, which a stored free list does not have.
    pub fn clear_elements(
        &mut self,
        start: i64,
        end: Option<i64>,
        page_size: u64,
    ) -> Result<bool, String> {
        let header = self.header();
        if !matches!(self.page_type(), PageType::Branch | PageType::Leaf) {
            return Err(format!("can't clear elements in {:?} page", self.page_type().to_string()));
        }
        let count = i64::from(header.count);
        if count == 0 {
            return Ok(false);
        }
        if !(0..count).contains(&start) {
            return Err(format!("the start index ({start}) is out of range [0, {count})"));
        }
        let end = match end {
            Some(end) if !(0..=count).contains(&end) => {
                return Err(format!("the end index ({end}) is out of range [0, {count}]"));
            }
            Some(end) if start > end => {
                return Err(format!(
                    "the start index ({start}) is bigger than the end index ({end})"
                ));
            }
            Some(end) if start == end => {
                return Err(format!(
                    "invalid: the start index ({start}) is equal to the end index ({end})"
                ));
            }
            Some(end) => end,
            None => count,
        };
        let page = self.tree_page()?;
        let mut elements = Vec::new();
        let mut data = Vec::new();
        let kept: Vec<usize> =
            (0..page.count).filter(|&i| !(start..end).contains(&(i as i64))).collect();
        for (place, &i) in kept.iter().enumerate() {
            // The distance from the element to its key.
            let pos = (kept.len() - place) * ELEMENT_BYTES + data.len();
            let pos = u32::try_from(pos).map_err(|_| "page too large".to_owned())?;
            let at = PAGE_HEADER_BYTES + i * ELEMENT_BYTES;
            let mut element = self.bytes[at..at + ELEMENT_BYTES].to_vec();
            let pos_at = match page.kind {
                Kind::Branch => 0,
                Kind::Leaf => 4,
            };
            element[pos_at..pos_at + 4].copy_from_slice(&pos.to_le_bytes());
            elements.extend_from_slice(&element);
            data.extend_from_slice(page.key(i).map_err(in_words)?);
            if page.kind == Kind::Leaf {
                data.extend_from_slice(page.leaf(i).map_err(in_words)?.value);
            }
            if data.len() > self.bytes.len() {
                return Err("elements overlap".to_owned());
            }
        }
        let used = (PAGE_HEADER_BYTES + elements.len() + data.len()) as u64;
        let overflow =
            u32::try_from(used.div_ceil(page_size) - 1).map_err(|error| error.to_string())?;
        let is_branch = page.kind == Kind::Branch;
        let new_count = u16::try_from(kept.len()).map_err(|error| error.to_string())?;
        let mut bytes = Header { count: new_count, overflow, ..header }.encode().to_vec();
        bytes.extend_from_slice(&elements);
        bytes.extend_from_slice(&data);
        bytes.resize(index((u64::from(overflow) + 1) * page_size), 0);
        self.bytes = bytes;
        Ok(overflow != header.overflow || is_branch)
    }
}

/// The damage without the page number, which the tool prints before it.
fn in_words(damage: Damage) -> String {
    damage.what
}

/// The content of a meta page, which may be invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RawMeta {
    /// Identifies files of bbolt.
    pub magic: u32,
    /// Version of the format.
    pub version: u32,
    /// Size of a page.
    pub page_size: u32,
    /// Not in use.
    pub flags: u32,
    /// Root page of the top bucket.
    pub root: u64,
    /// Sequence number of the top bucket.
    pub sequence: u64,
    /// Page of the free list; all ones if it is not stored.
    pub freelist: u64,
    /// All pages in use are below this one.
    pub high_water: u64,
    /// Number of the transaction.
    pub tx_id: u64,
    /// Checksum over all of these.
    pub checksum: u64,
}

impl RawMeta {
    /// Reads the meta after the page header. Missing bytes count as zeros.
    fn parse(page: &[u8]) -> Self {
        let u32 = |at| u32_at(page, PAGE_HEADER_BYTES + at).unwrap_or_default();
        let u64 = |at| u64_at(page, PAGE_HEADER_BYTES + at).unwrap_or_default();
        Self {
            magic: u32(0),
            version: u32(4),
            page_size: u32(8),
            flags: u32(12),
            root: u64(16),
            sequence: u64(24),
            freelist: u64(32),
            high_water: u64(40),
            tx_id: u64(48),
            checksum: u64(56),
        }
    }

    fn encode(&self) -> [u8; META_BYTES] {
        let mut bytes = [0; META_BYTES];
        for (at, number) in
            [self.magic, self.version, self.page_size, self.flags].iter().enumerate()
        {
            bytes[at * 4..at * 4 + 4].copy_from_slice(&number.to_le_bytes());
        }
        let numbers =
            [self.root, self.sequence, self.freelist, self.high_water, self.tx_id, self.checksum];
        for (at, number) in numbers.iter().enumerate() {
            bytes[16 + at * 8..24 + at * 8].copy_from_slice(&number.to_le_bytes());
        }
        bytes
    }

    /// Whether the free list is stored in the file.
    #[must_use]
    pub fn has_freelist(&self) -> bool {
        self.freelist != NO_FREELIST
    }

    /// Marks the free list as not stored.
    pub fn abandon_freelist(&mut self) {
        self.freelist = NO_FREELIST;
        self.checksum = self.sum();
    }

    /// Sets magic, version, flags and checksum to valid values.
    pub fn repair(&mut self) {
        // Commits leave the flags at 0. But `bbolt` writes the type of the page here, and readers do not look at it.
        (self.magic, self.version, self.flags) = (MAGIC, VERSION, u32::from(FLAG_META));
        self.checksum = self.sum();
    }

    /// Computes the checksum.
    fn sum(&self) -> u64 {
        fnv1a(&self.encode()[..META_BYTES - 8])
    }

    /// Checks magic, version and checksum.
    pub fn validate(&self) -> Result<(), &'static str> {
        if self.magic != MAGIC {
            Err("invalid database")
        } else if self.version != VERSION {
            Err("version mismatch")
        } else if self.checksum != self.sum() {
            Err("checksum error")
        } else {
            Ok(())
        }
    }
}

/// Reads the meta page at this offset, whatever the page size is.
pub fn read_meta(file: &dyn File, offset: u64) -> Result<RawMeta, String> {
    let mut bytes = [0; PAGE_HEADER_BYTES + META_BYTES];
    match file.read_at(&mut bytes, offset) {
        Ok(count) if count == bytes.len() => Ok(RawMeta::parse(&bytes)),
        Ok(_) => Err("EOF".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Writes the content of the meta page at this offset. Its header stays.
pub fn write_meta(file: &dyn File, offset: u64, meta: &RawMeta) -> Result<(), String> {
    let at = offset + PAGE_HEADER_BYTES as u64;
    file.write_at(&meta.encode(), at).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests;
