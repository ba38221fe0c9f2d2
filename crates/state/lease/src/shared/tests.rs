//! Each test has more items than [`locks::rule`] allows under one lock.

use vfs::sim::SimDisk;

use super::*;
use crate::{Config, Renewal};

const COUNT: usize = 2 * locks::rule::STEPS_MAX;
const TTL: i64 = 1000;

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn ids(count: usize) -> Vec<LeaseId> {
    (1..).map(LeaseId).take(count).collect()
}

fn with_leases(count: usize) -> (Lessor, Writer) {
    let options = backend::Options { initial_map_bytes: 0, ..backend::Options::default() };
    let (mut writer, _) = backend::open(&SimDisk::new().dir(), &options).unwrap();
    let mut lessor =
        Lessor::new(Config { checkpoint_interval: Some(at(300)), ..Config::default() });
    for id in ids(count) {
        lessor.grant(id, TTL, at(0), &mut writer).unwrap();
    }
    (lessor, writer)
}

#[test]
fn many_keys_are_attached_listed_detached_and_revoked_in_steps() {
    let (lessor, mut writer) = with_leases(2);
    let shared = SharedLessor::new(lessor);
    let keys: Vec<Key> = (0..2 * COUNT).map(|n| format!("{n:05}").as_bytes().into()).collect();
    shared.update_keys(keys.iter().map(|key| (key, LeaseId(1))));
    shared.update_keys([("other", LeaseId(2))]);
    assert!(shared.keys(LeaseId(1)) == keys);
    shared.update_keys(keys[..COUNT].iter().map(|key| (key, LeaseId(0))));
    assert!(shared.revoke(LeaseId(1), &mut writer).unwrap() == keys[COUNT..]);
    assert!(shared.keys(LeaseId(1)).is_empty());
    assert_eq!(shared.keys(LeaseId(2)).len(), 1);
    assert_eq!(shared.revoke(LeaseId(1), &mut writer), Err(NotFound { id: LeaseId(1) }));
}

#[test]
fn promotion_in_steps_gives_the_same_times_as_one_call() {
    let (mut whole, shared) = (with_leases(COUNT).0, SharedLessor::new(with_leases(COUNT).0));
    whole.promote(2, at(1), at(5));
    shared.promote(2, at(1), at(5));
    assert_eq!(shared.lock().primary_term(), Some(2));
    for id in ids(COUNT) {
        assert_eq!(shared.lock().time_to_live(id, at(5)), whole.time_to_live(id, at(5)));
    }
    assert!(shared.leases() == ids(COUNT));
    assert!(shared.due_checkpoints(1, at(305)).is_empty(), "another term");
    assert_eq!(shared.due_checkpoints(2, at(305)).len(), COUNT);
    shared.demote();
    assert!(shared.expired(2, at(9999), 1).is_empty());
    assert_eq!(shared.lock().time_to_live(LeaseId(1), at(5)).unwrap().remaining, None);
}

#[test]
fn expired_lease_is_found_behind_many_renewed_ones() {
    let shared = SharedLessor::new(with_leases(COUNT + 1).0);
    shared.promote(2, at(0), at(0));
    for id in ids(COUNT) {
        assert_eq!(shared.lock().renew(id, at(900)), Ok(Renewal::Renewed { ttl: TTL, term: 2 }));
    }
    assert!(shared.expired(1, at(1100), 10).is_empty(), "another term");
    assert_eq!(shared.expired(2, at(1100), 10), ids(COUNT + 1)[COUNT..]);
}

#[test]
fn pause_during_a_promotion_extends_the_leases_of_earlier_and_later_steps() {
    let (mut lessor, _) = with_leases(2);
    let ttl = at(TTL.unsigned_abs());
    lessor.tick(at(0));
    lessor.start_counting(&[(ttl, LeaseId(1))], at(0), at(0));
    lessor.tick(at(100));
    lessor.start_counting(&[(ttl, LeaseId(2))], at(0), at(0));
    lessor.become_primary(2, at(0), at(0));
    for id in ids(2) {
        assert_eq!(lessor.time_to_live(id, at(100)).unwrap().remaining, Some(TTL));
    }
}

#[test]
fn waiting_thread_gets_the_lock_before_the_next_step() {
    let (lessor, mut writer) = with_leases(1);
    let shared = SharedLessor::new(lessor);
    std::thread::scope(|scope| {
        let step = shared.lock_for_step();
        scope.spawn(|| shared.revoke(LeaseId(1), &mut writer).unwrap());
        while shared.0.turnstile.try_lock().is_some() {
            std::thread::yield_now();
        }
        drop(step);
        assert!(shared.lock_for_step().is_empty());
    });
}
