//! Simulates power losses during a recorded workload, opens the member again, and compares it with the model.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use machine::Machine;
use proto::etcdserverpb::internal_raft_request::Request;
use proto::etcdserverpb::{PutRequest, RangeRequest};
use vfs::sim::{Op, Replayer, Seeded, SimDisk};

use crate::solo::lock;
use crate::workload::{Mark, Recorded};
use crate::{Model, Solo};

/// Every n-th recovery is itself interrupted by a crash.
const SECOND_CRASH_EVERY: u64 = 8;

/// Numbers of tested crashes.
#[derive(Debug, Clone, Copy, Default)]
pub struct Looked {
    /// Members opened after a crash.
    pub reopenings: u64,
    /// Positions in the disk journal with a power loss.
    pub cuts: u64,
}

/// Simulates a power loss after each disk operation of a workload, and checks up to `images_max` disk images for each.
///
/// # Errors
/// Describes the first difference from the model, and where it occurred.
pub fn every_cut(recorded: &Recorded, images_max: u64, seed: u64) -> Result<Looked, String> {
    let mut looked = Looked::default();
    let mut replayer = Replayer::new(&recorded.journal);
    let mut mark = recorded.marks.first().copied().unwrap_or_default();
    while let Some(op) = replayer.advance() {
        if let Op::Mark(number) = op {
            let number = usize::try_from(*number).unwrap_or(usize::MAX);
            mark = recorded.marks.get(number).copied().unwrap_or(mark);
            // A mark does not change the disk, but from here on the member must have other entries.
        }
        looked.cuts += 1;
        let plan = replayer.plan();
        for (number, picks) in plan.picks(images_max, seed).enumerate() {
            let image = plan.image(&picks);
            let draw = looked.reopenings.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ seed;
            let expected = Expected { recorded, mark, after_put: None };
            let has_second_crash = looked.reopenings.is_multiple_of(SECOND_CRASH_EVERY);
            looked.reopenings += 1 + u64::from(has_second_crash);
            expected.check(&image, draw, has_second_crash).map_err(|what| {
                let op: String = format!("{op:?}").chars().take(80).collect();
                format!("cut behind operation {} ({op}), image {number}: {what}", replayer.done())
            })?;
        }
    }
    Ok(looked)
}

/// Like [`every_cut`], but only after the last disk operation.
///
/// # Errors
/// Describes the first difference from the model.
pub fn last_cut(recorded: &Recorded, images_max: u64, seed: u64) -> Result<(), String> {
    let mut replayer = Replayer::new(&recorded.journal);
    while replayer.advance().is_some() {}
    let mark = recorded.marks.last().copied().unwrap_or_default();
    let expected = Expected { recorded, mark, after_put: None };
    let plan = replayer.plan();
    plan.picks(images_max, seed)
        .try_for_each(|picks| expected.check(&plan.image(&picks), seed, false))
}

/// The states that a member may have after a crash.
struct Expected<'a> {
    recorded: &'a Recorded,
    mark: Mark,
    /// For a second crash: the workload's last entry, and the state after the put that the first recovery has added. The leader's
    /// empty entry is between the two.
    after_put: Option<(u64, &'a Model)>,
}

impl Expected<'_> {
    fn state(&self, index: u64) -> Result<&Model, String> {
        let index = match self.after_put {
            Some((last, state)) if index > last + 1 => return Ok(state),
            Some((last, _)) => index.min(last),
            None => index,
        };
        usize::try_from(index)
            .ok()
            .and_then(|at| self.recorded.states.get(at))
            .ok_or_else(|| format!("entry {index} was never proposed"))
    }

    /// Opens the image, compares the member with the model, and writes a key. If `has_second_crash`, simulates another crash
    /// during this recovery.
    fn check(&self, image: &SimDisk, draw: u64, has_second_crash: bool) -> Result<(), String> {
        if has_second_crash {
            image.record();
        }
        let text = |failure: crate::Failure| failure.to_string();
        let mut solo = Solo::open(&image.dir(), &self.recorded.settings).map_err(text)?;
        let index = solo.machine().writer().consistent().index;
        if index > self.mark.proposed {
            return Err(format!("database at entry {index} of {}", self.mark.proposed));
        }
        compare(solo.machine(), self.state(index)?)
            .map_err(|what| format!("database at entry {index}, before the replay: {what}"))?;

        solo.lead().map_err(text)?;
        if !solo.is_leader() {
            return Err("does not lead".into());
        }
        solo.take_answered();
        let last = solo.machine().applied().saturating_sub(1);
        let Mark { acknowledged, proposed } = self.mark;
        if !(acknowledged..=proposed).contains(&last) {
            return Err(format!(
                "log ends at entry {last}; {acknowledged} was acknowledged, {proposed} proposed"
            ));
        }
        let state = self.state(last)?;
        compare(solo.machine(), state).map_err(|what| format!("at entry {last}: {what}"))?;
        let past = state.compacted().max(1)
            + i64::try_from(draw % 8).unwrap_or(0)
                % (state.revision() - state.compacted().max(1) + 1);
        compare_hash(solo.machine(), state, past)?;

        let put = Request::Put(PutRequest {
            key: Bytes::from_static(b"key03"),
            value: Bytes::from_static(b"afterwards"),
            ..PutRequest::default()
        });
        let mut after_put = state.clone();
        after_put.apply(&put);
        solo.propose(put);
        solo.settle().map_err(text)?;
        let answers = solo.take_answered();
        let Some(Ok(answer)) = answers.last().and_then(|answered| answered.outcome.as_ref()) else {
            return Err(format!("a write after the replay is not answered: {answers:?}"));
        };
        if answer.revision != after_put.revision() {
            return Err(format!("a write gave revision {}", answer.revision));
        }
        if !has_second_crash {
            return Ok(());
        }
        image.mark(0);
        for _ in 0..3 {
            solo.step_committer().map_err(text)?;
        }
        drop(solo);
        self.check_second_crash(image, draw, last, &after_put)
    }

    /// Simulates a crash after a random disk operation of the recovery.
    fn check_second_crash(
        &self,
        image: &SimDisk,
        draw: u64,
        last: u64,
        after_put: &Model,
    ) -> Result<(), String> {
        let recovery = image.take_journal();
        let ops = recovery.ops();
        let mut seeded = Seeded::new(draw);
        let cut = seeded.below(ops.len() + 1);
        let is_answered = ops.iter().take(cut).any(|op| matches!(op, Op::Mark(_)));
        let acknowledged = if is_answered { last + 2 } else { self.mark.acknowledged };
        let second = SimDisk::replay(&recovery, cut, &mut seeded);
        let expected = Expected {
            recorded: self.recorded,
            mark: Mark { acknowledged, proposed: last + 2 },
            after_put: Some((last, after_put)),
        };
        expected
            .check(&second, draw, false)
            .map_err(|what| format!("second crash, behind operation {cut} of the recovery: {what}"))
    }
}

/// Compares everything that clients can read.
fn compare(machine: &mut Machine, state: &Model) -> Result<(), String> {
    let reader = machine.reader();
    let revisions = (reader.current_revision(), reader.compact_revision());
    if revisions != (state.revision(), state.compacted()) {
        return Err(format!(
            "revision and compact revision {revisions:?}, not {:?}",
            (state.revision(), state.compacted())
        ));
    }
    let all = Bytes::from_static(&[0]);
    let request = RangeRequest { key: all.clone(), range_end: all, ..RangeRequest::default() };
    let found = reader.range(&request).map_err(|error| error.to_string())?;
    let found = found.into_response().map_err(|error| error.to_string())?;
    if !found.kvs.iter().eq(state.pairs()) {
        let expected: Vec<_> = state.pairs().collect();
        return Err(format!("pairs {:?}, not {expected:?}", found.kvs));
    }
    let lessor = machine.lessor();
    let lessor = lock(&lessor);
    let leases: BTreeMap<i64, BTreeSet<Vec<u8>>> = lessor
        .leases()
        .into_iter()
        .map(|id| (id.0, lessor.keys(id).map(|key| key.to_vec()).collect()))
        .collect();
    drop(lessor);
    if leases != *state.leases() {
        return Err(format!("leases {leases:?}, not {:?}", state.leases()));
    }
    compare_hash(machine, state, state.revision())
}

fn compare_hash(machine: &Machine, state: &Model, revision: i64) -> Result<(), String> {
    if state.range(&[0], &[0], revision).is_empty() {
        // etcd's hash of an empty store depends on how far a compaction has come.
        return Ok(());
    }
    let found = machine.reader().hash_kv(revision).map_err(|error| error.to_string())?.hashed;
    let expected = state.hash(revision);
    if (found.hash, found.compact_revision) != (expected, state.compacted()) {
        return Err(format!("{found:?}, not hash {expected} of revision {revision}"));
    }
    Ok(())
}
