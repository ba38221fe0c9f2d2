//! Tells the NOSPACE alarms that were raised for disk space from all others, which only a person or `--auto-disalarm` may clear.
//!
//! A stored alarm has no cause. But a member that raises one for disk space puts [`PROPOSER`] into the header of its request, where
//! etcd ignores it. So every member that applies the entry knows the cause, and can clear the alarm while its proposer is down. An alarm
//! stops counting when any other request raises or clears it, and when entries may have been missed.
//!
//! [`OwnFile::SpaceAlarms`] carries this over a restart. While there is such an alarm, it is written before each commit, in big-endian 64-bit words:
//!
//! ```text
//! last applied entry | number of alarms | member ID ... | start of the SHA-256 of the rest
//! ```
//!
//! A database that is beyond that entry was changed by another program, or while the file could not be written. The file is then
//! ignored, and so is a torn one. The alarm stays, as in etcd.

use std::collections::BTreeSet;
use std::sync::Arc;

use backend::OwnFile;
use bytes::Bytes;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{AlarmMember, AlarmType, InternalRaftRequest};
use proto::nested::Nested as _;
use sha256::Sha256;
use vfs::Dir;

/// The user name in a request that raises an alarm for disk space. A real user's request also has an auth revision.
pub(super) const PROPOSER: &str = "retcd: disk space";

/// The members whose NOSPACE alarms were raised for disk space only.
#[derive(Debug)]
pub(super) struct SpaceAlarms {
    dir: Arc<dyn Dir>,
    members: BTreeSet<u64>,
    /// `members` includes the effects of the entries up to this one, which a restart may apply again.
    known_until: u64,
    /// Whether this process has written alarms to the file, and not taken them out again.
    is_recorded: bool,
    /// Whether the last write has failed, so that a lasting failure is logged once.
    is_failing: bool,
}

impl SpaceAlarms {
    /// Reads the file in `dir`, for a database that contains the entries up to `consistent_index`. Creates it if there is none, because
    /// the volume may have no block left when it is needed.
    pub(super) fn load(dir: Arc<dyn Dir>, consistent_index: u64) -> Self {
        let bytes = OwnFile::SpaceAlarms.read(&*dir).ok().flatten().unwrap_or_default();
        if bytes.is_empty() && dir.free_bytes().is_ok_and(|free| free.is_some()) {
            // If this fails, the first record tries again.
            let _ = OwnFile::SpaceAlarms.overwrite(&*dir, &encode(0, &BTreeSet::new()));
        }
        let recorded = decode(&bytes).filter(|(index, _)| *index >= consistent_index);
        let (known_until, members) = recorded.unwrap_or_default();
        Self { dir, members, known_until, is_recorded: false, is_failing: false }
    }

    pub(super) fn members(&self) -> Vec<u64> {
        self.members.iter().copied().collect()
    }

    /// Follows an alarm request that was applied. `before` are the NOSPACE alarms that were active before it.
    pub(super) fn applied(&mut self, index: u64, data: Bytes, before: &[AlarmMember]) {
        let Ok(InternalRaftRequest { header, request: Some(Op::Alarm(request)), .. }) =
            InternalRaftRequest::decode_nested(data)
        else {
            return;
        };
        if index <= self.known_until
            || request.alarm() != AlarmType::Nospace
            || request.action() == AlarmAction::Get
        {
            return;
        }
        let is_for_space = request.action() == AlarmAction::Activate
            && header
                .is_some_and(|header| header.username == PROPOSER && header.auth_revision == 0);
        if !is_for_space {
            self.members.remove(&request.member_id);
        } else if before.iter().all(|alarm| alarm.member_id != request.member_id) {
            self.members.insert(request.member_id);
        }
    }

    /// Forgets all alarms, because a snapshot has replaced entries.
    pub(super) fn forget(&mut self) {
        self.members.clear();
    }

    /// Brings the file up to date for the commit of the entries up to `index`. A failure only costs the knowledge after a restart.
    pub(super) fn record(&mut self, index: u64) {
        // A record that is not replaced ends with the first commit beyond its entry.
        if self.members.is_empty() && !self.is_recorded {
            return;
        }
        self.is_recorded = !self.members.is_empty();
        let result = OwnFile::SpaceAlarms
            .overwrite(&*self.dir, &encode(index.max(self.known_until), &self.members));
        let was_failing = std::mem::replace(&mut self.is_failing, result.is_err());
        if let (Err(error), false) = (result, was_failing) {
            tracing::warn!(%error, "failed to update member/SPACE_ALARMS; after a restart, this member may not clear the NOSPACE alarm");
        }
    }
}

fn encode(index: u64, members: &BTreeSet<u64>) -> Vec<u8> {
    let words = [index, members.len() as u64].into_iter().chain(members.iter().copied());
    let mut bytes: Vec<u8> = words.flat_map(u64::to_be_bytes).collect();
    let checksum = Sha256::digest(&bytes);
    bytes.extend(checksum.iter().take(8));
    bytes
}

fn decode(bytes: &[u8]) -> Option<(u64, BTreeSet<u64>)> {
    let mut words = bytes.as_chunks().0.iter().copied().map(u64::from_be_bytes);
    let (index, count) = (words.next()?, usize::try_from(words.next()?).ok()?);
    let members = words.take(count).collect();
    bytes.starts_with(&encode(index, &members)).then_some((index, members))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use proto::etcdserverpb::{AlarmRequest, RequestHeader};
    use vfs::sim::{LoseAll, SimDisk};

    use super::*;

    const ACTIVE: &[AlarmMember] =
        &[AlarmMember { member_id: 7, alarm: AlarmType::Nospace as i32 }];

    fn entry(action: AlarmAction, username: &str, auth_revision: u64) -> Bytes {
        let (action, alarm) = (action.into(), AlarmType::Nospace.into());
        let request = InternalRaftRequest {
            header: Some(RequestHeader { id: 1, username: username.to_owned(), auth_revision }),
            request: Some(Op::Alarm(AlarmRequest { action, member_id: 7, alarm })),
            ..InternalRaftRequest::default()
        };
        request.encode_to_vec().into()
    }

    fn raised(disk: &SimDisk) -> SpaceAlarms {
        let mut alarms = SpaceAlarms::load(disk.dir(), 0);
        alarms.applied(10, entry(AlarmAction::Activate, PROPOSER, 0), &[]);
        alarms
    }

    #[test]
    fn alarm_counts_only_while_disk_space_is_its_only_cause() {
        for (next, stays) in [
            (entry(AlarmAction::Get, "", 0), true),
            (entry(AlarmAction::Activate, PROPOSER, 0), true),
            (entry(AlarmAction::Activate, "", 0), false),
            (entry(AlarmAction::Activate, PROPOSER, 3), false),
            (entry(AlarmAction::Deactivate, "", 0), false),
        ] {
            let mut alarms = raised(&SimDisk::new());
            alarms.applied(11, next, ACTIVE);
            // A repeated request does not take over an alarm that is active.
            alarms.applied(12, entry(AlarmAction::Activate, PROPOSER, 0), ACTIVE);
            assert_eq!(alarms.members() == [7], stays);
        }
    }

    #[test]
    fn record_outlives_a_crash_but_not_entries_that_another_program_applied() {
        let disk = SimDisk::new();
        disk.set_capacity(Some(1_000));
        let mut alarms = raised(&disk);
        assert!(disk.used_bytes() > 0, "the file exists before it is needed");
        alarms.record(20);
        disk.crash(&mut LoseAll);
        assert_eq!(SpaceAlarms::load(disk.dir(), 20).members(), [7]);
        assert!(SpaceAlarms::load(disk.dir(), 21).members().is_empty());
        let mut replaying = SpaceAlarms::load(disk.dir(), 5);
        replaying.applied(6, entry(AlarmAction::Deactivate, "", 0), ACTIVE);
        assert_eq!(replaying.members(), [7]);
        disk.flip_bit(OwnFile::SpaceAlarms.name(), 60).unwrap();
        assert!(SpaceAlarms::load(disk.dir(), 5).members().is_empty());
    }
}
