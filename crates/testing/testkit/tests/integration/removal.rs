//! Only a removal by its own cluster stops a member, and the last voter is never removed.

use std::fs;
use std::path::PathBuf;

use testenv::Stranger;
use testkit::embed;

use crate::auto_join::NO_HEALTH_CHECK;
use crate::auto_join::site::Site;

/// The settings of the chart.
const REJOINS: &[&str] = &["--auto-join", "--auto-join-after-removal"];
const STOPS: &str = "this member was removed from the cluster";

fn record(site: &Site, member: usize) -> PathBuf {
    site.data(member).join("member/auto-join")
}

#[test]
fn no_status_of_a_stranger_at_a_peers_address_stops_a_member() {
    let mut site =
        Site::running(3, &[REJOINS, &[NO_HEALTH_CHECK, "--heartbeat-interval=20"]].concat());
    site.ctl(0, "put k v").unwrap();
    let ids = site.wait_for_voters(0, 3);
    site.wait_until(1, "it has joined", || !record(&site, 1).exists());
    site.kill(2);
    let stranger = Stranger::start(site.peer_address(2)).unwrap();
    for path in ["/raft", "/raft/stream/message", "/raft/stream/msgapp"] {
        site.wait_until(0, &format!("{path} has had every status"), || stranger.has_sent_all(path));
    }
    for member in [0, 1] {
        site.wait_for_value(member, "v");
        assert!(!record(&site, member).exists() && !site.log(member).contains("permanently"));
    }
    assert_eq!(site.wait_for_voters(0, 3), ids);
}

/// The member is down during its removal, so only a peer's response can tell it.
#[test]
fn member_learns_of_its_removal_from_retcd_and_from_etcd() {
    let mut programs = vec![testkit::programs::ours().unwrap().etcd];
    if embed::are_there_or_skip() {
        programs.extend(embed::VERSIONS.iter().filter_map(|version| embed::find(version)));
    }
    for program in programs {
        let mut site = Site::new(2, &[NO_HEALTH_CHECK]);
        let alone = format!("--initial-cluster=m0={}", site.peer_url(0));
        site.start_program(0, &program, &[&alone, "--election-timeout=500"], &[]);
        site.wait_for_voters(0, 1);
        site.ctl(0, "put k v").unwrap();
        // It stays a learner, so that its removal needs no second voter.
        let flags = ["--auto-join", "--learner-serve-reads"];
        site.start(1, &flags);
        site.wait_for_log(1, "this member stays a learner");
        site.wait_until(1, "it has joined", || !record(&site, 1).exists());
        site.stop(1);
        let members = site.ctl(0, "member list").unwrap();
        let learner = members.lines().find(|line| line.ends_with("true")).unwrap();
        site.ctl(0, &format!("member remove {}", learner.split(',').next().unwrap())).unwrap();
        site.start(1, &flags);
        site.wait_for_log(1, STOPS);
        assert!(site.log(1).contains("told-by") && record(&site, 1).exists(), "{program:?}");
    }
}

/// 0.4.0 wrote this record after a status 403 from any server.
#[test]
fn removal_that_an_earlier_release_has_recorded_counts_only_if_the_cluster_confirms_it() {
    let mut site = Site::running(3, &[REJOINS, &[NO_HEALTH_CHECK]].concat());
    site.ctl(0, "put k v").unwrap();
    let ids = site.wait_for_voters(0, 3);
    let record_removal = |site: &Site, member| {
        fs::write(record(site, member), r#"{"state":"removed"}"#).unwrap();
    };
    for member in 0..3 {
        site.kill(member);
        record_removal(&site, member);
    }
    (0..3).for_each(|member| site.start(member, &[]));
    for member in 0..3 {
        site.wait_for_value(member, "v");
        site.wait_until(member, "the record is deleted", || !record(&site, member).exists());
        assert!(!site.data(member).join("removed").exists());
    }
    assert_eq!(site.wait_for_voters(0, 3), ids);

    site.stop(2);
    site.ctl(0, &format!("member remove {}", ids[2])).unwrap();
    record_removal(&site, 2);
    site.start(2, &[]);
    site.wait_for_log(2, STOPS);
    site.kill(2);
    site.start(2, &[]);
    assert_ne!(site.wait_for_voters(0, 3)[2], ids[2]);
    site.wait_for_value(2, "v");
}

#[test]
fn data_in_which_etcd_has_removed_the_last_voter_starts_and_can_be_recovered() {
    if !embed::are_there_or_skip() {
        return;
    }
    let mut site = Site::new(1, &[NO_HEALTH_CHECK]);
    site.start_program(0, &embed::find("3.5").unwrap(), &["--election-timeout=500"], &[]);
    let remove = format!("member remove {}", site.wait_for_voters(0, 1)[0]);
    site.ctl(0, "put k v").unwrap();
    site.ctl(0, &format!("{remove} --command-timeout=1s")).unwrap_err();
    site.wait_for_log(0, "removed all voters");
    site.kill(0);

    let (old, new) = (site.data(0), site.path("recovered"));
    let (from, to, url) = (old.display(), new.display(), site.peer_url(0));
    site.utl(&format!(
        "recover {from} --data-dir={to} --name=m0 --initial-advertise-peer-urls={url}"
    ));
    for flags in [&[&*format!("--data-dir={to}")][..], &["--force-new-cluster"], &[]] {
        site.start(0, flags);
        site.wait_for_value(0, "v");
        let remove = format!("member remove {}", site.wait_for_voters(0, 1)[0]);
        assert!(site.ctl(0, &remove).unwrap_err().contains("not enough started members"));
        site.stop(0);
    }
}

/// The record of the removal has replaced the one that says that the learner promotes itself.
#[test]
fn learner_with_a_wrong_removal_record_of_0_4_is_promoted() {
    let mut site = Site::running(1, &[NO_HEALTH_CHECK]);
    let learner = site.add_machine();
    let url = site.peer_url(learner);
    site.ctl(0, &format!("member add m1 --learner --peer-urls {url}")).unwrap();
    let list = format!("--initial-cluster=m0={},m1={url}", site.peer_url(0));
    site.start(learner, &[&list, "--initial-cluster-state=existing"]);
    site.wait_for_log(learner, "ready to serve client requests");
    site.stop(learner);
    fs::write(record(&site, learner), r#"{"state":"removed"}"#).unwrap();
    site.start(learner, &[&list, "--auto-join"]);
    site.wait_for_voters(0, 2);
}

/// No peer can respond to it with status 403.
#[test]
fn member_whose_peers_are_all_gone_finds_its_removal_in_the_member_list() {
    let mut site = Site::running(1, &[NO_HEALTH_CHECK]);
    let (removed, successor) = (site.add_machine(), site.add_machine());
    let list = |site: &Site, members: [usize; 2]| {
        let entries = members.map(|member| format!("m{member}={}", site.peer_url(member)));
        format!("--initial-cluster={}", entries.join(","))
    };
    site.start(removed, &["--auto-join", "--learner-serve-reads", &list(&site, [0, removed])]);
    site.wait_for_log(removed, "this member stays a learner");
    site.stop(removed);
    site.ctl(0, "member remove m1").unwrap();
    site.start(successor, &["--auto-join", &list(&site, [0, successor])]);
    site.wait_for_voters(successor, 2);
    site.ctl(successor, "move-leader m2 --cluster").unwrap();
    site.ctl(successor, "member remove m0").unwrap();
    site.kill(0);

    fs::write(record(&site, removed), r#"{"state":"removed"}"#).unwrap();
    site.start(removed, &["--auto-join", &list(&site, [successor, removed])]);
    site.wait_for_log(removed, STOPS);
}
