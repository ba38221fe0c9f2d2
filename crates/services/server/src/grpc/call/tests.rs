use std::time::Duration;

use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use rpc::etcdserverpb::kv_client::KvClient;

use super::*;
use crate::listen::test_server::TestServer;
use crate::member::unconnected;
use crate::observe::log_format::lines::Lines;

/// Starts a call, and drops it while it waits.
async fn abandon(call: impl Future) {
    let mut call = Box::pin(call);
    for _ in 0..100 {
        let poll = |context: &mut Context<'_>| Poll::Ready(call.as_mut().poll(context));
        assert!(std::future::poll_fn(poll).await.is_pending(), "it has nothing to wait for");
        tokio::task::yield_now().await;
    }
}

/// Calls that end at their deadline are the slowest, so they must be logged too.
#[tokio::test]
async fn request_stats_are_logged_for_calls_without_a_response() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = unconnected::config(dir.path());
    config.warning_apply_duration = Duration::ZERO;
    let (member, routes) = unconnected::start_without_leader(config);
    let mut client = KvClient::new(routes);
    let (lines, guard) = Lines::gather();
    let put = PutRequest { key: "k".into(), value: "secret".into(), ..PutRequest::default() };
    abandon(client.put(put)).await;
    let delete = DeleteRangeRequest { key: "d".into(), ..DeleteRangeRequest::default() };
    abandon(client.delete_range(delete)).await;
    let range = RangeRequest { key: "r".into(), ..RangeRequest::default() };
    abandon(client.range(range)).await;
    drop(guard);
    let stats = |path, content| lines.with(&["request stats", path, content]);
    assert_eq!(stats("KV/Put", "key:\"k\" value_size:6"), 1);
    assert_eq!(stats("KV/DeleteRange", "key:\"d\""), 1);
    assert_eq!(stats("KV/Range", "key:\"r\""), 1);
    assert_eq!(lines.with(&["apply request took too long", "context canceled", "\"r\""]), 1);
    assert_eq!(lines.with(&["secret"]), 0);
    let consensus = &unconnected::server(&member).metrics.consensus;
    assert_eq!(consensus.failed_proposals.get(), 2);
    member.stop().await;
}

#[tokio::test]
async fn end_of_a_call_knows_its_user_and_key() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
    let [_, user] = unconnected::guard(&routes, &[]).await;
    let (lines, guard) = Lines::gather();
    let mut kv = KvClient::new(routes.clone());
    let put = PutRequest { key: "forbidden".into(), ..PutRequest::default() };
    kv.put(unconnected::by(&user, put)).await.unwrap_err();
    let range = RangeRequest { key: "forbidden".into(), ..RangeRequest::default() };
    kv.range(unconnected::by(&user, range)).await.unwrap_err();
    let unlock = proto::v3lockpb::UnlockRequest { key: "forbidden".into() };
    let mut locks = rpc::v3lockpb::lock_client::LockClient::new(routes);
    locks.unlock(unconnected::by(&user, unlock)).await.unwrap_err();
    drop(guard);
    for method in ["KV/Put", "KV/Range", "Lock/Unlock"] {
        let parts = ["gRPC call failed", method, "u1", "key_bytes", "permission denied"];
        assert_eq!(lines.with(&parts), 1, "{method}");
    }
    assert_eq!(lines.with(&["gRPC call failed", "forbidden"]), 0);
    assert_eq!(lines.with(&["gRPC call failed"]), 3, "inner calls are not logged");
    member.stop().await;
}

#[tokio::test]
async fn end_of_a_gateway_call_knows_the_client_address() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let server = TestServer::start(|_| {}).await;
    let (lines, guard) = Lines::gather();
    let mut connection = server.connect().await;
    let client = connection.local_addr().unwrap().to_string();
    let head = "POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n";
    connection.write_all(format!("{head}Content-Length: 2\r\n\r\n{{}}").as_bytes()).await.unwrap();
    connection.read_to_end(&mut Vec::new()).await.unwrap();
    drop(guard);
    assert_eq!(lines.with(&["gRPC call failed", "KV/Put", &client]), 1);
    server.stop().await;
}
