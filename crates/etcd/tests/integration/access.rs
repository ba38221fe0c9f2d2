//! Every setting that restricts access, given in every way, on every listener and on connections that the member dials.
//!
//! Each case starts a real member. Its client side and its peer side have separate CAs, names and serial numbers, so a setting
//! that is applied to the wrong side fails too. The test plays the clients, the peers that call, and the peer that is dialled.

mod member;
mod pki;

use std::path::Path;

use serde_json::{Value, json};
use tls::{Acceptor, Ciphers, Settings, Versions};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;

use self::member::{Member, Ports, Setting, Way, eventually, exchange, get, post};
use self::pki::Pki;

const ALLOWED_SUITE: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256";
const OTHER_SUITE: &str = "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384";
/// The start of an HTTP/2 connection, with empty settings. A gRPC server responds with its own settings.
const HTTP2_PREFACE: &str = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// A restriction, which is set for clients and for peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    TrustedCa,
    /// Without a CA file, the system's CAs are trusted.
    CertAuth,
    CommonName,
    Hostname,
    Crl,
    MinVersion,
    MaxVersion,
    CipherSuites,
}

impl Rule {
    const ALL: [Self; 8] = [
        Self::TrustedCa,
        Self::CertAuth,
        Self::CommonName,
        Self::Hostname,
        Self::Crl,
        Self::MinVersion,
        Self::MaxVersion,
        Self::CipherSuites,
    ];

    /// Returns the member's settings for one side.
    fn settings(self, pki: &Pki, way: Way) -> Vec<Setting> {
        let side = pki.side;
        let (prefix, fields) =
            if side == "peer" { ("peer-", "PeerTLSInfo") } else { ("", "ClientTLSInfo") };
        let in_section = |name: &str, value: Value| {
            let key = format!("{side}-transport-security.{name}");
            Setting { flag: format!("{prefix}{name}"), key, value }
        };
        let allowed = |kind: &str, field: &str, name: String| {
            let (key, value) = match way == Way::GoFields {
                true => (format!("{fields}.{field}"), json!(name)),
                false => (format!("{side}-transport-security.allowed-{kind}"), json!([name])),
            };
            Setting { flag: format!("{side}-cert-allowed-{kind}"), key, value }
        };
        let mut settings = vec![
            in_section("cert-file", json!(pki.good.certificate)),
            in_section("key-file", json!(pki.good.key)),
        ];
        if self != Self::CertAuth {
            settings.push(in_section("trusted-ca-file", json!(pki.ca)));
        }
        settings.extend(match self {
            Self::TrustedCa => None,
            Self::CertAuth => Some(in_section("client-cert-auth", json!(true))),
            Self::CommonName => Some(allowed("cn", "AllowedCN", format!("good-{side}"))),
            Self::Hostname => {
                Some(allowed("hostname", "AllowedHostname", format!("good-{side}.test")))
            }
            Self::Crl => Some(Setting {
                flag: format!("{side}-crl-file"),
                key: format!("{fields}.CRLFile"),
                value: json!(pki.crl),
            }),
            Self::MinVersion => Some(Setting::new("tls-min-version", "TLS1.3")),
            Self::MaxVersion => Some(Setting::new("tls-max-version", "TLS1.2")),
            Self::CipherSuites => Some(Setting::new("cipher-suites", json!([ALLOWED_SUITE]))),
        });
        settings
    }

    /// Returns the TLS settings of another end that the rule admits, and of one that it refuses.
    fn other_ends(self, pki: &Pki) -> (Settings, Settings) {
        let good = pki.settings(&pki.good);
        let only = |version| Versions::parse(version, version).unwrap();
        let with_suite = |suite| {
            let versions = only("TLS1.2");
            Settings { versions, ciphers: Ciphers::parse(suite, versions).unwrap(), ..good.clone() }
        };
        let bad = match self {
            Self::TrustedCa | Self::CertAuth => pki.settings(&pki.foreign),
            Self::CommonName | Self::Hostname | Self::Crl => pki.settings(&pki.unwanted),
            Self::MinVersion => Settings { versions: only("TLS1.2"), ..good.clone() },
            Self::MaxVersion => Settings { versions: only("TLS1.3"), ..good.clone() },
            Self::CipherSuites => return (with_suite(ALLOWED_SUITE), with_suite(OTHER_SUITE)),
        };
        (good, bad)
    }
}

#[tokio::test]
async fn restricting_setting_refuses_callers_however_it_is_given() {
    let ways = [Way::Flags, Way::Variables, Way::File, Way::GoFields, Way::Entrypoint];
    let local = tokio::task::LocalSet::new();
    let mut running = tokio::task::JoinSet::new();
    for way in ways {
        let checking = async move {
            let dir = tempfile::tempdir().unwrap();
            let sides = ["client", "peer"].map(|side| Pki::new(dir.path(), side));
            for rule in Rule::ALL {
                // Only these rules have a second key.
                if way != Way::GoFields || matches!(rule, Rule::CommonName | Rule::Hostname) {
                    check(rule, way, &sides, dir.path()).await;
                }
            }
        };
        running.spawn_local_on(checking, &local);
    }
    local.run_until(running.join_all()).await;
}

async fn check(rule: Rule, way: Way, [clients, peers]: &[Pki; 2], dir: &Path) {
    let case = format!("{rule:?} by {way:?}");
    let ports = Ports::new();
    let mut settings = ports.settings("m", &format!("m=https://{}", ports.peer));
    settings.extend(rule.settings(clients, way));
    settings.extend(rule.settings(peers, way));
    // The restrictions of plain HTTP are independent of TLS, so they share a member with another rule.
    let restricts_http = rule == Rule::TrustedCa;
    if restricts_http {
        settings.push(Setting::new("host-whitelist", "localhost"));
        settings.push(Setting::new("cors", "http://good.test:1"));
    }
    let member = Member::start(dir, way, &settings, [&clients.ca, &peers.ca]);
    member.wait_until_healthy(&ports).await;

    let version = get("/version");
    for (listener, address, pki, request) in [
        ("gRPC", ports.grpc, clients, HTTP2_PREFACE),
        ("HTTP", ports.http, clients, &version),
        ("metrics", ports.metrics, clients, &get("/health")),
        ("peer", ports.peer, peers, &version),
    ] {
        let (good, bad) = rule.other_ends(pki);
        let is_served =
            async |settings: &Settings| exchange(address, Some(settings), request).await.is_ok();
        eventually(&format!("{case}: {listener} admits"), async || is_served(&good).await).await;
        assert!(!is_served(&bad).await, "{case}: {listener} serves a caller that breaks the rule");
        let anonymous = Settings { pair: None, ..good.clone() };
        assert!(!is_served(&anonymous).await, "{case}: {listener} needs no certificate");
        if rule == Rule::TrustedCa {
            // Only a peer's certificate must match its address.
            let is_served = is_served(&pki.settings(&pki.elsewhere)).await;
            assert_eq!(is_served, listener != "peer", "{case}: {listener}, from another address");
        }
    }
    if restricts_http {
        check_plain_http(&ports, &case).await;
    }
    check_dialled(rule, peers, &ports, &case).await;
}

async fn check_plain_http(ports: &Ports, case: &str) {
    let ask = async |request: String| exchange(ports.plain, None, &request).await.unwrap();
    let refused = ask(get("/version").replace("localhost", "rebound.test")).await;
    assert!(refused.starts_with("HTTP/1.1 421"), "{case}: {refused}");
    // `--cors` decides who may read the response. It does not stop a write, as the manual says.
    for (origin, may_read) in [("http://good.test:1", true), ("http://other.test:1", false)] {
        let put = post("/v3/kv/put", &format!("Origin: {origin}\r\n"), &json!({"key": "aw=="}));
        let response = ask(put).await.to_lowercase();
        assert!(response.starts_with("http/1.1 200"), "{case}: {response}");
        assert_eq!(response.contains("access-control-allow-origin"), may_read, "{case}: {origin}");
    }
}

/// Adds a learner whose peer port belongs to this test, so that the member keeps dialling it.
async fn check_dialled(rule: Rule, peers: &Pki, ports: &Ports, case: &str) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let add = post("/v3/cluster/member/add", "", &json!({"peerURLs": [url], "isLearner": true}));
    let added = exchange(ports.plain, None, &add).await.unwrap();
    assert!(added.starts_with("HTTP/1.1 200"), "{case}: {added}");
    let gets_request = async |settings: &Settings| {
        let acceptor = Acceptor::new(settings, &[]).unwrap();
        let (socket, _) = listener.accept().await.unwrap();
        match acceptor.accept(socket).await {
            Ok(mut stream) => stream.read_u8().await.is_ok(),
            Err(_) => false,
        }
    };
    let (good, bad) = rule.other_ends(peers);
    eventually(&format!("{case}: a good peer is dialled"), async || gets_request(&good).await)
        .await;
    // The connections are those of streams, probes, posted messages and requests for the version, in any order.
    for _ in 0..4 {
        assert!(
            !tokio::time::timeout(testenv::TIMEOUT, gets_request(&bad)).await.unwrap(),
            "{case}: a dialled peer breaks the rule and gets a request"
        );
    }
}

/// The list names only the client certificates, and each member has a server certificate with a name of its own.
#[tokio::test]
async fn peers_with_separate_client_certificates_keep_only_the_unwanted_member_out() {
    let dir = tempfile::tempdir().unwrap();
    let [clients, peers] = ["client", "peer"].map(|side| Pki::new(dir.path(), side));
    let all = ["a", "b", "unwanted"].map(|name| (name, Ports::new()));
    let cluster = all.each_ref().map(|(name, ports)| format!("{name}=https://{}", ports.peer));
    let members = all.each_ref().map(|(name, ports)| {
        let is_wanted = *name != "unwanted";
        let server = peers.sign(&format!("server-{name}"));
        let client = if is_wanted { &peers.good } else { &peers.unwanted };
        let mut settings = ports.settings(name, &cluster.join(","));
        settings.extend(Rule::TrustedCa.settings(&clients, Way::Flags));
        settings.extend([
            Setting::new("peer-trusted-ca-file", json!(peers.ca)),
            Setting::new("peer-cert-file", json!(server.certificate)),
            Setting::new("peer-key-file", json!(server.key)),
            Setting::new("peer-client-cert-file", json!(client.certificate)),
            Setting::new("peer-client-key-file", json!(client.key)),
        ]);
        settings.extend(is_wanted.then(|| Setting::new("peer-cert-allowed-cn", "good-peer")));
        Member::start(dir.path(), Way::Flags, &settings, [&clients.ca, &peers.ca])
    });
    for (member, (_, ports)) in members.iter().zip(&all).take(2) {
        member.wait_until_healthy(ports).await;
        member.process.wait_logged("--peer-cert-file has no allowed name").unwrap();
        member.process.wait_logged("ignored stream of remote peer").unwrap();
    }
    members[0].process.wait_logged("elected leader").unwrap();
    assert!(!members[2].log().contains("elected leader"), "{}", members[2].log());
}

/// The other member refuses the server certificate, so only the member with two certificates can dial, as in etcd.
#[tokio::test]
async fn peer_with_a_separate_client_certificate_accepts_an_allowed_server_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let [clients, peers] = ["client", "peer"].map(|side| Pki::new(dir.path(), side));
    let all = [("one", &peers.good), ("two", &peers.unwanted)]
        .map(|(name, server)| (name, server, Ports::new()));
    let cluster = all.each_ref().map(|(name, _, ports)| format!("{name}=https://{}", ports.peer));
    let members = all.each_ref().map(|(name, server, ports)| {
        let mut settings = ports.settings(name, &cluster.join(","));
        settings.extend(Rule::TrustedCa.settings(&clients, Way::Flags));
        settings.extend([
            Setting::new("peer-trusted-ca-file", json!(peers.ca)),
            Setting::new("peer-cert-file", json!(server.certificate)),
            Setting::new("peer-key-file", json!(server.key)),
            Setting::new("peer-client-cert-file", json!(peers.good.certificate)),
            Setting::new("peer-client-key-file", json!(peers.good.key)),
            Setting::new("peer-cert-allowed-cn", "good-peer"),
        ]);
        Member::start(dir.path(), Way::Flags, &settings, [&clients.ca, &peers.ca])
    });
    for (member, (_, _, ports)) in members.iter().zip(&all) {
        member.wait_until_healthy(ports).await;
    }
}
