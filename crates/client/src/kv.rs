//! Key-value calls.

use bytes::Bytes;
use proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use rpc::etcdserverpb::kv_client::KvClient;

use crate::client::{Client, call};
use crate::error::Result;

impl Client {
    /// Reads keys.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse> {
        self.range_within(request, usize::MAX).await
    }

    /// Reads keys. A response above `bytes_max` fails with [`tonic::Code::OutOfRange`] before it is buffered.
    pub async fn range_within(
        &self,
        request: RangeRequest,
        bytes_max: usize,
    ) -> Result<RangeResponse> {
        call!(self, Repeatable, KvClient::range, request, bytes_max).await
    }

    /// Reads keys through `RangeStream` (etcd 3.7), which needs less memory on the server, and joins the pages.
    pub async fn range_stream(&self, request: RangeRequest) -> Result<RangeResponse> {
        self.in_time(async {
            let opening = self.open_stream(request, |transport, request| async move {
                let mut stub = KvClient::new(transport).max_decoding_message_size(usize::MAX);
                stub.range_stream(request).await
            });
            let mut pages = opening.await?;
            let mut joined = RangeResponse::default();
            while let Some(page) = pages.message().await? {
                let RangeResponse { header, mut kvs, more, count } =
                    page.range_response.unwrap_or_default();
                joined.kvs.append(&mut kvs);
                // Only the last page has the other fields.
                joined = RangeResponse { header, more, count, ..joined };
            }
            Ok(joined)
        })
        .await
    }

    /// Writes a key.
    pub async fn put_with(&self, request: PutRequest) -> Result<PutResponse> {
        call!(self, NonRepeatable, KvClient::put, request, usize::MAX).await
    }

    /// Deletes keys.
    pub async fn delete_range(&self, request: DeleteRangeRequest) -> Result<DeleteRangeResponse> {
        call!(self, NonRepeatable, KvClient::delete_range, request, usize::MAX).await
    }

    /// Runs a transaction.
    pub async fn txn(&self, request: TxnRequest) -> Result<TxnResponse> {
        call!(self, NonRepeatable, KvClient::txn, request, usize::MAX).await
    }

    /// Compacts the key history up to a revision.
    pub async fn compact(&self, request: CompactionRequest) -> Result<CompactionResponse> {
        call!(self, NonRepeatable, KvClient::compact, request).await
    }

    /// Writes one key without options.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<PutResponse> {
        self.put_with(PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() })
            .await
    }

    /// Reads one key without options.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<RangeResponse> {
        self.range(RangeRequest { key: key.into(), ..RangeRequest::default() }).await
    }

    /// Deletes one key without options.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<DeleteRangeResponse> {
        self.delete_range(DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() })
            .await
    }
}

/// Returns the end of the range of all keys with a prefix: the prefix, cut after its last byte below 0xff, which is
/// increased by one. If there is no such byte, returns NUL (no end).
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if let Some(raised) = last.checked_add(1) {
            end.push(raised);
            return Bytes::from(end);
        }
    }
    Bytes::from_static(&[0])
}

/// Returns key and range end for a request for all keys with a prefix. An empty prefix stands for all keys.
pub fn range_of_prefix(prefix: Bytes) -> (Bytes, Bytes) {
    if prefix.is_empty() {
        return (Bytes::from_static(&[0]), Bytes::from_static(&[0]));
    }
    let end = prefix_end(&prefix);
    (prefix, end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_is_the_first_key_after_the_prefix() {
        let check = |prefix: &[u8], end: &[u8]| assert_eq!(prefix_end(prefix), end, "{prefix:?}");
        check(b"a", b"b");
        check(b"a\xff", b"b");
        check(b"a\xff\xff", b"b");
        check(b"\xff\xff", b"\0");
        check(b"", b"\0");
    }
}
