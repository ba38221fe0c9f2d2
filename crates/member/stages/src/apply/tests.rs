//! The apply stage with its committer. The test decides when a job runs.

use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{CompactionRequest, InternalRaftRequest, PutRequest};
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
    reports: Reports,
}

impl Member {
    fn new() -> Self {
        Self::with_id(0)
    }

    fn with_id(id: u64) -> Self {
        let Files { dir, snap, writer, wal, volumes } = Files::new();
        let committer = Committer::new(writer.reader(), snap, volumes.clone(), 0);
        let options = machine::Options::new(id, machine::Version::EMULATED[0]);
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
        Self {
            stage,
            committer,
            output: Output::default(),
            last_index: 0,
            reports: Reports::default(),
        }
    }

    /// A follower with many revisions of one key. Its quota is this percentage of their size.
    fn with_garbage(quota_percent: u64) -> Self {
        Self::new().fill(quota_percent)
    }

    fn fill(mut self, quota_percent: u64) -> Self {
        self.push((0..PUTS).map(|_| put(VALUE_BYTES)));
        self.run_with_jobs();
        let bytes = self.used_bytes() * quota_percent / 100;
        self.stage.machine.set_quota(machine::Quota::from_flag(bytes.cast_signed()));
        self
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
        while self.stage.step(&mut self.reports, &mut self.output).unwrap() {}
    }

    fn run_with_jobs(&mut self) {
        loop {
            self.run();
            self.stage.run_due_work(&mut self.reports, &mut self.output).unwrap();
            let Some(job) = self.output.jobs.pop() else { return };
            let mut effects = Vec::new();
            self.committer.run(job, &mut self.reports, &mut effects).unwrap();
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
    member.push([
        compaction(PUTS),
        put(4 * VALUE_BYTES),
        put(15_000),
        put(200),
        put(VALUE_BYTES),
        put(1),
    ]);
    member.run();
    assert_eq!(member.unapplied(), 3);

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
fn small_entries_that_write_much_stop_at_the_backlog_limit() {
    let mut member = Member::new();
    member.push([put(VALUE_BYTES)]);
    member.run_with_jobs();
    member.stage.policy.backlog_bytes = 3 * VALUE_BYTES as u64;
    let touch = PutRequest { key: "k".into(), ignore_value: true, ..PutRequest::default() };
    member.push((0..10).map(|_| Op::Put(touch.clone())));
    member.run();
    assert_eq!(member.unapplied(), 7);
    member.run_with_jobs();
    assert_eq!(member.unapplied(), 0);
}

/// Records what the stage reports about catching up.
#[derive(Debug, Default)]
struct Reports {
    caught_up: Vec<(CaughtUpFrom, u64)>,
    is_quota_enforced: bool,
    defragmentations: usize,
    over_quota: usize,
}

impl Environment for Reports {
    fn now(&self) -> Duration {
        Duration::ZERO
    }

    fn next_request_id(&mut self) -> u64 {
        1
    }

    fn caught_up(&mut self, how: &CaughtUp) {
        self.caught_up.push((how.from, how.missed_entries));
    }

    fn quota_enforced(&mut self, is_enforced: bool) {
        self.is_quota_enforced = is_enforced;
    }

    fn defragmentation_begins(&mut self) {
        self.defragmentations += 1;
    }

    fn over_quota(&mut self) {
        self.over_quota += 1;
    }
}

impl Member {
    /// The first of two voters, with many revisions of one key. Its quota is this percentage of their size.
    fn voter_with_garbage(quota_percent: u64) -> Self {
        let founders =
            ["a", "b"].map(|name| (name.to_owned(), vec![format!("http://{name}:2380")]));
        let founding = machine::bootstrap::Founding::new(founders, "token");
        let mut member = Self::with_id(founding.member("a").unwrap().id);
        let entries = founding.entries().into_iter().map(|entry| raft_driver::Committed {
            entry: raft::codec::entry_from_proto(entry).unwrap(),
            request: None,
        });
        member
            .stage
            .apply(entries.collect(), Source::Raft, &mut Frozen, &mut member.output)
            .unwrap();
        member.last_index = 2;
        member.stage.policy.compaction_pause = Duration::ZERO;
        member.fill(quota_percent)
    }

    /// Connects to a leader that has committed `missed`, and applies them.
    fn catch_up(&mut self, missed: Vec<Op>) {
        let (last, commit) =
            (LogIndex(self.last_index), LogIndex(self.last_index + missed.len() as u64));
        self.stage.push(Order::Request(Request::Connected { last, commit }));
        self.push(missed);
    }
}

#[test]
fn member_that_has_missed_a_compaction_shrinks_its_file_before_its_quota_applies() {
    let mut member = Member::voter_with_garbage(90);
    member.catch_up(vec![put(1), compaction(PUTS), put(1)]);
    member.push([put(1)]);
    member.run();
    assert_eq!(member.reports.caught_up, [(CaughtUpFrom::Log, 3)]);
    assert!(!member.reports.is_quota_enforced);
    member.run_with_jobs();
    assert!(member.reports.is_quota_enforced);
    member.push([put(1)]);
    member.run();
    assert_eq!((member.reports.defragmentations, member.reports.over_quota), (1, 0));
}

#[test]
fn member_that_was_stopped_before_it_had_shrunk_does_so_after_its_start() {
    for (leads, quota_percent, expected) in
        [(false, 90, (1, 0)), (true, 90, (0, 1)), (false, 150, (0, 0))]
    {
        let mut member = Member::voter_with_garbage(quota_percent);
        member.stage.push(Order::Leadership(leads.then_some(Term(2))));
        member.push([compaction(PUTS)]);
        member.run_with_jobs();
        member.catch_up(Vec::new());
        member.run_with_jobs();
        member.push([put(1)]);
        member.run();
        let Reports { defragmentations, over_quota, caught_up, .. } = member.reports;
        assert_eq!((defragmentations, over_quota), expected, "{leads}, {quota_percent} %");
        assert!(caught_up.is_empty(), "it has missed nothing");
    }
}

#[test]
fn file_without_free_pages_is_defragmented_too_and_raises_the_alarm_only_afterwards() {
    let mut member = Member::voter_with_garbage(90);
    member.catch_up(vec![put(1), put(1)]);
    member.run_with_jobs();
    assert_eq!((member.reports.defragmentations, member.reports.over_quota), (1, 0));
    member.push([put(1)]);
    member.run_with_jobs();
    assert_eq!((member.reports.defragmentations, member.reports.over_quota), (1, 1));
}

#[test]
fn running_member_suspends_its_quota_only_for_entries_that_it_has_missed() {
    let mut member = Member::voter_with_garbage(90);
    member.catch_up(Vec::new());
    member.run_with_jobs();
    member.reports.defragmentations = 0;
    member.push([compaction(PUTS)]);
    member.run_with_jobs();
    member.catch_up(Vec::new());
    member.run_with_jobs();
    assert_eq!(member.reports.defragmentations, 0, "an election alone changes nothing");

    let (last, commit) = (LogIndex(member.last_index), LogIndex(member.last_index + 1));
    member.stage.push(Order::Request(Request::Connected { last, commit }));
    member.catch_up(vec![put(1), put(1)]);
    member.run_with_jobs();
    assert_eq!(member.reports.caught_up, [(CaughtUpFrom::Log, 2)]);
    assert_eq!((member.reports.defragmentations, member.reports.over_quota), (1, 0));
}

#[test]
fn quota_applies_as_soon_as_a_member_that_is_shrinking_leads() {
    let mut member = Member::voter_with_garbage(90);
    member.catch_up(vec![put(1)]);
    member.run();
    assert!(!member.reports.is_quota_enforced);
    member.stage.push(Order::Leadership(Some(Term(2))));
    member.run();
    member.stage.run_due_work(&mut member.reports, &mut member.output).unwrap();
    assert!(member.reports.is_quota_enforced);
}
