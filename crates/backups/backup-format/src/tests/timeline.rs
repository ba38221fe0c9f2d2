use super::*;

const YEAR: u64 = 365 * 24 * HOUR;

impl Archive {
    fn recorded(&mut self, history: u64, origin: &Origin, start: Point, segments: u64) -> Manifest {
        let id = self.chain(1, start, segments);
        self.record(id, history, origin)
    }

    fn chosen(&self, target: Target) -> Option<ChainId> {
        self.catalog().plan(target, None).ok().map(|plan| plan.manifest.chain)
    }
}

#[test]
fn slow_commit_and_future_date_split_no_timeline_and_block_no_retention() {
    let (mut archive, origin) = (Archive::default(), Origin::default());
    let first = archive.recorded(1, &origin, point(10, 10, 10), 3);
    archive.recorded(1, &origin, point(15, 15, 35), 0);
    archive.recorded(1, &origin, point(50, 50, YEAR), 1);
    archive.recorded(1, &origin, point(70, 70, 70), 0);
    let last = archive.recorded(1, &origin, point(90, 90, 90), 0);
    let misdated = ChainId::new(at(2 * YEAR), 1);
    archive.put(Name::Manifest(misdated), "{");
    assert_eq!(archive.chosen(Target::Latest), Some(last.chain));
    assert_eq!(archive.chosen(Target::Time(at(20))), Some(first.chain));
    let retention =
        Retention { keep: 1, min_age: std::time::Duration::from_secs(10), ..Retention::default() };
    archive
        .prunable(&retention, last.chain, at(90))
        .into_iter()
        .for_each(|name| archive.remove(name));
    assert_eq!(archive.ids(), [last.chain]);
}

#[test]
fn only_a_restored_cluster_succeeds_one_that_has_ended() {
    let mut old = Archive::default();
    let parent = old.recorded(1, &Origin::default(), point(10, 10, 10), 3);
    let start = point(5, 1_000_000_050, 200);
    let mut unrelated = old.clone();
    unrelated.recorded(2, &Origin::default(), start, 1);
    assert_eq!(unrelated.chosen(Target::Latest), None);

    // Retention has deleted the new timeline's backups from before 200.
    let mut origin = MemberState::restored_from(&parent, 1_000_000_040, &old.catalog()).origin;
    origin.lineage.began = Some(at(100));
    let child = old.recorded(2, &origin, start, 1);
    assert_eq!(old.chosen(Target::Latest), Some(child.chain));
    assert_eq!(old.chosen(Target::Revision(20)), Some(parent.chain));
    assert_eq!(
        [20, 150, 205].map(|seconds| old.chosen(Target::Time(at(seconds)))),
        [Some(parent.chain), None, Some(child.chain)]
    );

    // The original ran on beside the restored cluster.
    old.put(Name::Idle(parent.chain, point(40, 40, 160)), "");
    assert_eq!([Target::Latest, Target::Time(at(150))].map(|target| old.chosen(target)), [None; 2]);
}

#[test]
fn restore_with_a_fast_clock_does_not_replace_the_timeline_that_was_restored_from_it() {
    for ahead in [2 * HOUR, YEAR] {
        let mut archive = Archive::default();
        let original = archive.recorded(1, &Origin::default(), point(10, 10, 10), 0);
        let origin = MemberState::restored_from(&original, 100, &archive.catalog()).origin;
        let abandoned = archive.recorded(2, &origin, point(5, 100, ahead), 0);
        let origin = MemberState::restored_from(&abandoned, 200, &archive.catalog()).origin;
        archive.recorded(3, &origin, point(6, 200, 60), 0);
        assert_eq!(archive.chosen(Target::Latest), None, "{ahead}");
    }
}

#[test]
fn idle_time_after_a_backup_from_a_slow_clock_proves_nothing() {
    let (mut archive, origin) = (Archive::default(), Origin::default());
    archive.recorded(1, &origin, point(10, 10, 600), 0);
    archive.recorded(1, &origin, point(20, 20, 60), 0);
    archive.recorded(1, &origin, point(21, 20, 700), 0);
    assert_eq!(archive.chosen(Target::Time(at(650))), None);
}

/// Restores the original twice. Returns the chains of the original and of both attempts.
fn two_attempts(archive: &mut Archive, attempts: [(i64, u64); 2]) -> [ChainId; 3] {
    let original = archive.recorded(1, &Origin::default(), point(10, 10, 10), 0);
    let [first, second] = [0, 1].map(|number| {
        let (revision, seconds) = attempts[number];
        let origin = MemberState::restored_from(&original, revision, &archive.catalog()).origin;
        archive.recorded(2 + number as u64, &origin, point(5, revision, seconds), 0).chain
    });
    [original.chain, first, second]
}

#[test]
fn abandoned_restore_with_a_later_date_does_not_replace_the_next_attempt() {
    let mut archive = Archive::default();
    two_attempts(&mut archive, [(100, HOUR), (100, 60)]);
    assert_eq!(archive.chosen(Target::Latest), None);
}

#[test]
fn later_restore_is_the_latest_with_a_lower_bump_and_without_its_parent() {
    let mut archive = Archive::default();
    let [original, _, second] = two_attempts(&mut archive, [(1_000_000_010, 60), (10, HOUR)]);
    assert_eq!(archive.chosen(Target::Latest), Some(second));
    archive.remove(Name::Manifest(original));
    assert_eq!(archive.chosen(Target::Latest), Some(second));
}

#[test]
fn new_cluster_needs_an_empty_archive_or_a_restore_that_has_not_been_done() {
    let check = |archive: &Archive, first_state| archive.catalog().check_new_cluster(first_state);
    let mut archive = Archive::default();
    assert_eq!(check(&archive, FirstState::Unrelated), Ok(()));

    let original = archive.recorded(1, &Origin::default(), point(10, 10, 10), 0);
    assert_eq!(check(&archive, FirstState::Unrelated), Err(Outdated::HasHistory));
    assert_eq!(check(&archive, FirstState::Restored(None)), Ok(()));
    assert_eq!(check(&archive, FirstState::Restored(Some(original.chain))), Ok(()));

    let mut damaged = archive.clone();
    damaged.remove(original.snapshot_name());
    assert_eq!(check(&damaged, FirstState::Unrelated), Err(Outdated::HasHistory));

    // The clock of the restored cluster is behind.
    let origin = MemberState::restored_from(&original, 100, &archive.catalog()).origin;
    let restored = archive.recorded(2, &origin, point(5, 100, 5), 0).chain;
    let refused = Err(Outdated::RestoredBefore(restored));
    assert_eq!(check(&archive, FirstState::Restored(None)), refused);
    assert_eq!(check(&archive, FirstState::Restored(Some(original.chain))), refused);
    assert_eq!(check(&archive, FirstState::Restored(Some(restored))), Ok(()));
}
