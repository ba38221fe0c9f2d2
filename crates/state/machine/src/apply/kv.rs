//! Applies requests for keys and leases.

use lease::{GrantError, LeaseId, SharedLessor};
use mvcc::{Changes, Meter};
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{
    AlarmRequest, AlarmType, CompactionRequest, DeleteRangeRequest, LeaseCheckpointRequest,
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, PutRequest, TxnRequest,
    alarm_request::AlarmAction,
};

use super::Entry;
use crate::quota::{LEASE_COST_BYTES, put_cost, request_cost, txn_cost};
use crate::{
    Answer, Applied, Effect, Fatal, Machine, Outcome, RequestError, Response, Restriction, Version,
};

impl Machine {
    pub(super) fn put(
        &mut self,
        request: &PutRequest,
        meter: Meter<'_>,
        applied: &mut Applied,
    ) -> Result<Outcome, Fatal> {
        let cost = put_cost(request);
        let has_room = self.has_room(cost);
        let has_lease = |id| self.lessor.lock().contains(LeaseId(id));
        let result = self.store.put_metered(&mut self.writer, request, &has_lease, meter);
        let (response, changes) = match reply_or_stop(result)? {
            Ok(done) => done,
            Err(refused) => return Ok(Err(refused)),
        };
        let revision = record_changes(&self.lessor, changes, applied);
        let answer = Answer { revision, response: Response::Put(response) };
        Ok(self.unless_over_quota(has_room, answer, applied))
    }

    pub(super) fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
        meter: Meter<'_>,
        applied: &mut Applied,
    ) -> Result<Outcome, Fatal> {
        let (response, changes) =
            match reply_or_stop(self.store.delete_range_metered(&mut self.writer, request, meter))?
            {
                Ok(done) => done,
                Err(refused) => return Ok(Err(refused)),
            };
        let revision = record_changes(&self.lessor, changes, applied);
        Ok(Ok(Answer { revision, response: Response::DeleteRange(response) }))
    }

    pub(super) fn txn(
        &mut self,
        request: &TxnRequest,
        meter: Meter<'_>,
        applied: &mut Applied,
    ) -> Result<Outcome, Fatal> {
        let cost = txn_cost(request);
        let has_room = self.has_room(cost);
        let has_lease = |id| self.lessor.lock().contains(LeaseId(id));
        let result = self.store.txn_metered(&mut self.writer, request, &has_lease, meter);
        let (response, changes) = match reply_or_stop(result)? {
            Ok(done) => done,
            Err(refused) => return Ok(Err(refused)),
        };
        let revision = record_changes(&self.lessor, changes, applied);
        let answer = Answer { revision, response: Response::Txn(response) };
        Ok(self.unless_over_quota(has_room, answer, applied))
    }

    pub(super) fn compact(
        &mut self,
        request: &CompactionRequest,
        applied: &mut Applied,
    ) -> Result<Outcome, Fatal> {
        match reply_or_stop(self.store.compact(&mut self.writer, request.revision))? {
            Ok(compaction) => {
                applied.effects.push(Effect::Compact(compaction));
                Ok(Ok(self.answer(Response::Done)))
            }
            Err(refused) => Ok(Err(refused)),
        }
    }

    pub(super) fn lease_grant(
        &mut self,
        entry: Entry,
        request: &LeaseGrantRequest,
        applied: &mut Applied,
    ) -> Outcome {
        let has_room = self.has_room(LEASE_COST_BYTES);
        let granted =
            self.lessor.lock().grant(LeaseId(request.id), request.ttl, entry.now, &mut self.writer);
        let ttl = granted.map_err(|error| match error {
            GrantError::NoId => RequestError::LeaseNotFound,
            GrantError::TtlTooLarge { .. } => RequestError::LeaseTtlTooLarge,
            GrantError::Exists { .. } => RequestError::LeaseExists,
        })?;
        let response = LeaseGrantResponse { id: request.id, ttl, ..LeaseGrantResponse::default() };
        let answer = self.answer(Response::LeaseGrant(response));
        self.unless_over_quota(has_room, answer, applied)
    }

    /// Deletes a lease and its keys in one revision. The keys are deleted in the order of their bytes.
    pub(super) fn lease_revoke(
        &mut self,
        request: &LeaseRevokeRequest,
        applied: &mut Applied,
    ) -> Outcome {
        let keys = self
            .lessor
            .revoke(LeaseId(request.id), &mut self.writer)
            .map_err(|lease::NotFound { .. }| RequestError::LeaseNotFound)?;
        let mut txn = self.store.begin(&mut self.writer);
        for key in &keys {
            txn.delete_range(mvcc::KeyRange::Single(key));
        }
        let Changes { revision, batch } = txn.finish();
        applied.events = batch;
        Ok(Answer { revision, response: Response::LeaseRevoke(keys) })
    }

    pub(super) fn lease_checkpoint(
        &mut self,
        entry: Entry,
        request: &LeaseCheckpointRequest,
    ) -> Outcome {
        let persist = self.options.persists_checkpoints
            || self.membership.version().is_some_and(Version::persists_checkpoints);
        for checkpoint in &request.checkpoints {
            let id = LeaseId(checkpoint.id);
            // Upstream stops at the first unknown lease and ignores the rest of the list.
            self.lessor
                .lock()
                .checkpoint(id, checkpoint.remaining_ttl, persist, entry.now, &mut self.writer)
                .map_err(|lease::NotFound { .. }| RequestError::LeaseNotFound)?;
        }
        Ok(self.answer(Response::Done))
    }

    /// Refuses requests that an alarm forbids to all callers: CORRUPT those for keys and leases, NOSPACE those that need space.
    pub(super) fn check_alarms(&self, op: &Op) -> Result<(), RequestError> {
        let restriction = self.alarms.restriction();
        if restriction == Restriction::None {
            return Ok(());
        }
        request_cost(op).map_or(Ok(()), |cost_bytes| restriction.check(cost_bytes))
    }

    /// Whether this member's backend has room for a request. To be called before executing it.
    ///
    /// Unlike in etcd, only a voter has a quota: the cluster does not need a learner, so that must not stop its writes.
    fn has_room(&self, cost_bytes: u64) -> bool {
        if !self.is_quota_enforced
            || self.options.quota.has_room(self.backend.size_when_committed(), cost_bytes)
        {
            return true;
        }
        match self.membership.member(self.options.member_id) {
            Some(own) => own.is_learner,
            // A new member first applies the entries from before its addition.
            None => self.membership.members().len() > 0,
        }
    }

    /// Turns the answer to an executed request into an error if the backend had no room for it. Also proposes the alarm
    /// that makes all members refuse further requests.
    fn unless_over_quota(&self, has_room: bool, answer: Answer, applied: &mut Applied) -> Outcome {
        if has_room {
            return Ok(answer);
        }
        if !self.alarms.stands(AlarmType::Nospace) {
            applied.effects.push(Effect::RaiseAlarm(AlarmRequest {
                action: AlarmAction::Activate.into(),
                member_id: self.options.member_id,
                alarm: AlarmType::Nospace.into(),
            }));
        }
        Err(RequestError::OverQuota)
    }
}

/// Separates refusals, which all members have in common, from errors of this member's storage.
fn reply_or_stop<T>(result: Result<T, mvcc::Error>) -> Result<Result<T, RequestError>, Fatal> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(mvcc::Error::Request(refused)) => Ok(Err(refused.into())),
        Err(mvcc::Error::Storage(damage)) => Err(damage.into()),
    }
}

/// Passes on the events, updates the leases of the changed keys, and returns the revision.
fn record_changes(lessor: &SharedLessor, changes: Changes, applied: &mut Applied) -> i64 {
    lessor.update_keys(changes.lease_changes().map(|change| (change.key, LeaseId(change.lease))));
    let Changes { revision, batch } = changes;
    applied.events = batch;
    revision
}
