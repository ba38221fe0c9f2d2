//! A member on a simulated disk, for the tests of this crate.

use std::sync::Arc;

use bytes::Bytes;
use machine::Committed;
use machine::bootstrap::Founding;
use prost::Message as _;
use proto::etcdserverpb::{InternalRaftRequest, Metadata, PutRequest, internal_raft_request};
use proto::{raftpb, walpb};
use raft::Role;
use raft_driver::{Effect, Input};
use vfs::Dir;
use vfs::sim::SimDisk;
use wal::{Batch, Wal};

use crate::{Beginning, Dirs, FoundingOptions, Member, Options};

const NAMES: [&str; 3] = ["a", "b", "c"];

pub(crate) fn founding() -> Founding {
    let members = NAMES.map(|name| (name.to_owned(), vec![format!("http://{name}:2380")]));
    Founding::new(members, "token")
}

pub(crate) fn put(index: u64) -> raftpb::Entry {
    put_value(index, "v".into())
}

pub(crate) fn large_put(index: u64) -> raftpb::Entry {
    put_value(index, vec![b'v'; 10_000].into())
}

fn put_value(index: u64, value: Bytes) -> raftpb::Entry {
    let put = PutRequest { key: "k".into(), value, ..PutRequest::default() };
    let request = InternalRaftRequest {
        request: Some(internal_raft_request::Request::Put(put)),
        ..InternalRaftRequest::default()
    };
    raftpb::Entry {
        term: 2,
        index,
        data: Some(Bytes::from(request.encode_to_vec())),
        ..raftpb::Entry::default()
    }
}

pub(crate) fn dirs(disk: &SimDisk) -> Dirs {
    let dir: Arc<dyn Dir> = disk.dir();
    let snap = dir.subdir("snap").or_else(|_| dir.create_subdir("snap")).unwrap();
    dir.sync().unwrap();
    Dirs { snap, wal_parent: dir, wal_name: "wal".to_owned() }
}

pub(crate) fn options(force_new_cluster: bool) -> Options {
    Options {
        beginning: Beginning::Found(FoundingOptions {
            name: "a".to_owned(),
            members: Vec::new(),
            cluster_token: String::new(),
        }),
        wal: wal::Options { segment_bytes: 64 * 1024 },
        backend: backend::Options { initial_map_bytes: 0, ..backend::Options::default() },
        machine: machine::Options::new(0, machine::Version::EMULATED[0]),
        asked_version: None,
        force_new_cluster,
        catchup_bytes: u64::MAX,
        election_ticks: 10,
        pre_vote: true,
        seed: 1,
        trace: Arc::new(raft::Silent),
    }
}

/// Returns the bootstrap entries, followed by a put at each index up to `last`.
pub(crate) fn entries(last: u64) -> Vec<raftpb::Entry> {
    let mut entries = founding().entries();
    let founders = entries.len() as u64;
    entries.extend((founders + 1..=last).map(put));
    entries
}

/// Writes the log of one of three members, with entries up to `last` and this commit index. Returns the member id.
pub(crate) fn write_log(disk: &SimDisk, name: &str, last: u64, commit: u64) -> u64 {
    let founding = founding();
    let node_id = founding.member(name).unwrap().id;
    let metadata = Metadata { node_id, cluster_id: founding.cluster_id.0 };
    let dirs = dirs(disk);
    let metadata = Bytes::from(metadata.encode_to_vec());
    let mut wal =
        Wal::create(&dirs.wal_parent, &dirs.wal_name, metadata, &options(false).wal).unwrap();
    let entries = entries(last);
    let hard_state = raftpb::HardState { term: 2, vote: node_id, commit };
    wal.stage(&Batch { entries: &entries, hard_state: Some(hard_state) });
    wal.sync().unwrap();
    node_id
}

/// Creates the WAL of any member, with these committed entries.
pub(crate) fn create_log(disk: &SimDisk, node_id: u64, entries: &[raftpb::Entry]) -> Wal {
    let dirs = dirs(disk);
    let metadata = Metadata { node_id, cluster_id: founding().cluster_id.0 }.encode_to_vec();
    let mut wal =
        Wal::create(&dirs.wal_parent, &dirs.wal_name, metadata.into(), &options(false).wal)
            .unwrap();
    let last = entries.last().unwrap();
    let hard_state = raftpb::HardState { term: last.term, vote: 0, commit: last.index };
    wal.append(&Batch { entries, hard_state: Some(hard_state) }).unwrap();
    wal
}

/// Applies the first entries of the log, commits the database, and saves a raft snapshot after them.
pub(crate) fn take_snapshot(mut member: Member, entries: Vec<raftpb::Entry>) -> raftpb::Snapshot {
    for entry in entries {
        let entry = Committed::from_entry(entry).unwrap();
        member.machine.apply(&entry, std::time::Duration::ZERO).unwrap();
    }
    member.machine.writer().take_commit().unwrap().run().unwrap();
    let snapshot = member.machine.snapshot();
    save_snapshot(&member.dirs, &mut member.wal, &snapshot);
    snapshot
}

/// Saves a raft snapshot, and its record in the WAL.
pub(crate) fn save_snapshot(dirs: &Dirs, wal: &mut Wal, snapshot: &raftpb::Snapshot) {
    wal::snap::save(&dirs.snap, snapshot).unwrap();
    let raftpb::SnapshotMetadata { index, term, conf_state } = snapshot.metadata.clone();
    wal.save_snapshot(&walpb::Snapshot { index, term, conf_state: Some(conf_state) }).unwrap();
}

/// Runs a member until it is the leader, and returns it.
pub(crate) fn run_until_leader(mut member: Member) -> Member {
    let mut effects = Vec::new();
    for _ in 0..100 {
        member.replica.handle(Input::Tick, &mut effects);
        member.replica.flush(&mut effects);
        while !effects.is_empty() {
            for effect in std::mem::take(&mut effects) {
                carry_out(&mut member, effect, &mut effects);
            }
            member.replica.flush(&mut effects);
        }
        if member.replica.status().role == Role::Leader {
            return member;
        }
    }
    panic!("no leader: {:?}", member.replica.status());
}

pub(crate) fn carry_out(member: &mut Member, effect: Effect, effects: &mut Vec<Effect>) {
    match effect {
        Effect::Persist(append) => {
            let entries: Vec<_> = append.entries.iter().map(raft::codec::entry_to_proto).collect();
            let hard_state = append.hard_state.as_ref().map(raft::codec::hard_state_to_proto);
            member.wal.append(&Batch { entries: &entries, hard_state }).unwrap();
            member.replica.handle(Input::Persisted(append), effects);
        }
        Effect::Apply(apply) => {
            for committed in apply.entries {
                let index = committed.entry.index;
                let entry = raft::codec::entry_to_proto(&committed.entry);
                let committed = Committed::from_entry(entry).unwrap();
                let applied = member.machine.apply(&committed, std::time::Duration::ZERO).unwrap();
                for effect in applied.effects {
                    let machine::Effect::ConfChange(change) = effect else { continue };
                    let data = Bytes::from(change.encode_to_vec());
                    let change = raft::codec::decode_conf_change(data).unwrap().into();
                    member.replica.handle(Input::ConfChangeApplied { index, change }, effects);
                }
            }
            member.replica.handle(Input::Applied(apply.done), effects);
        }
        Effect::Send(_) | Effect::ConfState(Ok(_)) | Effect::Status(_) => {}
        effect @ (Effect::SendSnapshot(_)
        | Effect::Fetch(_)
        | Effect::Install(_)
        | Effect::ConfState(Err(_))
        | Effect::ReadReady { .. }
        | Effect::Dropped { .. }
        | Effect::Rejected(_)) => panic!("unexpected {effect:?}"),
    }
}

pub(crate) fn ids(member: &Member) -> Vec<u64> {
    member.machine.membership().members().map(|member| member.id).collect()
}
