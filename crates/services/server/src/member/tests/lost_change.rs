//! Tests of a membership change that is lost with its leader.

use std::time::Duration;

use super::one_way_join::{JOINER, LEADER, PEERS, config, join, start_leader};
use crate::Member;
use crate::ops::membership;

#[tokio::test]
async fn lost_membership_change_gives_up_its_turn_in_the_next_term() {
    let _watchdog = testenv::watchdog();
    let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let leader = Box::pin(start_leader(config(LEADER, folders[0].path(), PEERS))).await;
    let learner = Box::pin(join(&leader, config(JOINER, folders[1].path(), PEERS))).await;
    Box::pin(leader.stop()).await;
    // The change is sent to a socket that nobody reads. Without one it would come back unsent.
    let (socket, silent) = (folders[0].path().join(PEERS), folders[0].path().join("silent"));
    let listener = std::os::unix::net::UnixListener::bind(&silent).unwrap();
    std::fs::rename(silent, &socket).unwrap();

    let server = &learner.server;
    let urls = [format!("unix://{}", folders[1].path().join(PEERS).display())];
    let mut lost = Box::pin(membership::update(server, server.local.member_id.0, &urls));
    assert!(tokio::time::timeout(Duration::from_millis(10), &mut lost).await.is_err());
    assert!(server.raft.conf_change_turn.try_lock().is_err());
    drop(listener);
    std::fs::remove_file(socket).unwrap();
    let leader = Box::pin(Member::start(config(LEADER, folders[0].path(), PEERS))).await.unwrap();
    tokio::select! {
        biased;
        // On a busy machine it may not have been sent by then, and succeeds. Its timeout must not be what ends the turn.
        outcome = &mut lost => drop(outcome.unwrap()),
        turn = server.raft.conf_change_turn.lock() => drop(turn),
    }
    drop(lost);
    Box::pin(learner.stop()).await;
    Box::pin(leader.stop()).await;
}
