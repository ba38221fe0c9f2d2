//! Members by name, `member shrink`, `member replace`, automatic promotion and the comparison of hashes, in clusters of real processes.
//!
//! Most of the time goes into waiting: etcd refuses many changes until the members have been connected for five seconds.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use proto::etcdserverpb as pb;
use serde_json::Value;
use testkit::api::Api;
use testkit::embed;

use super::*;
use crate::auto_join::site::Site;
use crate::common;

/// A site whose members run one binary, with the commands that these tests need.
struct Cluster {
    site: Site,
    program: PathBuf,
    /// More flags for every etcdctl command.
    flags: Vec<&'static str>,
}

impl Cluster {
    /// Starts the members `m0` to `m{count - 1}`, and prepares one more.
    fn start(program: &Path, count: usize, flags: &[&str]) -> Self {
        // The tests choose the leader, so a busy machine must not cause an election.
        let common = ["--election-timeout=3000", "--unsafe-no-fsync", "--bcrypt-cost=4"];
        let mut site = Site::new(count, &common);
        (0..count).for_each(|index| site.start_program(index, program, flags, &[]));
        (0..count).for_each(|index| drop(site.wait_for_voters(index, count)));
        site.add_machine();
        Self { site, program: program.to_owned(), flags: vec!["--command-timeout=30s"] }
    }

    /// Starts a member that was added, with an empty data directory.
    fn join(&mut self, index: usize, initial_cluster: &str, flags: &[&str]) {
        if self.site.data(index).exists() {
            self.site.lose_data(index);
        }
        let initial = format!("--initial-cluster={initial_cluster}");
        let joining = [initial.as_str(), "--initial-cluster-state=existing"];
        self.site.start_program(index, &self.program, &[&joining, flags].concat(), &[]);
    }

    /// Returns members in the form of `--initial-cluster`.
    fn list(&self, indexes: std::ops::Range<usize>) -> String {
        let entry = |index| format!("m{index}={}", self.site.peer_url(index));
        indexes.map(entry).collect::<Vec<_>>().join(",")
    }

    /// Returns an etcdctl command with one member as its endpoint.
    fn at(&self, index: usize, line: &str) -> Command {
        let words: Vec<&str> = line.split(' ').chain(self.flags.iter().copied()).collect();
        etcdctl(&self.site.client_url(index), &words)
    }

    fn id(&self, index: usize) -> String {
        let list = output(self.at(0, "member list"));
        let url = format!(" {},", self.site.peer_url(index));
        let line = list.lines().find(|line| line.contains(&url)).unwrap();
        line.split(',').next().unwrap().to_owned()
    }

    /// Returns the sorted names of the members, with `?` after a learner.
    fn names(&self) -> String {
        let list = output(self.at(0, "member list"));
        let name = |line: &str| {
            let mark = if line.ends_with("true") { "?" } else { "" };
            format!("{}{mark}", line.split(", ").nth(2).unwrap())
        };
        let mut names: Vec<String> = list.lines().map(name).collect();
        names.sort();
        names.join(" ")
    }

    /// Waits for a condition. Fails if `m0` exits first.
    fn wait_until(&self, what: &str, holds: impl FnMut() -> bool) {
        self.site.wait_until(0, what, holds);
    }

    fn make_leader(&self, index: usize) {
        let line = format!("move-leader {} --cluster", self.id(index));
        self.wait_until("the leader has moved", || {
            self.at(0, &line).timed_output().unwrap().status.success()
        });
    }

    fn add_learner(&self, index: usize) {
        let add =
            format!("member add m{index} --learner --peer-urls={}", self.site.peer_url(index));
        self.wait_until("the learner is added", || {
            self.at(0, &add).timed_output().unwrap().status.success()
        });
    }
}

fn ours() -> PathBuf {
    programs::ours().unwrap().etcd
}

/// Parses JSON output into `event name` for each line.
fn events(output: &str) -> Vec<String> {
    let event = |line| {
        let event: Value = serde_json::from_str(line).unwrap();
        let name = event["member"]["name"].as_str().unwrap_or_default();
        format!("{} {name}", event["event"].as_str().unwrap()).trim().to_owned()
    };
    output.lines().map(event).collect()
}

/// Writes new keys until `stop` is set, and returns those that were acknowledged.
fn write_until(url: &str, stop: &AtomicBool) -> Vec<String> {
    common::runtime().block_on(async {
        let api = Api::connect(url).await.unwrap();
        let (mut written, deadline) = (Vec::new(), Instant::now() + PATIENCE);
        for number in
            (0..).take_while(|_| !stop.load(Ordering::Relaxed) && Instant::now() < deadline)
        {
            let key = format!("k{number}");
            let put = api.put(pb::PutRequest { key: key.clone().into(), ..Default::default() });
            // A proposal can get lost in a leadership transfer.
            if let Ok(Ok(_)) = tokio::time::timeout(Duration::from_secs(1), put).await {
                written.push(key);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        written
    })
}

#[test]
fn shrink_goes_from_five_members_to_three_and_to_one_while_a_client_writes() {
    let mut cluster = Cluster::start(&ours(), 5, &[]);
    cluster.flags.push("--dial-timeout=3s");
    cluster.add_learner(5);
    cluster.make_leader(3);
    cluster.site.kill(4);
    let stop = AtomicBool::new(false);
    let url = cluster.site.client_url(0);
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write_until(&url, &stop));
        // The command's only endpoint is among the members that it removes.
        let to_three = format!("member shrink -w json --keep={}", cluster.list(0..3));
        let done = events(&output(cluster.at(3, &to_three)));
        assert!(done[1].starts_with("move-leader m"), "{done:?}");
        let removed: Vec<_> = done.iter().filter(|event| event.starts_with("remove")).collect();
        assert_eq!(removed, ["remove", "remove m4", "remove m3"]);
        assert_eq!(events(&output(cluster.at(0, &to_three))), ["done"]);

        let planned = output(cluster.at(0, "member shrink --keep=m0 --dry-run"));
        assert_eq!(planned.matches("Would remove member ").count(), 2, "{planned}");
        assert_eq!(cluster.names(), "m0 m1 m2");
        let printed = output(cluster.at(0, "member shrink --keep=m0"));
        assert!(printed.ends_with(&format!("Done. The members are {} (m0)\n", cluster.id(0))));
        stop.store(true, Ordering::Relaxed);
        writer.join().unwrap()
    });
    let stored = output(cluster.at(0, "get k --prefix --keys-only"));
    assert!(!written.is_empty());
    assert!(written.iter().all(|key| stored.lines().any(|line| line == key)));
}

#[test]
fn shrink_and_replace_change_nothing_while_a_member_that_stays_is_down() {
    let mut cluster = Cluster::start(&ours(), 3, &[]);
    cluster.flags.push("--dial-timeout=2s");
    cluster.make_leader(0);
    cluster.site.kill(1);
    let refused = |line: &str, part: &str| {
        let (code, text) = failure(cluster.at(0, line));
        assert!(code == Some(1) && text.contains(part), "{line}: {code:?} {text}");
    };
    refused("member shrink --keep=m0,m1 --dry-run", "(m1) is not healthy");
    refused("member shrink --keep=m0,m1 --timeout=2s", "not finished after 2s");
    refused("member shrink --keep=other", "--keep names none of the members");
    let (id, url) = (cluster.id(2), &cluster.site.peer_url(2));
    refused(&format!("member replace {id} m2 --peer-urls={url}"), "would lose the quorum");
    assert_eq!(cluster.names(), "m0 m1 m2");

    // An upgrade that removes no member must not depend on the cluster's health.
    cluster.site.kill(2);
    cluster.wait_until("it has lost the quorum", || {
        output(cluster.at(0, "endpoint status")).contains("etcdserver: no leader")
    });
    assert!(output(cluster.at(0, "member shrink --keep=m0,m1,m2,m3")).starts_with("Done."));
    let unchanged = output(cluster.at(1, "member shrink --keep=m0,m1 --previous=m0"));
    assert!(unchanged.starts_with("Nothing to remove"), "{unchanged}");
    // The chart's hook can run before its Secrets exist.
    let missing = "--cacert=/absent --cert=/absent --key=/absent --user=root";
    let command = format!("member shrink --keep=m0 --previous=m0 {missing}");
    assert_eq!(output(cluster.at(1, &command)), unchanged);
}

#[test]
fn shrink_refuses_endpoints_of_two_clusters() {
    let clusters = [(); 2].map(|()| Cluster::start(&ours(), 1, &[]));
    let second = format!("member shrink --keep=m0 --endpoints={}", clusters[1].site.client_url(0));
    let (_, text) = failure(clusters[0].at(0, &second));
    assert!(text.contains("different clusters"), "{text}");
}

/// Replaces the leader of three members, with authentication on. `is_interrupted` starts from a removal without an addition.
fn replace_member(program: &Path, is_interrupted: bool) {
    let mut cluster = Cluster::start(program, 3, &[]);
    for line in ["put key value", "user add root:secret", "auth enable"] {
        output(cluster.at(0, line));
    }
    cluster.flags.extend(["--user=root:secret", "--dial-timeout=10s"]);
    cluster.make_leader(2);
    let old = cluster.id(2);
    let replace =
        format!("member replace {old} m2 -w json --peer-urls={}", cluster.site.peer_url(2));
    let wrong = [&replace.split(' ').collect::<Vec<_>>()[..], &["--user=root:wrong"]].concat();
    let (_, text) = failure(etcdctl(&cluster.site.client_url(0), &wrong));
    assert!(text.contains("authentication failed"), "{text}");

    let mut expected = vec!["remove m2", "add m2", "start"];
    if is_interrupted {
        output(cluster.at(0, "member shrink --keep=m0,m1"));
        expected.remove(0);
    }
    let mut first = events(&output(cluster.at(0, &format!("{replace} --no-wait"))));
    first.retain(|event| !event.starts_with("move-leader"));
    assert_eq!(first, expected);
    cluster.site.kill(2);

    let mut second = Running::of(cluster.at(0, &replace));
    let mut lines = testenv::lines(second.0.stdout.take().unwrap()).map(Result::unwrap);
    let start: Value = serde_json::from_str(&lines.next().unwrap()).unwrap();
    cluster.join(2, start["environment"]["ETCD_INITIAL_CLUSTER"].as_str().unwrap(), &[]);
    assert_eq!(events(&lines.collect::<Vec<_>>().join("\n")), ["promote m2", "done"]);
    assert_eq!(second.exit_code(), Some(0));

    // The new member has the old name and URL, but is not replaced again.
    assert_eq!(events(&output(cluster.at(0, &replace))), ["done"]);
    assert_eq!(cluster.names(), "m0 m1 m2");
    assert_ne!(cluster.id(2), old);
    assert_eq!(output(cluster.at(2, "get key")), "key\nvalue\n");
}

#[test]
fn replace_continues_after_interruptions_in_retcd_and_real_etcd() {
    let mut cases = vec![(ours(), false), (ours(), true)];
    if embed::are_there_or_skip() {
        cases.extend(embed::VERSIONS.iter().map(|version| (embed::find(version).unwrap(), false)));
    }
    std::thread::scope(|scope| {
        for (program, is_interrupted) in &cases {
            let thread = std::thread::Builder::new().name(program.display().to_string());
            thread.spawn_scoped(scope, || replace_member(program, *is_interrupted)).unwrap();
        }
    });
}

#[test]
fn leader_promotes_a_running_learner_only_with_the_feature_gate() {
    let timing = ["--heartbeat-interval=30", "--election-timeout=300"];
    let gate = [&timing[..], &["--feature-gates=AutoPromoteLearners=true"]].concat();
    let [mut off, mut on, absent] =
        [&timing[..], &gate, &gate].map(|flags| Cluster::start(&ours(), 1, flags));
    absent.add_learner(1);
    off.add_learner(1);
    off.join(1, &off.list(0..2), &timing);
    off.wait_until("it has a learner", || off.names() == "m0 m1?");
    // Real etcd has no status for the leader to read.
    on.program = embed::find("3.5").unwrap_or_else(ours);
    on.add_learner(1);
    on.join(1, &on.list(0..2), &timing);
    on.wait_until("it has promoted the learner", || on.names() == "m0 m1");
    assert_eq!((off.names().as_str(), absent.names().as_str()), ("m0 m1?", "? m0"));
}

#[test]
fn commands_take_names_and_a_repeated_replace_keeps_the_new_member() {
    let mut cluster = Cluster::start(&ours(), 3, &[]);
    cluster.make_leader(1);
    let moved = output(cluster.at(2, "move-leader m0 --cluster"));
    assert!(moved.trim_end().ends_with(&cluster.id(0)), "{moved}");
    let (code, text) = failure(cluster.at(0, "member remove m9"));
    assert!(code == Some(128) && text.contains("no member is named \"m9\""), "{text}");
    let url = cluster.site.peer_url(2);
    let updated = output(cluster.at(0, &format!("member update m2 --peer-urls={url}")));
    assert!(updated.contains(&cluster.id(2)), "{updated}");

    cluster.site.kill(2);
    let replace = format!("member replace m2 m2 --peer-urls={url} -w json --no-wait");
    assert!(failure(cluster.at(0, &replace)).1.contains("add --yes"));
    let confirmed = format!("{replace} --yes");
    assert_eq!(events(&output(cluster.at(0, &confirmed))), ["remove m2", "add m2", "start"]);
    let new = cluster.id(2);
    assert_eq!(events(&output(cluster.at(0, &confirmed))), ["start"]);
    cluster.join(2, &cluster.list(0..3), &[]);
    cluster.wait_until("the learner has started", || cluster.names() == "m0 m1 m2?");
    assert_eq!(events(&output(cluster.at(0, &confirmed))), ["promote m2", "done"]);
    assert_eq!(events(&output(cluster.at(0, &confirmed))), ["done"]);
    cluster.site.kill(2);
    assert!(failure(cluster.at(0, &replace)).1.contains(&new));
    assert!(output(cluster.at(0, "member remove m2")).contains(&new));
}

#[test]
fn hashes_are_equal_during_writes_and_after_a_compaction_but_not_with_a_member_down() {
    let mut programs = vec![ours()];
    if embed::are_there_or_skip() {
        programs.extend(embed::VERSIONS.iter().map(|version| embed::find(version).unwrap()));
    }
    let compare = "endpoint hashkv --cluster --compare";
    for program in programs {
        let mut cluster = Cluster::start(&program, 3, &[]);
        let compact_and_compare = || {
            output(cluster.at(0, "compaction --current"));
            assert!(output(cluster.at(0, compare)).contains("All 3 members have the same hash"));
        };
        let stop = AtomicBool::new(false);
        let url = &cluster.site.client_url(0);
        std::thread::scope(|scope| {
            scope.spawn(|| write_until(url, &stop));
            for _ in 0..10 {
                compact_and_compare();
            }
            stop.store(true, Ordering::Relaxed);
        });
        compact_and_compare();

        cluster.site.kill(2);
        cluster.flags = vec!["--command-timeout=2s"];
        assert_eq!(failure(cluster.at(0, compare)).0, Some(1), "{program:?}");
    }
}

#[test]
fn hash_comparison_fails_for_other_data_missing_writes_and_a_repeated_member() {
    let clusters = [(); 2].map(|()| Cluster::start(&ours(), 1, &[]));
    let compare_with = |index: usize, timeout: &str| {
        let endpoints = [0, index].map(|index| clusters[index].site.client_url(0));
        let arguments = ["endpoint", "hashkv", "--compare", "--command-timeout", timeout];
        failure(etcdctl(&endpoints.join(","), &arguments)).0
    };
    // The hashes are equal, but the clusters are separate.
    assert_eq!(compare_with(1, "30s"), Some(1));
    assert_eq!(compare_with(0, "30s"), Some(1));
    output(clusters[0].at(0, "put key right"));
    assert_eq!(compare_with(1, "1s"), Some(1));
    output(clusters[1].at(0, "put key wrong"));
    assert_eq!(compare_with(1, "30s"), Some(6));
}
