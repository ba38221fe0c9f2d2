//! Keys with known values: stores them, and checks a list of them without keeping the response.

use anyhow::{Context, Result, bail, ensure};
use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use proto::etcdserverpb::{self as pb, request_op::Request as Op};
use proto::mvccpb::KeyValue;
use testkit::random::Random;

use crate::access::Access;
use crate::grpc::{self, Connection, PREFIX_BYTES, frame};

/// A transaction that stores keys stays within the servers' default limits of 128 operations and 1.5 MiB.
const BATCH_KEYS_MAX: usize = 128;
const BATCH_BYTES_MAX: usize = 1_000_000;

/// Values are slices of one random buffer, at this many different offsets.
const OFFSETS: usize = 4093;

/// The keys `NAME/00000000` and up.
#[derive(Clone, Debug)]
pub(crate) struct Dataset {
    name: &'static str,
    count: usize,
    value_bytes: usize,
    random: Bytes,
}

impl Dataset {
    /// Describes `count` keys, without storing them.
    pub(crate) fn new(name: &'static str, count: usize, value_bytes: usize) -> Self {
        let mut random = Random::new(1);
        let random = (0..value_bytes + OFFSETS).map(|_| random.number().to_le_bytes()[0]).collect();
        Self { name, count, value_bytes, random }
    }

    /// The number of keys.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// The key with this index.
    pub(crate) fn key(&self, index: usize) -> Bytes {
        format!("{}/{index:08}", self.name).into()
    }

    fn value(&self, index: usize) -> Bytes {
        self.random.slice(index % OFFSETS..index % OFFSETS + self.value_bytes)
    }

    /// The request that stores the key with this index. After the last key, indexes start again at the first.
    pub(crate) fn put(&self, index: usize) -> pb::PutRequest {
        let index = index % self.count;
        pb::PutRequest { key: self.key(index), value: self.value(index), ..Default::default() }
    }

    /// The request that lists all keys.
    pub(crate) fn list(&self) -> pb::RangeRequest {
        pb::RangeRequest { key: self.key(0), range_end: self.key(self.count), ..Default::default() }
    }

    /// The request that watches all keys.
    pub(crate) fn watch(&self) -> pb::WatchCreateRequest {
        let (key, range_end) = (self.key(0), self.key(self.count));
        pb::WatchCreateRequest { key, range_end, ..Default::default() }
    }

    /// Stores all keys.
    pub(crate) async fn store(&self, endpoint: &str) -> Result<()> {
        let connection = Connection::open(endpoint, &Access::default()).await?;
        store_puts(&connection, (0..self.count).map(|index| self.put(index))).await
    }

    /// Stores each key with a put of its own, so that the raft log gets as many entries.
    pub(crate) async fn store_singly(&self, endpoint: &str) -> Result<()> {
        let connection = Connection::open(endpoint, &Access::default()).await?;
        let target = connection.method(grpc::PUT);
        for first in (0..self.count).step_by(BATCH_KEYS_MAX) {
            let mut calls = Vec::new();
            for index in first..self.count.min(first + BATCH_KEYS_MAX) {
                calls.push(connection.send(&target, frame(&self.put(index))).await?);
            }
            for call in calls {
                call.response().await?.finish().await.context("store keys")?;
            }
        }
        Ok(())
    }

    /// Fails unless `kv` has the key and the value of this index.
    pub(crate) fn check(&self, index: usize, kv: &KeyValue) -> Result<()> {
        ensure!(kv.key == self.key(index), "expected {:?}, got {:?}", self.key(index), kv.key);
        ensure!(kv.value == self.value(index), "wrong value of {:?}", kv.key);
        Ok(())
    }
}

/// Makes the puts in their order, in few transactions. Puts that may share a transaction must have different keys.
pub(crate) async fn store_puts(
    connection: &Connection,
    puts: impl Iterator<Item = pb::PutRequest>,
) -> Result<()> {
    let (target, mut puts) = (connection.method(grpc::TXN), puts.peekable());
    while puts.peek().is_some() {
        let (mut success, mut bytes) = (Vec::new(), 0);
        while success.len() < BATCH_KEYS_MAX
            && let Some(put) =
                puts.next_if(|put| success.is_empty() || bytes + put.value.len() <= BATCH_BYTES_MAX)
        {
            bytes += put.value.len();
            success.push(pb::RequestOp { request: Some(Op::RequestPut(put)) });
        }
        let request = frame(&pb::TxnRequest { success, ..Default::default() });
        connection.unary(&target, request).await.context("store keys")?;
    }
    Ok(())
}

/// Checks the body of a range response as it arrives. It must have all keys of a dataset first; other keys may follow.
pub(crate) struct ListCheck<'a> {
    dataset: &'a Dataset,
    /// The start of a field that has not arrived completely.
    buffer: BytesMut,
    /// Bytes of the message that are not checked yet; `None` before its length has arrived.
    remaining: Option<usize>,
    keys: usize,
    /// The response's own `count`.
    count: i64,
}

impl<'a> ListCheck<'a> {
    /// Starts before the first byte of the body.
    pub(crate) fn new(dataset: &'a Dataset) -> Self {
        Self { dataset, buffer: BytesMut::new(), remaining: None, keys: 0, count: 0 }
    }

    /// Checks the next bytes.
    pub(crate) fn feed(&mut self, chunk: &[u8]) -> Result<()> {
        self.buffer.extend_from_slice(chunk);
        if self.remaining.is_none() && self.buffer.len() >= PREFIX_BYTES {
            ensure!(self.buffer.get_u8() == 0, "the response is compressed");
            self.remaining = Some(usize::try_from(self.buffer.get_u32())?);
        }
        let Some(remaining) = &mut self.remaining else { return Ok(()) };
        while let Some(len) = complete_field_len(&self.buffer)? {
            *remaining = remaining.checked_sub(len).context("more bytes than announced")?;
            // Each field of a protobuf message is a valid message by itself.
            let part = pb::RangeResponse::decode(self.buffer.split_to(len).freeze())?;
            self.count = self.count.max(part.count);
            for kv in &part.kvs {
                if self.keys < self.dataset.count {
                    self.dataset.check(self.keys, kv)?;
                }
                self.keys += 1;
            }
        }
        Ok(())
    }

    /// Fails unless the response was complete.
    pub(crate) fn finish(self) -> Result<()> {
        let Self { dataset, keys, count, .. } = self;
        ensure!(self.remaining == Some(0) && self.buffer.is_empty(), "the response is truncated");
        ensure!(keys >= dataset.count, "{keys} of {} keys", dataset.count);
        ensure!(usize::try_from(count) == Ok(keys), "{keys} keys, but the count is {count}");
        Ok(())
    }
}

/// The length of the first field of a range response, if that field has arrived completely.
fn complete_field_len(bytes: &[u8]) -> Result<Option<usize>> {
    // Field numbers are below 16, so a tag is one byte.
    let Some((tag, mut rest)) = bytes.split_first() else { return Ok(None) };
    if rest.iter().all(|byte| byte & 0x80 != 0) {
        return Ok(None);
    }
    let number = prost::decode_length_delimiter(&mut rest)?;
    let payload = match tag & 7 {
        0 => 0,
        2 => number,
        other => bail!("unexpected wire type {other}"),
    };
    Ok((payload <= rest.len()).then(|| bytes.len() - rest.len() + payload))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(dataset: &Dataset, indexes: &[usize]) -> Vec<u8> {
        let kv = |&index: &usize| KeyValue {
            key: dataset.key(index),
            value: dataset.value(index),
            ..Default::default()
        };
        let kvs = indexes.iter().map(kv).collect();
        let count = indexes.len().try_into().unwrap();
        frame(&pb::RangeResponse { kvs, count, ..Default::default() }).to_vec()
    }

    fn check(dataset: &Dataset, body: &[u8], chunk_bytes: usize) -> Result<()> {
        let mut check = ListCheck::new(dataset);
        body.chunks(chunk_bytes).try_for_each(|chunk| check.feed(chunk))?;
        check.finish()
    }

    #[test]
    fn complete_list_passes_in_chunks_of_any_size() {
        let dataset = Dataset::new("data", 3, 200);
        for chunk_bytes in [1, 7, 1000] {
            check(&dataset, &body(&dataset, &[0, 1, 2, 9]), chunk_bytes).unwrap();
        }
    }

    #[test]
    fn list_with_missing_key_or_wrong_byte_or_missing_end_fails() {
        let dataset = Dataset::new("data", 3, 200);
        let mut changed = body(&dataset, &[0, 1, 2]);
        let truncated = changed[..changed.len() - 2].to_vec();
        changed[100] ^= 1;
        for body in [body(&dataset, &[0, 2, 3]), body(&dataset, &[0, 1]), changed, truncated] {
            assert!(check(&dataset, &body, 7).is_err());
        }
    }
}
