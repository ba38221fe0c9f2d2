//! Range requests: selects and sorts the rows, and encodes the answer.
//!
//! Filters, limits and all sort orders except by value use the index alone. So only rows of the answer are read, and
//! their bytes are copied into it unchanged. From 3.7 on, requests for keys only need no rows at all. Large responses are
//! not built in memory: see [`chunks`]. Keys after the limit are counted without being visited, unless the sort order needs them.
//!
//! Visible quirks of etcd, all in [`RangePlan`]:
//! - `count` ignores filters and limit, `more` does not;
//! - with an unknown order, all pairs are fetched and none are sorted (3.5);
//! - pairs with equal sort keys stay in key order (etcd does not promise this, and does it for up to 12 keys).
//!
//! The limit always comes after the sort. With a sort target but no order, etcd applies it before (its issue 22612).

mod chunks;
mod listed;
mod retained;

pub use chunks::{RangeChunks, SelectedRange};
pub use listed::ListedRange;
pub(crate) use retained::Retained;
pub use retained::Retention;

use backend::{View, schema::Revision};
use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use proto::etcdserverpb::{
    RangeRequest, RangeResponse, ResponseHeader,
    range_request::{SortOrder, SortTarget},
};

use crate::{
    Error, KeyRange, Rules, StorageError,
    check::CheckError,
    index::Found,
    row::{
        RowView, bytes_field_len, int_field_len, put_bytes_field, put_int_field, put_length, tag,
    },
    shared::{Source, Wanted},
};

/// Space for the header in front of the pairs: a tag, a length, and four numbers of up to 11 bytes each.
const HEADROOM: usize = 2 + 4 * 11;

/// Memory for each pair while a range is sorted: its entry, and half as much for the sort.
const SORTED_BYTES: usize = size_of::<Found>() * 3 / 2;
/// The same for sorting by value, which has two more lists.
const SORTED_BY_VALUE_BYTES: usize = 6 * size_of::<Found>();
/// Memory for each pair of a response from the index, besides two copies of its key: its entry and its encoded numbers.
const KEY_ONLY_BYTES: usize = 2 * size_of::<Found>();

/// Most memory that is reserved for pairs that have not been seen yet. It is not resident until they are written.
const GUESS_BYTES_MAX: usize = 64 << 20;

/// Tag bytes of `RangeResponse`: `header`, `kvs`, `more`, `count`.
const HEADER: u8 = 0x0a;
const KVS: u8 = 0x12;
const MORE: u8 = 0x18;
const COUNT: u8 = 0x20;

/// Answer to a range request. Its pairs are already encoded for the client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedRange {
    /// The store's revision at the time of reading.
    pub revision: i64,
    /// Number of keys in the range, regardless of limit and filters.
    pub count: i64,
    /// Whether the limit cut off pairs.
    pub more: bool,
    /// The pairs.
    pub kvs: KeyValues,
}

impl EncodedRange {
    /// Encodes the whole `RangeResponse` with this header, without copying the pairs.
    #[must_use]
    pub fn encode(mut self, header: &ResponseHeader) -> Bytes {
        let buf = &mut self.kvs.buf;
        if self.more {
            buf.extend_from_slice(&[MORE, 1]);
        }
        put_int_field(buf, COUNT, self.count);
        let mut head = Vec::with_capacity(HEADROOM);
        put_length(&mut head, HEADER, header.encoded_len());
        header.encode(&mut head).expect("a vector grows");
        let start = HEADROOM - head.len();
        buf[start..HEADROOM].copy_from_slice(&head);
        buf.advance(start);
        self.kvs.buf.freeze()
    }

    /// Converts the answer to a message. Its header only has the revision, as in the responses of a txn.
    ///
    /// # Errors
    /// If a row is not a `KeyValue` message: the file is damaged.
    pub fn into_response(self) -> Result<RangeResponse, StorageError> {
        let revision = self.revision;
        let header = ResponseHeader { revision, ..ResponseHeader::default() };
        RangeResponse::decode(self.encode(&header)).map_err(|_| {
            let what = "a row of a range read at this revision is not a KeyValue message";
            StorageError::row(Revision::first_of(revision), what)
        })
    }
}

/// Pairs encoded as the repeated field `kvs` of a `RangeResponse`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyValues {
    /// [`HEADROOM`] bytes, then the field.
    buf: BytesMut,
    len: usize,
    /// Start of the last pair's message.
    last: usize,
}

impl KeyValues {
    fn with_capacity(bytes: usize) -> Self {
        let mut buf = BytesMut::with_capacity(HEADROOM + bytes);
        buf.resize(HEADROOM, 0);
        KeyValues { buf, len: 0, last: 0 }
    }

    /// Number of pairs.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no pairs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The encoded field, including tags and lengths.
    #[must_use]
    pub fn encoded(&self) -> &[u8] {
        &self.buf[HEADROOM..]
    }

    /// Returns the encoded field alone.
    #[must_use]
    pub fn into_encoded(mut self) -> Bytes {
        self.buf.advance(HEADROOM);
        self.buf.freeze()
    }

    /// The key of the last pair.
    #[must_use]
    pub fn last_key(&self) -> Option<&[u8]> {
        let row = self.buf.get(self.last..).filter(|_| self.len > 0)?;
        RowView::parse(row).ok().map(|pair| pair.key)
    }

    /// Starts a pair of this length.
    fn begin_pair(&mut self, len_bytes: usize) {
        self.len += 1;
        put_length(&mut self.buf, KVS, len_bytes);
        self.last = self.buf.len();
    }

    fn push_row(&mut self, row: &[u8]) {
        self.begin_pair(row.len());
        self.buf.extend_from_slice(row);
    }

    /// Makes room for a pair with this key. A large buffer is expensive to move, so it also gets room for `later` pairs of the same size.
    fn reserve_for_keys(&mut self, key: &[u8], later: usize) {
        let bytes = key.len() + KEY_ONLY_BYTES;
        if self.buf.capacity() - self.buf.len() < bytes {
            self.buf.reserve(bytes + later.saturating_mul(bytes).min(GUESS_BYTES_MAX));
        }
    }

    /// Adds a pair with only the fields that the index has.
    fn push_key(&mut self, key: &[u8], found: &Found) {
        let numbers = [
            (tag::CREATE_REVISION, found.created),
            (tag::MOD_REVISION, found.modified.main),
            (tag::VERSION, found.version),
        ];
        let len = numbers.iter().map(|&(_, number)| int_field_len(number)).sum::<usize>();
        self.begin_pair(bytes_field_len(key) + len);
        put_bytes_field(&mut self.buf, tag::KEY, key);
        for (tag, number) in numbers {
            put_int_field(&mut self.buf, tag, number);
        }
    }
}

/// Encodes a pair without its value.
fn without_value(row: RowView<'_>) -> BytesMut {
    let mut pair = BytesMut::with_capacity(row.key.len() + 48);
    put_bytes_field(&mut pair, tag::KEY, row.key);
    put_int_field(&mut pair, tag::CREATE_REVISION, row.create_revision);
    put_int_field(&mut pair, tag::MOD_REVISION, row.mod_revision);
    put_int_field(&mut pair, tag::VERSION, row.version);
    put_int_field(&mut pair, tag::LEASE, row.lease);
    pair
}

/// Sort order of an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    /// The order of the index.
    Key,
    KeyDescending,
    Number(Number, Direction),
    Value(Direction),
}

/// A number that the index stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Number {
    Version,
    Create,
    Mod,
}

impl Number {
    fn of(self, found: &Found) -> i64 {
        match self {
            Number::Version => found.version,
            Number::Create => found.created,
            Number::Mod => found.modified.main,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Ascending,
    Descending,
}

/// A checked range request, converted to scan limits, filters and sort order.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RangePlan {
    order: Order,
    /// Number of pairs to take from the scan in key order, after filtering.
    fetch: usize,
    /// Maximum number of pairs in the answer.
    limit: usize,
    keys_only: bool,
    /// Whether the index has everything for the answer.
    from_index: bool,
    count_only: bool,
    min_mod: i64,
    max_mod: i64,
    min_create: i64,
    max_create: i64,
}

impl RangePlan {
    /// Converts a request that [`crate::check`] has accepted.
    pub(crate) fn new(request: &RangeRequest, rules: Rules) -> Result<Self, CheckError> {
        let target =
            SortTarget::try_from(request.sort_target).map_err(|_| CheckError::InvalidSortOption)?;
        let order = SortOrder::try_from(request.sort_order).ok();
        let limit = match usize::try_from(request.limit) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(limit) => limit,
        };
        let direction = match order {
            None => None,
            Some(SortOrder::Descend) => Some(Direction::Descending),
            Some(SortOrder::None | SortOrder::Ascend) => Some(Direction::Ascending),
        };
        let order = match (target, direction) {
            (_, None) | (SortTarget::Key, Some(Direction::Ascending)) => Order::Key,
            (SortTarget::Key, Some(Direction::Descending)) => Order::KeyDescending,
            (SortTarget::Version, Some(direction)) => Order::Number(Number::Version, direction),
            (SortTarget::Create, Some(direction)) => Order::Number(Number::Create, direction),
            (SortTarget::Mod, Some(direction)) => Order::Number(Number::Mod, direction),
            (SortTarget::Value, Some(direction)) => Order::Value(direction),
        };
        // Fetch one pair more than requested, to know whether there are more.
        let fetch = if order == Order::Key { limit.saturating_add(1) } else { usize::MAX };
        Ok(RangePlan {
            order,
            fetch,
            limit,
            keys_only: request.keys_only,
            from_index: request.keys_only
                && rules.answers_keys_from_index
                && target != SortTarget::Value,
            count_only: request.count_only,
            min_mod: request.min_mod_revision,
            max_mod: request.max_mod_revision,
            min_create: request.min_create_revision,
            max_create: request.max_create_revision,
        })
    }

    /// Whether a pair passes the filters. Bounds are inclusive, and 0 means no filter.
    fn passes(&self, found: &Found) -> bool {
        (self.max_mod == 0 || found.modified.main <= self.max_mod)
            && (self.min_mod == 0 || found.modified.main >= self.min_mod)
            && (self.max_create == 0 || found.created <= self.max_create)
            && (self.min_create == 0 || found.created >= self.min_create)
    }

    /// Answers a request for one key, which the caller has looked up.
    pub(crate) fn answer_single(
        &self,
        current: i64,
        key: &[u8],
        found: Option<(Found, &View)>,
    ) -> Result<EncodedRange, Error> {
        let count = i64::from(found.is_some());
        let mut kvs = KeyValues::with_capacity(0);
        if let Some((found, view)) = found
            && !self.count_only
            && self.passes(&found)
        {
            if self.from_index {
                kvs.push_key(key, &found);
                return Ok(EncodedRange { revision: current, count, more: false, kvs });
            }
            let row = crate::shared::row(view, found.modified)?;
            kvs.buf.reserve(row.len() + 16);
            self.push(&mut kvs, found, &row, view)?;
        }
        Ok(EncodedRange { revision: current, count, more: false, kvs })
    }

    /// Answers a request for a range at revision `at`.
    pub(crate) fn answer(
        &self,
        source: &Source<'_>,
        range: KeyRange<'_>,
        at: i64,
    ) -> Result<EncodedRange, Error> {
        if self.from_index && !self.count_only {
            return self.answer_from_index(source, range, at);
        }
        let mut kvs = KeyValues::with_capacity(0);
        let (count, more) = if self.count_only {
            (source.count(range, at, 0)?, false)
        } else {
            self.select(source, range, at, &mut |run| self.push_all(&mut kvs, source, run))?
        };
        Ok(EncodedRange { revision: source.current, count, more, kvs })
    }

    /// Passes the pairs of the response to `each`, in order and in runs. Returns the response's `count` and `more`.
    fn select(
        &self,
        source: &Source<'_>,
        range: KeyRange<'_>,
        at: i64,
        each: &mut dyn FnMut(&[Found]) -> Result<(), Error>,
    ) -> Result<(i64, bool), Error> {
        let mut taken = 0;
        let mut want = |_: &[u8], found: Found| {
            if taken == self.fetch {
                Wanted::NoMore
            } else if self.passes(&found) {
                taken += 1;
                Wanted::Yes
            } else {
                Wanted::No
            }
        };
        if self.order == Order::Key {
            let (mut room, mut more) = (self.limit, false);
            let count = source.scan(range, at, &mut want, &mut |run| {
                more |= run.len() > room;
                let run = &run[..run.len().min(room)];
                room -= run.len();
                each(run)
            })?;
            return Ok((count, more));
        }
        let mut all = Vec::new();
        let bytes_each = if matches!(self.order, Order::Value(_)) {
            SORTED_BY_VALUE_BYTES
        } else {
            SORTED_BYTES
        };
        let count = source.scan(range, at, &mut want, &mut |run| {
            if source.fits((all.len() + run.len()) * bytes_each) {
                all.extend_from_slice(run);
            }
            Ok(())
        })?;
        if !source.fits(0) {
            return Ok((count, false));
        }
        self.sort(&mut all, |found| *found);
        self.sort_by_value(&mut all, source)?;
        let more = all.len() > self.limit;
        all.truncate(self.limit);
        each(&all)?;
        Ok((count, more))
    }

    /// Answers a request without reading rows.
    fn answer_from_index(
        &self,
        source: &Source<'_>,
        range: KeyRange<'_>,
        at: i64,
    ) -> Result<EncodedRange, Error> {
        // The pairs are encoded in the order of the index, while that is locked. Any other order needs a second copy.
        let (copies, room) =
            if self.order == Order::Key { (1, self.limit) } else { (2, usize::MAX) };
        let (mut kvs, mut places, mut matches) = (KeyValues::with_capacity(0), Vec::new(), 0);
        // An expected size is only worth a second look at the index if there is no limit.
        let expected = match room {
            usize::MAX => usize::try_from(source.count(range, at, 0)?).unwrap_or(0),
            _ => 0,
        };
        let mut want = |key: &[u8], found: Found| {
            if matches == self.fetch
                || !source.fits(copies * kvs.buf.len() + places.len() * KEY_ONLY_BYTES)
            {
                return Wanted::NoMore;
            }
            if self.passes(&found) {
                matches += 1;
                if kvs.len < room {
                    kvs.reserve_for_keys(key, expected.saturating_sub(matches));
                    kvs.push_key(key, &found);
                    places.extend((copies == 2).then_some((found, kvs.last..kvs.buf.len())));
                }
            }
            Wanted::No
        };
        let count = source.scan(range, at, &mut want, &mut |_| Ok(()))?;
        let more = matches > self.limit;
        if !source.fits(0) {
            kvs = KeyValues::with_capacity(0);
        } else if self.order != Order::Key {
            self.sort(&mut places, |(found, _)| *found);
            places.truncate(self.limit);
            let bytes = places.iter().map(|(_, place)| place.len() + 8).sum();
            let unsorted = std::mem::replace(&mut kvs, KeyValues::with_capacity(bytes));
            places.into_iter().for_each(|(_, place)| kvs.push_row(&unsorted.buf[place]));
        }
        Ok(EncodedRange { revision: source.current, count, more, kvs })
    }

    /// Sorts the pairs if the order only depends on the index.
    fn sort<T>(&self, all: &mut [T], found: impl Fn(&T) -> Found) {
        match self.order {
            Order::Key | Order::Value(_) => {}
            Order::KeyDescending => all.reverse(),
            Order::Number(number, Direction::Ascending) => {
                all.sort_by_key(|item| number.of(&found(item)))
            }
            Order::Number(number, Direction::Descending) => {
                all.sort_by_key(|item| std::cmp::Reverse(number.of(&found(item))))
            }
        }
    }

    /// Sorts the pairs if the order is by value.
    fn sort_by_value(&self, all: &mut Vec<Found>, source: &Source<'_>) -> Result<(), Error> {
        let Order::Value(direction) = self.order else { return Ok(()) };
        let mut reader = source.rows()?;
        let mut rows = Vec::with_capacity(all.len());
        for found in &*all {
            if rows.len() % 4096 == 4095 && !source.may_continue() {
                return Ok(());
            }
            rows.push((reader.row(found.modified)?, *found));
        }
        let mut keyed = Vec::with_capacity(all.len());
        for (row, found) in &rows {
            keyed.push((parse(row, found.modified, &source.view)?.value, *found));
        }
        match direction {
            Direction::Ascending => keyed.sort_by_key(|(value, _)| *value),
            Direction::Descending => keyed.sort_by_key(|(value, _)| std::cmp::Reverse(*value)),
        }
        *all = keyed.into_iter().map(|(_, found)| found).collect();
        Ok(())
    }

    fn push_all(
        &self,
        kvs: &mut KeyValues,
        source: &Source<'_>,
        run: &[Found],
    ) -> Result<(), Error> {
        let mut reader = source.rows()?;
        for (done, found) in run.iter().enumerate() {
            let row = reader.row(found.modified)?;
            if !source.fits(kvs.buf.len() + if self.keys_only { 0 } else { row.len() }) {
                break;
            }
            if kvs.buf.capacity() - kvs.buf.len() < row.len() + 16 {
                // Reserve space for the remaining rows by the average so far, since rows of one range are mostly alike.
                let so_far = kvs.buf.len() / (kvs.len + 1);
                kvs.buf
                    .reserve(row.len() + 16 + (run.len() - done) * so_far.max(row.len().min(4096)));
            }
            self.push(kvs, *found, &row, &source.view)?;
        }
        Ok(())
    }

    fn push(
        &self,
        kvs: &mut KeyValues,
        found: Found,
        row: &[u8],
        view: &View,
    ) -> Result<(), Error> {
        if self.keys_only {
            kvs.push_row(&without_value(parse(row, found.modified, view)?));
        } else {
            kvs.push_row(row);
        }
        Ok(())
    }
}

/// Parses a row of `view`. An error names the row.
pub(crate) fn parse<'r>(
    row: &'r [u8],
    revision: Revision,
    view: &View,
) -> Result<RowView<'r>, StorageError> {
    RowView::parse(row).map_err(|malformed| StorageError::row(revision, malformed.0).within(view))
}

/// Decodes a row of `view` as a message.
pub(crate) fn message(
    row: &backend::Value<'_>,
    found: Found,
    view: &View,
) -> Result<proto::mvccpb::KeyValue, StorageError> {
    proto::mvccpb::KeyValue::decode(row.to_bytes())
        .map_err(|_| StorageError::row(found.modified, "not a KeyValue message").within(view))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_response_headroom_fits_the_largest_header() {
        let header = ResponseHeader {
            cluster_id: u64::MAX,
            member_id: u64::MAX,
            revision: -1,
            raft_term: u64::MAX,
        };
        let mut head = Vec::new();
        put_length(&mut head, HEADER, header.encoded_len());
        header.encode(&mut head).unwrap();
        assert_eq!(head.len(), HEADROOM);
    }

    #[test]
    fn range_response_encodes_as_prost_does() {
        let header = ResponseHeader { cluster_id: 1, member_id: 2, revision: 300, raft_term: 4 };
        for (count, more, pairs) in [(0, false, 0), (7, true, 2), (2, false, 2)] {
            let kv = proto::mvccpb::KeyValue {
                key: "k".into(),
                value: "v".into(),
                ..Default::default()
            };
            let mut kvs = KeyValues::with_capacity(0);
            for _ in 0..pairs {
                kvs.push_row(&kv.encode_to_vec());
            }
            let range = EncodedRange { revision: 300, count, more, kvs };
            let response =
                RangeResponse { header: Some(header), kvs: vec![kv; pairs], more, count };
            assert_eq!(range.clone().encode(&header), response.encode_to_vec());
            let alone = ResponseHeader { revision: 300, ..ResponseHeader::default() };
            assert_eq!(
                range.into_response().unwrap(),
                RangeResponse { header: Some(alone), ..response }
            );
        }
        // An empty header is still encoded, as a message of length zero.
        let empty =
            EncodedRange { revision: 0, count: 0, more: false, kvs: KeyValues::with_capacity(0) };
        assert_eq!(empty.encode(&ResponseHeader::default()), [HEADER, 0].as_slice());
    }
}
