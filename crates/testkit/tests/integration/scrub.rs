//! Background scrubbing, with real processes whose files are damaged while they run.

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
const QUARANTINED: &str =
    "member is quarantined because its data differs from that of the majority";
const OTHERS_DIFFER: &str = "scrubbing found members whose data differs from that of the majority";
const NO_MAJORITY: &str =
    "scrubbing found members whose data differs from this member's, and no majority";
const DIGEST_FAILED: &str =
    "scrubbing found damaged keys or values; this member sends no snapshots and takes no backups";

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
    let (_, page) = http(cluster, node, "/metrics");
    page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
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

/// Waits for the quarantine of the first member, and checks what clients and operators see.
async fn check_quarantine(cluster: &Cluster) -> Result<()> {
    until("the marker", async || file(cluster, 0, "QUARANTINED").exists()).await?;
    until("a status", async || api(cluster, 0).status().await.is_ok()).await?;
    let refusal = api(cluster, 0).range(read_victim()).await.unwrap_err();
    assert_eq!(refusal.code, tonic::Code::Unavailable);
    assert!(refusal.message.contains("quarantined"), "{refusal:?}");
    assert!(api(cluster, 0).status().await.unwrap().errors.contains(&refusal.message));
    assert_eq!(api(cluster, 0).member_list(false).await.unwrap().len(), 3);
    let codes = ["/livez", "/readyz", "/health"].map(|path| http(cluster, 0, path).0);
    assert_eq!(codes, [200, 503, 503]);
    assert_eq!(metric(cluster, 0, "retcd_scrub_quarantined"), Some(1.0));
    let advice = format!("etcdctl member remove {:x}", cluster.nodes()[0].id);
    let log = || std::fs::read_to_string(cluster.nodes()[0].log_path()).unwrap();
    until("the advice", async || log().contains(&advice)).await?;
    until("another leader", async || cluster.leader().await.is_some_and(|node| node != 0)).await?;
    for node in [1, 2] {
        let revision = put(api(cluster, node), "later", b"1").await;
        cluster.wait_revision(0, revision).await?;
        assert_eq!(api(cluster, node).range(read_victim()).await.unwrap().kvs[0].value, VALUE);
        assert_eq!(api(cluster, node).status().await.unwrap().errors, [""; 0], "no alarm");
    }
    Ok(())
}

#[test]
fn follower_with_a_flipped_byte_stops_serving_and_backing_up_until_its_marker_is_deleted() {
    with_cluster(&["ours"; 3], async |cluster| {
        for node in [0, 1] {
            restart_with_backups(cluster, node, true).await?;
        }
        cluster.wait_healthy(testenv::TIMEOUT).await?;
        until_backed_up(cluster, 0, 1.0).await?;
        cluster.move_leader(1).await?;
        let key = "idle".into();
        let watch = api(cluster, 0).watch(pb::WatchCreateRequest { key, ..Default::default() });
        let mut watch = watch.await.unwrap();
        damage_database(cluster, 0, |value| value).await?;
        assert!(watch.next().await.unwrap_err().message.contains("quarantined"));
        check_quarantine(cluster).await?;
        check_no_backups(cluster).await?;

        restart_with_backups(cluster, 0, false).await?;
        check_quarantine(cluster).await?;
        check_no_backups(cluster).await?;
        // The quorum now needs the quarantined member, as a voter and not as the leader.
        cluster.kill_node(1)?;
        cluster.wait_writes_accepted(&[2], testenv::TIMEOUT).await?;
        assert_eq!(cluster.leader().await, Some(2));

        std::fs::remove_file(file(cluster, 0, "QUARANTINED"))?;
        restart(cluster, 0, false).await?;
        cluster.wait_healthy(testenv::TIMEOUT).await?;
        assert_ne!(api(cluster, 0).range(read_victim()).await.unwrap().kvs[0].value, VALUE);
        assert_eq!(metric(cluster, 0, "retcd_scrub_quarantined"), None);
        assert_eq!(metric(cluster, 0, "retcd_scrub_damage_found{check=\"digest\"}"), Some(1.0));
        Ok(())
    });
}

#[test]
fn leader_with_a_flipped_byte_hands_over_also_when_its_last_revision_is_compacted() {
    with_cluster(&["ours"; 3], async |cluster| {
        cluster.move_leader(0).await?;
        let compact = pb::CompactionRequest { revision: cluster.revision().await?, physical: true };
        api(cluster, 0).call(Request::Compact(compact)).await.unwrap();
        damage_database(cluster, 0, |value| value).await?;
        check_quarantine(cluster).await
    });
}

#[test]
fn leader_with_a_flipped_byte_is_outvoted_by_etcd_which_ignores_the_marker() {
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
fn member_with_a_damaged_page_of_keys_is_quarantined() {
    with_cluster(&["ours"; 3], async |cluster| {
        // The first byte of a page is its number.
        damage_database(cluster, 0, |value| value - value % rustix::param::page_size()).await?;
        check_quarantine(cluster).await
    });
}

#[test]
fn leader_with_a_damaged_branch_page_hands_over() {
    with_cluster(&["ours"; 3], async |cluster| {
        cluster.move_leader(0).await?;
        api(cluster, 0).defragment().await.unwrap();
        // A page has its flags at offset 8, and elements of 16 bytes from offset 16. Each begins with the distance to its key.
        let (path, page_bytes) = (file(cluster, 0, "snap/db"), rustix::param::page_size());
        let content = std::fs::read(&path)?;
        let database = std::fs::File::options().write(true).open(path)?;
        for (number, page) in content.chunks(page_bytes).enumerate() {
            if page[8..10] == [1, 0] {
                let key = 32 + u32::from_le_bytes(page[32..36].try_into()?) as usize;
                database.write_all_at(&[1], (number * page_bytes + key) as u64)?;
            }
        }
        until_logged(cluster, 0, "scrubbing found damage in the database").await?;
        until_logged(cluster, 0, "transferring leadership, because this member is not fit to lead")
            .await?;
        until("another leader", async || metric(cluster, 0, "etcd_server_is_leader") == Some(0.0))
            .await
    });
}

#[test]
fn damage_without_a_majority_is_only_reported() {
    with_cluster(&["ours"; 2], async |cluster| {
        damage_database(cluster, 0, |value| value).await?;
        flip(&file(cluster, 0, "wal/0000000000000000-0000000000000000.wal"), |value| value);
        until_logged(cluster, 0, "scrubbing found damage in the WAL").await?;
        until_logged(cluster, 0, NO_MAJORITY).await?;
        until_logged(cluster, 1, NO_MAJORITY).await?;
        damage_database(cluster, 1, |value| value - value % rustix::param::page_size()).await?;
        until_logged(cluster, 1, "scrubbing found damage in the database").await?;
        let found = |node, check| {
            metric(cluster, node, &format!("retcd_scrub_damage_found{{check=\"{check}\"}}"))
                .unwrap()
        };
        assert_eq!(["database", "hash", "wal"].map(|check| found(0, check)), [0.0, 1.0, 1.0]);
        assert_eq!(["database", "hash", "wal"].map(|check| found(1, check)), [1.0, 1.0, 0.0]);
        cluster.wait_healthy(testenv::TIMEOUT).await.map(drop)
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
            let suspicions = ["scrubbing reads a file again after an error", QUARANTINED];
            for message in suspicions.into_iter().chain([OTHERS_DIFFER, NO_MAJORITY, DIGEST_FAILED])
            {
                assert_eq!(cluster.logged(node, message)?, 0, "{message}");
            }
        }
        Ok(())
    });
}

#[test]
fn single_member_finds_a_byte_that_flipped_while_it_was_down_and_saves_no_snapshot() {
    with_cluster(&["ours"], async |cluster| {
        let save = |cluster: &Cluster| {
            let mut etcdctl =
                std::process::Command::new(testkit::programs::ours().unwrap().etcdctl);
            etcdctl.args(["--endpoints", &cluster.nodes()[0].client_url, "snapshot", "save"]);
            etcdctl.arg(cluster.folder().join("backup.db")).timed_output().unwrap()
        };
        cluster.stop_node(0).await?;
        flip(&file(cluster, 0, "snap/db"), |value| value);
        cluster.start_node(0)?;
        until_logged(cluster, 0, DIGEST_FAILED).await?;
        cluster.wait_healthy(testenv::TIMEOUT).await?;
        assert!(String::from_utf8_lossy(&save(cluster).stderr).contains("delete member/digest"));
        assert!(!cluster.folder().join("backup.db").exists());

        std::fs::remove_file(file(cluster, 0, "digest"))?;
        restart(cluster, 0, true).await?;
        cluster.wait_healthy(testenv::TIMEOUT).await?;
        assert!(save(cluster).status.success());
        Ok(())
    });
}

#[test]
fn quarantined_member_is_repaired_under_its_own_id_and_keeps_the_damaged_file() {
    with_cluster(&["ours"; 3], async |cluster| {
        let id = cluster.nodes()[0].id;
        damage_database(cluster, 0, |value| value).await?;
        check_quarantine(cluster).await?;
        cluster.set_variable(0, "ETCD_AUTO_REPAIR", "true");
        for _ in 0..2 {
            restart(cluster, 0, true).await?;
            cluster.wait_healthy(testenv::TIMEOUT).await?;
            assert_eq!(api(cluster, 0).range(read_victim()).await.unwrap().kvs[0].value, VALUE);
        }
        assert_eq!(cluster.nodes()[0].id, id);
        assert!(
            file(cluster, 0, "db.damaged").exists() && !file(cluster, 0, "QUARANTINED").exists()
        );
        cluster.equal_hashes().await.map(drop)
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

#[test]
fn member_that_cannot_open_its_database_is_repaired_unless_its_wal_is_damaged_too() {
    with_cluster(&["ours"; 3], async |cluster| {
        let id = cluster.nodes()[0].id;
        let page_number = |value| value - value % rustix::param::page_size();
        cluster.set_variable(0, "ETCD_AUTO_REPAIR", "true");
        cluster.stop_node(0).await?;
        flip(&file(cluster, 0, "snap/db"), page_number);
        cluster.start_node(0)?;
        cluster.wait_healthy(testenv::TIMEOUT).await?;
        assert_eq!(cluster.nodes()[0].id, id);
        assert!(file(cluster, 0, "db.damaged").exists());
        cluster.equal_hashes().await?;

        cluster.stop_node(0).await?;
        flip(&file(cluster, 0, "snap/db"), page_number);
        flip(&file(cluster, 0, "wal/0000000000000000-0000000000000000.wal"), |value| value);
        cluster.start_node(0)?;
        assert!(cluster.wait_ended(0, testenv::TIMEOUT).await?.is_some_and(|exit| !exit.success()));
        until_logged(
            cluster,
            0,
            "auto-repair: this member cannot be repaired; replace it with `etcdctl member replace`",
        )
        .await
    });
}
