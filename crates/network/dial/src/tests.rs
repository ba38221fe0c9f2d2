//! Lookups from files and name servers of their own, and connections to addresses that do not answer.

#![expect(clippy::cast_possible_truncation, reason = "the messages of these tests are short")]

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream as BlockingStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use locks::Mutex;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, UdpSocket};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::resolver::Resolver;

/// Longer than any test needs, and shorter than the time in which the kernel gives up a connection.
const PATIENCE: Duration = Duration::from_secs(20);

const A: u16 = 1;
const PTR: u16 = 12;
const AAAA: u16 = 28;
const SRV: u16 = 33;

const NO_ERROR: u8 = 0;
const FORMAT_ERROR: u8 = 1;
const SERVER_FAILURE: u8 = 2;
const NO_SUCH_NAME: u8 = 3;

/// The answer to a question.
#[derive(Debug, Clone)]
enum Reply {
    Silence,
    /// An error code, and records without their name, type and time to live.
    Answer(u8, Vec<Vec<u8>>),
    /// The answer is too long for a datagram.
    Truncated,
    /// An empty answer of a server without recursion.
    Referral,
    /// The record is sent after the resolver has stopped waiting for the second address family.
    Late(Vec<u8>),
    /// An address for a query without EDNS, and otherwise this error code or silence.
    WithoutEdns([u8; 4], Option<u8>),
}

fn addresses(found: &[[u8; 4]]) -> Reply {
    Reply::Answer(NO_ERROR, found.iter().map(|address| address.to_vec()).collect())
}

/// Encodes a name as DNS does.
fn encoded(name: &str) -> Vec<u8> {
    let labels =
        name.split('.').flat_map(|label| [&[label.len() as u8], label.as_bytes()].concat());
    labels.chain([0]).collect()
}

/// A name server on loopback.
struct NameServer {
    port: u16,
    /// The ids of all questions with EDNS. A question that is sent again has the same id.
    ids: Arc<Mutex<HashSet<[u8; 2]>>>,
    /// While this is false, the server receives questions but does not answer.
    is_answering: watch::Sender<bool>,
    _tasks: JoinSet<()>,
}

impl NameServer {
    /// `reply` gets the name, the type, and whether the question came over TCP.
    async fn start(reply: impl Fn(&str, u16, bool) -> Reply + Clone + Send + 'static) -> Self {
        Self::start_at("127.0.0.1:0", reply).await
    }

    async fn start_at(
        address: &str,
        reply: impl Fn(&str, u16, bool) -> Reply + Clone + Send + 'static,
    ) -> Self {
        let (datagrams, connections) = loop {
            let datagrams = Arc::new(UdpSocket::bind(address).await.unwrap());
            // The kernel chose a port that may be taken for TCP.
            if let Ok(listener) = TcpListener::bind(datagrams.local_addr().unwrap()).await {
                break (datagrams, listener);
            }
        };
        let port = datagrams.local_addr().unwrap().port();
        let ids = Arc::new(Mutex::new(HashSet::new()));
        let (is_answering, answering) = watch::channel(true);
        let mut tasks = JoinSet::new();
        let (seen, over_udp) = (Arc::clone(&ids), reply.clone());
        tasks.spawn(async move {
            let mut question = [0; 512];
            loop {
                let Ok((length, from)) = datagrams.recv_from(&mut question).await else { continue };
                let question = &question[..length];
                if question[11] > 0 {
                    seen.lock().insert([question[0], question[1]]);
                }
                let _ = answering.clone().wait_for(|is_answering| *is_answering).await;
                if let Some((answer, delay)) =
                    answer(question, |name, kind| over_udp(name, kind, false))
                {
                    let datagrams = Arc::clone(&datagrams);
                    tokio::spawn(async move {
                        tokio::time::sleep(delay).await;
                        let _ = datagrams.send_to(&answer, from).await;
                    });
                }
            }
        });
        tasks.spawn(async move {
            while let Ok((mut connection, _)) = connections.accept().await {
                let reply = reply.clone();
                tokio::spawn(async move {
                    while let Ok(length) = connection.read_u16().await {
                        let mut question = vec![0; usize::from(length)];
                        connection.read_exact(&mut question).await.unwrap();
                        let (answer, _) =
                            answer(&question, |name, kind| reply(name, kind, true)).unwrap();
                        connection.write_u16(answer.len() as u16).await.unwrap();
                        connection.write_all(&answer).await.unwrap();
                    }
                });
            }
        });
        Self { port, ids, is_answering, _tasks: tasks }
    }
}

/// Answers a message with one question. All records live for an hour. Returns the delay of the answer too.
fn answer(question: &[u8], reply: impl Fn(&str, u16) -> Reply) -> Option<(Vec<u8>, Duration)> {
    let (mut name, mut at) = (String::new(), 12);
    while question[at] > 0 {
        let end = at + 1 + usize::from(question[at]);
        name.extend([std::str::from_utf8(&question[at + 1..end]).unwrap(), "."]);
        at = end;
    }
    let kind = u16::from_be_bytes([question[at + 1], question[at + 2]]);
    let reply = reply(&name, kind);
    let delay = Duration::from_millis(if matches!(reply, Reply::Late(_)) { 600 } else { 0 });
    let recursion = if matches!(reply, Reply::Referral) { 0 } else { 0x80 };
    let (code, records, is_truncated) = match reply {
        Reply::Silence => return None,
        Reply::Answer(code, records) => (code, records, false),
        Reply::Truncated => (NO_ERROR, Vec::new(), true),
        Reply::Referral => (NO_ERROR, Vec::new(), false),
        Reply::Late(record) => (NO_ERROR, vec![record], false),
        Reply::WithoutEdns(_, code) if question[11] > 0 => (code?, Vec::new(), false),
        Reply::WithoutEdns(address, _) => (NO_ERROR, vec![address.to_vec()], false),
    };
    let mut answer = question[..2].to_vec();
    answer.extend([
        0x81 | u8::from(is_truncated) << 1,
        recursion | code,
        0,
        1,
        0,
        records.len() as u8,
    ]);
    answer.extend([0; 4]);
    answer.extend(&question[12..at + 5]);
    for record in records {
        answer.extend([0xc0, 12]);
        answer.extend(kind.to_be_bytes());
        answer.extend([0, 1, 0, 0, 14, 16, 0, record.len() as u8]);
        answer.extend(record);
    }
    Some((answer, delay))
}

/// A resolver with files of its own.
struct Files {
    folder: TempDir,
    resolver: Resolver,
}

impl Files {
    fn new(dns_port: u16) -> Self {
        let folder = TempDir::new().unwrap();
        let path = |name: &str| -> PathBuf { folder.path().join(name) };
        let resolver = Resolver::new(path("hosts"), path("resolv.conf"), dns_port);
        Self { folder, resolver }
    }

    fn write(&self, file: &str, text: &str) {
        std::fs::write(self.folder.path().join(file), text).unwrap();
    }

    /// Resolves a name to addresses, or to the text of the error.
    async fn resolve(&self, name: &str) -> Result<Vec<String>, String> {
        let found = self.resolver.resolve(name, 0).await.map_err(|error| error.to_string())?;
        Ok(found.iter().map(|address| address.ip().to_string()).collect())
    }
}

/// A listener whose queue is full: the kernel drops further attempts to connect, as if there was nobody at the address.
/// Returns `None` if the port is in use.
fn silent_listener(address: IpAddr, port: u16) -> Option<(TcpListener, BlockingStream)> {
    let socket = if address.is_ipv6() { TcpSocket::new_v6() } else { TcpSocket::new_v4() }.unwrap();
    match socket.bind(SocketAddr::new(address, port)) {
        Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => return None,
        bound => bound.unwrap(),
    }
    let listener = socket.listen(0).unwrap();
    let only = BlockingStream::connect(listener.local_addr().unwrap()).unwrap();
    Some((listener, only))
}

#[tokio::test]
async fn dial_reaches_a_host_whose_other_addresses_do_not_answer() {
    let addresses = ["::1", "127.0.0.2", "127.0.0.3"].map(|address| address.parse().unwrap());
    // The kernel chooses a port that is free on one address, and it may be in use on the others.
    let (listener, port, _silent) = loop {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let silent = addresses.map(|address| silent_listener(address, port));
        if silent.iter().all(Option::is_some) {
            break (listener, port, silent);
        }
    };
    let files = Files::new(0);
    files.write("hosts", "::1 m1\n127.0.0.2 m1\n127.0.0.3 m1\n127.0.0.1 m1\n127.0.0.2 m2\n");
    let connected = files.resolver.connect_from(None, "m1", port, PATIENCE).await.unwrap();
    assert_eq!(connected.peer_addr().unwrap(), listener.local_addr().unwrap());
    // From a local address only those of its family are tried.
    let from = Some(IpAddr::from(Ipv4Addr::LOCALHOST));
    let connected = files.resolver.connect_from(from, "m1", port, PATIENCE).await.unwrap();
    assert_eq!(connected.peer_addr().unwrap(), listener.local_addr().unwrap());

    let limit = Duration::from_millis(100);
    let error = files.resolver.connect_from(None, "m2", port, limit).await.unwrap_err();
    assert_eq!(error.to_string(), format!("dial tcp 127.0.0.2:{port}: i/o timeout"));
}

#[tokio::test]
async fn dial_reports_refused_connections_and_unknown_hosts_as_go_does() {
    let server = NameServer::start(|_, _, _| Reply::Answer(NO_SUCH_NAME, Vec::new())).await;
    let files = Files::new(server.port);
    files.write("resolv.conf", "nameserver 127.0.0.1");
    files.write("hosts", "127.0.0.1 m1");
    let dial = async |host: &str, port: u16| {
        files.resolver.connect_from(None, host, port, PATIENCE).await.unwrap_err().to_string()
    };
    // Nobody listens on port 1.
    assert_eq!(dial("m1", 1).await, "dial tcp 127.0.0.1:1: connect: connection refused");
    assert_eq!(dial("m2.test", 1).await, "dial tcp: lookup m2.test: no such host");
    let (from, limit) = (Some("::1".parse().unwrap()), PATIENCE);
    let error = files.resolver.connect_from(from, "m1", 1, limit).await.unwrap_err().to_string();
    assert_eq!(error, "dial tcp: address m1: no suitable address found");
}

#[tokio::test]
async fn dial_without_a_host_connects_to_this_machine() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    for host in ["", "localhost", "LOCALHOST."] {
        Files::new(0).resolver.connect_from(None, host, port, PATIENCE).await.unwrap();
    }
}

#[tokio::test]
async fn lookup_sees_changes_of_hosts_and_resolv_conf() {
    let server = NameServer::start(|name, kind, _| match (name, kind) {
        ("m1.svc.test.", A) => addresses(&[[10, 0, 0, 1], [10, 0, 0, 2]]),
        _ => Reply::Answer(NO_SUCH_NAME, Vec::new()),
    })
    .await;
    let files = Files::new(server.port);
    files.write("resolv.conf", "nameserver 127.0.0.1");
    assert_eq!(files.resolve("m1").await.unwrap_err(), "lookup m1: no such host");
    files.write("resolv.conf", "nameserver 127.0.0.1\nsearch svc.test");
    assert_eq!(files.resolve("m1").await.unwrap(), ["10.0.0.1", "10.0.0.2"]);
    assert_eq!(files.resolve("m1.").await.unwrap_err(), "lookup m1.: no such host");
    files.write("hosts", "::1 m1\n10.0.0.9 m1");
    assert_eq!(files.resolve("m1").await.unwrap(), ["10.0.0.9", "::1"]);
    files.write("hosts", "");
    assert_eq!(files.resolve("m1").await.unwrap(), ["10.0.0.1", "10.0.0.2"]);
}

#[tokio::test]
async fn lookup_does_not_keep_an_answer() {
    let asked = Arc::new(Mutex::new(0));
    let server = NameServer::start(move |_, kind, _| match kind {
        A => {
            let mut asked = asked.lock();
            *asked += 1;
            addresses(&[[10, 0, 0, *asked]])
        }
        _ => Reply::Answer(NO_ERROR, Vec::new()),
    })
    .await;
    let files = Files::new(server.port);
    files.write("resolv.conf", "nameserver 127.0.0.1");
    assert_eq!(files.resolve("m1.test").await.unwrap(), ["10.0.0.1"]);
    assert_eq!(files.resolve("m1.test").await.unwrap(), ["10.0.0.2"]);
}

#[tokio::test]
async fn lookups_of_one_name_at_the_same_time_share_their_queries() {
    let server = NameServer::start(|_, kind, _| match kind {
        A => addresses(&[[10, 0, 0, 1]]),
        _ => Reply::Answer(NO_ERROR, Vec::new()),
    })
    .await;
    server.is_answering.send_replace(false);
    let files = Files::new(server.port);
    files.write("resolv.conf", "nameserver 127.0.0.1");
    let lookups = join_all((0..8).map(|_| files.resolve("m1.test")));
    let all_wait = async {
        while files.resolver.waiting("m1.test") < 8 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        server.is_answering.send_replace(true);
    };
    let (found, ()) = tokio::join!(lookups, all_wait);
    assert!(
        found.iter().all(|found| found.as_deref() == Ok(&["10.0.0.1".to_owned()])),
        "{found:?}"
    );
    // One for each address family.
    assert_eq!(server.ids.lock().len(), 2);
    assert_eq!(files.resolver.waiting("m1.test"), 0);
}

#[tokio::test]
async fn lookup_uses_tcp_for_a_long_answer() {
    let server = NameServer::start(|_, kind, is_tcp| match (kind, is_tcp) {
        (A, false) => Reply::Truncated,
        (A, true) => addresses(&(1..=60).map(|number| [10, 0, 0, number]).collect::<Vec<_>>()),
        _ => Reply::Answer(NO_ERROR, Vec::new()),
    })
    .await;
    let files = Files::new(server.port);
    files.write("resolv.conf", "nameserver 127.0.0.1");
    assert_eq!(files.resolve("m1.test").await.unwrap().len(), 60);
}

#[tokio::test]
async fn lookup_does_not_wait_for_a_name_server_that_ignores_questions_about_ipv6() {
    let server = NameServer::start(|_, kind, _| match kind {
        A => addresses(&[[10, 0, 0, 1]]),
        _ => Reply::Silence,
    })
    .await;
    let files = Files::new(server.port);
    files.write("resolv.conf", "nameserver 127.0.0.1\noptions timeout:30");
    let found = tokio::time::timeout(PATIENCE, files.resolve("m1.test")).await;
    assert_eq!(found.unwrap().unwrap(), ["10.0.0.1"]);
}

#[tokio::test]
async fn lookup_asks_the_second_name_server_when_the_first_is_silent_or_fails() {
    let server = NameServer::start(|_, kind, _| match kind {
        A => addresses(&[[10, 0, 0, 1]]),
        _ => Reply::Answer(NO_ERROR, Vec::new()),
    })
    .await;
    let files = Files::new(server.port);
    let _silent = UdpSocket::bind(("127.0.0.2", server.port)).await.unwrap();
    // Nothing listens on 127.0.0.3.
    for first in ["127.0.0.2", "127.0.0.3"] {
        let text = format!("nameserver {first}\nnameserver 127.0.0.1\noptions timeout:1");
        files.write("resolv.conf", &text);
        assert_eq!(files.resolve("m1.test").await.unwrap(), ["10.0.0.1"], "{first}");
    }
}

#[tokio::test]
async fn lookup_fails_at_once_without_a_name_server() {
    let server = NameServer::start(|_, _, _| Reply::Answer(SERVER_FAILURE, Vec::new())).await;
    let files = Files::new(server.port);
    files.write("resolv.conf", "nameserver 127.0.0.1");
    assert_eq!(files.resolve("m1.test").await.unwrap_err(), "lookup m1.test: server misbehaving");
    // Without the file the name server would be on this machine. Nothing listens on port 1.
    let error = Files::new(1).resolve("m1.test").await.unwrap_err();
    assert!(error.starts_with("lookup m1.test: name server 127.0.0.1:1: "), "{error}");
    assert!(error.contains("Connection refused"), "{error}");
    assert_eq!(files.resolve("").await.unwrap_err(), "lookup : no such host");
}

#[tokio::test]
async fn dial_is_not_delayed_by_a_lookup_that_gets_no_answer() {
    let server = NameServer::start(|_, _, _| Reply::Silence).await;
    let files = Files::new(server.port);
    files.write("resolv.conf", "nameserver 127.0.0.1");
    let silent = files.resolver.connect_from(None, "m1.test", 1, Duration::from_millis(100));
    let error = silent.await.unwrap_err().to_string();
    assert_eq!(error, "dial tcp: lookup m1.test: i/o timeout");
    // The name server is still being asked, but other connections do not wait for it.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    files.resolver.connect_from(None, "localhost", port, PATIENCE).await.unwrap();
}

#[tokio::test]
async fn lookup_returns_services_and_the_names_of_an_address() {
    let server = NameServer::start(|name, kind, _| match (name, kind) {
        ("_etcd-server._tcp.test.", SRV) => {
            let service = |priority: u8, target: &str| {
                [&[0, priority, 0, 7, 9, 76], encoded(target).as_slice()].concat()
            };
            Reply::Answer(NO_ERROR, vec![service(2, "m2.test"), service(1, "m1.test")])
        }
        ("1.0.0.10.in-addr.arpa.", PTR) => Reply::Answer(NO_ERROR, vec![encoded("m1.test")]),
        (_, A | AAAA | SRV | PTR) => Reply::Answer(NO_SUCH_NAME, Vec::new()),
        _ => Reply::Silence,
    })
    .await;
    let files = Files::new(server.port);
    files.write("resolv.conf", "nameserver 127.0.0.1");
    let services = files.resolver.services("_etcd-server._tcp.test").await.unwrap();
    let services: Vec<_> =
        services.iter().map(|s| (s.target.as_str(), s.port, s.priority, s.weight)).collect();
    assert_eq!(services, [("m1.test.", 2380, 1, 7), ("m2.test.", 2380, 2, 7)]);
    let error = files.resolver.services("_etcd._tcp.test").await.unwrap_err().to_string();
    assert_eq!(error, "lookup _etcd._tcp.test: no such host");

    let names = async |address: [u8; 4]| files.resolver.names(IpAddr::from(address)).await;
    assert_eq!(names([10, 0, 0, 1]).await.unwrap(), ["m1.test."]);
    files.write("hosts", "10.0.0.1 m1");
    assert_eq!(names([10, 0, 0, 1]).await.unwrap(), ["m1"]);
    assert_eq!(
        names([10, 0, 0, 2]).await.unwrap_err().to_string(),
        "lookup 10.0.0.2: no such host"
    );
}

/// Resolves a name at a server that has no IPv6 addresses. `reply` gets the name, and whether the query came over TCP.
async fn resolve_with(
    settings: &str,
    name: &str,
    reply: impl Fn(&str, bool) -> Reply + Clone + Send + 'static,
) -> Vec<String> {
    let server = NameServer::start(move |name, kind, is_tcp| match kind {
        A => reply(name, is_tcp),
        _ => addresses(&[]),
    })
    .await;
    let files = Files::new(server.port);
    files.write("resolv.conf", &format!("nameserver 127.0.0.1\n{settings}"));
    files.resolve(name).await.unwrap()
}

fn address_if(is_known: bool) -> Reply {
    if is_known { addresses(&[[10, 0, 0, 1]]) } else { Reply::Answer(NO_SUCH_NAME, Vec::new()) }
}

#[tokio::test]
async fn lookup_tries_a_seventh_search_domain() {
    let found = resolve_with("search a b c d e f g", "m1", |name, _| address_if(name == "m1.g."));
    assert_eq!(found.await, ["10.0.0.1"]);
}

#[tokio::test]
async fn lookup_uses_only_tcp_with_use_vc() {
    for options in ["options use-vc", "options ndots:1 usevc", "options tcp"] {
        let found = resolve_with(options, "m1.test", |_, is_tcp| address_if(is_tcp));
        assert_eq!(found.await, ["10.0.0.1"], "{options}");
    }
}

#[tokio::test]
async fn lookup_reads_a_datagram_over_512_bytes() {
    let found = resolve_with("", "m1.test", |_, is_tcp| match is_tcp {
        true => address_if(false),
        false => addresses(&(1..=40).map(|number| [10, 0, 0, number]).collect::<Vec<_>>()),
    });
    assert_eq!(found.await.len(), 40);
}

#[tokio::test]
async fn lookup_asks_again_without_edns_if_the_server_rejects_it() {
    for code in [Some(FORMAT_ERROR), Some(SERVER_FAILURE), None] {
        let reply = move |_: &str, _| Reply::WithoutEdns([10, 0, 0, 1], code);
        assert_eq!(resolve_with("", "m1.test", reply).await, ["10.0.0.1"], "{code:?}");
    }
}

#[tokio::test]
async fn lookup_below_localhost_asks_dns_before_it_takes_loopback() {
    let known = |_: &str, _| address_if(true);
    assert_eq!(resolve_with("", "m1.localhost", known).await, ["10.0.0.1"]);
    let loopback = ["127.0.0.1", "::1"];
    assert_eq!(resolve_with("", "localhost", known).await, loopback);
    assert_eq!(resolve_with("", "m1.localhost", |_, _| address_if(false)).await, loopback);
    assert_eq!(resolve_with("", "m1.localhost.", |_, _| Reply::Silence).await, loopback);
}

#[tokio::test]
async fn lookup_asks_the_next_server_after_an_empty_answer_without_recursion() {
    let second = NameServer::start(|_, kind, _| address_if(kind == A)).await;
    let _first = NameServer::start_at(&format!("127.0.0.2:{}", second.port), |name, _, _| {
        if name == "empty.test." { addresses(&[]) } else { Reply::Referral }
    })
    .await;
    let files = Files::new(second.port);
    files.write("resolv.conf", "nameserver 127.0.0.2\nnameserver 127.0.0.1");
    assert_eq!(files.resolve("m1.test.").await.unwrap(), ["10.0.0.1"]);
    // With recursion, an empty answer is final.
    assert_eq!(files.resolve("empty.test.").await.unwrap_err(), "lookup empty.test.: no such host");
}

#[tokio::test]
async fn dial_uses_an_address_family_that_arrives_late() {
    let server = NameServer::start(|name, kind, _| {
        let v6 = std::net::Ipv6Addr::LOCALHOST.octets();
        let record = if kind == A { vec![127, 0, 0, 1] } else { v6.to_vec() };
        match (name, kind) {
            ("v4.test.", A) | ("v6.test.", AAAA) => Reply::Late(record),
            _ => Reply::Answer(NO_ERROR, vec![record]),
        }
    })
    .await;
    let files = Files::new(server.port);
    files.write("resolv.conf", "nameserver 127.0.0.1");
    assert_eq!(files.resolve("v4.test").await.unwrap(), ["127.0.0.1", "::1"]);
    for (name, address) in [("v4.test", "127.0.0.1:0"), ("v6.test", "[::1]:0")] {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap();
        let connected = files.resolver.connect_from(None, name, address.port(), PATIENCE).await;
        assert_eq!(connected.unwrap().peer_addr().unwrap(), address);
    }
}
