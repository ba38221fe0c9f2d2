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
    let mut client = testenv::connect(etcd.client_address()).unwrap();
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

#[tokio::test]
async fn v2_keys_stop_3_6_unless_the_check_is_skipped() {
    let dir = tempfile::tempdir().unwrap();
    let mut etcd = member(dir.path(), "m", &["--enable-v2", "--snapshot-count=1"]);
    let mut v2 = testenv::connect(etcd.client_address()).unwrap();
    write!(v2, "PUT /v2/keys/a?value=1 HTTP/1.1\r\nhost: a\r\n\r\n").unwrap();
    assert_eq!(BufReader::new(v2).lines().next().unwrap().unwrap(), "HTTP/1.1 201 Created");
    let client = client_of(&mut etcd).await;
    client.put("k", "v").await.unwrap();
    let mut index = client.status().await.unwrap().raft_applied_index;
    // A snapshot is logged before the WAL has its record, so wait for a second one and for another write.
    for _ in 0..2 {
        for _ in 0..3 {
            client.put("k", "v").await.unwrap();
        }
        let saved = etcd.line_where(|line| {
            line["msg"] == "saved snapshot" && line["snapshot-index"].as_u64() > Some(index)
        });
        index = saved["snapshot-index"].as_u64().unwrap();
    }
    client.put("k", "v").await.unwrap();
    drop(etcd);
    let refusal = member(dir.path(), "m", &["--emulated-version=3.6"]).line("discovery failed");
    assert!(refusal["error"].as_str().unwrap().contains("custom content in v2store"), "{refusal}");
    let flags = ["--emulated-version=3.6", "--v2-deprecation=write-only-skip-check"];
    let mut etcd = member(dir.path(), "m", &flags);
    etcd.line("validation check is being bypassed");
    assert_eq!(client_of(&mut etcd).await.get("k").await.unwrap().count, 1);
}

#[tokio::test]
async fn auto_tls_certificate_of_a_unix_socket_is_for_its_file_name() {
    let dir = tempfile::tempdir().unwrap();
    let url = format!("unixs://{}", dir.path().join("localhost:2379").display());
    let mut etcd = member(dir.path(), "m", &["--auto-tls", &format!("--listen-client-urls={url}")]);
    etcd.client_address();
    let trusted_ca = Some(dir.path().join("m/fixtures/client/cert.pem"));
    let tls = Some(tls::Settings { trusted_ca, ..tls::Settings::default() });
    let options = Options { tls, timeout: Some(PATIENCE), ..Options::default() };
    Client::connect([url], options).await.unwrap().put("k", "v").await.unwrap();
}
