use axum::body::Body as Sent;
use http_body_util::BodyExt as _;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message as _;
use proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};
use proto::v3lockpb::LockRequest;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::Code;

use super::*;
use crate::listen::test_server::{TestServer, framed, open_body};

/// Uses a bare HTTP/2 client, because client libraries enforce deadlines themselves.
#[tokio::test(flavor = "multi_thread")]
async fn deadline_ends_every_kind_of_call() {
    let _watchdog = testenv::watchdog();
    let server = TestServer::start(|_| {}).await;
    let lock = || Sent::from(framed(&LockRequest { name: "l".into(), lease: 0 }));
    let held = server.grpc("/v3lockpb.Lock/Lock", &[], lock()).await;
    assert_eq!(held.status.code(), Code::Ok);
    for (path, body) in [
        ("/v3lockpb.Lock/Lock", lock()),
        ("/grpc.health.v1.Health/Watch", Sent::from(vec![0; 5])),
        ("/etcdserverpb.Watch/Watch", open_body(Bytes::from_static(&[0, 0, 0, 0, 2, 0x0a, 0]))),
        ("/etcdserverpb.Lease/LeaseKeepAlive", open_body(Bytes::new())),
        ("/v3electionpb.Election/Observe", Sent::from(vec![0, 0, 0, 0, 3, 0x0a, 1, b'e'])),
    ] {
        let late = server.grpc(path, &[("grpc-timeout", "200m")], body).await;
        let found = (late.http, late.status.code(), late.status.message());
        assert_eq!(found, (200, Code::DeadlineExceeded, "context deadline exceeded"), "{path}");
        let (service, method) = path[1..].split_once('/').unwrap();
        server
            .until_metrics(|page| {
                page.lines().any(|line| {
                    line.starts_with("grpc_server_handled_total{grpc_code=\"DeadlineExceeded\"")
                        && line.contains(&format!("{method}\",grpc_service=\"{service}\""))
                        && line.ends_with(" 1")
                })
            })
            .await;
    }
    // The cancelled call no longer waits for the lock.
    let range = RangeRequest { key: "l/".into(), range_end: "l0".into(), ..Default::default() };
    let mut waiting = 2;
    while waiting != 1 {
        let found = server.grpc("/etcdserverpb.KV/Range", &[], framed(&range).into()).await;
        waiting = RangeResponse::decode(&found.body[5..]).unwrap().count;
    }
    // Calls that finish in time succeed.
    let timely = [("grpc-timeout", "1M")];
    let found = server.grpc("/etcdserverpb.KV/Range", &timely, framed(&range).into()).await;
    assert_eq!(found.status.code(), Code::Ok);
    server.stop().await;
}

/// After a part of a message, Go's client reports any trailers as `Internal: unexpected EOF`.
#[tokio::test(flavor = "multi_thread")]
async fn deadline_does_not_truncate_a_large_range() {
    let _watchdog = testenv::watchdog();
    let server = TestServer::start(|_| {}).await;
    for key in 0..12 {
        let (key, value) = (vec![b'k', key].into(), vec![0; 1_000_000].into());
        let put = framed(&PutRequest { key, value, ..Default::default() });
        let done = server.grpc("/etcdserverpb.KV/Put", &[], put.into()).await;
        assert_eq!(done.status.code(), Code::Ok);
    }
    let io = TokioIo::new(server.connect().await);
    let (mut client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
    let connection = tokio::spawn(connection);
    let range = RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    // The timeout grows in small steps, so that some deadlines pass while the message is sent.
    let mut millis = 1;
    loop {
        let request = http::Request::post("http://localhost/etcdserverpb.KV/Range")
            .header("content-type", "application/grpc")
            .header("grpc-timeout", format!("{millis}m"));
        let request = request.body(Sent::from(framed(&range))).unwrap();
        let call = async { client.send_request(request).await?.into_body().collect().await };
        match call.await.map(http_body_util::Collected::to_bytes) {
            Ok(body) if body.is_empty() => {}
            Ok(body) => break assert_eq!(RangeResponse::decode(&body[5..]).unwrap().kvs.len(), 12),
            // The connection resets a late stream that waits for flow control.
            Err(error) => assert!(format!("{error:?}").contains("CANCEL"), "{error:?}"),
        }
        millis += 1 + millis / 4;
    }
    connection.abort();
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deadline_that_is_malformed_is_refused() {
    let _watchdog = testenv::watchdog();
    let server = TestServer::start(|_| {}).await;
    for (text, http, code, message) in [
        (
            "1x",
            400,
            Code::Internal,
            "malformed grpc-timeout: transport: timeout unit is not recognized: \"1x\"",
        ),
        ("0n", 200, Code::DeadlineExceeded, "context deadline exceeded"),
    ] {
        let headers = [("grpc-timeout", text)];
        let found = server.grpc("/etcdserverpb.KV/Range", &headers, vec![0; 5].into()).await;
        let status = (found.http, found.status.code(), found.status.message());
        assert_eq!(status, (http, code, message));
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deadline_of_a_gateway_call_gives_an_http_status() {
    let _watchdog = testenv::watchdog();
    let server = TestServer::start(|_| {}).await;
    let lock = Sent::from(framed(&LockRequest { name: "l".into(), lease: 0 }));
    assert_eq!(server.grpc("/v3lockpb.Lock/Lock", &[], lock).await.status.code(), Code::Ok);
    for _ in 0..3 {
        let mut connection = server.connect().await;
        let request = "POST /v3/lock/lock HTTP/1.1\r\nHost: a\r\nGrpc-Timeout: 50m\r\nConnection: close\r\n\
            Content-Length: 15\r\n\r\n{\"name\":\"bA==\"}";
        connection.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        connection.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 504 "), "{answer}");
        assert!(answer.contains("context deadline exceeded"), "{answer}");
    }
    server.stop().await;
}
