//! Settings whose effect shows only in a running process.

use super::*;

#[test]
fn config_file_from_a_variable_serves_the_gateway_and_creates_parent_directories() {
    let dir = tempfile::tempdir().unwrap();
    let (path, peer_url) = (dir.path().join("etcd.yml"), free_url());
    let settings = [
        "data-dir: a/b/data",
        "wal-dir: c/d/wal",
        "listen-client-urls: http://127.0.0.1:0",
        "advertise-client-urls: http://127.0.0.1:0",
        &format!("listen-peer-urls: {peer_url}"),
        &format!("initial-advertise-peer-urls: {peer_url}"),
        &format!("initial-cluster: default={peer_url}"),
    ];
    std::fs::write(&path, settings.join("\n")).unwrap();
    let mut command = command(&[]);
    command.env("ETCD_CONFIG_FILE", path).current_dir(dir.path());
    let mut etcd = Etcd::of(command);
    let mut client = TcpStream::connect(etcd.client_address()).unwrap();
    write!(client, "POST /v3/auth/status HTTP/1.1\r\nhost: a\r\ncontent-length: 2\r\n\r\n{{}}")
        .unwrap();
    assert_eq!(BufReader::new(client).lines().next().unwrap().unwrap(), "HTTP/1.1 200 OK");
    assert!(dir.path().join("a/b/data/member").is_dir() && dir.path().join("c/d/wal").is_dir());
}

#[test]
fn config_file_that_expands_or_nests_without_end_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("etcd.yml");
    let level = |n: u32| format!("a{n}: &a{n} [{}]\n", vec![format!("*a{}", n - 1); 9].join(","));
    let aliases = format!("a0: &a0 [x]\n{}", (1..12).map(level).collect::<String>());
    let nested = format!("name: {}{}", "[".repeat(20_000), "]".repeat(20_000));
    for (text, why) in [(aliases, "more than 10000 values"), (nested, "recursion limit exceeded")] {
        std::fs::write(&path, text).unwrap();
        let mut etcd = Etcd::start(&["--config-file", path.to_str().unwrap()]);
        let refusal = etcd.line("failed to verify flags");
        assert!(refusal["error"].as_str().unwrap().contains(why), "{refusal}");
    }
}

#[test]
fn log_times_have_microseconds() {
    let dir = tempfile::tempdir().unwrap();
    let mut etcd = member(dir.path(), "m", &[]);
    etcd.client_address();
    for line in &etcd.seen {
        let form = line["ts"].as_str().unwrap().replace(|c: char| c.is_ascii_digit(), "0");
        assert!(form.starts_with("0000-00-00T00:00:00.000000"), "{line}");
    }
}

#[tokio::test]
async fn unsafe_no_fsync_loses_nothing_when_only_the_process_dies() {
    let dir = tempfile::tempdir().unwrap();
    let mut etcd = member(dir.path(), "m", &["--unsafe-no-fsync"]);
    client_of(&mut etcd).await.put("k", "v").await.unwrap();
    drop(etcd);
    let mut etcd = member(dir.path(), "m", &[]);
    assert_eq!(client_of(&mut etcd).await.get("k").await.unwrap().kvs[0].value, "v");
}
