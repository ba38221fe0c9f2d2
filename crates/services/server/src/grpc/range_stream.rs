//! `RangeStream` (etcd 3.7): returns a range in pages of about the size of the largest request. A page is read when the
//! client takes it.
//!
//! All pages show one revision: the requested one, or the current one when the first page is read. Only the last page has the
//! header, `count` and `more`.
//!
//! The rows of the response are listed at the start ([`mvcc::ListedRange`]). The pages come from that list if they are sorted by
//! anything but the key, or once a compaction has overtaken the stream.
//!
//! If the client requires a leader (metadata `hasleader`), the stream ends when the member has had none for some time.
//!
//! Upstream: `RangeStream` in `server/etcdserver/v3_server.go` (3.7). etcd sorts each page on its own, and ends a
//! stream that a compaction overtakes. Here a stream of keys without values also ends when the leader is lost; etcd checks that only while
//! it reads values.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use otlp::Span;
use prost::encoding::{encode_key, encode_varint};
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use proto::etcdserverpb::{RangeRequest, RangeStreamResponse};
use rpc::errors::Error;
use rpc::raw::Reply;
use tokio_stream::Stream;
use tonic::Status;
use tonic::body::Body;

use super::call::Call;
use super::stream_end::{self, Guard};
use super::{kv, response, status};
use crate::access::Identity;
use crate::observe::traces;
use crate::pipeline::reads::Patience;
use crate::state::Server;

/// Keys in the first page. Later pages are resized when the size of the pairs is known.
const FIRST_KEYS: i64 = 10;

/// Maximum size of a page with several pairs. Ten pairs of the default maximum size fit.
const PAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// While memory is short, pages shrink to this size.
const FREE_BYTES: usize = 64 * 1024;

/// `RangeStreamResponse.range_response`.
const RANGE_RESPONSE: u32 = 1;

/// Checks the request and returns the stream of pages.
pub(super) async fn start(call: &Call, request: RangeRequest) -> Result<Body, Status> {
    let (server, credentials) = (call.server(), call.credentials());
    let is_by_key = request.sort_target() == SortTarget::Key;
    match request.sort_order() {
        SortOrder::None => {}
        SortOrder::Ascend if is_by_key => {}
        SortOrder::Ascend | SortOrder::Descend => {
            return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
        }
    }
    let is_filtered = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ]
    .iter()
    .any(|&bound| bound != 0);
    if is_filtered {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    let span = traces::range_stream(credentials.span.as_ref(), &request);
    if !request.serializable {
        tokio::select! {
            confirmed = server.raft.linearizable_with(Patience::WhileApplying) => confirmed.map_err(|refusal| status::of(&refusal))?,
            end = stream_end::required_leader_lost(call, Status::unknown(no_leader_told())) => return Err(end),
        }
    }
    let identity = server.access.identify(credentials).await.map_err(status::of_auth)?;
    let mut pages = Pages::new(server, identity.as_ref(), request).map_err(status::of_auth)?;
    pages.list(call).await?;
    let pages = Box::pin(call.services().quick_reads().clone().stream(pages));
    let end = Status::unknown(format!("rangeKeys: context cancelled: {}", no_leader_told()));
    let guard = Guard::new(stream_end::required_leader_lost(call, end));
    Ok(response::of_raw_stream(Guarded { pages: Some(pages), guard, _span: span }))
}

/// The no-leader error as etcd sends it here: a whole gRPC status as text, because etcd does not recognise its own error at
/// this place.
fn no_leader_told() -> String {
    format!("rpc error: code = Unavailable desc = {}", Error::NoLeader.message())
}

/// The pages of one response. A page takes about as long as any other request.
#[derive(Debug)]
struct Pages {
    server: Arc<Server>,
    /// Auth revision of the permissions that allowed the read; `None` while authentication is off.
    rights_at: Option<u64>,
    /// The part of the range that is still to be read. From the second page on, its revision is fixed.
    rest: RangeRequest,
    /// Key-value pairs left of the request's limit; `None` if there is no limit.
    wanted: Option<i64>,
    /// Maximum number of pairs in the next page.
    page_keys: i64,
    sent: i64,
    /// The store's revision when the first page was read.
    first_seen: Option<i64>,
    is_over: bool,
    listed: Option<Listed>,
    /// Stands for the last page, until the connection has sent it and asks for the next.
    reservation: Option<memory::Reservation>,
}

/// The stream of pages, which ends when the leader is lost.
struct Guarded<S> {
    /// `None` after that.
    pages: Option<S>,
    guard: Guard,
    /// Trace span, which ends when the response does.
    _span: Span,
}

/// The rows of all pages, with what they need until the response ends.
#[derive(Debug)]
struct Listed {
    rows: mvcc::ListedRange,
    /// Whether the pages come from `rows`.
    is_used: bool,
    _reservation: Option<memory::Reservation>,
    _aging: response::Aging,
}

impl Pages {
    fn new(
        server: &Arc<Server>,
        identity: Option<&Identity>,
        request: RangeRequest,
    ) -> Result<Self, auth::Error> {
        let mut rights_at = None;
        if server.access.is_enabled() {
            let rights = server.access.rights();
            rights.check_read(Identity::caller(identity), &request.key, &request.range_end)?;
            rights_at = Some(rights.revision());
        }
        let wanted = (request.limit > 0).then_some(request.limit);
        Ok(Self {
            server: Arc::clone(server),
            rights_at,
            rest: request,
            wanted,
            page_keys: FIRST_KEYS,
            sent: 0,
            first_seen: None,
            is_over: false,
            listed: None,
            reservation: None,
        })
    }

    /// Lists the rows, which fixes the revision. If that fails, a stream in key order goes on without a list: its first page reports the
    /// error of a request that cannot be read.
    async fn list(&mut self, call: &Call) -> Result<(), Status> {
        let request = &self.rest;
        if request.count_only || request.range_end.is_empty() {
            return Ok(());
        }
        let is_used = request.sort_target() != SortTarget::Key;
        let (quick, large) = (mvcc::Reader::list_range_if_quick, mvcc::Reader::list_range);
        let (rows, mut reservation) = match kv::read_store(call, request, quick, large).await {
            Ok(listed) => listed,
            Err(status) if is_used => return Err(status),
            Err(_) => return Ok(()),
        };
        if let Some(reservation) = &mut reservation {
            reservation.shrink_to(rows.held_bytes());
        }
        self.first_seen = Some(rows.revision());
        if self.rest.revision <= 0 {
            self.rest.revision = rows.revision();
        }
        let aging = response::Aging::start(rows.retention());
        self.listed = Some(Listed { rows, is_used, _reservation: reservation, _aging: aging });
        Ok(())
    }

    /// Reads the next page.
    fn page(&mut self) -> Result<Bytes, Status> {
        self.reservation = None;
        let page = self.read_page().map_err(|error| status::of_read(&error))?;
        self.reservation = Some(self.server.memory.responses.force(page.len()));
        // Refuse the page if the permissions changed while it was read.
        self.server.access.recheck(self.rights_at).map_err(status::of_auth)?;
        Ok(page)
    }

    fn read_page(&mut self) -> Result<Bytes, mvcc::Error> {
        let server = Arc::clone(&self.server);
        let store = &server.storage.store;
        let page = loop {
            let limit = self.wanted.map_or(self.page_keys, |wanted| wanted.min(self.page_keys));
            self.rest.limit = limit;
            if self.rest.count_only {
                break store.range(&self.rest)?;
            }
            if let Some(Listed { rows, is_used: true, .. }) = &mut self.listed {
                let aim = usize::try_from(server.config.max_request_bytes).unwrap_or(usize::MAX);
                let aim = aim.min(PAGE_BYTES_MAX);
                let bytes = if server.memory.responses.can_spare(aim) { aim } else { FREE_BYTES };
                break rows.page(usize::try_from(self.sent).unwrap_or(usize::MAX), bytes)?;
            }
            // The number of keys follows the previous page, whose pairs may have been much smaller.
            let pool = &server.memory.responses;
            let meter = |bytes| {
                limit == 1
                    || bytes <= FREE_BYTES
                    || (bytes <= PAGE_BYTES_MAX && pool.can_spare(bytes))
            };
            match (store.range_page_metered(&self.rest, &meter), &mut self.listed) {
                (Ok(Some(page)), _) => break page,
                (Ok(None), _) => self.page_keys = limit / 2,
                (Err(mvcc::Error::Request(mvcc::RequestError::Compacted { .. })), Some(listed)) => {
                    listed.is_used = true;
                }
                (Err(error), _) => return Err(error),
            }
        };
        let first_seen = *self.first_seen.get_or_insert(page.revision);
        if self.rest.revision <= 0 {
            self.rest.revision = first_seen;
        }
        let keys = i64::try_from(page.kvs.len()).unwrap_or(i64::MAX);
        self.sent += keys;
        if let Some(wanted) = &mut self.wanted {
            *wanted -= keys;
        }
        let more = page.more;
        self.is_over = self.rest.count_only || !more || self.wanted == Some(0);
        if more {
            self.go_on_after(&page.kvs);
        }
        if !self.is_over {
            let kvs = page.kvs.into_encoded();
            self.resize(kvs.len());
            return Ok(kvs);
        }
        let count = if self.rest.count_only {
            page.count
        } else if let Some(listed) = &self.listed {
            listed.rows.count()
        } else if more {
            // Counted only for the last page, so that the keys beyond the limit are counted once.
            let behind = RangeRequest { count_only: true, ..self.rest.clone() };
            self.sent + store.range(&behind)?.count
        } else {
            self.sent
        };
        let page = mvcc::EncodedRange { count, ..page };
        Ok(page.encode(&server.header(first_seen)))
    }

    /// Starts the next page behind the last key of this page.
    fn go_on_after(&mut self, kvs: &mvcc::KeyValues) {
        // A page with more keys behind it is never empty. If it were, the stream would end here.
        match kvs.last_key() {
            Some(key) => self.rest.key = Bytes::from([key, &[0]].concat()),
            None => self.is_over = true,
        }
    }

    /// Doubles or halves the number of keys per page, to keep pages near the size of the largest request.
    fn resize(&mut self, bytes: usize) {
        let aim = self.server.config.max_request_bytes;
        let bytes = bytes as u64;
        if bytes < aim / 2 {
            self.page_keys = self.page_keys.saturating_mul(2);
        } else if bytes > aim.saturating_mul(2) {
            self.page_keys = (self.page_keys / 2).max(1);
        }
    }
}

impl Iterator for Pages {
    type Item = Result<Reply<RangeStreamResponse>, Status>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_over {
            return None;
        }
        let page = self.page().inspect_err(|_| self.is_over = true);
        Some(page.map(|page| {
            let mut head = Vec::new();
            encode_key(RANGE_RESPONSE, prost::encoding::WireType::LengthDelimited, &mut head);
            encode_varint(page.len() as u64, &mut head);
            Reply::Encoded(vec![Bytes::from(head), page])
        }))
    }
}

impl<T, S: Stream<Item = Result<T, Status>> + Unpin> Stream for Guarded<S> {
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(pages) = &mut self.pages else { return Poll::Ready(None) };
        let Some(page) = ready!(Pin::new(pages).poll_next(context)) else {
            self.pages = None;
            return Poll::Ready(None);
        };
        if let Poll::Ready(end) = self.guard.poll(context) {
            self.pages = None;
            return Poll::Ready(Some(Err(end)));
        }
        Poll::Ready(Some(page))
    }
}

#[cfg(test)]
mod tests;
