//! Other writers, compactions, lost responses and failures while `revert` runs.

use std::io::Write as _;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread;

use super::*;

/// A TCP proxy that acts once, on the first request that contains a marker.
struct Trap {
    endpoint: String,
    reached: Receiver<()>,
    release: Sender<()>,
}

#[derive(Clone, Copy, PartialEq)]
enum Action {
    /// Holds the request back until the release.
    Delay,
    /// Forwards the request, drops its response, and closes the connection at the release.
    LoseResponse,
    /// Drops the request, and closes the connection at the release.
    LoseRequest,
}

impl Trap {
    fn start(server: &Server, marker: &'static [u8], action: Action) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (endpoint, target) = (listener.local_addr().unwrap(), server.member.endpoint());
        let ((reach, reached), (release, released)) = (channel(), channel());
        let trigger = Arc::new(Mutex::new(Some((reach, released))));
        thread::spawn(move || {
            for client in listener.incoming() {
                let (client, server) = (client.unwrap(), TcpStream::connect(&target).unwrap());
                let (client, server) = (Arc::new(client), Arc::new(server));
                let is_muted = Arc::new(AtomicBool::new(false));
                let (from, to, muted) = (server.clone(), client.clone(), is_muted.clone());
                thread::spawn(move || {
                    pump(&from, |bytes| {
                        muted.load(Ordering::SeqCst) || (&*to).write_all(bytes).is_ok()
                    });
                });
                let trigger = trigger.clone();
                thread::spawn(move || {
                    let mut seen = Vec::new();
                    pump(&client, |bytes| {
                        seen.extend_from_slice(bytes);
                        let is_marked = seen.windows(marker.len()).any(|part| part == marker);
                        let forward = || (&*server).write_all(bytes).is_ok();
                        let fired = trigger.lock().unwrap().take_if(|_| is_marked);
                        let Some((reach, released)) = fired else { return forward() };
                        if action == Action::LoseResponse {
                            is_muted.store(true, Ordering::SeqCst);
                            forward();
                        }
                        reach.send(()).unwrap();
                        released.recv().is_ok() && action == Action::Delay && forward()
                    });
                });
            }
        });
        Self { endpoint: endpoint.to_string(), reached, release }
    }

    /// Runs `revert` through the proxy, and `meanwhile` between the marker and the release.
    fn revert(self, flags: &[&str], meanwhile: impl FnOnce()) -> (i32, String) {
        let arguments = [&["revert", "--prefix=a/", "--command-timeout=60s"], flags].concat();
        let command = etcdctl(&self.endpoint, &arguments);
        let running = thread::spawn(|| finish(command));
        self.reached.recv_timeout(PATIENCE).unwrap();
        meanwhile();
        self.release.send(()).unwrap();
        running.join().unwrap()
    }
}

/// Passes the bytes of a connection to `handle` until that returns false, and then closes the connection.
fn pump(mut from: &TcpStream, mut handle: impl FnMut(&[u8]) -> bool) {
    let mut buffer = [0; 65536];
    while from.read(&mut buffer).is_ok_and(|count| count > 0 && handle(&buffer[..count])) {}
    let _ = from.shutdown(Shutdown::Both);
}

#[test]
fn revert_skips_keys_that_others_change_and_survives_a_compaction_while_it_writes() {
    for program in all_servers() {
        let server = Server::start(&program, &[]);
        let lease = server.grant_lease();
        fill_long_keys(&server.member);
        server.run(&format!("put a/leased old --lease={lease}"));
        server.run(&format!("put a/0 old --lease={lease}"));
        fill(&server.member, 3, ["a/x", "a/y", "a/z"].map(|key| (key.into(), "old".into())));
        let revision = server.revision();
        server.run("del a/ --prefix");
        fill(&server.member, 2, ["a/y", "a/z"].map(|key| (key.into(), "bad".into())));

        let paused = Paused::start(&server.member.endpoint(), revision);
        for line in ["put a/x theirs", "put a/y theirs", "del a/z"] {
            server.run(line);
        }
        // The first transaction has used the lease.
        server.run(&format!("lease revoke {lease}"));
        server.run(&format!("compaction {} --physical", server.revision()));
        let (code, summary) = paused.resume();
        let counts = json!({"restored": LONG_KEYS + 1, "conflict": 3, "lease_gone": 1});
        assert_eq!((code, &summary["counts"]), (6, &counts), "{program:?}");
        assert_eq!(server.run("get a/l a0"), "a/x\ntheirs\na/y\ntheirs\n");
        assert_eq!(read(&server.member).kvs.len(), LONG_KEYS + 2);
    }
}

#[test]
fn compaction_during_the_comparison_changes_nothing_or_is_survived_with_a_backup() {
    let server = Server::ours(&[]);
    let pairs = |value: &'static str| (0..20).map(move |n| (format!("a/{n:02}"), value.to_owned()));
    fill(&server.member, 20, pairs("old"));
    let backup = backup::save(&server);
    fill(&server.member, 20, pairs("bad"));
    let compact = || {
        server.run("put a/19 theirs");
        server.run(&format!("compaction {}", server.revision()));
    };
    // The request for the second page starts after the 16th key.
    let trap = || Trap::start(&server, b"a/15\0", Action::Delay);
    check(trap().revert(&["--to-revision=2"], compact), 1, &["2 has been compacted; nothing was"]);
    assert_eq!(server.revision(), 4);
    let parts = ["conflict    \"a/19\"", "19 overwritten", "--to-revision 5 "];
    check(trap().revert(&["--to-revision=2", &backup], compact), 6, &parts);
    assert_eq!(server.run("get a/18 a0"), "a/18\nold\na/19\ntheirs\n");
}

#[test]
fn revert_counts_a_transaction_whose_response_was_lost_once() {
    let server = Server::ours(&[]);
    for line in ["put a/1 marker", "put a/2 old", "del a/ --prefix", "put a/3 new"] {
        server.run(line);
    }
    let trap = Trap::start(&server, b"marker", Action::LoseResponse);
    let (code, text) = trap.revert(&["--to-revision=3", "--delete-new", "-wjson"], || {
        until("the transaction", || server.revision() == 6);
    });
    assert_eq!((code, &summary(&text)["counts"]), (0, &json!({"restored": 2, "deleted": 1})));
    assert!(text.contains("Retrying"), "{text}");
    assert_eq!((server.revision(), server.content().as_str()), (6, "a/1 marker a/2 old"));
}

#[test]
fn revert_warns_if_a_repeated_request_only_restores_deleted_keys() {
    let warning = "Warning: a request had to be repeated. If the keys from a/1 to a/2 are all";
    let server = Server::ours(&[]);
    server.run("put a/1 marker");
    server.run("put a/2 old");
    for (action, change, warns) in [
        (Action::LoseRequest, "del a/2", true),
        // The guard of an overwritten key never holds again.
        (Action::LoseRequest, "put a/2 bad", false),
        (Action::Delay, "del a/2", false),
    ] {
        server.run("del a/1");
        server.run(change);
        let (code, text) =
            Trap::start(&server, b"marker", action).revert(&["--to-revision=3"], || {});
        assert_eq!((code, text.contains(warning)), (0, warns), "{change}: {text}");
        assert_eq!(server.content(), "a/1 marker a/2 old");
    }
}

#[test]
fn revert_survives_the_death_of_the_leader() {
    let folder = tempfile::tempdir().unwrap();
    let options = Options::new(&programs::ours().unwrap().etcd, folder.path());
    // The test waits for one election, but an unplanned one would fail a request.
    let options = options.with(&["--election-timeout=3000"]);
    let mut members = testkit::member::start_cluster(&options, 3).unwrap();
    let endpoints = members.iter().map(Member::endpoint).collect::<Vec<_>>().join(",");
    fill_long_keys(&members[0]);
    let revision = read(&members[0]).header.unwrap().revision;
    output(etcdctl(&endpoints, &["del", "a/", "--prefix"]));

    let paused = Paused::start(&endpoints, revision);
    let leader = members.iter().position(|member| {
        let status = async { Api::connect(&member.url()).await.unwrap().status().await.unwrap() };
        let status = common::runtime().block_on(status);
        status.header.unwrap().member_id == status.leader
    });
    members.remove(leader.unwrap()).kill().unwrap();
    let (code, summary) = paused.resume();
    assert_eq!((code, &summary["counts"]), (0, &json!({"restored": LONG_KEYS})));
    let found = read(&members[0]).kvs;
    assert!(found.len() == LONG_KEYS && found.iter().all(|kv| kv.version == 1));
}

#[test]
fn interrupted_revert_says_how_far_it_got_and_continues() {
    let server = Server::ours(&[]);
    fill_long_keys(&server.member);
    let revision = server.revision();
    server.run("del a/ --prefix");
    let paused = Paused::start(&server.member.endpoint(), revision);
    kill_process(Pid::from_child(&paused.running.0), Signal::INT).unwrap();
    let (code, stopped) = paused.resume();
    let written = read(&server.member).kvs.len();
    let counts = json!({"restored": written, "remaining": LONG_KEYS - written});
    assert_eq!((code, &stopped["counts"], &stopped["error"]), (5, &counts, &json!("interrupted")));

    server.run(&format!("put {} theirs", long_key(0)));
    let flags = format!("--keep-changes-after={} -wjson", stopped["keep_changes_after"]);
    let counts = json!({"restored": LONG_KEYS - written, "unchanged": written - 1, "conflict": 1});
    assert_eq!(summary(&server.revert(revision, &flags).1)["counts"], counts);
}

#[test]
fn revert_that_exceeds_the_quota_counts_exactly_the_keys_that_were_written() {
    let server = Server::ours(&["--quota-backend-bytes=3000000"]);
    fill(&server.member, 1, (0..20).map(|n| (format!("a/{n:02}"), "x".repeat(100_000))));
    server.run("del a/ --prefix");
    // The quota counts only committed rows, and a snapshot commits them.
    backup::save(&server);
    let (code, text) = server.revert(21, "-wjson");
    let written = read(&server.member).kvs.len();
    assert_eq!(summary(&text)["counts"]["remaining"], 20 - written, "{text}");
    check((code, text), if written == 0 { 1 } else { 5 }, &["space exceeded", "alarm disarm"]);
}
