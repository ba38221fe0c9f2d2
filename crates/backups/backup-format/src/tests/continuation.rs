use super::*;

impl Archive {
    /// Adds a chain that continues another one after this many of its segments.
    fn continuation(
        &mut self,
        (after, count): (ChainId, usize),
        start: Point,
        segments: u64,
    ) -> ChainId {
        let earlier = self.catalog().chain(after).unwrap().clone();
        let base = Base { point: earlier.points().nth(count).unwrap(), ..earlier.as_base() };
        let (id, (full, entries)) = (self.chain(1, start, segments), backup(1, start));
        self.remove(full.snapshot_name());
        let manifest = Manifest { base: Some(base), ..full };
        self.put(manifest.snapshot_name(), entries);
        self.put(Name::Manifest(id), manifest.encode());
        id
    }
}

/// The first writer has uploaded a segment after the takeover.
fn continued_twice() -> (Archive, [ChainId; 3]) {
    let mut archive = Archive::default();
    let full = archive.chain(1, point(10, 10, 0), 2);
    let second = archive.continuation((full, 1), point(35, 35, 25), 1);
    let third = archive.continuation((second, 1), point(50, 50, 40), 1);
    (archive, [full, second, third])
}

#[test]
fn slow_clock_that_continues_an_idle_log_restores_no_later_writes() {
    let mut archive = Archive::default();
    let idle = archive.chain(1, point(10, 10, 0), 1);
    archive.put(Name::Idle(idle, point(20, 20, 40)), "");
    // Its first segment ends after the idle mark, but has entries that are dated before.
    archive.continuation((idle, 2), point(20, 20, 32), 2);
    let plan = |seconds| archive.catalog().plan(Target::Time(at(seconds)), None).map(drop);
    assert!(matches!(plan(38), Err(PlanError::Clock { .. })), "{:?}", plan(38));
    assert_eq!([20, 45].map(plan), [Ok(()), Ok(())]);
}

#[test]
fn plan_follows_the_continuations_and_skips_late_segments() {
    let (archive, ids) = continued_twice();
    for only in [None, Some(ids[0]), Some(ids[2])] {
        let catalog =
            archive.list(only.map_or(Scope::Restore(Target::Latest), Scope::Chain), at(99)).0;
        let plan = catalog.plan(Target::Latest, only).unwrap();
        assert!(plan.manifests().map(|manifest| manifest.chain).eq(ids));
        assert!(plan.segments.iter().map(|name| name.end.index).eq([20, 45, 60]));
    }
    let catalog = archive.catalog();
    assert_eq!(catalog.gaps(), []);
    assert!((10..=60).all(|revision| catalog.plan(Target::Revision(revision), None).is_ok()));
    assert!(matches!(catalog.plan(Target::Time(at(38)), None), Err(PlanError::NotCovered { .. })));
}

#[test]
fn lost_object_before_a_continuation_fails_the_restore() {
    let (whole, [.., last]) = continued_twice();
    let late = whole.catalog().chains[0].segments[1].to_string();
    for name in whole.0.keys().filter(|name| **name != late && !name.starts_with(&last.to_string()))
    {
        let mut archive = whole.clone();
        archive.remove(name);
        assert!(
            matches!(archive.catalog().plan(Target::Latest, None), Err(PlanError::Broken { .. })),
            "{name}"
        );
    }
}

#[test]
fn refused_listing_offers_no_earlier_point() {
    let (archive, ids) = continued_twice();
    for id in ids {
        let mut catalog = archive.list(Scope::Backups, at(99)).0;
        catalog.add_log(id, Err("AccessDenied".to_owned()));
        catalog.update();
        for target in [Target::Latest, Target::Revision(55), Target::Time(at(45))] {
            assert!(
                matches!(catalog.plan(target, None), Err(PlanError::Unreadable { .. })),
                "{id} {target}"
            );
        }
    }
}

#[test]
fn continuations_do_not_count_as_backups_and_are_deleted_first() {
    let (mut archive, _) = continued_twice();
    let new = archive.chain(1, point(70, 70, 60), 0);
    let keep = |keep| Retention { keep, ..Retention::default() };
    assert!(archive.prunable(&keep(2), new, at(HOUR)).is_empty());
    assert!(
        archive
            .prunable(&Retention { keeps_unrecorded: true, ..keep(1) }, new, at(HOUR))
            .is_empty()
    );
    for name in archive.prunable(&keep(1), new, at(HOUR)) {
        archive.remove(name);
        assert_eq!(archive.catalog().problems, []);
    }
    assert_eq!((archive.ids(), archive.0.len()), (vec![new], 2));
}

#[test]
fn entries_are_decoded_from_pieces_of_any_size() {
    let (archive, [.., last]) = continued_twice();
    let manifest = archive.catalog().chain(last).unwrap().manifest.clone();
    let entries = Vec::from_iter((46..=50).map(|index| entry(index, b"put")));
    let mut bytes = Vec::new();
    entries.iter().for_each(|entry| encode_entry(entry, &mut bytes).unwrap());
    bytes.extend([0xff; 32]);
    for size in 1..=bytes.len() {
        let mut decoder = EntryDecoder::new(&manifest);
        assert_eq!(
            Vec::from_iter(bytes.chunks(size).flat_map(|piece| decoder.push(piece).unwrap())),
            entries
        );
    }
    assert!(EntryDecoder::new(&manifest).push(&[0xff; 13]).is_err());
}

#[test]
fn hole_is_damage_until_a_continuation_has_all_entries_after_it() {
    // The hole strands a segment that ends at 30, and cuts off continuations that end at 45 and 60.
    for (filled_to, problems) in [(29, 3), (30, 2), (59, 1), (60, 0)] {
        let (mut archive, [full, ..]) = continued_twice();
        archive.remove(archive.catalog().chains[0].segments[0]);
        archive.continuation((full, 0), point(filled_to, filled_to.cast_signed(), 70), 0);
        let catalog = archive.catalog();
        assert_eq!(catalog.problems.len(), problems, "{:?}", catalog.problems);
        let has_all = (10..=60).all(|at| catalog.plan(Target::Revision(at), None).is_ok());
        assert_eq!(has_all, problems == 0);
    }
}

#[test]
fn deleting_a_chain_deletes_only_the_chains_that_continue_it() {
    let (mut whole, [full, second, third]) = continued_twice();
    let new = whole.chain(1, point(70, 70, 60), 1);
    let newest = whole.continuation((new, 1), point(85, 85, 75), 1);
    for (deleted, left) in [
        (full, vec![new, newest]),
        (second, vec![full, new, newest]),
        (third, vec![full, second, new, newest]),
        (new, vec![full, second, third]),
    ] {
        let mut archive = whole.clone();
        for name in whole.catalog().deletion(deleted, Part::Whole).unwrap().names {
            archive.remove(name);
        }
        assert_eq!(archive.ids(), left);
        assert_eq!(archive.catalog().problems, []);
    }
}

/// The original has the entries up to 30 in term 2. Its copy has elected a leader after entry 20, and continues the log from there.
fn forked() -> (Archive, [ChainId; 2]) {
    let mut archive = Archive::default();
    let original = archive.chain(1, point(10, 10, 0), 2);
    let copy = archive.continuation((original, 1), point(40, 40, 30), 1);
    for (id, term) in [(original, 2), (copy, 3)] {
        let manifest = archive.record(id, 1, &Origin::default());
        let manifest = Manifest { term, writer: Some(Writer::default()), ..manifest };
        archive.put(Name::Manifest(id), manifest.encode());
    }
    archive.put(Name::Term(copy, 21, 3), "");
    (archive, [original, copy])
}

#[test]
fn restore_needs_a_chain_to_choose_a_side_of_a_fork() {
    let (archive, ids) = forked();
    let catalog = archive.catalog();
    assert_eq!(catalog.timeline_count(), 1);
    for target in [Target::Latest, Target::Revision(25)] {
        assert!(matches!(catalog.plan(target, None), Err(PlanError::Ambiguous { .. })));
    }
    assert!(catalog.plan(Target::Revision(15), None).is_ok());
    assert_eq!(ids.map(|id| catalog.plan(Target::Latest, Some(id)).unwrap().last().chain), ids);
}

#[test]
fn data_tells_its_side_of_a_fork_once_it_has_committed_an_entry_after_it() {
    let (archive, ids @ [original, copy]) = forked();
    let catalog = archive.catalog();
    for (index, term, chains, sides) in [
        (20, 2, &ids[..], [false, false]),
        (21, 2, &[original][..], [true, false]),
        (21, 3, &[copy][..], [false, true]),
    ] {
        let committed = vec![CommittedEntry { index, term }];
        let own = OwnHistory { ids: HistoryIds::new(1), branch: Branch::default(), committed };
        assert_eq!(Vec::from_iter(own.chains(&catalog).into_iter().map(Chain::id)), chains);
        assert_eq!(ids.map(|id| own.is_on_own_side(&catalog, catalog.chain(id).unwrap())), sides);
    }
    let unrelated = OwnHistory { ids: HistoryIds::new(2), ..OwnHistory::default() };
    assert!(unrelated.chains(&catalog).is_empty());
}
