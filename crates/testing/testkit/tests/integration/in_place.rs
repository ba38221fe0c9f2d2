//! `etcdutl recover --in-place`, `snapshot restore --in-place` and `reset`, with real processes. `tests/manual` runs them under systemd.

mod kills;
mod model;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use automation::recovery::Recovered;
use testenv::CommandExt as _;
use testkit::embed;

use crate::auto_join::site::Site;

/// Without this flag, most changes of the membership wait for 5 seconds.
const NO_HEALTH_CHECK: &str = "--strict-reconfig-check=false";
const RECOVER: &str = "recover --in-place --yes";
const RESTORE: &str = "snapshot restore --in-place --yes";
const RESET: &str = "reset --yes";

/// Returns the directories with a member's old data, oldest first.
fn kept(site: &Site, member: usize) -> Vec<PathBuf> {
    let entries = fs::read_dir(site.data(member)).into_iter().flatten().flatten();
    let old = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("old-"));
    let mut paths = Vec::from_iter(old.map(|entry| entry.path()));
    paths.sort();
    paths
}

#[track_caller]
fn succeeds(site: &Site, member: usize, command: &str, expected: &str) -> String {
    let output = site.utl_on(member, command).unwrap();
    assert!(output.contains(expected), "{output}");
    output
}

#[track_caller]
fn refuses(site: &Site, member: usize, command: &str, expected: &str) {
    let before = kept(site, member);
    let error = site.utl_on(member, command).unwrap_err();
    assert!(error.contains(expected), "{error}");
    assert_eq!(kept(site, member), before);
}

/// Returns the earlier content of the unit.
fn add_to_unit(site: &Site, member: usize, flag: &str) -> String {
    let path = site.data(member).with_extension("service");
    let unit = fs::read_to_string(&path).unwrap();
    fs::write(path, format!("{} {flag}\n", unit.trim_end())).unwrap();
    unit
}

fn start_all(site: &mut Site, flags: &[&str]) {
    (0..3).for_each(|member| site.start(member, flags));
    site.wait_for_voters(0, 3);
}

/// Writes the key `k` through a member, which may still wait for an election.
fn put(site: &Site, member: usize, value: &str) {
    site.wait_until(member, "it accepts a write", || {
        site.ctl(member, &format!("put k {value}")).is_ok()
    });
}

fn back_up(site: &Site, member: usize) {
    site.wait_until(member, "it takes a backup", || site.ctl(member, "snapshot create").is_ok());
}

#[test]
fn in_place_commands_refuse_until_it_is_their_turn() {
    let mut site = Site::new(3, &[NO_HEALTH_CHECK]);
    site.use_tls();
    start_all(&mut site, &[]);
    put(&site, 0, "v");
    for command in [RECOVER, RESTORE, RESET] {
        refuses(&site, 0, command, "m0 is running");
    }
    site.stop(0);
    refuses(&site, 0, RECOVER, "still run: m1, m2.");
    refuses(&site, 0, RESTORE, "still run: m1, m2.");
    for (flags, error) in [
        // The others refuse the handshake.
        ("--peer-cert-file= --peer-key-file=", "may still run: m1, m2."),
        (&format!("--wal-dir={}", site.path("unmounted").display()), "mount it"),
    ] {
        let unit = add_to_unit(&site, 0, flags);
        refuses(&site, 0, RECOVER, error);
        fs::write(site.data(0).with_extension("service"), unit).unwrap();
    }
    site.lose_data(2);
    refuses(&site, 0, RECOVER, "The quorum is not lost");
    refuses(&site, 0, RESET, "no cluster is known to work");
    site.kill(1);
    refuses(&site, 2, RECOVER, "this member has no data");
    refuses(&site, 0, "recover --in-place", "add --yes");
    // A leader has once found entries missing. That says nothing against a member that knows its peers.
    fs::write(site.data(0).join("member/wal/00000000000000ff.lost"), "").unwrap();
    succeeds(&site, 0, "recover --in-place --dry-run", "nothing was changed");

    let output = succeeds(&site, 0, RECOVER, "from the data");
    // The other machines start only if their reset succeeds.
    let elsewhere = format!("\n  etcdutl reset --peer {} && systemctl ", site.peer_url(0));
    assert!(output.contains(&elsewhere), "{output}");
    let mark = site.data(0).join("member/SUPERSEDED");
    fs::write(&mark, "another cluster").unwrap();
    succeeds(&site, 0, "recover --in-place --dry-run", "Nothing to recover");
    assert!(mark.exists());
    succeeds(&site, 0, RECOVER, "Nothing to recover");
    assert!(!mark.exists());
    assert_eq!(kept(&site, 0).len(), 1);
    refuses(&site, 0, RESET, "no cluster is known to work");
    site.start(0, &[]);
    site.wait_for_value(0, "v");
    refuses(&site, 1, RECOVER, "etcdutl reset --peer http");

    // As on kubeadm's first node, its settings would bootstrap a cluster of one.
    let alone = format!("--initial-cluster=m1={}", site.peer_url(1));
    succeeds(&site, 1, RESET, "old data is in");
    succeeds(&site, 2, &format!("{RESET} --peer={}", site.peer_url(0)), "It joins by itself");
    site.start(1, &[&alone]);
    site.start(2, &[]);
    site.wait_for_voters(0, 3);
    site.wait_for_value(1, "v");
    site.wait_until(1, "its list is deleted", || !site.data(1).join("member/JOIN").exists());
}

#[test]
fn in_place_reset_keeps_the_survivor_when_empty_members_have_bootstrapped_again() {
    let mut site = Site::running(3, &[]);
    // The write now needs m0's WAL. The kill usually comes before m0 stores that it is committed.
    site.stop(2);
    put(&site, 0, "v");
    site.kill(0);
    (1..3).for_each(|member| site.lose_data(member));
    (1..3).for_each(|member| site.start(member, &[]));
    site.wait_for_value(1, "");
    site.wait_for_value(2, "");
    // Its IDs are the old ones, and now its revision is higher too.
    (0..3).for_each(|_| put(&site, 1, "new"));
    refuses(&site, 0, RESET, "may lack the writes of m0");
    refuses(&site, 0, RECOVER, "do not start this member");
}

#[test]
fn in_place_reset_follows_doctor_for_a_member_that_a_plain_restore_has_left_out() {
    let mut site = Site::running(3, &[NO_HEALTH_CHECK]);
    let file = site.path("snapshot.db");
    put(&site, 0, "saved");
    site.ctl(0, &format!("snapshot save {}", file.display())).unwrap();
    put(&site, 2, "later");
    (0..3).for_each(|member| site.stop(member));
    let list = [0, 1, 2].map(|member| format!("m{member}={}", site.peer_url(member))).join(",");
    for member in 0..2 {
        fs::remove_dir_all(site.data(member)).unwrap();
        site.utl(&format!(
            "snapshot restore {} --name=m{member} --data-dir={} --initial-cluster={list} --initial-advertise-peer-urls={}",
            file.display(),
            site.data(member).display(),
            site.peer_url(member)
        ));
    }
    let backups = format!("--backup-url={}", site.path("backups").display());
    // A restored member does not start for the first time while the old one responds.
    (0..2).for_each(|member| site.start(member, &[&backups]));
    site.wait_for_value(0, "saved");
    site.start(2, &[&backups]);
    site.wait_until(2, "doctor names the cause", || {
        let report = site.doctor(0);
        report.contains("was left out of the restore of m0") && report.contains("etcdutl reset")
    });

    // The backups of the restored cluster do not continue the timeline of the refused member.
    let history_ids = |member| {
        let file = site.data(member).join("member/backup-history.json");
        site.wait_until(member, "it has history ids", || file.exists());
        serde_json::from_slice::<Vec<String>>(&fs::read(&file).unwrap()).unwrap()
    };
    let refused = history_ids(2);
    back_up(&site, 0);
    assert!(history_ids(0).iter().all(|id| !refused.contains(id)));

    site.kill(2);
    succeeds(&site, 2, RESET, "may have later writes");
    site.start(2, &[]);
    site.wait_for_voters(0, 3);
    site.wait_for_value(2, "saved");
}

#[test]
fn in_place_commands_see_through_a_first_node_that_has_bootstrapped_again() {
    // As with kubeadm, the first member lists only itself.
    let mut site = Site::running(1, &[NO_HEALTH_CHECK]);
    for count in 2..=3 {
        let member = site.add_machine();
        let list = format!(
            "--initial-cluster=m0={},m{member}={}",
            site.peer_url(0),
            site.peer_url(member)
        );
        site.start(member, &["--auto-join", &list]);
        site.wait_for_voters(0, count);
    }
    site.ctl(0, "move-leader m1 --cluster").unwrap();
    (0..3).for_each(|_| put(&site, 0, "v"));
    site.wait_for_value(1, "v");
    site.lose_data(0);
    site.start(0, &[]);
    testenv::wait_until("the leader finds it outdated", || {
        let mut files =
            fs::read_dir(site.data(0).join("member/wal")).into_iter().flatten().flatten();
        files.any(|file| file.path().extension().is_some_and(|ending| ending == "lost"))
    });
    site.kill(0);
    refuses(&site, 0, RECOVER, "etcdutl reset --peer");

    // Without a leader, nothing stops it.
    (1..3).for_each(|member| site.kill(member));
    site.lose_data(0);
    site.start(0, &[]);
    (0..9).for_each(|_| put(&site, 0, "new"));
    refuses(&site, 1, RESET, "may lack the writes of m1");
    refuses(&site, 1, RECOVER, "do not start this member");
}

#[test]
fn in_place_recovery_takes_the_source_that_has_more() {
    let mut site = Site::new(3, &[]);
    let store = site.path("backups");
    fs::create_dir(&store).unwrap();
    let backups = format!("--backup-url={}", store.display());
    start_all(&mut site, &[&backups]);
    back_up(&site, 0);
    back_up(&site, 1);
    site.stop(0);
    put(&site, 1, "backed-up");
    back_up(&site, 1);
    put(&site, 1, "last");
    site.wait_for_value(2, "last");
    site.stop(2);
    (1..3).for_each(|member| site.kill(member));

    // The share is not mounted.
    fs::rename(&store, site.path("share")).unwrap();
    fs::create_dir(&store).unwrap();
    refuses(&site, 0, RECOVER, "--skip-backups");
    fs::rename(site.path("share"), &store).unwrap();

    // The newest backup is unreadable, and may have more than the data.
    let files = fs::read_dir(&store).unwrap().map(|entry| entry.unwrap().path());
    let is_manifest = |path: &PathBuf| path.extension().is_some_and(|ending| ending == "json");
    let newest = files
        .filter(is_manifest)
        .max_by_key(|path| path.metadata().unwrap().modified().unwrap())
        .unwrap();
    let manifest = fs::read(&newest).unwrap();
    fs::write(&newest, "{").unwrap();
    refuses(&site, 0, RECOVER, "cannot compare the data with the backups");
    fs::write(&newest, manifest).unwrap();

    refuses(&site, 1, RESTORE, "data is later than the backups");
    succeeds(&site, 1, RECOVER, "from the data");
    refuses(&site, 1, RESTORE, "data is later than the backups");
    site.start(1, &[]);
    site.wait_for_value(1, "last");
    site.kill(1);

    succeeds(&site, 0, RECOVER, "from the backups");
    site.start(0, &[&backups]);
    site.wait_for_value(0, "backed-up");
    back_up(&site, 0);
    (0..3).for_each(|_| put(&site, 0, "new"));
    succeeds(&site, 2, "reset --dry-run", "THIS DATA HAS LATER WRITES");
    site.stop(0);
    refuses(&site, 2, RECOVER, "a later cluster has replaced");
    succeeds(&site, 2, "recover --in-place --discard-later-cluster --dry-run", "from the data");
    refuses(&site, 0, &format!("{RECOVER} {}", site.data(2).display()), "--skip-own-data");

    let going_back = format!("{RECOVER} --skip-own-data {}", kept(&site, 1)[0].display());
    succeeds(&site, 0, &going_back, "from the data");
    site.start(0, &[&backups]);
    site.wait_for_value(0, "last");
}

/// Resets m1, and takes the printed steps.
fn join_by_hand(site: &mut Site, program: &std::path::Path, reason: &str) {
    // Its settings would bootstrap another cluster.
    let flags = ["--initial-cluster-state=existing"];
    refuses(site, 1, RESET, flags[0]);
    add_to_unit(site, 1, flags[0]);
    let steps = succeeds(site, 1, RESET, reason);
    let commands = Vec::from_iter(steps.lines().filter_map(|line| line.strip_prefix("  etcdctl ")));
    let [add, promote] = commands[..] else { panic!("{steps}") };
    assert!(steps.contains("on the machine of step 1:\n  etcdctl member promote"), "{steps}");
    site.ctl(0, add).unwrap();
    site.start_program(1, program, &flags, &[]);
    site.wait_until(1, "it is promoted", || site.ctl(0, promote).is_ok());
    site.wait_for_value(1, "v");
}

#[test]
fn in_place_reset_prints_the_steps_for_a_member_without_credentials() {
    let mut site = Site::running(2, &[NO_HEALTH_CHECK, "--bcrypt-cost=4"]);
    put(&site, 0, "v");
    site.ctl(0, "user add root:secret").unwrap();
    site.ctl(0, "auth enable").unwrap();
    site.ctl_flags.push("--user=root:secret".to_owned());
    site.kill(1);
    refuses(&site, 1, RESET, "no cluster is known to work");
    site.kill(0);
    succeeds(&site, 0, RECOVER, "from the data");
    site.start(0, &[]);
    site.wait_for_value(0, "v");
    join_by_hand(&mut site, &testkit::programs::ours().unwrap().etcd, "authentication is on");
}

#[test]
fn in_place_commands_recover_a_cluster_of_real_etcd() {
    if !embed::are_there_or_skip() {
        return;
    }
    let real = embed::find("3.6").unwrap();
    let mut site = Site::new(2, &[NO_HEALTH_CHECK]);
    (0..2).for_each(|member| site.start_program(member, &real, &[], &[]));
    site.wait_for_voters(0, 2);
    put(&site, 0, "v");
    site.kill(0);
    refuses(&site, 0, RECOVER, "still run: m1.");
    site.kill(1);
    succeeds(&site, 0, RECOVER, "from the data");
    site.start_program(0, &real, &[], &[]);
    site.wait_for_value(0, "v");
    join_by_hand(&mut site, &real, "the cluster runs etcd");
}

#[test]
fn in_place_reset_adds_a_member_of_etcd_by_hand() {
    if !embed::are_there_or_skip() {
        return;
    }
    let real = embed::find("3.5").unwrap();
    let mut site = Site::new(2, &[NO_HEALTH_CHECK]);
    site.start(0, &[]);
    site.start_program(1, &real, &[], &[]);
    site.wait_for_voters(0, 2);
    put(&site, 0, "v");
    (0..2).for_each(|member| site.kill(member));
    succeeds(&site, 0, RECOVER, "from the data");
    site.start(0, &[]);
    site.wait_for_value(0, "v");
    join_by_hand(&mut site, &real, "it runs the original etcd");
}

#[test]
fn in_place_reset_by_hand_keeps_old_settings_from_bootstrapping() {
    let mut site = Site::running(2, &[NO_HEALTH_CHECK]);
    put(&site, 0, "v");
    (0..2).for_each(|member| site.kill(member));
    succeeds(&site, 0, RECOVER, "from the data");
    site.start(0, &[]);
    site.wait_for_value(0, "v");
    add_to_unit(&site, 1, "--initial-cluster-state=existing");
    succeeds(&site, 1, &format!("{RESET} --join-by-hand"), "member add");
    site.ctl(0, &format!("member add m1 --peer-urls {}", site.peer_url(1))).unwrap();
    // The start does not get the changed unit.
    site.start(1, &[]);
    site.wait_for_value(1, "v");
    site.wait_until(1, "its guard is deleted", || !site.data(1).join("member/RESET").exists());
}

/// Until its WAL has an entry, a restart is a first start, which must not bootstrap either.
#[test]
fn in_place_reset_keeps_its_guard_while_the_cluster_has_no_quorum() {
    let mut site = Site::running(3, &[NO_HEALTH_CHECK]);
    site.stop(1);
    put(&site, 0, "v");
    add_to_unit(&site, 1, "--initial-cluster-state=existing");
    succeeds(&site, 1, &format!("{RESET} --join-by-hand"), "member add");
    site.ctl(0, "member remove m1").unwrap();
    site.ctl(0, &format!("member add m1 --learner --peer-urls {}", site.peer_url(1))).unwrap();
    site.kill(2);
    site.start(1, &[]);
    site.wait_for_log(1, "established TCP streaming connection");
    site.stop(1);
    assert!(site.data(1).join("member/RESET").exists());
}

#[test]
fn in_place_restores_on_all_members_give_one_cluster_when_they_start_together() {
    let mut site = Site::running(3, &[NO_HEALTH_CHECK]);
    put(&site, 0, "v");
    let file = site.path("snapshot.db").display().to_string();
    site.ctl(0, &format!("snapshot save {file}")).unwrap();
    (0..3).for_each(|member| site.kill(member));
    (0..3).for_each(|member| {
        drop(succeeds(&site, member, &format!("{RESTORE} {file}"), "new cluster"))
    });
    (0..3).for_each(|member| site.start(member, &[]));
    let with = |site: &Site, text| {
        Vec::from_iter((0..3).filter(|member| site.log(*member).contains(text)))
    };
    let (refusal, ready) = ("only one cluster may serve", "ready to serve client requests");
    testenv::wait_until("all have decided", || {
        with(&site, refusal).len() + with(&site, ready).len() == 3
    });
    let [first] = with(&site, ready)[..] else { panic!("{:?} serve", with(&site, ready)) };

    // A supervisor restarts the others, also while the first one is down.
    let others = with(&site, refusal);
    site.kill(first);
    for &member in &others {
        site.kill(member);
        site.start(member, &[]);
        testenv::wait_until("it refuses again", || {
            site.log(member).contains("an earlier start has found")
        });
    }
    site.start(first, &[]);
    site.wait_for_value(first, "v");

    for member in others {
        site.kill(member);
        let check = || {
            let mut etcdutl = Command::new(site.utl_command(member).get_program());
            let output = etcdutl.args(["check", "data"]).arg(site.data(member)).timed_output();
            String::from_utf8(output.unwrap().stdout).unwrap()
        };
        let report = check();
        assert!(report.contains("no member will start") && report.contains(refusal), "{report}");
        let output = succeeds(&site, member, RESET, "It joins by itself");
        let report = check();
        assert!(report.contains("a member will start") && report.contains("was reset"), "{report}");
        assert!(!output.to_lowercase().contains("later writes"), "{output}");
        site.start(member, &[]);
    }
    site.wait_for_voters(first, 3);
}

#[test]
fn in_place_recovery_serves_beside_old_members_that_have_started_first() {
    let mut site = Site::running(3, &[NO_HEALTH_CHECK]);
    put(&site, 0, "old");
    (0..3).for_each(|member| site.kill(member));
    succeeds(&site, 0, RECOVER, "from the data");
    site.start(0, &[]);
    put(&site, 0, "new");
    site.kill(0);
    (1..3).for_each(|member| site.start(member, &[]));
    (1..3).for_each(|member| site.wait_for_value(member, "old"));
    site.start(0, &[]);
    site.wait_for_value(0, "new");
    let error = site.ctl(1, "endpoint health --cluster").unwrap_err();
    assert!(error.contains("the members are in different clusters"), "{error}");
    // The recovered member lists only itself, and the list comes from either endpoint.
    let both = format!("--endpoints={} endpoint health --cluster", site.client_url(1));
    for _ in 0..8 {
        let error = site.ctl(0, &both).unwrap_err();
        assert!(error.contains("the members are in different clusters"), "{error}");
    }

    (1..3).for_each(|member| site.kill(member));
    for member in 1..3 {
        assert!(!record(&site, 0).former_peers.is_empty());
        succeeds(&site, member, RESET, "It joins by itself");
        site.start(member, &[]);
        site.wait_for_voters(0, member + 1);
    }
    site.wait_until(0, "the record has ended", || record(&site, 0).former_peers.is_empty());
}

#[test]
fn in_place_recovery_with_only_v2_writes_gives_way_to_no_sibling() {
    let mut site = Site::running(3, &["--enable-v2"]);
    let put_v2 = |site: &Site, member| {
        site.wait_for_log(member, "ready to serve client requests");
        let address = site.client_url(member).replace("http://", "");
        site.wait_until(member, "it accepts a write", || {
            crate::http::send(&address, "PUT /v2/keys/k?value=v", "", "").0 < 300
        });
    };
    (0..3).for_each(|member| put_v2(&site, member));
    (0..3).for_each(|member| site.kill(member));
    (0..3).for_each(|member| drop(succeeds(&site, member, RECOVER, "from the data")));
    site.start(0, &[]);
    put_v2(&site, 0);
    site.kill(0);
    site.start(1, &[]);
    put_v2(&site, 1);
    site.start(0, &[]);
    site.wait_for_log(0, "ready to serve client requests");
    // The v2 writes from before the recovery are not this member's own.
    site.start(2, &[]);
    site.wait_for_log(2, "only one cluster may serve");
}

/// Each of them is connected to a majority, but none serves yet.
#[test]
fn in_place_recovery_of_a_learner_keeps_the_returning_voters_from_serving() {
    let mut site = Site::running(3, &[NO_HEALTH_CHECK]);
    put(&site, 0, "v");
    let learner = site.add_machine();
    let list = format!("--initial-cluster=m0={},m3={}", site.peer_url(0), site.peer_url(learner));
    site.start(learner, &["--auto-join", "--learner-serve-reads", &list]);
    site.wait_for_log(learner, "this member stays a learner");
    (0..4).for_each(|member| site.stop(member));
    succeeds(&site, learner, RECOVER, "from the data");
    site.start(learner, &[]);
    site.wait_for_value(learner, "v");

    (0..3).for_each(|member| site.start(member, &[]));
    let count = |text| (0..3).filter(|member| site.log(*member).contains(text)).count();
    // The last one may be left without a quorum, and never ask.
    testenv::wait_until("a majority has refused", || {
        assert_eq!(count("ready to serve client requests"), 0);
        count("only one cluster may serve") >= 2
    });
}

#[test]
fn in_place_recovery_prefers_the_backups_to_a_longer_log_of_a_deposed_leader() {
    let mut site = Site::new(3, &[]);
    let store = site.path("backups");
    fs::create_dir(&store).unwrap();
    let backups = format!("--backup-url={}", store.display());
    start_all(&mut site, &[&backups]);
    site.ctl(0, "move-leader m0 --cluster").unwrap();
    back_up(&site, 0);
    (1..3).for_each(|member| site.kill(member));
    // The leader takes these until it notices, after an election timeout, that it has no quorum.
    std::thread::scope(|scope| {
        for _ in 0..12 {
            scope.spawn(|| site.ctl(0, "put k unanswered --command-timeout=2s").unwrap_err());
        }
    });
    site.kill(0);
    (1..3).for_each(|member| site.start(member, &[&backups]));
    put(&site, 1, "acknowledged");
    back_up(&site, 1);
    (1..3).for_each(|member| site.kill(member));

    let report = site.utl(&format!("recover {} --dry-run", site.data(0).display()));
    assert!(report.contains("THE BACKUPS HAVE MORE"), "{report}");
    succeeds(&site, 0, RECOVER, "from the backups");
    site.start(0, &[]);
    site.wait_for_value(0, "acknowledged");
}

#[test]
fn in_place_commands_do_not_take_the_backups_of_a_clone() {
    let mut site = Site::new(2, &[]);
    let url = format!("--backup-url={}", site.path("backups").display());
    let backups = [&url, "--backup-log", "--backup-log-interval=1s"];
    let run = |site: &mut Site, value: &str, count: usize| {
        (0..2).for_each(|member| site.start(member, &[]));
        (0..count).for_each(|_| put(site, 0, value));
        (0..2).for_each(|member| site.stop(member));
    };
    (0..2).for_each(|member| site.start(member, &backups));
    put(&site, 0, "first");
    back_up(&site, 0);
    (0..2).for_each(|member| site.stop(member));
    let clones = [site.path("clone-0"), site.path("clone-1")];
    for (member, clone) in clones.iter().enumerate() {
        let copied = Command::new("cp").arg("-a").arg(site.data(member)).arg(clone).status();
        assert!(copied.unwrap().success());
    }
    run(&mut site, "own", 9);
    fs::rename(site.data(0), site.path("original")).unwrap();
    site.lose_data(1);

    // The clone has an election among the original's entries. It passes their end before it uploads anything.
    for (member, clone) in clones.iter().enumerate() {
        fs::rename(clone, site.data(member)).unwrap();
    }
    run(&mut site, "clone", 1);
    run(&mut site, "clone", 15);
    (0..2).for_each(|member| site.start(member, &backups));
    testenv::wait_until("the clone continues the log", || {
        (0..2).any(|member| site.log(member).contains("continued the archived log"))
    });
    (0..2).for_each(|member| site.stop(member));
    site.lose_data(0);
    fs::rename(site.path("original"), site.data(0)).unwrap();

    refuses(&site, 0, RESTORE, "from a copy of this cluster");
    let output = succeeds(&site, 0, RECOVER, "from the data");
    assert!(output.contains("from a copy of this cluster"), "{output}");
    site.start(0, &[]);
    site.wait_for_value(0, "own");
}

#[test]
fn in_place_restore_refuses_while_the_own_store_grows_but_a_rehearsal_goes_on() {
    let mut site = Site::new(1, &[]);
    let store = site.path("backups");
    fs::create_dir(&store).unwrap();
    let backups =
        [&format!("--backup-url={}", store.display()), "--backup-log", "--backup-log-interval=1s"];
    site.start(0, &backups);
    put(&site, 0, "v");
    back_up(&site, 0);
    let file = site.path("snapshot.db").display().to_string();
    site.ctl(0, &format!("snapshot save {file}")).unwrap();
    // This machine knows no address of the running member.
    let other = site.add_machine();
    let alone = format!("--initial-cluster=m1={}", site.peer_url(other));
    site.start(other, &[&alone]);
    site.wait_for_value(other, "");
    site.lose_data(other);

    let is_done = std::sync::atomic::AtomicBool::new(false);
    let (refused, rehearsed, unrelated) = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(std::sync::atomic::Ordering::Relaxed) {
                put(&site, 0, "v");
            }
        });
        let unit = add_to_unit(&site, other, &format!("{} --backup-log", backups[0]));
        let refused = site.utl_on(other, RESTORE);
        fs::write(site.data(other).with_extension("service"), unit).unwrap();
        let rehearsed = site.utl_on(other, &format!("{RESTORE} {}", store.display()));
        // Neither its data, nor its source, nor its settings connect it with the cluster that uploads.
        add_to_unit(&site, other, &format!("{} --backup-log", backups[0]));
        let unrelated = site.utl_on(other, &format!("{RESTORE} {file}"));
        is_done.store(true, std::sync::atomic::Ordering::Relaxed);
        (refused, rehearsed, unrelated)
    });
    assert!(unrelated.unwrap().contains("only member"));
    assert!(refused.unwrap_err().contains("m0 has just written to its backups"));
    assert!(rehearsed.unwrap().contains("ANOTHER CLUSTER: m0 wrote it"));
    site.start(other, &[&alone]);
    site.wait_for_value(other, "v");
}

#[test]
fn in_place_restore_by_a_settings_file_needs_data_or_the_directorys_name() {
    let mut site = Site::running(1, &[]);
    let file = site.path("snapshot.db").display().to_string();
    site.ctl(0, &format!("snapshot save {file}")).unwrap();
    site.lose_data(0);
    let (data, url) = (site.data(0).display().to_string(), site.peer_url(0));
    let settings = format!(
        "ETCD_NAME=m0\nETCD_DATA_DIR={data}\nETCD_LISTEN_PEER_URLS={url}\nETCD_INITIAL_ADVERTISE_PEER_URLS={url}\n"
    );
    fs::write(site.data(0).with_extension("service"), &settings).unwrap();
    let restore = format!("{RESTORE} {file}");
    refuses(&site, 0, &restore, "name it with --data-dir");
    assert!(!site.data(0).exists());
    refuses(
        &site,
        0,
        &format!("{restore} --data-dir={data}/other"),
        "is not the member's data directory",
    );
    succeeds(&site, 0, &format!("{restore} --data-dir={data}"), "only member");
    let output = succeeds(&site, 0, &restore, "old data is in");
    assert!(!output.contains("from another cluster"), "{output}");

    // The file may be a template, which names the directory of another member on this machine.
    let other = site.add_machine();
    let settings = settings.replace("NAME=m0", "NAME=m1").replace(&url, &site.peer_url(other));
    fs::write(site.data(0).with_extension("service"), settings).unwrap();
    refuses(&site, 0, &restore, "has the data of m0");
}

#[test]
fn in_place_recovery_keeps_a_separate_wal_where_etcd_does_not_delete_it() {
    let volume = tempfile::tempdir_in("/dev/shm").unwrap();
    let wal = volume.path().join("wal");
    let mut site = Site::new(2, &[]);
    site.start(0, &[&format!("--wal-dir={}", wal.display())]);
    site.start(1, &[]);
    put(&site, 0, "v");
    (0..2).for_each(|member| site.kill(member));
    succeeds(&site, 0, RECOVER, "from the data");
    fs::remove_dir_all(wal).unwrap();
    assert_ne!(fs::read_dir(kept(&site, 0)[0].join("member/wal")).unwrap().count(), 0);
}

#[test]
fn in_place_reset_of_an_ordinary_member_prints_only_its_start() {
    let mut site = Site::running(3, &[]);
    site.stop(0);
    put(&site, 1, "later");
    let output = succeeds(&site, 0, RESET, "joins by itself:\n  systemctl enable --now m0\n");
    let plan = "so that it can join that cluster.\n\nm0 is now empty.";
    assert!(output.contains(plan), "{output}");
    assert!(!output.contains("still has") && !output.contains("--join-by-hand"), "{output}");
}

/// Returns what a restore has recorded for `reset` and for the member's start.
fn record(site: &Site, member: usize) -> Recovered {
    serde_json::from_slice(&fs::read(site.data(member).join("member/RECOVERED")).unwrap()).unwrap()
}

#[test]
fn in_place_restore_records_its_source_and_warns_only_of_another_cluster() {
    let mut site = Site::new(1, &[NO_HEALTH_CHECK]);
    let (store, file) = (site.path("backups"), site.path("snapshot.db").display().to_string());
    fs::create_dir(&store).unwrap();
    site.start(0, &[&format!("--backup-url={}", store.display())]);
    put(&site, 0, "v");
    site.ctl(0, &format!("snapshot save {file}")).unwrap();
    // Only the member's data knows of this one.
    let learner = site.add_machine();
    site.ctl(0, &format!("member add m1 --learner --peer-urls {}", site.peer_url(learner)))
        .unwrap();
    let list = format!("--initial-cluster=m0={},m1={}", site.peer_url(0), site.peer_url(learner));
    site.start(learner, &["--initial-cluster-state=existing", &list]);
    site.wait_until(0, "the learner has started", || {
        site.ctl(0, "member list").is_ok_and(|rows| !rows.contains("unstarted"))
    });
    site.kill(learner);
    back_up(&site, 0);
    site.stop(0);

    let warns = |site: &Site| {
        let output = succeeds(site, 0, &format!("{RESTORE} --to-revision=2"), "only member");
        output.contains("ANOTHER CLUSTER")
    };
    let own = site.path("own");
    assert!(Command::new("cp").arg("-a").args([&site.data(0), &own]).status().unwrap().success());
    succeeds(&site, 0, &format!("{RESTORE} {file}"), "only member");
    let Recovered { source, former_peers, .. } = record(&site, 0);
    assert_eq!((source.revision, source.committed_revision), (2, 2));
    assert!(former_peers.iter().any(|(_, urls)| *urls == [site.peer_url(learner)]));
    assert!(warns(&site));

    site.lose_data(0);
    fs::rename(own, site.data(0)).unwrap();
    assert!(!warns(&site));
    site.lose_data(0);
    assert!(!succeeds(&site, 0, RESTORE, "only member").contains("ANOTHER CLUSTER"));
    assert!(record(&site, 0).source.term.is_some());
}

#[test]
fn in_place_restore_on_a_retired_machine_ignores_the_cluster_that_has_removed_it() {
    let mut site = Site::running(2, &[NO_HEALTH_CHECK]);
    let file = site.path("snapshot.db").display().to_string();
    site.ctl(0, &format!("snapshot save {file}")).unwrap();
    site.ctl(0, "move-leader m0 --cluster").unwrap();
    site.ctl(0, "member remove m1").unwrap();
    site.lose_data(1);
    let absent = site.add_machine();
    let list = format!("--initial-cluster=m1={},m2={}", site.peer_url(1), site.peer_url(absent));
    add_to_unit(&site, 1, &list);
    succeeds(&site, 1, &format!("{RESTORE} {file}"), "only member");
}

#[test]
fn in_place_reset_refuses_to_keep_the_wal_where_etcd_would_delete_it() {
    if !embed::are_there_or_skip() {
        return;
    }
    if !rustix::process::geteuid().is_root() {
        return testenv::skip("root", "only root can make a mount point");
    }
    let mut site = Site::new(3, &[NO_HEALTH_CHECK]);
    let wal = site.path("wal").display().to_string();
    let real = embed::find("3.6").unwrap();
    site.start_program(0, &real, &[&format!("--wal-dir={wal}")], &[]);
    (1..3).for_each(|member| site.start(member, &[]));
    put(&site, 0, "v");
    site.kill(0);
    put(&site, 1, "later");
    add_to_unit(&site, 0, "--initial-cluster-state=existing");

    let etcdutl = site.utl_command(0);
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", r#"mount --bind "$0" "$0" && exec "$@""#, &wal]);
    command.arg(etcdutl.get_program()).args(etcdutl.get_args());
    let output =
        command.args(RESET.split(' ')).arg("--skip-revision-check").timed_output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("etcd deletes everything in that directory"), "{output:?}");
    assert!(kept(&site, 0).is_empty());
    succeeds(&site, 0, &format!("{RESET} --skip-revision-check"), "added by hand");
}

#[test]
fn member_with_a_removal_record_of_0_4_joins_the_cluster_that_was_recovered_meanwhile() {
    let mut site = Site::running(2, &[NO_HEALTH_CHECK, "--auto-join", "--auto-join-after-removal"]);
    put(&site, 0, "v");
    let record = site.data(1).join("member/auto-join");
    site.wait_until(1, "it has finished its join", || !record.exists());
    (0..2).for_each(|member| site.kill(member));
    fs::write(record, r#"{"state":"removed"}"#).unwrap();
    succeeds(&site, 0, RECOVER, "from the data");
    site.start(0, &[]);
    site.wait_for_value(0, "v");
    site.start(1, &[]);
    testenv::wait_until("it stops", || site.log(1).contains("was removed from the cluster"));
    site.kill(1);
    site.start(1, &[]);
    site.wait_for_voters(0, 2);
}

#[test]
fn in_place_recover_refuses_a_database_whose_wal_is_elsewhere() {
    let mut site = Site::running(2, &[]);
    put(&site, 0, "v");
    (0..2).for_each(|member| site.kill(member));
    fs::rename(site.data(0).join("member/wal"), site.path("other-wal")).unwrap();
    refuses(&site, 0, RECOVER, "add ETCD_WAL_DIR to its settings");
    fs::create_dir(site.data(0).join("member/wal")).unwrap();
    refuses(&site, 0, RECOVER, "add ETCD_WAL_DIR to its settings");
}
