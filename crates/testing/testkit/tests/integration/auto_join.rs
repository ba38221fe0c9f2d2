//! `--auto-join` with real processes: bootstrapping, lost data, kills, removal, real etcd, and the container's entrypoint.

pub(crate) mod site;

use std::fs;
use std::time::Duration;

use testkit::{embed, programs};

use self::site::Site;

/// Without this flag, most changes of the membership wait for 5 seconds.
pub(crate) const NO_HEALTH_CHECK: &str = "--strict-reconfig-check=false";

#[test]
fn auto_join_bootstraps_one_cluster_only_when_all_members_have_no_data() {
    let mut site = Site::new(3, &["--auto-join"]);
    site.start(0, &[]);
    site.start(1, &[]);
    site.wait_for_log(0, "m2 may have its data");
    site.wait_for_log(1, "only m0, the first member of --initial-cluster");
    assert!(site.probe(0, "/livez").starts_with("HTTP/1.1 200"));
    let readiness = site.probe(0, "/readyz");
    assert!(readiness.starts_with("HTTP/1.1 503") && readiness.contains("no running cluster"));
    site.stop(1);
    assert!(!site.data(0).join("member/wal").exists());

    site.start(1, &[]);
    site.start(2, &[]);
    site.wait_for_voters(0, 3);
    site.ctl(0, "put k v").unwrap();
    site.wait_for_value(2, "v");
    site.wait_until(2, "it is ready", || site.probe(2, "/readyz").starts_with("HTTP/1.1 200"));
}

#[test]
fn auto_join_does_not_bootstrap_if_the_cluster_state_is_existing() {
    let mut site = Site::new(1, &["--auto-join"]);
    site.start(0, &["--initial-cluster-state=existing"]);
    site.wait_for_log(0, "--initial-cluster-state is existing");
    site.stop(0);
    assert!(!site.data(0).join("member/wal").exists());
    site.start(0, &[]);
    site.wait_for_voters(0, 1);
}

#[test]
fn auto_join_replaces_a_member_that_lost_its_data_but_not_a_live_one() {
    let mut site = Site::running(3, &["--auto-join", NO_HEALTH_CHECK]);
    site.ctl(0, "put k v").unwrap();
    let ids = site.wait_for_voters(0, 3);

    // Copies of m1 on another machine: one has its peer URL too, the other only its name.
    let (copy, first) = (site.add_machine(), site.peer_url(0));
    let same_url = format!("--initial-advertise-peer-urls={}", site.peer_url(1));
    site.start(copy, &["--name=m1", &same_url]);
    site.wait_for_log(copy, "another process responds at this member's peer URL");
    site.stop(copy);
    let list = format!("--initial-cluster=m0={first},m1={}", site.peer_url(copy));
    site.start(copy, &["--name=m1", &list]);
    site.wait_for_log(copy, &format!("etcdctl member remove {}", ids[1]));
    site.stop(copy);
    assert_eq!(site.wait_for_voters(0, 3), ids);

    // The first member must not bootstrap again while the others are down.
    site.lose_data(0);
    site.kill(1);
    site.kill(2);
    site.start(0, &[]);
    site.wait_for_log(0, "m1 may have its data");
    site.start(1, &[]);
    site.wait_for_log(0, "the cluster has no quorum");
    site.start(2, &[]);
    let new_ids = site.wait_for_voters(0, 3);
    assert!(new_ids[0] != ids[0] && new_ids[1..] == ids[1..], "{ids:?} {new_ids:?}");
    site.wait_for_value(0, "v");
}

#[test]
fn auto_join_without_a_quorum_asks_for_a_recovery_and_joins_after_it() {
    let mut site = Site::running(2, &["--auto-join"]);
    site.ctl(0, "put k v").unwrap();
    site.wait_for_value(1, "v");
    site.lose_data(0);
    site.start(0, &[]);
    site.wait_for_log(0, "too many of its voters have no data");

    site.stop(1);
    let old = site.path("old");
    fs::rename(site.data(1), &old).unwrap();
    let (old, new, url) = (old.display(), site.data(1), site.peer_url(1));
    let new = new.display();
    site.utl(&format!(
        "recover {old} --data-dir={new} --name=m1 --initial-advertise-peer-urls={url}"
    ));
    site.start(1, &[]);
    site.wait_for_voters(1, 2);
    site.wait_for_value(0, "v");
}

#[test]
fn auto_join_resumes_after_a_kill_at_any_step() {
    let mut site = Site::running(
        3,
        &["--auto-join", "--snapshot-count=5", "--snapshot-catchup-entries=1", NO_HEALTH_CHECK],
    );
    for _ in 0..10 {
        site.ctl(0, "put k v").unwrap();
    }
    site.lose_data(2);
    for step in [
        "removed the member that had",
        "added this member as a learner",
        "starting etcd server",
        "published local member",
    ] {
        site.start(2, &[]);
        site.wait_for_log(2, step);
        site.kill(2);
        if step.starts_with("removed") {
            // The kill may have come late.
            site.lose_data(2);
        }
    }
    site.start(2, &[]);
    site.wait_for_voters(0, 3);
    site.wait_for_value(2, "v");
}

#[test]
fn auto_join_promotes_only_a_learner_that_added_itself() {
    let mut site = Site::new(2, &[]);
    site.start(0, &[&format!("--initial-cluster=m0={}", site.peer_url(0))]);
    site.wait_for_voters(0, 1);
    site.ctl(0, &format!("member add m1 --learner --peer-urls={}", site.peer_url(1))).unwrap();
    site.start(1, &["--initial-cluster-state=existing"]);
    site.wait_for_log(1, "ready to serve client requests");
    site.stop(1);
    site.start(1, &["--auto-join"]);
    site.wait_for_log(1, "ready to serve client requests");
    std::thread::sleep(Duration::from_secs(1));
    let members = site.ctl(0, "member list").unwrap();
    let learner = members.lines().find(|line| line.ends_with("true")).unwrap();

    // A member that was killed before its promotion has this file.
    site.kill(1);
    let id = u64::from_str_radix(learner.split(',').next().unwrap(), 16).unwrap();
    let record = site.data(1).join("member/auto-join");
    fs::write(&record, format!(r#"{{"state":"learner","id":{id}}}"#)).unwrap();
    site.start(1, &["--auto-join"]);
    assert_eq!(site.wait_for_voters(0, 2)[1], format!("{id:x}"));
    site.wait_until(1, "the record is deleted", || !record.exists());
}

#[test]
fn auto_join_after_a_removal_needs_permission_and_keeps_the_old_data() {
    const AGAIN: &str = "--auto-join-after-removal";
    let mut site = Site::running(2, &["--auto-join", NO_HEALTH_CHECK]);
    site.ctl(0, "put k v").unwrap();
    let ids = site.wait_for_voters(0, 2);
    site.ctl(0, &format!("member remove {}", ids[1])).unwrap();
    site.wait_for_log(1, "a removed member stays removed");
    let short_list = format!("--initial-cluster=m0={}", site.peer_url(0));
    for flags in [&[][..], &[AGAIN, "--auto-join-only=m0"], &[AGAIN, &short_list]] {
        site.kill(1);
        site.start(1, flags);
        site.wait_for_log(1, "this member was removed from the cluster");
    }
    site.kill(1);
    assert!(!site.data(1).join("removed").exists());
    site.wait_for_voters(0, 1);

    site.start(1, &[AGAIN]);
    assert_ne!(site.wait_for_voters(0, 2)[1], ids[1]);
    site.wait_for_value(1, "v");
    assert!(site.data(1).join("removed/member/snap/db").exists());
}

#[test]
fn auto_join_sends_no_password_without_tls_if_clients_use_tls() {
    let mut site = Site::new(2, &["--auto-join", "--auto-join-password=s3cret"]);
    site.start(0, &[&format!("--initial-cluster=m0={}", site.peer_url(0))]);
    for flag in ["--advertise-client-urls=https://m1.invalid:1", "--auto-join-trusted-ca-file=ca"] {
        site.start(1, &[flag]);
        site.wait_for_log(1, "The password is not sent there");
        site.kill(1);
    }
    site.wait_for_voters(0, 1);
}

#[test]
fn auto_join_does_not_bootstrap_while_unlisted_members_dial_it() {
    let mut site = Site::running(2, &["--auto-join"]);
    site.wait_for_log(1, "this member is a voter now");
    site.lose_data(0);
    // The long timeout gives m1 enough time on a loaded machine.
    let alone = format!("--initial-cluster=m0={}", site.peer_url(0));
    site.start(0, &[&alone, "--election-timeout=20000"]);
    site.wait_for_log(0, "still dial this member's peer URL");
    assert!(!site.data(0).join("member/wal").exists());

    // A member that becomes a cluster of its own must not take its data for that of a removed member later.
    site.stop(1);
    let record = site.data(1).join("member/auto-join");
    fs::write(&record, r#"{"state":"removed"}"#).unwrap();
    site.start(1, &["--auto-join=false", "--force-new-cluster"]);
    site.wait_until(1, "the record is deleted", || !record.exists());
}

#[test]
fn auto_join_logs_in_to_a_cluster_of_real_etcd() {
    let Some(real) = programs::real_or_skip() else { return };
    let newer = embed::NEWER.iter().filter_map(|version| embed::find(version));
    for etcd in newer.chain([real.etcd]) {
        let mut site = Site::new(2, &["--bcrypt-cost=4"]);
        let alone = format!("--initial-cluster=m0={}", site.peer_url(0));
        site.start_program(0, &etcd, &[&alone], &[]);
        site.wait_for_voters(0, 1);
        for command in ["put k v", "user add root:s3cret", "auth enable"] {
            site.ctl(0, command).unwrap();
        }
        site.ctl_flags.push("--user=root:s3cret".to_owned());
        site.start(1, &["--auto-join", "--auto-join-password=n0t-it"]);
        site.wait_for_log(1, "Joining needs the permissions of `member add`");
        site.stop(1);
        assert!(!site.log(1).contains("n0t-it"));
        site.wait_for_voters(0, 1);

        let file = site.path("password");
        fs::write(&file, "s3cret\n").unwrap();
        site.start(1, &["--auto-join", &format!("--auto-join-password-file={}", file.display())]);
        site.wait_for_voters(0, 2);
        site.wait_for_value(1, "v");
        assert!(!site.log(1).contains("s3cret"));
    }
}

#[test]
fn auto_join_in_the_image_restores_and_enables_authentication_only_at_the_bootstrap() {
    const RESTORING: &str = "restoring the backup into a new cluster";
    let source = Site::running(1, &["--auto-join"]);
    let (backup, password) = (source.path("backup.db"), source.path("password"));
    source.ctl(0, "put k old").unwrap();
    source.ctl(0, &format!("snapshot save {}", backup.display())).unwrap();
    // As Windows tools write it. The first member sets the password from this file, and the others log in with it.
    fs::write(&password, "\u{feff}s3cret\r\n").unwrap();

    let mut site = Site::new(3, &["--bcrypt-cost=4", NO_HEALTH_CHECK]);
    site.use_tls();
    let entrypoint = programs::ours().unwrap().etcd.with_file_name("entrypoint");
    let variables = [
        ("ETCD_AUTO_JOIN", "true"),
        ("ETCD_RESTORE_URL", backup.to_str().unwrap()),
        ("ETCD_ROOT_PASSWORD_FILE", password.to_str().unwrap()),
    ];
    site.start_program(0, &entrypoint, &[], &variables);
    site.wait_for_log(0, "m1 may have its data");
    assert!(site.probe(0, "/livez").starts_with("HTTP/1.1 200"));
    for member in [1, 2] {
        site.start_program(member, &entrypoint, &[], &variables);
    }
    // The user of the certificate has no permissions.
    let is_refused = |site: &Site, member| match site.ctl(member, "get k --consistency=s") {
        Ok(value) => panic!("m{member} served {value:?} without authentication"),
        Err(error) => error.contains("permission denied"),
    };
    site.wait_until(0, "it refuses", || is_refused(&site, 0));
    site.wait_until(1, "it refuses", || is_refused(&site, 1));
    site.ctl_flags.push("--user=root:s3cret".to_owned());
    site.wait_for_voters(0, 3);
    site.wait_for_value(2, "old");
    site.ctl(0, "put k new").unwrap();
    assert!(site.log(0).contains(RESTORING) && !site.log(1).contains(RESTORING));

    site.lose_data(0);
    site.start_program(0, &entrypoint, &[], &variables);
    site.wait_for_voters(0, 3);
    site.wait_for_value(0, "new");
    let log = site.log(0);
    assert!(!log.contains(RESTORING) && !log.contains("setup.sock") && !log.contains("s3cret"));
}

#[test]
fn auto_join_in_the_image_serves_no_empty_or_outdated_state_beside_its_backups() {
    let mut site = Site::new(1, &["--auto-join", "--election-timeout=500"]);
    let entrypoint = programs::ours().unwrap().etcd.with_file_name("entrypoint");
    let store = site.path("store");
    let store = store.to_str().unwrap();
    let write_and_lose = |site: &mut Site, value: &str| {
        site.ctl(0, &format!("put k {value}")).unwrap();
        site.wait_until(0, "it has taken a backup", || site.ctl(0, "snapshot create").is_ok());
        site.lose_data(0);
    };
    let mut variables = vec![("ETCD_BACKUP_URL", store)];
    site.start_program(0, &entrypoint, &[], &variables);
    site.wait_for_voters(0, 1);
    write_and_lose(&mut site, "first");
    site.start_program(0, &entrypoint, &[], &variables);
    site.wait_for_log(0, "it has the backups of an earlier cluster");
    site.stop(0);

    variables.push(("ETCD_RESTORE_URL", store));
    site.start_program(0, &entrypoint, &[], &variables);
    site.wait_for_value(0, "first");
    write_and_lose(&mut site, "second");
    site.start_program(0, &entrypoint, &[], &variables);
    site.wait_for_log(0, "To leave those backups behind");
    site.stop(0);

    // The message names the chain that lifts the refusal.
    let log = site.log(0);
    let (_, rest) = log.split_once("latest backup is chain ").unwrap();
    variables.push(("ETCD_RESTORE_CHAIN", rest.split('.').next().unwrap()));
    let with_old_index = [variables.as_slice(), &[("ETCD_RESTORE_TO_INDEX", "5")]].concat();
    let refusals = |site: &Site| site.log(0).matches("latest backup is chain").count();
    let before = refusals(&site);
    site.start_program(0, &entrypoint, &[], &with_old_index);
    site.wait_until(0, "it refuses again", || refusals(&site) > before);
    site.stop(0);
    site.start_program(0, &entrypoint, &[], &variables);
    site.wait_for_value(0, "second");
}

#[test]
fn image_recovers_from_the_data_directory_of_a_survivor() {
    let mut old = Site::running(3, &[]);
    // The write now needs m0's WAL.
    old.stop(2);
    old.wait_until(0, "it accepts a write", || old.ctl(0, "put k last").is_ok());
    (0..2).for_each(|member| old.kill(member));

    let mut site = Site::new(1, &[]);
    let entrypoint = programs::ours().unwrap().etcd.with_file_name("entrypoint");
    let survivor = old.data(0);
    let variables = [("ETCD_AUTO_JOIN", "true"), ("ETCD_RESTORE_URL", survivor.to_str().unwrap())];
    site.start_program(0, &entrypoint, &[], &variables);
    site.wait_for_value(0, "last");
    site.wait_for_voters(0, 1);
}

#[test]
fn image_without_auto_join_creates_no_empty_cluster_beside_its_backups() {
    let mut site = Site::new(3, &["--election-timeout=500", NO_HEALTH_CHECK]);
    let entrypoint = programs::ours().unwrap().etcd.with_file_name("entrypoint");
    let file = site.path("runtime.yaml");
    fs::write(&file, format!("backup-url: {}\n", site.path("store").display())).unwrap();
    let variables = [("ETCD_RUNTIME_CONFIG_FILE", file.to_str().unwrap())];
    // With an empty store, the first member does not wait for the others.
    site.start_program(0, &entrypoint, &[], &variables);
    site.wait_for_log(0, "now serving peer/client/metrics");
    site.start_program(1, &entrypoint, &[], &variables);
    site.wait_until(0, "it accepts writes", || site.ctl(0, "put k v").is_ok());
    site.wait_until(0, "it has taken a backup", || site.ctl(0, "snapshot create").is_ok());
    // These backups are those of its own cluster, whose members differ from its list by now.
    site.ctl(0, "member add spare --learner --peer-urls=http://127.0.0.1:1").unwrap();
    site.start_program(2, &entrypoint, &[], &variables);
    site.wait_for_value(2, "v");

    (0..3).for_each(|member| site.lose_data(member));
    (0..3).for_each(|member| site.start_program(member, &entrypoint, &[], &variables));
    let has_refused = |member| site.log(member).contains("the backups of an earlier cluster");
    testenv::wait_until("a member refuses", || (0..3).any(has_refused));
}

#[test]
fn auto_join_in_the_image_enables_authentication_in_a_cluster_that_has_none() {
    let mut site = Site::running(3, &["--auto-join", "--bcrypt-cost=4", NO_HEALTH_CHECK]);
    let entrypoint = programs::ours().unwrap().etcd.with_file_name("entrypoint");
    site.lose_data(2);
    site.start_program(2, &entrypoint, &[], &[("ETCD_ROOT_PASSWORD", "s3cret")]);
    site.wait_until(2, "it refuses", || match site.ctl(2, "get k --consistency=s") {
        Ok(value) => panic!("m2 served {value:?} without authentication"),
        Err(error) => error.contains("user name is empty"),
    });
}
