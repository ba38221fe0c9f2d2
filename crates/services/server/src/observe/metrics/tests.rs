use proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, MemberPromoteRequest, PutRequest,
    RangeRequest,
};
use rpc::health::{HealthCheckResponse, HealthListRequest, HealthListResponse};
use tokio::io::AsyncWriteExt as _;
use tonic::Code;

use crate::listen::test_server::{TestServer, framed};

/// The expected figures are those that etcd shows after the same calls.
#[tokio::test(flavor = "multi_thread")]
async fn metrics_count_calls_as_etcd_does() {
    let server = TestServer::start(|config| config.metrics_extensive = true).await;
    // Every method has a duration from the start, except those that etcd registers late.
    server
        .until_metrics(|page| {
            let begun = |method: &str| {
                let labels = format!("{{grpc_method=\"{method}\"");
                page.contains(&format!("grpc_server_handling_seconds_count{labels}"))
                    && page.contains(&format!("grpc_server_started_total{labels}"))
            };
            begun("Put") && begun("List") && !begun("Lock") && !begun("Campaign")
        })
        .await;
    let leased = PutRequest { key: "k".into(), lease: 5, ..PutRequest::default() };
    let late = RangeRequest { key: "k".into(), revision: 99, ..RangeRequest::default() };
    for (path, body, code) in [
        ("/etcdserverpb.Lease/LeaseGrant", framed(&LeaseGrantRequest { ttl: 60, id: 5 }), Code::Ok),
        ("/etcdserverpb.KV/Put", framed(&leased), Code::Ok),
        ("/etcdserverpb.Lease/LeaseRevoke", framed(&LeaseRevokeRequest { id: 5 }), Code::Ok),
        ("/etcdserverpb.KV/Range", framed(&late), Code::OutOfRange),
        ("/etcdserverpb.Auth/AuthStatus", framed(&()), Code::Ok),
        (
            "/etcdserverpb.Cluster/MemberPromote",
            framed(&MemberPromoteRequest { id: 77 }),
            Code::NotFound,
        ),
    ] {
        let answer = server.grpc(path, &[], body.into()).await;
        assert_eq!(answer.status.code(), code, "{path}");
    }
    for line in [
        "etcd_mvcc_delete_total 1",
        "etcd_mvcc_range_total 1",
        "etcd_server_apply_duration_seconds_count{op=\"unknown\",success=\"true\",version=\"v3\"} 1",
        "etcd_server_learner_promote_failures{Reason=\"membership: ID not found\"} 1",
    ] {
        server.until_metrics(|page| page.lines().any(|found| found == line)).await;
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn health_list_returns_the_servers_status() {
    let server = TestServer::start(|_| {}).await;
    let list = framed(&HealthListRequest {});
    let answer = server.grpc("/grpc.health.v1.Health/List", &[], list.into()).await;
    let serving = HealthCheckResponse { status: 1 };
    let expected = HealthListResponse { statuses: [(String::new(), serving)].into() };
    assert_eq!(answer.body, framed(&expected));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_count_refused_calls_cancelled_watches_and_background_work() {
    let server = TestServer::start(|_| {}).await;
    let put = PutRequest { key: "k".into(), ..PutRequest::default() };
    let compact = CompactionRequest { revision: 2, physical: true };
    for (path, body) in [
        ("/etcdserverpb.Lease/LeaseGrant", framed(&LeaseGrantRequest { ttl: 1, id: 5 })),
        ("/etcdserverpb.KV/Put", framed(&put)),
        ("/etcdserverpb.KV/Compact", framed(&compact)),
    ] {
        assert_eq!(server.grpc(path, &[], body.into()).await.status.code(), Code::Ok, "{path}");
    }
    let has = async |line: &str| {
        server.until_metrics(|page| page.lines().any(|found| found == line)).await;
    };
    let handled = |code: &str, method: &str, service: &str, kind: &str| {
        format!(
            "grpc_server_handled_total{{grpc_code=\"{code}\",grpc_method=\"{method}\",\
             grpc_service=\"etcdserverpb.{service}\",grpc_type=\"{kind}\"}} 1"
        )
    };

    let mut client = server.connect().await;
    let watch = r#"{"create_request":{"key":"aw=="}}"#;
    let head = format!("POST /v3/watch HTTP/1.1\r\nhost: a\r\ncontent-length: {}", watch.len());
    client.write_all(format!("{head}\r\n\r\n{watch}").as_bytes()).await.unwrap();
    has("etcd_debugging_mvcc_watcher_total 1").await;
    drop(client);
    has(&handled("Canceled", "Watch", "Watch", "bidi_stream")).await;
    has("etcd_debugging_mvcc_watcher_total 0").await;

    has("etcd_cluster_version{cluster_version=\"3.5\"} 1").await;
    has("etcd_debugging_server_lease_expired_total 1").await;
    server
        .until_metrics(|page| {
            let is_positive = |name: &str| {
                let value = page.lines().find_map(|line| line.strip_prefix(name));
                value.is_some_and(|value| value.trim().parse::<f64>().unwrap() > 0.0)
            };
            is_positive("etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds_count")
                && is_positive("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds_sum")
                && is_positive("etcd_disk_wal_write_duration_seconds_count")
        })
        .await;

    let range = framed(&RangeRequest { key: "k".into(), ..RangeRequest::default() });
    server.enable_auth().await;
    server.grpc("/etcdserverpb.KV/Range", &[("token", "wrong")], range.into()).await;
    has(&handled("Unauthenticated", "Range", "KV", "unary")).await;
    server.stop().await;
}
