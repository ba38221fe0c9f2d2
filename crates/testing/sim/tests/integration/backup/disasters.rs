//! Seeded runs with slow commits, wrong clocks, a second cluster, damaged objects and a store that disappears.
//!
//! Every second, a run restores three targets and reads the members' metrics. `SIM_BACKUP_SEEDS` sets the number of runs.

use backup::Problem;
use backup_format::{PlanError, Skew, TIME_ERROR_MAX, Target};

use super::tests::seconds;
use super::*;

const INTERVAL: Duration = Duration::from_secs(8);
const YEAR_MS: i64 = 365 * 24 * 3600 * 1000;

fn cluster(seed: u64, has_log: bool) -> World {
    let mut world = World::new(seed, |settings| {
        (settings.interval, settings.retention) = (INTERVAL, 3);
        settings.log_interval = has_log.then_some(seconds(1));
    });
    (world.write_percent, world.store.has_faults) = (5, true);
    world
}

impl World {
    /// Runs this cluster and another one, which uses the same store.
    fn run_beside(&mut self, other: &mut Self, duration: Duration) {
        let end = self.now.0 + duration;
        other.now = self.now;
        while self.now.0 < end {
            self.run_for(TICK);
            std::mem::swap(&mut self.store, &mut other.store);
            other.run_for(TICK);
            std::mem::swap(&mut self.store, &mut other.store);
        }
    }

    pub(super) fn has_problem(&self, problem: Problem) -> bool {
        self.members.iter().any(|member| member.backups.problems().contains_key(&problem))
    }

    pub(super) fn pick(&mut self, count: usize) -> usize {
        usize::try_from(self.random.below(count as u64)).unwrap()
    }

    /// Injects a fault, perhaps. Returns true if it damaged an object.
    fn inject(&mut self) -> bool {
        let (at, duration) = (self.pick(3), seconds(1 + self.random.below(20)));
        match self.random.below(50) {
            0..=2 => self.commit_time = seconds(self.random.below(5)),
            3..=4 => self.members[at].clock_error_ms = [YEAR_MS, -YEAR_MS][self.pick(2)],
            5..=9 => self.members.iter_mut().for_each(|member| member.clock_error_ms = 0),
            10 => self.outage_until = self.now.0 + duration,
            11 => self.unmounted_until = self.now.0 + duration,
            12..=13 => self.isolate(at, duration),
            14..=15 => {
                self.members[at].restart(self.now.0);
                self.connect_taps();
            }
            16..=20 => self.write_percent = [0, 5, 10][self.pick(3)],
            21..=22 => return self.damage(),
            _ => {}
        }
        false
    }

    fn damage(&mut self) -> bool {
        let suffix = [".db", ".json", ".seg", ".entries"][self.pick(4)];
        let names: Vec<_> =
            self.store.objects.keys().filter(|name| name.ends_with(suffix)).cloned().collect();
        let Some(name) = names.get(self.pick(names.len() + 1)) else { return false };
        let mut bytes = self.store.objects[name].to_vec();
        match self.random.below(3) {
            0 => bytes.truncate(bytes.len() / 2),
            1 => bytes.iter_mut().take(1).for_each(|byte| *byte = byte.wrapping_add(1)),
            _ => {
                self.store.remove(name);
                return true;
            }
        }
        self.store.put(Name::parse(name).unwrap(), bytes.into());
        true
    }

    fn revision_at(&self, time: Time) -> i64 {
        self.history.iter().rfind(|(_, applied)| *applied <= time).unwrap().0.revision()
    }

    /// Checks a restore, and returns false if it is refused.
    fn check_restore(&self, target: Target) -> bool {
        let catalog = self.store.list(Scope::Restore(target), self.now.time());
        let Ok(plan) = catalog.plan(target, None) else { return false };
        // If no backup of this cluster is left, nothing in the store can tell that it existed.
        if !catalog.chains.iter().any(|chain| self.taken.contains_key(&chain.id())) {
            return false;
        }
        assert!(
            self.taken.contains_key(&plan.manifest.chain),
            "{target} is taken from another cluster"
        );
        let Some(point) = self.store.restore(&plan, &self.history) else { return false };
        let is_right = match target {
            Target::Latest => point.index == self.store.latest(),
            Target::Revision(revision) => point.revision == revision,
            Target::Index(index) => point.index == index,
            Target::Time(time) => {
                let earliest = Time::from_unix(time.to_unix() - TIME_ERROR_MAX);
                (self.revision_at(earliest)..=self.revision_at(time)).contains(&point.revision)
            }
        };
        assert!(is_right, "{target} gives {point} from {}", plan.manifest.chain);
        true
    }

    /// Checks the condition of the alert for stale backups. A member cannot see damage in a store that it cannot survey.
    fn check_metric(&self, damaged_at: Option<Duration>) {
        let now = self.now.time();
        let is_fresh = |time: Time| now.since(time) <= 2 * INTERVAL && !time.is_future(now);
        let is_good = |chain: &backup_format::Chain| {
            self.taken.get(&chain.id()).copied().is_some_and(is_fresh)
        };
        if self.store.catalog().chains.iter().any(is_good) {
            return;
        }
        for member in &self.members {
            let is_excused = damaged_at.is_some_and(|at| {
                self.now.0 - at <= INTERVAL + seconds(4) || !member.backups.problems().is_empty()
            });
            assert!(
                is_excused
                    || !member.backups.status().last_backup.is_some_and(|(time, _)| is_fresh(time)),
                "the metric hides a stale backup"
            );
        }
    }
}

#[test]
fn every_restore_is_right_or_refused_and_stale_backups_show() {
    let seeds = testenv::count("SIM_BACKUP_SEEDS", 8, 24);
    let mut restored = [0; 3];
    for seed in 1..=seeds {
        println!("seed {seed}");
        let mut world = cluster(seed, seed % 4 != 0);
        let mut other = (seed % 3 == 0).then(|| cluster(seed + 1_000_000, seed % 2 == 0));
        // Each member has to have seen the store.
        world.run_for(2 * INTERVAL);
        let mut damaged_at = None;
        for second in 0..60 {
            damaged_at = world.inject().then_some(world.now.0).or(damaged_at);
            match other.as_mut().filter(|_| second >= 20) {
                Some(other) => world.run_beside(other, seconds(1)),
                None => world.run_for(seconds(1)),
            }
            let time = Time(world.now.time().0 - world.random.below(20_000));
            let targets =
                [Target::Latest, Target::Revision(world.revision_at(time)), Target::Time(time)];
            for (target, count) in targets.into_iter().zip(&mut restored) {
                *count += u64::from(world.check_restore(target));
            }
            world.check_metric(damaged_at);
        }
        assert!(
            other.is_some() || world.store.catalog().timeline_count() <= 1,
            "the timeline has split"
        );
    }
    println!("restored {restored:?} of {}", 60 * seeds);
    assert!(restored.iter().all(|count| *count >= 10 * seeds), "too many restores are refused");
}

#[test]
fn every_time_is_restorable_without_faults_even_if_the_cluster_is_idle() {
    let mut world = cluster(1, true);
    world.run_for(seconds(4));
    for step in 0..200 {
        (world.write_percent, world.commit_time) = (step / 40 % 2 * 10, seconds(step / 100 * 3));
        world.run_for(4 * TICK);
        assert!(world.check_restore(Target::Time(Time(world.now.time().0 - 3_000))), "step {step}");
    }
    assert!(Problem::ALL.iter().all(|problem| !world.has_problem(*problem)));
}

/// The clocks are wrong for a while. The targets are the times before and after that, some of which they show twice.
#[test]
fn time_from_a_correct_clock_is_restored_or_among_the_choices() {
    let mut choices_checked = 0;
    for seed in 1..=testenv::count("SIM_BACKUP_SEEDS", 12, 48) {
        let case = usize::try_from(seed).unwrap();
        let mut world = World::new(seed, |settings| {
            (settings.interval, settings.retention) = (seconds([8, 600][case % 2]), 100);
            settings.log_interval = Some(seconds(1));
        });
        let error_ms = [15_000, -15_000, 40_000, -40_000, YEAR_MS, -YEAR_MS][case / 2 % 6];
        let (count, mut times) = ([1, 3, 3][world.pick(3)], Vec::new());
        println!("seed {seed}: {count} clocks are off by {error_ms} ms");
        for error_ms in [0, 0, error_ms, 0, 0] {
            world.members[..count].iter_mut().for_each(|member| member.clock_error_ms = error_ms);
            world.write_percent = [0, 5][world.pick(2)];
            world.run_for(seconds(4));
            for _ in 0..world.pick(8) {
                times.extend((error_ms == 0).then_some(world.now.time()));
                world.run_for(seconds(3));
            }
        }
        for time in times {
            let target = Target::Time(time);
            let catalog = world.store.list(Scope::Restore(target), world.now.time());
            let Err(PlanError::Clock { choices, .. }) = catalog.plan(target, None) else {
                assert!(world.check_restore(target), "{:?}", catalog.plan(target, None));
                continue;
            };
            // The correct clock came after a fast one, and before a slow one.
            let skew = Some(if error_ms > 0 { Skew::Behind } else { Skew::Ahead });
            let choice = choices.iter().find(|choice| choice.skew == skew);
            let choice = choice.unwrap_or_else(|| panic!("{time}: {choices:?}"));
            let mut point = choice.point;
            if choice.is_covered {
                let plan = catalog.plan(target, Some(choice.chain)).unwrap();
                point.revision = world.store.restore(&plan, &world.history).unwrap().revision;
            }
            let right = world.revision_at(Time(point.time.0 - 3_000))..=world.revision_at(time);
            assert!(right.contains(&point.revision), "{time}: {choices:?}");
            choices_checked += 1;
        }
        assert_eq!(world.store.catalog().gaps(), []);
    }
    assert!(choices_checked > 0);
}

#[test]
fn pause_of_the_archiver_is_no_wrong_clock() {
    for seed in 1..=4 {
        println!("seed {seed}");
        let mut world = World::new(seed, |settings| {
            settings.interval = seconds(if seed % 2 == 0 { 8 } else { 600 });
            settings.retention = 100;
        });
        world.write_percent = 5;
        let before = Duration::from_millis(5_000 + world.random.below(8_000));
        world.run_for(before);
        let paused_at = world.now.time();
        let archiver = world.archivers()[0];
        let paused = world.members.remove(archiver);
        world.run_for(seconds(20));
        world.members.insert(archiver, paused);
        world.run_for(seconds(8));

        for second in 0..24 {
            let time = Time(paused_at.0 + second * 1000);
            if world.check_restore(Target::Time(time)) {
                continue;
            }
            // No log covers the time until another member takes over, nor the moment at which it hands back.
            let planned = world.store.catalog().plan(Target::Time(time), None);
            let Err(PlanError::NotCovered { earlier, .. }) = planned else {
                panic!("second {second}: {planned:?}")
            };
            let oldest = if second < 15 { paused_at } else { time };
            let oldest = Time::from_unix(oldest.to_unix() - TIME_ERROR_MAX);
            let right = world.revision_at(oldest)..=world.revision_at(time);
            assert!(right.contains(&earlier[0].point.revision), "second {second}: {earlier:?}");
        }
    }
}

#[test]
fn step_back_during_an_outage_is_recorded_and_interrupts_no_log() {
    let mut world = cluster(1, true);
    world.members.iter_mut().for_each(|member| member.clock_error_ms = 10_000);
    world.run_for(2 * INTERVAL);
    world.members.iter_mut().for_each(|member| member.clock_error_ms = 0);
    world.outage_until = world.now.0 + seconds(10);
    world.run_for(seconds(5));
    let target = Target::Time(world.now.time());
    world.run_for(2 * INTERVAL);
    let planned = world.store.catalog().plan(target, None);
    assert!(matches!(planned, Err(PlanError::Clock { .. })), "{planned:?}");
    assert!(world.members.iter().all(|member| member.backups.status().interruptions == 0));
}

#[test]
fn clone_and_twin_get_their_own_timeline_and_are_reported() {
    for (is_clone, has_log, write_percent) in
        [(true, false, 0), (true, false, 30), (true, true, 30), (false, false, 30)]
    {
        // Equal seeds give equal data directories.
        let (mut world, mut other) =
            (cluster(1, has_log), cluster(2 - u64::from(is_clone), has_log));
        world.run_for(seconds(5));
        other.run_for(seconds(5));
        (other.random, other.write_percent) = (Stream::new(2, "clone"), write_percent);
        for member in other.members.iter_mut().filter(|_| !is_clone) {
            *member = Member::start(member.settings.clone(), other.now.0);
        }
        other.members.iter_mut().for_each(|member| member.restart(other.now.0));
        other.connect_taps();
        world.run_beside(&mut other, 5 * INTERVAL);
        let catalog = world.store.catalog();
        assert!(catalog.plan(Target::Latest, None).is_err());
        for cluster in [&world, &other] {
            let newest =
                catalog.chains.iter().filter_map(|chain| cluster.taken.get(&chain.id())).max();
            assert!(
                world.now.time().since(*newest.unwrap()) < 2 * INTERVAL
                    && cluster.has_problem(Problem::OtherCluster)
            );
        }
    }
}

#[test]
fn outage_beyond_all_wals_starts_a_timeline_only_after_a_rollback() {
    for (is_rolled_back, has_log) in [(true, true), (true, false), (false, true), (false, false)] {
        println!("rolled back: {is_rolled_back}, with a log: {has_log}");
        // Equal seeds give equal data directories. With a log, the lost history has only further segments of a known chain.
        let [mut world, mut lost] = [(); 2].map(|()| {
            let mut world = cluster(1, has_log);
            world.write_percent = 25;
            world.run_for(seconds(3));
            world
        });
        if is_rolled_back {
            lost.run_for(seconds(if has_log { 4 } else { 9 }));
            std::mem::swap(&mut world.store, &mut lost.store);
            world.now = lost.now;
            world.random = Stream::new(2, "rollback");
        }
        let stored = Vec::from_iter(world.store.catalog().chains.iter().map(|chain| chain.id()));
        world.outage_until = Duration::MAX;
        // The second start is beyond the end of the store.
        for _ in 0..2 {
            world.members.iter_mut().for_each(|member| member.restart(world.now.0));
            world.connect_taps();
            world.run_for(seconds(16));
        }
        let applied = world.applied();
        assert!(applied > world.store.latest());
        world.members.iter_mut().for_each(|member| member.wal_start = applied);
        (world.outage_until, world.write_percent) = (Duration::ZERO, 5);
        world.run_for(8 * INTERVAL);

        let catalog = world.store.catalog();
        assert_eq!(catalog.timeline_count() > 1, is_rolled_back);
        assert_eq!(catalog.plan(Target::Latest, None).is_err(), is_rolled_back);
        assert_eq!(stored.iter().all(|id| catalog.chain(*id).is_some()), is_rolled_back);
    }
}

#[test]
fn unmounted_store_and_wrong_clock_are_reported_and_backups_resume() {
    let mut world = cluster(1, true);
    world.run_for(2 * INTERVAL);
    // doctor finds members with separate stores by these.
    let marker = world.members[0].backups.marker().unwrap();
    assert!(world.members.iter().all(|member| member.backups.markers().contains(&marker)));
    world.unmounted_until = world.now.0 + 2 * INTERVAL;
    world.run_for(2 * INTERVAL - TICK);
    assert!(world.has_problem(Problem::StoreMissing) && world.has_problem(Problem::Log));
    for clock_error_ms in [YEAR_MS, 0] {
        world.members.iter_mut().for_each(|member| member.clock_error_ms = clock_error_ms);
        world.run_for(2 * INTERVAL);
        assert!(world.has_problem(Problem::Clock) && !world.has_problem(Problem::StoreMissing));
    }
    assert!(world.check_restore(Target::Time(Time(world.now.time().0 - 14_000))));
}

#[test]
fn backups_of_a_member_that_joined_among_etcd_are_linked_when_its_peers_return() {
    for log_interval in [None, Some(seconds(1))] {
        let mut world = World::new(1, |settings| {
            (settings.interval, settings.retention) = (seconds(3600), 5);
            settings.log_interval = log_interval;
        });
        (world.write_percent, world.store.has_faults) = (5, true);
        world.run_for(seconds(10));

        // Members that run etcd report no history ids.
        let on_etcd = world.members.split_off(1);
        let (member_id, history_ids) = (MemberId(4), HistoryIds::new(99));
        let settings = Settings { member_id, history_ids, ..world.members[0].settings.clone() };
        world.members[0] = Member::start(settings, world.now.0);
        world.connect_taps();
        world.run_for(seconds(15));
        assert_eq!(world.store.catalog().timeline_count(), 2);

        let copies = world.copies.len();
        for mut member in on_etcd {
            member.restart(world.now.0);
            world.members.push(member);
        }
        world.connect_taps();
        world.run_for(seconds(40));
        assert!(!world.has_problem(Problem::OtherCluster));
        assert!(world.check_restore(Target::Latest));
        assert_eq!(world.copies.len(), copies + 1);
    }
}
