//! Applies requests that change the cluster: conf changes, published members, cluster version, downgrade.
//!
//! etcd 3.6 has request types for the last three. 3.5 applies them too, but proposes v2 requests for the first two of
//! them. Both forms have the same effect.

use backend::schema::meta;
use proto::etcdserverpb::Request as V2Request;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::raftpb;

use super::Entry;
use crate::committed::{DecodedRequest, decode_request};
use crate::membership::changes::{Change, ConfChangeRules};
use crate::membership::recorded::RecordedMembership;
use crate::membership::{conf_state, document};
use crate::v2::MemberRequest;
use crate::{
    Answer, Applied, Downgrade, Effect, Fatal, Machine, Outcome, PeerChange, RequestError,
    Response, Version, put_storage_version, storage_version,
};

impl Machine {
    /// Applies a request that changes the cluster. Returns `None` for other requests.
    pub(super) fn apply_to_cluster(
        &mut self,
        entry: Entry,
        op: &Op,
        applied: &mut Applied,
    ) -> Result<Option<Outcome>, Fatal> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the caller lists all other requests")]
        let outcome = match op {
            Op::ClusterVersionSet(request) => {
                let version = parse_version(entry, &request.ver)?;
                self.set_cluster_version(entry, version, applied)?
            }
            Op::ClusterMemberAttrSet(request) => {
                let attributes = request.member_attributes.clone().unwrap_or_default();
                self.publish_member(
                    entry,
                    request.member_id,
                    attributes.name,
                    attributes.client_urls,
                )?
            }
            Op::DowngradeInfoSet(request) => {
                let target_version =
                    if request.enabled { request.ver.clone() } else { String::new() };
                let downgrade = Downgrade { enabled: request.enabled, target_version };
                if entry.is_new {
                    self.membership.set_downgrade(downgrade, Some(&mut self.writer));
                }
                Ok(self.answer(Response::Done))
            }
            Op::V2(request) => {
                let request_id = applied.request_id;
                self.apply_v2(entry, request, applied)?;
                if request.id == 0 {
                    // Our v2 requests have their id in the `InternalRaftRequest` around them; see [`crate::v2`].
                    applied.request_id = request_id;
                }
                // No name, as for a bare v2 request.
                applied.op = None;
                return Ok(applied.outcome.take());
            }
            _ => return Ok(None),
        };
        Ok(Some(outcome))
    }

    /// Applies a v2 request: of a client, or one of the two that 3.5 proposes for itself. From 3.6 on, one of a client stops the member.
    pub(super) fn apply_v2(
        &mut self,
        entry: Entry,
        request: &V2Request,
        applied: &mut Applied,
    ) -> Result<(), Fatal> {
        let wrong = |what: &str| Fatal::Entry {
            index: entry.index,
            what: format!("v2 request {} {}: {what}", request.method, request.path),
        };
        applied.request_id = request.id;
        let outcome = match MemberRequest::of(request) {
            None => {
                let Some(v2) = &self.v2 else {
                    let (method, path) = (request.method.clone(), request.path.clone());
                    return Err(Fatal::V2Request { index: entry.index, method, path });
                };
                let outcome = v2.apply(request, entry.now);
                applied.effects.push(Effect::V2Changed);
                Ok(Answer { revision: 0, response: Response::V2(outcome) })
            }
            Some(MemberRequest::ClusterVersion) => {
                let version = parse_version(entry, &request.val)?;
                self.set_cluster_version(entry, version, applied)?
            }
            Some(MemberRequest::Publication(id)) => {
                let attributes: document::Attributes = serde_json::from_str(&request.val)
                    .map_err(|error| wrong(&error.to_string()))?;
                self.publish_member(entry, id, attributes.name, attributes.client_urls)?
            }
        };
        applied.outcome = entry.is_new.then_some(outcome);
        Ok(())
    }

    fn set_cluster_version(
        &mut self,
        entry: Entry,
        new: Version,
        applied: &mut Applied,
    ) -> Result<Outcome, Fatal> {
        let own = self.options.version;
        // Check new entries only. If the effects are in the database, the version was acceptable then, and a later entry
        // may have lowered it again.
        let is_target = downgrade_target(self.membership.downgrade()) == Some(own.of_cluster());
        if entry.is_new && new > own.of_cluster() && !is_target {
            return Err(Fatal::ClusterVersion { index: entry.index, cluster: new, own });
        }
        if entry.index > self.membership_index {
            let old = self.membership.version();
            self.membership.set_version(new, entry.is_new.then_some(&mut self.writer));
            if let Some(v2) = &self.v2 {
                v2.set_version(new);
            }
            if old != Some(new) {
                applied.effects.push(Effect::ClusterVersion { old, new });
            }
            if entry.is_new && old.is_some_and(|old| new < old) {
                applied.effects.push(Effect::Snapshot);
            }
        }
        Ok(Ok(self.answer(Response::Done)))
    }

    fn publish_member(
        &mut self,
        entry: Entry,
        id: u64,
        name: String,
        client_urls: Vec<String>,
    ) -> Result<Outcome, Fatal> {
        if entry.index > self.membership_index {
            if self.membership.member(id).is_none()
                && let Some(learner) = self.refused_learners.get_mut(id)
            {
                (learner.name, learner.client_urls) = (name, client_urls);
                return Ok(Err(RequestError::UnknownPublisher));
            }
            let rows = entry.is_new.then_some(&mut self.writer);
            if !self.membership.publish(id, name, client_urls, rows) {
                return Ok(Err(RequestError::UnknownPublisher));
            }
            if let Some(v2) = &self.v2 {
                v2.publish_member(&self.membership, id);
            }
            if entry.is_new && id == self.options.member_id {
                self.membership.repair_rows(&mut self.writer)?;
            }
        }
        Ok(Ok(self.answer(Response::Done)))
    }

    /// Validates and applies a conf change. Raft is told in any case: a refused change is passed on without effect.
    ///
    /// A change whose effects are in the database gets the same result as when it was new ([`RecordedMembership`]).
    pub(super) fn apply_conf_change(
        &mut self,
        entry: Entry,
        change: &raftpb::ConfChange,
        applied: &mut Applied,
    ) -> Result<(), Fatal> {
        applied.request_id = change.id;
        let decoded =
            Change::decode(change).map_err(|what| Fatal::Entry { index: entry.index, what })?;
        let without_effect =
            || Effect::ConfChange(raftpb::ConfChange { node_id: 0, ..change.clone() });
        if entry.index <= self.membership_index {
            // Members and configuration were read from rows of a later index, and raft started from that configuration.
            applied.effects.push(without_effect());
            return Ok(());
        }
        let recorded =
            if entry.is_new { None } else { Some(RecordedMembership::load(&self.writer.view())?) };
        let learners = self.conf_state.learners.clone();
        let rules = match &recorded {
            Some(rows) => ConfChangeRules::Recorded { rows, learners: &learners },
            None => ConfChangeRules::New { learners_max: self.learners_max() },
        };
        let decoded = match &recorded {
            Some(rows) => rows.effective_change(decoded, &self.membership, &learners),
            None => self.refused_learners.effective_change(decoded, &self.membership),
        };
        // etcd panics at the removal of the last voter, and at each later start. So no member has applied one, and all may refuse it.
        let accepted = self.membership.validate(&decoded, &rules).and_then(|()| {
            conf_state::apply(&mut self.conf_state, change)
                .map_err(|conf_state::NoVoters| RequestError::LastVoter)
        });
        if let Err(refused) = accepted {
            self.refused_learners.record(decoded, &refused);
            applied.effects.push(without_effect());
            applied.outcome = entry.is_new.then_some(Err(refused));
            return Ok(());
        }
        applied.effects.push(Effect::ConfChange(change.clone()));
        if let Change::Promote(id) = decoded
            && !entry.is_new
        {
            let mended = self.membership.clear_learner_flags(&mut self.writer, &[id])?;
            let is_row_corrected = !mended.is_empty();
            applied.effects.push(Effect::RepeatedPromotion { id, is_row_corrected });
        }
        let rows = entry.is_new.then_some(&mut self.writer);
        let peer_change = self.membership.change(decoded, &rules, rows);
        if let Some(v2) = &self.v2 {
            v2.change_member(&peer_change, &self.membership);
        }
        self.report_peer_change(peer_change, applied);
        if entry.is_new {
            meta::put_conf_state(&mut self.writer, &self.conf_state.clone().into());
            match self.membership.repair_rows(&mut self.writer) {
                // The change cannot be applied a second time, and raft must get it. The backend has recorded the damage.
                Err(error) if error.is_damage() => {}
                repaired => repaired?,
            }
            let members = Response::Members(self.membership.to_messages());
            applied.outcome = Some(Ok(Answer { revision: 0, response: members }));
        }
        Ok(())
    }

    /// Returns the maximum number of learners under the rules of the cluster version.
    fn learners_max(&self) -> usize {
        if self.rules().has_learners_max() { self.options.learners_max } else { 1 }
    }

    /// Changes the storage version in the database to the cluster version, if they differ. 3.5 has no such row.
    ///
    /// The version may be raised at any time. Lowering it allows an older etcd to open this directory, so that must wait
    /// until the log after the last snapshot on disk contains nothing of the newer version (`may_lower`). No log entry
    /// triggers this, and members may do it at different times.
    ///
    /// Upstream: `UpdateStorageVersionIfNeeded` in `version/monitor.go`, `schema/migration.go` (3.6.14).
    ///
    /// # Errors
    /// If the row cannot be read.
    pub fn migrate_storage(&mut self, may_lower: bool) -> Result<StorageMigration, Fatal> {
        let Some(cluster) = self.membership.version() else { return Ok(StorageMigration::Settled) };
        // A cluster version below 3.5 means that the leader does not know the versions of all members yet.
        if !self.options.version.has_storage_version() || cluster.is_older_than_emulated() {
            return Ok(StorageMigration::Settled);
        }
        let term = self.writer.consistent().term;
        let Some(found) = storage_version(&self.writer.view(), term)? else {
            return Ok(StorageMigration::Waiting);
        };
        if found == cluster {
            return Ok(StorageMigration::Settled);
        }
        if found > cluster && !may_lower {
            return Ok(StorageMigration::Waiting);
        }
        put_storage_version(&mut self.writer, cluster);
        self.writer.publish();
        Ok(StorageMigration::Done(cluster))
    }

    fn report_peer_change(&self, change: PeerChange, applied: &mut Applied) {
        let own = self.options.member_id;
        match change {
            PeerChange::Remove { id } if id == own => applied.effects.push(Effect::SelfRemoved),
            PeerChange::Add { id, .. } | PeerChange::Update { id, .. } if id == own => {}
            change @ (PeerChange::Add { .. }
            | PeerChange::Update { .. }
            | PeerChange::Remove { .. }) => {
                applied.effects.push(Effect::Peer(change));
            }
        }
    }
}

/// Result of [`Machine::migrate_storage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageMigration {
    /// The storage version needs no change.
    Settled,
    /// The storage version has to change, but cannot yet.
    Waiting,
    /// The storage version was set to this one. It is durable after the next commit.
    Done(Version),
}

/// Returns the cluster version that an entry with this data sets, in either form.
#[must_use]
pub fn version_set_by(data: &bytes::Bytes) -> Option<Version> {
    let of_v2 = |request: &V2Request| {
        let sets_version =
            matches!(MemberRequest::of(request), Some(MemberRequest::ClusterVersion));
        Version::parse(&request.val).filter(|_| sets_version)
    };
    match decode_request(0, data.clone()).ok()? {
        DecodedRequest::V2(request) => of_v2(&request),
        DecodedRequest::Request(request) => {
            if let Some(Op::V2(request)) = &request.request {
                return of_v2(request);
            }
            let Some(Op::ClusterVersionSet(request)) = &request.request else { return None };
            Version::parse(&request.ver)
        }
    }
}

/// Returns the target version of an enabled downgrade.
pub(crate) fn downgrade_target(downgrade: &Downgrade) -> Option<Version> {
    downgrade.enabled.then(|| Version::parse(&downgrade.target_version))?
}

fn parse_version(entry: Entry, text: &str) -> Result<Version, Fatal> {
    let what = || format!("cluster version {text:?} is not of the form 3.x.y");
    Version::parse(text).ok_or_else(|| Fatal::Entry { index: entry.index, what: what() })
}
