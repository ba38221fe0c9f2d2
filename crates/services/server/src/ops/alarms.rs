//! Lists, raises and clears alarms. All three go through the raft log.

use machine::Version;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmResponse, AlarmType};

use super::maintenance::MaintenanceError;
use crate::access::Credentials;
use crate::state::{Proposal, RaftNode, Refusal, Server};

/// Executes a client's request. The response lists the alarms that it found, raised or cleared.
pub(crate) async fn execute(
    server: &Server,
    credentials: &Credentials,
    request: AlarmRequest,
) -> Result<AlarmResponse, MaintenanceError> {
    // An unknown action crashes etcd. An unknown alarm type crashes 3.5, and is raised as an alarm by later versions.
    // Here the client gets an error instead of each crash.
    let action =
        AlarmAction::try_from(request.action).map_err(|_| MaintenanceError::UnknownAlarmAction)?;
    let is_known = AlarmType::try_from(request.alarm).is_ok();
    let cluster = server.cluster.get().membership.version();
    if !is_known
        && action == AlarmAction::Activate
        && !(server.local.version.accepts_unknown_alarms()
            && cluster.is_some_and(Version::accepts_unknown_alarms))
    {
        return Err(MaintenanceError::UnknownAlarmType);
    }
    let answer = server.raft.propose(Proposal::of_client(credentials, Op::Alarm(request))).await?;
    let machine::Response::Alarms(alarms) = answer.response else {
        return Err(MaintenanceError::UnexpectedResponse);
    };
    Ok(AlarmResponse { header: Some(server.header(answer.revision)), alarms })
}

/// Raises an alarm for a member, without a client.
pub(crate) async fn raise(raft: &RaftNode, member_id: u64, kind: AlarmType) -> Result<(), Refusal> {
    let request =
        AlarmRequest { action: AlarmAction::Activate.into(), member_id, alarm: kind.into() };
    raft.propose(Op::Alarm(request).into()).await.map(drop)
}

/// Clears the alarm of a member, without a client.
pub(crate) async fn clear(raft: &RaftNode, alarm: AlarmMember) -> Result<(), Refusal> {
    let AlarmMember { member_id, alarm } = alarm;
    let request = AlarmRequest { action: AlarmAction::Deactivate.into(), member_id, alarm };
    raft.propose(Op::Alarm(request).into()).await.map(drop)
}

/// Formats an alarm as Go prints it, with a trailing space before 3.7.
pub(crate) fn format(alarm: &AlarmMember, version: Version) -> String {
    let mut text = String::new();
    if alarm.member_id != 0 {
        text.push_str(&format!("memberID:{} ", alarm.member_id));
    }
    if alarm.alarm != i32::from(AlarmType::None) {
        text.push_str(&format!("alarm:{} ", machine::alarm_name(alarm.alarm)));
    }
    if version.has_protobuf_v2_text() {
        text.truncate(text.trim_end().len());
    }
    text
}
