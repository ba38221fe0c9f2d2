use std::time::Duration;

use ids::MemberId;
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const KEEP_TWO: Retention =
    Retention { keep: 2, min_age: Duration::ZERO, daily: 0, weekly: 0, keeps_unrecorded: false };

/// Takes a backup with a log and prunes, as the server does. No step of the deletion may look like damage.
fn back_up(archive: &mut Archive, retention: Retention, cluster_id: u64, start: Point) -> ChainId {
    let id = archive.chain(cluster_id, start, 2);
    let problems = archive.catalog().problems.len();
    for name in archive.prunable(&retention, id, start.time) {
        archive.remove(name);
        assert!(archive.catalog().problems.len() <= problems);
    }
    id
}

/// Returns the state of a cluster that makes 100 revisions an hour.
fn hourly(hour: u64) -> Point {
    point(100 * hour, 100 * hour.cast_signed(), hour * HOUR)
}

#[test]
fn old_chains_are_deleted_whole() {
    let mut archive = Archive::default();
    let ids: Vec<_> =
        (1..=5).map(|hour| back_up(&mut archive, KEEP_TWO, 1, hourly(hour))).collect();
    assert_eq!(archive.ids(), ids[3..]);
    assert_eq!(archive.0.len(), 2 * 4);
}

#[test]
fn daily_and_weekly_backups_are_kept_without_their_logs() {
    let retention = Retention { daily: 3, weekly: 3, ..KEEP_TWO };
    let mut archive = Archive::default();
    for half_day in 1..=41 {
        back_up(&mut archive, retention, 1, hourly(12 * half_day));
    }
    let describe =
        |chain: &Chain| format!("{} {}", &chain.id().to_string()[4..11], chain.segments.len());
    let kept: Vec<_> = archive.catalog().chains.iter().map(describe).collect();
    // The first two are Sundays.
    assert_eq!(
        kept,
        ["0103T15 0", "0110T15 0", "0113T15 0", "0114T15 0", "0115T03 2", "0115T15 2"]
    );
}

#[test]
fn young_chains_are_kept_beyond_the_count() {
    let retention = Retention { keep: 1, min_age: Duration::from_secs(3 * HOUR), ..KEEP_TWO };
    let mut archive = Archive::default();
    let ids: Vec<_> =
        (1..=6).map(|hour| back_up(&mut archive, retention, 1, hourly(hour))).collect();
    assert_eq!(archive.ids(), ids[2..]);
}

#[test]
fn empty_restored_or_other_cluster_never_displaces_good_backups() {
    for (cluster_id, index, revision) in [(1, 4, 1), (1, 4, 450), (1, 4, 1_000_000), (2, 900, 900)]
    {
        let mut archive = Archive::default();
        let good = [4, 5].map(|hour| back_up(&mut archive, KEEP_TWO, 1, hourly(hour)));
        // The new cluster overtakes the old one in index and revision.
        for hour in 0..12 {
            let grown = hourly(hour);
            let start = point(index + grown.index, revision + grown.revision, (6 + hour) * HOUR);
            back_up(&mut archive, KEEP_TWO, cluster_id, start);
        }
        assert_eq!(archive.ids()[..2], good);
        assert!(archive.ids().len() <= 5, "the new timeline is pruned too");
    }
}

/// Takes the backup of this hour with these history ids, and prunes.
fn back_up_with(archive: &mut Archive, history_ids: &HistoryIds, hour: u64) -> ChainId {
    let id = archive.chain(1, hourly(hour), 0);
    let manifest = Manifest { history_ids: history_ids.clone(), ..backup(1, hourly(hour)).0 };
    archive.put(Name::Manifest(id), manifest.encode());
    for name in archive.prunable(&KEEP_TWO, id, manifest.point.time) {
        archive.remove(name);
    }
    id
}

#[test]
fn emptied_cluster_that_was_never_seen_behind_the_old_one_displaces_no_backup() {
    // An earlier release wrote no ids.
    for (old, timelines) in [(HistoryIds::new(1), 2), (HistoryIds::default(), 1)] {
        let mut archive = Archive::default();
        let good = [1, 2].map(|hour| back_up_with(&mut archive, &old, hour));
        for hour in 3..12 {
            back_up_with(&mut archive, &HistoryIds::new(2), hour);
        }
        assert_eq!(archive.ids()[..2], good);
        assert!(archive.ids().len() <= 5, "the new chains are pruned too");
        assert_eq!(archive.catalog().timeline_count(), timelines);
    }
}

#[test]
fn retention_continues_when_replaced_members_have_displaced_all_ids() {
    let (mut archive, mut known) = (Archive::default(), HistoryIds::default());
    for hour in 1..=20 {
        (0..3).for_each(|member| known.merge(&HistoryIds::new(1000 - 3 * hour - member)));
        back_up_with(&mut archive, &known, hour);
    }
    assert_eq!((archive.ids().len(), Vec::from(known).len()), (2, 16));
}

#[test]
fn nothing_is_deleted_without_a_verified_backup_or_beyond_it() {
    let mut archive = Archive::default();
    let ids = [1, 2, 3, 4].map(|hour| archive.chain(1, hourly(hour), 0));
    let prune = |verified| archive.prunable(&KEEP_TWO, verified, at(99 * HOUR));
    assert!(prune(ChainId::new(at(0), 0)).is_empty());
    assert!(prune(ids[0]).is_empty());
    assert_eq!(prune(ids[3]).len(), 4);
}

#[test]
fn damaged_backups_do_not_count_and_are_not_deleted() {
    let mut archive = Archive::default();
    let ids = [1, 2, 3, 4].map(|hour| archive.chain(1, hourly(hour), 1));
    archive.put(Name::Manifest(ids[1]), r#"{"format": 2}"#);
    archive.put(Name::Snapshot(ids[2], Encoding::Plain), "truncated");
    archive.remove(Name::Manifest(ids[3]));
    let new = archive.chain(1, hourly(99), 0);
    assert!(archive.prunable(&KEEP_TWO, new, at(99 * HOUR)).is_empty());
}

#[test]
fn orphans_are_deleted_after_a_day_and_foreign_objects_never() {
    let mut archive = Archive::default();
    let (old, recent) = (ChainId::new(at(0), 1), ChainId::new(at(20 * HOUR), 1));
    let segment =
        SegmentName { chain: ChainId::new(at(0), 2), first_index: 1, end: point(1, 1, 9) };
    let orphans = [format!("{old}.db"), format!("{old}.json.tmp"), segment.to_string()];
    let mut kept = vec![format!("{recent}.db"), format!("{recent}.db.tmp"), "snapshot.db".into()];
    kept.extend([format!("{old}.db.bak"), format!("{old}.log/notes"), "x.tmp".into()]);
    for name in orphans.iter().chain(&kept) {
        archive.put(name, "x");
    }
    back_up(&mut archive, KEEP_TWO, 1, hourly(25));
    assert!(orphans.iter().all(|name| !archive.0.contains_key(name)));
    assert!(kept.iter().all(|name| archive.0.contains_key(name)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn pruning_keeps_the_count_other_clusters_and_higher_revisions(
        backups in vec((1..3_u64, 1..6_u64), 1..10),
        keep in 0..4_usize,
    ) {
        let mut archive = Archive::default();
        let retention = Retention { keep, ..KEEP_TWO };
        for (hour, (cluster_id, size)) in (1..).zip(backups) {
            let (before, start) = (archive.catalog(), Point { time: at(hour * HOUR), ..hourly(size) });
            let new = back_up(&mut archive, retention, cluster_id, start);
            let left = archive.ids();
            prop_assert!(left.contains(&new));
            for gone in before.chains.iter().filter(|chain| !left.contains(&chain.manifest.chain)) {
                prop_assert_eq!(gone.manifest.cluster_id.0, cluster_id);
                prop_assert!(gone.start().revision <= start.revision && left.len() >= keep);
            }
        }
    }
}

#[test]
fn log_that_was_resumed_after_a_takeover_is_kept() {
    let mut archive = Archive::default();
    let resumed = archive.chain(1, point(10, 10, 0), 5);
    archive.chain(1, point(20, 20, 10), 1);
    let newest = archive.chain(1, point(60, 60, 51), 0);
    let manifest = Manifest { member_id: MemberId(2), ..backup(1, point(60, 60, 51)).0 };
    archive.put(Name::Manifest(newest), manifest.encode());
    let retention = Retention { keep: 2, ..Retention::default() };
    let is_deleted = |now| {
        archive.prunable(&retention, newest, at(now)).contains(&Name::Manifest(resumed).to_string())
    };
    assert_eq!([52, HOUR].map(is_deleted), [false, true]);
}

#[test]
fn log_that_has_just_begun_is_kept_until_another_one_replaces_it() {
    for (member_id, index, is_kept) in [(2, 10, true), (2, 11, false), (1, 10, false)] {
        let mut archive = Archive::default();
        let writer = Some(Writer { archives_log: true, ..Writer::default() });
        let [_, newest] =
            [(1, point(10, 10, 0)), (member_id, point(index, 10, 1))].map(|(member_id, start)| {
                let id = archive.chain(1, start, 0);
                let manifest =
                    Manifest { member_id: MemberId(member_id), writer, ..backup(1, start).0 };
                archive.put(Name::Manifest(id), manifest.encode());
                id
            });
        let retention = Retention { keep: 1, ..Retention::default() };
        let keeps_all = |now| archive.prunable(&retention, newest, at(now)).is_empty();
        assert_eq!([3, HOUR].map(keeps_all), [is_kept, false]);
    }
}
