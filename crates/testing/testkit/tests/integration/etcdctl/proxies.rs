//! etcdctl and members with `HTTPS_PROXY` and `HTTP_PROXY`. `0.0.0.0` is this machine, but does not count as loopback, which never gets a proxy.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};

use super::*;

/// Starts a proxy that connects every request to `member`, or answers it with `refusal`. Returns its URL.
fn start_proxy(member: &str, refusal: Option<&'static str>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (url, member) =
        (format!("http://me:secret@{}", listener.local_addr().unwrap()), member.to_owned());
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let member = member.clone();
            std::thread::spawn(move || relay(client, &member, refusal));
        }
    });
    url
}

fn relay(mut client: TcpStream, member: &str, refusal: Option<&str>) -> std::io::Result<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        let mut byte = [0];
        client.read_exact(&mut byte)?;
        head.push(char::from(byte[0]));
    }
    let has_login = head.contains("Basic bWU6c2VjcmV0\r\n");
    if let Some(refusal) = refusal.or((!has_login).then_some("HTTP/1.1 407 Login\r\n\r\n")) {
        client.write_all(refusal.as_bytes())?;
        return std::io::copy(&mut client, &mut std::io::sink()).map(drop);
    }
    let mut server = TcpStream::connect(member)?;
    if head.starts_with("CONNECT 0.0.0.0:") {
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
    } else if head.contains(" http://0.0.0.0:") {
        server.write_all(head.as_bytes())?;
    }
    let (mut responses, mut back) = (server.try_clone()?, client.try_clone()?);
    std::thread::spawn(move || std::io::copy(&mut responses, &mut back));
    std::io::copy(&mut client, &mut server)?;
    server.shutdown(Shutdown::Both)
}

/// Writes a key through the v3 or the v2 API with only these variables. Returns the standard error if that fails.
fn write(api: &str, port: u16, timeout: &str, variables: &[(&str, &str)]) -> Result<(), String> {
    let arguments: &[&str] = match api {
        "2" => &["--no-sync", "--timeout", timeout, "--total-timeout", timeout, "set", "k", "v"],
        _ => &["--command-timeout", timeout, "put", "k", "v"],
    };
    let mut command = etcdctl(&format!("http://0.0.0.0:{port}"), arguments);
    command.env_clear().env("ETCDCTL_API", api).envs(variables.iter().copied());
    let Output { status, stderr, .. } = command.timed_output().unwrap();
    if status.success() { Ok(()) } else { Err(String::from_utf8(stderr).unwrap()) }
}

#[test]
fn etcdctl_uses_the_proxy_and_fails_with_it() {
    let folder = tempfile::tempdir().unwrap();
    let member = start(folder.path(), &["--enable-v2", "--emulated-version=3.5"]);
    let port = member.endpoint().parse::<SocketAddr>().unwrap().port();
    let closed = testenv::reserve_address().unwrap();
    for (api, variable) in [("3", "HTTPS_PROXY"), ("2", "HTTP_PROXY")] {
        // Only the proxy leads from this port to the member.
        let working = start_proxy(&member.endpoint(), None);
        write(api, closed.port(), "60s", &[(variable, &working)]).unwrap();
        for proxy in [format!("me:secret@{closed}"), format!("socks5://me:secret@{closed}")] {
            let stderr = write(api, port, "2s", &[(variable, &proxy)]).unwrap_err();
            assert!(stderr.contains(variable) && !stderr.contains("secret"), "{stderr}");
            write(api, port, "60s", &[(variable, &proxy), ("NO_PROXY", "0.0.0.0/8")]).unwrap();
        }
    }
}

#[test]
fn member_logs_the_failure_of_its_proxy_without_credentials() {
    let folder = tempfile::tempdir().unwrap();
    let closed = testenv::reserve_address().unwrap();
    let mut options = Options::new(&programs::ours().unwrap().etcd, &folder.path().join("data"));
    let variables =
        [("HTTP_PROXY", format!("me:secret@{closed}")), ("NO_PROXY", "none".to_owned())];
    options.environment.extend(variables.map(|(name, value)| (name.to_owned(), value)));
    // Any HTTP server will do as the other member.
    let other = start_proxy(
        &closed.to_string(),
        Some("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"),
    );
    let other = other.replace("me:secret@127.0.0.1", "0.0.0.0");
    let cluster = format!("--initial-cluster={}=http://127.0.0.1:2380,b={other}", options.name);
    let options = options.with(&[&cluster]);
    let member = Member::spawn(&options).unwrap();
    member.process().wait_logged("through the proxy of HTTP_PROXY").unwrap();
    assert!(!std::fs::read_to_string(options.log_path()).unwrap().contains("secret"));
}
