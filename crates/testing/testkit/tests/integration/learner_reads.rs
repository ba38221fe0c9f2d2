//! `--learner-serve-reads` with real processes and authentication: checked reads and watches at a learner, beside writes at the voters.

use std::io::{Read as _, Write as _};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use rpc::etcdserverpb::watch_client::WatchClient;
use testenv::CommandExt as _;
use testkit::api::{Api, AuthRequest, Channel, Request};
use testkit::cluster::proxy::Link;
use testkit::cluster::{Cluster, Config, Kind, Trial, workload};
use testkit::{embed, programs};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::StreamExt;

use crate::common;

const VOTERS: [usize; 3] = [0, 1, 2];
const LEARNER: usize = 3;
const STAYS_A_LEARNER: &str =
    "auto-join: this member stays a learner, because of --learner-serve-reads";

#[test]
fn learner_reads_are_linearizable_under_our_leader() {
    run("ours-3.7");
}

#[test]
fn learner_reads_are_linearizable_under_etcd_3_5() {
    if embed::are_there_or_skip() {
        run("etcd-3.5");
    }
}

#[test]
fn learner_reads_are_linearizable_under_etcd_3_7() {
    if embed::are_there_or_skip() {
        run("etcd-3.7");
    }
}

#[test]
fn serving_learner_joins_passes_its_probes_and_is_not_promoted_automatically() {
    let folder = tempfile::tempdir().unwrap();
    let flags = |more: &[&str]| {
        let timing = ["--heartbeat-interval=40", "--election-timeout=400"];
        timing.iter().chain(more).map(|&flag| flag.to_owned()).collect()
    };
    let ours = Kind::parse("ours").unwrap();
    let config = Config {
        kinds: vec![ours.clone()],
        flags: flags(&["--auto-promote-learners", "--strict-reconfig-check=false"]),
        folder: folder.path().to_owned(),
        is_proxied: false,
        has_disks: false,
    };
    common::runtime().block_on(async {
        let mut cluster = Cluster::start(config).await.unwrap();
        // The new member removes the learner that is added here, and adds itself.
        cluster.set_flags(flags(&["--auto-join", "--learner-serve-reads"]));
        let learner = cluster.add_member(&ours, true).await.unwrap();
        cluster.wait_healthy(testenv::TIMEOUT).await.unwrap();
        cluster.wait_logged(0, "learner has caught up, but is not promoted").await.unwrap();
        cluster.wait_logged(learner, STAYS_A_LEARNER).await.unwrap();
        let node = &cluster.nodes()[learner];
        assert!(node.api().status().await.unwrap().is_learner);

        let host = node.client_url.trim_start_matches("http://");
        for (path, code) in
            [("/readyz?exclude=non_learner", 200), ("/health", 200), ("/readyz", 503)]
        {
            let mut socket =
                testenv::connect(host.parse::<std::net::SocketAddr>().unwrap()).unwrap();
            write!(socket, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n")
                .unwrap();
            let mut response = String::new();
            socket.read_to_string(&mut response).unwrap();
            assert!(response.starts_with(&format!("HTTP/1.1 {code}")), "{path}: {response}");
        }
        let mut etcdctl = Command::new(programs::ours().unwrap().etcdctl);
        let output =
            etcdctl.args(["--endpoints", host, "endpoint", "health"]).timed_output().unwrap();
        assert!(output.status.success(), "{output:?}");
        cluster.promote(learner).await.unwrap();
    });
}

fn run(voters: &str) {
    let folder = tempfile::Builder::new().prefix("retcd-learner-").tempdir().unwrap();
    let flags = [
        // The test waits for it several times, but an unplanned election would fail a request.
        "--election-timeout=2000",
        "--bcrypt-cost=4",
        // Otherwise the learner could be added only after five seconds.
        "--strict-reconfig-check=false",
        // More than the server decodes without checking the request first.
        "--max-txn-ops=3000",
    ];
    let config = Config {
        kinds: vec![Kind::parse(voters).unwrap(); VOTERS.len()],
        flags: flags.map(str::to_owned).to_vec(),
        folder: folder.path().to_owned(),
        is_proxied: true,
        has_disks: false,
    };
    if let Err(error) = common::runtime().block_on(check(config, voters.ends_with("3.7"))) {
        panic!("{error:#}\nkept logs and data directories in {}", folder.keep().display());
    }
}

async fn check(config: Config, has_range_stream: bool) -> Result<()> {
    let (cluster, token) = start(config).await?;
    let learner = cluster.nodes()[LEARNER].api().clone();
    let range = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let mut reads = vec![Request::Range(range.clone()), txn(Op::RequestRange(range.clone()), 1)];
    reads.extend(has_range_stream.then(|| Request::RangeStream(range.clone())));
    check_admission(&learner, &reads).await;
    learner.call(txn(Op::RequestRange(range), 3000)).await.unwrap();

    let load = workload::Config { seed: common::seed(), leases: 0, ..Default::default() };
    let mut trial = Trial::new(cluster, load);
    trial.begin();
    trial.add_readers(LEARNER)?;
    trial.wait_reads(LEARNER, 50).await?;

    // The learner stays with the old leader, while the other voters elect a new one and go on writing.
    let old = trial.cluster.wait_healthy(testenv::TIMEOUT).await?.leader;
    let majority: Vec<usize> = VOTERS.into_iter().filter(|voter| *voter != old).collect();
    cut(&trial, old, &majority);
    cut(&trial, LEARNER, &majority);
    trial.cluster.wait_writes_accepted(&majority, testenv::TIMEOUT).await?;
    check_unanswered(&learner, &reads).await;
    trial.cluster.proxy().unwrap().heal();
    trial.wait_reads(LEARNER, 50).await.context("after the leader change")?;

    // The learner is alone. A watch that requires a leader must end, so that its client moves to another member.
    let watch = watch_with_leader(&trial.cluster.nodes()[LEARNER].client_url, &token).await?;
    cut(&trial, LEARNER, &VOTERS);
    let end = timeout(testenv::TIMEOUT, watch.filter_map(Result::err).next()).await;
    assert_eq!(end.context("the watch goes on")?.unwrap().code(), tonic::Code::Unavailable);
    check_unanswered(&learner, &reads).await;
    trial.cluster.proxy().unwrap().heal();
    trial.wait_reads(LEARNER, 50).await.context("after the learner was cut off")?;

    // This also waits until the learner's watches have delivered the last revision.
    trial.finish().await?;
    let checked = trial.summary();
    assert!(checked.acknowledged > 20 && checked.events > 20, "{checked:?}");
    assert!(learner.status().await.unwrap().is_learner);
    Ok(())
}

/// Starts the voters and the learner, and enables authentication. Returns a token that the learner has issued.
async fn start(config: Config) -> Result<(Cluster, String)> {
    let flags = [&config.flags[..], &["--learner-serve-reads".to_owned()]].concat();
    let mut cluster = Cluster::start(config).await?;
    cluster.set_flags(flags);
    cluster.add_member(&Kind::parse("ours")?, true).await?;
    cluster.wait_healthy(testenv::TIMEOUT).await?;
    let root = || "root".to_owned();
    let user = pb::AuthUserAddRequest { name: root(), password: "pw".into(), ..Default::default() };
    for request in [
        AuthRequest::UserAdd(user),
        AuthRequest::UserGrantRole(pb::AuthUserGrantRoleRequest { user: root(), role: root() }),
        AuthRequest::AuthEnable(pb::AuthEnableRequest {}),
    ] {
        cluster.nodes()[0].api().call(Request::Auth(request)).await.unwrap();
    }
    let learner = cluster.nodes()[LEARNER].api();
    let refusal = learner.authenticate("root", "wrong").await.unwrap_err();
    assert!(refusal.message.contains("authentication failed"), "{refusal:?}");
    let token = learner.authenticate("root", "pw").await.unwrap();
    cluster.set_token(&token);
    cluster.wait_healthy(testenv::TIMEOUT).await?;
    Ok((cluster, token))
}

/// Checks that the learner serves reads, but only with a token, and that it refuses writes.
async fn check_admission(learner: &Api, reads: &[Request]) {
    for read in reads {
        learner.call(read.clone()).await.unwrap();
        let refusal = learner.with_token(None).call(read.clone()).await.unwrap_err();
        assert_eq!(refusal.message, "etcdserver: user name is empty", "{read:?}");
    }
    let put = pb::PutRequest { key: "k".into(), ..Default::default() };
    let nested = vec![pb::RequestOp { request: Some(Op::RequestPut(put.clone())) }];
    let action = pb::alarm_request::AlarmAction::Deactivate.into();
    for write in [
        Request::Put(put.clone()),
        txn(Op::RequestPut(put.clone()), 1),
        txn(Op::RequestPut(put), 3000),
        txn(Op::RequestTxn(pb::TxnRequest { success: nested, ..Default::default() }), 1),
        Request::DeleteRange(pb::DeleteRangeRequest { key: "k".into(), ..Default::default() }),
        Request::LeaseGrant(pb::LeaseGrantRequest { id: 0, ttl: 60 }),
        Request::Alarm(pb::AlarmRequest { action, ..Default::default() }),
        Request::Auth(AuthRequest::AuthDisable(pb::AuthDisableRequest {})),
    ] {
        let refusal = learner.call(write).await.unwrap_err();
        assert_eq!(refusal.message, "etcdserver: rpc not supported for learner");
    }
}

/// Checks that each read fails or waits.
async fn check_unanswered(learner: &Api, reads: &[Request]) {
    let mut calls = JoinSet::new();
    for read in reads {
        let (learner, read) = (learner.clone(), read.clone());
        calls.spawn(async move { timeout(Duration::from_millis(500), learner.call(read)).await });
    }
    for result in calls.join_all().await {
        assert!(!matches!(result, Ok(Ok(_))), "answered without a quorum: {result:?}");
    }
}

/// Opens a watch that requires a leader, on a key that is never written.
async fn watch_with_leader(url: &str, token: &str) -> Result<tonic::Streaming<pb::WatchResponse>> {
    let create = pb::WatchCreateRequest { key: "unused".into(), ..Default::default() };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let requests = tokio_stream::once(pb::WatchRequest { request_union });
    let mut request = tonic::Request::new(requests.chain(tokio_stream::pending()));
    request.metadata_mut().insert("hasleader", "true".parse()?);
    request.metadata_mut().insert("token", token.parse()?);
    let mut responses = WatchClient::new(Channel::new(url)?).watch(request).await?.into_inner();
    assert!(responses.message().await?.is_some_and(|first| first.created && !first.canceled));
    Ok(responses)
}

fn cut(trial: &Trial, member: usize, others: &[usize]) {
    for other in others {
        trial.cluster.proxy().unwrap().set_both(member, *other, Link::Cut);
    }
}

/// Returns a transaction that repeats one operation.
fn txn(operation: Op, count: usize) -> Request {
    let success = vec![pb::RequestOp { request: Some(operation) }; count];
    Request::Txn(pb::TxnRequest { success, ..Default::default() })
}
