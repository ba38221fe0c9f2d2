use backend::schema::Bucket;
use backup_format::{ChainId, Manifest, SegmentBuilder, Time};
use bytes::Bytes;
use ids::{ClusterId, MemberId};
use prost::Message as _;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{self as pb, InternalRaftRequest};
use proto::membershippb::ClusterVersionSetRequest;
use raft::{Entry, LogIndex, Term};
use vfs::OpenMode;
use vfs::sim::SimDisk;

use super::*;

type Rows = Vec<(Vec<u8>, Vec<u8>)>;

/// A member that has taken a full backup, and archives each further entry with a mark, a second apart.
struct Live {
    machine: Machine,
    backup: Vec<u8>,
    manifest: Manifest,
    builder: SegmentBuilder,
    segments: Vec<Segment>,
    /// The rows at the backup and after each entry.
    states: Vec<(Point, Rows)>,
}

impl Live {
    fn start(options: machine::Options, before_backup: Vec<Op>) -> Self {
        let disk = SimDisk::new();
        let (writer, _) = backend::open(&disk.dir(), &backend_options()).unwrap();
        let version = options.version.to_string();
        let (mut machine, _) = Machine::open(options, writer, &Default::default()).unwrap();
        for op in before_backup {
            apply(&mut machine, EntryKind::Normal, encode(op, None));
        }
        machine.writer().take_commit().unwrap().run().unwrap();
        let mut snapshot = machine.writer().view().snapshot();
        let mut backup = vec![0; usize::try_from(snapshot.len_bytes()).unwrap()];
        assert_eq!(snapshot.read(&mut backup).unwrap(), backup.len());
        let (chain, point) = (ChainId::new(Time(0), 1), point_of(&machine));
        let manifest = Manifest {
            chain,
            cluster_id: ClusterId(1),
            member_id: MemberId(1),
            member_name: "a".to_owned(),
            version,
            term: 2,
            point,
            empty_at: None,
            origin: None,
            stored: None,
            base: None,
            writer: None,
            history_ids: backup_format::HistoryIds::default(),
            size_bytes: 0,
            sha256: [0; 32],
        };
        let states = vec![(point, rows(&machine.writer().view()))];
        let builder = SegmentBuilder::new(chain, point);
        Self { machine, backup, manifest, builder, segments: Vec::new(), states }
    }

    fn push(&mut self, kind: EntryKind, data: Bytes) {
        self.builder.push(&apply(&mut self.machine, kind, data)).unwrap();
        let point = point_of(&self.machine);
        self.builder.mark(point);
        self.states.push((point, rows(&self.machine.writer().view())));
    }

    /// Applies the requests, and finishes a segment.
    fn archive(&mut self, ops: Vec<Op>) {
        for op in ops {
            self.push(EntryKind::Normal, encode(op, None));
        }
        let Point { time, revision, .. } = point_of(&self.machine);
        let (name, bytes) = self.builder.finish(time, revision).unwrap();
        self.segments.push(Segment::decode(&name, bytes).unwrap());
    }

    fn replay(&self, target: Target) -> Result<(Point, Rows), ReplayError> {
        let dir = SimDisk::new().dir();
        let file = dir.open(backend::DB_FILE, OpenMode::Create).unwrap();
        file.write_at(&[&self.backup[..], &[7; 32]].concat(), 0).unwrap();
        let segments = self.segments.iter().map(|segment| segment.name).collect();
        let plan =
            Plan { continuations: Vec::new(), manifest: self.manifest.clone(), segments, target };
        let mut replay = Replay::open(&dir, &plan)?;
        for segment in &self.segments {
            replay.apply(segment)?;
        }
        let point = replay.finish()?;
        let view = backend::open_view(&dir, backend::DB_FILE).unwrap();
        assert_eq!(backend::schema::meta::consistent_index(&view).unwrap(), point.index);
        Ok((point, rows(&view)))
    }

    /// Checks the replay to each index, time and revision.
    #[track_caller]
    fn check(&self) {
        for state in &self.states {
            let Point { index, revision, time } = state.0;
            assert_eq!(&self.replay(Target::Index(index)).unwrap(), state);
            assert_eq!(&self.replay(Target::Time(Time(time.0 + 999))).unwrap(), state);
            let last = self.states.iter().rfind(|(point, _)| point.revision == revision);
            assert_eq!(&self.replay(Target::Revision(revision)).unwrap(), last.unwrap());
        }
        assert_eq!(&self.replay(Target::Latest).unwrap(), self.states.last().unwrap());
    }
}

fn backend_options() -> backend::Options {
    backend::Options { initial_map_bytes: 0, ..backend::Options::default() }
}

fn options() -> machine::Options {
    machine::Options::new(1, Version::EMULATED[0])
}

fn encode(op: Op, header: Option<pb::RequestHeader>) -> Bytes {
    InternalRaftRequest { request: Some(op), header, id: 1 }.encode_to_vec().into()
}

fn apply(machine: &mut Machine, kind: EntryKind, data: Bytes) -> Entry {
    let entry = Entry { kind, term: Term(2), index: LogIndex(machine.applied() + 1), data };
    let committed = Committed::from_entry(raft::codec::entry_to_proto(&entry)).unwrap();
    for effect in machine.apply(&committed, Duration::ZERO).unwrap().effects {
        if let Effect::Compact(compaction) = effect {
            compaction.run(machine.writer(), 100).unwrap();
        }
    }
    entry
}

fn point_of(machine: &Machine) -> Point {
    let index = machine.applied();
    Point { index, revision: machine.revision(), time: Time(index * 1000) }
}

/// Returns the rows that a restore keeps.
fn rows(view: &backend::View) -> Rows {
    let keys = view.rows(..).unwrap().map(Result::unwrap);
    let mut all: Rows =
        keys.map(|(key, value)| (key.revision.to_string().into(), value.to_vec())).collect();
    for bucket in [Bucket::Lease, Bucket::Alarm, Bucket::Auth, Bucket::AuthUsers, Bucket::Cluster] {
        let rows = view.scan(bucket, &[], None).unwrap().map(Result::unwrap);
        all.extend(rows.map(|(key, value)| (key.to_vec(), value.to_vec())));
    }
    all
}

fn put(key: &'static str, lease: i64) -> Op {
    Op::Put(pb::PutRequest { key: key.into(), value: "v".into(), lease, ..Default::default() })
}

fn grant(id: i64, ttl: i64) -> Op {
    Op::LeaseGrant(pb::LeaseGrantRequest { id, ttl })
}

fn no_space(action: pb::alarm_request::AlarmAction) -> Op {
    let alarm = AlarmType::Nospace.into();
    Op::Alarm(pb::AlarmRequest { action: action.into(), member_id: 1, alarm })
}

#[test]
fn replay_has_the_rows_of_the_member_at_every_point() {
    use pb::alarm_request::AlarmAction::{Activate, Deactivate};
    // The member is over its quota from the start. Only the alarm may refuse writes.
    let options = machine::Options { quota: Quota::from_flag(1), ..options() };
    let mut live = Live::start(options, vec![grant(1, 2), put("a", 1), put("b", 0)]);
    live.archive(vec![put("b", 0), put("c", 1), put("unknown lease", 9)]);
    live.archive(vec![Op::Compaction(pb::CompactionRequest { revision: 4, physical: false })]);
    live.archive(vec![no_space(Activate), put("refused", 0), no_space(Deactivate), put("d", 0)]);
    live.archive(vec![Op::LeaseRevoke(pb::LeaseRevokeRequest { id: 1 }), put("e", 0)]);
    assert_eq!(live.machine.revision(), 8);
    live.check();
}

#[test]
fn replay_checks_the_permissions_of_the_caller() {
    let mut live = Live::start(options(), vec![put("a", 0)]);
    let root = || "root".to_owned();
    live.archive(vec![
        Op::AuthUserAdd(pb::AuthUserAddRequest {
            name: root(),
            options: Some(proto::authpb::UserAddOptions { no_password: true }),
            ..Default::default()
        }),
        Op::AuthUserGrantRole(pb::AuthUserGrantRoleRequest { user: root(), role: root() }),
        Op::AuthEnable(pb::AuthEnableRequest {}),
    ]);
    let header = pb::RequestHeader { username: root(), auth_revision: 100, id: 1 };
    live.push(EntryKind::Normal, encode(put("allowed", 0), Some(header)));
    live.archive(vec![put("denied", 0)]);
    assert_eq!(live.machine.revision(), 3);
    live.check();
}

#[test]
fn replay_passes_conf_changes_v2_requests_and_upgrades() {
    let set_version = |version: Version| {
        Op::ClusterVersionSet(ClusterVersionSetRequest { ver: version.of_cluster().to_string() })
    };
    let [old, new, ..] = Version::EMULATED;
    let mut live = Live::start(options(), vec![set_version(old)]);
    let added = crate::testing::founding().entries().remove(0).data.unwrap();
    live.push(EntryKind::ConfChange, added);
    let v2 = pb::Request { method: "PUT".into(), path: "/1/k".into(), ..Default::default() };
    live.push(EntryKind::Normal, v2.encode_to_vec().into());
    live.archive(vec![put("a", 0)]);
    live.check();

    let mut live = Live::start(machine::Options::new(1, new), vec![set_version(old)]);
    live.archive(vec![set_version(new), put("a", 0)]);
    live.check();
}

#[test]
fn replay_clears_a_stored_lease_checkpoint() {
    let checkpoint = |remaining_ttl| {
        let checkpoints = vec![pb::LeaseCheckpoint { id: 1, remaining_ttl }];
        Op::LeaseCheckpoint(pb::LeaseCheckpointRequest { checkpoints })
    };
    for persists_checkpoints in [false, true] {
        let options = machine::Options { persists_checkpoints, ..options() };
        let mut live = Live::start(options, vec![grant(1, 1000), checkpoint(10)]);
        live.archive(vec![checkpoint(0), checkpoint(500)]);
        live.check();
    }
}

#[test]
fn replay_refuses_a_result_that_differs_from_the_archive() {
    let mut live = Live::start(options(), vec![put("a", 0)]);
    live.archive(vec![put("b", 0), put("c", 0)]);
    let error = |live: &Live, target| live.replay(target).unwrap_err().to_string();
    assert!(error(&live, Target::Revision(9)).starts_with("the archived log ends at revision 4"));

    live.segments[0].name.end.revision = 5;
    assert_eq!(
        error(&live, Target::Latest),
        "replay is at revision 4 after entry 3, but the cluster was at revision 5. If it served with a damaged \
         database, only its data directories have the later writes: try `etcdutl recover --dry-run`, and then `etcdutl defrag --accept-damage`"
    );
    live.segments[0].entries[0].data = Bytes::from_static(b"\xff");
    assert!(error(&live, Target::Latest).contains("not a request"));
    live.manifest.point.revision = 1;
    assert!(error(&live, Target::Latest).ends_with("its manifest has index 1 and revision 1"));
    live.manifest.version = Version::NEWEST.one_above().to_string();
    assert!(error(&live, Target::Latest).ends_with("use a newer one"));
}

#[test]
fn replay_commits_before_rows_fill_the_memory() {
    let live = Live::start(options(), vec![put("a", 0)]);
    let dir = SimDisk::new().dir();
    dir.open(backend::DB_FILE, OpenMode::Create).unwrap().write_at(&live.backup, 0).unwrap();
    let (manifest, target) = (live.manifest, Target::Latest);
    let plan = Plan { continuations: Vec::new(), manifest, segments: Vec::new(), target };
    let mut replay = Replay::open(&dir, &plan).unwrap();
    let value = vec![0; 1 << 20].into();
    let data =
        encode(Op::Put(pb::PutRequest { key: "k".into(), value, ..Default::default() }), None);
    for index in 2..4 + (COMMIT_BYTES >> 20) {
        let entry = Entry { term: Term(2), index: LogIndex(index), ..Entry::normal(data.clone()) };
        replay.apply_marked(&[entry], &[], Point::default()).unwrap();
        assert!(replay.machine.writer().uncommitted_bytes() < COMMIT_BYTES);
    }
}

#[test]
fn v2_writes_are_replayed_only_onto_the_v2_store_of_the_same_entry() {
    let set = |path: &str| {
        let (method, path) = ("PUT".to_owned(), path.to_owned());
        Op::V2(Box::new(pb::Request { method, path, ..Default::default() }))
    };
    let mut live = Live::start(options(), vec![set("/1/before")]);
    let copy = live.machine.copy_v2().unwrap();
    live.archive(vec![set("/1/after")]);
    let appendix = |index| backup_format::V2Appendix::encode(index, &copy.document);
    for (appendix, expected) in [
        (appendix(copy.index), Some("/1 /1/after /1/before")),
        (appendix(copy.index + 1), None),
        (Vec::new(), None),
    ] {
        let dir = SimDisk::new().dir();
        let file = dir.open(backend::DB_FILE, OpenMode::Create).unwrap();
        file.write_at(&[&live.backup[..], &appendix[..]].concat(), 0).unwrap();
        let plan = Plan {
            continuations: Vec::new(),
            manifest: live.manifest.clone(),
            segments: vec![live.segments[0].name],
            target: Target::Latest,
        };
        let mut replay = Replay::open(&dir, &plan).unwrap();
        replay.apply(&live.segments[0]).unwrap();
        assert_eq!(replay.lacks_v2_data(false), expected.is_none());
        replay.finish().unwrap();
        let keys = take_v2_store(&dir).unwrap().map(|store| {
            let mut keys = Vec::new();
            store.for_each("/1", |node| keys.push(node.key));
            keys.join(" ")
        });
        assert_eq!(keys.as_deref(), expected);
    }
}
