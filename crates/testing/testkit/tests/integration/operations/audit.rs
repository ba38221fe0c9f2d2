//! The audit log.

use std::collections::BTreeMap;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request as Op;
use proto::v3electionpb::{CampaignRequest, LeaderRequest};
use proto::v3lockpb::{LockRequest, UnlockRequest};
use rpc::v3electionpb::election_client::ElectionClient;
use rpc::v3lockpb::lock_client::LockClient;
use serde_json::{Value, json};
use testkit::api::{Api, Channel, Request, Response};

use super::{
    ROOT, Single, enable_auth, etcdctl, eventually, for_each, log_in, put, put_request, run,
};
use crate::{common, http};

const OUTPUT: &str = "--audit-log-outputs=DIR/audit.log";

/// Returns the complete records, and checks that no number is missing.
fn records(path: &Path) -> Vec<Value> {
    let text = std::fs::read_to_string(path).unwrap();
    let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    let records: Vec<Value> = lines.map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(records.iter().zip(1..).all(|(record, number): (_, u64)| record["seq"] == number));
    records
}

/// The ways in which a write can reach a member.
#[derive(Clone)]
struct EntryPoints {
    api: Api,
    /// etcd 3.5 serves gRPC on the peer port too.
    peer_api: Api,
    channel: Channel,
    address: String,
    lease: i64,
}

impl EntryPoints {
    /// Writes a key that no other number writes. Returns the method and the key that the record must have, and its revision.
    async fn write(self, number: usize) -> Vec<((String, String), i64)> {
        let key = format!("key{number:06}");
        let op = |op| vec![pb::RequestOp { request: Some(op) }];
        let call = async |api: &Api, request| {
            let mut response: Response = api.call(request).await.unwrap();
            response.header_mut().unwrap().revision
        };
        let http = async |request: String, body: String| {
            let address = self.address.clone();
            let sent =
                tokio::task::spawn_blocking(move || http::send(&address, &request, "", &body));
            let (code, body) = sent.await.unwrap();
            assert!(code < 300, "{body}");
            serde_json::from_str::<Value>(&body).unwrap()
        };
        let record =
            |method: &str, key: &str, revision| ((method.to_owned(), key.to_owned()), revision);
        let (method, revision) = match number % 50 {
            0 => {
                let response = http(format!("PUT /v2/keys/{key}?value=v"), String::new()).await;
                let index = response["node"]["modifiedIndex"].as_i64().unwrap();
                return vec![record("PUT /v2/keys", &format!("/{key}"), index)];
            }
            1 => {
                let body = json!({ "key": BASE64_STANDARD.encode(&key) }).to_string();
                let response = http("POST /v3/kv/put".to_owned(), body).await;
                (
                    "etcdserverpb.KV/Put",
                    response["header"]["revision"].as_str().unwrap().parse().unwrap(),
                )
            }
            // Locks and elections are recorded as the writes that they make.
            2 => {
                let mut locks = LockClient::new(self.channel);
                let request = LockRequest { name: key.clone().into(), lease: self.lease };
                let owned = locks.lock(request).await.unwrap().into_inner().key;
                let read = pb::RangeRequest { key: owned.clone(), ..Default::default() };
                let created = self.api.range(read).await.unwrap().kvs[0].create_revision;
                let unlocked = locks.unlock(UnlockRequest { key: owned.clone() }).await.unwrap();
                let owned = std::str::from_utf8(&owned).unwrap();
                return vec![
                    record("etcdserverpb.KV/Txn", owned, created),
                    record(
                        "etcdserverpb.KV/DeleteRange",
                        owned,
                        unlocked.into_inner().header.unwrap().revision,
                    ),
                ];
            }
            3 => {
                let request =
                    CampaignRequest { name: key.into(), lease: self.lease, value: "v".into() };
                let response = ElectionClient::new(self.channel).campaign(request).await.unwrap();
                let leader = response.into_inner().leader.unwrap();
                return vec![record(
                    "etcdserverpb.KV/Txn",
                    std::str::from_utf8(&leader.key).unwrap(),
                    leader.rev,
                )];
            }
            4..10 => ("etcdserverpb.KV/Put", put(&self.peer_api, &key, 1).await.unwrap()),
            10..20 => {
                let nested = pb::TxnRequest {
                    success: op(Op::RequestPut(put_request(&key, 1))),
                    ..Default::default()
                };
                let txn =
                    pb::TxnRequest { success: op(Op::RequestTxn(nested)), ..Default::default() };
                ("etcdserverpb.KV/Txn", call(&self.api, Request::Txn(txn)).await)
            }
            20..25 => {
                let delete =
                    pb::DeleteRangeRequest { key: key.clone().into(), ..Default::default() };
                ("etcdserverpb.KV/DeleteRange", call(&self.api, Request::DeleteRange(delete)).await)
            }
            _ => ("etcdserverpb.KV/Put", put(&self.api, &key, 1).await.unwrap()),
        };
        vec![record(method, &key, revision)]
    }
}

#[test]
fn audit_log_matches_the_writes_through_all_entry_points() {
    let (single, written) = common::runtime().block_on(async {
        let single = Single::start(&[OUTPUT, "--emulated-version=3.5", "--enable-v2"]);
        let lease = 7;
        single
            .api
            .call(Request::LeaseGrant(pb::LeaseGrantRequest { id: lease, ttl: 3600 }))
            .await
            .unwrap();
        let entry_points = EntryPoints {
            api: single.api.clone(),
            peer_api: Api::connect_lazily(&single.member.peer_url()).unwrap(),
            channel: Channel::new(&single.url).unwrap(),
            address: single.member.endpoint(),
            lease,
        };
        let writes =
            usize::try_from(testenv::count("RETCD_AUDITED_WRITES", 2_000, 100_000)).unwrap();
        let written = for_each(writes, move |number| entry_points.clone().write(number)).await;
        (single, written)
    });
    let expected: BTreeMap<_, _> = written.into_iter().flatten().collect();
    assert_eq!(single.metric("retcd_audit_dropped_total"), Some(0.0));
    let path = single.path("audit.log");
    // The member writes the last records when it stops.
    single.member.stop().unwrap();
    let records = records(&path);
    assert_eq!(records[0]["method"], "etcdserverpb.Lease/LeaseGrant");
    assert_eq!(records.len(), 1 + expected.len());
    let mut unseen = expected;
    for record in &records[1..] {
        assert!(
            record["result"] == "ok"
                && record["remote"].as_str().unwrap().starts_with("127.0.0.1:"),
            "{record}"
        );
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let key = text(record.get("key").unwrap_or(&record["ops"][0]["key"]));
        let revision = record.get("revision").unwrap_or(&record["v2_index"]).as_i64();
        assert_eq!(unseen.remove(&(text(&record["method"]), key)), revision, "{record}");
    }
}

#[test]
fn audit_log_has_users_denials_and_lease_expiry_but_no_secrets() {
    common::runtime().block_on(async {
        let single = Single::start(&[OUTPUT, "--audit-log-reads"]);
        enable_auth(&single.url).await;
        let (alice, token) = log_in(&single.api, "alice").await;
        put(&alice, "/app/key", 20).await.unwrap();
        put(&alice, "/private", 20).await.unwrap_err();
        put(&single.api.with_token(Some("bad-secret.1")), "/app/stranger", 20).await.unwrap_err();
        for command in ["get /app/ --prefix", "del /app/ --prefix", "lease grant 1"] {
            run(&single.url, &format!("--user=alice:alice-secret {command}")).await;
        }
        assert!(!etcdctl(&single.url, "--user=bob:wrong-secret get k").await.status.success());
        run(&single.url, &format!("{ROOT} user add carol:carol-secret")).await;
        etcdctl(&single.url, &format!("{ROOT} member update 1 --peer-urls=http://u:url-secret@127.0.0.1:1")).await;
        let large = pb::RequestOp { request: Some(Op::RequestPut(put_request(&"\x01".repeat(2000), 1))) };
        let txn = pb::TxnRequest { success: vec![large.clone()], failure: vec![large], ..Default::default() };
        single.api.call(Request::Txn(txn)).await.unwrap_err();
        let create = pb::WatchCreateRequest { key: "/watched".into(), ..Default::default() };
        alice.call(Request::Watch(create)).await.unwrap();
        let create = pb::WatchCreateRequest { key: "/past".into(), start_revision: -1, ..Default::default() };
        single.api.call(Request::Watch(create)).await.unwrap();
        let mut observe = tonic::Request::new(LeaderRequest { name: "/app/election".into() });
        observe.metadata_mut().insert("token", token.parse().unwrap());
        let _open = ElectionClient::new(Channel::new(&single.url).unwrap()).observe(observe).await.unwrap();

        let expected = [
            json!({"method": "etcdserverpb.KV/Put", "result": "ok", "user": "alice", "key": "/app/key", "revision": 2}),
            json!({"method": "etcdserverpb.KV/Put", "result": "denied", "user": "alice", "key": "/private"}),
            json!({"method": "etcdserverpb.KV/Put", "result": "denied", "user": null, "key": "/app/stranger"}),
            json!({"method": "etcdserverpb.KV/Range", "result": "ok", "key": "/app/", "range_end": "/app0"}),
            json!({"method": "etcdserverpb.KV/DeleteRange", "user": "alice", "range_end": "/app0", "deleted": 1}),
            json!({"method": "etcdserverpb.Auth/Authenticate", "result": "denied", "target_user": "bob"}),
            json!({"method": "etcdserverpb.Auth/UserAdd", "result": "ok", "user": "root", "target_user": "carol"}),
            json!({"method": "etcdserverpb.Watch/Watch", "result": "denied", "user": "alice", "key": "/watched"}),
            json!({"method": "etcdserverpb.Watch/Watch", "result": "failed", "key": "/past"}),
            json!({"method": "v3electionpb.Election/Observe", "result": "ok", "key": "/app/election"}),
            json!({"method": "etcdserverpb.Cluster/MemberUpdate", "target_member": "1"}),
            json!({"method": "etcdserverpb.KV/Txn", "result": "denied", "ops_omitted": 1}),
            json!({"method": "LeaseExpiry", "result": "ok"}),
        ];
        let text = eventually(async || {
            let records = records(&single.path("audit.log"));
            let text = records.iter().map(Value::to_string).collect::<Vec<_>>().join("\n");
            let is_there = |fields: &&Value| {
                records.iter().any(|record| fields.as_object().unwrap().iter().all(|(name, value)| record[name] == *value))
            };
            expected.iter().find(|fields| !is_there(fields)).map_or(Ok(text.clone()), |missing| Err(format!("no {missing} in\n{text}")))
        })
        .await;
        for secret in ["secret", "vvvv", "$2", &token] {
            assert!(!text.contains(secret), "{secret} is in\n{text}");
        }
    });
}

#[test]
fn audit_output_that_hangs_delays_no_request_and_drops_are_counted() {
    common::runtime().block_on(async {
        let folder = tempfile::tempdir().unwrap();
        let pipe = folder.path().join("audit.log");
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
        let _unread = std::fs::OpenOptions::new().read(true).write(true).open(pipe).unwrap();
        let single = Single::start_in(folder, &[OUTPUT, "--audit-log-rotation-config-json="]);
        // More than the two buffers of 8 MiB hold.
        let put = |number| pb::RequestOp {
            request: Some(Op::RequestPut(put_request(&format!("{number:0>1000}"), 1))),
        };
        let txn = pb::TxnRequest { success: (0..20).map(put).collect(), ..Default::default() };
        for _ in 0..1000 {
            single.api.call(Request::Txn(txn.clone())).await.unwrap();
        }
        assert_eq!(single.metric("retcd_audit_records_total"), Some(1000.0));
        assert!(single.metric("retcd_audit_dropped_total").unwrap() > 0.0);
        single.member.stop().unwrap();
    });
}

#[test]
fn audit_log_names_all_keys_of_transactions_and_leases_and_changes_of_its_settings() {
    common::runtime().block_on(async {
        let single =
            Single::start(&[OUTPUT, "--audit-log-reads", "--runtime-config-file=DIR/runtime.yaml"]);
        let op = |op| pb::RequestOp { request: Some(op) };
        let call = async |request| drop(single.api.call(request).await.unwrap());
        call(Request::LeaseGrant(pb::LeaseGrantRequest { id: 7, ttl: 600 })).await;
        let leased = |key: &str, lease| pb::PutRequest { lease, ..put_request(key, 1) };
        for number in 0..300 {
            single.api.put(leased(&format!("/leased/{number:03}"), 7)).await.unwrap();
        }
        call(Request::LeaseRevoke(pb::LeaseRevokeRequest { id: 7 })).await;
        call(Request::Txn(pb::TxnRequest {
            compare: vec![pb::Compare { key: "/compared".into(), ..Default::default() }],
            success: vec![op(Op::RequestRange(pb::RangeRequest {
                key: "/read".into(),
                ..Default::default()
            }))],
            failure: vec![op(Op::RequestPut(put_request("/not-executed", 1)))],
        }))
        .await;
        let mut id = 7;
        // On a slow machine, a lease may expire before its put.
        eventually(async || {
            id += 1;
            call(Request::LeaseGrant(pb::LeaseGrantRequest { id, ttl: 2 })).await;
            single.api.put(leased("/expired\u{9b}", id)).await.map_err(|refusal| refusal.message)
        })
        .await;
        let path = single.path("audit.log");
        let find = async |method: &str, field: &str| {
            let is_it = |record: &Value| record["method"] == method && record[field] != json!([]);
            eventually(async || {
                records(&path).into_iter().find(is_it).ok_or(format!("no {method}"))
            })
            .await
        };
        let revoke = find("etcdserverpb.Lease/LeaseRevoke", "keys").await;
        assert_eq!(
            (&revoke["deleted"], &revoke["keys"][299]["key"]),
            (&json!(300), &json!("/leased/299"))
        );
        let txn = find("etcdserverpb.KV/Txn", "ops").await;
        assert_eq!(
            (&txn["compares"], &txn["ops"]),
            (&json!([{"key": "/compared"}]), &json!([{"op": "range", "key": "/read"}]))
        );
        assert_eq!(find("LeaseExpiry", "keys").await["keys"], json!([{"key": "/expired\u{9b}"}]));
        assert!(!std::fs::read_to_string(&path).unwrap().contains('\u{9b}'));

        std::fs::write(single.path("runtime.yaml"), "audit-log-outputs: []").unwrap();
        run(&single.url, "config reload").await;
        let change = find("AuditSettings", "via").await;
        assert!(change["audit-log-outputs"] == "" && change["remote"].is_string(), "{change}");
    });
}
