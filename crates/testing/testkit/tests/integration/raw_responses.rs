//! Compares the bytes of HTTP/1, WebSocket and gRPC responses, and of `etcd --version`, with etcd's. Hand-written clients and installers depend on
//! more than the specifications say. `commands` compares the outputs of `etcdctl`, and `differential` the decoded messages of gRPC.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use testenv::CommandExt as _;
use testkit::member::{Member, Options, Ports};
use testkit::{embed, programs};

/// The method and the path, further headers, and the body.
type Request = (&'static str, &'static str, &'static str);

const REQUESTS: &[Request] = &[
    ("GET /health", "", ""),
    ("GET /nothing", "", ""),
    ("POST /version", "", ""),
    ("OPTIONS /v3/kv/put", "", ""),
    ("POST /v3/kv/put", "", r#"{"key":"YQ==","value":"Yg=="}"#),
    ("POST /v3/kv/range", "", r#"{"key":"YQ=="}"#),
    ("POST /v3/kv/range", "Connection: close\r\n", r#"{"key":"YQ=="}"#),
    ("POST /v3/kv/put", "", "{}"),
    ("POST /v3/kv/put", "", "{"),
    ("GET /v3/kv/put", "", ""),
    ("POST /v3/watch", "", r#"{"create_request":{"key":"YQ=="}}"#),
    ("POST /v3/lease/keepalive", "", r#"{"ID":1}"#),
    ("PUT /v2/keys/a?value=b", "", ""),
    ("GET /v2/keys/a", "", ""),
    ("GET /v2/keys/missing", "", ""),
];

/// The path of a gRPC call, and its message in protobuf.
const CALLS: &[(&str, &[u8])] = &[
    ("KV/Put", b"\x0a\x01c\x12\x01d"),
    ("KV/Range", b"\x0a\x01c"),
    ("KV/Put", b""),
    ("KV/Range", b"\x0a\x01c\x20\x7f"),
    ("Lease/LeaseRevoke", b"\x08\x01"),
    ("Lease/LeaseKeepAlive", b"\x08\x01"),
    ("KV/Nothing", b""),
];

const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                       Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n";

#[test]
fn responses_have_the_bytes_of_etcd() {
    if !embed::are_there_or_skip() {
        return;
    }
    for (version, flag) in [("3.5", "--enable-v2"), ("3.7", "--log-level=info")] {
        // The same ports give the same IDs.
        let ports = Ports::reserve().unwrap();
        let emulated = format!("--emulated-version={version}");
        let expected = responses(&embed::find(version).unwrap(), &ports, &[flag]);
        let found = responses(&programs::ours().unwrap().etcd, &ports, &[flag, &emulated]);
        for (found, expected) in found.iter().zip(&expected) {
            assert!(
                found == expected,
                "{version}:\n{found:.2000}\nbut etcd sends\n{expected:.2000}"
            );
        }
    }
}

#[test]
fn only_one_line_of_the_version_has_the_label_of_etcd() {
    let output = Command::new(programs::ours().unwrap().etcd).arg("--version").timed_output();
    let text = String::from_utf8(output.unwrap().stdout).unwrap().to_lowercase();
    assert_eq!(text.matches("etcd version").count(), 1, "{text}");
}

fn responses(program: &Path, ports: &Ports, flags: &[&str]) -> Vec<String> {
    let folder = tempfile::tempdir().unwrap();
    let options = Options::new(program, &folder.path().join("data")).with(flags);
    let member = Member::spawn_at(&options, ports).unwrap();
    member.wait_ready().unwrap();
    let mut responses: Vec<String> =
        REQUESTS.iter().map(|request| exchange(&member, *request)).collect();
    responses.push(large_event_over_websocket(&member));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    responses
        .extend(CALLS.iter().map(|(path, message)| runtime.block_on(call(&member, path, message))));
    member.stop().unwrap();
    // Go's encoder of 3.6 and later adds spaces in some builds, on purpose.
    responses.iter().map(|response| response.replace(", \"", ",\"")).collect()
}

/// Sends a request. Returns the lines of the response's head, and the connection.
fn send(
    member: &Member,
    (target, headers, body): (&str, &str, &str),
) -> (Vec<String>, BufReader<TcpStream>) {
    let mut socket = testenv::connect(member.endpoint()).unwrap();
    let length = body.len();
    write!(
        socket,
        "{target} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
    )
    .unwrap();
    let mut reader = BufReader::new(socket);
    let head =
        (&mut reader).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    (head, reader)
}

/// Returns the head of a response, and its body or its first chunk.
fn exchange(member: &Member, request: Request) -> String {
    let (mut head, mut reader) = send(member, request);
    let length = match head.iter().find_map(|line| line.strip_prefix("Content-Length: ")) {
        Some(length) => length.parse().unwrap(),
        None => {
            let line = (&mut reader).lines().next().unwrap().unwrap();
            usize::from_str_radix(&line, 16).unwrap()
        }
    };
    let mut body = vec![0; length];
    reader.read_exact(&mut body).unwrap();
    for line in &mut head {
        if let Some((name @ ("Date" | "Content-Length" | "X-Raft-Index"), _)) = line.split_once(':')
        {
            *line = name.to_owned();
        }
    }
    // Go sorts most headers, and our HTTP library does not.
    head[1..].sort();
    format!("{request:?}\n{}\n{}", head.join("\n"), String::from_utf8(body).unwrap())
}

/// Returns the first byte and the text of the two frames that a watch of a large value gets.
fn large_event_over_websocket(member: &Member) -> String {
    let put = format!(r#"{{"key":"Yg==","value":"{}"}}"#, "QUFB".repeat(100_000));
    assert_eq!(send(member, ("POST /v3/kv/put", "", &put)).0[0], "HTTP/1.1 200 OK");
    let (_, mut reader) = send(member, ("GET /v3/watch", UPGRADE, ""));
    let watch = br#"{"create_request":{"key":"Yg==","start_revision":1}}"#;
    let masked_text = [0x81, 0x80 | u8::try_from(watch.len()).unwrap(), 0, 0, 0, 0];
    reader.get_mut().write_all(&[&masked_text[..], watch].concat()).unwrap();
    let mut read = |count: usize| {
        let mut bytes = vec![0; count];
        reader.read_exact(&mut bytes).unwrap();
        bytes
    };
    let mut frame = || {
        let head = read(2);
        let length = match head[1] {
            126 => read(2),
            127 => read(8),
            short => vec![short],
        };
        let length = length.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
        format!("{:x} {}\n", head[0], String::from_utf8(read(length)).unwrap())
    };
    frame() + &frame()
}

/// Returns the headers, the body and the trailers of a gRPC call.
async fn call(member: &Member, path: &str, message: &[u8]) -> String {
    let socket = tokio::net::TcpStream::connect(member.endpoint()).await.unwrap();
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(socket))
            .await
            .unwrap();
    tokio::spawn(connection);
    let framed = [&[0, 0, 0, 0, u8::try_from(message.len()).unwrap()], message].concat();
    let request = http::Request::post(format!("http://localhost/etcdserverpb.{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let request = request.body(Full::new(Bytes::from(framed))).unwrap();
    let (head, body) = sender.send_request(request).await.unwrap().into_parts();
    let body = body.collect().await.unwrap();
    let sorted = |headers: &http::HeaderMap| {
        BTreeMap::from_iter(headers.iter().map(|(name, value)| (name.to_string(), value.clone())))
    };
    let (headers, trailers) = (sorted(&head.headers), body.trailers().map(sorted));
    format!("{path} {}\n{headers:?}\n{:?}\n{trailers:?}", head.status, body.to_bytes())
}
