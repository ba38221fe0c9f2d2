use std::path::{Path, PathBuf};

use bytes::Bytes;
use rcgen::SerialNumber;
use testenv::pki;
use tls::{Connector, Pair, Settings};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tonic::Code;

use super::test_server::TestServer;
use super::*;
use crate::Member;
use crate::member::unconnected;

/// Creates certificates of a single authority in a folder.
struct Certificates {
    folder: PathBuf,
    issuer: pki::Issuer,
}

impl Certificates {
    fn new(folder: &Path) -> Self {
        let issuer = pki::ca(pki::params("ca", &[]), &folder.join("ca.pem"));
        Self { folder: folder.to_owned(), issuer }
    }

    /// Creates a certificate with this common name, or without one, and returns TLS settings that use it.
    fn settings(&self, common_name: &str) -> Settings {
        let mut params = pki::params(common_name, &["127.0.0.1"]);
        params.serial_number =
            (!common_name.is_empty()).then(|| SerialNumber::from_slice(common_name.as_bytes()));
        let [certificate, key] = pki::sign(&self.issuer, &params, &self.folder, common_name);
        let pair = Pair { certificate, key };
        let trusted_ca = Some(self.folder.join("ca.pem"));
        Settings { pair: Some(pair), trusted_ca, ..Settings::default() }
    }

    /// Creates a revocation list with the certificate of this common name.
    fn revoke(&self, common_name: &str) -> PathBuf {
        let list = pki::revoke(&self.issuer, [SerialNumber::from_slice(common_name.as_bytes())]);
        let path = self.folder.join("revoked.crl");
        std::fs::write(&path, list.der()).unwrap();
        path
    }

    fn acceptor(&self) -> Acceptor {
        Acceptor::new(&self.settings("server"), &["h2", "http/1.1"]).unwrap()
    }

    fn connector(&self, common_name: &str) -> Connector {
        self.connector_for(common_name, "http/1.1")
    }

    fn connector_for(&self, common_name: &str, protocol: &str) -> Connector {
        Connector::new(&self.settings(common_name), &[protocol]).unwrap()
    }
}

/// Sends a last request on a connection and returns everything that the server answers.
async fn answer(connection: &mut (impl AsyncRead + AsyncWrite + Unpin), first: &str) -> String {
    let rest = "HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}";
    connection.write_all(format!("{first} {rest}").as_bytes()).await.unwrap();
    let mut answer = String::new();
    connection.read_to_string(&mut answer).await.unwrap();
    answer
}

/// `--listen-client-urls http://A,https://A`: the first byte of a connection tells whether it uses TLS.
#[tokio::test(flavor = "multi_thread")]
async fn listener_serves_http_and_https_on_one_port() {
    let _watchdog = testenv::watchdog();
    let mut server = TestServer::without_listener(|_| {}).await;
    let certificates = Certificates::new(server.folder());
    server.listen_tcp(Security::Mixed, Some(&certificates.acceptor())).await;
    // A silent connection delays no other.
    let _silent = server.connect().await;
    for _ in 0..2 {
        let plain = answer(&mut server.connect().await, "GET /version").await;
        assert!(plain.starts_with("HTTP/1.1 200 OK"), "{plain}");
        let socket = server.connect().await;
        let mut secured =
            certificates.connector("client").connect(socket, "127.0.0.1").await.unwrap();
        let secured = answer(&mut secured, "GET /version").await;
        assert!(secured.starts_with("HTTP/1.1 200 OK"), "{secured}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn listener_is_shared_by_urls_of_an_address() {
    let _watchdog = testenv::watchdog();
    let free = testenv::reserve_address().unwrap().port();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("socket");
    let urls: Vec<Url> = [
        format!("http://127.0.0.1:{free}"),
        format!("https://127.0.0.1:{free}"),
        format!("unixs://{}", path.display()),
    ]
    .iter()
    .map(|url| Url::parse(url).unwrap())
    .collect();
    let listeners = bind(&urls, false).await.unwrap();
    let found: Vec<Security> = listeners.iter().map(|listener| listener.security).collect();
    assert_eq!(found, [Security::Mixed, Security::Secured]);
    assert!(path.exists());
    drop(listeners);
    assert!(!path.exists(), "the socket's file goes with its listener");
}

/// `unixs://`: TLS over a Unix socket, even if a killed member left its file behind.
#[tokio::test(flavor = "multi_thread")]
async fn tls_works_over_a_unix_socket() {
    let _watchdog = testenv::watchdog();
    let mut server = TestServer::without_listener(|_| {}).await;
    let certificates = Certificates::new(server.folder());
    let path = server.folder().join("socket");
    drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
    let url = Url::parse(&format!("unixs://{}", path.display())).unwrap();
    let listener = bind(&[url], false).await.unwrap().remove(0);
    server.listen(listener, Some(&certificates.acceptor()));
    let socket = UnixStream::connect(&path).await.unwrap();
    let mut secured = certificates.connector("client").connect(socket, "127.0.0.1").await.unwrap();
    let secured = answer(&mut secured, "GET /version").await;
    assert!(secured.starts_with("HTTP/1.1 200 OK"), "{secured}");
    // Without a TLS handshake there is no response.
    let mut plain = UnixStream::connect(&path).await.unwrap();
    plain.write_all(b"GET /version HTTP/1.1\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    let _ = plain.read_to_end(&mut answer).await;
    assert!(!answer.starts_with(b"HTTP"), "{answer:?}");
    server.stop().await;
}

/// CVE-2018-16886: the gateway does not take a client's user name from its certificate. It refuses such requests, so that the
/// client notices.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2018_16886_the_gateway_takes_no_name_from_a_certificate() {
    let _watchdog = testenv::watchdog();
    let mut server =
        TestServer::without_listener(|config| config.client_tls.client_cert_auth = true).await;
    let certificates = Certificates::new(server.folder());
    server.listen_tcp(Security::Secured, Some(&certificates.acceptor())).await;
    let ask = async |name: &str, request: &str| {
        let socket = server.connect().await;
        let mut connection =
            certificates.connector(name).connect(socket, "127.0.0.1").await.unwrap();
        answer(&mut connection, request).await
    };
    let list = "POST /v3/auth/user/list";
    assert!(ask("root", list).await.starts_with("HTTP/1.1 200 "), "authentication is off");
    server.enable_auth().await;
    let refused = ask("root", list).await;
    assert!(refused.starts_with("HTTP/1.1 400 "), "{refused}");
    assert!(
        refused.contains("CommonName of client sending a request against gateway will be ignored")
    );
    // The gateway's old prefix has the same check.
    let old = "POST /v3beta/auth/user/list";
    assert!(ask("root", old).await.starts_with("HTTP/1.1 400 "));
    // Other paths ignore the name. A certificate without one is accepted, but does not identify a user.
    assert!(ask("root", "GET /version").await.starts_with("HTTP/1.1 200 "));
    let nobody = ask("", list).await;
    assert!(nobody.contains("etcdserver: user name is empty"), "{nobody}");
    server.stop().await;
}

/// A certificate without a common name belongs to no user, but allows everything that any identified client may do.
#[tokio::test(flavor = "multi_thread")]
async fn tls_certificate_without_common_name_allows_calls_for_any_identity() {
    let _watchdog = testenv::watchdog();
    let mut server =
        TestServer::without_listener(|config| config.client_tls.client_cert_auth = true).await;
    let certificates = Certificates::new(server.folder());
    server.listen_tcp(Security::Secured, Some(&certificates.acceptor())).await;
    server.enable_auth().await;
    let nameless = certificates.connector_for("", "h2");
    for (path, body, code, message) in [
        ("/etcdserverpb.Cluster/MemberList", &[][..], Code::Ok, ""),
        ("/etcdserverpb.Maintenance/Alarm", &[], Code::Ok, ""),
        ("/etcdserverpb.Lease/LeaseGrant", &[0x08, 60], Code::Ok, ""),
        ("/etcdserverpb.Lease/LeaseLeases", &[], Code::Ok, ""),
        (
            "/etcdserverpb.KV/Range",
            b"\x0a\x01k",
            Code::PermissionDenied,
            "etcdserver: permission denied",
        ),
        (
            "/etcdserverpb.Auth/UserList",
            &[],
            Code::InvalidArgument,
            "etcdserver: user name is empty",
        ),
    ] {
        let connection = nameless.connect(server.connect().await, "127.0.0.1").await.unwrap();
        let length = u8::try_from(body.len()).unwrap();
        let body = [&[0, 0, 0, 0, length][..], body].concat();
        let found = server.grpc_over(connection, path, &[], body.into()).await;
        assert_eq!((found.status.code(), found.status.message()), (code, message), "{path}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn http_request_needs_exactly_one_host_header() {
    let _watchdog = testenv::watchdog();
    let server = TestServer::start(|_| {}).await;
    for (hosts, status) in [("", 400), ("Host: a\r\n", 200), ("Host: a\r\nHost: a\r\n", 400)] {
        let mut connection = server.connect().await;
        let request = format!("GET /version HTTP/1.1\r\n{hosts}Connection: close\r\n\r\n");
        connection.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        connection.read_to_string(&mut answer).await.unwrap();
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{hosts} {answer}");
    }
    server.stop().await;
}

#[tokio::test]
async fn socket_reuse_port_allows_a_second_listener() {
    let _watchdog = testenv::watchdog();
    let free = Url::parse_list("http://127.0.0.1:0").unwrap();
    let first = bind(&free, true).await.unwrap();
    let BoundSocket::Tcp(socket) = &first[0].socket else { panic!("a port") };
    let address = socket.local_addr().unwrap();
    let taken = Url::parse_list(&format!("http://{address}")).unwrap();
    assert_eq!(bind(&taken, true).await.unwrap().len(), 1);
    let refused = bind(&taken, false).await.unwrap_err();
    let source = refused.source;
    assert_eq!(source.to_string(), "bind: address already in use");
}

/// Connection preface of an HTTP/2 client.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// An empty HTTP/2 SETTINGS frame.
const SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];

/// GHSA-3wh4-j44w-pg92: with separate ports for HTTP and gRPC, the gRPC port did not check the revocation list.
#[tokio::test(flavor = "multi_thread")]
async fn ghsa_3wh4_j44w_pg92_every_listener_refuses_revoked_certificates() {
    let _watchdog = testenv::watchdog();
    for has_own_http in [false, true] {
        let folder = tempfile::tempdir().unwrap();
        let certificates = Certificates::new(folder.path());
        let at = |name: &str| folder.path().join(name);
        let urls =
            |name: &str| vec![Url::parse(&format!("unixs://{}", at(name).display())).unwrap()];
        let config = Config {
            listen_peer_urls: urls("peers"),
            peer_tls: certificates.settings("peer"),
            listen_client_urls: urls("clients"),
            listen_client_http_urls: if has_own_http { urls("http") } else { Vec::new() },
            listen_metrics_urls: urls("metrics"),
            client_tls: Settings {
                revoked: Some(certificates.revoke("lost")),
                ..certificates.settings("server")
            },
            ..unconnected::config(&at("data"))
        };
        let member = Member::start(config).await.unwrap();
        let get: &[u8] = b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n";
        let preface = [PREFACE, SETTINGS].concat();
        let http = if has_own_http { "http" } else { "clients" };
        let doors =
            [("clients", "h2", &*preface), (http, "http/1.1", get), ("metrics", "http/1.1", get)];
        for (door, protocol, words) in doors {
            for (who, is_to_be_served) in [("friend", true), ("lost", false)] {
                let connector = certificates.connector_for(who, protocol);
                let socket = UnixStream::connect(at(door)).await.unwrap();
                let answered = async {
                    let mut stream = connector.connect(socket, "127.0.0.1").await?;
                    stream.write_all(words).await?;
                    stream.read_u8().await
                };
                let answered = answered.await;
                assert_eq!(answered.is_ok(), is_to_be_served, "{who} at {door}: {answered:?}");
            }
        }
        member.stop().await;
    }
}

/// Sends a gRPC call with an empty message, and with a path and an authority that no client library would send. Returns true if
/// there is a response, when it is complete.
async fn call_oddly(
    mut connection: impl AsyncRead + AsyncWrite + Unpin,
    path: &str,
    authority: Option<&str>,
    token: Option<&str>,
) -> bool {
    let mut block = Vec::new();
    let begin = [(":method", "POST"), (":scheme", "http"), (":path", path)];
    let headers = [("content-type", "application/grpc"), ("te", "trailers")];
    let authority = authority.map(|authority| (":authority", authority));
    let token = token.map(|token| ("token", token));
    for (name, value) in begin.into_iter().chain(authority).chain(headers).chain(token) {
        // A literal header field without indexing.
        block.push(0);
        for text in [name, value] {
            block.push(u8::try_from(text.len()).unwrap());
            block.extend(text.as_bytes());
        }
    }
    let length = u8::try_from(block.len()).unwrap();
    // The first frame ends the headers, the second ends the stream.
    let head = [&[0, 0, length, 1, 4, 0, 0, 0, 1][..], &block].concat();
    let body = [0, 0, 5, 0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0];
    connection.write_all(&[PREFACE, SETTINGS, &head, &body].concat()).await.unwrap();
    loop {
        let mut frame = [0; 9];
        if connection.read_exact(&mut frame).await.is_err() {
            return false;
        }
        let [_, high, low, kind, flags, _, _, _, stream] = frame;
        let mut content = vec![0; usize::from(u16::from_be_bytes([high, low]))];
        connection.read_exact(&mut content).await.unwrap();
        match kind {
            // DATA and HEADERS.
            0 | 1 if stream == 1 && flags & 1 == 1 => return true,
            // RST_STREAM and GOAWAY.
            3 | 7 => return false,
            _ => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_refuses_clients_closes_its_connections_and_its_socket() {
    let _watchdog = testenv::watchdog();
    let mut server = TestServer::without_listener(|_| {}).await;
    let (refuses, path) = (server.refuses_clients(), server.folder().join("socket"));
    let url = Url::parse(&format!("unix://{}", path.display())).unwrap();
    server.listen(bind(&[url], false).await.unwrap().remove(0), None);
    let read = "/etcdserverpb.KV/Range";
    let connect = || UnixStream::connect(&path);
    let mut old = connect().await.unwrap();
    assert!(call_oddly(&mut old, read, None, None).await);
    refuses.send_replace(true);
    // Ends with the connection, whether that is closed or reset.
    let _ = old.read_to_end(&mut Vec::new()).await;
    testenv::wait_until("the socket is closed", || !path.exists());
    refuses.send_replace(false);
    testenv::wait_until("the socket is open", || {
        std::os::unix::net::UnixStream::connect(&path).is_ok()
    });
    assert!(call_oddly(connect().await.unwrap(), read, None, None).await);
    server.stop().await;
}

/// Clients send as authority the text that names their endpoints: a URL, a list, or the path of a socket.
#[tokio::test(flavor = "multi_thread")]
async fn http2_authority_may_be_any_text() {
    let _watchdog = testenv::watchdog();
    let mut server = TestServer::start(|_| {}).await;
    let path = server.folder().join("socket");
    let url = Url::parse(&format!("unix://{}", path.display())).unwrap();
    server.listen(bind(&[url], false).await.unwrap().remove(0), None);
    for authority in [
        Some("127.0.0.1:2379"),
        Some("#initially=[http://127.0.0.1:2379]"),
        Some("http://127.0.0.1:2379"),
        Some("/run/etcd.sock"),
        Some("%2Frun%2Fetcd.sock"),
        Some("10.0.0.1:2379,10.0.0.2:2379"),
        Some(""),
        None,
    ] {
        let read = "/etcdserverpb.KV/Range";
        assert!(call_oddly(server.connect().await, read, authority, None).await, "{authority:?}");
        let local = UnixStream::connect(&path).await.unwrap();
        assert!(call_oddly(local, read, authority, None).await, "{authority:?}");
    }
    server.stop().await;
}

/// CVE-2026-33186 and GHSA-hrxh-6v49-42gf (grpc-go): an invalid path bypassed the permission checks, but still reached the
/// method.
#[tokio::test(flavor = "multi_thread")]
async fn cve_2026_33186_malformed_paths_bypass_no_permission_check() {
    let _watchdog = testenv::watchdog();
    let server = TestServer::start(|_| {}).await;
    let root = server.enable_auth().await;
    let code = async || {
        let nothing = Bytes::from_static(&[0; 5]);
        server.grpc("/etcdserverpb.Auth/UserList", &[], nothing.into()).await.status.code()
    };
    // Each of these would disable authentication.
    for path in [
        "/etcdserverpb.Auth/AuthDisable",
        "etcdserverpb.Auth/AuthDisable",
        "//etcdserverpb.Auth/AuthDisable",
        "/etcdserverpb.Auth//AuthDisable",
        "/etcdserverpb.Auth/AuthDisable/",
        "/etcdserverpb.Auth/./AuthDisable",
        "/x/../etcdserverpb.Auth/AuthDisable",
        "/etcdserverpb.Auth%2fAuthDisable",
        "/%65tcdserverpb.Auth/AuthDisable",
        "/etcdserverpb.Auth/Auth%44isable",
        "/etcdserverpb.Auth/AuthDisable?x",
        "/etcdserverpb.auth/authdisable",
        "http://localhost/etcdserverpb.Auth/AuthDisable",
        "*",
        "",
    ] {
        call_oddly(server.connect().await, path, Some("localhost"), None).await;
        assert_eq!(code().await, Code::InvalidArgument, "{path}");
    }
    for path in [
        "/v3/auth/disable",
        "v3/auth/disable",
        "//v3/auth/disable",
        "/v3//auth/disable",
        "/v3/auth/disable/",
        "/v3/auth/./disable",
        "/x/../v3/auth/disable",
        "/v3%2fauth/disable",
        "/v3/auth/d%69sable",
        "/v3beta/auth/disable",
        "/v3alpha/auth/disable",
        "/etcdserverpb.Auth/AuthDisable",
        "http://localhost/v3/auth/disable",
    ] {
        let found = answer(&mut server.connect().await, &format!("POST {path}")).await;
        assert!(!found.starts_with("HTTP/1.1 2"), "{path}: {found}");
        assert_eq!(code().await, Code::InvalidArgument, "{path}");
    }
    // With root's token, the same call succeeds.
    let path = "/etcdserverpb.Auth/AuthDisable";
    assert!(call_oddly(server.connect().await, path, None, Some(&root)).await);
    assert_eq!(code().await, Code::Ok);
    server.stop().await;
}
