//! The apply stage with its committer. The test decides when a job runs.

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{AlarmRequest, CompactionRequest, InternalRaftRequest, PutRequest};
use proto::membershippb::{Attributes, ClusterMemberAttrSetRequest};
use proto::raftpb;

use super::*;
use crate::commit::{self, Committer};
use crate::node;
use crate::testing::{Files, Frozen};

/// The puts of [`Member::with_garbage`].
const PUTS: u64 = 200;
const VALUE_BYTES: usize = 10_000;

struct Member {
    stage: ApplyStage<()>,
    committer: Committer,
    output: Output<()>,
    last_index: u64,
}

impl Member {
    fn new() -> Self {
        let Files { dir, snap, writer, wal, volumes } = Files::new();
        let committer = Committer::new(writer.reader(), snap, volumes.clone(), 0);
        let options = machine::Options::new(0, machine::Version::EMULATED[0]);
        let (machine, _) = Machine::open(options, writer, &raftpb::Snapshot::default()).unwrap();
        let policy = Policy {
            commit_interval: Duration::ZERO,
            short_commit_interval: Duration::ZERO,
            commit_ops: u64::MAX,
            commit_bytes: u64::MAX,
            backlog_bytes: u64::MAX,
            snapshot_count: u64::MAX,
            snapshot_bytes: u64::MAX,
            // The clock stands still, so a compaction that keeps its pace never ends.
            compaction_batch: 8,
            compaction_pause: Duration::from_secs(1),
            room_percent: 50,
            lease_extension: Duration::ZERO,
            request_timeout: Duration::from_secs(5),
        };
        let stage = ApplyStage::new(machine, policy, volumes, dir, 0, &wal, None);
        Self { stage, committer, output: Output::default(), last_index: 0 }
    }

    /// A follower with many revisions of one key. Its quota is this percentage of their size.
    fn with_garbage(quota_percent: u64) -> Self {
        let mut member = Self::new();
        member.push((0..PUTS).map(|_| put(VALUE_BYTES)));
        member.run_with_jobs();
        let bytes = member.used_bytes() * quota_percent / 100;
        member.stage.machine.set_quota(machine::Quota::from_flag(bytes.cast_signed()));
        member
    }

    fn push(&mut self, ops: impl IntoIterator<Item = Op>) {
        let mut entries = Vec::new();
        for op in ops {
            self.last_index += 1;
            let request = InternalRaftRequest { request: Some(op), ..Default::default() };
            let entry = raft::Entry::normal(request.encode_to_vec().into());
            let entry = raft::Entry { index: LogIndex(self.last_index), term: Term(2), ..entry };
            entries.push(raft_driver::Committed { entry, request: None });
        }
        let index = LogIndex(self.last_index);
        let done = raft::Applied { index, encoded_bytes: 0, payload_bytes: 0 };
        self.stage.push(Order::Apply(raft_driver::Apply { entries, done }));
    }

    /// Takes all orders that need not wait for the committer.
    fn run(&mut self) {
        while self.stage.step(&mut Frozen, &mut self.output).unwrap() {}
    }

    fn run_with_jobs(&mut self) {
        loop {
            self.run();
            self.stage.run_due_work(&mut Frozen, &mut self.output).unwrap();
            let Some(job) = self.output.jobs.pop() else { return };
            let mut effects = Vec::new();
            self.committer.run(job, &mut Frozen, &mut effects).unwrap();
            for effect in effects {
                if let commit::Effect::Node(node::Input::Apply(request)) = effect {
                    self.stage.push(Order::Request(request));
                }
            }
        }
    }

    fn unapplied(&self) -> u64 {
        self.last_index - self.stage.machine.applied()
    }

    fn used_bytes(&self) -> u64 {
        self.stage.backend.used_when_committed()
    }
}

fn put(bytes: usize) -> Op {
    Op::Put(PutRequest { key: "k".into(), value: vec![0; bytes].into(), ..PutRequest::default() })
}

fn compaction(revision: u64) -> Op {
    Op::Compaction(CompactionRequest { revision: revision.cast_signed(), physical: false })
}

/// More than half of the room at 105 %.
fn large_put() -> Op {
    put(7 * VALUE_BYTES)
}

#[test]
fn follower_stops_within_a_batch_at_half_of_its_room_until_its_compaction_has_freed_pages() {
    let mut member = Member::with_garbage(105);
    // It checks its size after a hundredth of its limit.
    member.push([
        compaction(PUTS),
        put(4 * VALUE_BYTES),
        put(15_000),
        put(200),
        put(VALUE_BYTES),
        put(1),
    ]);
    member.run();
    assert_eq!(member.unapplied(), 1);

    let before = member.used_bytes();
    member.run_with_jobs();
    assert_eq!(member.unapplied(), 0);
    assert!(member.used_bytes() < before, "{} of {before}", member.used_bytes());
}

#[test]
fn second_compaction_gives_a_follower_no_more_room() {
    let mut member = Member::with_garbage(105);
    member.push([
        compaction(10),
        put(3 * VALUE_BYTES),
        compaction(20),
        put(3 * VALUE_BYTES),
        put(1),
    ]);
    member.run();
    assert_eq!(member.unapplied(), 1);
}

#[test]
fn follower_that_begins_to_wait_ends_the_pause_of_its_compaction() {
    let mut member = Member::with_garbage(120);
    member.push([compaction(PUTS)]);
    member.run_with_jobs();
    assert!(member.stage.is_compacting());
    member.push([put(38 * VALUE_BYTES), put(1)]);
    member.run_with_jobs();
    assert_eq!(member.unapplied(), 0);
}

#[test]
fn follower_waits_although_a_defragmentation_holds_up_its_compaction() {
    let mut member = Member::with_garbage(105);
    member.stage.push(Order::Request(Request::Defragment(())));
    member.run();
    member.stage.run_due_work(&mut Frozen, &mut member.output).unwrap();
    assert!(member.stage.defrag.suspends_compaction());
    member.push([compaction(PUTS), large_put(), put(1)]);
    member.run();
    assert_eq!(member.unapplied(), 1);
    member.run_with_jobs();
    assert_eq!(member.unapplied(), 0);
}

#[test]
fn only_a_follower_that_grows_towards_its_quota_waits() {
    for (quota_percent, term, bytes) in [
        (105, Some(Term(2)), 7 * VALUE_BYTES),
        (105, None, 3 * VALUE_BYTES),
        (120, None, 7 * VALUE_BYTES),
    ] {
        let mut member = Member::with_garbage(quota_percent);
        member.stage.push(Order::Leadership(term));
        member.push([compaction(PUTS), put(bytes), put(1)]);
        member.run();
        assert_eq!(member.unapplied(), 0, "{quota_percent} %, {bytes} bytes");
    }
}

#[test]
fn stop_does_not_wait_for_a_compaction() {
    let mut member = Member::with_garbage(105);
    member.push([compaction(PUTS), large_put(), put(1)]);
    member.stage.push(Order::Stop);
    member.run();
    assert!(member.stage.is_stopping && member.unapplied() == 1);
}

#[test]
fn raft_is_not_told_again_of_a_conf_change_that_is_replayed() {
    let founders = [("a".to_owned(), vec!["http://a:2380".to_owned()])];
    let change = machine::bootstrap::Founding::new(founders, "token").entries().remove(0);
    let entry = raft::codec::entry_from_proto(change).unwrap();
    for (source, inputs) in [(Source::Raft, 1), (Source::Replay, 0)] {
        let Member { mut stage, mut output, .. } = Member::new();
        let entries = vec![raft_driver::Committed { entry: entry.clone(), request: None }];
        stage.apply(entries, source, &mut Frozen, &mut output).unwrap();
        assert_eq!(output.inputs.len(), inputs, "{source:?}");
    }
}

#[test]
fn follower_that_has_missed_the_end_of_an_alarm_does_not_catch_up_from_the_wal() {
    let alarm = |action: AlarmAction| {
        let alarm = AlarmType::Nospace.into();
        Op::Alarm(AlarmRequest { action: action.into(), member_id: 1, alarm })
    };
    let mut member = Member::new();
    let mut serves_after = |ops: Vec<Op>| {
        member.push(ops);
        member.run_with_jobs();
        member.stage.disk_space.volumes.wal_serves_after()
    };
    assert_eq!(serves_after(vec![put(1)]), 0);
    let ops = vec![alarm(AlarmAction::Activate), alarm(AlarmAction::Deactivate), put(1)];
    assert_eq!(serves_after(ops), 3);
}

#[test]
fn wal_serves_no_follower_while_only_some_members_have_started() {
    let founders = ["a", "b"].map(|name| (name.to_owned(), vec![format!("http://{name}:2380")]));
    let founding = machine::bootstrap::Founding::new(founders, "token");
    let mut member = Member::new();
    let entries = founding.entries().into_iter().map(|entry| raft_driver::Committed {
        entry: raft::codec::entry_from_proto(entry).unwrap(),
        request: None,
    });
    member.stage.apply(entries.collect(), Source::Raft, &mut Frozen, &mut member.output).unwrap();
    member.last_index = 2;
    let mut serves_after = |op: Op| {
        member.push([op]);
        member.run_with_jobs();
        member.stage.disk_space.volumes.wal_serves_after()
    };
    let publish = |name: &str| {
        let client_urls = vec![format!("http://{name}:2379")];
        Op::ClusterMemberAttrSet(ClusterMemberAttrSetRequest {
            member_id: founding.member(name).unwrap().id,
            member_attributes: Some(Attributes { name: name.to_owned(), client_urls }),
        })
    };
    assert_eq!(serves_after(put(1)), 0);
    assert_eq!(serves_after(publish("a")), u64::MAX);
    assert_eq!(serves_after(publish("b")), 0);
}

#[test]
fn purger_learns_of_a_new_quota() {
    let mut member = Member::new();
    member.stage.push(Order::Request(Request::SetQuota(machine::Quota::from_flag(7))));
    member.run();
    assert_eq!(member.stage.disk_space.volumes.quota_bytes(), Some(7));
}
