//! The response to a read of a directory in the v3 store, written while the client takes it.
//!
//! The listing walks the tree depth first, at one revision. It holds one page of rows for each open directory and one chunk of JSON, so
//! its memory does not grow with the number of keys. If a compaction overtakes a slow client, the response breaks off.

use std::io;
use std::sync::Arc;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use backend::schema::to_go_json;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;
use v2store::{KEYS, NodeView};

use super::{Failure, OverV3, below, revision_of};
use crate::state::Server;

/// Most rows in a page.
const PAGE_ROWS_MAX: i64 = 256;
/// Most bytes in a page with several rows.
const PAGE_BYTES_MAX: usize = 64 * 1024;
/// A chunk ends after this many bytes of rows, hidden ones included. A smaller listing is sent whole, with its length.
const CHUNK_BYTES: usize = 256 * 1024;

/// A listing in progress.
pub(super) struct Listing {
    over: OverV3,
    server: Arc<Server>,
    revision: i64,
    is_recursive: bool,
    /// The directories whose JSON has begun and not ended, the outermost first.
    open: Vec<Directory>,
    /// The JSON of the current chunk.
    text: String,
}

struct Directory {
    /// The directory's own indexes, which follow its children in the JSON.
    indexes: NodeView,
    /// Number of slashes in its path.
    depth: usize,
    /// The rest of the current page.
    rows: std::vec::IntoIter<KeyValue>,
    /// The children after that page; `None` if there are none.
    rest: Option<RangeRequest>,
    has_shown_child: bool,
}

impl Listing {
    pub(super) fn new(
        over: &OverV3,
        server: &Arc<Server>,
        directory: NodeView,
        is_recursive: bool,
        index: u64,
    ) -> Self {
        let mut listing = Self {
            over: over.clone(),
            server: Arc::clone(server),
            revision: revision_of(index),
            is_recursive,
            open: Vec::new(),
            text: r#"{"action":"get","node":"#.to_owned(),
        };
        let children = below(&over.key_of(&directory.key, 1));
        let depth = directory.key.matches('/').count();
        listing.open(directory, depth, children);
        listing
    }

    pub(super) fn respond(mut self) -> Result<Response, Failure> {
        let first = self.chunk().map_err(|error| Failure::Raft(error.to_string()))?;
        let body = if self.open.is_empty() {
            Body::from(first)
        } else {
            let rest = stream::try_unfold(self, async |mut listing| {
                if listing.open.is_empty() {
                    return Ok(None);
                }
                tokio::task::yield_now().await;
                let chunk = listing.chunk().inspect_err(|error| {
                    tracing::warn!(%error, "failed to complete the listing of a v2 directory");
                });
                chunk.map(|chunk| Some((chunk, listing)))
            });
            Body::from_stream(stream::iter([Ok(first)]).chain(rest))
        };
        Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
    }

    /// Returns the next part of the JSON.
    fn chunk(&mut self) -> io::Result<Bytes> {
        let mut bytes = 0;
        while bytes < CHUNK_BYTES
            && let Some(directory) = self.open.last_mut()
        {
            match directory.next_row(&self.server).map_err(io::Error::other)? {
                Some(row) => {
                    bytes += row.key.len() + row.value.len();
                    self.add(&row);
                }
                None => self.close(),
            }
        }
        // The listing has no user, so it ends when v3 authentication is turned on.
        self.server.access.recheck(None).map_err(io::Error::other)?;
        let text = std::mem::take(&mut self.text);
        Ok(self.server.memory.responses.force(text.len()).attach(text.into()))
    }

    /// Writes a child of the innermost directory, unless it is hidden.
    fn add(&mut self, row: &KeyValue) {
        let node = self.over.node_of(row);
        let is_hidden = node.key.rsplit_once('/').is_none_or(|(_, name)| name.starts_with('_'));
        let Some(parent) = self.open.last_mut().filter(|_| !is_hidden) else { return };
        self.text.push_str(if parent.has_shown_child { "," } else { r#","nodes":["# });
        parent.has_shown_child = true;
        if node.dir && self.is_recursive {
            // The range is made from the row's bytes: etcd writes keys that are not UTF-8.
            let (prefix, depth) = (&self.over.prefix, parent.depth + 1);
            let path = row.key.get(prefix.len() + "/000/k/".len()..).unwrap_or_default();
            let key = [format!("{prefix}/{:03}/k/", depth + 1).as_bytes(), path].concat();
            let range_end = [key.strip_suffix(b"/").unwrap_or(&key), b"0"].concat();
            let (key, range_end) = (key.into(), range_end.into());
            self.open(node, depth, RangeRequest { key, range_end, ..RangeRequest::default() });
        } else {
            self.text.push_str(&to_go_json(&NodeView { key: shown(&node.key), ..node }));
        }
    }

    /// Writes the fields of a directory that come before its children.
    fn open(&mut self, node: NodeView, depth: usize, children: RangeRequest) {
        let NodeView { key, modified_index, created_index, .. } = node;
        let head = to_go_json(&NodeView { key: shown(&key), dir: true, ..NodeView::default() });
        self.text.push_str(head.strip_suffix('}').unwrap_or(&head));
        self.open.push(Directory {
            indexes: NodeView { modified_index, created_index, ..NodeView::default() },
            depth,
            rows: Vec::new().into_iter(),
            rest: Some(RangeRequest { revision: self.revision, limit: PAGE_ROWS_MAX, ..children }),
            has_shown_child: false,
        });
    }

    /// Writes the end of the innermost directory, and of the response if that is the last one.
    fn close(&mut self) {
        let Some(directory) = self.open.pop() else { return };
        if directory.has_shown_child {
            self.text.push(']');
        }
        match to_go_json(&directory.indexes).as_str() {
            "{}" => self.text.push('}'),
            fields => self.text.push_str(&fields.replacen('{', ",", 1)),
        }
        if self.open.is_empty() {
            self.text.push_str("}\n");
        }
    }
}

impl Directory {
    fn next_row(&mut self, server: &Server) -> Result<Option<KeyValue>, mvcc::Error> {
        while self.rows.as_slice().is_empty()
            && let Some(rest) = self.rest.take()
        {
            let meter = |bytes| rest.limit == 1 || bytes <= PAGE_BYTES_MAX;
            let Some(page) = server.storage.store.range_page_metered(&rest, &meter)? else {
                self.rest = Some(RangeRequest { limit: (rest.limit / 4).max(1), ..rest });
                continue;
            };
            let page = page.into_response()?;
            self.rest = page.kvs.last().filter(|_| page.more).map(|last| RangeRequest {
                key: [&last.key[..], &[0]].concat().into(),
                limit: (rest.limit * 2).min(PAGE_ROWS_MAX),
                ..rest
            });
            self.rows = page.kvs.into_iter();
        }
        Ok(self.rows.next())
    }
}

/// Returns a key as clients see it.
fn shown(path: &str) -> String {
    path.strip_prefix(KEYS).unwrap_or(path).to_owned()
}
