//! Tests of behaviour that depends on the emulated etcd version.

use std::path::Path;
use std::time::Duration;

use backend::schema::{lease as lease_rows, meta};
use bootstrap::{RestoreOptions, RestoreTarget};
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{
    DowngradeRequest, LeaseGrantRequest, downgrade_request::DowngradeAction,
};
use rpc::etcdserverpb::maintenance_client::MaintenanceClient;
use vfs::real::RealDir;

use super::until;
use crate::Member;
use crate::config::Config;
use crate::http::call_router::CallRouter;
use crate::member::unconnected::{config, start};
use crate::ops;
use crate::tasks::cluster_version;
use crate::version::{Version, parse_emulated};

fn config_of(data_dir: &Path, version: &str) -> Config {
    let emulated_version = (!version.is_empty()).then(|| parse_emulated(version).unwrap());
    Config { emulated_version, ..config(data_dir) }
}

async fn downgrade(
    routes: &CallRouter,
    action: DowngradeAction,
    to: &str,
) -> Result<String, String> {
    let request = DowngradeRequest { action: action.into(), version: to.to_owned() };
    let answer = MaintenanceClient::new(routes.clone()).downgrade(request).await;
    let answer = answer.map(|answer| answer.into_inner().version);
    answer.map_err(|status| format!("{:?} {}", status.code(), status.message()))
}

fn cluster_version(member: &Member) -> String {
    let version = member.server.cluster.get().membership.version();
    version.map(|version| version.to_string()).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn emulated_version_stays_until_the_operator_changes_it() {
    let dir = tempfile::tempdir().unwrap();
    for (asked, cluster, own) in [
        ("", "3.5.0", "3.5.37"),
        ("3.6", "3.6.0", "3.6.18"),
        ("", "3.6.0", "3.6.18"),
        ("3.7", "3.7.0", "3.7.5"),
        ("", "3.7.0", "3.7.5"),
    ] {
        let (member, _) = start(config_of(dir.path(), asked)).await;
        // The leader does this every few seconds.
        cluster_version::update(&member.server).await;
        assert_eq!(cluster_version(&member), cluster, "asked for {asked:?}");
        assert_eq!(member.server.local.version.to_string(), own, "asked for {asked:?}");
        let storage = (own != "3.5.37").then_some(cluster);
        until("storage version", || {
            let found = meta::storage_version(&member.server.storage.backend.view()).unwrap();
            found.as_deref() == storage
        })
        .await;
        member.stop().await;
    }
    let lowered =
        crate::member::bootstrap::open(&config_of(dir.path(), "3.6"), None, 1, true, || false)
            .map(drop);
    let error = lowered.unwrap_err().to_string();
    assert!(error.contains("enable a downgrade first"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn downgrade_lowers_cluster_version_then_storage_then_member() {
    use DowngradeAction::{Cancel, Enable, Validate};

    let dir = tempfile::tempdir().unwrap();
    let (member, routes) = start(config_of(dir.path(), "3.6")).await;
    let in_process = "FailedPrecondition etcdserver: cluster has a downgrade job in progress";
    for (action, to, expected) in [
        (Validate, "x", Err("InvalidArgument etcdserver: wrong downgrade target version format")),
        (Validate, "3.4", Err("InvalidArgument etcdserver: invalid downgrade target version")),
        (Validate, "3.5.7", Ok("3.6")),
        (Cancel, "", Ok("3.6")),
        (Enable, "3.5", Ok("3.6")),
        (Enable, "3.5", Err(in_process)),
        (Validate, "3.5", Err(in_process)),
    ] {
        let answer = downgrade(&routes, action, to).await;
        assert_eq!(answer, expected.map(str::to_owned).map_err(str::to_owned), "{action:?} {to}");
    }
    cluster_version::update(&member.server).await;
    assert_eq!(cluster_version(&member), "3.5.0");
    until("rows of 3.5", || {
        meta::storage_version(&member.server.storage.backend.view()).unwrap().is_none()
    })
    .await;
    cluster_version::update(&member.server).await;
    assert_eq!(cluster_version(&member), "3.5.0", "it does not rise while the downgrade lasts");
    cluster_version::end_downgrade(&member.server).await;
    assert!(member.server.cluster.get().membership.downgrade().enabled, "this member is still 3.6");
    // The routes keep the database open.
    drop(routes);
    member.stop().await;

    let (member, routes) = start(config_of(dir.path(), "")).await;
    assert_eq!(member.server.local.version, Version::EMULATED[0]);
    cluster_version::end_downgrade(&member.server).await;
    assert!(!member.server.cluster.get().membership.downgrade().enabled);
    let answer = downgrade(&routes, Cancel, "").await;
    let none = "FailedPrecondition etcdserver: no inflight downgrade job";
    assert_eq!(answer, Err(none.to_owned()));
    assert_eq!(downgrade(&routes, Validate, "3.4").await.as_deref(), Ok("3.5.0"));
    member.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_checkpoint_is_persisted_and_cleared_by_renewal() {
    const ID: i64 = 7;
    const TTL: i64 = 100;
    for (version, persist, is_kept) in
        [("3.5", false, false), ("3.5", true, true), ("3.6", false, true)]
    {
        let dir = tempfile::tempdir().unwrap();
        let config = Config {
            lease_checkpoint_interval: Some(Duration::from_secs(1)),
            lease_checkpoint_persist: persist,
            ..config_of(dir.path(), version)
        };
        let (member, _) = start(config).await;
        let server = &member.server;
        server
            .raft
            .propose(Op::LeaseGrant(LeaseGrantRequest { id: ID, ttl: TTL }).into())
            .await
            .unwrap();
        let row = || {
            let view = member.server.storage.backend.view();
            let rows = lease_rows::all(&view).unwrap();
            let rows: Vec<_> = rows.map(Result::unwrap).collect();
            assert_eq!(rows.len(), 1);
            rows[0].remaining_ttl
        };
        let applied = server.raft.status.applied();
        until("a checkpoint", || server.raft.status.applied() > applied).await;
        assert_eq!(row() > 0, is_kept, "{version} {persist}");
        let renewed =
            ops::leases::renew_as_leader(&member.server, lease::LeaseId(ID)).await.unwrap();
        assert_eq!(renewed, ops::leases::LeaseLookup::Found(TTL));
        assert_eq!(row(), 0);
        member.stop().await;
    }
}

/// Until all restored members have run together, only the database has the version. Falling back to 3.5 would downgrade the cluster.
#[tokio::test(flavor = "multi_thread")]
async fn restored_member_keeps_its_version_when_its_database_is_damaged() {
    let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    start(config_of(old.path(), "3.7")).await.0.stop().await;
    let members = ["a", "b"].map(|name| (name.to_owned(), vec![format!("http://{name}:2380")]));
    let founding = bootstrap::FoundingOptions {
        name: "a".to_owned(),
        members: members.to_vec(),
        cluster_token: String::new(),
    };
    let options = RestoreOptions { checks_hash: false, ..RestoreOptions::new(founding) };
    let data = RealDir::open(new.path()).unwrap();
    let target = RestoreTarget { data, wal_parent: None, wal_name: "wal".to_owned() };
    let database = std::fs::read(old.path().join("member/snap/db")).unwrap();
    bootstrap::restore_stream(&mut &database[..], &target, &options).unwrap();

    let open = || {
        let config = config(new.path());
        let member = crate::member::bootstrap::open(&config, None, 1, false, || false).unwrap();
        (member.machine.version().major_minor(), member.backend.damage().is_some())
    };
    assert_eq!(open(), ("3.7".to_owned(), false));
    std::fs::write(new.path().join("member/snap/db"), vec![0xff; database.len()]).unwrap();
    assert_eq!(open(), ("3.7".to_owned(), true));
}
