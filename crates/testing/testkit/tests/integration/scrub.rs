//! Scrubbing, quarantine and repair, with real processes whose databases are damaged.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use proto::etcdserverpb as pb;
use testenv::CommandExt as _;
use testkit::api::{Api, Request};
use testkit::cluster::{Cluster, Config, Kind};
use testkit::embed;

use crate::common;
use crate::http::get;

/// Repairs wait for multiples of this timeout, so it cannot be longer.
const ELECTION_TIMEOUT: &str = "--election-timeout=2000";
const SCRUB: &str = "--scrub-interval=100ms";
const VALUE: &[u8] = b"the value that gets damaged";
const DAMAGED: &str = "the database is damaged";
const OTHERS_DIFFER: &str = "scrubbing found members whose data differs from this member's";
const QUARANTINED: &str = "member is quarantined because its database is damaged";
const NO_SOURCE: &str =
    "rejecting a membership change, because no voter with an intact database would remain";
const REPAIRED: &str =
    "auto-repair: replaced the database; check the disk, and delete any damaged file";

fn flags(scrubs: bool) -> Vec<String> {
    [ELECTION_TIMEOUT].into_iter().chain(scrubs.then_some(SCRUB)).map(str::to_owned).collect()
}

/// Runs a test on a cluster that has [`VALUE`] under the key `victim`. The first member scrubs, and so do the others if all are ours.
fn with_cluster(kinds: &[&str], test: impl AsyncFnOnce(&mut Cluster) -> Result<()>) {
    let folder = tempfile::Builder::new().prefix("retcd-scrub-").tempdir().unwrap();
    let are_ours = kinds.iter().all(|kind| *kind == "ours");
    let config = Config {
        kinds: kinds.iter().map(|kind| Kind::parse(kind).unwrap()).collect(),
        flags: flags(are_ours),
        folder: folder.path().to_owned(),
        is_proxied: false,
        has_disks: false,
    };
    let result = common::runtime().block_on(async {
        let mut cluster = Cluster::start(config).await?;
        if !are_ours {
            restart(&mut cluster, 0, true).await?;
            cluster.wait_healthy(testenv::TIMEOUT).await?;
        }
        put(api(&cluster, 0), "victim", VALUE).await;
        // Later rows go to other pages.
        for number in 0..8 {
            put(api(&cluster, 0), &format!("filler{number}"), &[b'x'; 900]).await;
        }
        test(&mut cluster).await
    });
    if let Err(error) = result {
        panic!("{error:#}\nkept logs and data directories in {}", folder.keep().display());
    }
}

fn api(cluster: &Cluster, node: usize) -> &Api {
    cluster.nodes()[node].api()
}

async fn put(api: &Api, key: &str, value: &[u8]) -> i64 {
    let (key, value) = (key.to_owned().into(), value.to_vec().into());
    let request = pb::PutRequest { key, value, ..Default::default() };
    // A put fails if the leader changes meanwhile.
    let deadline = Instant::now() + testenv::TIMEOUT;
    loop {
        match api.put(request.clone()).await {
            Ok(response) => return response.header.unwrap().revision,
            Err(refusal) => assert!(Instant::now() < deadline, "{refusal:?}"),
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn read_victim() -> pb::RangeRequest {
    pb::RangeRequest { key: "victim".into(), serializable: true, ..Default::default() }
}

async fn restart(cluster: &mut Cluster, node: usize, scrubs: bool) -> Result<()> {
    cluster.stop_node(node).await?;
    cluster.set_flags(flags(scrubs));
    cluster.start_node(node)
}

/// Restarts a member with frequent backups to a folder of its own.
async fn restart_with_backups(cluster: &mut Cluster, node: usize, scrubs: bool) -> Result<()> {
    cluster.stop_node(node).await?;
    let url = format!("--backup-url={}", backup_folder(cluster, node).display());
    cluster.set_flags([flags(scrubs), vec![url, "--backup-interval=200ms".to_owned()]].concat());
    cluster.start_node(node)
}

fn backup_folder(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.nodes()[node].data_dir().with_extension("backups")
}

async fn until_backed_up(cluster: &Cluster, node: usize, more: f64) -> Result<()> {
    let count = || metric(cluster, node, "retcd_backup_successes_total").unwrap();
    let before = count();
    until("backups", async || count() >= before + more).await
}

/// Checks that the first member takes no backup while the second one takes several.
async fn check_no_backups(cluster: &Cluster) -> Result<()> {
    let newest_manifest = || {
        let entries = std::fs::read_dir(backup_folder(cluster, 0)).unwrap();
        let paths = entries.map(|entry| entry.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|end| end == "json")).max()
    };
    let is_idle = async || metric(cluster, 0, "retcd_backup_inflight") == Some(0.0);
    until("the end of a running backup", is_idle).await?;
    let newest = newest_manifest().unwrap();
    until_backed_up(cluster, 1, 4.0).await?;
    assert_eq!(newest_manifest(), Some(newest));
    Ok(())
}

async fn until(what: &str, mut is_true: impl AsyncFnMut() -> bool) -> Result<()> {
    let deadline = Instant::now() + testenv::TIMEOUT;
    while !is_true().await {
        ensure!(Instant::now() < deadline, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

async fn until_logged(cluster: &Cluster, node: usize, message: &str) -> Result<()> {
    until(message, async || cluster.logged(node, message).unwrap() > 0).await
}

/// Returns the status code and the body.
fn http(cluster: &Cluster, node: usize, path: &str) -> (u16, String) {
    let address = cluster.nodes()[node].client_url.strip_prefix("http://").unwrap();
    let (head, body) = get(address, path);
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body)
}

fn metric(cluster: &Cluster, node: usize, series: &str) -> Option<f64> {
    testenv::metric(&http(cluster, node, "/metrics").1, series)
}

fn file(cluster: &Cluster, node: usize, name: &str) -> PathBuf {
    cluster.nodes()[node].data_dir().join("member").join(name)
}

/// Flips a bit for each copy of [`VALUE`] in the first megabyte of a file. `place` maps the copy's offset to that of the bit.
fn flip(path: &Path, place: fn(usize) -> usize) {
    let file = std::fs::File::options().read(true).write(true).open(path).unwrap();
    let mut content = vec![0; 1 << 20];
    let len = file.read_at(&mut content, 0).unwrap();
    let copies = content[..len].windows(VALUE.len()).enumerate().filter(|(_, at)| *at == VALUE);
    let places: Vec<usize> = copies.map(|(offset, _)| place(offset)).collect();
    assert!(!places.is_empty(), "the value is not in {}", path.display());
    for at in places {
        file.write_all_at(&[content[at] ^ 0x20], at as u64).unwrap();
    }
}

async fn damage_database(cluster: &Cluster, node: usize, place: fn(usize) -> usize) -> Result<()> {
    cluster.wait_revision(node, cluster.revision().await?).await?;
    // This commits all rows.
    api(cluster, node).defragment().await.unwrap();
    flip(&file(cluster, node, "snap/db"), place);
    Ok(())
}

/// Maps the offset of a value to the first byte of its page, which is the page's number.
fn page_number(value: usize) -> usize {
    value - value % rustix::param::page_size()
}

/// Stops a member that has applied everything, and flips a bit in its database.
async fn stop_and_damage(
    cluster: &mut Cluster,
    node: usize,
    place: fn(usize) -> usize,
) -> Result<()> {
    cluster.wait_revision(node, 10).await?;
    cluster.stop_node(node).await?;
    flip(&file(cluster, node, "snap/db"), place);
    Ok(())
}

/// Runs `etcdutl defrag`, and returns whether it has succeeded.
fn defrag(cluster: &Cluster, node: usize, flags: &[&str]) -> bool {
    let mut etcdutl =
        std::process::Command::new(testkit::programs::ours().unwrap().etcdutl.unwrap());
    etcdutl.args(["defrag", "--data-dir"]).arg(cluster.nodes()[node].data_dir()).args(flags);
    etcdutl.timed_output().unwrap().status.success()
}

/// Waits for the quarantine of the first member, and checks what clients and operators see.
async fn check_quarantine(cluster: &Cluster) -> Result<()> {
    until("the marker", async || file(cluster, 0, "QUARANTINED").exists()).await?;
    let advice = format!("etcdctl member remove {:x}", cluster.nodes()[0].id);
    let log = || std::fs::read_to_string(cluster.nodes()[0].log_path()).unwrap();
    let address = cluster.nodes()[0].client_url.strip_prefix("http://").unwrap();
    until("the advice", async || {
        log().contains(&advice) && std::net::TcpStream::connect(address).is_ok()
    })
    .await?;
    assert!(api(cluster, 0).status().await.is_err(), "gRPC is not served");
    let codes = ["/livez", "/readyz", "/health"].map(|path| http(cluster, 0, path).0);
    assert_eq!(codes, [200, 503, 503]);
    assert_eq!(metric(cluster, 0, "retcd_scrub_quarantined"), Some(1.0));
    until("another leader", async || metric(cluster, 0, "etcd_server_is_leader") == Some(0.0))
        .await?;
    for node in [1, 2] {
        put(api(cluster, node), "later", b"1").await;
        assert_eq!(api(cluster, node).range(read_victim()).await.unwrap().kvs[0].value, VALUE);
        assert_eq!(api(cluster, node).status().await.unwrap().errors, [""; 0], "no alarm");
    }
    Ok(())
}

/// Waits until a member that no other member can repair has named the ways on, and checks that it returns no value.
async fn check_serves_nothing(cluster: &Cluster, node: usize) -> Result<()> {
    let log = || std::fs::read_to_string(cluster.nodes()[node].log_path()).unwrap();
    let address = cluster.nodes()[node].client_url.strip_prefix("http://").unwrap();
    until_logged(cluster, node, QUARANTINED).await?;
    for way in ["etcdutl recover", "etcdutl snapshot restore", "--accept-damage"] {
        assert!(log().contains(way), "{way}");
    }
    until("the client port", async || std::net::TcpStream::connect(address).is_ok()).await?;
    let codes = ["/livez", "/readyz"].map(|path| http(cluster, node, path).0);
    assert_eq!(codes, [200, 503]);
    assert!(api(cluster, node).range(read_victim()).await.is_err());
    assert!(api(cluster, node).status().await.is_err(), "gRPC is not served");
    Ok(())
}

/// Waits for a member's repair, and checks its result.
async fn check_repair(cluster: &Cluster, node: usize) -> Result<()> {
    until_logged(cluster, node, REPAIRED).await?;
    put(api(cluster, node), "later", b"2").await;
    assert_eq!(api(cluster, node).range(read_victim()).await.unwrap().kvs[0].value, VALUE);
    assert!(
        file(cluster, node, "db.damaged").exists() && !file(cluster, node, "QUARANTINED").exists()
    );
    Ok(())
}

#[test]
fn damaged_member_only_votes_and_is_repaired_while_the_quorum_needs_it() {
    with_cluster(&["ours"; 3], async |cluster| {
        cluster.set_variable(0, "ETCD_AUTO_REPAIR", "false");
        for node in [0, 1] {
            restart_with_backups(cluster, node, true).await?;
        }
        cluster.wait_healthy(testenv::TIMEOUT).await?;
        until_backed_up(cluster, 0, 1.0).await?;
        cluster.move_leader(0).await?;
        let key = "idle".into();
        let watch = api(cluster, 0).watch(pb::WatchCreateRequest { key, ..Default::default() });
        let mut watch = watch.await.unwrap();
        damage_database(cluster, 0, |value| value).await?;
        assert!(watch.next().await.is_err());
        check_quarantine(cluster).await?;
        check_no_backups(cluster).await?;

        restart_with_backups(cluster, 0, false).await?;
        check_quarantine(cluster).await?;
        check_no_backups(cluster).await?;
        cluster.kill_node(1)?;
        cluster.wait_writes_accepted(&[2], testenv::TIMEOUT).await?;

        cluster.set_variable(0, "ETCD_AUTO_REPAIR", "true");
        restart(cluster, 0, false).await?;
        // The writes during the transfer are replayed from the WAL.
        until("the repair", async || {
            put(api(cluster, 2), "meanwhile", b"1").await;
            cluster.logged(0, REPAIRED).unwrap() > 0
        })
        .await?;
        check_repair(cluster, 0).await?;
        cluster.equal_hashes().await.map(drop)
    });
}

#[test]
fn two_members_that_cannot_open_their_databases_are_repaired_by_default() {
    with_cluster(&["ours"; 3], async |cluster| {
        cluster.set_flags(flags(false));
        for node in [0, 1] {
            stop_and_damage(cluster, node, page_number).await?;
        }
        restart(cluster, 2, false).await?;
        for node in [0, 1] {
            cluster.start_node(node)?;
        }
        for node in [0, 1] {
            check_repair(cluster, node).await?;
        }
        cluster.equal_hashes().await.map(drop)
    });
}

#[test]
fn damaged_member_among_etcd_members_is_quarantined_and_etcd_ignores_the_marker() {
    if !embed::are_there_or_skip() {
        return;
    }
    with_cluster(&["ours-3.5", "etcd-3.5", "etcd-3.6"], async |cluster| {
        cluster.move_leader(0).await?;
        let compact = pb::CompactionRequest { revision: 5, physical: true };
        api(cluster, 0).call(Request::Compact(compact)).await.unwrap();
        let checks = || metric(cluster, 0, "retcd_scrub_checks_total{check=\"hash\"}").unwrap();
        let before = checks();
        until("comparisons", async || checks() >= before + 2.0).await?;
        assert_eq!(metric(cluster, 0, "retcd_scrub_damage_found{check=\"hash\"}"), Some(0.0));
        damage_database(cluster, 0, |value| value).await?;
        check_quarantine(cluster).await?;

        cluster.set_flags(flags(false));
        cluster.replace_program(0, &Kind::parse("etcd-3.5")?).await?;
        cluster.wait_healthy(testenv::TIMEOUT).await?;
        // Only the member that does not scrub has the flipped byte now. Another one reports it.
        cluster.set_flags(flags(true));
        cluster.replace_program(1, &Kind::parse("ours-3.5")?).await?;
        until_logged(cluster, 1, OTHERS_DIFFER).await?;
        cluster.wait_healthy(testenv::TIMEOUT).await.map(drop)
    });
}

#[test]
fn member_with_valid_checksums_is_outvoted_and_repaired_only_on_request() {
    with_cluster(&["ours"; 3], async |cluster| {
        // Members cache the hash of a compacted revision.
        let compact = pb::CompactionRequest { revision: cluster.revision().await?, physical: true };
        api(cluster, 0).call(Request::Compact(compact)).await.unwrap();
        stop_and_damage(cluster, 0, |value| value).await?;
        assert!(defrag(cluster, 0, &["--accept-damage"]));
        cluster.start_node(0)?;
        check_quarantine(cluster).await?;
        assert!(
            std::fs::read_to_string(cluster.nodes()[0].log_path())?.contains("--auto-repair=true")
        );
        cluster.stop_node(0).await?;
        let copy = format!("--backup-dir={}", cluster.folder().join("copy").display());
        for command in [&["check", "data"][..], &["backup", "--with-v3", &copy, "--data-dir"]] {
            let mut etcdutl =
                std::process::Command::new(testkit::programs::ours()?.etcdutl.unwrap());
            let output =
                etcdutl.args(command).arg(cluster.nodes()[0].data_dir()).timed_output().unwrap();
            let text = String::from_utf8([output.stdout, output.stderr].concat())?;
            assert!(!output.status.success() && text.contains("QUARANTINED"), "{text}");
        }
        cluster.set_variable(0, "ETCD_AUTO_REPAIR", "true");
        cluster.start_node(0)?;
        check_repair(cluster, 0).await
    });
}

#[test]
fn copy_of_a_wrong_leader_does_not_outvote_the_right_member() {
    with_cluster(&["ours"; 3], async |cluster| {
        for node in 0..3 {
            cluster.wait_revision(node, 10).await?;
        }
        cluster.stop_node(2).await?;
        for node in [0, 1] {
            stop_and_damage(cluster, node, |value| value).await?;
        }
        assert!(defrag(cluster, 1, &["--accept-damage"]));
        cluster.start_node(1)?;
        cluster.start_node(0)?;
        until_logged(cluster, 0, REPAIRED).await?;
        restart_with_backups(cluster, 0, true).await?;
        cluster.set_variable(2, "ETCD_AUTO_REPAIR", "true");
        cluster.start_node(2)?;
        until_logged(cluster, 0, OTHERS_DIFFER).await?;
        until_backed_up(cluster, 0, 2.0).await?;
        let files =
            std::fs::read_dir(backup_folder(cluster, 0))?.map(|entry| entry.unwrap().path());
        let manifests =
            Vec::from_iter(files.filter(|path| path.extension().is_some_and(|end| end == "json")));
        until_backed_up(cluster, 0, 7.0).await?;
        assert!(
            !manifests.is_empty() && manifests.iter().all(|path| path.exists()),
            "old backups are kept"
        );
        let before = cluster.logged(2, OTHERS_DIFFER)?;
        until("two comparisons", async || cluster.logged(2, OTHERS_DIFFER).unwrap() > before + 1)
            .await?;
        assert_eq!(api(cluster, 2).range(read_victim()).await.unwrap().kvs[0].value, VALUE);
        Ok(())
    });
}

#[test]
fn transaction_notices_damage_in_a_page_that_a_read_has_just_verified() {
    with_cluster(&["ours"; 3], async |cluster| {
        restart(cluster, 0, false).await?;
        cluster.wait_healthy(testenv::TIMEOUT).await?;
        cluster.move_leader(1).await?;
        cluster.wait_revision(0, 10).await?;
        api(cluster, 0).defragment().await.unwrap();
        api(cluster, 0).range(read_victim()).await.unwrap();
        flip(&file(cluster, 0, "snap/db"), |value| value);
        let txn = client::Txn::new()
            .when(client::Condition::value("victim", client::CompareResult::Equal, VALUE))
            .and_then(client::Put::new("found", ""));
        api(cluster, 1).call(Request::Txn(txn.into())).await.unwrap();
        check_repair(cluster, 0).await?;
        cluster.equal_hashes().await.map(drop)
    });
}

#[test]
fn member_that_does_not_scrub_keeps_its_backups_while_a_peer_reports_a_mismatch() {
    with_cluster(&["ours"; 3], async |cluster| {
        stop_and_damage(cluster, 2, |value| value).await?;
        assert!(defrag(cluster, 2, &["--accept-damage"]));
        cluster.set_flags(flags(false));
        cluster.start_node(2)?;
        restart_with_backups(cluster, 1, false).await?;
        until_logged(
            cluster,
            1,
            "kept the old backups, because the members' data differs or is damaged",
        )
        .await
    });
}

#[test]
fn member_is_repaired_twice_without_a_restart() {
    with_cluster(&["ours"; 3], async |cluster| {
        for repairs in [1, 2] {
            damage_database(cluster, 0, |value| value).await?;
            until("the repair", async || cluster.logged(0, REPAIRED).unwrap() == repairs).await?;
            check_repair(cluster, 0).await?;
            until("the confirmation", async || !file(cluster, 0, "UNCONFIRMED").exists()).await?;
        }
        Ok(())
    });
}

#[test]
fn voters_that_are_all_damaged_serve_nothing_until_the_data_of_one_is_accepted() {
    with_cluster(&["ours"; 2], async |cluster| {
        cluster.set_variable(0, "ETCD_AUTO_REPAIR", "false");
        restart(cluster, 0, true).await?;
        cluster.wait_healthy(testenv::TIMEOUT).await?;
        damage_database(cluster, 0, |value| value).await?;
        until("the marker", async || file(cluster, 0, "QUARANTINED").exists()).await?;
        put(api(cluster, 1), "skipped", b"1").await;
        until("the refusal to remove the intact member", async || {
            assert!(api(cluster, 1).member_remove(cluster.nodes()[1].id).await.is_err());
            cluster.logged(1, NO_SOURCE).unwrap() > 0
        })
        .await?;
        api(cluster, 1).defragment().await.unwrap();
        flip(&file(cluster, 1, "snap/db"), |value| value);
        for node in [0, 1] {
            check_serves_nothing(cluster, node).await?;
        }

        // This member has skipped a write, which is in its WAL.
        cluster.stop_node(0).await?;
        assert!(defrag(cluster, 0, &["--accept-damage"]));
        cluster.start_node(0)?;
        until_logged(cluster, 1, REPAIRED).await?;
        for node in [0, 1] {
            put(api(cluster, node), "later", b"1").await;
            let skipped = pb::RangeRequest { key: "skipped".into(), ..read_victim() };
            assert_eq!(api(cluster, node).range(skipped).await.unwrap().kvs.len(), 1);
        }
        Ok(())
    });
}

#[test]
fn healthy_cluster_has_no_finding_during_writes_compactions_defragmentations_and_a_snapshot() {
    with_cluster(&["ours"; 3], async |cluster| {
        let mut with_snapshots = flags(true);
        with_snapshots.extend(
            ["--snapshot-count=10", "--experimental-snapshot-catchup-entries=5"].map(str::to_owned),
        );
        cluster.set_flags(with_snapshots);
        for node in 0..3 {
            cluster.stop_node(node).await?;
            cluster.start_node(node)?;
        }
        cluster.move_leader(0).await?;
        cluster.stop_node(2).await?;
        let deadline = Instant::now() + testenv::TIMEOUT;
        let (mut stopped_at, mut downtime) = (Some(Instant::now()), Duration::from_secs(1));
        for round in 0_usize.. {
            let mut revision = 0;
            for number in 0..20 {
                revision = put(api(cluster, 0), &format!("k{number}"), &[b'v'; 3000]).await;
            }
            let (key, range_end) = ("k1".into(), "k2".into());
            let delete = pb::DeleteRangeRequest { key, range_end, ..Default::default() };
            // Both may fail during an election, which is harmless here. Every other compaction is at a tombstone.
            let _ = api(cluster, 1).call(Request::DeleteRange(delete)).await;
            revision += i64::from(round % 2 == 0);
            let compact = pb::CompactionRequest { revision, physical: false };
            let _ = api(cluster, 1).call(Request::Compact(compact)).await;
            if stopped_at.is_some_and(|at| at.elapsed() >= downtime) {
                cluster.start_node(2)?;
                cluster.wait_healthy(testenv::TIMEOUT).await?;
                stopped_at = None;
                // The leader keeps the entries for a follower that it has heard from recently.
                if cluster.logged(2, "applied snapshot")? == 0 {
                    cluster.stop_node(2).await?;
                    (stopped_at, downtime) = (Some(Instant::now()), 2 * downtime);
                }
            }
            let running = cluster.running();
            api(cluster, running[round % running.len()]).defragment().await.unwrap();
            let is_checked = |node| {
                ["database", "digest", "hash", "wal"].iter().all(|check| {
                    let series = format!("retcd_scrub_checks_total{{check=\"{check}\"}}");
                    metric(cluster, node, &series) >= Some(5.0)
                })
            };
            if stopped_at.is_none() && (0..3).all(is_checked) {
                break;
            }
            ensure!(Instant::now() < deadline, "scrubbing makes no progress");
        }
        cluster.wait_logged(2, "applied snapshot").await?;
        for node in 0..3 {
            for message in ["scrubbing reads a file again after an error", DAMAGED, OTHERS_DIFFER] {
                assert_eq!(cluster.logged(node, message)?, 0, "{message}");
            }
        }
        Ok(())
    });
}

#[test]
fn single_member_with_a_malformed_row_names_the_ways_on() {
    with_cluster(&["ours"], async |cluster| {
        cluster.stop_node(0).await?;
        // This is the length of the value.
        flip(&file(cluster, 0, "snap/db"), |value| value - 1);
        cluster.start_node(0)?;
        let log = || std::fs::read_to_string(cluster.nodes()[0].log_path()).unwrap();
        until("the advice", async || log().contains("etcdutl recover --dry-run")).await
    });
}

#[test]
fn malformed_row_is_not_accepted_and_keeps_its_checksums() {
    with_cluster(&["ours"], async |cluster| {
        cluster.stop_node(0).await?;
        let path = file(cluster, 0, "snap/db");
        // Before the value are its tag and length, three fields of 2 bytes, and the key with its tag and length. The row's key ends
        // with `_` and 8 bytes.
        let places: [fn(usize) -> usize; 3] =
            [|value| value - 1, |value| value - 15, |value| value - 25];
        for place in places {
            flip(&path, place);
            let before = std::fs::read(&path)?;
            let mut etcdutl =
                std::process::Command::new(testkit::programs::ours()?.etcdutl.unwrap());
            etcdutl.args(["defrag", "--accept-damage", "--data-dir"]);
            let output = etcdutl.arg(cluster.nodes()[0].data_dir()).timed_output().unwrap();
            let error = String::from_utf8_lossy(&output.stderr);
            assert!(
                !output.status.success() && error.contains("etcdutl recover --dry-run"),
                "{error}"
            );
            assert!(std::fs::read(&path)? == before, "the database has changed");
            flip(&path, place);
        }
        assert!(defrag(cluster, 0, &["--accept-damage"]));
        Ok(())
    });
}

#[test]
fn single_member_with_a_byte_that_flipped_while_it_was_down_serves_nothing_until_it_is_accepted() {
    with_cluster(&["ours"], async |cluster| {
        let save = |cluster: &Cluster| {
            let mut etcdctl =
                std::process::Command::new(testkit::programs::ours().unwrap().etcdctl);
            etcdctl.args(["--endpoints", &cluster.nodes()[0].client_url, "snapshot", "save"]);
            etcdctl.arg(cluster.folder().join("backup.db")).timed_output().unwrap()
        };
        cluster.stop_node(0).await?;
        flip(&file(cluster, 0, "snap/db"), |value| value);
        assert!(!defrag(cluster, 0, &[]));
        let mut etcdutl = std::process::Command::new(testkit::programs::ours()?.etcdutl.unwrap());
        let hashed = etcdutl.arg("hashkv").arg(file(cluster, 0, "snap/db")).timed_output().unwrap();
        assert!(String::from_utf8_lossy(&hashed.stderr).contains("checksum"));
        cluster.start_node(0)?;
        check_serves_nothing(cluster, 0).await?;

        cluster.stop_node(0).await?;
        assert!(defrag(cluster, 0, &["--accept-damage"]));
        cluster.start_node(0)?;
        cluster.wait_healthy(testenv::TIMEOUT).await?;
        assert!(save(cluster).status.success());
        Ok(())
    });
}

#[test]
fn single_member_whose_write_meets_damage_serves_nothing_and_loses_no_write() {
    with_cluster(&["ours"], async |cluster| {
        restart(cluster, 0, false).await?;
        cluster.wait_healthy(testenv::TIMEOUT).await?;
        damage_database(cluster, 0, |value| value).await?;
        let request = pb::PutRequest { key: "victim".into(), prev_kv: true, ..Default::default() };
        assert!(api(cluster, 0).put(request).await.is_err());
        check_serves_nothing(cluster, 0).await?;

        restart(cluster, 0, false).await?;
        until("the second report", async || cluster.logged(0, QUARANTINED).unwrap() > 1).await?;
        check_serves_nothing(cluster, 0).await?;

        cluster.stop_node(0).await?;
        assert!(defrag(cluster, 0, &["--accept-damage"]));
        cluster.start_node(0)?;
        cluster.wait_healthy(testenv::TIMEOUT).await?;
        let last = pb::RangeRequest { key: "filler7".into(), ..Default::default() };
        assert_eq!(api(cluster, 0).range(last).await.unwrap().kvs[0].value, [b'x'; 900][..]);
        Ok(())
    });
}

#[test]
fn alarms_of_a_removed_member_are_cleared() {
    with_cluster(&["ours"; 3], async |cluster| {
        let action = pb::alarm_request::AlarmAction::Activate.into();
        for (node, kind) in
            [(2, pb::AlarmType::Nospace), (2, pb::AlarmType::Corrupt), (1, pb::AlarmType::Nospace)]
        {
            let request = pb::AlarmRequest {
                action,
                member_id: cluster.nodes()[node].id,
                alarm: kind.into(),
            };
            until("an alarm", async || api(cluster, 0).call(Request::Alarm(request)).await.is_ok())
                .await?;
        }
        cluster.kill_node(2)?;
        cluster.remove_member(2).await?;
        let kept = format!("memberID:{} ", cluster.nodes()[1].id);
        until("one alarm", async || {
            matches!(&api(cluster, 0).status().await.unwrap().errors[..], [only] if only.starts_with(&kept))
        })
        .await
    });
}
