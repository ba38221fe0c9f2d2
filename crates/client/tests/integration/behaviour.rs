//! How the client behaves when servers are down, lose their leader or drop streams. The servers run in the test, on
//! free ports.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use locks::Mutex;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::mvccpb::{Event, KeyValue};
use retcd_client::{Client, Code, Error, Options};
use rpc::etcdserverpb::kv_server::{Kv, KvServer};
use rpc::etcdserverpb::lease_server::{Lease, LeaseServer};
use rpc::etcdserverpb::watch_server::{Watch, WatchServer};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status, Streaming};

type Answer<T> = Result<Response<T>, Status>;

/// A server with configurable answers, which records the requests.
#[derive(Clone, Default)]
struct Fake {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// Errors for the next KV calls; later calls succeed.
    errors: VecDeque<Status>,
    calls: usize,
    metadata: Vec<(String, String)>,
    /// Responses of each watch stream in turn. After them the server drops the stream, except for the last one.
    streams: VecDeque<Vec<pb::WatchResponse>>,
    created: Vec<pb::WatchCreateRequest>,
    /// Renewals after which a keep-alive stream is dropped.
    renewals_per_stream: usize,
    keep_alive_streams: usize,
}

impl Fake {
    fn with<T>(&self, look: impl FnOnce(&mut State) -> T) -> T {
        look(&mut self.state.lock())
    }

    fn call<T, Q>(&self, request: &Request<Q>, answer: T) -> Answer<T> {
        self.with(|state| {
            state.calls += 1;
            let text = |key: &str| {
                request
                    .metadata()
                    .get(key)
                    .map(|value| (key.to_owned(), value.to_str().unwrap().to_owned()))
            };
            state.metadata = ["client-api-version", "hasleader", "token"]
                .iter()
                .filter_map(|key| text(key))
                .collect();
            state.errors.pop_front().map_or(Ok(Response::new(answer)), Err)
        })
    }

    async fn listen(&self) -> SocketAddr {
        self.serve(TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    fn serve(&self, listener: TcpListener) -> SocketAddr {
        let address = listener.local_addr().unwrap();
        let server = tonic::transport::Server::builder()
            .add_service(KvServer::new(self.clone()))
            .add_service(WatchServer::new(self.clone()))
            .add_service(LeaseServer::new(self.clone()))
            .serve_with_incoming(TcpListenerStream::new(listener));
        tokio::spawn(server);
        address
    }
}

#[tonic::async_trait]
impl Kv for Fake {
    async fn range(&self, request: Request<pb::RangeRequest>) -> Answer<pb::RangeResponse> {
        self.call(&request, pb::RangeResponse { count: 1, ..pb::RangeResponse::default() })
    }

    type RangeStreamStream = ReceiverStream<Result<pb::RangeStreamResponse, Status>>;

    async fn range_stream(&self, _: Request<pb::RangeRequest>) -> Answer<Self::RangeStreamStream> {
        Err(Status::unimplemented("range_stream"))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Answer<pb::PutResponse> {
        self.call(&request, pb::PutResponse::default())
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Answer<pb::DeleteRangeResponse> {
        self.call(&request, pb::DeleteRangeResponse::default())
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Answer<pb::TxnResponse> {
        self.call(&request, pb::TxnResponse::default())
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Answer<pb::CompactionResponse> {
        self.call(&request, pb::CompactionResponse::default())
    }
}

#[tonic::async_trait]
impl Watch for Fake {
    type WatchStream = ReceiverStream<Result<pb::WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Answer<Self::WatchStream> {
        let (sender, receiver) = mpsc::channel(16);
        let fake = self.clone();
        let mut requests = request.into_inner();
        tokio::spawn(async move {
            let Ok(Some(pb::WatchRequest {
                request_union: Some(RequestUnion::CreateRequest(create)),
            })) = requests.message().await
            else {
                return;
            };
            let (responses, is_last) = fake.with(|state| {
                state.created.push(create);
                (state.streams.pop_front().unwrap_or_default(), state.streams.is_empty())
            });
            for response in responses {
                sender.send(Ok(response)).await.unwrap();
            }
            if is_last {
                // Keep the stream open until the client ends it.
                while let Ok(Some(_)) = requests.message().await {}
            } else {
                sender.send(Err(Status::unavailable("etcdserver: server stopped"))).await.unwrap();
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }
}

#[tonic::async_trait]
impl Lease for Fake {
    async fn lease_grant(
        &self,
        _: Request<pb::LeaseGrantRequest>,
    ) -> Answer<pb::LeaseGrantResponse> {
        Err(Status::unimplemented("lease_grant"))
    }

    async fn lease_revoke(
        &self,
        _: Request<pb::LeaseRevokeRequest>,
    ) -> Answer<pb::LeaseRevokeResponse> {
        Err(Status::unimplemented("lease_revoke"))
    }

    type LeaseKeepAliveStream = ReceiverStream<Result<pb::LeaseKeepAliveResponse, Status>>;

    /// Like etcd, sends nothing before the first request, not even the headers that open the stream.
    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Answer<Self::LeaseKeepAliveStream> {
        let (sender, receiver) = mpsc::channel(16);
        let mut requests = request.into_inner();
        self.with(|state| state.keep_alive_streams += 1);
        let mut left = self.with(|state| state.renewals_per_stream);
        let mut next = requests.message().await?;
        tokio::spawn(async move {
            while let Some(request) = next {
                // Lease 7 does not exist.
                let ttl = if request.id == 7 { 0 } else { 1 };
                let response = pb::LeaseKeepAliveResponse { header: None, id: request.id, ttl };
                sender.send(Ok(response)).await.unwrap();
                left = left.saturating_sub(1);
                if left == 0 {
                    let _ = sender.send(Err(Status::unavailable("etcdserver: no leader"))).await;
                    return;
                }
                next = requests.message().await.unwrap_or(None);
            }
        });
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    async fn lease_time_to_live(
        &self,
        _: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Answer<pb::LeaseTimeToLiveResponse> {
        Err(Status::unimplemented("lease_time_to_live"))
    }

    async fn lease_leases(
        &self,
        _: Request<pb::LeaseLeasesRequest>,
    ) -> Answer<pb::LeaseLeasesResponse> {
        Err(Status::unimplemented("lease_leases"))
    }
}

async fn connect(endpoints: &[SocketAddr]) -> Client {
    let options = Options { timeout: Some(Duration::from_secs(60)), ..Options::default() };
    Client::connect(endpoints.iter().map(ToString::to_string), options).await.unwrap()
}

fn unavailable() -> Status {
    Status::unavailable("etcdserver: leader changed")
}

#[tokio::test]
async fn retry_applies_to_reads_but_not_to_writes() {
    let _watchdog = testenv::watchdog();
    let fake = Fake::default();
    let client = connect(&[fake.listen().await]).await;
    fake.with(|state| state.errors.extend([unavailable(), unavailable()]));
    client.get("key").await.unwrap();
    assert_eq!(fake.with(|state| state.calls), 3);

    fake.with(|state| state.errors.push_back(unavailable()));
    let error = client.put("key", "value").await.unwrap_err();
    assert_eq!(error, Error::rpc(Code::Unavailable, "etcdserver: leader changed"));
    assert_eq!(error.to_string(), "etcdserver: leader changed");
    assert_eq!(fake.with(|state| state.calls), 4);

    fake.with(|state| {
        state.errors.push_back(Status::not_found("etcdserver: requested lease not found"))
    });
    assert_eq!(client.get("key").await.unwrap_err().code(), Code::NotFound);
    assert_eq!(fake.with(|state| state.calls), 5);
}

#[tokio::test]
async fn endpoints_are_replaced_for_all_clones() {
    let _watchdog = testenv::watchdog();
    let (first, second) = (Fake::default(), Fake::default());
    let addresses = [first.listen().await, second.listen().await].map(|a| a.to_string());
    let options = Options { timeout: Some(Duration::from_secs(60)), ..Options::default() };
    let client = Client::connect([&addresses[0]], options).await.unwrap();
    let clone = client.clone();
    client.put("key", "1").await.unwrap();
    clone.set_endpoints([&addresses[1]]);
    assert_eq!(client.endpoints(), [addresses[1].as_str()]);
    client.put("key", "2").await.unwrap();
    // The second endpoint stays, and the first is added again. An empty list changes nothing.
    client.set_endpoints(&addresses);
    client.set_endpoints::<&str>([]);
    client.put("key", "3").await.unwrap();
    let calls = |fake: &Fake| fake.with(|state| state.calls);
    assert!(calls(&first) >= 1 && calls(&second) >= 1);
    assert_eq!(calls(&first) + calls(&second), 3);
}

#[tokio::test]
async fn metadata_has_client_api_version_and_hasleader() {
    let _watchdog = testenv::watchdog();
    let fake = Fake::default();
    let client = connect(&[fake.listen().await]).await;
    let version = ("client-api-version".to_owned(), "3.5".to_owned());
    client.get("key").await.unwrap();
    assert_eq!(fake.with(|state| state.metadata.clone()), std::slice::from_ref(&version));
    client.require_leader().get("key").await.unwrap();
    let leader = ("hasleader".to_owned(), "true".to_owned());
    assert_eq!(fake.with(|state| state.metadata.clone()), [version, leader]);
}

#[tokio::test]
async fn token_is_sent_without_authentication() {
    let _watchdog = testenv::watchdog();
    let fake = Fake::default();
    let endpoint = fake.listen().await.to_string();
    let connect = async |token: &str| {
        let options = Options { token: Some(token.to_owned()), ..Options::default() };
        Client::connect([&endpoint], options).await
    };
    let client = connect("a.b.c").await.unwrap();
    client.at(&endpoint).unwrap().get("key").await.unwrap();
    let sent = ("token".to_owned(), "a.b.c".to_owned());
    assert!(fake.with(|state| state.metadata.contains(&sent)));
    let error = connect("a\nb").await.unwrap_err();
    assert_eq!(error.message(), "the token is not a valid header value");
}

/// A certificate names the user of such a client. While others change users, the server refuses single calls.
#[tokio::test]
async fn auth_change_during_a_call_without_a_token_leads_to_another_attempt() {
    let _watchdog = testenv::watchdog();
    let fake = Fake::default();
    let address = fake.listen().await;
    let outdated = || Status::invalid_argument("etcdserver: revision of auth store is old");
    fake.with(|state| state.errors.extend([outdated(), outdated()]));
    connect(&[address]).await.put("k", "v").await.unwrap();
    assert_eq!(fake.with(|state| state.calls), 3);

    let options = Options { token: Some("from outside".into()), ..Options::default() };
    let client = Client::connect([address.to_string()], options).await.unwrap();
    fake.with(|state| state.errors.push_back(outdated()));
    let error = client.put("k", "v").await.unwrap_err();
    assert_eq!(error.message(), "etcdserver: revision of auth store is old");
}

#[tokio::test]
async fn response_above_the_size_limit_is_refused() {
    let _watchdog = testenv::watchdog();
    let fake = Fake::default();
    let endpoint = fake.listen().await.to_string();
    let connect = async |response_bytes_max| {
        let options = Options { response_bytes_max, ..Options::default() };
        Client::connect([&endpoint], options).await.unwrap()
    };
    let response = connect(usize::MAX).await.get("key").await.unwrap();
    let length_bytes = prost::Message::encoded_len(&response);
    connect(length_bytes).await.get("key").await.unwrap();
    let error = connect(length_bytes - 1).await.get("key").await.unwrap_err();
    assert_eq!(error.code(), Code::ResourceExhausted);
    let expected =
        format!("grpc: received message larger than max ({length_bytes} vs. {})", length_bytes - 1);
    assert_eq!(error.message(), expected);
}

#[tokio::test]
async fn endpoints_are_balanced_round_robin() {
    let _watchdog = testenv::watchdog();
    let fakes = [Fake::default(), Fake::default()];
    let addresses = [fakes[0].listen().await, fakes[1].listen().await];
    let client = connect(&addresses).await;
    // Until both are connected, a single one may serve all calls.
    while fakes.iter().any(|fake| fake.with(|state| state.calls) == 0) {
        client.get("key").await.unwrap();
    }
    let before = fakes.each_ref().map(|fake| fake.with(|state| state.calls));
    for _ in 0..10 {
        client.get("key").await.unwrap();
    }
    let after = fakes.each_ref().map(|fake| fake.with(|state| state.calls));
    assert_eq!((after[0] - before[0], after[1] - before[1]), (5, 5));
}

#[tokio::test]
async fn endpoint_that_is_down_leads_to_an_expired_deadline() {
    let _watchdog = testenv::watchdog();
    let address = testenv::reserve_address().unwrap();
    let client = connect(&[address]).await.with_timeout(Some(Duration::from_millis(200)));
    let error = client.put("key", "value").await.unwrap_err();
    assert_eq!(error.to_string(), format!("context deadline exceeded: {}", error.message()));
    let expected = format!(
        "rpc error: code = DeadlineExceeded desc = latest balancer error: connection error: desc = \
         \"transport: Error while dialing: dial tcp {address}: connect: connection refused\""
    );
    assert_eq!(error.grpc_text(), expected);
}

#[tokio::test]
async fn unary_call_waits_until_an_endpoint_is_ready() {
    let _watchdog = testenv::watchdog();
    let address = testenv::reserve_address().unwrap();
    let client = connect(&[address]).await;
    let call = tokio::spawn(async move { client.put("key", "value").await });
    // The first connection attempt fails before the server listens on this port.
    tokio::task::yield_now().await;
    let fake = Fake::default();
    fake.serve(TcpListener::bind(address).await.unwrap());
    call.await.unwrap().unwrap();
    assert_eq!(fake.with(|state| state.calls), 1);
}

#[tokio::test]
async fn connect_fails_with_invalid_tls_settings_or_without_endpoints() {
    let _watchdog = testenv::watchdog();
    let options = Options::default;
    let absent =
        tls::Settings { trusted_ca: Some("/absent/ca.pem".into()), ..tls::Settings::default() };
    let with_absent = Options { tls: Some(absent), ..options() };
    let error = Client::connect(["127.0.0.1:1"], with_absent.clone()).await.unwrap_err();
    let text = "open /absent/ca.pem: no such file or directory";
    assert_eq!(error, Error::Tls(text.to_owned()));
    // An `http` endpoint never uses TLS, whatever is configured.
    assert!(Client::connect(["http://127.0.0.1:1"], with_absent).await.is_ok());
    assert_eq!(Client::connect([""; 0], options()).await.unwrap_err(), Error::NoEndpoints);
}

#[tokio::test]
async fn request_above_the_size_limit_is_not_sent() {
    let _watchdog = testenv::watchdog();
    let fake = Fake::default();
    let client = connect(&[fake.listen().await]).await;
    let error = client.put("key", vec![0; 2 << 20]).await.unwrap_err();
    assert_eq!(error.code(), Code::ResourceExhausted);
    assert_eq!(error.message(), "trying to send message larger than max (2097162 vs. 2097152)");
    assert_eq!(fake.with(|state| state.calls), 0);
}

fn header(revision: i64) -> Option<pb::ResponseHeader> {
    Some(pb::ResponseHeader { revision, ..pb::ResponseHeader::default() })
}

fn created(revision: i64) -> pb::WatchResponse {
    pb::WatchResponse { header: header(revision), created: true, ..pb::WatchResponse::default() }
}

fn events(revisions: &[i64], fragment: bool) -> pb::WatchResponse {
    let event = |revision: &i64| Event {
        kv: Some(KeyValue { mod_revision: *revision, ..KeyValue::default() }),
        ..Event::default()
    };
    pb::WatchResponse {
        header: header(revisions.last().copied().unwrap_or_default()),
        events: revisions.iter().map(event).collect(),
        fragment,
        ..pb::WatchResponse::default()
    }
}

async fn next_revisions(watch: &mut retcd_client::Watch) -> Vec<i64> {
    let response = watch.next().await.unwrap().unwrap();
    response.events.iter().map(|event| event.kv.as_ref().unwrap().mod_revision).collect()
}

#[tokio::test]
async fn watch_resumes_after_a_broken_stream_without_gap_or_duplicate() {
    let _watchdog = testenv::watchdog();
    let fake = Fake::default();
    let streams = [
        vec![
            created(10),
            events(&[11], false),
            events(&[12], true),
            events(&[13], false),
            events(&[14], true),
        ],
        vec![created(20), events(&[14, 15], false)],
    ];
    fake.with(|state| state.streams.extend(streams));
    let client = connect(&[fake.listen().await]).await;
    let request = pb::WatchCreateRequest { key: "key".into(), ..pb::WatchCreateRequest::default() };
    let mut watch = client.watch(request).await.unwrap();
    assert!(watch.next().await.unwrap().unwrap().created);
    assert_eq!(next_revisions(&mut watch).await, [11]);
    // Fragments are joined to one response. The response whose rest was lost is requested again. The consumer does
    // not get the second confirmation.
    assert_eq!(next_revisions(&mut watch).await, [12, 13]);
    assert_eq!(next_revisions(&mut watch).await, [14, 15]);
    let starts = fake
        .with(|state| state.created.iter().map(|create| create.start_revision).collect::<Vec<_>>());
    assert_eq!(starts, [0, 14]);
}

#[tokio::test]
async fn watch_without_events_resumes_after_the_revision_of_its_creation() {
    let _watchdog = testenv::watchdog();
    let fake = Fake::default();
    fake.with(|state| {
        state.streams.extend([vec![created(10)], vec![created(12), events(&[11], false)]])
    });
    let client = connect(&[fake.listen().await]).await;
    let mut watch = client.watch(pb::WatchCreateRequest::default()).await.unwrap();
    assert!(watch.next().await.unwrap().unwrap().created);
    assert_eq!(next_revisions(&mut watch).await, [11]);
    assert_eq!(fake.with(|state| state.created[1].start_revision), 11);
}

#[tokio::test]
async fn watch_resumes_after_its_last_progress_notification_and_pauses_before() {
    let _watchdog = testenv::watchdog();
    let fake = Fake::default();
    let progress = pb::WatchResponse { header: header(15), ..pb::WatchResponse::default() };
    let last = vec![created(20), events(&[16], false)];
    fake.with(|state| state.streams.extend([vec![created(10), progress], vec![created(9)], last]));
    let client = connect(&[fake.listen().await]).await;
    let began = std::time::Instant::now();
    let mut watch = client.watch(pb::WatchCreateRequest::default()).await.unwrap();
    while next_revisions(&mut watch).await.is_empty() {}
    assert!(began.elapsed() >= Duration::from_millis(200));
    // The second member is behind, which must not move the watch back.
    assert_eq!(fake.with(|state| [1, 2].map(|n| state.created[n].start_revision)), [16, 16]);
}

#[tokio::test]
async fn lease_keep_alive_survives_a_broken_stream_and_ends_with_the_lease() {
    let _watchdog = testenv::watchdog();
    let fake = Fake::default();
    fake.with(|state| state.renewals_per_stream = 1);
    let client = connect(&[fake.listen().await]).await;
    assert_eq!(client.lease_keep_alive_once(5).await.unwrap().ttl, 1);
    let mut renewals = client.lease_keep_alive(5);
    for _ in 0..2 {
        assert_eq!(renewals.next().await.unwrap().unwrap().id, 5);
    }
    assert!(client.lease_keep_alive(7).next().await.is_none());
    let gone = client.lease_keep_alive_once(7).await.unwrap_err();
    assert_eq!(gone, Error::rpc(Code::NotFound, "etcdserver: requested lease not found"));
}

#[tokio::test]
async fn lease_keep_alive_reopens_at_another_member_whatever_other_calls_do() {
    let _watchdog = testenv::watchdog();
    let fakes = [Fake::default(), Fake::default()];
    let client = connect(&[fakes[0].listen().await, fakes[1].listen().await]).await;
    while fakes.iter().any(|fake| fake.with(|state| state.calls == 0)) {
        client.get("key").await.unwrap();
    }
    let mut renewals = client.lease_keep_alive(5);
    for _ in 0..2 {
        renewals.next().await.unwrap().unwrap();
        client.get("key").await.unwrap();
    }
    assert_eq!(fakes.map(|fake| fake.with(|state| state.keep_alive_streams)), [1, 1]);
}
