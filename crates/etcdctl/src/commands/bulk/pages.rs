//! Reads the selected keys in order, one page at a time.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::mvccpb::KeyValue;
use rpc::errors::Error as Etcd;

use super::cluster::{Cluster, explain};
use crate::Failure;
use crate::commands::errors::is_too_large;
use crate::commands::selection::Selection;

/// Keys in the first page from the cluster, and in every page from a backup, where a page costs no round trip.
const SMALL_PAGE_KEYS: usize = 16;

/// etcd counts the rest of the range for every page, so small pages are slow. But a server builds the whole response even if the
/// values suddenly become large.
const PAGE_KEYS_MAX: usize = 30_000;

/// Pages are resized towards this size.
const PAGE_BYTES: usize = 8 << 20;

/// A larger response is dropped unread, and a smaller page is requested.
const PAGE_BYTES_MAX: usize = 32 << 20;

/// Reads a page from a backup.
pub(crate) type ReadBackup = dyn Fn(&RangeRequest) -> Result<RangeResponse, Failure>;

pub(crate) enum Source<'a> {
    Cluster(&'a Cluster),
    Backup(&'a ReadBackup),
}

pub(crate) struct Pages<'a> {
    source: Source<'a>,
    selection: &'a Selection,
    /// The ranges after the current one.
    ranges: VecDeque<(Bytes, Bytes)>,
    /// The rest of the current range. Revision 0 is replaced with that of the next response.
    request: RangeRequest,
    page_keys: usize,
    page: VecDeque<KeyValue>,
    /// Whether the current range has another page.
    has_more: bool,
}

pub(crate) enum PageError {
    Compacted,
    Other(Failure),
}

impl From<PageError> for Failure {
    fn from(error: PageError) -> Self {
        match error {
            PageError::Compacted => Self::error(
                "the revision that is being read has been compacted; run the command again at the current revision",
            ),
            PageError::Other(failure) => failure,
        }
    }
}

impl<'a> Pages<'a> {
    /// Reads one range of the cluster.
    pub(crate) fn of_range(cluster: &'a Cluster, range: (Bytes, Bytes), revision: i64) -> Self {
        let all = Self::new(Source::Cluster(cluster), &Selection::All, revision);
        Self { ranges: [range].into(), ..all }
    }

    pub(crate) fn new(source: Source<'a>, selection: &'a Selection, revision: i64) -> Self {
        Self {
            source,
            selection,
            ranges: selection.ranges().into(),
            request: RangeRequest { revision, ..RangeRequest::default() },
            page_keys: SMALL_PAGE_KEYS,
            page: VecDeque::new(),
            has_more: false,
        }
    }

    /// Leaves out the values.
    pub(crate) fn keys_only(mut self) -> Self {
        self.request.keys_only = true;
        self
    }

    pub(crate) fn revision(&self) -> i64 {
        self.request.revision
    }

    /// Reads the remaining pages at the newest revision.
    pub(crate) fn move_to_newest(&mut self) {
        self.request.revision = 0;
    }

    /// Returns the next key without consuming it; `None` at the end.
    pub(crate) async fn peek(&mut self) -> Result<Option<Bytes>, PageError> {
        while self.page.is_empty() {
            if !self.has_more {
                let Some((key, range_end)) = self.ranges.pop_front() else { break };
                self.request.key = key;
                self.request.range_end = range_end;
                self.has_more = true;
            }
            let response = self.fetch().await?;
            self.accept(response)?;
        }
        Ok(self.page.front().map(|kv| kv.key.clone()))
    }

    /// Consumes the key that [`Pages::peek`] has returned, if it is `key`.
    pub(crate) fn take(&mut self, key: &Bytes) -> Option<KeyValue> {
        self.page.pop_front_if(|kv| kv.key == key)
    }

    /// Consumes the next key; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<KeyValue>, PageError> {
        self.peek().await?;
        Ok(self.page.pop_front())
    }

    /// Skips the keys before `key`, and consumes that key if it exists. Pages that have only skipped keys are not read.
    pub(crate) async fn find(&mut self, key: &Bytes) -> Result<Option<KeyValue>, PageError> {
        loop {
            while self.page.pop_front_if(|kv| kv.key < key).is_some() {}
            if self.page.is_empty() && self.has_more && key > &self.request.key {
                self.request.key = key.clone();
            }
            if self.peek().await?.is_none_or(|next| next >= key) {
                return Ok(self.take(key));
            }
        }
    }

    async fn fetch(&mut self) -> Result<RangeResponse, PageError> {
        let cluster = match self.source {
            Source::Cluster(cluster) => cluster,
            Source::Backup(backup) => {
                return backup(&self.limited(SMALL_PAGE_KEYS)).map_err(PageError::Other);
            }
        };
        loop {
            let request = self.limited(self.page_keys);
            let bytes_max = if self.page_keys > 1 { PAGE_BYTES_MAX } else { usize::MAX };
            let read =
                cluster.read(async |client| client.range_within(request.clone(), bytes_max).await);
            match read.await {
                Ok(response) => {
                    cluster.check(response.header.as_ref()).map_err(failed)?;
                    self.page_keys = next_page_keys(self.page_keys, response.encoded_len());
                    return Ok(response);
                }
                Err(error) if error.etcd() == Some(Etcd::Compacted) => {
                    return Err(PageError::Compacted);
                }
                Err(error) if is_too_large(&error) && self.page_keys > 1 => {
                    self.page_keys = self.page_keys.div_ceil(8);
                }
                Err(error) => return Err(failed(explain(&error))),
            }
        }
    }

    fn limited(&self, keys: usize) -> RangeRequest {
        RangeRequest { limit: i64::try_from(keys).unwrap_or(1), ..self.request.clone() }
    }

    fn accept(&mut self, response: RangeResponse) -> Result<(), PageError> {
        if self.request.revision == 0 {
            self.request.revision = response.header.map_or(0, |header| header.revision);
        }
        match response.kvs.last() {
            Some(last) => self.request.key = self.selection.next_after(&last.key),
            // Taking this for the end would make the remaining keys look deleted or new.
            None if response.more => return Err(failed("the server sent an empty page".into())),
            None => {}
        }
        self.has_more = response.more;
        self.page = response.kvs.into();
        self.page.retain(|kv| self.selection.contains(&kv.key));
        Ok(())
    }
}

fn failed(text: String) -> PageError {
    PageError::Other(Failure::error(format!("{text}; nothing was changed")))
}

/// Returns the number of keys for the page after one with `keys` keys in `size_bytes`.
fn next_page_keys(keys: usize, size_bytes: usize) -> usize {
    (keys * PAGE_BYTES / size_bytes.max(1)).clamp(1, (keys * 4).min(PAGE_KEYS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_grow_gradually_and_shrink_at_once() {
        assert_eq!(next_page_keys(16, 0), 64);
        assert_eq!(next_page_keys(16_384, 1000), PAGE_KEYS_MAX);
        assert_eq!(next_page_keys(1024, 8 * PAGE_BYTES), 128);
        assert_eq!(next_page_keys(1, 8 * PAGE_BYTES), 1);
    }
}
