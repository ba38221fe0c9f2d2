//! Seeded runs in which members restart, and get or lose their settings. `SIM_BACKUP_SEEDS` sets the number of runs.

use std::collections::BTreeSet;

use backup::Problem;
use backup_format::{Chain, Target};

use super::tests::seconds;
use super::*;

/// The explicit retention. The default of these runs is 1.
const KEEP: usize = 4;

fn configure(settings: &mut Settings, has_retention: bool, key: Option<&str>) {
    (settings.interval, settings.explicit.keep) = (seconds(8), has_retention);
    settings.retention = if has_retention { KEEP } else { 1 };
    settings.recipients = key.into_iter().map(str::to_owned).collect();
}

impl World {
    fn restart_with(&mut self, at: usize, change: impl Fn(&mut Settings)) {
        change(&mut self.members[at].settings);
        self.members[at].restart(self.now.0);
        self.connect_taps();
    }

    /// Returns the full backups of this cluster.
    fn full_backups(&self) -> BTreeSet<ChainId> {
        let catalog = self.store.catalog();
        let full = catalog.chains.iter().filter(|chain| chain.is_full_backup()).map(Chain::id);
        full.filter(|id| self.taken.contains_key(id)).collect()
    }

    /// Changes the settings at random, and checks the store each second.
    fn roll_out(&mut self, may_have_retention: bool) {
        for _ in 0..50 {
            let (at, count) = (self.pick(3), self.full_backups().len());
            let key = [None, Some("a"), Some("a"), Some("b")][self.pick(4)];
            let has_retention = may_have_retention && self.random.percent(30);
            match self.random.below(12) {
                0..=3 => self.restart_with(at, |settings| configure(settings, has_retention, key)),
                4 => self.crash(at),
                5 => self.outage_until = self.now.0 + seconds(2),
                _ => {}
            }
            self.run_for(seconds(1));
            assert!(self.full_backups().len() >= count.min(KEEP), "a backup was deleted");
            assert!(
                !self
                    .store
                    .objects
                    .keys()
                    .any(|name| name.ends_with(".db") || name.ends_with(".entries")),
                "plain text"
            );
        }
        (0..3)
            .for_each(|at| self.restart_with(at, |settings| configure(settings, false, Some("a"))));
        // The restarts may have interrupted a pruning, which the next backup repeats.
        self.run_for(seconds(10));
        self.finish_pruning();
        assert_eq!(self.store.catalog().gaps(), []);
    }

    /// A chain is deleted from its end, so it is followed by a gap meanwhile.
    fn finish_pruning(&mut self) {
        let deadline = self.now.0 + seconds(30);
        while self.members.iter().any(|member| member.backups.status().is_backing_up) {
            assert!(self.now.0 < deadline);
            self.run_for(Duration::from_millis(50));
        }
    }
}

#[test]
fn lost_settings_weaken_nothing_and_every_revision_stays_restorable() {
    for seed in 1..=testenv::count("SIM_BACKUP_SEEDS", 4, 12) {
        println!("seed {seed}");
        let mut world = World::new(seed, |settings| configure(settings, true, Some("a")));
        world.write_percent = 5;
        world.run_for(seconds(2));
        world.roll_out(true);
        world.check_recovery();
        world.write_percent = 0;
        world.finish_pruning();
        let catalog = world.store.catalog();
        for revision in catalog.chains[0].start().revision..=world.solo.machine().revision() {
            let target = Target::Revision(revision);
            let plan = world
                .store
                .list(Scope::Restore(target), world.now.time())
                .plan(target, None)
                .unwrap();
            let last =
                world.history.iter().rposition(|(state, _)| state.revision() == revision).unwrap();
            assert_eq!(
                world.store.restore(&plan, &world.history).unwrap().index,
                last as u64,
                "{target}"
            );
        }

        // New machines without any of the settings take over the store.
        let source = &catalog.chains[0].manifest;
        let mut restored = World::new(seed + 1_000_000, |settings| {
            configure(settings, false, None);
            settings.state = MemberState::restored_from(source, 1, &catalog);
        });
        (restored.store, restored.now, restored.write_percent) = (world.store, world.now, 5);
        restored.roll_out(false);
        assert!(
            catalog.chains.iter().all(|chain| restored.store.catalog().chain(chain.id()).is_some())
        );
    }
}

#[test]
fn retention_gets_shorter_only_when_all_voters_say_so_and_have_the_same_data() {
    let mut world =
        World::new(1, |settings| (settings.retention, settings.log_interval) = (KEEP, None));
    world.write_percent = 2;
    let count_later = |world: &mut World| {
        world.run_for(seconds(15));
        world.full_backups().len()
    };
    assert!(count_later(&mut world) >= KEEP);
    (0..2).for_each(|at| world.restart_with(at, |settings| settings.retention = 1));
    assert!(count_later(&mut world) >= KEEP);
    world.restart_with(2, |settings| settings.retention = 1);
    world.isolate(2, seconds(16));
    assert!(count_later(&mut world) >= KEEP);
    world.has_mismatch = true;
    assert!(count_later(&mut world) > KEEP);
    world.has_mismatch = false;
    world.other_peer = Some(Peer {
        id: 9,
        is_backing_up: false,
        is_archiving: false,
        log_backup: None,
        has_mismatch: true,
        store: None,
        history_ids: Default::default(),
        lineage: Default::default(),
        written: None,
        policy: None,
    });
    assert!(count_later(&mut world) > KEEP);
    world.other_peer = None;
    assert!(count_later(&mut world) <= 2);
}

#[test]
fn log_follows_a_requested_backup_on_any_member() {
    let (mut world, _) = World::archiving(|settings| settings.retention = 9);
    for at in [2, 0, 1] {
        world.members[at].backups.request_backup(false);
        world.run_for(seconds(4));
        assert_eq!(world.archivers(), [at]);
    }
    assert_eq!(world.store.catalog().gaps(), []);
}

#[test]
fn cluster_without_recipients_reports_its_lag_across_restarts_until_plain_text_is_allowed() {
    let (mut world, _) = World::archiving(|settings| settings.recipients = vec!["a".to_owned()]);
    for _ in 0..3 {
        (0..3).for_each(|at| world.restart_with(at, |settings| settings.recipients.clear()));
        world.run_for(seconds(5));
    }
    assert!(world.has_problem(Problem::Backup));
    assert!(
        world.members.iter().all(|member| member.backups.status().log_lag >= Some(seconds(15)))
    );
    world.restart_with(1, |settings| settings.allows_plain_text = true);
    world.check_recovery();
    assert_eq!(world.store.catalog().gaps(), []);
}

#[test]
fn log_has_a_gap_only_if_no_member_has_the_entries() {
    for (lacking, gaps) in [(1..3, 0), (0..3, 1)] {
        let (mut world, _) = World::archiving(|settings| settings.retention = KEEP);
        world.outage_until = world.now.0 + seconds(3);
        world.run_for(seconds(3));
        lacking.for_each(|at| world.members[at].wal_start = world.applied());
        (0..3).for_each(|at| world.restart_with(at, |_| ()));
        // The member with the entries is the last to reach the store.
        world.isolate(0, seconds(60));
        world.run_for(seconds(8));
        world.members[0].isolated_until = None;
        world.connect_taps();
        world.run_for(seconds(12));
        world.check_recovery();
        assert_eq!((world.store.catalog().gaps().len(), world.copies.len()), (gaps, 2));
        assert!(!world.has_problem(Problem::Gap), "the log may still arrive");
        world.write_percent = 0;
        world.run_for(2 * backup_format::LOG_UPLOAD_GRACE);
        assert_eq!(world.has_problem(Problem::Gap), gaps > 0);
    }
}

#[test]
fn full_backup_follows_if_the_entries_do_not_fit_or_are_of_another_history() {
    for is_other_history in [false, true] {
        let (mut world, _) = World::archiving(|settings| settings.retention = KEEP);
        let base = world.store.catalog().chains[0].as_base();
        if is_other_history {
            world.store.put(
                Name::Request(
                    base.chain,
                    backup_format::RequestMark { id: u64::MAX, ..base.request.unwrap() },
                ),
                Bytes::new(),
            );
        }
        world.refuses_continuations = !is_other_history;
        (0..3).for_each(|at| world.restart_with(at, |_| ()));
        world.run_for(seconds(15));
        world.check_recovery();
        assert!(world.store.catalog().chains.iter().all(Chain::is_full_backup));
        let timelines =
            BTreeSet::from_iter(world.store.catalog().chains.iter().map(|chain| chain.timeline));
        assert_eq!(timelines.len(), 1 + usize::from(is_other_history));
    }
}

#[test]
fn gap_is_closed_if_the_store_recovers_after_the_full_backup() {
    let (mut world, _) = World::archiving(|settings| settings.retention = KEEP);
    world.refuses_continuations = true;
    (0..3).for_each(|at| world.restart_with(at, |_| ()));
    world.run_for(seconds(12));
    assert_eq!(world.store.catalog().gaps().len(), 1);
    world.refuses_continuations = false;
    world.run_for(seconds(15));
    world.check_recovery();
    assert_eq!(world.store.catalog().gaps(), []);
}

#[test]
fn gap_is_reported_while_the_wal_is_unreadable_and_closed_afterwards() {
    let (mut world, _) = World::archiving(|settings| settings.retention = KEEP);
    world.wal_unreadable_until = world.now.0 + seconds(200);
    (0..3).for_each(|at| world.restart_with(at, |_| ()));
    world.run_for(seconds(5));
    world.write_percent = 0;
    world.run_for(seconds(195));
    assert!(world.has_problem(Problem::Gap));
    world.run_for(seconds(610));
    assert_eq!(world.store.catalog().gaps(), []);
    assert!(!world.has_problem(Problem::Gap));
}
