use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

/// Returns an archive with the revisions 10 to 40 and 60 to 80. Each has its number as index, and as time in seconds.
fn with_gap() -> (Archive, [ChainId; 2]) {
    let mut archive = Archive::default();
    let ids = [archive.chain(1, point(10, 10, 10), 3), archive.chain(1, point(60, 60, 60), 2)];
    (archive, ids)
}

/// Returns the chain of a plan and the last index that it replays.
fn replay(archive: &Archive, target: Target) -> Result<(ChainId, u64), PlanError> {
    let plan = archive.catalog().plan(target, None)?;
    let mut index = plan.manifest.point.index;
    for name in &plan.segments {
        for entry in plan.entries(&archive.segment(name)) {
            index += 1;
            assert_eq!(entry.index.0, index);
        }
    }
    Ok((plan.manifest.chain, index))
}

fn last_restorable(archive: &Archive, target: Target) -> Option<i64> {
    let result = replay(archive, target);
    let Err(PlanError::Broken { last, .. }) = result else { panic!("{result:?}") };
    last.map(|point| point.revision)
}

#[test]
fn targets_use_only_the_segments_that_they_need() {
    let (archive, [first, second]) = with_gap();
    assert_eq!(replay(&archive, Target::Latest), Ok((second, 80)));
    assert_eq!(replay(&archive, Target::Revision(10)), Ok((first, 20)));
    assert_eq!(replay(&archive, Target::Revision(20)), Ok((first, 30)));
    assert_eq!(replay(&archive, Target::Revision(21)), Ok((first, 30)));
    assert_eq!(replay(&archive, Target::Index(23)), Ok((first, 23)));
    assert_eq!(replay(&archive, Target::Time(Time(at(25).0 + 999))), Ok((first, 25)));
    assert_eq!(replay(&archive, Target::Time(at(80))), Ok((second, 80)));
    assert_eq!(replay(&Archive::default(), Target::Latest), Err(PlanError::Empty));
}

#[test]
fn gap_is_listed_and_refused_with_its_ends_as_choices() {
    let (archive, [first, second]) = with_gap();
    let gap = Gap { timeline: 1, after: point(40, 40, 40), before: point(60, 60, 60) };
    assert_eq!(archive.catalog().gaps(), [gap]);
    assert_eq!(
        replay(&archive, Target::Revision(50)).unwrap_err().to_string(),
        format!(
            "the archive does not contain revision 50\n  \
             in timeline 1, the last restorable point before it is revision 40 (2026-12-26T03:00:40Z): --chain {first} --to-index 40\n  \
             in timeline 1, the first restorable point after it is revision 60 (2026-12-26T03:01:00Z): --chain {second} --to-index 60"
        )
    );
    for seconds in [9, 41, 50, 81] {
        assert!(matches!(
            replay(&archive, Target::Time(at(seconds))),
            Err(PlanError::NotCovered { .. })
        ));
    }
}

#[test]
fn idle_mark_or_equal_backup_covers_a_time_and_untimed_span_does_not() {
    let (mut archive, [first, second]) = with_gap();
    archive.put(Name::Untimed(first, at(20), at(30)), "");
    archive.put(Name::Idle(first, point(40, 40, 50)), "");
    archive.chain(1, point(82, 80, 100), 0);
    let reached = [20, 21, 30, 31, 50, 51, 99, 101]
        .map(|seconds| replay(&archive, Target::Time(at(seconds))).ok());
    assert_eq!(
        reached,
        [
            Some((first, 20)),
            None,
            None,
            Some((first, 31)),
            Some((first, 40)),
            None,
            Some((second, 80)),
            None
        ]
    );
    // The mark also shows that the last segment is lost.
    archive.remove(archive.catalog().chains[0].segments[2]);
    assert_eq!(last_restorable(&archive, Target::Time(at(45))), Some(30));
}

#[test]
fn missing_or_damaged_segment_names_the_last_restorable_point() {
    let mut archive = Archive::default();
    let id = archive.chain(1, point(10, 10, 10), 3);
    let plan = archive.catalog().plan(Target::Latest, None).unwrap();
    let error = plan.broken(&plan.segments[1], FormatError::Checksum).to_string();
    assert!(error.contains("mismatch; the last restorable point is revision 20 ("), "{error}");

    archive.remove(plan.segments[1]);
    let damage = Damage::SegmentMissing { after: point(20, 20, 20) };
    assert_eq!(archive.catalog().problems, [Problem { chain: id, damage, until: at(40) }]);
    for target in [Target::Latest, Target::Revision(35), Target::Index(21), Target::Time(at(21))] {
        assert_eq!(last_restorable(&archive, target), Some(20));
    }
    assert_eq!(replay(&archive, Target::Revision(20)), Ok((id, 20)));
    let later = archive.chain(1, point(50, 50, 50), 0);
    assert_eq!(replay(&archive, Target::Latest), Ok((later, 50)));
}

#[test]
fn damaged_newest_backup_is_not_skipped_silently() {
    let (good, [first, second]) = with_gap();
    for name in [Name::Manifest(second), Name::Snapshot(second, Encoding::Plain)] {
        let (mut missing, mut damaged) = (good.clone(), good.clone());
        missing.remove(name);
        damaged.put(name, "{");
        for archive in [missing, damaged] {
            assert_eq!(last_restorable(&archive, Target::Latest), Some(40));
            assert_eq!(last_restorable(&archive, Target::Revision(70)), Some(40));
            assert_eq!(replay(&archive, Target::Time(at(30))), Ok((first, 30)));
            assert!(archive.catalog().plan(Target::Latest, Some(first)).is_ok());
        }
    }
}

#[test]
fn unverified_upload_does_not_block_a_restore() {
    let (mut archive, [_, second]) = with_gap();
    archive.put(Name::Snapshot(ChainId::new(at(100), 1), Encoding::Plain), "half");
    assert_eq!(replay(&archive, Target::Latest), Ok((second, 80)));
}

#[test]
fn diverged_timelines_need_a_choice() {
    // An empty cluster, a restore to an earlier point, reused indexes, and another cluster.
    let cases = [(1, 4, 1), (1, 15, 15), (1, 90, 70), (2, 70, 70)];
    for (cluster_id, index, revision) in cases {
        let (mut archive, [_, second]) = with_gap();
        let other = archive.chain(cluster_id, point(index, revision, 200), 8);
        let catalog = archive.catalog();
        assert_eq!(catalog.timeline_count(), 2);
        for target in [Target::Latest, Target::Revision(75)] {
            let result = catalog.plan(target, None);
            let Err(PlanError::Ambiguous { choices, .. }) = result else { panic!("{result:?}") };
            assert!(choices.iter().map(|choice| choice.chain).eq([second, other]));
            assert_eq!(catalog.plan(target, Some(other)).unwrap().manifest.chain, other);
        }
        for seconds in [70, 210] {
            assert!(matches!(
                replay(&archive, Target::Time(at(seconds))),
                Err(PlanError::Ambiguous { .. })
            ));
        }
    }
}

#[test]
fn revision_in_a_gap_or_hole_is_not_taken_from_another_timeline_without_a_choice() {
    let (mut archive, [_, second]) = with_gap();
    let other = archive.chain(2, point(45, 45, 200), 5);
    archive.remove(archive.catalog().plan(Target::Latest, Some(second)).unwrap().segments[0]);
    let catalog = archive.catalog();
    for target in [50, 65, 80].map(Target::Revision) {
        let result = catalog.plan(target, None);
        let Err(PlanError::Ambiguous { cause: Ambiguity::Gap(1), choices, .. }) = result else {
            panic!("{result:?}")
        };
        assert!(choices.iter().map(|choice| choice.chain).eq([other]));
        assert_eq!(catalog.plan(target, Some(other)).unwrap().manifest.chain, other);
    }
    assert!(matches!(replay(&archive, Target::Revision(85)), Err(PlanError::Ambiguous { .. })));
}

#[test]
fn cluster_that_an_earlier_release_restored_with_a_revision_bump_is_the_latest() {
    for cluster_id in [1, 2] {
        let (mut archive, _) = with_gap();
        let restored = archive.chain(cluster_id, point(4, 1_000_000_080, 200), 1);
        assert_eq!(archive.catalog().timeline_count(), 2);
        assert_eq!(replay(&archive, Target::Latest), Ok((restored, 14)));
    }
}

#[test]
fn chains_are_found_by_a_unique_part() {
    let (archive, [first, _]) = with_gap();
    let catalog = archive.catalog();
    assert_eq!(catalog.find("T030010Z"), Ok(first));
    assert!(catalog.find("2026").is_err() && catalog.find("x").is_err());
}

proptest! {
    /// The chains overlap or leave gaps, and lose segments.
    #[test]
    fn plan_reaches_exactly_the_points_that_some_intact_chain_has(
        chains in vec((1..40_u64, 0..4_u64, 0..6_usize), 1..5),
        target in 0..200_u64,
    ) {
        let (mut archive, mut start, mut spans) = (Archive::default(), 0, Vec::new());
        for (step, segments, lost) in chains {
            start += step;
            archive.chain(1, point(start, start.cast_signed(), start), segments);
            if let Some(name) = archive.catalog().chains.last().unwrap().segments.get(lost) {
                archive.remove(name);
            }
            spans.push(start..=start + 10 * segments.min(lost as u64));
        }
        prop_assert_eq!(archive.catalog().timeline_count(), 1);
        let is_covered = spans.iter().any(|span| span.contains(&target));
        let reached = |target| replay(&archive, target).ok().map(|(_, index)| index);
        prop_assert_eq!(reached(Target::Index(target)), is_covered.then_some(target));
        prop_assert_eq!(reached(Target::Revision(target.cast_signed())).is_some(), is_covered);
        let best = (0..=target).rfind(|index| spans.iter().any(|span| span.contains(index)));
        let by_time = reached(Target::Time(at(target)));
        prop_assert_eq!(by_time, is_covered.then_some(target));
        let in_gap = |gap: &Gap| gap.after.index < target && target < gap.before.index;
        let is_inside = best.is_some() && spans.iter().any(|span| *span.end() >= target);
        prop_assert_eq!(archive.catalog().gaps().iter().any(in_gap), is_inside && !is_covered);
    }
}

#[test]
fn newer_backup_is_the_alternative_to_a_damaged_log() {
    let mut archive = Archive::default();
    let damaged = archive.chain(1, point(10, 10, 0), 5);
    let newer = archive.chain(1, point(40, 40, 30), 0);
    let catalog = archive.catalog();
    assert_eq!(catalog.alternative(damaged, Target::Latest), Some((point(40, 40, 30), newer)));
    assert_eq!(catalog.alternative(damaged, Target::Revision(39)), None);
}

#[test]
fn equal_backups_cover_at_most_32_days() {
    for (seconds, is_covered) in [(32 * 24 * HOUR, true), (32 * 24 * HOUR + 1, false)] {
        let mut archive = Archive::default();
        archive.chain(1, point(10, 10, 0), 0);
        archive.chain(1, point(12, 10, seconds), 0);
        let catalog = archive.list(Scope::All, at(seconds + HOUR)).0;
        assert_eq!(catalog.plan(Target::Time(at(HOUR)), None).is_ok(), is_covered, "{seconds}");
    }
}

#[test]
fn lost_backup_with_a_higher_revision_is_not_skipped_although_its_date_is_earlier() {
    for (revision, is_later) in [(39, false), (40, false), (41, true)] {
        let mut archive = Archive::default();
        let intact = archive.chain(1, point(10, 10, 10), 3);
        let lost = archive.chain(1, point(revision, revision.cast_signed(), 20), 0);
        archive.remove(Name::Snapshot(lost, Encoding::Plain));
        if is_later {
            assert_eq!(last_restorable(&archive, Target::Latest), Some(40));
        } else {
            assert_eq!(replay(&archive, Target::Latest), Ok((intact, 40)));
        }
    }
}
