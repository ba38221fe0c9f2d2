//! Wrong answers of etcd that need several members. The server's module of this name has the others.

use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use testkit::api::{Api, Request};
use testkit::embed;

use crate::auto_join::site::Site;
use crate::common;

fn txn(site: &Site, request: &pb::TxnRequest) -> Result<(), String> {
    common::runtime().block_on(async {
        let api = Api::connect(&site.client_url(0)).await.unwrap();
        api.call(Request::Txn(request.clone())).await.map(drop).map_err(|refusal| refusal.message)
    })
}

#[test]
fn comparisons_and_the_cancellation_of_a_downgrade_need_a_quorum() {
    let fast =
        ["--initial-cluster-version=3.7", "--heartbeat-interval=20", "--election-timeout=400"];
    let mut site = Site::running(2, &fast);
    site.wait_until(0, "the downgrade is enabled", || site.ctl(0, "downgrade enable 3.6").is_ok());
    let compare = vec![pb::Compare { key: "k".into(), ..Default::default() }];
    let comparison = pb::TxnRequest { compare, ..Default::default() };
    txn(&site, &comparison).unwrap();
    site.kill(1);
    std::thread::scope(|scope| {
        scope.spawn(|| site.ctl(0, "downgrade cancel").unwrap_err());
        txn(&site, &comparison).unwrap_err();
    });
}

#[test]
fn delete_then_put_is_refused_only_while_a_member_may_run_etcd() {
    let Some(etcd) = embed::are_there_or_skip().then(|| embed::find("3.5").unwrap()) else {
        return;
    };
    let delete_then_put = |ignore_value| {
        let delete =
            pb::DeleteRangeRequest { key: "a".into(), range_end: "\0".into(), prev_kv: false };
        let put = pb::PutRequest { key: "b".into(), ignore_value, ..Default::default() };
        let ops = [Op::RequestDeleteRange(delete), Op::RequestPut(put)];
        let success = ops.map(|op| pb::RequestOp { request: Some(op) }).into();
        pb::TxnRequest { success, ..Default::default() }
    };
    let request = delete_then_put(false);
    let mut site = Site::running(3, &[]);
    txn(&site, &request).unwrap();
    site.stop(2);
    txn(&site, &request).unwrap();
    // etcd would crash when it catches up.
    assert!(txn(&site, &delete_then_put(true)).unwrap_err().contains("key not found"));
    site.start_program(2, &etcd, &[], &[]);
    let is_refused =
        |site: &Site| txn(site, &request).is_err_and(|error| error.contains("duplicate key"));
    site.wait_until(2, "the txn is refused", || is_refused(&site));
    site.stop(2);
    assert!(is_refused(&site));
    site.start(2, &[]);
    site.wait_until(2, "the txn is accepted", || txn(&site, &request).is_ok());
    let add = "member add new --learner --peer-urls=http://127.0.0.1:1";
    site.wait_until(0, "the learner is added", || site.ctl(0, add).is_ok());
    txn(&site, &request).unwrap();
}

#[test]
fn doctor_finds_a_permission_that_etcd_has_not_lowered_and_a_new_grant_repairs_it() {
    let Some(etcd) = embed::are_there_or_skip().then(|| embed::find("3.5").unwrap()) else {
        return;
    };
    let mut site = Site::new(2, &[]);
    site.start(0, &[]);
    site.start_program(1, &etcd, &[], &[]);
    site.wait_for_voters(1, 2);
    site.ctl(1, "role add app").unwrap();
    for grant in ["read /app", "--prefix readwrite /app", "--prefix read /app"] {
        site.ctl(1, &format!("role grant-permission app {grant}")).unwrap();
    }
    let is_reported = || {
        site.ctl(0, "role list").unwrap();
        site.doctor(0).contains("may allow more than was last granted")
    };
    assert!(is_reported());
    site.ctl(0, "role grant-permission app --prefix read /app").unwrap();
    assert!(!is_reported());
    assert_eq!(site.ctl(0, "role get app"), site.ctl(1, "role get app"));
}
