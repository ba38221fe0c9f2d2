mod over_v3;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use axum::body::Body;
use axum::http::{self, header};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use http_body_util::BodyExt as _;
use tower_service::Service as _;

use crate::config::V2Api;
use crate::http::call_router::CallRouter;
use crate::member::{Member, unconnected};
use crate::ops::membership::{self, PeerUrls};

async fn start(dir: &tempfile::TempDir) -> (Member, CallRouter) {
    let mut config = unconnected::config(dir.path());
    config.v2 = V2Api::Served;
    unconnected::start(config).await
}

/// Sends a request with a form, a password and a body of JSON, each as far as it is given. Returns status and body.
async fn send(
    routes: &CallRouter,
    method: &str,
    path: &str,
    body: &str,
    password: &str,
) -> (u16, String) {
    let is_json = body.starts_with('{');
    let kind = if is_json { "application/json" } else { "application/x-www-form-urlencoded" };
    let mut request = http::Request::builder().method(method).uri(path);
    request = request.header(header::CONTENT_TYPE, kind);
    if !password.is_empty() {
        request = request.header(header::AUTHORIZATION, format!("Basic {password}"));
    }
    let request = request.body(Body::from(body.to_owned())).unwrap();
    let response = routes.clone().call(request).await.unwrap();
    let status = response.status().as_u16();
    let body = Body::new(response.into_body()).collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

/// Sends requests below `/v2`, and checks their status. Each has a method, a path, a body and `user:password`.
async fn check(routes: &CallRouter, requests: &[(&str, &str, &str, &str, u16)]) {
    for (method, path, body, login, status) in requests {
        let password = BASE64_STANDARD.encode(login);
        let (found, text) = send(routes, method, &format!("/v2{path}"), body, &password).await;
        assert_eq!(found, *status, "{method} {path} {login}: {text}");
    }
}

/// Enables authentication, with the user `root:x` and no permissions for guests.
async fn enable_auth(routes: &CallRouter) {
    let requests = [
        ("PUT", "/auth/users/root", r#"{"user":"root","password":"x"}"#, "", 201),
        ("PUT", "/auth/roles/guest", r#"{"role":"guest"}"#, "", 201),
        ("PUT", "/auth/enable", "", "", 200),
    ];
    check(routes, &requests).await;
}

/// The expected responses are those of etcd 3.5.16.
#[tokio::test(flavor = "multi_thread")]
async fn v2_keys_get_etcds_responses() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = start(&dir).await;
    for (method, path, form, status, expected) in [
        (
            "PUT",
            "/a%20b",
            "value=%3ca%3e",
            201,
            r#"{"action":"set","node":{"key":"/a b","value":"\u003ca\u003e","#,
        ),
        ("GET", "/a%20b?quorum=true", "", 200, r#"{"action":"get","node":{"key":"/a b","#),
        ("PUT", "/a%20b", "value=2&noValueOnSuccess=true", 200, "{\"action\":\"set\"}\n"),
        (
            "PUT",
            "/a%20b",
            "value=2&prevExist=false",
            412,
            r#"{"errorCode":105,"message":"Key already exists","cause":"/a b","index":"#,
        ),
        ("POST", "/q", "value=1", 201, r#"{"action":"create","node":{"key":"/q/000000"#),
        ("GET", "", "", 200, r#"{"action":"get","node":{"dir":true,"nodes":["#),
        (
            "DELETE",
            "",
            "",
            400,
            r#"{"errorCode":107,"message":"Root is read only","cause":"/","index":"#,
        ),
        (
            "GET",
            "/no",
            "",
            404,
            r#"{"errorCode":100,"message":"Key not found","cause":"/no","index":"#,
        ),
        (
            "PUT",
            "/x",
            "ttl=a",
            400,
            r#"{"errorCode":202,"message":"The given TTL in POST form is not a number","cause":"invalid value for \"ttl\"","index":0}"#,
        ),
        (
            "PUT",
            "/x?wait=true",
            "",
            400,
            r#"{"errorCode":209,"message":"Invalid field","cause":"\"wait\" can only be used with GET requests","index":0}"#,
        ),
        ("PATCH", "/x", "", 405, "Method Not Allowed\n"),
    ] {
        let (found, body) = send(&routes, method, &format!("/v2/keys{path}"), form, "").await;
        assert_eq!(found, status, "{method} {path} {body}");
        assert!(body.starts_with(expected), "{method} {path}: {body}");
    }
    let deep = format!("/v2/keys{}", "/a".repeat(200));
    let (status, body) = send(&routes, "PUT", &deep, "value=1", "").await;
    assert!(status == 400 && body.contains("more than 100 parts"), "{body}");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn v2_watch_waits_and_streams() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = start(&dir).await;
    let request = http::Request::get("/v2/keys/a?wait=true&stream=true&recursive=true");
    let response = routes.clone().call(request.body(Body::empty()).unwrap()).await.unwrap();
    assert!(response.headers().contains_key("x-etcd-index"));
    let mut body = Body::new(response.into_body());
    let poll = tokio::spawn({
        let routes = routes.clone();
        async move { send(&routes, "GET", "/v2/keys/a/c?wait=true&waitIndex=1", "", "").await }
    });
    for key in ["a/b", "a/c"] {
        send(&routes, "PUT", &format!("/v2/keys/{key}"), "value=1", "").await;
        let frame = body.frame().await.unwrap().unwrap().into_data().unwrap();
        let line = String::from_utf8(frame.to_vec()).unwrap();
        assert!(line.contains(&format!("\"key\":\"/{key}\"")) && line.ends_with('\n'), "{line}");
    }
    assert!(poll.await.unwrap().1.contains("\"key\":\"/a/c\""));
    drop(body);
    let (_, stats) = send(&routes, "GET", "/v2/stats/store", "", "").await;
    assert!(stats.contains("\"watchers\":0"), "{stats}");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn v2_watch_ends_when_a_new_one_would_be_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = start(&dir).await;
    let watch = async |login: &str| {
        let mut request = http::Request::get("/v2/keys/a?wait=true&stream=true");
        if !login.is_empty() {
            let password = BASE64_STANDARD.encode(login);
            request = request.header(header::AUTHORIZATION, format!("Basic {password}"));
        }
        let response = routes.clone().call(request.body(Body::empty()).unwrap()).await.unwrap();
        Body::new(response.into_body())
    };
    let (mut guest, mut root) = (watch("").await, watch("root:x").await);
    enable_auth(&routes).await;
    check(&routes, &[("PUT", "/keys/a", "value=1", "root:x", 201)]).await;
    assert!(guest.frame().await.is_none());
    assert!(root.frame().await.is_some());
    let requests = [
        ("PUT", "/auth/users/root", r#"{"user":"root","password":"y"}"#, "root:x", 200),
        ("PUT", "/keys/a", "value=2", "root:y", 200),
    ];
    check(&routes, &requests).await;
    assert!(root.frame().await.is_none());
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn v2_write_wakes_no_watcher_of_other_keys() {
    struct Wakes(AtomicUsize);
    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = start(&dir).await;
    let request = http::Request::get("/v2/keys/idle?wait=true").body(Body::empty()).unwrap();
    let mut body = Body::new(routes.clone().call(request).await.unwrap().into_body());
    let wakes = Arc::new(Wakes(AtomicUsize::new(0)));
    let waker = Waker::from(Arc::clone(&wakes));
    assert!(pin!(body.frame()).poll(&mut Context::from_waker(&waker)).is_pending());
    // Watchers have been woken for one write when the next one is answered.
    for (key, expected) in [("busy", 0), ("idle", 1)] {
        for _ in 0..2 {
            send(&routes, "PUT", &format!("/v2/keys/{key}"), "value=1", "").await;
        }
        assert_eq!(wakes.0.load(Ordering::SeqCst), expected);
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn v2_keys_with_a_ttl_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = start(&dir).await;
    let (_, put) = send(&routes, "PUT", "/v2/keys/a", "value=1&ttl=1", "").await;
    assert!(put.contains("\"ttl\":1,"), "{put}");
    // The key may expire before the watch starts.
    let put: serde_json::Value = serde_json::from_str(&put).unwrap();
    let next = put["node"]["modifiedIndex"].as_u64().unwrap() + 1;
    let path = format!("/v2/keys/a?wait=true&waitIndex={next}");
    let gone = send(&routes, "GET", &path, "", "");
    let (_, event) = tokio::time::timeout(Duration::from_secs(20), gone).await.unwrap();
    assert!(event.starts_with(r#"{"action":"expire","node":{"key":"/a","#), "{event}");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn v2_auth_asks_for_passwords() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = start(&dir).await;
    // `root:x` and `ann:y`.
    let (root, ann) = ("cm9vdDp4", "YW5uOnk=");
    for (method, path, body, password, status, expected) in [
        ("GET", "/auth/users", "", "", 200, "{\"users\":null}\n"),
        (
            "PUT",
            "/auth/enable",
            "",
            "",
            409,
            r#"{"message":"auth: No root user available, please create one"}"#,
        ),
        (
            "PUT",
            "/auth/users/root",
            r#"{"user":"root","password":"x"}"#,
            "",
            201,
            "{\"user\":\"root\",\"roles\":[\"root\"]}\n",
        ),
        (
            "PUT",
            "/auth/roles/r",
            r#"{"role":"r","permissions":{"kv":{"read":["/a*"],"write":[]}}}"#,
            "",
            201,
            r#"{"role":"r","#,
        ),
        (
            "PUT",
            "/auth/users/ann",
            r#"{"user":"ann","password":"y","roles":["r"]}"#,
            "",
            200,
            "{\"user\":\"ann\",\"roles\":[\"r\"]}\n",
        ),
        ("PUT", "/auth/enable", "", "", 200, ""),
        ("GET", "/auth/enable", "", "", 200, "{\"enabled\":true}\n"),
        (
            "PUT",
            "/auth/roles/guest",
            r#"{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}"#,
            root,
            200,
            r#"{"role":"guest","permissions":{"kv":{"read":[],"write":[]}}}"#,
        ),
        (
            "PUT",
            "/keys/a",
            "value=1",
            "",
            401,
            r#"{"errorCode":110,"message":"The request requires user authentication","cause":"Insufficient credentials","index":0}"#,
        ),
        ("PUT", "/keys/a", "value=1", root, 201, r#"{"action":"set""#),
        ("GET", "/keys/a", "", ann, 200, r#"{"action":"get""#),
        ("PUT", "/keys/a", "value=2", ann, 401, r#"{"errorCode":110"#),
        ("GET", "/auth/users", "", ann, 401, r#"{"message":"Insufficient credentials"}"#),
        (
            "DELETE",
            "/auth/users/root",
            "",
            root,
            403,
            r#"{"message":"auth: Cannot delete root user while auth is enabled."}"#,
        ),
        ("DELETE", "/auth/enable", "", root, 200, ""),
    ] {
        let (found, text) = send(&routes, method, &format!("/v2{path}"), body, password).await;
        assert_eq!(found, status, "{method} {path} {text}");
        assert!(text.starts_with(expected), "{method} {path}: {text}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn v2_member_changes_have_etcds_statuses_and_stop_when_v3_auth_is_on() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = start(&dir).await;
    let server = unconnected::server(&member);
    let url = format!("unix://{}", dir.path().join("learner").display());
    let urls = format!(r#"{{"peerURLs":["{url}"]}}"#);
    let added = membership::add(server, PeerUrls::parse(&[url]).unwrap(), true).await;
    let learner = format!("/members/{:x}", added.unwrap().0.unwrap().id);
    let own = format!("/members/{:x}", server.local.member_id.0);
    let requests = [
        ("PUT", &*own, &*urls, "", 409),
        ("PUT", &learner, &urls.replace("learner", "moved"), "", 204),
        ("DELETE", &learner, "", "", 204),
        ("DELETE", &learner, "", "", 410),
    ];
    check(&routes, &requests).await;
    unconnected::guard(&routes, &[]).await;
    let requests = [
        ("POST", "/members", &*urls, "", 500),
        ("PUT", &own, &urls, "", 500),
        ("DELETE", &learner, "", "", 500),
    ];
    check(&routes, &requests).await;
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn v2_members_and_stats_are_shown() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = start(&dir).await;
    for (method, path, body, status, expected) in [
        ("GET", "/members", "", 200, r#"{"members":[{"id":""#),
        ("GET", "/members/leader", "", 200, r#"{"id":""#),
        ("GET", "/members/x", "", 404, r#"{"message":"Not found"}"#),
        ("DELETE", "/members/abc", "", 404, r#"{"message":"No such member: abc"}"#),
        ("DELETE", "/members", "", 405, "Method Not Allowed\n"),
        (
            "POST",
            "/members",
            "a=b",
            415,
            r#"{"message":"Bad Content-Type application/x-www-form-urlencoded, accept application/json"}"#,
        ),
        ("POST", "/members", "{}", 400, r#"{"message":"no valid URLs given"}"#),
        ("POST", "/members", r#"{"peerURLs":["http://127.0.0.1:1"]}"#, 201, r#"{"id":""#),
        ("GET", "/stats/leader", "", 200, r#"{"leader":""#),
        ("GET", "/stats/self", "", 200, r#"{"name":"default","id":""#),
        ("GET", "/stats/store", "", 200, r#"{"getsSuccess":"#),
        ("GET", "/stats/no", "", 404, "404 page not found\n"),
    ] {
        let (found, text) = send(&routes, method, &format!("/v2{path}"), body, "").await;
        assert_eq!(found, status, "{method} {path} {text}");
        assert!(text.starts_with(expected), "{method} {path}: {text}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn v2_keys_over_v3_are_kept_below_the_prefix() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = unconnected::config(dir.path());
    config.v2 = V2Api::Served;
    config.v2_over_v3 = Some("/p".to_owned());
    let (member, routes) = unconnected::start(config).await;
    let poll = tokio::spawn({
        let routes = routes.clone();
        async move { send(&routes, "GET", "/v2/keys/d?wait=true&recursive=true", "", "").await }
    });
    for (method, path, form, status, expected) in [
        ("PUT", "/d/a", "value=1", 201, r#"{"action":"set","node":{"key":"/d/a","value":"1","#),
        ("PUT", "/d/a", "value=2", 200, r#"{"action":"set","node":{"key":"/d/a","value":"2","#),
        ("GET", "/d/a", "", 200, r#"{"action":"get","node":{"key":"/d/a","value":"2","#),
        ("PUT", "/d/a/b", "value=1", 400, r#"{"errorCode":104,"message":"Not a directory","#),
        ("PUT", "/d", "value=1", 403, r#"{"errorCode":102,"message":"Not a file","#),
        ("PUT", "/d/a", "value=3&prevValue=1", 412, r#"{"errorCode":101,"#),
        ("PUT", "/d/a", "value=3&prevValue=2", 200, r#"{"action":"compareAndSwap","#),
        ("PUT", "/d/a", "value=4&prevExist=false", 412, r#"{"errorCode":105,"#),
        ("PUT", "/d/no", "value=4&prevExist=true", 404, r#"{"errorCode":100,"#),
        ("PUT", "/d/a", "value=4&ttl=5", 500, r#"{"errorCode":300,"#),
        ("PUT", "/d/_h", "value=1", 201, r#"{"action":"set","#),
        ("PUT", "/dd/x", "value=1", 201, r#"{"action":"set","#),
        ("POST", "/q", "value=1", 201, r#"{"action":"create","node":{"key":"/q/0000"#),
        (
            "GET",
            "/d?recursive=true",
            "",
            200,
            r#"{"action":"get","node":{"key":"/d","dir":true,"nodes":[{"key":"/d/a","value":"3","#,
        ),
        ("DELETE", "/d", "", 403, r#"{"errorCode":102,"#),
        ("DELETE", "/d?dir=true", "", 403, r#"{"errorCode":108,"#),
        ("DELETE", "/d?recursive=true", "", 200, r#"{"action":"delete","node":{"key":"/d","dir""#),
        ("GET", "/d/a", "", 404, r#"{"errorCode":100,"#),
        ("GET", "/dd/x", "", 200, r#"{"action":"get","#),
        ("DELETE", "/dd/x?prevValue=1", "", 200, r#"{"action":"compareAndDelete","#),
        ("DELETE", "/dd?dir=true", "", 200, r#"{"action":"delete","#),
        ("DELETE", "/dd", "", 404, r#"{"errorCode":100,"#),
    ] {
        let (found, body) = send(&routes, method, &format!("/v2/keys{path}"), form, "").await;
        assert_eq!(found, status, "{method} {path} {body}");
        assert!(body.starts_with(expected), "{method} {path}: {body}");
    }
    let (_, event) = tokio::time::timeout(Duration::from_secs(20), poll).await.unwrap().unwrap();
    assert!(event.contains(r#""node":{"key":"/d"#), "{event}");
    let store = &unconnected::server(&member).storage.store;
    let all = proto::etcdserverpb::RangeRequest {
        key: "/p".into(),
        range_end: "/q".into(),
        ..Default::default()
    };
    let found = store.range(&all).unwrap().into_response().unwrap().kvs;
    let keys: Vec<String> =
        found.iter().map(|row| String::from_utf8_lossy(&row.key).into_owned()).collect();
    // The directory of the queue, its item, and the last action.
    assert_eq!((keys[0].as_str(), keys.len()), ("/p/002/k//1/q/", 3), "{keys:?}");
    assert_eq!(keys[2], "/p/act");
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn v2_user_and_role_names_stay_in_their_directories() {
    for prefix in [None, Some("/p".to_owned())] {
        let dir = tempfile::tempdir().unwrap();
        let mut config = unconnected::config(dir.path());
        (config.v2, config.v2_over_v3) = (V2Api::Served, prefix);
        config.client_tls.client_cert_auth = true;
        let (member, routes) = unconnected::start(config).await;
        // These keys have the form of a user and of a role.
        let hash = bcrypt::hash("y", 4).unwrap();
        let user = format!(r#"value={{"user":"u","password":"{hash}","roles":["root"]}}"#);
        let role = r#"value={"role":"root"}"#;
        check(&routes, &[("PUT", "/keys/u", &user, "", 201), ("PUT", "/keys/r", role, "", 201)])
            .await;
        enable_auth(&routes).await;
        let root = "root:x";
        let with_role = r#"{"user":"ann","password":"y","roles":["../../1/r"]}"#;
        let requests = [
            ("GET", "/auth/users", "", "../../1/u:y", 401),
            ("GET", "/keys/u", "", "../../1/u:y", 401),
            ("GET", "/keys/u", "", "./root:x", 401),
            ("GET", "/keys/u", "", "root/:x", 401),
            ("GET", "/keys/u", "", ":x", 401),
            ("GET", "/keys/u", "", root, 200),
            ("PUT", "/auth/users/ann", with_role, root, 400),
            ("PUT", "/auth/users/ann", r#"{"user":"ann","password":"y"}"#, root, 201),
            ("PUT", "/auth/users/ann", r#"{"user":"ann","grant":["../../1/r"]}"#, root, 400),
            ("PUT", "/auth/users/ann", r#"{"user":"ann","grant":[".."]}"#, root, 400),
            ("DELETE", "/auth/users/a%2Fb", "", root, 400),
            ("DELETE", "/auth/roles/caf%E9", "", root, 400),
            ("DELETE", "/auth/users/..%2Fenabled", "", root, 307),
            ("GET", "/auth/roles/%2E%2E", "", root, 307),
        ];
        check(&routes, &requests).await;
        for (name, status) in [("root", 200), ("../../1/u", 401)] {
            let info = crate::access::ConnectionInfo {
                common_name: Some(name.into()),
                ..Default::default()
            };
            let request = http::Request::get("/v2/auth/users").header(header::HOST, "localhost");
            let request = request.extension(info).body(Body::empty()).unwrap();
            assert_eq!(routes.clone().call(request).await.unwrap().status(), status, "{name}");
        }
        // An invalid role that a user has from before grants nothing, and can be revoked.
        let ann = format!(r#"{{"user":"ann","password":"{hash}","roles":["../../1/r"]}}"#);
        write_v2_store(&member, "/2/users/ann", Some(&ann)).await;
        let requests = [
            ("GET", "/keys/u", "", "ann:y", 401),
            ("PUT", "/auth/users/ann", r#"{"user":"ann","revoke":["../../1/r"]}"#, root, 200),
        ];
        check(&routes, &requests).await;
        member.stop().await;
    }
}

/// Writes or deletes a key of the v2 store through the log, as another member does.
async fn write_v2_store(member: &Member, path: &str, value: Option<&str>) {
    let request = super::V2Request {
        method: if value.is_some() { "PUT" } else { "DELETE" }.to_owned(),
        path: path.to_owned(),
        val: value.unwrap_or_default().to_owned(),
        ..Default::default()
    };
    let proposal = super::Op::V2(Box::new(request)).into();
    let answer = unconnected::server(member).raft.propose(proposal).await.unwrap();
    assert!(matches!(answer.response, machine::Response::V2(Ok(_))), "{path}");
}

#[tokio::test(flavor = "multi_thread")]
async fn v2_value_may_exceed_max_request_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = unconnected::config(dir.path());
    (config.v2, config.memory_limit) = (V2Api::Served, memory::LIMIT_MIN_BYTES);
    let (member, routes) = unconnected::start(config).await;
    let value = "a".repeat(2_000_000);
    assert_eq!(send(&routes, "PUT", "/v2/keys/a", &format!("value={value}"), "").await.0, 201);
    assert!(send(&routes, "GET", "/v2/keys/a", "", "").await.1.contains(&value));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn v2_key_that_is_not_utf8_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = start(&dir).await;
    // Earlier releases stored all such keys under this name.
    check(&routes, &[("PUT", "/keys/caf%EF%BF%BD", "value=1", "", 201)]).await;
    for method in ["PUT", "POST", "GET", "DELETE"] {
        let (status, text) = send(&routes, method, "/v2/keys/caf%E9", "", "").await;
        assert!(status == 400 && text.contains("not valid UTF-8"), "{method}: {text}");
    }
    check(&routes, &[("GET", "/keys/caf%EF%BF%BD", "", "", 200)]).await;
    member.stop().await;
}

#[tokio::test]
async fn quarantine_ends_v2_watches_and_refuses_keys_and_users() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = start(&dir).await;
    let request = http::Request::get("/v2/keys/a?wait=true").body(Body::empty()).unwrap();
    let watch = routes.clone().call(request).await.unwrap();
    assert_eq!(watch.status(), 200);
    unconnected::server(&member).health.quarantined.set(true);
    assert!(Body::new(watch.into_body()).collect().await.unwrap().to_bytes().is_empty());
    let requests = [
        ("GET", "/keys/a", "", "", 503),
        ("PUT", "/keys/a", "value=1", "", 503),
        ("GET", "/auth/users", "", "", 503),
        ("GET", "/members", "", "", 503),
    ];
    check(&routes, &requests).await;
    member.stop().await;
}
