//! Damages any sector of a WAL segment or a `.snap` file, of a stopped or a running member. Crashes alone must give no finding.
//!
//! `SIM_WAL_SEEDS` sets the number of seeds of each test (default 200).

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bootstrap::{Beginning, Dirs, Member, Origin};
use machine::bootstrap::Founding;
use machine::{Committed, Version};
use prost::Message as _;
use proto::etcdserverpb::internal_raft_request::Request;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest};
use proto::{raftpb, walpb};
use sim::{Settings, Solo};
use vfs::sim::{Fault, FaultKind, SECTOR_BYTES, Seeded, SimDisk};
use vfs::{File, OpenMode};
use wal::Batch;

const THREE: &[&str] = &["a", "b", "c"];

fn for_each_seed(test: fn(&mut Seeded)) {
    for seed in 0..std::env::var("SIM_WAL_SEEDS").map_or(200, |text| text.parse().unwrap()) {
        assert!(std::panic::catch_unwind(|| test(&mut Seeded::new(seed))).is_ok(), "seed {seed}");
    }
}

fn put(value: Vec<u8>) -> Request {
    Request::Put(PutRequest { key: "k".into(), value: value.into(), ..PutRequest::default() })
}

/// Zeros look like a sector that was never written.
fn random_value(random: &mut Seeded) -> Vec<u8> {
    vec![[0, 7, 7][random.below(3)]; [1, 40, 300, 1200][random.below(4)]]
}

/// Returns the names of the `wal` or `snap` files, oldest first.
fn names(disk: &SimDisk, kind: &str) -> Vec<String> {
    let entries = disk.dir().subdir(kind).unwrap().list().unwrap();
    entries.into_iter().map(|entry| entry.name).filter(|name| name.ends_with(kind)).collect()
}

fn file(disk: &SimDisk, name: &str) -> Arc<dyn File> {
    let (_, kind) = name.split_once('.').unwrap();
    disk.dir().subdir(kind).unwrap().open(name, OpenMode::ReadWrite).unwrap()
}

/// Returns the content of a file, without the zeros at its end.
fn content(disk: &SimDisk, name: &str) -> Vec<u8> {
    let file = file(disk, name);
    let mut bytes = vec![0; file.len_bytes().unwrap().try_into().unwrap()];
    file.read_at(&mut bytes, 0).unwrap();
    bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1);
    bytes
}

/// Damages one of these files. Returns its name, and the changed bytes.
fn damage(disk: &SimDisk, names: &[String], random: &mut Seeded) -> (String, Range<usize>) {
    let [name, other] = [(); 2].map(|()| &names[random.below(names.len())]);
    let (bytes, other) = (content(disk, name), content(disk, other));
    // Most bytes belong to values, so prefer the lengths and types of records.
    let at = random.below(bytes.len());
    let at = (at..bytes.len())
        .find(|&at| ![0, 7].contains(&bytes[at]) || random.below(8) == 0)
        .unwrap_or(at);
    let sector = at - at % SECTOR_BYTES;
    let write = |at: usize, bytes: &[u8]| {
        file(disk, name).write_at(bytes, at as u64).unwrap();
        at..at + bytes.len()
    };
    let changed = match random.below(8) {
        0 => write(sector, &[0; SECTOR_BYTES]),
        // A stale sector lacks the later appends.
        1 => write(at, &[0; SECTOR_BYTES][at - sector..]),
        2 => write(sector, other.chunks(SECTOR_BYTES).cycle().nth(random.below(64)).unwrap()),
        3 => {
            file(disk, name).set_len(at as u64).unwrap();
            at..usize::MAX
        }
        4 => {
            disk.inject(Fault {
                kind: FaultKind::Read,
                name: Some(name.clone()),
                skip: 0,
                times: u64::MAX,
            });
            0..0
        }
        _ => write(at, &[bytes[at] ^ 1 << random.below(8)]),
    };
    file(disk, name).sync_all().unwrap();
    (name.clone(), changed)
}

/// The files of the first member of a cluster, and what it has promised.
struct Voter {
    disk: SimDisk,
    options: bootstrap::Options,
    entries: Vec<raftpb::Entry>,
    state: raftpb::HardState,
    snapshot: u64,
    /// The segment of the last batch, and its offset there.
    last_batch: (String, usize),
}

impl Voter {
    fn new(names: &[&str], version: Version) -> (Self, Member) {
        let members =
            names.iter().map(|&name| (name.to_owned(), vec![format!("http://{name}:2380")]));
        let founding = Founding::new(members, "token");
        let member_id = founding.member(names[0]).unwrap().id;
        let options = bootstrap::Options {
            beginning: Beginning::Join {
                cluster_id: founding.cluster_id,
                member_id: ids::MemberId(member_id),
            },
            wal: wal::Options { segment_bytes: 8192 },
            backend: backend::Options { page_size: 1024, initial_map_bytes: 0, sync: true },
            machine: machine::Options::new(0, version),
            asked_version: None,
            force_new_cluster: false,
            catchup_bytes: u64::MAX,
            election_ticks: 10,
            pre_vote: true,
            seed: member_id,
            trace: Arc::new(raft::Silent),
        };
        let disk = SimDisk::new();
        disk.dir().create_subdir("snap").unwrap();
        let state = raftpb::HardState { term: 2, vote: member_id, commit: names.len() as u64 };
        let voter = Self {
            disk,
            options,
            entries: founding.entries(),
            state,
            snapshot: 0,
            last_batch: Default::default(),
        };
        let mut member = voter.open().unwrap();
        member.wal.append(&Batch { entries: &voter.entries, hard_state: Some(state) }).unwrap();
        voter.apply(&mut member);
        (voter, member)
    }

    fn open(&self) -> Result<Member, bootstrap::Error> {
        let root = self.disk.dir();
        let dirs =
            Dirs { snap: root.subdir("snap").unwrap(), wal_parent: root, wal_name: "wal".into() };
        bootstrap::open(dirs, &self.options)
    }

    fn append(&mut self, wal: &mut wal::Wal, values: Vec<Vec<u8>>) {
        let name = names(&self.disk, "wal").pop().unwrap();
        self.last_batch = (name.clone(), content(&self.disk, &name).len());
        let before = self.entries.len();
        self.state.commit = before as u64;
        for (index, value) in (before as u64 + 1..).zip(values) {
            let request = InternalRaftRequest { request: Some(put(value)), ..Default::default() };
            let data = Some(request.encode_to_vec().into());
            self.entries.push(raftpb::Entry { term: self.state.term, index, data, r#type: 0 });
        }
        wal.append(&Batch { entries: &self.entries[before..], hard_state: Some(self.state) })
            .unwrap();
    }

    fn apply(&self, member: &mut Member) {
        let indexes = member.machine.applied() + 1..=self.state.commit;
        for entry in self.entries.iter().filter(|entry| indexes.contains(&entry.index)) {
            member
                .machine
                .apply(&Committed::from_entry(entry.clone()).unwrap(), Duration::ZERO)
                .unwrap();
        }
        member.machine.writer().take_commit().unwrap().run().unwrap();
    }

    /// Runs a random workload, which ends with a synced batch.
    fn run(&mut self, mut member: Member, random: &mut Seeded) {
        for _ in 0..=random.below(30) {
            match random.below(12) {
                0 => self.state.term += 1,
                1 => self.apply(&mut member),
                2 => {
                    self.apply(&mut member);
                    let snapshot = member.machine.snapshot();
                    wal::snap::save(&member.dirs.snap, &snapshot).unwrap();
                    let raftpb::SnapshotMetadata { index, term, conf_state } = snapshot.metadata;
                    member
                        .wal
                        .save_snapshot(&walpb::Snapshot {
                            index,
                            term,
                            conf_state: Some(conf_state),
                        })
                        .unwrap();
                    member.wal.release_to(index);
                    wal::purge(&self.disk.dir(), "wal", 3).unwrap();
                    self.snapshot = index;
                }
                3 => {
                    drop(member);
                    self.options.seed += 1000;
                    member = self.open().unwrap();
                }
                4 => {
                    // The next batch follows an unsynced write.
                    member.wal.stage(&Batch { entries: &[], hard_state: Some(self.state) });
                    member.wal.write_staged().unwrap();
                    self.append(&mut member.wal, vec![random_value(random)]);
                }
                _ => {}
            }
            self.append(
                &mut member.wal,
                (0..=random.below(3)).map(|_| random_value(random)).collect(),
            );
        }
    }

    fn logged(&self, member: &Member) -> Vec<raftpb::Entry> {
        let (before, _) = self.entries.split_at(member.snapshot_index.try_into().unwrap());
        let start = walpb::Snapshot {
            index: member.snapshot_index,
            term: before.last().map_or(0, |last| last.term),
            conf_state: None,
        };
        [before, &wal::read_only(&self.disk.dir(), "wal", &start).unwrap().entries].concat()
    }
}

fn restart(member: &Member) -> &bootstrap::Restart {
    let Origin::Restart(restart) = &member.origin else { panic!("the member starts as a new one") };
    restart
}

#[test]
fn stopped_member_keeps_its_promises_or_does_not_start() {
    for_each_seed(|random| {
        let (mut voter, member) = Voter::new(THREE, Version::EMULATED[random.below(3)]);
        voter.run(member, random);
        let segments = names(&voter.disk, "wal");
        let files = [segments.clone(), names(&voter.disk, "snap")].concat();
        let (name, changed) = damage(&voter.disk, &files, random);
        let index = |name: &str| u64::from_str_radix(&name[17..33], 16).unwrap();
        let is_needed = match name.ends_with(".wal") {
            true => segments.iter().all(|later| *later <= name || index(later) > voter.snapshot),
            false => index(&name) == voter.snapshot,
        };
        match voter.open() {
            Err(error) => {
                assert!(is_needed && error.is_wal_damaged(), "{name} {changed:?}: {error}")
            }
            Ok(member) => {
                let logged = voter.logged(&member);
                assert!(voter.entries.starts_with(&logged), "{name} {changed:?}");
                let may_be_torn = Some(&name) == segments.last()
                    && name == voter.last_batch.0
                    && changed.end > voter.last_batch.1;
                let is_complete = logged == voter.entries && member.wal.hard_state() == voter.state;
                assert!(is_complete || may_be_torn, "{name} {changed:?}");
            }
        }
    });
}

#[test]
fn crashes_with_reordered_sectors_give_no_finding() {
    for_each_seed(|random| {
        let (mut voter, mut member) = Voter::new(THREE, Version::EMULATED[random.below(3)]);
        for _ in 0..3 {
            let acknowledged = voter.entries.len();
            voter.disk.record();
            if random.below(3) == 0 {
                // etcd appends without markers. Its values here are copies of ours, at every alignment.
                drop(member);
                let root = voter.disk.dir();
                let start = wal::valid_snapshots(&root, "wal").unwrap().pop().unwrap();
                let (mut wal, _) =
                    wal::Wal::open(&root, "wal", &start, &voter.options.wal).unwrap();
                let copy = content(&voter.disk, &names(&voter.disk, "wal")[0]);
                for skip in 0..8 {
                    voter.append(
                        &mut wal,
                        vec![copy.iter().copied().skip(skip).take(1500).collect()],
                    );
                }
            } else {
                voter.run(member, random);
            }
            let journal = voter.disk.take_journal();
            voter.disk = SimDisk::replay(&journal, random.below(journal.ops().len() + 1), random);
            member = voter.open().unwrap();
            let found = restart(&member);
            assert!(
                found.hole.is_none()
                    && found.ignored_damage.is_empty()
                    && found.broken_snapshots.is_empty(),
                "{found:?}"
            );
            scrub(&member.wal.scrubber()).unwrap();
            (voter.entries, voter.state) = (voter.logged(&member), member.wal.hard_state());
            voter.state.term = voter.state.term.max(voter.entries.last().unwrap().term);
            assert!(voter.entries.len() >= acknowledged);
        }
    });
}

fn scrub(wal: &wal::Scrubber) -> Result<(), wal::Error> {
    let mut pass = wal.begin();
    while pass.step(4096)?.is_some() {}
    Ok(())
}

#[test]
fn running_member_heals_its_wal() {
    for_each_seed(|random| {
        let settings = Settings {
            snapshot_count: [8, u64::MAX][random.below(2)],
            files_kept: random.below(4),
            ..Settings::default()
        };
        let start = |disk: &SimDisk| {
            Solo::open(&disk.dir(), &settings).and_then(|mut member| member.lead().map(|()| member))
        };
        let disk = SimDisk::new();
        let mut member = start(&disk).unwrap();
        for _ in 0..random.below(40) {
            member.propose(put(random_value(random)));
            member.step_committer().unwrap();
        }
        // With everything in the database, a start notices any loss.
        (0..8).for_each(|_| member.step_committer().unwrap());
        let revision = member.machine().revision();
        scrub(member.wal_scrubber()).unwrap();
        let (name, _) = damage(&disk, &names(&disk, "wal"), random);
        disk.record();
        // Otherwise the damage is in unused bytes.
        if scrub(member.wal_scrubber()).is_err() {
            member.wal_scrubber().request_replacement();
            for step in 0.. {
                assert!(step < 30, "the healing does not end");
                if !member.step_healing() {
                    break;
                }
                member.step_committer().unwrap();
            }
            assert!(!names(&disk, "wal").contains(&name));
            scrub(member.wal_scrubber()).unwrap();
        }
        let journal = disk.take_journal();
        match start(&SimDisk::replay(&journal, random.below(journal.ops().len() + 1), random)) {
            Ok(mut interrupted) => assert_eq!(interrupted.machine().revision(), revision),
            Err(error) => assert!(
                matches!(&error, sim::Failure::Open(error) if error.is_wal_damaged()),
                "{error}"
            ),
        }
        disk.crash(random);
        assert_eq!(start(&disk).unwrap().machine().revision(), revision);
    });
}

#[test]
fn hole_is_truncated_only_by_a_member_that_is_alone_and_has_not_applied_it() {
    for (members, is_forced, is_applied, starts) in [
        (1, false, false, true),
        (1, false, true, false),
        (3, false, false, false),
        (3, true, false, true),
    ] {
        let (mut voter, mut member) = Voter::new(&THREE[..members], Version::EMULATED[0]);
        (0..5).for_each(|_| voter.append(&mut member.wal, vec![vec![7; 1000]]));
        if is_applied {
            voter.apply(&mut member);
        }
        drop(member);
        file(&voter.disk, &voter.last_batch.0).write_at(&[0; SECTOR_BYTES], 2560).unwrap();
        assert!(
            wal::Records::open(&voter.disk.dir(), "wal", 0).unwrap().any(|record| record.is_err())
        );
        voter.options.force_new_cluster = is_forced;
        match voter.open() {
            Ok(member) => assert!(
                starts && restart(&member).hole.is_some() && restart(&member).repair.is_some()
            ),
            Err(error) => assert!(!starts && error.is_wal_damaged(), "{error}"),
        }
    }
}

#[test]
fn outdated_wal_is_refused_until_it_has_the_entries_or_starts_a_new_cluster() {
    let (mut voter, _) = Voter::new(THREE, Version::EMULATED[0]);
    let dir = voter.disk.dir().subdir("wal").unwrap();
    wal::lost::record(&dir, 3).unwrap();
    voter.open().unwrap();
    wal::lost::record(&dir, 100).unwrap();
    assert!(voter.open().is_err_and(|error| error.is_wal_damaged()));
    for is_forced in [true, false] {
        voter.options.force_new_cluster = is_forced;
        voter.open().unwrap();
    }
}
