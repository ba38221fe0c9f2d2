use tower_service::Service as _;

use super::*;
use crate::config::Url;
use crate::member::unconnected;

fn hashed(hash: u32, revision: i64, compact_revision: i64) -> RevisionHash {
    RevisionHash { hash, revision, compact_revision, is_comparable: true }
}

fn peer(id: u64, hash: u32, compact_revision: i64) -> Peer {
    Peer { id, hash: Some(PeerHash { hash, compact_revision, current_revision: 10 }) }
}

const SILENT: Peer = Peer { id: 9, hash: None };

#[test]
fn initial_corrupt_check_compares_hashes_of_the_same_compact_revision() {
    let own = hashed(1, 10, 5);
    let peers = [peer(2, 1, 5), peer(3, 1, 4), SILENT];
    assert_eq!(differing(own, &peers), 0);
    assert_eq!(differing(own, &[peer(2, 7, 4)]), 0, "compacted differently");
    assert_eq!(differing(own, &[peer(2, 7, 5), peer(3, 8, 5)]), 2);
}

#[test]
fn initial_corrupt_check_waits_longer_for_a_database_that_takes_long_to_hash() {
    let seconds = Duration::from_secs;
    assert_eq!(limit_at_start(seconds(7), Duration::ZERO), seconds(7));
    assert_eq!(limit_at_start(seconds(7), seconds(20)), seconds(67));
}

#[test]
fn corrupt_check_names_the_first_member_that_differs() {
    let kv = |hash, revision, compact_revision| mvcc::HashKv {
        hashed: hashed(hash, revision, compact_revision),
        current_revision: 10,
    };
    let check = |before: mvcc::HashKv, after: mvcc::HashKv, peers: &[Peer], expected| {
        assert_eq!(suspect(1, &before, &after, peers), expected, "{before:?} {after:?} {peers:?}");
    };
    let same = kv(1, 10, 5);
    check(same, same, &[peer(2, 1, 5), SILENT], None);
    check(same, kv(2, 10, 5), &[], Some(1));
    check(same, kv(2, 11, 5), &[], None);
    check(same, same, &[peer(2, 1, 5), peer(3, 7, 5)], Some(3));
    check(same, same, &[peer(2, 7, 4)], None);
    check(same, same, &[peer(2, 7, 6)], Some(2));
    let ahead = PeerHash { hash: 1, compact_revision: 5, current_revision: 11 };
    check(same, same, &[Peer { id: 4, hash: Some(ahead) }], Some(4));
}

#[test]
fn hashes_of_a_compacted_store_without_keys_raise_no_alarm() {
    let empty = |hash| RevisionHash { is_comparable: false, ..hashed(hash, 10, 5) };
    let [before, after] =
        [1, 2].map(|hash| mvcc::HashKv { hashed: empty(hash), current_revision: 10 });
    assert_eq!(differing(empty(1), &[peer(2, 7, 5)]), 0);
    assert_eq!(suspect(1, &before, &after, &[peer(2, 7, 5)]), None);
    assert_eq!(suspect(1, &before, &after, &[peer(2, 7, 6)]), Some(2));
}

#[test]
fn compact_hash_check_names_the_members_outside_the_majority() {
    let own = hashed(1, 10, 5);
    for (peers, expected) in [
        (vec![peer(2, 1, 5), peer(3, 1, 5)], Verdict::Equal),
        (vec![peer(2, 1, 5), SILENT], Verdict::Incomplete),
        (vec![peer(2, 1, 5), peer(3, 7, 4)], Verdict::Incomplete),
        (vec![peer(2, 1, 5), peer(3, 7, 5)], Verdict::Corrupt(vec![3])),
        (vec![peer(2, 7, 5), peer(3, 7, 5)], Verdict::Corrupt(vec![1])),
        (vec![peer(2, 7, 5), peer(3, 8, 5)], Verdict::Corrupt(vec![0])),
        (vec![peer(2, 7, 5), SILENT], Verdict::Corrupt(vec![0])),
    ] {
        assert_eq!(verdict(1, own, &peers), expected, "{peers:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_check_passes_on_a_single_member_and_corrupt_alarm_stops_writes() {
    use proto::etcdserverpb::PutRequest;
    use proto::etcdserverpb::internal_raft_request::Request as Op;

    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
    let server = unconnected::server(&member);
    let put = || Op::Put(PutRequest { key: "k".into(), ..PutRequest::default() });
    server.raft.propose(put().into()).await.unwrap();
    check(server).await.unwrap();
    check_compactions(server, &mut 0).await;
    server.raft.propose(put().into()).await.unwrap();
    raise_corrupt_alarm(server, 0).await;
    let refused = server.raft.propose(put().into()).await.map(drop).unwrap_err();
    assert_eq!(refused.to_string(), "corrupt cluster");
    member.stop().await;
}

/// A member of another cluster may have taken over a peer URL. Its hash would raise a false alarm.
#[tokio::test(flavor = "multi_thread")]
async fn corrupt_check_gets_no_hash_from_a_member_of_another_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
    let own = unconnected::server(&member).local.cluster_id.0;
    for (cluster_id, expected) in
        [(own, StatusCode::OK), (own ^ 1, StatusCode::PRECONDITION_FAILED)]
    {
        let request = http::Request::get("/members/hashkv")
            .header(peer::CLUSTER_ID, format!("{cluster_id:x}"))
            .body(axum::body::Body::from("{}"))
            .unwrap();
        let response = unconnected::peer_routes(&member).call(request).await.unwrap();
        assert_eq!(response.status(), expected);
    }
    member.stop().await;
}

/// Returns TLS settings with a new CA, and a certificate of it for 127.0.0.1.
fn mutual_tls(folder: &std::path::Path) -> tls::Settings {
    use testenv::pki;
    let ca = pki::ca(pki::params("ca", &[]), &folder.join("ca.pem"));
    let [certificate, key] =
        pki::sign(&ca, &pki::params("member", &["127.0.0.1"]), folder, "member");
    let (pair, trusted_ca) = (Some(tls::Pair { certificate, key }), Some(folder.join("ca.pem")));
    tls::Settings { pair, trusted_ca, client_cert_auth: true, ..tls::Settings::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_check_gets_hashes_from_peers_that_require_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("https://{}", testenv::reserve_address().unwrap());
    let peers = vec![Url::parse(&url).unwrap()];
    let clients = vec![Url::parse(&format!("unix://{}/clients", dir.path().display())).unwrap()];
    let config = Config {
        listen_peer_urls: peers.clone(),
        initial_advertise_peer_urls: peers.clone(),
        initial_cluster: vec![("default".to_owned(), peers)],
        listen_client_urls: clients.clone(),
        advertise_client_urls: clients,
        peer_tls: mutual_tls(dir.path()),
        ..unconnected::config(&dir.path().join("data"))
    };
    let member = crate::Member::start(config).await.unwrap();
    let server = unconnected::server(&member);
    // The member takes its own peer port for that of another member.
    let hash_client = HashClient {
        client: server.peers.client(),
        cluster_id: server.local.cluster_id,
        member_id: MemberId(0),
        limit: server.config.request_timeout(),
    };
    let found = hash_client.hash_of(&url, 1).await.map(|found| found.hash);
    assert_eq!(found, Some(hash_kv(&server.storage, 0).await.unwrap().hashed.hash));
    member.stop().await;
}
