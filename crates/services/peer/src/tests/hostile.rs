//! Tests of strangers who try to block the peer port, with and without TLS.

use std::net::Ipv4Addr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::*;
use crate::timely::BodyLimits;

/// Smaller than the defaults, to keep the tests short.
const LIMITS: serve::Limits = serve::Limits {
    connections: 40,
    waiting: 20,
    head: Duration::from_millis(1500),
    body: BodyLimits { pause: Duration::from_millis(500), bytes_per_second: 1024 },
    write: Timeouts::DEFAULT.write,
};
/// Time limits that never end a connection within a test.
const PATIENT: serve::Limits = serve::Limits {
    head: PATIENCE,
    body: BodyLimits { pause: PATIENCE, bytes_per_second: 1 },
    ..LIMITS
};

/// A member's peer port, with or without TLS.
struct Port {
    member: Member,
    /// Sends requests as a member would.
    client: PeerClient,
    /// Dials with TLS; `None` if the port does not use it.
    connector: Option<tls::Connector>,
    _folder: tempfile::TempDir,
}

impl Port {
    async fn open(limits: serve::Limits, is_secure: bool) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (acceptor, connector) = if is_secure {
            let generated = tls::generate(folder.path(), &["127.0.0.1".to_owned()], 1).unwrap();
            let settings = tls::Settings {
                pair: Some(generated.pair),
                skip_server_check: true,
                ..tls::Settings::default()
            };
            let acceptor = tls::Acceptor::new(&settings, &["http/1.1"]).unwrap();
            (Some(acceptor), Some(tls::Connector::new(&settings, &[]).unwrap()))
        } else {
            (None, None)
        };
        let address = (Ipv4Addr::LOCALHOST, 0).into();
        let member =
            Member::start_within(1, address, CLUSTER, limits, acceptor, connector.clone()).await;
        let client = PeerClient::new(Dialler::new(PATIENCE, connector.clone()));
        Self { member, client, connector, _folder: folder }
    }

    /// Opens a TCP connection that sends nothing.
    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.member.address).await.unwrap()
    }

    /// Opens a connection for HTTP, with TLS if the port uses it.
    async fn dial(&self) -> tls::Stream {
        let Some(connector) = &self.connector else {
            return tls::Stream::Plain(self.connect().await.into());
        };
        // On a very busy machine the time limit can end the handshake, so try again.
        let secured = async {
            loop {
                if let Ok(stream) = connector.connect(self.connect().await, "127.0.0.1").await {
                    break stream;
                }
            }
        };
        timeout(PATIENCE, secured).await.expect("a handshake within the limits")
    }

    /// Opens a connection and writes `bytes` before a time limit ends it.
    async fn told(&self, bytes: &[u8]) -> tls::Stream {
        let told = async {
            loop {
                let mut stream = self.dial().await;
                if stream.write_all(bytes).await.is_ok() {
                    break stream;
                }
            }
        };
        timeout(PATIENCE, told).await.expect("it is said within the limits")
    }

    /// Builds the head of a request that a member could have sent.
    fn head(&self, path: &str, rest: &str) -> String {
        let headers = &self.member.transport.shared.request_headers;
        let headers: String = headers
            .iter()
            .filter(|(name, _)| **name != headers::PEER_URLS)
            .map(|(name, value)| format!("{name}: {}\r\n", value.to_str().unwrap()))
            .collect();
        format!("POST {path} HTTP/1.1\r\nhost: x\r\n{headers}{rest}\r\n\r\n")
    }

    async fn serves(&self) {
        let question = Question::get("/raft/probing");
        let answer = self.client.call(&self.member.url(), question, PATIENCE).await;
        assert_eq!(answer.unwrap().status, 200);
    }
}

/// Reads until the server closes the connection.
async fn ended(mut socket: impl tokio::io::AsyncRead + Unpin) -> String {
    let mut read = Vec::new();
    let end = timeout(PATIENCE, socket.read_to_end(&mut read)).await;
    // A reset counts as closed too.
    let _ = end.expect("the connection ends");
    String::from_utf8_lossy(&read).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_port_serves_members_during_a_flood_of_silent_connections() {
    for is_secure in [false, true] {
        let port = Port::open(PATIENT, is_secure).await;
        let mut silent = Vec::new();
        // More connections than are allowed, waiting or not.
        for count in 0..3 * PATIENT.connections {
            silent.push(port.connect().await);
            if count % 10 == 0 {
                port.serves().await;
            }
        }
        port.serves().await;
        // The oldest connections were closed before any time limit; the newest are still open.
        let newest = silent.split_off(silent.len() - 5);
        silent.truncate(2 * PATIENT.connections);
        for socket in silent {
            assert_eq!(ended(socket).await, "");
        }
        for socket in newest {
            let mut byte = [0];
            let nothing = socket.try_read(&mut byte).unwrap_err();
            assert_eq!(nothing.kind(), std::io::ErrorKind::WouldBlock);
        }
        port.member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_3_6_14_slow_peer_connections_end_at_the_limits() {
    for is_secure in [false, true] {
        let port = Port::open(LIMITS, is_secure).await;
        let half_a_head = port.told(b"GET /raft/probing HTTP/1.1\r\nhost:").await;
        let length = format!("content-length: {}", u64::MAX >> 2);
        let huge = port.told(port.head("/raft", &length).as_bytes()).await;
        let head = port.head("/raft/snapshot", "content-length: 100");
        let cut = port.told(&[head.as_bytes(), &[0; 8]].concat()).await;
        let head = port.head("/raft", "transfer-encoding: chunked");
        let (slow, mut trickle) = tokio::io::split(port.told(head.as_bytes()).await);
        let trickle = tokio::spawn(async move {
            // Runs until the connection is closed.
            while trickle.write_all(b"1\r\nx\r\n").await.is_ok() {
                sleep(Duration::from_millis(20)).await;
            }
        });
        port.serves().await;
        assert_eq!(ended(half_a_head).await, "");
        for (what, answer) in [
            ("Content-Length", ended(huge).await),
            ("a body that trickles", ended(slow).await),
            ("a snapshot", ended(cut).await),
        ] {
            assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 400"), "{what}: {answer}");
        }
        let answered = async {
            loop {
                let asked = port.told(b"GET /raft/probing HTTP/1.1\r\nhost: x\r\n\r\n").await;
                let answer = ended(asked).await;
                // The request was sent in time but read too late, so try again.
                if !answer.is_empty() {
                    break answer;
                }
            }
        };
        let answer = timeout(PATIENCE, answered).await.expect("an answer");
        assert!(answer.starts_with("HTTP/1.1 200"), "and ends when no other follows: {answer}");
        trickle.await.unwrap();
        port.serves().await;
        assert!(port.member.files().is_empty());
    }
}

/// The texts show which timeout it was: that of the `tls` crate says "TLS handshake timeout".
#[tokio::test]
async fn tls_handshake_that_stalls_ends_at_the_read_timeout_on_both_sides() {
    let (lines, _told) = log_format::lines::Lines::gather();
    let timeouts = Timeouts { read: Duration::from_millis(20), write: PATIENCE };
    let port = Port::open(serve::Limits::new(timeouts), true).await;
    assert_eq!(ended(port.connect().await).await, "");
    assert_eq!(lines.with(&["WARN", "rejected connection on peer endpoint", "i/o timeout"]), 1);

    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", silent.local_addr().unwrap());
    let client = PeerClient::new(Dialler::new(PATIENCE, port.connector).with_timeouts(timeouts));
    let error = client.call(&url, Question::get("/raft/probing"), PATIENCE).await.unwrap_err();
    assert!(error.to_string().ends_with("TLS handshake: i/o timeout"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_port_closes_only_connections_that_send_garbage() {
    let endless_head = [b"GET / HTTP/1.1\r\n".to_vec(), b"a: b\r\n".repeat(100_000)].concat();
    let garbage: [&[u8]; 6] = [
        b"\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\r\n\r\n",
        b"\x16\x03\x01\x40\x00\x01\xff\xff\xff",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"POST /raft HTTP/1.1\r\ncontent-length: -1\r\n\r\n",
        b"POST /raft HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\nffffffffffffffffff\r\n",
        &endless_head,
    ];
    for is_secure in [false, true] {
        let port = Port::open(LIMITS, is_secure).await;
        for bytes in garbage {
            // Once directly over TCP, and once with TLS if the port uses it.
            let mut bare = port.connect().await;
            let _ = bare.write_all(bytes).await;
            let mut dialled = port.dial().await;
            let _ = dialled.write_all(bytes).await;
            port.serves().await;
            ended(bare).await;
            let answer = ended(dialled).await;
            assert!(!answer.starts_with("HTTP/1.1 2"), "{answer}");
            // If the garbage ran into the head timeout, the idle connection is reaching it at this moment too.
            port.client.close_idle();
        }
        port.serves().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_client_learns_that_its_certificate_was_refused() {
    let folder = tempfile::tempdir().unwrap();
    let generated = tls::generate(folder.path(), &["127.0.0.1".to_owned()], 1).unwrap();
    let trusted_ca = Some(generated.pair.certificate.clone());
    let dialling = tls::Settings {
        pair: Some(generated.pair.clone()),
        skip_server_check: true,
        ..tls::Settings::default()
    };
    let names = tls::Names::of(vec!["nobody".to_owned()], Vec::new()).unwrap();
    let accepting = tls::Settings { trusted_ca, client_cert_auth: true, names, ..dialling.clone() };
    let acceptor = tls::Acceptor::new(&accepting, &["http/1.1"]).unwrap();
    let address = (Ipv4Addr::LOCALHOST, 0).into();
    let member = Member::start_within(1, address, CLUSTER, PATIENT, Some(acceptor), None).await;
    let connector = tls::Connector::new(&dialling, &[]).unwrap();
    let client = PeerClient::new(Dialler::new(PATIENCE, Some(connector)));
    let url = format!("https://{}", member.address);
    let told = async {
        loop {
            let question = Question::get("/raft/probing");
            // If the request was already being written, the connection can break before the alert is read.
            let refused = client.call(&url, question, PATIENCE).await.unwrap_err().to_string();
            if refused == "remote error: tls: bad certificate" {
                break;
            }
        }
    };
    timeout(PATIENCE, told).await.expect("it is told");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_without_a_database_does_not_reach_raft() {
    let mut members = connected([1, 2]).await;
    let metadata =
        raft::SnapshotMetadata { index: LogIndex(7), term: Term(2), ..Default::default() };
    let snapshot = raft::Snapshot { metadata, ..Default::default() };
    let snapshot = message(1, 2, 2, Body::Snapshot(Box::new(snapshot)));
    let shared = &members[0].transport.shared;
    let question = Question::post("/raft", raft::codec::encode_message(&snapshot))
        .with_headers(shared.request_headers.clone());
    let answer = shared.client.call(&members[1].url(), question, PATIENCE).await.unwrap();
    assert_eq!(answer.to_string(), "500 Internal Server Error: error processing raft message");
    members[0].transport.send(vec![heartbeat(1, 2, 5)]);
    assert_eq!(members[1].next().await, heartbeat(1, 2, 5), "and nothing before it");
}
