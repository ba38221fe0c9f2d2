use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::http::StatusCode;
use machine::{Member, Membership};
use raft::{LogIndex, NodeId, Role};

use super::*;
use crate::config::Config;
use crate::member::unconnected;

/// A membership with these voters and learners. Those in `started` have published their names.
fn membership(voters: &[u64], started: &[u64], learners: &[u64]) -> Membership {
    let member = |id: u64, is_learner| Member {
        id,
        name: if started.contains(&id) { format!("m{id}") } else { String::new() },
        peer_urls: vec![format!("http://m{id}:2380")],
        is_learner,
        ..Member::default()
    };
    let voters = voters.iter().map(|&id| member(id, false));
    Membership::of(voters.chain(learners.iter().map(|&id| member(id, true))))
}

fn check(
    membership: &Membership,
    healthy: &[u64],
    ask: impl Fn(&ReconfigView<'_>) -> Result<(), MembershipError>,
) -> Result<(), MembershipError> {
    let healthy: BTreeSet<u64> = healthy.iter().copied().collect();
    ask(&ReconfigView { membership, own: 1, connected: &healthy, healthy: &healthy })
}

#[test]
fn member_that_has_just_reconnected_can_be_removed_but_stands_in_for_no_other() {
    let membership = &membership(&[1, 2, 3], &[1, 2, 3], &[]);
    let view = ReconfigView { membership, own: 1, connected: &[2, 3].into(), healthy: &[2].into() };
    assert_eq!(view.check_remove(3), Ok(()));
    assert_eq!(view.check_remove(2), Err(MembershipError::Unhealthy));
}

#[test]
fn member_add_is_allowed_for_a_single_member() {
    let alone = membership(&[1], &[1], &[]);
    assert_eq!(check(&alone, &[], |view| view.check_add(false)), Ok(()));
    assert_eq!(check(&alone, &[], |view| view.check_add(true)), Ok(()));
}

#[test]
fn member_add_is_refused_until_the_second_member_has_started() {
    let two = membership(&[1, 2], &[1], &[]);
    let refused = Err(MembershipError::NotEnoughStarted);
    assert_eq!(check(&two, &[2], |view| view.check_add(false)), refused);
    // A learner does not count towards the quorum, but the voters must be healthy all the same.
    assert_eq!(check(&two, &[2], |view| view.check_add(true)), Ok(()));
    assert_eq!(check(&two, &[], |view| view.check_add(true)), Err(MembershipError::Unhealthy));
}

#[test]
fn member_add_needs_a_healthy_quorum_of_the_larger_cluster() {
    let three = membership(&[1, 2, 3], &[1, 2, 3], &[]);
    assert_eq!(check(&three, &[2, 3], |view| view.check_add(false)), Ok(()));
    assert_eq!(check(&three, &[2], |view| view.check_add(false)), Err(MembershipError::Unhealthy));
}

#[test]
fn member_remove_is_refused_for_the_last_and_for_a_needed_member() {
    let alone = membership(&[1], &[1], &[]);
    let refused = Err(MembershipError::NotEnoughStarted);
    assert_eq!(check(&alone, &[], |view| view.check_remove(1)), refused);
    let three = membership(&[1, 2, 3], &[1, 2, 3], &[4]);
    assert_eq!(check(&three, &[2, 3], |view| view.check_remove(3)), Ok(()));
    // A member that is down may be removed. While one is down, a healthy member may not.
    assert_eq!(check(&three, &[2], |view| view.check_remove(3)), Ok(()));
    assert_eq!(check(&three, &[2], |view| view.check_remove(2)), Err(MembershipError::Unhealthy));
    assert_eq!(check(&three, &[], |view| view.check_remove(4)), Ok(()), "a learner");
}

#[test]
fn member_promote_needs_90_percent_of_the_leaders_log() {
    let follower = |id, index, is_learner| raft_driver::Follower {
        id: NodeId(id),
        match_index: LogIndex(index),
        is_learner,
    };
    let with = |index| [follower(1, 1000, false), follower(4, index, true)];
    assert_eq!(check_caught_up(&with(900), 4, 1), Ok(()));
    assert_eq!(check_caught_up(&with(899), 4, 1), Err(MembershipError::LearnerNotReady));
    assert_eq!(check_caught_up(&with(900), 5, 1), Err(MembershipError::NotFound));
    assert_eq!(
        check_caught_up(&with(0), 4, 1),
        Err(MembershipError::LearnerNotReady),
        "it never started"
    );
    assert_eq!(check_caught_up(&[], 4, 1), Err(MembershipError::NotLeader));
}

#[test]
fn member_add_is_allowed_with_a_member_down_if_the_quorum_stays() {
    let four = membership(&[1, 2, 3, 4], &[1, 2, 3, 4], &[]);
    assert_eq!(check(&four, &[2, 3], |view| view.check_add(false)), Ok(()));
    assert_eq!(check(&four, &[2], |view| view.check_add(false)), Err(MembershipError::Unhealthy));
}

#[test]
fn member_promote_counts_the_learner_as_a_started_voter() {
    let refused = Err(MembershipError::NotEnoughStarted);
    for (voters, expected) in [(&[1][..], Ok(())), (&[1, 2], Ok(())), (&[1, 2, 3], refused)] {
        let cluster = membership(voters, &[1, 9], &[9]);
        assert_eq!(check(&cluster, &[], |view| view.check_promote()), expected, "{voters:?}");
    }
}

#[tokio::test]
async fn member_promote_waits_until_the_leader_has_applied_the_new_learner() {
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(unconnected::config(dir.path())).await;
    let server = unconnected::server(&member);
    // After this the node loop has no new status to report.
    server.raft.followers().await.unwrap();
    let (leader, commit) = (server.local.member_id, server.raft.status.commit().next());
    let status = raft_driver::Status { role: Role::Leader, leader, commit, ..Default::default() };
    server.raft.status.update(&status);
    let add = async {
        let peer_urls = vec![format!("unix://{}", dir.path().join("learner").display())];
        let member = Member { id: 5, peer_urls, is_learner: true, ..Member::default() };
        let context = ConfChangeContext { member, is_promote: false }.encode();
        let kind = ConfChangeKind::AddLearnerNode;
        server.raft.propose_conf_change(kind, 5, context).await.unwrap();
    };
    let (promoted, ()) = tokio::join!(biased; promote_as_leader(server, 5), add);
    assert_eq!(promoted, Err(MembershipError::LearnerNotReady));
    member.stop().await;
}

#[tokio::test]
async fn member_promote_is_forwarded_again_after_a_change_of_leader() {
    // The other member has lost its leadership at the first request, and leads again at the second.
    let is_first = Arc::new(AtomicBool::new(true));
    let refuse = hyper::service::service_fn(move |request: http::Request<_>| {
        let is_promotion = request.uri().path() == "/members/promote/5";
        let is_deposed = is_promotion && is_first.swap(false, Ordering::SeqCst);
        let error =
            if is_deposed { MembershipError::NotLeader } else { MembershipError::LearnerNotReady };
        let response = http::Response::builder().status(StatusCode::PRECONDITION_FAILED);
        std::future::ready(response.body(format!("{error}\n")))
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = Url::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let socket = hyper_util::rt::TokioIo::new(socket);
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(socket, refuse.clone()),
            );
        }
    });

    let dir = tempfile::tempdir().unwrap();
    // So long that the member holds no elections.
    let mut config =
        Config { election: Duration::from_secs(3600), ..unconnected::config(dir.path()) };
    config.initial_cluster.push(("other".to_owned(), vec![url]));
    let (member, _) = unconnected::start_without_leader(config);
    let server = unconnected::server(&member);
    server.raft.status.wait_applied(LogIndex(2)).await;
    let ids: Vec<u64> = server.cluster.get().membership.members().map(|m| m.id).collect();
    let to = server.local.member_id;
    let from = NodeId(ids.into_iter().find(|id| *id != to.0).unwrap());
    let body = raft::Body::Heartbeat {
        commit: LogIndex::ZERO,
        context: bytes::Bytes::new(),
        fences: false,
        leader_commit: LogIndex::ZERO,
    };
    let heartbeat = raft::Message { to, from, term: raft::Term(9), body };
    server.pipeline.node.send_all([raft_driver::Input::Received(heartbeat).into()]);

    assert_eq!(promote(server, 5, None).await, Err(MembershipError::LearnerNotReady));
    member.stop().await;
}

/// Returns a configuration whose timeouts never expire in a test, and whose member holds no elections.
fn patient_config(dir: &tempfile::TempDir) -> Config {
    Config { election: Duration::from_secs(3600), ..unconnected::config(dir.path()) }
}

/// Returns the URL of a socket that has no listener.
fn socket_url(dir: &tempfile::TempDir, name: &str) -> Vec<String> {
    vec![format!("unix://{}", dir.path().join(name).display())]
}

#[tokio::test]
async fn simultaneous_membership_changes_all_get_their_results() {
    let _watchdog = testenv::watchdog();
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(patient_config(&dir)).await;
    let server = unconnected::server(&member);
    let add = |name| add(server, PeerUrls(socket_url(&dir, name)), true);
    let (first, second) = tokio::join!(biased; add("a"), add("b"));
    let id = first.unwrap().0.unwrap().id;
    assert_eq!(second, Err(Refusal::Request(RequestError::TooManyLearners).into()));

    let moved = socket_url(&dir, "moved");
    let (updated, removed, again, added) = tokio::join!(
        biased;
        update(server, id, &moved),
        remove(server, id),
        update(server, id, &moved),
        add("c"),
    );
    assert_eq!((updated.unwrap().len(), removed.unwrap().len()), (2, 1));
    assert_eq!(again, Err(MembershipError::NotFound));
    assert_eq!(added.unwrap().1.len(), 2);
    member.stop().await;
}

#[tokio::test]
async fn simultaneous_membership_changes_are_checked_one_after_the_other() {
    let _watchdog = testenv::watchdog();
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(patient_config(&dir)).await;
    let server = unconnected::server(&member);
    let add = |name| add(server, PeerUrls(socket_url(&dir, name)), false);
    let (first, second) = tokio::join!(biased; add("a"), add("b"));
    assert_eq!(first.unwrap().1.len(), 2);
    assert_eq!(second, Err(MembershipError::NotEnoughStarted));
    // A shutdown would wait to transfer leadership to the new voter.
    member.abort().await;
}

#[tokio::test]
async fn membership_change_is_never_proposed_while_an_earlier_one_is_in_progress() {
    let _watchdog = testenv::watchdog();
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start(patient_config(&dir)).await;
    let server = unconnected::server(&member);
    let earlier = server.raft.conf_change_turn.lock().await;
    let expire = async {
        tokio::time::pause();
        tokio::time::advance(server.config.request_timeout()).await;
        tokio::time::resume();
    };
    let (added, ()) =
        tokio::join!(biased; add(server, PeerUrls(socket_url(&dir, "a")), true), expire);
    assert!(matches!(added, Err(MembershipError::Refused(Refusal::Timeout(_)))), "{added:?}");
    assert_eq!(list(server).len(), 1);
    drop(earlier);
    member.stop().await;
}

fn other_member(server: &Server) -> NodeId {
    NodeId(list(server).iter().find(|member| member.id != server.local.member_id.0).unwrap().id)
}

/// Makes the member a follower of `leader`, which never responds.
async fn follow(server: &Server, leader: NodeId) {
    let to = server.local.member_id;
    let body = raft::Body::Heartbeat {
        commit: LogIndex::ZERO,
        context: bytes::Bytes::new(),
        fences: false,
        leader_commit: LogIndex::ZERO,
    };
    let heartbeat = raft::Message { to, from: leader, term: raft::Term(9), body };
    server.pipeline.node.send_all([raft_driver::Input::Received(heartbeat).into()]);
    let status = &server.raft.status;
    status.leadership().wait_for(|_| status.leader() == leader).await.unwrap();
}

#[tokio::test]
async fn membership_change_times_out_without_a_leader_or_if_the_leader_discards_it() {
    let _watchdog = testenv::watchdog();
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start_without_leader(patient_config(&dir));
    let server = unconnected::server(&member);
    server.raft.status.wait_applied(LogIndex(2)).await;
    let from = other_member(server);
    let moved = socket_url(&dir, "moved");
    let expect_timeout = async || {
        let expire = async {
            tokio::time::pause();
            tokio::time::advance(REQUEST_TIMEOUTS * server.config.request_timeout()).await;
            tokio::time::resume();
        };
        let (updated, ()) = tokio::join!(biased; update(server, from.0, &moved), expire);
        let is_timeout = matches!(updated, Err(MembershipError::Refused(Refusal::Timeout(_))));
        assert!(is_timeout, "{updated:?}");
    };
    expect_timeout().await;

    follow(server, from).await;
    expect_timeout().await;
    member.stop().await;
}

#[tokio::test]
async fn cancelled_membership_change_keeps_its_turn_for_a_request_timeout() {
    let _watchdog = testenv::watchdog();
    let dir = tempfile::tempdir().unwrap();
    let (member, _) = unconnected::start_without_leader(patient_config(&dir));
    let server = unconnected::server(&member);
    server.raft.status.wait_applied(LogIndex(2)).await;
    let from = other_member(server);
    follow(server, from).await;
    // A change that finds no connection is not in progress.
    let _silent =
        std::os::unix::net::UnixListener::bind(server.config.data_dir.join("other-member"))
            .unwrap();

    let moved = socket_url(&dir, "moved");
    let brief = Duration::from_millis(10);
    assert!(timeout(brief, update(server, from.0, &moved)).await.is_err());
    assert!(timeout(brief, server.raft.conf_change_turn.lock()).await.is_err());
    tokio::time::pause();
    tokio::time::advance(server.config.request_timeout()).await;
    tokio::time::resume();
    drop(server.raft.conf_change_turn.lock().await);
    member.stop().await;
}

#[test]
fn peer_urls_keep_their_order() {
    let texts = ["http://b:1", "http://a:1"].map(str::to_owned);
    assert_eq!(PeerUrls::parse(&texts).unwrap().0, texts);
    assert_eq!(PeerUrls::parse(&[]).unwrap_err(), MembershipError::InvalidUrls);
}

#[tokio::test]
async fn last_voter_is_not_removed_without_the_strict_check_or_by_an_entry_in_the_log() {
    let _watchdog = testenv::watchdog();
    let dir = tempfile::tempdir().unwrap();
    let config = Config { strict_reconfig_check: false, ..patient_config(&dir) };
    let (member, _) = unconnected::start(config.clone()).await;
    let server = unconnected::server(&member);
    let own = server.local.member_id.0;
    add(server, PeerUrls(socket_url(&dir, "learner")), true).await.unwrap();
    server.raft.linearizable().await.unwrap();
    let commit = server.raft.status.commit();
    assert_eq!(remove(server, own).await, Err(MembershipError::NotEnoughStarted));
    assert_eq!(server.raft.status.commit(), commit, "it was proposed");

    // As etcd and earlier releases have proposed it.
    let removal = || server.raft.propose_conf_change(ConfChangeKind::RemoveNode, own, Vec::new());
    let mut refusal = Refusal::Dropped;
    while refusal == Refusal::Dropped {
        refusal = removal().await.unwrap_err();
    }
    assert_eq!(refusal, RequestError::LastVoter.into());
    member.abort().await;
    let (member, _) = unconnected::start(config).await;
    assert_eq!(list(unconnected::server(&member)).len(), 2);
    member.abort().await;
}
