//! Carries out what [`automation::space`] decides while this member is short of disk space, or knows an alarm for disk space.
//!
//! The apply stage measures the space. Each change that it reports begins a round, in which the task asks the other voters. So of two
//! voters that run short, the later one finds the shortage of the other at once.

use std::sync::Arc;
use std::time::{Duration, Instant};

use automation::PeerStatus;
use automation::fitness::Candidate;
use automation::space::{Facts, Handover};
use proto::etcdserverpb::{AlarmMember, AlarmType};
use raft::NodeId;
use stages::apply::Request;
use stages::space::SpaceStatus;
use tokio::task::JoinSet;

use crate::driver::watching::Watching;
use crate::ops::{alarms, peer_status};
use crate::state::Server;

/// Time for which a member with a full volume has no raft connections, before it reconnects briefly.
const DISCONNECTED_TIME: Duration = Duration::from_secs(15);

/// Length of that connection. It is too short to count as healthy for a membership change, which takes five seconds.
const RECONNECTED_TIME: Duration = Duration::from_secs(2);

/// Time between two looks for a damaged database during a shortage. A repair may end meanwhile.
const FREE_INTERVAL: Duration = Duration::from_secs(5);

/// Runs as long as the member.
pub(crate) async fn run(server: Arc<Server>, watching: Arc<Watching>) {
    tokio::join!(
        react(Arc::clone(&server), &watching),
        disconnect_while_withdrawn(&server),
        free_space(&server)
    );
}

/// Deletes the damaged database of an earlier repair when a shortage affects the service.
async fn free_space(server: &Server) {
    let mut changes = server.health.space.subscribe();
    let is_needed =
        |own: &SpaceStatus| own.needs_alarm() || own.write_waits() || own.download_waits;
    while changes.wait_for(is_needed).await.is_ok() {
        let volumes = server.storage.volumes.clone();
        // The deletion logs its result. The task itself fails only when the runtime shuts down.
        let _ = tokio::task::spawn_blocking(move || volumes.delete_damaged_file()).await;
        tokio::time::sleep(FREE_INTERVAL).await;
    }
}

async fn react(server: Arc<Server>, watching: &Watching) {
    let mut changes = server.health.space.subscribe();
    let (mut handover, epoch, election) =
        (Handover::default(), Instant::now(), server.config.election);
    // Clearing waits for a quorum, which must not delay the next round.
    let mut clearing = JoinSet::new();
    // So does the read that shows that the member has caught up.
    let mut catching_up = JoinSet::new();
    loop {
        let own = changes.borrow_and_update().clone();
        if !own.is_short && own.alarms.is_empty() && !server.health.refuses_clients.is_set() {
            // Fails only if the sender is dropped, but `server` owns it.
            let _ = changes.changed().await;
            continue;
        }
        let facts = collect_facts(&server).await;
        let is_withdrawn = facts.must_refuse_clients();
        server.health.withdrawn.set(is_withdrawn);
        if is_withdrawn {
            catching_up = JoinSet::new();
            if !server.health.refuses_clients.is_set() {
                // The connections need a moment to write these messages.
                watching.prepare_closing().await;
                tokio::time::sleep(server.config.heartbeat).await;
            }
            refuse_clients(&server, true);
        } else if server.health.refuses_clients.is_set() && catching_up.is_empty() {
            let server = Arc::clone(&server);
            catching_up.spawn(async move { server.raft.linearizable().await.is_ok() });
        }
        clearing.try_join_next();
        if facts.must_raise_alarm() {
            tracing::warn!(
                "no majority of the voters has enough disk space; raising the NOSPACE alarm. It ends by itself when space returns"
            );
            server.pipeline.node.send_all([Request::RaiseSpaceAlarm.into()]);
        } else if let Some(to) = handover.decide(&facts, election, epoch.elapsed()) {
            tracing::warn!(member_id = %NodeId(to), "transferring leadership, because the volume is nearly full");
            server.pipeline.node.send_all([raft_driver::Input::TransferLeader(NodeId(to)).into()]);
        } else if facts.must_clear_alarms() && clearing.is_empty() {
            clearing.spawn(clear_alarms(Arc::clone(&server), own.alarms));
        }
        tokio::select! {
            _ = tokio::time::timeout(election / 2, changes.changed()) => {}
            Some(Ok(true)) = catching_up.join_next() => refuse_clients(&server, false),
        }
    }
}

/// Asks the other voters. A silent one does not delay an alarm that the others justify.
async fn collect_facts(server: &Arc<Server>) -> Facts {
    let (known, commit) = (server.cluster.get(), server.raft.status.commit().0);
    let (mut facts, mut requests) = (Facts::default(), JoinSet::new());
    for member in known.membership.members().filter(|member| !member.is_learner) {
        if member.id == server.local.member_id.0 {
            facts.is_voter = true;
            continue;
        }
        let (at, server, member) = (facts.voters.len(), Arc::clone(server), member.clone());
        facts.voters.push(Candidate {
            id: member.id,
            has_started: !member.name.is_empty(),
            is_connected: false,
            lag: u64::MAX,
            has_corrupt_alarm: known.has_alarm(member.id, AlarmType::Corrupt),
            status: PeerStatus::Unreachable,
        });
        requests.spawn(async move { (at, peer_status::fetch_one(&server, &member).await) });
    }
    loop {
        facts.own = server.status();
        facts.write_waits = server.health.space.borrow().write_waits();
        facts.has_alarm = server.cluster.get().alarms.stands(AlarmType::Nospace);
        if facts.must_raise_alarm() {
            return facts;
        }
        let Some(Ok((at, status))) = requests.join_next().await else { break };
        facts.voters[at].status = status;
    }
    facts.is_leader = server.raft.status.is_leader() && !facts.own.is_stopping;
    if facts.is_leader && facts.own.is_short_of_space {
        for follower in server.raft.followers().await.unwrap_or_default() {
            if let Some(voter) = facts.voters.iter_mut().find(|voter| voter.id == follower.id.0) {
                voter.is_connected = facts.own.connected_members.contains(&voter.id);
                voter.lag = commit.saturating_sub(follower.match_index.0);
            }
        }
    }
    facts
}

/// Clears the alarms of these members, unless one has got another cause meanwhile.
async fn clear_alarms(server: Arc<Server>, members: Vec<u64>) {
    for member_id in members {
        // This member may not have applied the entry that cleared the alarm, or raised it again.
        if server.raft.linearizable().await.is_err()
            || !server.health.space.borrow().alarms.contains(&member_id)
        {
            continue;
        }
        let alarm = AlarmMember { member_id, alarm: AlarmType::Nospace.into() };
        let member_id = NodeId(member_id);
        match alarms::clear(&server.raft, alarm).await {
            Ok(()) => {
                tracing::info!(%member_id, "cleared the NOSPACE alarm: a majority of the voters has enough disk space again");
            }
            Err(error) => {
                tracing::warn!(%member_id, %error, "failed to clear the NOSPACE alarm; retrying");
            }
        }
    }
}

/// Closes the raft connections while the member is withdrawn. It reconnects briefly from time to time, because only the cluster can bring
/// a snapshot that fits now, a compaction that lets its commit fit, or the news of its removal. A snapshot that has begun goes on afterwards.
async fn disconnect_while_withdrawn(server: &Server) {
    let set_disconnected = |is_disconnected| {
        if let Some(transport) = server.peers.transport() {
            transport.set_disconnected(is_disconnected);
        }
    };
    loop {
        server.health.withdrawn.wait_for(true).await;
        let alternate = async {
            // From the stall on, raft asks for pre-votes, so the member does not return with a higher term.
            // The wait fails only if the sender is dropped, but `server` owns it.
            let _ = server.health.stall.subscribe().wait_for(Option::is_some).await;
            loop {
                set_disconnected(true);
                tokio::time::sleep(DISCONNECTED_TIME).await;
                set_disconnected(false);
                tokio::time::sleep(RECONNECTED_TIME).await;
            }
        };
        tokio::select! {
            () = server.health.withdrawn.wait_for(false) => set_disconnected(false),
            () = alternate => {}
        }
    }
}

fn refuse_clients(server: &Server, refuses: bool) {
    if !server.health.refuses_clients.set(refuses) {
        return;
    }
    if refuses {
        tracing::warn!("the volume is full; closing the client ports");
    } else {
        tracing::info!("serving clients again");
    }
}

#[cfg(test)]
mod tests {
    use machine::RequestError;
    use proto::etcdserverpb::PutRequest;
    use proto::etcdserverpb::internal_raft_request::Request as Op;

    use super::*;
    use crate::member::faulty::FaultyDisk;
    use crate::member::unconnected;
    use crate::state::Refusal;

    async fn wait_for_alarms(server: &Server, count: usize) {
        let mut changes = server.cluster.changes();
        let nospace = AlarmType::Nospace.into();
        changes.wait_for(|known| known.alarms.list(nospace).len() == count).await.unwrap();
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn alarm_for_disk_space_ends_by_itself_after_a_restart_and_other_alarms_stay() {
        let _watchdog = testenv::watchdog();
        let (dir, disk) = (tempfile::tempdir().unwrap(), FaultyDisk::new());
        // Less than the reserve, but enough for the growth.
        disk.set_free_bytes(Some(3_500_000));
        let (member, _) = unconnected::start_on_disk(unconnected::config(dir.path()), &disk).await;
        let server = unconnected::server(&member);
        let large =
            PutRequest { key: "k".into(), value: vec![1; 400_000].into(), ..PutRequest::default() };
        server.raft.propose(Op::Put(large).into()).await.unwrap();
        wait_for_alarms(server, 1).await;
        let put = || Op::Put(PutRequest { key: "k".into(), ..PutRequest::default() }).into();
        let refusal = server.raft.propose(put()).await.unwrap_err();
        assert_eq!(refusal, Refusal::Request(RequestError::NoSpace));
        alarms::raise(&server.raft, 7, AlarmType::Nospace).await.unwrap();
        member.stop().await;

        let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
        let server = unconnected::server(&member);
        wait_for_alarms(server, 1).await;
        assert_eq!(server.cluster.get().alarms.list(AlarmType::Nospace.into())[0].member_id, 7);
        assert!(server.health.space.borrow().alarms.is_empty());
        member.stop().await;
    }
}
