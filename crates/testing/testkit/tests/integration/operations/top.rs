//! `etcdctl top`.

use std::collections::BTreeMap;

use proto::etcdserverpb as pb;
use serde_json::{Value, json};
use testkit::api::Request;

use super::{ROOT, Single, TIMEOUTS, enable_auth, eventually, for_each, json, log_in, put, run};
use crate::common;

fn rows<'a>(report: &'a Value, pointer: &str) -> &'a [Value] {
    report.pointer(pointer).unwrap().as_array().unwrap()
}

fn sum<'a>(rows: impl IntoIterator<Item = &'a Value>, field: &str) -> usize {
    rows.into_iter().map(|row| usize::try_from(row[field].as_u64().unwrap()).unwrap()).sum()
}

fn put_op(key: &str, value_bytes: usize) -> pb::RequestOp {
    let put = super::put_request(key, value_bytes);
    pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put)) }
}

#[test]
fn top_sizes_equal_a_full_scan() {
    common::runtime().block_on(async {
        let single = Single::start(&[]);
        let key =
            |number: usize| format!("/group{}/kind{}/{}", number % 3, number % 7, number % 2100);
        let api = single.api.clone();
        let written = for_each(6000, move |number| {
            let api = api.clone();
            async move {
                put(&api, &key(number), number % 500).await.unwrap();
                key(number).len() + number % 500
            }
        })
        .await;
        let scan = async || {
            let all =
                pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
            let mut live = BTreeMap::<String, (usize, usize)>::new();
            for row in single.api.range(all).await.unwrap().kvs {
                let key = std::str::from_utf8(&row.key).unwrap();
                let sizes = live.entry(key[..=key.rfind('/').unwrap()].to_owned()).or_default();
                *sizes = (sizes.0 + 1, sizes.1 + key.len() + row.value.len());
            }
            live
        };
        let top = async || {
            let report =
                json(&single.url, &format!("top {TIMEOUTS} --limit=100 --interval=0s")).await;
            let rows = rows(&report, "/space/prefixes");
            let live = rows.iter().filter(|row| row["keys"] != 0).map(|row| {
                (
                    row["prefix"].as_str().unwrap().to_owned(),
                    (sum([row], "keys"), sum([row], "live_bytes")),
                )
            });
            assert_eq!(live.collect::<BTreeMap<_, _>>(), scan().await);
            (sum(rows, "history_revisions"), sum(rows, "live_bytes") + sum(rows, "history_bytes"))
        };
        assert_eq!(top().await, (6000 - 2100, written.into_iter().sum()));

        // The 100 keys become history, each with a tombstone.
        run(&single.url, "del --prefix /group1/kind2/").await;
        assert_eq!(top().await.0, 6000 - 2100 + 200);
        let revision = put(&single.api, "/last/", 1).await.unwrap();
        let compact = pb::CompactionRequest { revision, physical: true };
        single.api.call(Request::Compact(compact)).await.unwrap();
        assert_eq!(top().await.0, 0);
    });
}

#[test]
fn top_keeps_the_sum_and_the_largest_prefix_among_more_prefixes_than_it_has_room_for() {
    const PREFIXES: usize = 30_000;
    const TXN_KEYS: usize = 100;
    common::runtime().block_on(async {
        let single = Single::start(&[]);
        for first in (0..PREFIXES).step_by(TXN_KEYS) {
            let success = (first..first + TXN_KEYS)
                .map(|number| put_op(&format!("{number}/key"), 1))
                .collect();
            let txn = pb::TxnRequest { success, ..Default::default() };
            single.api.call(Request::Txn(txn)).await.unwrap();
        }
        put(&single.api, "\x1b[2Jlarge/key", 100_000).await.unwrap();
        let report = json(&single.url, &format!("top {TIMEOUTS} --interval=0s")).await;
        let prefixes = rows(&report, "/space/prefixes");
        assert_eq!(prefixes[0]["prefix"], r"\x1b[2Jlarge/");
        assert_eq!(sum(prefixes.iter().chain([&report["space"]["other"]]), "keys"), PREFIXES + 1);
        let text = run(&single.url, "top --interval=0s").await;
        assert!(text.contains("large/") && !text.contains('\x1b'), "{text}");
    });
}

#[test]
fn top_names_the_busiest_client_and_prefix_and_counts_watchers() {
    common::runtime().block_on(async {
        let single = Single::start(&[]);
        enable_auth(&single.url).await;
        let (alice, _) = log_in(&single.api, "alice").await;
        let (bob, _) = log_in(&single.api, "bob").await;
        let create = pb::WatchCreateRequest { key: "/app/quiet/key".into(), ..Default::default() };
        let _watch = bob.watch(create).await.unwrap();
        tokio::spawn(async move { while put(&alice, "/app/busy/key", 10).await.is_ok() {} });
        eventually(async || {
            let report =
                json(&single.url, &format!("top {TIMEOUTS} {ROOT} --no-space --interval=500ms"))
                    .await;
            let summary = |pointer, name: &str| -> Vec<Value> {
                let row = |row: &Value| json!([row[name], row["writes"] != 0, row["watchers"]]);
                rows(&report, pointer).iter().take(2).map(row).collect()
            };
            let found = json!([
                summary("/traffic/clients", "client"),
                summary("/traffic/prefixes", "prefix"),
                !rows(&report, "/traffic/slowest").is_empty()
            ]);
            let expected = json!([
                [["alice@127.0.0.1", true, 0], ["bob@127.0.0.1", false, 1]],
                [["/app/busy/", true, 0], ["/app/quiet/", false, 1]],
                true
            ]);
            if found == expected { Ok(()) } else { Err(format!("{report:#}")) }
        })
        .await;
    });
}

#[test]
fn top_counts_a_transaction_under_each_key_and_lists_the_largest_and_most_written_keys() {
    common::runtime().block_on(async {
        let single = Single::start(&[]);
        put(&single.api, "/data/large", 50_000).await.unwrap();
        let write = |key| put_op(key, 1000);
        let compare = |key: &'static str| pb::Compare { key: key.into(), result: pb::compare::CompareResult::Less.into(), target_union: Some(pb::compare::TargetUnion::Version(i64::MAX)), ..Default::default() };
        let txn = pb::TxnRequest {
            compare: vec![compare("/locks/job"), compare("/data/hot")],
            success: vec![write("/data/hot"), write("/index/1")],
            failure: vec![write("/never/1")],
        };
        let top = async |prefix| json(&single.url, &format!("top {TIMEOUTS} --depth=1 --interval=0s {prefix}")).await;
        eventually(async || {
            single.api.call(Request::Txn(txn.clone())).await.unwrap();
            let report = top("").await;
            let row = |row: &Value| (row["prefix"].to_string(), (row["reads"] != 0, row["writes"] != 0));
            let found: BTreeMap<_, _> = rows(&report, "/traffic/prefixes").iter().map(row).collect();
            let expected = json!({"\"/data/\"": [false, true], "\"/index/\"": [false, true], "\"/locks/\"": [true, false]});
            if json!(found) == expected { Ok(()) } else { Err(format!("{report:#}")) }
        })
        .await;
        eventually(async || {
            single.api.call(Request::Txn(txn.clone())).await.unwrap();
            let report = top("/data/").await;
            let keys = |pointer| rows(&report, pointer).iter().map(|row| row["key"].clone()).collect::<Vec<_>>();
            assert_eq!(keys("/space/largest_keys"), ["/data/large", "/data/hot"]);
            if keys("/traffic/written_keys") == ["/data/hot"] { Ok(()) } else { Err(format!("{report:#}")) }
        })
        .await;
    });
}
