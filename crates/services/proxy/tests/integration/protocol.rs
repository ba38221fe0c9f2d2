//! Compression, size limits and metrics.

use proto::etcdserverpb::watch_request::RequestUnion;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest, MemberListRequest,
    WatchRequest,
};
use rpc::etcdserverpb::cluster_client::ClusterClient;
use rpc::etcdserverpb::kv_client::KvClient;
use rpc::etcdserverpb::lease_client::LeaseClient;
use rpc::etcdserverpb::watch_client::WatchClient;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::{Code, Status};

use super::*;

fn put_of(value_bytes: usize) -> PutRequest {
    PutRequest { key: "k".into(), value: vec![0; value_bytes].into(), ..PutRequest::default() }
}

fn watch_of(key: Bytes) -> tokio_stream::Once<WatchRequest> {
    let create = WatchCreateRequest { key, ..WatchCreateRequest::default() };
    tokio_stream::once(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
}

#[tokio::test]
async fn gzip_requests_are_accepted() {
    let cluster = Cluster::start();
    let proxy = cluster.proxy().await;
    let client = proxy.client().await;
    let mut kv = KvClient::new(client.transport()).send_compressed(Gzip);
    kv.put(put_of(200_000)).await.unwrap();
    assert_eq!(get(&client, "k").await.len(), 200_000);
    let mut watch = WatchClient::new(client.transport()).send_compressed(Gzip);
    let mut responses = watch.watch(watch_of("k".into())).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);
    let mut lease = LeaseClient::new(client.transport()).send_compressed(Gzip);
    lease.lease_grant(LeaseGrantRequest { id: 7, ttl: 600 }).await.unwrap();
    let found = lease.lease_time_to_live(LeaseTimeToLiveRequest { id: 7, keys: false }).await;
    assert_eq!(found.unwrap().into_inner().granted_ttl, 600);
    let renewals =
        lease.lease_keep_alive(tokio_stream::once(LeaseKeepAliveRequest { id: 7 })).await;
    assert_eq!(renewals.unwrap().into_inner().message().await.unwrap().unwrap().ttl, 600);
    let mut members = ClusterClient::new(client.transport()).send_compressed(Gzip);
    let list = members.member_list(MemberListRequest::default()).await.unwrap();
    assert_eq!(list.into_inner().members.len(), 1);
}

#[tokio::test]
async fn oversized_messages_get_the_errors_of_etcd() {
    let check = |status: Status, end: &str| {
        assert_eq!(status.code(), Code::ResourceExhausted, "{status:?}");
        let text = status.message();
        assert!(text.starts_with("grpc: received message ") && text.ends_with(end), "{text}");
    };
    let cluster = Cluster::start();
    let proxy = Proxy::start(Options { recv_bytes_max: 1000, ..cluster.options() }).await;
    let client = proxy.client().await;
    let mut kv = KvClient::new(client.transport());
    check(kv.put(put_of(5_000_000)).await.unwrap_err(), "larger than max (5000008 vs. 4194304)");
    let compressed = kv.clone().send_compressed(Gzip).put(put_of(4_200_000)).await;
    check(compressed.unwrap_err(), "after decompression larger than max 4194304");
    let watch =
        WatchClient::new(client.transport()).watch(watch_of(vec![0; 5_000_000].into())).await;
    check(watch.unwrap().into_inner().message().await.unwrap_err(), " vs. 4194304)");
    // A response of the cluster above `--max-recv-bytes`.
    kv.put(put_of(2000)).await.unwrap();
    check(kv.range(range_of("k")).await.unwrap_err(), " vs. 1000)");
}

#[tokio::test]
async fn metrics_are_a_members_and_fail_cleanly_without_one() {
    let cluster = Cluster::start();
    let proxy = cluster.proxy().await;
    assert!(proxy.http("/metrics").await.1.contains("\netcd_server_has_leader 1\n"));
    let Cluster { member, _folder } = cluster;
    member.kill().unwrap();
    let (status, _) = proxy.http("/metrics").await;
    assert_eq!(status, "HTTP/1.1 500 Internal Server Error");
    assert_eq!(proxy.metric("cache_hits").await, 0);
}

#[tokio::test]
async fn metrics_are_compressed_on_request() {
    let cluster = Cluster::start();
    let proxy = cluster.proxy().await;
    for path in ["/metrics", "/proxy/metrics"] {
        let mut stream = TcpStream::connect(proxy.address).await.unwrap();
        let headers = "Host: proxy\r\nConnection: close\r\nAccept-Encoding: gzip";
        stream
            .write_all(format!("GET {path} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())
            .await
            .unwrap();
        let mut response = Vec::new();
        within("response", stream.read_to_end(&mut response)).await.unwrap();
        let text = String::from_utf8_lossy(&response).to_lowercase();
        assert!(text.contains("\r\ncontent-encoding: gzip\r\n"), "{path}: {text}");
        assert!(response.windows(3).any(|bytes| bytes == b"\x1f\x8b\x08"), "{path}");
    }
}

#[tokio::test]
async fn watches_beyond_the_stream_limit_of_the_member_are_served_beside_other_calls() {
    let cluster = Cluster::with(&["--max-concurrent-streams=8"]);
    let proxy = cluster.proxy().await;
    let client = proxy.client().await;
    let mut watches = Vec::new();
    for number in 0..20 {
        let key = Bytes::from(format!("k{number}"));
        client.put(key.clone(), "v").await.unwrap();
        let request = WatchCreateRequest { key, start_revision: 1, ..Default::default() };
        let mut watch = client.watch(request).await.unwrap();
        assert!(within("creation", watch.next()).await.unwrap().unwrap().created);
        assert_eq!(within("event", watch.next()).await.unwrap().unwrap().events.len(), 1);
        watches.push(watch);
    }
    client.put("k0", "w").await.unwrap();
    assert_eq!(within("event", watches[0].next()).await.unwrap().unwrap().events.len(), 1);
}
