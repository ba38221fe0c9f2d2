use super::*;
use crate::config::{TlsPair, TlsSettings};

#[tokio::test]
async fn builder_sets_version_quota_and_backups() {
    let store = tempfile::tempdir().unwrap();
    let builder = Member::builder().initial_cluster_version("3.7").quota_bytes(1 << 26);
    let member = ready(builder.backups(store.path().to_str().unwrap(), TIMEOUT)).await;
    let status = connect(&member).await.status().await.unwrap();
    assert_eq!((&status.version[..4], status.db_size_quota), ("3.7.", 1 << 26));
    let saved = async {
        while store.path().read_dir().unwrap().next().is_none() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, saved).await.unwrap();
    assert!(
        start_error(Member::builder().backups("s3:/bucket", TIMEOUT))
            .await
            .contains("invalid backup URL")
    );
    assert!(start_error(Member::builder().emulated_version("3.8")).await.contains("not \"3.8\""));
}

#[tokio::test]
async fn builder_sets_mutual_tls_and_refuses_a_url_without_it() {
    let dir = tempfile::tempdir().unwrap();
    let (certificate, key) = (dir.path().join("member.crt"), dir.path().join("member.key"));
    let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(&certificate, generated.cert.pem()).unwrap();
    std::fs::write(&key, generated.signing_key.serialize_pem()).unwrap();
    let builder = Member::builder()
        .client_tls(&certificate, &key)
        .client_ca(&certificate)
        .peer_tls(&certificate, &key, &certificate);
    let plain = builder.clone().listen_client_url("http://127.0.0.1:1");
    assert!(start_error(plain).await.contains("does not use it"));

    let members = start_cluster(["a", "b"].map(|name| builder.clone().name(name))).await.unwrap();
    assert!(members[0].peer_url().starts_with("https://"));
    let (trusted_ca, pair) = (Some(certificate.clone()), Some(TlsPair { certificate, key }));
    let tls = Some(TlsSettings { pair, trusted_ca, ..TlsSettings::default() });
    let options = client::Options { tls, timeout: Some(TIMEOUT), ..client::Options::default() };
    let client = client::Client::connect([members[0].client_url()], options).await.unwrap();
    client.put("key", "value").await.unwrap();
    members[1].client().await.unwrap().with_timeout(Some(TIMEOUT)).get("key").await.unwrap();
    let pem = client::TlsPem::default()
        .ca(generated.cert.pem())
        .identity(generated.cert.pem(), generated.signing_key.serialize_pem());
    let client = client::Client::connect_with_pem(
        [members[0].client_url()],
        client::Options::default(),
        pem,
    )
    .await
    .unwrap();
    let client = client.with_timeout(Some(TIMEOUT)).at(members[1].client_url()).unwrap();
    client.get("key").await.unwrap();
    client.metrics().await.unwrap();
}

#[tokio::test]
async fn member_joins_after_member_add() {
    let first = ready(Member::builder().name("a")).await;
    let peer_url = format!("http://{}", testenv::reserve_address().unwrap());
    let add = MemberAddRequest { peer_urls: vec![peer_url.clone()], is_learner: false };
    connect(&first).await.member_add(add).await.unwrap();
    let cluster = format!("a={},b={peer_url}", first.peer_url());
    let builder = Member::builder().name("b").listen_peer_url(&peer_url).initial_cluster(&cluster);
    let second = ready(builder.join_existing()).await;
    connect(&second).await.put("key", "value").await.unwrap();
    assert_eq!(value(&first, "key").await.unwrap(), b"value");
}

#[tokio::test]
async fn start_error_has_the_error_of_the_operating_system() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", taken.local_addr().unwrap());
    let error = Member::builder().listen_client_url(&url).start().await.unwrap_err();
    assert_eq!(error.io_error().map(std::io::Error::kind), Some(std::io::ErrorKind::AddrInUse));
    assert_eq!(Error::supervisor_panicked().failure().unwrap().stage, "supervisor");
}
