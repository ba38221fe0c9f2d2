//! Connections with programs that are neither members nor clients.

use super::*;

#[test]
fn tls_listeners_log_rejected_connections_by_side_but_not_port_probes() {
    let dir = tempfile::tempdir().unwrap();
    let peer_url = free_url().replace("http", "https");
    let mut etcd = member(
        dir.path(),
        "m",
        &[
            "--auto-tls",
            "--peer-auto-tls",
            "--log-level=debug",
            "--listen-client-urls=https://127.0.0.1:0",
            &format!("--listen-peer-urls={peer_url}"),
            &format!("--initial-advertise-peer-urls={peer_url}"),
        ],
    );
    let peers = peer_url.replace("https://", "");
    for (side, address) in [("client", etcd.client_address()), ("peer", peers)] {
        drop(testenv::connect(&address).unwrap());
        let probe = etcd.line(&format!("connection on {side} endpoint ended before its handshake"));
        assert_eq!(probe["level"], "debug");
        let mut plain = testenv::connect(&address).unwrap();
        plain.write_all(b"GET / HTTP/1.1\r\n\r\n").unwrap();
        let rejected = etcd.line(&format!("rejected connection on {side} endpoint"));
        assert_eq!(rejected["level"], "warn");
        assert_eq!(rejected["remote-addr"], plain.local_addr().unwrap().to_string());
    }
}

#[test]
fn joining_member_follows_no_redirect_of_a_peer() {
    let dir = tempfile::tempdir().unwrap();
    let [peer, elsewhere] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let own = free_url();
    let mut etcd = member(
        dir.path(),
        "m1",
        &[
            &format!("--listen-peer-urls={own}"),
            &format!("--initial-advertise-peer-urls={own}"),
            &format!("--initial-cluster=m1={own},m2=http://{}", peer.local_addr().unwrap()),
            "--initial-cluster-state=existing",
        ],
    );
    let mut asked = testenv::accept(&peer).unwrap();
    BufReader::new(&asked).lines().find(|line| line.as_ref().unwrap().is_empty());
    let location = format!("location: http://{}/members", elsewhere.local_addr().unwrap());
    write!(asked, "HTTP/1.1 307 Moved\r\n{location}\r\ncontent-length: 0\r\n\r\n").unwrap();
    let failed = etcd.line("discovery failed");
    assert!(failed["error"].as_str().unwrap().starts_with("cannot fetch cluster info"), "{failed}");
    elsewhere.set_nonblocking(true).unwrap();
    assert_eq!(elsewhere.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}
