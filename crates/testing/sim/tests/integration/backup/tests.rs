use super::*;

const HOUR: Duration = Duration::from_secs(3600);

pub(super) fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

impl World {
    /// Stops the writes, and checks that one member has archived all of them.
    pub(super) fn check_recovery(&mut self) {
        let write_percent = std::mem::take(&mut self.write_percent);
        self.run_for(seconds(2));
        assert_eq!(self.archivers().len(), 1);
        assert_eq!(self.store.latest(), self.applied());
        self.store.check(&self.history);
        self.write_percent = write_percent;
    }

    /// Returns a world with rare full backups, and the place of its archiver.
    pub(super) fn archiving(change: impl Fn(&mut Settings)) -> (Self, usize) {
        let mut world = Self::new(1, |settings| {
            settings.interval = HOUR;
            change(settings);
        });
        world.run_for(seconds(2));
        let archiver = world.archivers()[0];
        (world, archiver)
    }
}

#[test]
fn member_that_archives_into_another_store_does_not_stop_the_log() {
    let mut world = World::new(1, |settings| settings.interval = HOUR);
    world.other_peer = Some(Peer {
        id: 0,
        is_backing_up: false,
        is_archiving: true,
        log_backup: None,
        has_mismatch: false,
        store: Some(ChainId::new(Time(1), 1).into()),
        history_ids: Default::default(),
        lineage: Default::default(),
        written: None,
        policy: None,
    });
    world.run_for(seconds(10));
    world.check_recovery();
}

#[expect(clippy::print_stdout, reason = "the output of a failed test names the step")]
fn fault_at_every_step(faults: &[Fault]) {
    // This covers the first chain, its replacement, and its deletion.
    let duration = seconds(8);
    let new_world = || World { write_percent: 8, ..World::new(1, |_| ()) };
    let mut sound = new_world();
    sound.run_for(duration);
    assert!(sound.copies.len() > sound.store.catalog().chains.len(), "nothing was pruned");
    for fault in faults {
        let is_of_disk = matches!(fault, Fault::DiskError(_) | Fault::DiskFull);
        for step in (1..=sound.steps).filter(|step| !is_of_disk || sound.disk_steps.contains(step))
        {
            println!("{fault:?} at step {step}");
            let mut world = new_world();
            world.fault = Some((step, *fault));
            while world.fault.is_some() {
                world.run_for(TICK);
            }
            world.run_for(FAULT_DURATION + seconds(3));
            world.check_recovery();
        }
    }
}

#[test]
fn archive_survives_a_crash_at_every_step() {
    fault_at_every_step(&[Fault::Crash]);
}

#[test]
fn archive_survives_a_store_error_at_every_step() {
    fault_at_every_step(&[Fault::Error, Fault::LostResponse, Fault::Outage]);
}

#[test]
fn archive_survives_a_disk_error_at_every_step() {
    let [write, sync, read] = [FaultKind::Write, FaultKind::Sync, FaultKind::Read];
    fault_at_every_step(&[write, sync, read].map(Fault::DiskError));
    fault_at_every_step(&[Fault::DiskFull]);
}

#[test]
fn archive_survives_a_partition_at_every_step() {
    fault_at_every_step(&[Fault::Partition]);
}

#[test]
fn latest_restore_misses_at_most_one_upload_interval() {
    for seed in 1..=2 {
        let mut world = World::new(seed, |settings| settings.retention = 3);
        // The log continues while the next full backup is uploaded.
        world.snapshot_time = seconds(2);
        world.run_for(seconds(4));
        for _ in 0..300 {
            world.run_for(TICK);
            let first_missing = usize::try_from(world.store.latest()).unwrap() + 1;
            if let Some((_, applied_at)) = world.history.get(first_missing) {
                assert!(world.now.time().since(*applied_at) <= Duration::from_millis(600));
            }
        }
        assert_eq!(world.store.catalog().gaps(), []);
        assert!(world.copies.iter().all(|id| *id == 2), "{:?}", world.copies);
        world.check_recovery();
    }
}

#[test]
fn members_take_turns_with_followers_first_and_keep_the_retention() {
    let mut world = World::new(1, |settings| {
        (settings.log_interval, settings.interval, settings.retention) = (None, seconds(8), 2);
    });
    world.run_for(seconds(38));
    assert_eq!(world.copies, [2; 5]);
    assert_eq!(world.store.catalog().chains.len(), 2);
    let newest = world.store.catalog().chains[1].start().time;
    for member in &world.members {
        assert_eq!(member.backups.status().last_backup.unwrap().0, newest);
    }
    // A restart finds the recent backup.
    world.crash(1);
    world.run_for(seconds(1));
    assert_eq!(world.copies.len(), 5);
    world.isolate(1, HOUR);
    world.members[2].is_quarantined = true;
    world.run_for(seconds(10));
    assert_eq!(world.copies[5..], [LEADER]);
    world.store.check(&world.history);
}

#[test]
fn peer_takes_over_from_a_quarantined_member() {
    let (mut world, archiver) = World::archiving(|_| ());
    world.members[archiver].is_quarantined = true;
    world.run_for(seconds(4));
    assert_eq!((&world.copies[..], world.archivers()), (&[2][..], vec![2]));
    world.check_recovery();
}

#[test]
fn snapshot_from_the_leader_starts_a_new_chain_even_without_later_entries() {
    let (mut world, archiver) = World::archiving(|_| ());
    world.write_percent = 100;
    world.isolate(archiver, 2 * TICK);
    world.run_for(TICK);
    world.write_percent = 0;
    world.run_for(seconds(2));
    assert_eq!(world.members[archiver].backups.status().interruptions, 1);
    world.check_recovery();
}

#[test]
fn outage_leaves_no_gap_even_if_the_buffer_overflows() {
    let (mut world, archiver) =
        World::archiving(|settings| (settings.log_bytes_max, settings.retention) = (8192, 5));
    world.outage_until = world.now.0 + seconds(2);
    world.run_for(seconds(4));
    world.check_recovery();
    assert_eq!(world.copies.len(), 1);

    world.outage_until = world.now.0 + seconds(40);
    world.run_for(seconds(40));
    let status = world.members[archiver].backups.status();
    assert_eq!((status.interruptions, status.is_archiving), (1, false));
    assert!(status.log_lag.unwrap() >= seconds(35));
    assert_eq!(world.copies.len(), 1, "the database was copied while the store was down");
    world.write_percent = 2;
    world.run_for(seconds(35));
    world.check_recovery();
    assert_eq!((world.copies.len(), world.store.catalog().gaps().len()), (1, 0));
}

#[test]
fn full_feed_ends_the_chain_and_does_not_hold_back_apply() {
    let (mut world, archiver) = World::archiving(|_| ());
    world.write_percent = 100;
    // No member polls meanwhile.
    (0..350).for_each(|_| world.maybe_write());
    assert_eq!(world.solo.machine().applied(), world.applied());
    world.write_percent = 0;
    world.run_for(seconds(2));
    assert_eq!(world.members[archiver].backups.status().interruptions, 1);
    world.check_recovery();
}

#[test]
fn log_larger_than_the_buffer_survives_a_slow_first_backup() {
    let mut world = World::new(1, |settings| {
        (settings.interval, settings.log_bytes_max) = (HOUR, 4096);
    });
    world.snapshot_time = seconds(20);
    world.run_for(seconds(22));
    world.check_recovery();
    assert_eq!(world.copies.len(), 1);
    assert!(world.store.catalog().chains[0].log.bytes > 2 * 4096);
}

#[test]
fn store_that_refuses_writes_gets_few_full_backups() {
    let mut world = World::new(1, |settings| settings.interval = HOUR);
    (world.is_store_read_only, world.write_percent) = (true, 0);
    world.run_for(seconds(600));
    assert!((3..=3 * 11).contains(&world.copies.len()), "{}", world.copies.len());
}

#[test]
fn repeated_restarts_leave_no_gap_and_take_no_full_backup() {
    let (mut world, _) = World::archiving(|settings| settings.retention = 2);
    let first = world.store.catalog().chains[0].manifest.chain;
    world.write_percent = 2;
    for _ in 0..50 {
        for member in &mut world.members {
            member.restart(world.now.0);
        }
        world.connect_taps();
        world.run_for(seconds(3));
    }
    assert_eq!((world.copies.len(), world.store.catalog().gaps()), (1, vec![]));
    assert_eq!(world.store.catalog().chains[0].manifest.chain, first);
    world.store.check(&world.history);
}

#[test]
fn empty_cluster_leaves_good_backups_alone() {
    let mut good = World::new(1, |_| ());
    good.run_for(seconds(10));
    let objects = good.store.objects.clone();
    let mut empty = World::new(2, |_| ());
    (empty.store, empty.now, empty.write_percent) = (good.store, good.now, 0);
    empty.run_for(seconds(10));
    assert_eq!(empty.store.objects, objects);
    assert!(empty.members[1].backups.status().backup_failures > 0);
    // With keys of its own it takes backups, and deletes only those.
    empty.write_percent = 50;
    empty.run_for(seconds(20));
    assert!(empty.copies.len() > 4);
    assert!(objects.keys().all(|name| empty.store.objects.contains_key(name)));
}

#[test]
fn emptied_cluster_that_overtakes_the_old_one_before_its_first_backup_keeps_the_old_backups() {
    for time_seen_empty in [seconds(10), Duration::ZERO] {
        let mut good = World::new(1, |_| ());
        good.run_for(seconds(10));
        let objects = good.store.objects.clone();
        let old = good.store.catalog().chains.iter().map(backup_format::Chain::end).max().unwrap();
        let mut emptied = World::new(2, |_| ());
        (emptied.store, emptied.now, emptied.write_percent) = (good.store, good.now, 0);
        emptied.run_for(time_seen_empty);
        emptied.write_percent = 100;
        while emptied.applied() < 4 * old.index {
            emptied.maybe_write();
        }
        emptied.write_percent = 50;
        emptied.run_for(seconds(20));
        assert_eq!(emptied.store.catalog().timeline_count(), 2);
        assert!(objects.keys().all(|name| emptied.store.objects.contains_key(name)));
    }
}

#[test]
fn retention_continues_if_all_members_are_replaced_between_two_backups() {
    let mut world = World::new(1, |settings| {
        (settings.log_interval, settings.interval) = (None, seconds(60));
    });
    world.write_percent = 2;
    world.run_for(seconds(1));
    for at in 0..3 {
        let history_ids = HistoryIds::new(100 + at as u64);
        let settings = Settings {
            history_ids,
            member_id: MemberId(11 + at as u64),
            ..world.members[at].settings.clone()
        };
        world.members[at] = Member::start(settings, world.now.0);
        world.run_for(seconds(10));
    }
    world.run_for(seconds(40));
    assert_eq!((world.copies.len(), world.store.catalog().chains.len()), (2, 1));
}

#[test]
fn archiver_notices_a_deleted_segment() {
    let (mut world, archiver) = World::archiving(|settings| settings.retention = 5);
    let segment = world.store.catalog().chains[0].segments[0];
    world.store.objects.remove(&segment.to_string());
    world.run_for(seconds(2));
    world.write_percent = 0;
    world.run_for(seconds(610));
    let status = world.members[archiver].backups.status();
    assert_eq!((status.interruptions, status.damaged_chains), (1, 0), "the hole is filled");
    assert_eq!(world.store.latest(), world.applied());
}

#[test]
fn stopping_member_uploads_its_last_entries_at_once() {
    let (mut world, archiver) = World::archiving(|settings| settings.log_interval = Some(HOUR));
    world.write_percent = 0;
    assert!(world.members[archiver].backups.has_unarchived_entries());
    world.members[archiver].backups.stop();
    // The time marks are uploads too.
    world.run_for(6 * TICK);
    assert!(!world.members[archiver].backups.has_unarchived_entries());
    assert_eq!(world.store.latest(), world.applied());
}

#[test]
fn shutdown_at_any_moment_of_a_backup_leaves_no_gap() {
    for ticks in 0.. {
        let mut world = World::new(1, |settings| {
            (settings.log_interval, settings.retention) = (Some(HOUR), 5);
        });
        while world.copies.len() < 2 {
            world.run_for(TICK);
        }
        world.write_percent = 0;
        world.run_for(ticks * TICK);
        let archiver = world.archivers()[0];
        let is_last = !world.members[archiver].backups.status().is_backing_up;
        world.members[archiver].backups.stop();
        while world.members[archiver].backups.has_unarchived_entries() {
            world.run_for(TICK);
        }
        assert_eq!(world.store.catalog().gaps(), [], "after {ticks} ticks");
        assert_eq!(world.store.latest(), world.applied(), "after {ticks} ticks");
        if is_last {
            break;
        }
    }
}

#[test]
fn requested_backup_has_all_earlier_writes_or_names_the_failure() {
    let (mut world, _) = World::archiving(|settings| settings.retention = 9);
    for at in 0..3 {
        let applied = world.applied();
        world.members[at].backups.request_backup(false);
        world.run_for(seconds(1));
        assert!(world.members[at].backups.take_response().unwrap().unwrap().point.index >= applied);
    }
    world.check_recovery();
    world.is_store_read_only = true;
    world.members[0].backups.request_backup(false);
    world.run_for(seconds(1));
    assert_eq!(world.members[0].backups.take_response(), Some(Err("the store fails".to_owned())));
}

#[test]
fn lowered_retention_applies_although_the_new_backup_fails() {
    let mut world =
        World::new(1, |settings| (settings.retention, settings.log_interval) = (9, None));
    world.run_for(seconds(14));
    for member in &mut world.members {
        member.settings.retention = 2;
        member.restart(world.now.0);
        member.disk.set_capacity(Some(4096));
        member.disk_heals_at = HOUR;
    }
    world.run_for(seconds(6));
    assert_eq!(world.store.catalog().chains.len(), 2);
}
