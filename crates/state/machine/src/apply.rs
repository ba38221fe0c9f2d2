//! Applies one log entry.
//!
//! ```text
//!                      index <= consistent index                 index > consistent index
//! keys, leases, alarms nothing: the rows have the effects        rows, answer, events
//! members, version     in memory only                            in memory and in rows
//! conf change          raft gets the recorded result             raft gets the result
//! ```
//!
//! The rows that an entry writes depend only on this entry and those before it. But members differ in flags, in clocks
//! and, during an upgrade, in version, and a member may be restarted with other flags. Therefore:
//!
//! - an entry whose effects are in the database is not validated again: the rows tell how it changed the members;
//! - rules that depend on the version follow the cluster version, which an entry sets ([`Machine::rules`]);
//! - the size of this member's database and its clock influence answers, proposed alarms and the expiry of leases, but not rows;
//! - some flags influence rows, as in etcd, so the operator must set them alike on all members: `--max-learners`, the election
//!   timeout and the heartbeat interval (they determine the shortest TTL of a lease), and whether lease checkpoints are stored
//!   (3.5 only).
//!
//! [`kv`] executes requests for keys and leases, [`cluster`] those that change the cluster.

mod cluster;
mod kv;
mod passwords;

pub use cluster::{StorageMigration, version_set_by};
pub use passwords::{PasswordHasher, with_hash};

use std::cell::Cell;
use std::time::Duration;

use auth::Caller;
use lease::LeaseId;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, InternalRaftRequest, alarm_request::AlarmAction,
};

use crate::committed::{DecodedRequest, decode_request, is_key_change};
use crate::op_name::op_name;
use crate::{
    Answer, Applied, Committed, Effect, Fatal, Machine, Outcome, Payload, RequestError, Response,
    Version,
};

/// Decides whether the response to the request with this id may take this many bytes; see [`mvcc::Meter`].
pub type ResponseMeter<'m> = &'m dyn Fn(u64, usize) -> bool;

/// The entry being applied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) index: u64,
    /// Its effects are not in the backend yet.
    pub(super) is_new: bool,
    /// The caller's clock, see [`Machine::apply`].
    pub(super) now: Duration,
    /// See [`Machine::apply_with_hasher`].
    hasher: Option<PasswordHasher>,
}

impl Machine {
    /// Applies the next entry.
    ///
    /// `now` comes from a monotonic clock with any starting point, the same clock that the lessor is given. A primary
    /// lessor (that of the leader) counts the TTL of new leases from it. Nothing that members must agree on depends on it.
    ///
    /// Readers see the entry's rows and events when this returns. Call [`backend::Writer::take_commit`] only between entries.
    ///
    /// # Errors
    /// [`Fatal`]: the member must stop. The entry may be partly applied, but is not committed to the backend.
    pub fn apply(&mut self, committed: &Committed, now: Duration) -> Result<Applied, Fatal> {
        self.apply_metered(committed, now, &|_, _| true)
    }

    /// Like [`Machine::apply`], but reads the ranges and previous pairs of a response only as far as `meter` allows. The rows and
    /// the outcome do not depend on it; see [`Applied::is_response_cut`].
    ///
    /// # Errors
    /// Returns the same errors as [`Machine::apply`].
    pub fn apply_metered(
        &mut self,
        committed: &Committed,
        now: Duration,
        meter: ResponseMeter<'_>,
    ) -> Result<Applied, Fatal> {
        self.apply_with_hasher(committed, now, meter, None)
    }

    /// Like [`Machine::apply_metered`], and hashes the plain passwords in entries of etcd before 3.5. Without `hasher` no hash is stored
    /// for them, so a member that serves clients must pass one.
    ///
    /// # Errors
    /// Returns the same errors as [`Machine::apply`].
    pub fn apply_with_hasher(
        &mut self,
        committed: &Committed,
        now: Duration,
        meter: ResponseMeter<'_>,
        hasher: Option<PasswordHasher>,
    ) -> Result<Applied, Fatal> {
        let &Committed { index, term, ref payload } = committed;
        if index != self.applied + 1 {
            return Err(Fatal::OutOfOrder { applied: self.applied, got: index });
        }
        let entry = Entry { index, is_new: index > self.writer.consistent().index, now, hasher };
        let mut applied = Applied::default();
        match payload {
            Payload::Empty => applied.effects.push(Effect::EmptyEntry),
            Payload::Request(request) => self.apply_request(entry, request, meter, &mut applied)?,
            // After a restart there may be gigabytes of these, and decoding them takes long.
            Payload::Raw(bytes)
                if (!entry.is_new || self.is_suspended()) && is_key_change(bytes) => {}
            Payload::Raw(bytes) => match decode_request(index, bytes.clone())? {
                DecodedRequest::Request(request) => {
                    self.apply_request(entry, &request, meter, &mut applied)?
                }
                DecodedRequest::V2(request) => self.apply_v2(entry, &request, &mut applied)?,
            },
            Payload::ConfChange(change) => self.apply_conf_change(entry, change, &mut applied)?,
        }
        if entry.is_new {
            // After the entry's effects and before the next commit, so that rows and index reach the disk together.
            self.writer.set_consistent_index(index, term);
            if applied.events.is_none() {
                // Changes of keys were published with their revision, and with all other rows of the entry.
                self.writer.publish();
            }
        }
        self.applied = index;
        self.applied_term = term;
        Ok(applied)
    }

    /// Returns the version whose rules apply to new entries: the release that matches the cluster version.
    ///
    /// During an upgrade or downgrade, members have different versions. They switch rules at the same entry, the one
    /// that sets the cluster version. Before the first such entry, each member follows its own version.
    pub(super) fn rules(&self) -> Version {
        let own = self.options.version;
        match self.membership.version() {
            Some(cluster) if !cluster.is_older_than_emulated() && cluster != own.of_cluster() => {
                Version::emulated_for(cluster).unwrap_or(own)
            }
            Some(_) | None => own,
        }
    }

    fn apply_request(
        &mut self,
        entry: Entry,
        request: &InternalRaftRequest,
        meter: ResponseMeter<'_>,
        applied: &mut Applied,
    ) -> Result<(), Fatal> {
        applied.request_id = match (request.id, &request.header) {
            (0, Some(header)) => header.id,
            (id, _) => id,
        };
        let Some(op) = &request.request else {
            // etcd does not answer requests of unknown kinds.
            return Ok(());
        };
        applied.op = Some(op_name(op));
        if let Some(outcome) = self.apply_to_cluster(entry, op, applied)? {
            applied.outcome = entry.is_new.then_some(outcome);
        } else if entry.is_new && !self.is_suspended() {
            let caller = request.header.as_ref().map_or(Caller::NOBODY, |header| Caller {
                user: &header.username,
                revision: header.auth_revision,
            });
            let admitted = self.check_alarms(op).and_then(|()| Ok(self.check_rights(caller, op)?));
            let (request_id, is_cut) = (applied.request_id, Cell::new(false));
            let meter = |bytes| {
                is_cut.set(is_cut.get() || !meter(request_id, bytes));
                !is_cut.get()
            };
            applied.outcome = Some(match admitted {
                Ok(()) => self.execute(entry, op, caller, &meter, applied)?,
                Err(refused) => Err(refused),
            });
            applied.is_response_cut = is_cut.get();
        }
        Ok(())
    }

    /// Checks the caller's permissions. Requests that change users and roles are checked when they are executed. Others
    /// that need no check here were checked by the member that received them, as in etcd, or come from a member itself.
    ///
    /// Differs from etcd 3.5, where raising an alarm disables these checks until a restart (its PR 22386).
    fn check_rights(&self, caller: Caller<'_>, op: &Op) -> Result<(), auth::Error> {
        let rights = self.auth.snapshot();
        if !rights.is_enabled() {
            return Ok(());
        }
        let leased = |id, from: &[u8]| self.lessor.lock().first_key_from(LeaseId(id), from);
        match op {
            Op::Put(request) => rights.check_put(caller, request, &leased),
            Op::DeleteRange(request) => rights.check_delete_range(caller, request),
            Op::Txn(request) => rights.check_txn(caller, request, &leased),
            Op::Range(request) => rights.check_read(caller, &request.key, &request.range_end),
            Op::LeaseRevoke(request) => rights.check_lease_writes(caller, request.id, &leased),
            Op::V2(_)
            | Op::Compaction(_)
            | Op::LeaseGrant(_)
            | Op::LeaseCheckpoint(_)
            | Op::Alarm(_)
            | Op::AuthEnable(_)
            | Op::AuthDisable(_)
            | Op::AuthStatus(_)
            | Op::Authenticate(_)
            | Op::AuthUserAdd(_)
            | Op::AuthUserDelete(_)
            | Op::AuthUserGet(_)
            | Op::AuthUserChangePassword(_)
            | Op::AuthUserGrantRole(_)
            | Op::AuthUserRevokeRole(_)
            | Op::AuthUserList(_)
            | Op::AuthRoleList(_)
            | Op::AuthRoleAdd(_)
            | Op::AuthRoleDelete(_)
            | Op::AuthRoleGet(_)
            | Op::AuthRoleGrantPermission(_)
            | Op::AuthRoleRevokePermission(_)
            | Op::ClusterVersionSet(_)
            | Op::ClusterMemberAttrSet(_)
            | Op::DowngradeInfoSet(_)
            | Op::DowngradeVersionTest(_) => Ok(()),
        }
    }

    /// Executes a request about keys, leases, alarms or authentication.
    fn execute(
        &mut self,
        entry: Entry,
        op: &Op,
        caller: Caller<'_>,
        meter: mvcc::Meter<'_>,
        applied: &mut Applied,
    ) -> Result<Outcome, Fatal> {
        // Hashing is slow, and etcd proposes requests for users before it checks the caller.
        let is_allowed = || self.auth.snapshot().check_admin(caller).is_ok();
        let hashed = entry.hasher.and_then(|hasher| with_hash(op, entry.index, hasher, is_allowed));
        let op = hashed.as_ref().unwrap_or(op);
        let rules = crate::rules::auth_rules(self.options.version);
        if let Some(done) = self.auth.apply(entry.index, op, caller, rules, &mut self.writer) {
            applied.effects.extend(done.effect.map(Effect::Auth));
            let answered = done.outcome.map(|answer| self.answer(Response::Auth(answer)));
            return Ok(answered.map_err(RequestError::from));
        }
        let outcome = match op {
            Op::Put(request) => self.put(request, meter, applied)?,
            Op::DeleteRange(request) => self.delete_range(request, meter, applied)?,
            Op::Txn(request) => self.txn(request, meter, applied)?,
            Op::Compaction(request) => self.compact(request, applied)?,
            Op::LeaseGrant(request) => self.lease_grant(entry, request, applied),
            Op::LeaseRevoke(request) => self.lease_revoke(request, applied),
            Op::LeaseCheckpoint(request) => self.lease_checkpoint(entry, request),
            Op::Alarm(request) => Ok(self.alarm(request)),
            // Reads that went through the log change nothing, and 3.6 uses the version test only in its own tests. All
            // other requests here were handled before: those that change the cluster, and those about authentication.
            Op::Range(_)
            | Op::DowngradeVersionTest(_)
            | Op::V2(_)
            | Op::ClusterVersionSet(_)
            | Op::ClusterMemberAttrSet(_)
            | Op::DowngradeInfoSet(_)
            | Op::Authenticate(_)
            | Op::AuthStatus(_)
            | Op::AuthUserGet(_)
            | Op::AuthUserList(_)
            | Op::AuthRoleGet(_)
            | Op::AuthRoleList(_)
            | Op::AuthEnable(_)
            | Op::AuthDisable(_)
            | Op::AuthUserAdd(_)
            | Op::AuthUserDelete(_)
            | Op::AuthUserChangePassword(_)
            | Op::AuthUserGrantRole(_)
            | Op::AuthUserRevokeRole(_)
            | Op::AuthRoleAdd(_)
            | Op::AuthRoleDelete(_)
            | Op::AuthRoleGrantPermission(_)
            | Op::AuthRoleRevokePermission(_) => Err(RequestError::Unsupported),
        };
        Ok(outcome)
    }

    fn alarm(&mut self, request: &AlarmRequest) -> Answer {
        let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        let is_none = request.alarm == i32::from(AlarmType::None);
        let alarms = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => self.alarms.list(request.alarm),
            Ok(AlarmAction::Activate) if is_none => Vec::new(),
            Ok(AlarmAction::Activate) => {
                vec![self.alarms.activate(&mut self.writer, alarm)]
            }
            Ok(AlarmAction::Deactivate) => {
                self.alarms.deactivate(&mut self.writer, alarm).into_iter().collect()
            }
            // etcd crashes the answering member. Here, services refuse such a request before it is proposed.
            Err(_) => Vec::new(),
        };
        self.answer(Response::Alarms(alarms))
    }

    /// Creates an answer with the current revision.
    pub(super) fn answer(&self, response: Response) -> Answer {
        Answer { revision: self.store.current_revision(), response }
    }
}
