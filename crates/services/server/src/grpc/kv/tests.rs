use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use prost::Message as _;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use rpc::etcdserverpb::kv_client::KvClient;
use rpc::raw::{RANGE_PATH, TXN_PATH};
use tonic::Code;
use tonic::body::Body;
use tower_service::Service as _;

use super::*;
use crate::access::Credentials;
use crate::config::Config;
use crate::grpc::large_reads::LargeReads;
use crate::http::call_router::CallRouter;
use crate::member::unconnected;

const KEYS: usize = 20;
const VALUE_BYTES: usize = 100_000;

/// Starts a member with the lowest memory limit and 2 MB of values.
async fn start(dir: &std::path::Path) -> (crate::Member, CallRouter, KvClient<CallRouter>) {
    let config = Config { memory_limit: memory::LIMIT_MIN_BYTES, ..unconnected::config(dir) };
    let (member, router) = unconnected::start(config).await;
    let mut client = KvClient::new(router.clone()).max_decoding_message_size(usize::MAX);
    for number in 0..KEYS {
        client.put(put(&format!("k{number:02}"), VALUE_BYTES)).await.unwrap();
    }
    (member, router, client)
}

fn put(key: &str, value_bytes: usize) -> PutRequest {
    let value = vec![b'v'; value_bytes].into();
    PutRequest { key: key.to_owned().into(), value, ..PutRequest::default() }
}

fn all() -> RangeRequest {
    RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() }
}

fn txn(ops: impl IntoIterator<Item = TxnOp>) -> TxnRequest {
    let success = ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
    TxnRequest { success, ..TxnRequest::default() }
}

async fn call(router: &CallRouter, path: &str, message: &[u8]) -> http::Response<Body> {
    let length = u32::try_from(message.len()).unwrap().to_be_bytes();
    let body = Full::new(Bytes::from([&[0], &length[..], message].concat()));
    let request = http::Request::post(path).version(http::Version::HTTP_2);
    let request = request.header("content-type", "application/grpc").body(body).unwrap();
    router.clone().call(request).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn write_txn_with_an_oversized_response_is_applied_and_says_so() {
    let dir = tempfile::tempdir().unwrap();
    let (member, _, mut client) = start(dir.path()).await;
    let ranges = |count| std::iter::repeat_n(TxnOp::RequestRange(all()), count);
    let fitting = client.txn(txn(ranges(3).chain([TxnOp::RequestPut(put("a", 1))]))).await;
    assert!(fitting.unwrap().get_ref().encoded_len() > 3 * KEYS * VALUE_BYTES);

    let refusal = client.txn(txn(ranges(100).chain([TxnOp::RequestPut(put("b", 1))]))).await;
    let refusal = refusal.unwrap_err();
    assert_eq!(refusal.code(), Code::ResourceExhausted);
    assert!(refusal.message().contains("was applied (revision 23)"), "{refusal}");
    let written = client.range(RangeRequest { key: "b".into(), ..RangeRequest::default() }).await;
    assert_eq!(written.unwrap().get_ref().kvs[0].mod_revision, 23);

    let refusal = client.txn(txn(ranges(100))).await.unwrap_err();
    assert!(refusal.message().contains("--memory-limit allows"), "{refusal}");
    assert_eq!(unconnected::server(&member).memory.responses.used(), 0);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn entry_without_a_waiting_client_gets_no_response() {
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
    let server = unconnected::server(&member);
    let responses = crate::driver::response_memory::ResponseMemory::new(server);
    let waiting = server.pipeline.waiters.register(7, Bytes::new());
    assert!(responses.allows(7, 0) && !responses.allows(8, 0));
    drop(waiting);
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_lists_hold_no_memory_and_delay_neither_reads_nor_compactions() {
    let dir = tempfile::tempdir().unwrap();
    let (member, router, mut client) = start(dir.path()).await;
    let sorted = RangeRequest {
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Mod.into(),
        ..all()
    };
    let expected = client.range(sorted.clone()).await.unwrap().into_inner();
    assert_eq!((expected.kvs.len(), &expected.kvs[0].key[..]), (KEYS, &b"k19"[..]));
    let mut unread = Vec::new();
    for _ in 0..100 {
        unread.push(call(&router, RANGE_PATH, &sorted.encode_to_vec()).await);
    }
    assert!(unconnected::server(&member).memory.responses.used() < 100_000);
    assert_eq!(client.range(sorted).await.unwrap().into_inner(), expected);

    let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: true };
    let deleted = client.delete_range(delete).await.unwrap().into_inner();
    assert_eq!(deleted.prev_kvs.len(), KEYS);
    let revision = deleted.header.unwrap().revision;
    client.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    let body = unread.pop().unwrap().into_body().collect().await.unwrap().to_bytes();
    assert_eq!(body[5..], expected.encode_to_vec());
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn txn_with_very_many_operations_is_refused_before_it_is_decoded() {
    let dir = tempfile::tempdir().unwrap();
    let (member, router, _) = start(dir.path()).await;
    let refusal = async |message: &[u8]| {
        let response = call(&router, TXN_PATH, message).await;
        Status::from_header_map(response.headers()).unwrap().message().to_owned()
    };
    // The decoder would report the damaged last field.
    let empty_operations = [b"\x12\x00".repeat(100_000), vec![0xff]].concat();
    assert_eq!(refusal(&empty_operations).await, "etcdserver: too many operations in txn request");
    // No list is too long, but decoding needs more than half of the limit.
    let mut nested = Vec::new();
    for _ in 0..4 {
        let (mut op, mut list) = (Vec::new(), Vec::new());
        prost::encoding::bytes::encode(4, &nested, &mut op);
        prost::encoding::bytes::encode(2, &op, &mut list);
        nested = list.repeat(22);
    }
    assert!(refusal(&nested).await.contains("--memory-limit allows"));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compressed_request_waits_for_the_memory_to_decompress_it() {
    let dir = tempfile::tempdir().unwrap();
    let (member, _, client) = start(dir.path()).await;
    let mut client = client.send_compressed(tonic::codec::CompressionEncoding::Gzip);
    let pool = &unconnected::server(&member).memory.requests;
    let others = pool.force(pool.capacity());
    client.put(put("small", 1)).await.unwrap();
    let mut large = std::pin::pin!(client.put(put("large", 1_000_000)));
    assert!(tokio::time::timeout(Duration::from_millis(500), &mut large).await.is_err());
    drop(others);
    large.await.unwrap();
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn range_stream_pages_shrink_while_memory_is_short() {
    let dir = tempfile::tempdir().unwrap();
    let emulated_version = Some(crate::version::parse_emulated("3.7").unwrap());
    let config = Config { emulated_version, ..unconnected::config(dir.path()) };
    let (member, router) = unconnected::start(config).await;
    let mut client = KvClient::new(router);
    for key in ["k1", "k2", "k3"] {
        client.put(put(key, VALUE_BYTES)).await.unwrap();
    }
    let pool = &unconnected::server(&member).memory.responses;
    for (others, pairs) in [(0, 3), (pool.capacity(), 1)] {
        let _others = pool.force(others);
        let mut pages = client.range_stream(all()).await.unwrap().into_inner();
        let page = pages.message().await.unwrap().unwrap().range_response.unwrap();
        assert_eq!(page.kvs.len(), pairs);
        assert!(pool.used() > others + pairs * VALUE_BYTES);
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn write_txn_whose_range_fails_never_enters_the_log() {
    use proto::authpb::permission::Type;

    let dir = tempfile::tempdir().unwrap();
    let (member, router) = unconnected::start(unconnected::config(dir.path())).await;
    let mut client = KvClient::new(router.clone());
    for _ in 0..3 {
        client.put(put("a", 1)).await.unwrap();
    }
    client.compact(CompactionRequest { revision: 3, physical: true }).await.unwrap();
    let [_, user] = unconnected::guard(&router, &[(Type::Readwrite, "a", "c")]).await;
    let get = |key: &'static str, revision| {
        TxnOp::RequestRange(RangeRequest { key: key.into(), revision, ..RangeRequest::default() })
    };
    let write = || TxnOp::RequestPut(put("b", 1));

    let server = unconnected::server(&member);
    let raft_status = &server.raft.status;
    server.raft.linearizable().await.unwrap();
    let commit = raft_status.commit();
    for (range, error) in [
        (get("a", 2), "required revision has been compacted"),
        (get("a", 99), "required revision is a future revision"),
        (get("secret", 0), "permission denied"),
    ] {
        let refusal = client.txn(unconnected::by(&user, txn([write(), range]))).await.unwrap_err();
        assert!(refusal.message().ends_with(error), "{refusal}");
        assert_eq!(raft_status.commit(), commit, "{error}");
    }

    // A range in the branch that is not taken does not matter.
    let failure = txn([get("a", 2)]).success;
    let request = TxnRequest { failure, ..txn([write(), get("a", 3)]) };
    let response = client.txn(unconnected::by(&user, request)).await.unwrap().into_inner();
    assert_eq!(response.header.unwrap().revision, 5);
    member.stop().await;
}

fn credentials_with(token: &str) -> Credentials {
    let request = unconnected::by(token, ());
    Credentials::of(request.metadata(), request.extensions())
}

fn get_at(revision: i64) -> TxnOp {
    TxnOp::RequestRange(RangeRequest { key: "a".into(), revision, ..RangeRequest::default() })
}

/// Only apply sees keys and leases in the same state.
#[tokio::test(flavor = "multi_thread")]
async fn write_txn_with_a_valid_range_leaves_a_missing_lease_to_apply() {
    let dir = tempfile::tempdir().unwrap();
    let (member, router) = unconnected::start(unconnected::config(dir.path())).await;
    let mut client = KvClient::new(router);
    let server = unconnected::server(&member);
    let large_reads = LargeReads::new(&server.memory);
    for (revision, is_proposed) in [(1, true), (99, false)] {
        let leased = TxnOp::RequestPut(PutRequest { lease: 7, ..put("b", 1) });
        let request = txn([leased, get_at(revision)]);
        let checked =
            txn_ranges::check(server, &large_reads, &Credentials::default(), &request).await;
        assert_eq!(checked.is_ok(), is_proposed, "{checked:?}");
        let refusal = client.txn(request).await.unwrap_err();
        assert_eq!(refusal.message(), "etcdserver: requested lease not found");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn write_txn_with_a_range_verifies_its_token_once() {
    let dir = tempfile::tempdir().unwrap();
    let (member, router) = unconnected::start(unconnected::config(dir.path())).await;
    let [root, _] = unconnected::guard(&router, &[]).await;
    let server = unconnected::server(&member);
    let large_reads = LargeReads::new(&server.memory);
    let request = txn([TxnOp::RequestPut(put("b", 1)), get_at(0)]);
    let credentials = credentials_with(&root);
    let checked = txn_ranges::check(server, &large_reads, &credentials, &request).await;
    // A second verification would fail.
    let invalid = credentials_with("invalid");
    let proposal = Proposal::of_client(&invalid, Op::Txn(request)).identified_as(checked.unwrap());
    assert_eq!(server.raft.propose(proposal).await.unwrap().revision, 2);
    member.stop().await;
}
