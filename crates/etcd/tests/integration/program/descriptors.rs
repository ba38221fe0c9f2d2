//! Members and proxies whose clients open more connections than the limit of open files allows.

use super::*;

const REFUSAL: &str = "refused a connection: too few file descriptors are left";

fn start_limited(limit: u32, etcd: &Command) -> Etcd {
    let mut limited = Command::new("sh");
    limited.args(["-c", &format!("ulimit -n {limit} && exec \"$@\""), "sh"]);
    limited.arg(etcd.get_program()).args(etcd.get_args());
    Etcd::of(limited)
}

/// Opens connections that send these bytes and nothing more.
fn crowd(address: &str, count: usize, begin: &[u8]) -> Vec<TcpStream> {
    let open = |_| {
        let mut connection = testenv::connect(address).unwrap();
        // Fails if the connection is refused already.
        let _ = connection.write_all(begin);
        connection
    };
    (0..count).map(open).collect()
}

/// Returns the response to a request on a new connection; empty if that is refused.
fn get(address: &str, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    let mut response = String::new();
    match crowd(address, 1, request.as_bytes())[0].read_to_string(&mut response) {
        Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset),
        Ok(length) => assert_eq!(length, response.len()),
    }
    response
}

fn wait_until_served(etcd: &Etcd, address: &str) {
    let is_served = || get(address, "/version").starts_with("HTTP/1.1 ");
    etcd.process.wait_until("it serves clients", is_served).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn member_serves_files_peers_and_metrics_while_clients_use_all_other_descriptors() {
    let dir = tempfile::tempdir().unwrap();
    let metrics = free_url();
    let flags = ["--snapshot-count=5", &format!("--listen-metrics-urls={metrics}")];
    let mut etcd = start_limited(160, &member_command(dir.path(), "m", &flags));
    let (client, address) = (client_of(&mut etcd).await, etcd.client_address());
    let peers = etcd.line("serving peer traffic")["address"].as_str().unwrap().to_owned();
    let metrics = metrics.replace("http://", "");
    client.put("k", "v").await.unwrap();

    let mut clients = crowd(&address, 170, b"");
    // A descriptor that the member closes is free for a client again, so a few more may be admitted.
    loop {
        clients.extend(crowd(&address, 1, b"GET /version HTTP/1.1\r\nhost: a\r\n\r\n"));
        if clients.last().unwrap().read_exact(&mut [0]).is_err() {
            break;
        }
        assert!(clients.len() < 180, "no client is refused");
    }
    assert_eq!(etcd.line(REFUSAL)["limit"], 160);
    let _others = [
        crowd(&peers, 100, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"),
        crowd(&peers, 100, b"GET /version HTTP/1.1\r\nhost: a\r\n\r\n"),
        crowd(&peers, 100, b""),
        crowd(&metrics, 100, b""),
    ];
    assert!(get(&peers, "/version").starts_with("HTTP/1.1 200"));
    let page = get(&metrics, "/metrics");
    assert!(page.contains("\nretcd_reserved_fds 80\n"), "{page}");
    assert!(!page.contains("\nretcd_connections_refused_total 0\n"));
    for _ in 0..30 {
        client.put("k", "v").await.unwrap();
    }
    client.defragment().await.unwrap();
    drop(clients);
    wait_until_served(&etcd, &address);
}

#[test]
fn proxies_refuse_clients_beyond_their_descriptors_and_recover() {
    let dir = tempfile::tempdir().unwrap();
    let mut etcd = member(dir.path(), "m", &[]);
    let endpoints = format!("--endpoints={}", etcd.client_address());
    let peers = etcd.line("serving peer traffic")["address"].as_str().unwrap().to_owned();
    let url = free_url();
    let address = url.replace("http://", "");
    let listen = format!("--listen-addr={address}");
    let v2 = [
        "--proxy=on",
        &format!("--data-dir={}", dir.path().join("proxy").display()),
        &format!("--initial-cluster=m=http://{peers}"),
        &format!("--listen-client-urls={url}"),
    ];
    for (limit, args, ready) in [
        (64, &["gateway", "start", &endpoints, &listen][..], "ready to proxy client requests"),
        (
            64,
            &["grpc-proxy", "start", "--advertise-client-url=", &endpoints, &listen],
            "started gRPC proxy",
        ),
        (160, &v2, "v2 proxy started listening"),
    ] {
        let mut proxy = start_limited(limit, &command(args));
        proxy.line(ready);
        wait_until_served(&proxy, &address);
        let clients = crowd(&address, 170, b"");
        proxy.line(REFUSAL);
        drop(clients);
        wait_until_served(&proxy, &address);
        let is_failure = |line: &Value| line.to_string().contains("Too many open files");
        assert!(!proxy.seen.iter().any(is_failure), "{args:?}");
    }
}
