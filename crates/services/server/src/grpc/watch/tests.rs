//! Watches of users whose permissions change, on a member without sockets.

use http_body_util::BodyExt as _;
use prost::Message as _;
use proto::authpb::Permission;
use proto::authpb::permission::Type;
use proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserRevokeRoleRequest, AuthenticateRequest, CompactionRequest, PutRequest,
    WatchCancelRequest, WatchResponse,
};
use rpc::etcdserverpb::auth_client::AuthClient;
use rpc::etcdserverpb::kv_client::KvClient;
use rpc::etcdserverpb::watch_client::WatchClient;
use rpc::raw::WATCH_PATH;
use tonic::Code;
use tower_service::Service as _;

use super::*;
use crate::Member;
use crate::http::call_router::CallRouter;
use crate::member::unconnected::{self, by};

/// A member on which `u1` may read `[a, c)` and `x`.
struct Server {
    member: Member,
    routes: CallRouter,
    root: String,
    user: String,
    _dir: tempfile::TempDir,
}

impl Server {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
        let permissions = [(Type::Read, "a", "c"), (Type::Read, "x", "")];
        let [root, user] = unconnected::guard(&routes, &permissions).await;
        Self { member, routes, root, user, _dir: dir }
    }

    /// Watches these keys on one stream, and returns the stream after it has created all watchers.
    async fn watch(&self, keys: &[&'static str]) -> Streaming<WatchResponse> {
        let mut stream = open_watch(&self.routes, &self.user, keys).await;
        for _ in keys {
            let created = next(&mut stream).await.unwrap();
            assert!(created.created && !created.canceled, "{created:?}");
        }
        stream
    }

    async fn put(&self, key: &'static str) {
        let put = PutRequest { key: key.into(), ..PutRequest::default() };
        KvClient::new(self.routes.clone()).put(by(&self.root, put)).await.unwrap();
    }

    fn auth(&self) -> AuthClient<CallRouter> {
        AuthClient::new(self.routes.clone())
    }

    async fn change_password(&self, name: &str) {
        let (name, password) = (name.to_owned(), "new".to_owned());
        let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
        self.auth().user_change_password(by(&self.root, change)).await.unwrap();
    }

    /// Removes a permission of the role that `guard` gave to the user.
    async fn revoke(&self, key: &'static str, range_end: &'static str) {
        let revoke = AuthRoleRevokePermissionRequest {
            role: "r1".to_owned(),
            key: key.into(),
            range_end: range_end.into(),
        };
        self.auth().role_revoke_permission(by(&self.root, revoke)).await.unwrap();
    }
}

async fn open_watch(
    routes: &CallRouter,
    token: &str,
    keys: &[&'static str],
) -> Streaming<WatchResponse> {
    let requests: Vec<WatchRequest> = keys
        .iter()
        .map(|&key| {
            let create = WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() };
            WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
        })
        .collect();
    let request = by(token, tokio_stream::iter(requests));
    WatchClient::new(routes.clone()).watch(request).await.unwrap().into_inner()
}

async fn next(stream: &mut Streaming<WatchResponse>) -> Result<WatchResponse, Status> {
    let message = tokio::time::timeout(Duration::from_secs(30), stream.message()).await;
    message.expect("a message in time").map(|message| message.expect("the stream goes on"))
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_ends_when_its_user_is_deleted_or_loses_the_permission() {
    for loss in ["user", "role of the user", "role", "permission"] {
        let server = Server::start().await;
        let mut stream = server.watch(&["b"]).await;
        server.put("b").await;
        assert_eq!(next(&mut stream).await.unwrap().events.len(), 1);
        let (mut auth, role, name) = (server.auth(), "r1".to_owned(), "u1".to_owned());
        match loss {
            "user" => {
                let delete = by(&server.root, AuthUserDeleteRequest { name });
                auth.user_delete(delete).await.unwrap();
                // The other cases show that an idle watch ends too.
                server.put("b").await;
            }
            "role of the user" => {
                let revoke = by(&server.root, AuthUserRevokeRoleRequest { name, role });
                auth.user_revoke_role(revoke).await.unwrap();
            }
            "role" => {
                let delete = by(&server.root, AuthRoleDeleteRequest { role });
                auth.role_delete(delete).await.unwrap();
            }
            _ => server.revoke("a", "c").await,
        }
        let end = next(&mut stream).await.unwrap_err();
        let expected = (Code::PermissionDenied, "etcdserver: permission denied");
        assert_eq!((end.code(), end.message()), expected, "{loss}");
        server.member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_stream_with_permitted_watches_left_can_be_resumed() {
    let server = Server::start().await;
    let mut stream = server.watch(&["b", "x"]).await;
    server.revoke("x", "").await;
    assert_eq!(next(&mut stream).await.unwrap_err().code(), Code::Unavailable);
    let mut stream = open_watch(&server.routes, &server.user, &["b", "x"]).await;
    assert!(!next(&mut stream).await.unwrap().canceled);
    let refused = next(&mut stream).await.unwrap();
    assert!(refused.canceled && refused.cancel_reason.ends_with("permission denied"));
    server.put("b").await;
    assert_eq!(next(&mut stream).await.unwrap().events.len(), 1);
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_goes_on_while_its_user_keeps_the_permission() {
    let mut server = Server::start().await;
    let mut stream = server.watch(&["b"]).await;
    let mut auth = server.auth();
    server.change_password("root").await;
    let login = AuthenticateRequest { name: "root".to_owned(), password: "new".to_owned() };
    server.root = auth.authenticate(login).await.unwrap().into_inner().token;
    auth.role_add(by(&server.root, AuthRoleAddRequest { name: "r2".to_owned() })).await.unwrap();
    server.revoke("x", "").await;
    server.put("b").await;
    assert_eq!(next(&mut stream).await.unwrap().events.len(), 1);
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_ends_when_its_user_gets_a_new_password() {
    let server = Server::start().await;
    let mut stream = server.watch(&["b"]).await;
    server.change_password("u1").await;
    server.put("b").await;
    let end = next(&mut stream).await.unwrap_err();
    assert_eq!((end.code(), end.message()), (Code::Unavailable, LOGIN_ENDED));
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_goes_on_when_its_user_gets_the_same_password_again() {
    let mut server = Server::start().await;
    server.change_password("u1").await;
    let login = AuthenticateRequest { name: "u1".to_owned(), password: "new".to_owned() };
    server.user = server.auth().authenticate(login).await.unwrap().into_inner().token;
    let mut stream = server.watch(&["b"]).await;
    server.change_password("u1").await;
    server.put("b").await;
    assert_eq!(next(&mut stream).await.unwrap().events.len(), 1);
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quiet_watch_whose_login_ends_is_told_where_to_resume_and_gets_no_later_event() {
    let server = Server::start().await;
    let create = WatchCreateRequest { key: "b".into(), ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut request = by(&server.user, tokio_stream::once(create));
    request.metadata_mut().insert("client-api-version", "3.7".parse().unwrap());
    let mut client = WatchClient::new(server.routes.clone());
    let mut stream = client.watch(request).await.unwrap().into_inner();
    assert!(next(&mut stream).await.unwrap().created);
    server.put("other").await;
    server.put("other").await;
    let compaction = by(&server.root, CompactionRequest { revision: 3, physical: true });
    KvClient::new(server.routes.clone()).compact(compaction).await.unwrap();

    server.change_password("u1").await;
    server.put("b").await;
    let point = next(&mut stream).await.unwrap();
    assert_eq!((point.header.unwrap().revision, point.events.len()), (3, 0));
    assert_eq!(next(&mut stream).await.unwrap_err().message(), LOGIN_ENDED);
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_outlasts_a_revocation_that_is_undone_at_once() {
    let server = Server::start().await;
    let mut stream = server.watch(&["b"]).await;
    server.revoke("a", "c").await;
    let early = tokio::time::timeout(Duration::from_millis(20), stream.message()).await;
    assert!(early.is_err(), "{early:?}");
    let perm = Permission { perm_type: Type::Read.into(), key: "a".into(), range_end: "c".into() };
    let grant = AuthRoleGrantPermissionRequest { name: "r1".to_owned(), perm: Some(perm) };
    server.auth().role_grant_permission(by(&server.root, grant)).await.unwrap();
    server.put("b").await;
    assert_eq!(next(&mut stream).await.unwrap().events.len(), 1);
    server.member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancelling_a_refused_watch_does_not_release_its_events() {
    let server = Server::start().await;
    let (sender, requests) = tokio::sync::mpsc::channel(2);
    let send = |request| sender.try_send(WatchRequest { request_union: Some(request) }).unwrap();
    send(RequestUnion::CreateRequest(WatchCreateRequest { key: "b".into(), ..Default::default() }));
    let requests = by(&server.user, tokio_stream::wrappers::ReceiverStream::new(requests));
    let mut client = WatchClient::new(server.routes.clone());
    let mut stream = client.watch(requests).await.unwrap().into_inner();
    let watch_id = next(&mut stream).await.unwrap().watch_id;
    server.revoke("a", "c").await;
    server.put("b").await;
    send(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(next(&mut stream).await.unwrap_err().code(), Code::PermissionDenied);
    server.member.stop().await;
}

/// Kubernetes has a certificate, and no password.
#[tokio::test(flavor = "multi_thread")]
async fn watch_from_before_auth_enable_goes_on_only_with_the_certificate_of_a_user() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = unconnected::config(dir.path());
    config.client_tls.client_cert_auth = true;
    let (member, routes) = unconnected::start(config).await;
    let mut anonymous = open_watch(&routes, "", &["b"]).await;
    let create = WatchCreateRequest { key: "b".into(), ..Default::default() };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut request = tonic::Request::new(tokio_stream::once(create));
    let common_name = Some("u1".into());
    let connection = crate::access::ConnectionInfo { common_name, ..Default::default() };
    request.extensions_mut().insert(connection);
    let mut certified = WatchClient::new(routes.clone()).watch(request).await.unwrap().into_inner();
    for stream in [&mut anonymous, &mut certified] {
        assert!(next(stream).await.unwrap().created);
    }
    let [root, _] = unconnected::guard(&routes, &[(Type::Read, "b", "")]).await;
    let put = PutRequest { key: "b".into(), ..PutRequest::default() };
    KvClient::new(routes).put(by(&root, put)).await.unwrap();
    let end = next(&mut anonymous).await.unwrap_err();
    assert_eq!((end.code(), end.message()), (Code::Unavailable, LOGIN_ENDED));
    assert_eq!(next(&mut certified).await.unwrap().events.len(), 1);
    member.stop().await;
}

/// Single puts are passed on by the apply stage's thread, many at once by that of the watch stage.
#[tokio::test(flavor = "multi_thread")]
async fn watch_events_arrive_in_order_from_either_thread() {
    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = unconnected::start(unconnected::config(dir.path())).await;
    let mut streams = Vec::new();
    for _ in 0..3 {
        let mut stream = open_watch(&routes, "", &["b"]).await;
        assert!(next(&mut stream).await.unwrap().created);
        streams.push(stream);
    }
    for round in 0..40 {
        let clients = if round % 4 == 0 { 50 } else { 1 };
        let puts = (0..clients).map(|_| {
            let put = PutRequest { key: "b".into(), ..PutRequest::default() };
            let mut client = KvClient::new(routes.clone());
            async move { client.put(put).await.unwrap() }
        });
        futures_util::future::join_all(puts).await;
    }
    let last = unconnected::server(&member).storage.store.current_revision();
    for stream in &mut streams {
        let mut seen = 1;
        while seen < last {
            for event in next(stream).await.unwrap().events {
                seen += 1;
                assert_eq!(event.kv.unwrap().mod_revision, seen);
            }
        }
    }
    member.stop().await;
}

/// A client of a watch that looks at the chunks of the response, as a connection does.
struct RawWatch {
    body: tonic::body::Body,
    /// The last chunk. A connection keeps it while the client does not read.
    held: Bytes,
    unparsed: bytes::BytesMut,
}

impl RawWatch {
    /// Returns after the watcher is created.
    async fn open(routes: &CallRouter, create: WatchCreateRequest) -> Self {
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let message = request.encode_to_vec();
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        let body = axum::body::Body::from([&[0], &length[..], &message].concat());
        let request = http::Request::post(WATCH_PATH).version(http::Version::HTTP_2);
        let request = request.header("content-type", "application/grpc").body(body).unwrap();
        let body = tonic::body::Body::new(routes.clone().call(request).await.unwrap().into_body());
        let mut watch = Self { body, held: Bytes::new(), unparsed: bytes::BytesMut::new() };
        assert!(watch.response().await.unwrap().created);
        watch
    }

    async fn take_chunk(&mut self) -> Result<(), Status> {
        self.held = Bytes::new();
        let frame = tokio::time::timeout(Duration::from_secs(60), self.body.frame()).await;
        let frame = frame.expect("a chunk in time").expect("the stream goes on")?;
        self.held = frame.into_data().map_err(|trailers| {
            Status::from_header_map(trailers.trailers_ref().unwrap()).unwrap()
        })?;
        assert!(self.held.len() <= CHUNK_BYTES);
        self.unparsed.extend_from_slice(&self.held);
        Ok(())
    }

    async fn response(&mut self) -> Result<WatchResponse, Status> {
        loop {
            if let Some(&[_, ref length @ ..]) = self.unparsed.first_chunk::<5>()
                && let end = 5 + u32::from_be_bytes(*length) as usize
                && end <= self.unparsed.len()
            {
                return Ok(WatchResponse::decode(&self.unparsed.split_to(end)[5..]).unwrap());
            }
            self.take_chunk().await?;
        }
    }

    async fn value(&mut self) -> Bytes {
        let [event] = &self.response().await.unwrap().events[..] else { panic!("one event") };
        event.kv.clone().unwrap().value
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_that_do_not_read_stay_within_the_pool_and_delay_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = unconnected::config(dir.path());
    config.memory_limit = memory::LIMIT_MIN_BYTES;
    let (member, routes) = unconnected::start(config).await;
    let pool = unconnected::server(&member).memory.watch.clone();
    let key = |number: u8| Bytes::from(vec![b'k', number]);
    let value = |number: u8| Bytes::from([number, 1, 2, 3, 4, 5, 6].repeat(15_000));
    let all = WatchCreateRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
    let mut reading = RawWatch::open(&routes, all).await;
    let mut kv = KvClient::new(routes.clone());
    let mut stalled = Vec::new();
    // 16 MB of events for a pool of 8 MiB. Each watcher stops in the middle of its event.
    for number in 0..150 {
        let create = WatchCreateRequest { key: key(number), ..Default::default() };
        let mut watch = RawWatch::open(&routes, create).await;
        let put = PutRequest { key: key(number), value: value(number), ..Default::default() };
        kv.put(put).await.unwrap();
        watch.take_chunk().await.unwrap();
        stalled.push(watch);
        assert!(reading.value().await == value(number));
        assert!(pool.used() <= pool.capacity(), "{number}: {}", pool.used());
    }
    assert!(pool.used() > pool.capacity() / 2, "events and chunks are counted");
    assert_eq!(stalled[149].held.len(), SMALL_CHUNK_BYTES);

    // The event of the first watcher is evicted and compacted. The others continue where they stopped.
    let put = kv.put(PutRequest { key: key(0), ..Default::default() }).await.unwrap();
    let revision = put.into_inner().header.unwrap().revision;
    kv.compact(CompactionRequest { revision, physical: true }).await.unwrap();
    for (number, mut watch) in (0..).zip(stalled) {
        if number == 0 {
            assert_eq!(watch.response().await.unwrap_err().code(), Code::Unavailable);
        } else {
            assert!(watch.value().await == value(number), "{number}");
        }
    }
    assert!(reading.value().await.is_empty());
    assert!(pool.used() <= 64 * 1024, "an idle stream holds nothing: {}", pool.used());
    member.stop().await;
}

/// Clients log in again when they see these reasons. The id of a refusal must not be that of the first watch.
#[tokio::test(flavor = "multi_thread")]
async fn watch_with_a_signed_token_is_refused_only_if_its_login_has_ended() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("secret");
    std::fs::write(&key, "secret").unwrap();
    let mut config = unconnected::config(&dir.path().join("data"));
    config.auth_token = format!("jwt,sign-method=HS256,priv-key={}", key.display());
    let (member, routes) = unconnected::start(config).await;
    let [root, user] = unconnected::guard(&routes, &[(Type::Read, "a", "c")]).await;
    let add = by(&root, AuthRoleAddRequest { name: "r2".to_owned() });
    let mut auth = AuthClient::new(routes.clone());
    auth.role_add(add).await.unwrap();
    assert!(!next(&mut open_watch(&routes, &user, &["b"]).await).await.unwrap().canceled);

    let (name, password) = ("u1".to_owned(), "new".to_owned());
    let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    auth.user_change_password(by(&root, change)).await.unwrap();
    for (token, reason) in [
        (&*user, "InvalidArgument desc = etcdserver: revision of auth store is old"),
        ("a.b.c", "Unauthenticated desc = etcdserver: invalid auth token"),
    ] {
        let refused = next(&mut open_watch(&routes, token, &["b"]).await).await.unwrap();
        assert_eq!((refused.canceled, refused.watch_id), (true, -1));
        assert_eq!(refused.cancel_reason, format!("rpc error: code = {reason}"));
    }
    member.stop().await;
}
