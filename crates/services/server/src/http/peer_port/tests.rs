//! Sends the requests of the fuzz corpus, and mutations of them, to all routes of a complete member's peer port.

use std::path::Path;

use axum::body::{Body as HttpBody, to_bytes};
use peer::fuzz;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use tower_service::Service as _;

use crate::config::Url;
use crate::member::unconnected;
use crate::version::parse_emulated;

async fn answered(routes: &axum::Router, bytes: &[u8]) -> Option<(u16, String)> {
    let (request, _) = fuzz::request(bytes)?;
    let response = routes.clone().call(request).await.unwrap_or_else(|never| match never {});
    let (head, body) = response.into_parts();
    let is_answer =
        matches!(head.status.as_u16(), 200 | 204 | 400 | 404 | 405 | 408 | 410 | 412 | 413 | 500);
    assert!(is_answer, "{}: {}", head.status, String::from_utf8_lossy(bytes));
    let body =
        to_bytes(HttpBody::new(body), 64 * 1024).await.expect("an answer is short and whole");
    Some((head.status.as_u16(), String::from_utf8_lossy(&body).into_owned()))
}

#[test]
fn peer_port_answers_after_any_request() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let data_dir = tempfile::tempdir().unwrap();
    let (routes, _member) = runtime.block_on(async {
        let (member, _) = unconnected::start(unconnected::config(data_dir.path())).await;
        (unconnected::peer_routes(&member), member)
    });
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz/corpus/peer_requests");
    let mut seeds: Vec<_> =
        std::fs::read_dir(corpus).unwrap().map(|file| file.unwrap().path()).collect();
    seeds.sort();
    let seeds: Vec<Vec<u8>> = seeds.iter().map(|path| std::fs::read(path).unwrap()).collect();
    let mut ok = 0;
    for seed in &seeds {
        let (status, _) = runtime.block_on(answered(&routes, seed)).unwrap();
        ok += usize::from(status == 200);
    }
    assert!(ok >= 5, "members, version, hash, downgrade and probing are answered: {ok}");
    let changed =
        (any::<prop::sample::Index>(), any::<prop::sample::Index>(), any::<u8>(), any::<bool>());
    let mut runner =
        TestRunner::new(Config { cases: 1000, failure_persistence: None, ..Config::default() });
    let outcome = runner.run(&changed, |(seed, at, byte, is_cut)| {
        let mut bytes = seed.get(&seeds).clone();
        let at = at.index(bytes.len());
        match is_cut {
            true => bytes.truncate(at),
            false => bytes[at] = byte,
        }
        runtime.block_on(answered(&routes, &bytes));
        Ok(())
    });
    outcome.unwrap();
    let hash = runtime.block_on(answered(&routes, b"GET /members/hashkv\n\n{}")).unwrap();
    assert!(hash.0 == 200 && hash.1.contains("hash"), "{hash:?}");
}

/// As in etcd 3.6.14, these requests have a size limit; older versions read lease requests to their end.
#[tokio::test(flavor = "multi_thread")]
async fn etcd_3_6_14_peer_request_bodies_are_limited() {
    let data_dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(unconnected::config(data_dir.path())).await;
    let mut routes = unconnected::peer_routes(&member);
    for (method, path, status) in [
        ("POST", "/leases", 413),
        ("POST", "/retcd/leases", 413),
        ("POST", "/leases/internal", 413),
        ("GET", "/members/hashkv", 400),
    ] {
        let endless = tokio_stream::iter(std::iter::repeat_with(|| {
            Ok::<_, std::convert::Infallible>(vec![b'0'; 1024])
        }));
        let request = http::Request::builder().method(method).uri(path);
        let request = request.body(HttpBody::from_stream(endless)).unwrap();
        let answer = routes.call(request).await.unwrap();
        assert_eq!(answer.status().as_u16(), status, "{path}");
    }
    member.stop().await;
}

/// etcd 3.5.16 answers gRPC there without TLS, and ends the connection with TLS; 3.6 and 3.7 never answer.
#[tokio::test]
async fn peer_port_serves_grpc_only_as_etcd_3_5_without_certificates() {
    let plain = "http://127.0.0.1:2379";
    let secure = "https://127.0.0.1:2379";
    for (version, has_tls, client_urls, client_cert_auth, serves) in [
        ("3.5", false, plain, false, true),
        ("3.6", false, plain, false, false),
        ("3.7", false, plain, false, false),
        ("3.5", true, plain, false, false),
        ("3.5", false, secure, false, true),
        // A client without a certificate would get around the check of the client port.
        ("3.5", false, secure, true, false),
        // That client port needs no certificates either.
        ("3.5", false, plain, true, true),
        // A remote client would get around the permissions of the socket.
        ("3.5", false, "unix:///run/etcd.sock", false, false),
    ] {
        let data_dir = tempfile::tempdir().unwrap();
        let mut config = unconnected::config(data_dir.path());
        config.emulated_version = Some(parse_emulated(version).unwrap());
        config.listen_client_urls = Url::parse_list(client_urls).unwrap();
        config.client_tls.client_cert_auth = client_cert_auth;
        let (member, _) = unconnected::start(config).await;
        let found = super::serves_grpc(unconnected::server(&member), has_tls);
        assert_eq!(found, serves, "{version} {has_tls} {client_urls} {client_cert_auth}");
        member.stop().await;
    }
}

#[tokio::test]
async fn quarantined_member_refuses_leases_and_hashes_to_its_peers() {
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
    unconnected::server(&member).health.quarantined.set(true);
    for (method, path, status) in [
        ("POST", "/leases", 503),
        ("POST", "/retcd/leases", 503),
        ("POST", "/leases/internal", 503),
        ("GET", "/members/hashkv", 503),
        ("GET", "/members", 200),
        ("GET", "/version", 200),
    ] {
        let request = http::Request::builder().method(method).uri(path);
        let request = request.body(HttpBody::empty()).unwrap();
        let response = unconnected::peer_routes(&member).call(request).await.unwrap();
        assert_eq!(response.status(), status, "{path}");
    }
    member.stop().await;
}
