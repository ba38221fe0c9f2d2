use std::collections::BTreeMap;

use bytes::Bytes;
use rpc::errors::Error;
use tonic::Code;

use super::*;
use crate::config::Config;
use crate::grpc::{Services, into_http};
use crate::member::{Member, unconnected};

#[test]
fn every_rpc_of_the_descriptors_has_one_row_of_its_kind() {
    let pool = prost_reflect::DescriptorPool::decode(rpc::API_DESCRIPTORS).unwrap();
    // The health and Operations services are not among etcd's descriptors.
    let health = [("Check", Kind::Unary), ("List", Kind::Unary), ("Watch", Kind::ServerStream)];
    let health = health.map(|(name, kind)| (format!("/grpc.health.v1.Health/{name}"), kind));
    let mut expected = BTreeMap::from(health);
    expected.extend(
        ["Facts", "PeerFacts", "Usage", "Settings", "Reload", "Backup"]
            .map(|name| (format!("/retcd.v1.Operations/{name}"), Kind::Unary)),
    );
    for service in pool.services() {
        for method in service.methods() {
            let kind = match (method.is_client_streaming(), method.is_server_streaming()) {
                (false, false) => Kind::Unary,
                (false, true) => Kind::ServerStream,
                (true, _) => Kind::BidiStream,
            };
            expected.insert(format!("/{}/{}", service.full_name(), method.name()), kind);
        }
    }
    let rows: BTreeMap<_, _> = METHODS.iter().map(|row| (row.path.to_owned(), row.kind)).collect();
    assert_eq!(rows, expected);
    assert_eq!(rows.len(), METHODS.len(), "a method has two rows");
}

#[test]
fn every_method_that_changes_the_cluster_catches_up_unless_apply_checks_its_keys() {
    let exempt = METHODS.iter().filter(|row| {
        row.class == Class::Write
            && row.permission != Permission::Keys
            && row.catch_up == CatchUp::Never
    });
    let names: Vec<_> = exempt.map(Method::name).collect();
    assert_eq!(names, ["Defragment", "Snapshot", "Authenticate", "Reload", "Backup"]);
}

fn config(dir: &std::path::Path) -> Config {
    Config { emulated_version: Some(Version::v3(7, 0)), ..unconnected::config(dir) }
}

/// Calls a method with one encoded message. Returns the error, if the call fails before its first response.
async fn refusal(
    services: &Services,
    path: &str,
    headers: &[(&str, &str)],
    message: &[u8],
) -> Option<Status> {
    let mut request = http::Request::post(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let prefix = [0, 0, 0, 0, u8::try_from(message.len()).unwrap()];
    let body = CallBody::Whole(Bytes::from([&prefix, message].concat()));
    let response = into_http(services.answer(request.body(body).unwrap()).await);
    Status::from_header_map(response.headers())
}

/// Starts a member without a leader, and pretends that it is a learner.
async fn start_learner(dir: &std::path::Path) -> (Member, Services) {
    // So long that the member holds no elections.
    let election = std::time::Duration::from_secs(3600);
    let (member, router) = unconnected::start_without_leader(Config { election, ..config(dir) });
    let raft = &unconnected::server(&member).raft;
    raft.status.wait_applied(raft::LogIndex(2)).await;
    // After this the node loop has no new status to report.
    raft.followers().await.unwrap();
    raft.status.update(&raft_driver::Status { is_learner: true, ..Default::default() });
    (member, router.services().unwrap().clone())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_checks_decoding_then_learner_then_leader() {
    let dir = tempfile::tempdir().unwrap();
    let (member, services) = start_learner(dir.path()).await;
    let needs_leader = [("hasleader", "true")];
    let on_learner = Error::NotSupportedForLearner.status_with(true);
    for method in METHODS {
        let path = method.path;
        if method.kind != Kind::BidiStream {
            let malformed = refusal(&services, path, &needs_leader, b"\x0a\x09").await.unwrap();
            assert!(malformed.message().starts_with("grpc: error unmarshalling"), "{path}");
        }
        let is_served = path.ends_with("Maintenance/Status")
            || path.ends_with("/Snapshot")
            || path.ends_with("/HashKV")
            || path.starts_with("/retcd.");
        let expected = if is_served { Error::NoLeader.message() } else { on_learner.message() };
        let status = refusal(&services, path, &needs_leader, b"").await.unwrap();
        assert_eq!(status.message(), expected, "{path}");
    }
    // A serializable range without a key.
    let status = refusal(&services, RANGE_PATH, &[], b"\x38\x01").await.unwrap();
    assert_eq!(status.message(), Error::EmptyKey.message());
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn permission_column_refuses_callers_before_the_handler_runs() {
    let dir = tempfile::tempdir().unwrap();
    let (member, router) = unconnected::start(config(dir.path())).await;
    let [_, user] = unconnected::guard(&router, &[]).await;
    let services = router.services().unwrap();
    for method in METHODS {
        let path = method.path;
        let is_for_users = match method.permission {
            Permission::User | Permission::RootToChange => true,
            Permission::Root | Permission::RootRawErrors | Permission::Operator => false,
            Permission::Anyone | Permission::Keys | Permission::OnApply => continue,
        };
        let mut message: &[u8] = b"";
        if path.ends_with("/MemberAdd") {
            let status = refusal(services, path, &[], message).await.unwrap();
            assert_eq!(status.message(), Error::MemberBadURLs.message());
            message = b"\x0a\x0ahttp://a:1";
        }
        let anonymous = refusal(services, path, &[], message).await.unwrap();
        assert_eq!(anonymous.message(), Error::UserEmpty.message(), "{path}");
        let status = refusal(services, path, &[("token", &user)], message).await;
        let is_denied = status.is_some_and(|status| status.code() == Code::PermissionDenied);
        assert_eq!(is_denied, !is_for_users, "{path}");
    }
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quarantine_ends_streams_and_leaves_only_the_methods_that_report_its_state() {
    use proto::etcdserverpb::{LeaseKeepAliveRequest, WatchRequest};
    use rpc::etcdserverpb::{lease_client::LeaseClient, watch_client::WatchClient};
    use rpc::health::health_check_response::ServingStatus;
    use rpc::health::{HealthCheckRequest, health_client::HealthClient};

    use crate::pipeline::health::QUARANTINED;

    let dir = tempfile::tempdir().unwrap();
    let (member, router) = unconnected::start(config(dir.path())).await;
    let watches = tokio_stream::pending::<WatchRequest>();
    let mut watch = WatchClient::new(router.clone()).watch(watches).await.unwrap().into_inner();
    let renewals = tokio_stream::pending::<LeaseKeepAliveRequest>();
    let mut keep_alive =
        LeaseClient::new(router.clone()).lease_keep_alive(renewals).await.unwrap().into_inner();
    let mut health = HealthClient::new(router.clone());
    let mut statuses = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    assert_eq!(statuses.message().await.unwrap().unwrap().status(), ServingStatus::Serving);

    unconnected::server(&member).health.quarantined.set(true);
    for end in [watch.message().await.unwrap_err(), keep_alive.message().await.unwrap_err()] {
        assert_eq!((end.code(), end.message()), (Code::Unavailable, QUARANTINED));
        assert!(end.message().contains(rpc::errors::MEMBER_QUARANTINED));
    }
    assert_eq!(statuses.message().await.unwrap().unwrap().status(), ServingStatus::NotServing);
    let checked = health.check(HealthCheckRequest::default()).await.unwrap().into_inner();
    assert_eq!(checked.status(), ServingStatus::NotServing);
    let mut served = Vec::new();
    for method in METHODS {
        let status = refusal(router.services().unwrap(), method.path, &[], b"").await;
        if status.is_none_or(|status| status.message() != QUARANTINED) {
            served.extend(method.path.rsplit('/').next());
        }
    }
    let expected = "MemberList Status Check List Watch";
    assert_eq!(served.join(" "), expected);
    member.stop().await;
}
