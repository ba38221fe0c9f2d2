//! HTTP requests whose connection stays open, as a proxy keeps it after its client has left.

use std::thread;

use rustix::process::Signal;

use crate::auto_join::site::Site;
use crate::http::send;

fn address(site: &Site, member: usize) -> String {
    site.client_url(member).replace("http://", "")
}

fn wait_for_metric(site: &Site, member: usize, line: &str) {
    site.wait_until(member, line, || site.probe(member, "/metrics").contains(line));
}

/// Freezes m0 while it leads. After three missed heartbeats, a follower keeps new writes for the next leader, and so loses none.
/// The long heartbeat interval gives a busy machine the time to send its writes before that.
fn cluster_with_frozen_leader() -> Site {
    let site =
        Site::running(3, &["--enable-v2", "--heartbeat-interval=600", "--election-timeout=4000"]);
    site.ctl(0, "move-leader --cluster m0").unwrap();
    wait_for_metric(&site, 0, "\netcd_server_is_leader 1");
    site.ctl(1, "put ready v").unwrap();
    site.process(0).signal(Signal::STOP).unwrap();
    site
}

#[test]
fn write_that_a_frozen_leader_has_lost_is_proposed_again_only_within_a_deadline() {
    let site = cluster_with_frozen_leader();
    let follower = address(&site, 1);
    let requests = [
        ("POST /v3/kv/put", "", r#"{"key": "YQ=="}"#),
        ("PUT /v2/keys/a?value=v", "", ""),
        ("POST /v3/kv/put", "Grpc-Timeout: 60S\r\n", r#"{"key": "Yg=="}"#),
    ];
    let statuses = thread::scope(|scope| {
        let follower = &follower;
        requests
            .map(|(request, headers, body)| {
                scope.spawn(move || send(follower, request, headers, body).0)
            })
            .map(|sent| sent.join().unwrap())
    });
    assert_eq!(statuses, [503, 500, 200]);
    assert_eq!(site.ctl(1, "get a c --keys-only").unwrap().trim(), "b");
    assert_eq!(send(&follower, "GET /v2/keys/a", "", "").0, 404);
}

/// The next leader is elected within a few heartbeats, but the client's timeout may be even shorter.
#[test]
fn write_without_a_deadline_is_not_proposed_again_right_after_the_leader_is_killed() {
    let site = cluster_with_frozen_leader();
    let follower = address(&site, 1);
    let write = thread::spawn(move || send(&follower, "POST /v3/kv/put", "", r#"{"key": "YQ=="}"#));
    wait_for_metric(&site, 1, "\netcd_server_proposals_pending 1");
    site.process(0).signal(Signal::KILL).unwrap();
    assert_eq!(write.join().unwrap().0, 503);
    assert_eq!(site.ctl(1, "get a").unwrap(), "");
}

#[test]
fn lock_call_that_has_waited_does_not_create_its_key_again_after_an_unlock() {
    let site = Site::running(1, &[]);
    let member = address(&site, 0);
    assert_eq!(send(&member, "POST /v3/lease/grant", "", r#"{"ID": 7, "TTL": 600}"#).0, 200);
    // The holder, and the key of an earlier call.
    site.ctl(0, "put l/holder v").unwrap();
    site.ctl(0, "put l/7 v --lease=7").unwrap();
    let call = thread::spawn(move || {
        send(&member, "POST /v3/lock/lock", "", r#"{"name": "bA==", "lease": 7}"#)
    });
    wait_for_metric(&site, 0, "\netcd_debugging_mvcc_watcher_total 2");
    site.ctl(0, "del l/ --prefix").unwrap();
    let (_, error) = call.join().unwrap();
    assert!(error.contains("session is expired"), "{error}");
    assert_eq!(site.ctl(0, "get l/ --prefix").unwrap(), "");
}
