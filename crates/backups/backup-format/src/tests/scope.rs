use super::*;

#[test]
fn number_of_listed_logs_does_not_grow_with_the_archive() {
    let (mut archive, now) = (Archive::default(), at(99 * HOUR));
    let retention = Retention { keep: 1000, ..Retention::default() };
    for number in 1..=60_u64 {
        let id = archive.chain(1, point(30 * number, 30 * number.cast_signed(), 30 * number), 2);
        let (catalog, listed) = archive.list(Scope::Prune(retention, id), now);
        assert!(listed <= 2);
        catalog.new_summaries(id).into_iter().for_each(|name| archive.put(name, ""));
    }
    let all = archive.catalog();
    for target in
        [Target::Latest, Target::Revision(315), Target::Revision(325), Target::Time(at(315))]
    {
        let (catalog, listed) = archive.list(Scope::Restore(target), now);
        assert!(listed <= if matches!(target, Target::Time(_)) { 10 } else { 4 });
        assert_eq!(catalog.plan(target, None), all.plan(target, None));
    }
    let (overview, listed) = archive.list(Scope::Overview, now);
    assert_eq!(
        (listed, archive.list(Scope::Survey(ClusterId(1)), now).1, overview.gaps()),
        (8, 8, all.gaps())
    );
    assert!(
        overview.chains.iter().map(|chain| chain.log).eq(all.chains.iter().map(|chain| chain.log))
    );
}

#[test]
fn restore_finds_the_writes_after_an_idle_time_whatever_the_clock_was() {
    for seconds in [0, 50 * HOUR, 9999 * HOUR] {
        let mut archive = Archive::default();
        let mut ids =
            Vec::from_iter((1..=12).map(|hour| archive.chain(1, point(5, 5, hour * HOUR), 1)));
        ids.push(archive.chain(1, point(5, 5, seconds), 2));
        for id in ids {
            archive.record(id, 1, &Origin::default());
        }
        for target in [Target::Latest, Target::Revision(25), Target::Index(25)] {
            let (catalog, _) = archive.list(Scope::Restore(target), at(99 * HOUR));
            assert_eq!(
                catalog.plan(target, None).unwrap().end().index,
                25,
                "{target}, {seconds} s"
            );
        }
    }
}

#[test]
fn survey_lists_no_log_of_another_cluster() {
    let mut archive = Archive::default();
    archive.chain(1, point(10, 10, 10), 1);
    archive.chain(2, point(50, 50, 50), 1);
    assert_eq!(archive.list(Scope::Survey(ClusterId(1)), at(HOUR)).1, 1);
}
