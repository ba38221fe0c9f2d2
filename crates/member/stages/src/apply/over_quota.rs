//! Requests that took the database over its quota.
//!
//! Such a request was executed, and its client is told that there is no space. etcd answers it when the NOSPACE alarm
//! stands, so that no client that was refused finds room with its next request. The member proposes the alarm, again and
//! again if there is no leader to take it, for as long as a request may take.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{AlarmRequest, InternalRaftRequest, RequestHeader};
use raft_driver::{Input, Proposal};

use super::{Answer, ApplyStage, Output};
use crate::Environment;

/// Time after which the alarm is proposed again.
const RETRY: Duration = Duration::from_millis(500);

/// An alarm that does not stand yet, and the answers that wait for it.
#[derive(Debug)]
pub(super) struct OverQuota {
    alarm: AlarmRequest,
    answers: Vec<Answer>,
    /// When the alarm was first wanted.
    since: Duration,
    /// When it was last proposed.
    proposed: Duration,
}

impl OverQuota {
    /// When something is to be done about it.
    pub(super) fn deadline(&self, request_timeout: Duration) -> Duration {
        (self.proposed + RETRY).min(self.since + request_timeout)
    }
}

impl<W> ApplyStage<W> {
    /// Proposes the alarm, if it is not proposed yet, and holds the answer back until the alarm stands.
    pub(super) fn raise_alarm(
        &mut self,
        alarm: AlarmRequest,
        answer: Option<Answer>,
        env: &mut impl Environment,
        output: &mut Output<W>,
    ) {
        let over_quota = self.over_quota.get_or_insert_with(|| {
            let now = env.now();
            output.inputs.push(propose(alarm, "", env.next_request_id()));
            OverQuota { alarm, answers: Vec::new(), since: now, proposed: now }
        });
        over_quota.answers.extend(answer);
    }

    /// Releases the answers that were held back, if the alarm is active.
    pub(super) fn release_over_quota(&mut self, output: &mut Output<W>) {
        let stands = self.over_quota.as_ref().is_some_and(|OverQuota { alarm, .. }| {
            let standing = self.machine.alarms().list(alarm.alarm);
            standing.iter().any(|standing| standing.member_id == alarm.member_id)
        });
        if stands {
            output.answers.extend(self.over_quota.take().into_iter().flat_map(|held| held.answers));
        }
    }

    /// Proposes the alarm again if it is not active yet, or gives up after the request timeout.
    pub(super) fn look_after_alarm(&mut self, env: &mut impl Environment, output: &mut Output<W>) {
        let now = env.now();
        let Some(over_quota) = &mut self.over_quota else { return };
        if now >= over_quota.since + self.policy.request_timeout {
            output.answers.append(&mut over_quota.answers);
            self.over_quota = None;
            tracing::warn!(
                "failed to raise the NOSPACE alarm in time: no leader took the proposal"
            );
        } else if now >= over_quota.proposed + RETRY {
            over_quota.proposed = now;
            output.inputs.push(propose(over_quota.alarm, "", env.next_request_id()));
        }
    }
}

pub(super) fn propose(alarm: AlarmRequest, username: &str, request_id: u64) -> Input {
    let request = InternalRaftRequest {
        header: Some(RequestHeader {
            id: request_id,
            username: username.to_owned(),
            auth_revision: 0,
        }),
        request: Some(Op::Alarm(alarm)),
        ..InternalRaftRequest::default()
    };
    let data = Bytes::from(request.encode_to_vec());
    Input::Propose(Proposal { request_id, data, request: Arc::new(request) })
}
