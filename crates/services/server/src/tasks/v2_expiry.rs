//! Deletes keys of the v2 API whose TTL has run out: the leader proposes a request with the time, and all members delete the same keys.
//!
//! That loop sleeps as long as no v2 key has a TTL. The same task copies users between the v2 and v3 stores ([`UsersOverV3`]).
//!
//! Upstream: `sync` in `server/etcdserver/server.go` (3.5.36).

use std::sync::Arc;
use std::time::Duration;

use proto::etcdserverpb::Request;
use proto::etcdserverpb::internal_raft_request::Request as Op;

use crate::state::v2::now;
use crate::state::v2::users::UsersOverV3;
use crate::state::{Proposal, RaftNode, Server, Storage};

/// Interval between two requests, as in etcd.
const EVERY: Duration = Duration::from_millis(500);

/// Does the background work of the v2 API. Runs as long as the member.
pub(crate) async fn run(server: Arc<Server>) {
    let copy_users = async {
        if let Some(users) = UsersOverV3::new(&server.raft, &server.storage) {
            users.keep_copying().await;
        }
    };
    tokio::join!(expire(&server.raft, &server.storage), copy_users);
}

/// Proposes the time whenever this member leads and v2 keys have a TTL.
async fn expire(raft: &RaftNode, storage: &Storage) {
    let Some(v2) = &storage.v2 else { return };
    let mut changes = v2.changes();
    loop {
        while v2.lock().store.has_expiries() {
            v2.set_clock();
            if raft.status.is_leader() {
                let time = i64::try_from(now().as_nanos()).unwrap_or(i64::MAX);
                let request = Request { method: "SYNC".to_owned(), time, ..Request::default() };
                let proposal = Proposal::of_leader(raft.status.term(), Op::V2(Box::new(request)));
                if let Err(error) = raft.propose(proposal).await {
                    tracing::debug!(error = %error, "failed to propose the time for v2 keys; trying again");
                }
            }
            tokio::time::sleep(EVERY).await;
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}
