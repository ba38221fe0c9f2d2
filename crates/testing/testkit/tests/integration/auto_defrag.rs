//! Automatic defragmentation in a cluster of real processes, and its result in real etcd.

use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;
use testkit::api::{Api, Request};
use testkit::member::{Member, Options, start_cluster};
use testkit::programs;

use crate::cluster::NO_ELECTIONS;
use crate::common;

const QUOTA_BYTES: i64 = 4 << 20;
const PATIENCE: Duration = Duration::from_secs(120);

fn put(value_bytes: usize) -> pb::PutRequest {
    pb::PutRequest {
        key: "key".into(),
        value: vec![b'v'; value_bytes].into(),
        ..Default::default()
    }
}

/// Waits for the member's only log line with this message, and returns its time. Times in one format compare as text.
fn logged_at(member: &Member, message: &str) -> String {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let log = std::fs::read_to_string(member.options().log_path()).unwrap();
        let lines =
            log.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
        let found: Vec<_> = lines.filter(|line| line["msg"] == message).collect();
        if let [only] = &found[..] {
            return only["ts"].as_str().unwrap().to_owned();
        }
        assert!(found.is_empty() && Instant::now() < deadline, "{message}: {log}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn full_cluster_defragments_in_turns_with_the_leader_last_and_accepts_writes_again() {
    let folder = tempfile::tempdir().unwrap();
    let quota = format!("--quota-backend-bytes={QUOTA_BYTES}");
    let options = Options::new(&programs::ours().unwrap().etcd, &folder.path().join("data"));
    let flags = [&quota, "--auto-defrag", "--auto-disalarm", NO_ELECTIONS];
    let members = start_cluster(&options.with(&flags), 3).unwrap();
    let run = async {
        let mut apis = Vec::new();
        for member in &members {
            apis.push(Api::connect(&member.url()).await.unwrap());
        }
        // Followers go in the order of their IDs, so the lowest ID goes last only because it leads.
        let mut ids = Vec::new();
        for api in &apis {
            ids.push(api.status().await.unwrap().header.unwrap().member_id);
        }
        let leader = (0..ids.len()).min_by_key(|at| ids[*at]).unwrap();
        let term = loop {
            let status = apis[leader].status().await.unwrap();
            match ids.iter().position(|id| *id == status.leader) {
                Some(at) if at == leader => break status.raft_term,
                // The next status shows whether it worked.
                Some(at) => drop(apis[at].move_leader(ids[leader]).await),
                None => {}
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        };
        // The alarm follows a moment after the first refusal.
        let revision = loop {
            let is_refused = apis[0].put(put(100_000)).await.is_err();
            let status = apis[0].status().await.unwrap();
            if is_refused && status.errors.concat().contains("NOSPACE") {
                break status.header.unwrap().revision;
            }
        };
        let compaction = pb::CompactionRequest { revision, physical: true };
        apis[0].call(Request::Compact(compaction)).await.unwrap();
        let is_full = |status: pb::StatusResponse| {
            status.db_size > QUOTA_BYTES / 4 || !status.errors.is_empty()
        };
        for api in &apis {
            // A linearizable read waits until the member has applied all that.
            api.range(pb::RangeRequest { key: "key".into(), ..Default::default() }).await.unwrap();
            while is_full(api.status().await.unwrap()) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
        let mut revisions = Vec::new();
        for api in &apis {
            revisions.push(api.put(put(1)).await.unwrap().header.unwrap().revision);
        }
        let revision = revisions[0];
        let hash = apis[0].hash_kv(revision).await.unwrap().hash;
        for api in &apis {
            assert_eq!(api.hash_kv(revision).await.unwrap().hash, hash);
        }
        // An overloaded machine can cause an election.
        (apis[leader].status().await.unwrap().raft_term == term).then_some(leader)
    };
    let leader =
        common::runtime().block_on(async { tokio::time::timeout(PATIENCE, run).await }).unwrap();

    let mut turns = Vec::new();
    for (at, member) in members.iter().enumerate() {
        let begun = logged_at(member, "starting automatic defragmentation");
        turns.push((begun, logged_at(member, "finished defragment"), at));
    }
    turns.sort();
    assert!(turns.windows(2).all(|pair| pair[0].1 <= pair[1].0), "{turns:?}");
    assert!(leader.is_none_or(|leader| turns[2].2 == leader), "{leader:?} leads: {turns:?}");
}

#[test]
fn real_etcd_opens_a_database_that_was_rewritten_under_load() {
    let Some(real) = programs::real_or_skip() else { return };
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let member = Member::start(&Options::new(&programs::ours().unwrap().etcd, &data)).unwrap();
    let hash_of = async |api: &Api| {
        api.hash_kv(0).await.map(|found| (found.hash, found.header.unwrap().revision))
    };
    let expected = common::runtime().block_on(async {
        let api = Api::connect(&member.url()).await.unwrap();
        for _ in 0..40 {
            api.put(put(100_000)).await.unwrap();
        }
        let is_done = std::cell::Cell::new(false);
        let puts = async {
            while !is_done.get() {
                api.put(put(1000)).await.unwrap();
            }
        };
        let defragmentation = async {
            api.defragment().await.unwrap();
            is_done.set(true);
        };
        tokio::join!(puts, defragmentation);
        hash_of(&api).await.unwrap()
    });
    member.stop().unwrap();
    let member = Member::start(&Options::new(&real.etcd, &data)).unwrap();
    let found = common::runtime()
        .block_on(async { hash_of(&Api::connect(&member.url()).await.unwrap()).await });
    assert_eq!(found.unwrap(), expected);
}
