//! Lock calls that wait at a real member while it stops, or has no leader.

use std::time::Duration;

use client::{Client, Options};

use crate::auto_join::site::Site;

/// Starts three members and a holder of the lock `l`, and queues a call at m1. Dropping the runtime cancels that call.
fn queue_behind_a_holder() -> (Site, tokio::runtime::Runtime) {
    let site = Site::running(3, &["--election-timeout=500"]);
    site.ctl(0, "put l/holder v").unwrap();
    let (runtime, url) = (tokio::runtime::Runtime::new().unwrap(), site.client_url(1));
    runtime.spawn(async move {
        let client =
            Client::connect([url], Options { timeout: None, ..Options::default() }).await.unwrap();
        let lease = client.lease_grant(600, 0).await.unwrap().id;
        client.lock("l", lease).await.unwrap_err();
    });
    wait_for_keys(&site, 2);
    (site, runtime)
}

fn wait_for_keys(site: &Site, count: usize) {
    site.wait_until(0, &format!("the queue has {count} keys"), || {
        site.ctl(0, "get l/ --prefix --keys-only")
            .is_ok_and(|keys| keys.matches("l/").count() == count)
    });
}

#[test]
fn waiting_lock_call_leaves_the_queue_when_its_member_stops() {
    let (mut site, _runtime) = queue_behind_a_holder();
    site.stop(1);
    wait_for_keys(&site, 1);
}

#[test]
fn waiting_lock_call_that_is_cancelled_in_a_long_outage_leaves_the_queue() {
    let (mut site, runtime) = queue_behind_a_holder();
    for member in [0, 2] {
        site.kill(member);
    }
    site.wait_until(1, "it has no leader", || {
        site.probe(1, "/metrics").contains("\netcd_server_has_leader 0")
    });
    drop(runtime);
    // Longer than a request's timeout.
    std::thread::sleep(Duration::from_secs(7));
    site.start(0, &[]);
    wait_for_keys(&site, 1);
}
