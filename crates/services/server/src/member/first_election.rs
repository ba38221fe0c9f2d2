//! Shortens the wait for the first election after a start.
//!
//! A member that has just started knows no leader, and waits an election timeout for one before it campaigns. If there is no
//! leader, that time is lost. So this module tells raft which members are connected, and raft decides when to campaign
//! ([`raft::Core::hasten_first_campaign`]).
//!
//! Upstream: `adjustTicks` in `server/etcdserver/server.go` (3.6.14). Differs: etcd waits for all members of a cluster of three,
//! and for a random rest of the timeout.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use raft::NodeId;
use raft_driver::Input;

use crate::state::Server;

/// Interval between two reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(50);
/// Time after which the reports end: etcd's read timeout between members.
const REPORT_TIME_MAX: Duration = Duration::from_secs(5);

/// Reports to raft which members are connected, until there is a leader.
pub(crate) async fn report_connections(server: Arc<Server>) {
    let config = &server.config;
    let election_ticks = config.election_ticks();
    let is_alone = server.cluster.get().membership.members().len() == 1;
    if is_alone {
        log_skipped(&server, 1, None, "started as single-node; fast-forwarding election ticks");
    } else if config.initial_election_tick_advance {
        tracing::info!(election_ticks, "starting initial election tick advance");
    } else {
        tracing::info!(election_ticks, "skipping initial election tick advance");
        return;
    }
    let mut is_logged = is_alone;
    for _ in 0..REPORT_TIME_MAX.as_millis() / REPORT_INTERVAL.as_millis() {
        if server.raft.status.leader() != NodeId::NONE {
            return;
        }
        let connected = connected(&server);
        if connected.len() > 1 && !is_logged {
            is_logged = true;
            let text = "initialized peer connections; fast-forwarding election ticks";
            log_skipped(&server, raft::LISTEN_TICKS, Some(connected.len()), text);
        }
        server.pipeline.node.send_all([Input::Connected(connected).into()]);
        tokio::time::sleep(REPORT_INTERVAL).await;
    }
}

/// Writes etcd's log line about the part of the election timeout that is skipped.
fn log_skipped(server: &Server, ticks_left: u32, connected: Option<usize>, text: &str) {
    let (heartbeat, election_ticks) = (server.config.heartbeat, server.config.election_ticks());
    let ticks = election_ticks.saturating_sub(ticks_left);
    tracing::info!(
        local_member_id = %server.local.member_id,
        forward_ticks = ticks,
        forward_duration = gotext::format_duration(heartbeat * ticks),
        election_ticks,
        election_timeout = gotext::format_duration(heartbeat * election_ticks),
        active_remote_members = connected,
        "{text}"
    );
}

fn connected(server: &Server) -> BTreeSet<NodeId> {
    let others = server.other_members().into_iter().map(|member| member.id);
    others.filter(|id| server.peers.active_since(*id).is_some()).map(NodeId).collect()
}
