//! Users and large directories with `--experimental-enable-v2v3`.

use proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest};
use rpc::etcdserverpb::kv_client::KvClient;
use serde_json::Value;

use super::*;

async fn start_over_v3(dir: &tempfile::TempDir, prefix: &str) -> (Member, CallRouter) {
    let mut config = unconnected::config(dir.path());
    (config.v2, config.v2_over_v3) = (V2Api::Served, Some(prefix.to_owned()));
    unconnected::start(config).await
}

/// Writes or deletes a key of the v3 store, as etcd does.
async fn write_v3_store(routes: &CallRouter, key: &str, value: Option<&str>) {
    let (mut client, key) = (KvClient::new(routes.clone()), key.to_owned().into());
    match value {
        Some(value) => {
            let put = PutRequest { key, value: value.to_owned().into(), ..Default::default() };
            client.put(put).await.unwrap();
        }
        None => {
            client.delete_range(DeleteRangeRequest { key, ..Default::default() }).await.unwrap();
        }
    }
}

/// Returns the values of a path in the v2 store and below `/p` in the v3 store.
fn stored(member: &Member, path: &str) -> [Option<String>; 2] {
    let server = unconnected::server(member);
    let event = server.storage.v2.as_ref().unwrap().lock().store.get(path, false, Duration::ZERO);
    let key = format!("/p/{:03}/k/{path}", path.matches('/').count()).into();
    let range = server.storage.store.range(&RangeRequest { key, ..Default::default() }).unwrap();
    let row = range.into_response().unwrap().kvs.pop();
    let in_v3 = row.map(|row| String::from_utf8(row.value.to_vec()).unwrap());
    [event.ok().and_then(|event| event.node?.value), in_v3]
}

/// Waits until both stores have this value, and the copy is complete.
async fn copied(member: &Member, path: &str, value: Option<&str>) {
    let base = format!("/2/_base:%2Fp{}", path.replace('/', ":"));
    let is_copied = || {
        let ([v2, v3], [base, _]) = (stored(member, path), stored(member, &base));
        [v2, v3, base].iter().all(|found| found.as_deref() == value)
    };
    let wait = async {
        while !is_copied() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.expect(path);
}

fn user(name: &str, password: &str) -> String {
    let hash = bcrypt::hash(password, 4).unwrap();
    format!(r#"{{"user":"{name}","password":"{hash}","roles":["root"]}}"#)
}

#[tokio::test(flavor = "multi_thread")]
async fn v2v3_users_in_the_v3_store_are_in_force() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = start_over_v3(&dir, "/p").await;
    // A restored backup and etcd's data directory have these keys, and nothing in the v2 store.
    write_v3_store(&routes, "/p/003/k//2/users/root", Some(&user("root", "x"))).await;
    write_v3_store(&routes, "/p/002/k//2/enabled", Some("true")).await;
    let requests = [
        ("GET", "/keys/a", "", "", 401),
        ("GET", "/keys/a?wait=true", "", "", 401),
        ("DELETE", "/members/1", "", "", 401),
        ("PUT", "/keys/a", "value=1", "root:x", 201),
        ("GET", "/auth/users/root", "", "root:x", 200),
    ];
    check(&routes, &requests).await;
    assert_eq!(stored(&member, "/2/enabled")[0], None, "reads add nothing to the v2 store");
    let requests = [
        ("PUT", "/auth/users/ann", r#"{"user":"ann","password":"y"}"#, "root:x", 201),
        ("PUT", "/auth/users/ann", r#"{"user":"ann","password":"y","roles":["r"]}"#, "root:x", 409),
        ("DELETE", "/auth/users/bob", "", "root:x", 404),
        ("GET", "/keys/a", "", "", 401),
    ];
    check(&routes, &requests).await;
    // After a change, members of earlier releases have everything too.
    for path in ["/2/enabled", "/2/users/root", "/2/users/ann"] {
        let [v2, v3] = stored(&member, path);
        assert!(v2.is_some() && v2 == v3, "{path}: {v2:?} {v3:?}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn v2v3_users_of_earlier_releases_stay_in_force_and_are_copied_both_ways() {
    let dir = tempfile::tempdir().unwrap();
    // Without the flag, a member stores users as earlier releases did with it.
    let (member, routes) = start(&dir).await;
    enable_auth(&routes).await;
    member.stop().await;
    drop(routes);
    let (member, routes) = start_over_v3(&dir, "/p").await;
    check(&routes, &[("GET", "/keys", "", "", 401), ("GET", "/keys", "", "root:x", 200)]).await;
    copied(&member, "/2/enabled", Some("true")).await;
    assert!(stored(&member, "/2/users/root")[1].is_some());

    let (path, key) = ("/2/users/ann", "/p/003/k//2/users/ann");
    for (is_by_etcd, password) in
        [(false, Some("1")), (true, Some("2")), (false, None), (true, Some("3")), (true, None)]
    {
        let value = password.map(|password| user("ann", password));
        match is_by_etcd {
            true => write_v3_store(&routes, key, value.as_deref()).await,
            false => write_v2_store(&member, path, value.as_deref()).await,
        }
        for tried in ["1", "2", "3"] {
            let status = if password == Some(tried) { 200 } else { 401 };
            check(&routes, &[("GET", "/keys", "", &format!("ann:{tried}"), status)]).await;
        }
        copied(&member, path, value.as_deref()).await;
    }
    member.stop().await;
    drop(routes);

    let (member, routes) = start_over_v3(&dir, "/another").await;
    let requests = [
        ("GET", "/keys", "", "", 401),
        ("DELETE", "/auth/enable", "", "root:x", 200),
        ("DELETE", "/auth/users/root", "", "", 200),
        ("DELETE", "/auth/roles/guest", "", "", 200),
    ];
    check(&routes, &requests).await;
    let v2 = unconnected::server(&member).storage.v2.as_ref().unwrap();
    let document = backend::schema::to_go_json(&v2.lock().store);
    assert!(!machine::membership::document::has_v2_content(document.as_bytes()).unwrap());
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn v2v3_large_directory_is_listed_in_chunks_at_one_revision() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = start_over_v3(&dir, "/p").await;
    let form = format!("value={}", "x".repeat(100_000));
    for number in 0..45 {
        check(&routes, &[("PUT", &format!("/keys/d/e/{number:02}"), &form, "", 201)]).await;
    }
    for path in ["/keys/d/a", "/keys/d/_hidden/a", "/keys/d/z"] {
        check(&routes, &[("PUT", path, "value=1", "", 201)]).await;
    }
    check(&routes, &[("PUT", "/keys/d/empty", "dir=true", "", 201)]).await;
    let get = async |target: &str| {
        let request = http::Request::get(format!("/v2/keys{target}")).body(Body::empty()).unwrap();
        Body::new(routes.clone().call(request).await.unwrap().into_body())
    };
    let (mut body, mut text) = (get("?recursive=true").await, Vec::new());
    let overtaken = get("/d/e").await;
    check(&routes, &[("DELETE", "/keys/d/e/44", "", "", 200)]).await;
    while let Some(frame) = body.frame().await {
        let chunk = frame.unwrap().into_data().unwrap();
        assert!(chunk.len() < 500_000, "{}", chunk.len());
        text.extend_from_slice(&chunk);
    }
    let event: v2store::Event = serde_json::from_slice(&text).unwrap();
    assert!(text == (backend::schema::to_go_json(&event) + "\n").as_bytes());
    let children = &event.node.as_ref().unwrap().nodes[0].nodes;
    let found: Vec<_> = children.iter().map(|node| (&*node.key, node.nodes.len())).collect();
    assert_eq!(found, [("/d/a", 0), ("/d/e", 45), ("/d/empty", 0), ("/d/z", 0)]);
    assert!(children[1].nodes.iter().all(|node| node.value.as_deref() == form.get(6..)));

    let revision = unconnected::server(&member).storage.store.current_revision();
    let compaction = CompactionRequest { revision, physical: true };
    KvClient::new(routes.clone()).compact(compaction).await.unwrap();
    assert!(overtaken.collect().await.is_err(), "a part must not look like the whole");

    // The v3 events of this deletion have more than 4 MiB too.
    let watch = get("/d?wait=true&recursive=true").await;
    check(&routes, &[("DELETE", "/keys/d?recursive=true", "", "", 200)]).await;
    let event: Value = serde_json::from_slice(&watch.collect().await.unwrap().to_bytes()).unwrap();
    assert!(event["action"] == "delete" && event["node"]["key"] == "/d", "{event}");
    member.stop().await;
}
