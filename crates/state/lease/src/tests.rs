use vfs::sim::SimDisk;

use super::*;
use crate::expiry::SPREAD_PER_SECOND;

const TTL: i64 = 10;

fn at(seconds: u64) -> Duration {
    // Any start of the clock will do, but not zero, so that a wrong zero is noticed.
    Duration::from_secs(1_000_000 + seconds)
}

fn at_ms(ms: u64) -> Duration {
    at(0) + Duration::from_millis(ms)
}

/// A lessor with its backend.
struct World {
    lessor: Lessor,
    writer: Writer,
    reader: backend::Reader,
}

fn world(config: Config) -> World {
    let options = backend::Options { initial_map_bytes: 0, ..backend::Options::default() };
    let (writer, reader) = backend::open(&SimDisk::new().dir(), &options).unwrap();
    World { lessor: Lessor::new(config), writer, reader }
}

fn primary() -> World {
    let mut world = world(Config::default());
    world.lessor.promote(1, Duration::ZERO, at(0));
    world
}

impl World {
    fn grant(&mut self, id: i64, ttl: i64, now: Duration) -> Result<i64, GrantError> {
        self.lessor.grant(LeaseId(id), ttl, now, &mut self.writer)
    }

    fn revoke(&mut self, id: i64) -> Result<Vec<Key>, NotFound> {
        self.lessor.revoke(LeaseId(id), &mut self.writer)
    }

    /// Returns the rows that a restart would load.
    fn stored(&mut self) -> Vec<leasepb::Lease> {
        self.writer.publish();
        let view = self.reader.view();
        rows::all(&view).unwrap().map(|row| row.unwrap()).collect()
    }

    fn expired(&mut self, now: Duration) -> Vec<i64> {
        ids(&self.lessor.expired(now, EXPIRED_PER_ROUND))
    }
}

fn ids(ids: &[LeaseId]) -> Vec<i64> {
    ids.iter().map(|id| id.0).collect()
}

fn texts<'a>(keys: impl IntoIterator<Item = &'a Key>) -> Vec<&'a str> {
    keys.into_iter().map(|key| std::str::from_utf8(key).unwrap()).collect()
}

#[test]
fn lease_grant_checks_id_and_ttl() {
    let mut w = primary();
    assert_eq!(w.grant(0, TTL, at(0)), Err(GrantError::NoId));
    assert_eq!(w.grant(1, TTL, at(0)), Ok(TTL));
    assert_eq!(w.grant(1, TTL, at(0)), Err(GrantError::Exists { id: LeaseId(1) }));
    // The time to live is checked before the id.
    assert_eq!(w.grant(1, MAX_TTL + 1, at(0)), Err(GrantError::TtlTooLarge { ttl: MAX_TTL + 1 }));
    assert_eq!(w.grant(2, MAX_TTL, at(0)), Ok(MAX_TTL));
    for (id, ttl) in [(3, 0), (4, -5), (5, 1), (6, i64::MIN)] {
        assert_eq!(w.grant(id, ttl, at(0)), Ok(2));
    }
    assert_eq!(w.grant(-7, 3, at(0)), Ok(3));
    assert_eq!(w.lessor.len(), 7);
    let stored: Vec<(i64, i64)> = w.stored().iter().map(|row| (row.id, row.ttl)).collect();
    assert_eq!(stored, [(1, TTL), (2, MAX_TTL), (3, 2), (4, 2), (5, 2), (6, 2), (-7, 3)]);
}

#[test]
fn lease_min_ttl_depends_on_the_election_timeout() {
    let ms = Duration::from_millis;
    for (ticks, heartbeat, expected) in [
        (10, ms(100), 2),
        (5, ms(100), 1),
        (3, ms(250), 1),
        (3, ms(251), 2),
        (50, ms(1000), 75),
        (0, ms(100), 0),
    ] {
        assert_eq!(min_ttl(ticks, heartbeat), expected, "{ticks} * {heartbeat:?}");
    }
    assert!(min_ttl(u32::MAX, Duration::MAX) > 0);
}

#[test]
fn lease_revoke_returns_sorted_keys_and_removes_the_row() {
    let mut w = primary();
    w.grant(1, TTL, at(0)).unwrap();
    w.grant(2, TTL, at(0)).unwrap();
    for key in ["b", "a", "", "c/d", "a"] {
        w.lessor.attach(LeaseId(1), key.as_bytes()).unwrap();
    }
    w.lessor.attach(LeaseId(2), b"x").unwrap();
    assert_eq!(texts(&w.revoke(1).unwrap()), ["", "a", "b", "c/d"]);
    assert_eq!(w.revoke(1), Err(NotFound { id: LeaseId(1) }));
    assert_eq!(w.lessor.lease_of(b"a"), None);
    assert_eq!(w.lessor.detach(b"a"), None);
    assert_eq!(w.lessor.lease_of(b"x"), Some(LeaseId(2)));
    assert_eq!(w.stored().len(), 1);
    assert_eq!(w.expired(at(100)), [2]);
}

#[test]
fn lease_attach_detaches_the_key_from_its_previous_lease() {
    let mut w = primary();
    for id in [1, 2] {
        w.grant(id, TTL, at(0)).unwrap();
    }
    w.lessor.attach(LeaseId(1), b"k").unwrap();
    w.lessor.attach(LeaseId(2), b"k").unwrap();
    assert_eq!(w.lessor.attach(LeaseId(3), b"k"), Err(NotFound { id: LeaseId(3) }));
    assert_eq!(w.lessor.lease_of(b"k"), Some(LeaseId(2)));
    assert_eq!(texts(w.lessor.keys(LeaseId(1))), [""; 0]);
    assert_eq!(texts(w.lessor.keys(LeaseId(2))), ["k"]);
    assert_eq!(w.lessor.detach(b"k"), Some(LeaseId(2)));
    assert_eq!(texts(w.lessor.keys(LeaseId(2))), [""; 0]);
    assert_eq!(texts(w.lessor.keys(LeaseId(3))), [""; 0]);
}

#[test]
fn lease_expires_after_its_ttl_and_never_before() {
    let mut w = primary();
    w.grant(1, TTL, at(0)).unwrap();
    assert_eq!(w.lessor.next_look(), Some(at(10)));
    assert_eq!(w.expired(at_ms(9_999)), [0; 0]);
    assert_eq!(
        w.lessor.renew(LeaseId(1), at_ms(9_999)),
        Ok(Renewal::Renewed { ttl: TTL, term: 1 })
    );
    assert_eq!(w.expired(at(10)), [0; 0]);
    assert_eq!(w.expired(at_ms(19_998)), [0; 0]);
    assert_eq!(w.expired(at_ms(19_999)), [1]);
    assert_eq!(
        w.lessor.renew(LeaseId(1), at_ms(19_999)),
        Err(RenewError::Expired { id: LeaseId(1) })
    );
    assert!(w.lessor.contains(LeaseId(1)), "until the revocation is applied");
    w.revoke(1).unwrap();
    assert_eq!(w.lessor.renew(LeaseId(1), at(20)), Err(RenewError::NotFound { id: LeaseId(1) }));
    assert_eq!(w.expired(at(1000)), [0; 0]);
    assert_eq!(w.lessor.next_look(), None);
}

#[test]
fn lease_expiry_is_reported_in_order_and_repeated_until_revoked() {
    let mut w = primary();
    for (id, ttl) in [(1, 30), (2, 10), (3, 20), (4, 10)] {
        w.grant(id, ttl, at(0)).unwrap();
    }
    assert_eq!(w.lessor.renew(LeaseId(4), at(5)), Ok(Renewal::Renewed { ttl: 10, term: 1 })); // 15
    let now = at(60);
    assert_eq!(ids(&w.lessor.expired(now, 3)), [2, 4, 3]);
    assert_eq!(ids(&w.lessor.expired(now, 3)), [1]);
    assert_eq!(ids(&w.lessor.expired(now, 3)), [0; 0]);
    w.revoke(3).unwrap();
    assert_eq!(w.expired(at_ms(66_999)), [0; 0]);
    assert_eq!(w.expired(at(67)), [1, 2, 4], "not revoked after 7 s");
    assert_eq!(ids(&w.lessor.expired(at(1000), 0)), [0; 0]);
}

#[test]
fn lease_id_can_be_granted_again_with_a_new_expiry() {
    let mut w = primary();
    w.grant(1, 10, at(0)).unwrap();
    w.revoke(1).unwrap();
    w.grant(1, 10, at(0)).unwrap();
    assert_eq!(w.expired(at(10)), [1]);
    assert_eq!(w.expired(at(10)), [0; 0], "the first grant's entry is void");
    w.revoke(1).unwrap();
    w.grant(1, 20, at(10)).unwrap();
    assert_eq!(w.expired(at_ms(29_999)), [0; 0]);
    assert_eq!(w.expired(at(30)), [1]);
}

#[test]
fn lease_revoke_keeps_the_expiry_queue_small() {
    let mut w = primary();
    for id in 1..=100_000 {
        w.grant(id, MAX_TTL, at(0)).unwrap();
        w.revoke(id).unwrap();
    }
    assert_eq!(w.lessor.expiry.len(), 0);
    assert!(w.lessor.is_empty());
}

#[test]
fn lease_time_to_live_is_in_whole_seconds() {
    let mut w = primary();
    w.grant(1, 60, at(0)).unwrap();
    let left = |w: &mut World, now| w.lessor.time_to_live(LeaseId(1), now).unwrap().remaining;
    assert_eq!(
        w.lessor.time_to_live(LeaseId(1), at(0)),
        Ok(TimeToLive { granted: 60, remaining: Some(60) })
    );
    assert_eq!(left(&mut w, at_ms(1)), Some(59));
    assert_eq!(left(&mut w, at_ms(59_001)), Some(0));
    assert_eq!(left(&mut w, at_ms(60_999)), Some(0));
    assert_eq!(left(&mut w, at_ms(62_500)), Some(-2));
    assert_eq!(w.lessor.time_to_live(LeaseId(2), at(0)), Err(NotFound { id: LeaseId(2) }));
    w.lessor.demote();
    assert_eq!(left(&mut w, at(0)), None);
    w.grant(2, MAX_TTL, Duration::MAX).unwrap();
}

#[test]
fn lease_expires_only_on_the_primary() {
    let mut w = world(Config::default());
    w.grant(1, TTL, at(0)).unwrap();
    assert_eq!(w.expired(at(1_000_000)), [0; 0]);
    assert_eq!(w.lessor.renew(LeaseId(1), at(0)), Err(RenewError::NotPrimary));
    w.lessor.promote(1, Duration::from_secs(1), at(100));
    assert_eq!(w.expired(at_ms(110_999)), [0; 0]);
    assert_eq!(w.expired(at(111)), [1]);
    w.lessor.demote();
    assert_eq!(w.expired(at(1_000_000)), [0; 0]);
    assert!(!w.lessor.is_primary());
    w.lessor.promote(1, Duration::ZERO, at(200));
    assert_eq!(w.expired(at_ms(209_999)), [0; 0]);
    assert_eq!(w.expired(at(210)), [1]);
}

#[test]
fn lease_list_is_in_order_of_expiry() {
    let mut w = world(Config::default());
    for (id, ttl) in [(3, 10), (1, 30), (2, 20), (-1, 20)] {
        w.grant(id, ttl, at(0)).unwrap();
    }
    assert_eq!(ids(&w.lessor.leases()), [-1, 1, 2, 3]);
    w.lessor.promote(1, Duration::ZERO, at(0));
    assert_eq!(ids(&w.lessor.leases()), [3, -1, 2, 1]);
    w.lessor.renew(LeaseId(3), at(9)).unwrap();
    w.lessor.renew(LeaseId(2), at(9)).unwrap();
    assert_eq!(ids(&w.lessor.leases()), [3, -1, 2, 1]);
    w.lessor.renew(LeaseId(-1), at(9)).unwrap();
    w.lessor.renew(LeaseId(3), at(9) + Duration::from_secs(0)).unwrap();
    assert_eq!(ids(&w.lessor.leases()), [3, -1, 2, 1]);
}

#[test]
fn lease_promotion_spreads_the_expiry_of_many_leases() {
    let mut w = world(Config::default());
    let count = 2600;
    for id in 1..=count {
        w.grant(id, if id % 13 == 0 { 100 } else { 5 }, at(0)).unwrap();
    }
    let extend = Duration::from_secs(1);
    w.lessor.promote(1, extend, at(0));
    let mut moments = Vec::new();
    let mut seen = 0;
    for ms in (0..200_000).step_by(100) {
        for id in w.lessor.expired(at_ms(ms), usize::MAX) {
            assert!(ms >= if id.0 % 13 == 0 { 101_000 } else { 6_000 }, "{id} at {ms}");
            moments.push(ms);
            seen += 1;
            w.revoke(id.0).unwrap();
        }
    }
    assert_eq!(seen, count);
    for (index, first) in moments.iter().enumerate() {
        let in_second = moments.iter().skip(index).take_while(|ms| **ms < first + 1000).count();
        assert!(in_second <= SPREAD_PER_SECOND, "{in_second} in the second from {first} ms");
    }
    // The 2400 leases of 5 s expire at 6, 7, 8 and 9 s, and do not delay the others.
    assert_eq!(moments.iter().filter(|ms| **ms < 10_000).count(), 2400);
    assert_eq!(moments.last(), Some(&101_000));
}

#[test]
fn lease_promotion_does_not_spread_few_leases() {
    let mut w = world(Config::default());
    for id in 1..1000 {
        w.grant(id, 5, at(0)).unwrap();
    }
    w.lessor.promote(1, Duration::ZERO, at(0));
    assert_eq!(w.lessor.expired(at(5), usize::MAX).len(), 999);
}

fn with_checkpoints() -> Config {
    Config { checkpoint_interval: Some(Duration::from_secs(300)), ..Config::default() }
}

#[test]
fn lease_checkpoint_is_due_only_for_long_leases() {
    let mut w = world(with_checkpoints());
    w.lessor.promote(1, Duration::ZERO, at(0));
    for (id, ttl) in [(1, 300), (2, 301), (3, 1000)] {
        w.grant(id, ttl, at(0)).unwrap();
    }
    assert_eq!(w.lessor.due_checkpoints(at(299), 1000), []);
    assert_eq!(w.lessor.due_checkpoints(at_ms(300_500), 1), [(LeaseId(2), 1)]);
    assert_eq!(w.lessor.due_checkpoints(at_ms(300_500), 1), [(LeaseId(3), 700)], "rounded up");
    assert_eq!(w.lessor.due_checkpoints(at(10_000), 1), [], "not again before it is applied");
    for (id, rest) in [(2, 1), (3, 700)] {
        w.lessor.checkpoint(LeaseId(id), rest, true, at(301), &mut w.writer).unwrap();
    }
    assert_eq!(w.lessor.due_checkpoints(at(600), 1000), []);
    assert_eq!(
        w.lessor.due_checkpoints(at(601), 1000),
        [(LeaseId(3), 399)],
        "lease 2 has too little left"
    );
    let missing = w.lessor.checkpoint(LeaseId(9), 1, true, at(301), &mut w.writer);
    assert_eq!(missing, Err(NotFound { id: LeaseId(9) }));
    let stored: Vec<_> =
        w.stored().iter().map(|row| (row.id, row.ttl, row.remaining_ttl)).collect();
    assert_eq!(stored, [(1, 300, 0), (2, 301, 1), (3, 1000, 700)]);
    // The expiry on this member does not change.
    assert_eq!(w.lessor.time_to_live(LeaseId(3), at(301)).unwrap().remaining, Some(699));
}

#[test]
fn lease_checkpoint_is_the_remaining_ttl_for_the_next_primary() {
    let mut w = world(with_checkpoints());
    w.grant(1, 1000, at(0)).unwrap();
    w.lessor.checkpoint(LeaseId(1), 700, false, at(0), &mut w.writer).unwrap();
    assert_eq!(w.stored().first().unwrap().remaining_ttl, 0, "not persisted");
    w.lessor.promote(1, Duration::from_secs(1), at(0));
    assert_eq!(w.expired(at_ms(700_999)), [0; 0]);
    assert_eq!(w.lessor.renew(LeaseId(1), at(10)), Ok(Renewal::ClearCheckpoint));
    w.lessor.checkpoint(LeaseId(1), 0, false, at(10), &mut w.writer).unwrap();
    assert_eq!(w.lessor.renew(LeaseId(1), at(10)), Ok(Renewal::Renewed { ttl: 1000, term: 1 }));
    assert_eq!(w.expired(at_ms(1_009_999)), [0; 0]);
    assert_eq!(w.expired(at(1010)), [1]);
}

#[test]
fn lease_renewal_clears_a_checkpoint_that_is_not_applied_yet() {
    let mut w = world(with_checkpoints());
    w.lessor.promote(1, Duration::ZERO, at(0));
    w.grant(1, 1000, at(0)).unwrap();
    assert_eq!(w.lessor.due_checkpoints(at(300), 1000), [(LeaseId(1), 700)]);
    for remaining_ttl in [700, 0] {
        assert_eq!(w.lessor.renew(LeaseId(1), at(301)), Ok(Renewal::ClearCheckpoint));
        w.lessor.checkpoint(LeaseId(1), remaining_ttl, true, at(301), &mut w.writer).unwrap();
    }
    assert_eq!(w.lessor.renew(LeaseId(1), at(301)), Ok(Renewal::Renewed { ttl: 1000, term: 1 }));
}

#[test]
fn lease_checkpoint_is_not_needed_after_a_renewal() {
    let mut w = world(with_checkpoints());
    w.lessor.promote(1, Duration::ZERO, at(0));
    w.grant(1, 1000, at(0)).unwrap();
    w.lessor.renew(LeaseId(1), at(300)).unwrap();
    assert_eq!(w.lessor.due_checkpoints(at(300), 1000), []);
}

#[test]
fn lease_state_is_restored_after_a_restart() {
    let mut w = primary();
    for (id, ttl) in [(1, 3), (2, 100), (-3, 50)] {
        w.grant(id, ttl, at(0)).unwrap();
    }
    w.lessor.checkpoint(LeaseId(2), 40, true, at(0), &mut w.writer).unwrap();
    w.writer.publish();
    let config = Config { min_ttl: 5, ..Config::default() };
    let mut again = Lessor::open(config, &w.reader.view()).unwrap();
    assert!(!again.is_primary());
    assert_eq!(
        again.time_to_live(LeaseId(1), at(0)),
        Ok(TimeToLive { granted: 5, remaining: None })
    );
    again.attach(LeaseId(-3), b"k").unwrap();
    again.promote(1, Duration::ZERO, at(0));
    assert_eq!(ids(&again.expired(at(50), 10)), [1, 2, -3]);
}

#[test]
fn lease_rows_have_the_bytes_of_real_etcd() {
    let row = leasepb::Lease { id: 7_587_848_390_000_000_001, ttl: 5000, remaining_ttl: 0 };
    let mut w = primary();
    w.grant(row.id, row.ttl, at(0)).unwrap();
    assert_eq!(w.stored(), [row]);
    let view = w.reader.view();
    let bytes = view.get(backend::schema::Bucket::Lease, &row.id.to_be_bytes()).unwrap().unwrap();
    // The same bytes as in the fixture from a real etcd member.
    assert_eq!(*bytes, *b"\x08\x81\xf8\xe0\xbb\x89\xfd\xdc\xa6\x69\x10\x88\x27");
}

/// Returns a primary that detects pauses, with an election timeout of a second, and with lease 1 granted at 0 s.
fn ticking(config: Config, ttl: i64) -> World {
    let mut w = world(config);
    w.lessor.tick(at(0));
    w.lessor.promote(1, Duration::from_secs(1), at(0));
    w.grant(1, ttl, at(0)).unwrap();
    w
}

impl World {
    /// Ticks between these times. Returns the first time at which a lease is reported as expired.
    fn run(&mut self, from_ms: u64, to_ms: u64) -> Option<u64> {
        (from_ms..=to_ms).step_by(250).find(|ms| {
            self.lessor.tick(at_ms(*ms));
            !self.expired(at_ms(*ms)).is_empty()
        })
    }
}

#[test]
fn lease_lasts_as_long_after_a_long_pause_as_after_a_restart() {
    let first_calls: [fn(&mut Lessor, Duration); 5] = [
        |lessor, now| assert_eq!(lessor.tick(now), Duration::from_millis(50_750)),
        |lessor, now| assert_eq!(lessor.expired(now, 1), []),
        |lessor, now| assert!(!lessor.is_expired(LeaseId(1), now)),
        |lessor, now| assert_eq!(lessor.time_to_live(LeaseId(1), now).unwrap().remaining, Some(11)),
        |lessor, now| assert_eq!(lessor.due_checkpoints(now, 1), []),
    ];
    for first_call in first_calls {
        let mut w = ticking(Config::default(), TTL);
        assert_eq!(w.run(0, 9000), None);
        first_call(&mut w.lessor, at(60));
        assert_eq!(w.run(60_000, 100_000), Some(71_000));
    }
}

#[test]
fn keep_alive_that_waited_during_a_pause_renews_the_lease() {
    let mut w = ticking(Config::default(), TTL);
    for now in [60, 120, 180] {
        assert_eq!(w.lessor.renew(LeaseId(1), at(now)), Ok(Renewal::Renewed { ttl: TTL, term: 1 }));
    }
    // After a renewal, the next pause counts as the first.
    assert_eq!(w.run(240_000, 300_000), Some(251_000));
}

#[test]
fn short_pause_does_not_restart_a_long_lease() {
    let mut w = ticking(Config::default(), 100);
    assert_eq!(w.run(0, 90_000), None);
    assert_eq!(w.run(92_250, 200_000), Some(104_000));
}

#[test]
fn late_ticks_are_no_pause() {
    let mut w = ticking(Config::default(), TTL);
    for ms in (0..10_000).step_by(700) {
        assert_eq!(w.lessor.tick(at_ms(ms)), Duration::ZERO);
    }
    assert_eq!(w.expired(at(10)), [1]);
}

#[test]
fn repeated_pauses_do_not_keep_the_lease_of_a_dead_holder() {
    for pause_ms in [750, 3000, 60_000] {
        for run_ms in [0, 250, 1000, 8000] {
            let mut w = ticking(Config::default(), TTL);
            // The member runs for two TTLs and an election timeout at most. Each pause includes one tick of that.
            let cycles = 21_000 / (run_ms + 250) + 1;
            let mut starts = (0..cycles).map(|cycle| cycle * (run_ms + pause_ms));
            let has_expired = starts.any(|ms| w.run(ms, ms + run_ms).is_some());
            assert!(has_expired, "pauses of {pause_ms} ms after {run_ms} ms");
        }
    }
}

#[test]
fn pause_does_not_revive_a_lease_whose_revocation_is_under_way() {
    let mut w = ticking(Config::default(), TTL);
    assert_eq!(w.run(0, 10_000), Some(10_000));
    assert_eq!(w.lessor.renew(LeaseId(1), at(60)), Err(RenewError::Expired { id: LeaseId(1) }));
    assert_eq!(w.expired(at(60)), [1]);
}

#[test]
fn lease_that_is_granted_across_a_pause_counts_from_its_end() {
    // The apply stage reads its clock before or after the pause.
    for (is_ticked, granted) in [(true, at(0)), (false, at(60))] {
        let mut w = ticking(Config::default(), 1000);
        if is_ticked {
            w.lessor.tick(at(60));
        }
        w.grant(2, TTL, granted).unwrap();
        assert_eq!(w.run(60_000, 100_000), Some(70_000));
    }
}

#[test]
fn lease_with_a_checkpoint_continues_from_it_after_a_pause() {
    let mut w = ticking(with_checkpoints(), 1000);
    assert_eq!(w.run(0, 400_000), None);
    w.lessor.checkpoint(LeaseId(1), 700, true, at(400), &mut w.writer).unwrap();
    assert_eq!(w.lessor.due_checkpoints(at(5000), 1), [(LeaseId(1), 701)]);
    assert_eq!(w.run(5_000_000, 6_000_000), Some(5_701_000));
}

mod model {
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, Clone)]
    enum Op {
        Grant(i64, i64),
        Revoke(i64),
        Attach(i64, u8),
        Detach(u8),
        Renew(i64),
        Wait(u64),
        Expired(usize),
        Promote(u64),
        Demote,
        Checkpoint(i64, i64),
        Restart,
    }

    fn op() -> impl Strategy<Value = Op> {
        let id = || -2..8_i64;
        prop_oneof![
            6 => (id(), -1..12_i64).prop_map(|(id, ttl)| Op::Grant(id, ttl)),
            2 => id().prop_map(Op::Revoke),
            4 => (id(), 0..12_u8).prop_map(|(id, key)| Op::Attach(id, key)),
            2 => (0..12_u8).prop_map(Op::Detach),
            6 => id().prop_map(Op::Renew),
            8 => (0..5000_u64).prop_map(Op::Wait),
            6 => (0..5_usize).prop_map(Op::Expired),
            1 => (0..3000_u64).prop_map(Op::Promote),
            1 => Just(Op::Demote),
            1 => (id(), 0..12_i64).prop_map(|(id, rest)| Op::Checkpoint(id, rest)),
            1 => Just(Op::Restart),
        ]
    }

    #[derive(Debug, Clone)]
    struct Naive {
        ttl: i64,
        rest: i64,
        expiry: Option<Duration>,
        keys: BTreeSet<u8>,
        retry_at: Duration,
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn lessor_behaves_like_a_simple_model(ops in vec(op(), 1..150)) {
            let mut w = world(Config::default());
            let mut model: BTreeMap<i64, Naive> = BTreeMap::new();
            let mut is_primary = false;
            let mut now = at(0);
            for op in ops {
                match op {
                    Op::Wait(ms) => now += Duration::from_millis(ms),
                    Op::Grant(id, ttl) => {
                        let granted = ttl.max(2);
                        let expected = if id == 0 {
                            Err(GrantError::NoId)
                        } else if let std::collections::btree_map::Entry::Vacant(place) = model.entry(id) {
                            let expiry = is_primary.then(|| now + seconds(granted));
                            let naive = Naive { ttl: granted, rest: 0, expiry, keys: BTreeSet::new(), retry_at: Duration::ZERO };
                            place.insert(naive);
                            Ok(granted)
                        } else {
                            Err(GrantError::Exists { id: LeaseId(id) })
                        };
                        prop_assert_eq!(w.grant(id, ttl, now), expected);
                    }
                    Op::Revoke(id) => {
                        let expected: Option<Vec<Vec<u8>>> =
                            model.remove(&id).map(|naive| naive.keys.iter().map(|key| vec![*key]).collect());
                        let found = w.revoke(id).ok().map(|keys| keys.iter().map(|key| key.to_vec()).collect());
                        prop_assert_eq!(found, expected);
                    }
                    Op::Attach(id, key) => {
                        prop_assert_eq!(w.lessor.attach(LeaseId(id), &[key]).is_ok(), model.contains_key(&id));
                        if model.contains_key(&id) {
                            for naive in model.values_mut() {
                                naive.keys.remove(&key);
                            }
                            model.get_mut(&id).unwrap().keys.insert(key);
                        }
                    }
                    Op::Detach(key) => {
                        let expected = model.iter().find(|(_, naive)| naive.keys.contains(&key)).map(|(id, _)| LeaseId(*id));
                        prop_assert_eq!(w.lessor.detach(&[key]), expected);
                        for naive in model.values_mut() {
                            naive.keys.remove(&key);
                        }
                    }
                    Op::Renew(id) => {
                        let lease = LeaseId(id);
                        let expected = match model.get_mut(&id) {
                            _ if !is_primary => Err(RenewError::NotPrimary),
                            None => Err(RenewError::NotFound { id: lease }),
                            Some(naive) if naive.expiry.unwrap() <= now => Err(RenewError::Expired { id: lease }),
                            Some(naive) if naive.rest > 0 => Ok(Renewal::ClearCheckpoint),
                            Some(naive) => {
                                naive.expiry = Some(now + seconds(naive.ttl));
                                Ok(Renewal::Renewed { ttl: naive.ttl, term: 1 })
                            }
                        };
                        prop_assert_eq!(w.lessor.renew(lease, now), expected);
                    }
                    Op::Expired(limit) => {
                        let found = w.lessor.expired(now, limit);
                        let mut expected: Vec<(Duration, i64)> = model
                            .iter()
                            .filter(|(_, naive)| naive.expiry.is_some_and(|expiry| expiry <= now) && naive.retry_at <= now)
                            .map(|(id, naive)| (naive.expiry.unwrap().max(naive.retry_at), *id))
                            .collect();
                        expected.sort_unstable();
                        expected.truncate(limit);
                        prop_assert_eq!(ids(&found), expected.iter().map(|(_, id)| *id).collect::<Vec<_>>());
                        for (_, id) in expected {
                            model.get_mut(&id).unwrap().retry_at = now + Duration::from_secs(7);
                        }
                        if let Some(look) = w.lessor.next_look() {
                            let next = model.values().filter_map(|naive| naive.expiry.map(|e| e.max(naive.retry_at))).min();
                            prop_assert!(next.is_none_or(|next| look <= next), "never looks too late");
                        }
                    }
                    Op::Promote(extend) => {
                        let extend = Duration::from_millis(extend);
                        w.lessor.promote(1, extend, now);
                        is_primary = true;
                        for naive in model.values_mut() {
                            let rest = if naive.rest > 0 { naive.rest } else { naive.ttl };
                            naive.expiry = Some(now + extend + seconds(rest));
                            naive.retry_at = Duration::ZERO;
                        }
                    }
                    Op::Demote => {
                        w.lessor.demote();
                        is_primary = false;
                        for naive in model.values_mut() {
                            naive.expiry = None;
                            naive.retry_at = Duration::ZERO;
                        }
                    }
                    Op::Checkpoint(id, rest) => {
                        let found = w.lessor.checkpoint(LeaseId(id), rest, true, now, &mut w.writer);
                        prop_assert_eq!(found.is_ok(), model.contains_key(&id));
                        if let Some(naive) = model.get_mut(&id) {
                            naive.rest = rest;
                        }
                    }
                    Op::Restart => {
                        w.writer.publish();
                        w.lessor = Lessor::open(Config::default(), &w.reader.view()).unwrap();
                        is_primary = false;
                        for (id, naive) in &mut model {
                            naive.expiry = None;
                            naive.retry_at = Duration::ZERO;
                            for key in &naive.keys {
                                w.lessor.attach(LeaseId(*id), &[*key]).unwrap();
                            }
                        }
                    }
                }
                prop_assert_eq!(w.lessor.len(), model.len());
                for (id, naive) in &model {
                    let times = w.lessor.time_to_live(LeaseId(*id), now).unwrap();
                    prop_assert_eq!((times.granted, times.remaining.is_some()), (naive.ttl, is_primary));
                    let keys: Vec<u8> = w.lessor.keys(LeaseId(*id)).map(|key| key[0]).collect();
                    prop_assert_eq!(keys, naive.keys.iter().copied().collect::<Vec<_>>());
                }
            }
            let mut rows: Vec<_> = w.stored().iter().map(|row| (row.id, row.ttl, row.remaining_ttl)).collect();
            rows.sort_unstable();
            prop_assert_eq!(rows, model.iter().map(|(id, naive)| (*id, naive.ttl, naive.rest)).collect::<Vec<_>>());
        }
    }
}

/// Checkpoints were enabled and persisted, and then an operator disabled them. A renewal must still count for every
/// later leader and after every restart.
#[test]
fn lease_renewal_grants_the_full_ttl_after_checkpoints_were_disabled() {
    let mut w = world(with_checkpoints());
    w.lessor.promote(1, Duration::ZERO, at(0));
    w.grant(1, 3600, at(0)).unwrap();
    w.lessor.checkpoint(LeaseId(1), 10, true, at(3590), &mut w.writer).unwrap();

    w.lessor = Lessor::open(Config::default(), &w.writer.view()).unwrap();
    w.lessor.promote(1, Duration::ZERO, at(3590));
    // The other members have the checkpoint too, so it has to be cleared through the log.
    assert_eq!(w.lessor.renew(LeaseId(1), at(3595)), Ok(Renewal::ClearCheckpoint));
    w.lessor.checkpoint(LeaseId(1), 0, false, at(3595), &mut w.writer).unwrap();
    assert_eq!(w.lessor.renew(LeaseId(1), at(3595)), Ok(Renewal::Renewed { ttl: 3600, term: 1 }));

    let remaining = |lessor: &mut Lessor| {
        lessor.promote(1, Duration::ZERO, at(3600));
        lessor.time_to_live(LeaseId(1), at(3600)).unwrap().remaining
    };
    w.lessor.demote();
    assert_eq!(remaining(&mut w.lessor), Some(3600), "after an election");
    let mut restarted = Lessor::open(Config::default(), &w.writer.view()).unwrap();
    assert_eq!(remaining(&mut restarted), Some(3600), "after a restart");
}

#[test]
fn lessor_of_a_follower_schedules_no_expiry_and_no_checkpoint() {
    let mut w = world(with_checkpoints());
    w.lessor.promote(1, Duration::ZERO, at(0));
    w.grant(1, 1000, at(0)).unwrap();
    w.lessor.demote();
    w.grant(2, 1000, at(0)).unwrap();
    w.lessor.checkpoint(LeaseId(2), 900, true, at(100), &mut w.writer).unwrap();
    assert_eq!(w.lessor.expiry.len(), 0);
    assert_eq!(w.lessor.checkpoints.pop_due(at(10_000)), None);
}

#[test]
fn lessor_has_a_term_only_while_it_is_the_primary() {
    let mut w = primary();
    w.lessor.demote();
    assert_eq!(w.lessor.primary_term(), None);
    w.lessor.promote(7, Duration::ZERO, at(1));
    assert_eq!(w.lessor.primary_term(), Some(7));
}

#[test]
fn lease_gets_no_checkpoint_that_would_not_shorten_it() {
    let due = |ttl, extension, now| {
        let mut w = world(with_checkpoints());
        w.grant(1, ttl, at(0)).unwrap();
        w.lessor.promote(1, Duration::from_secs(extension), at(0));
        w.lessor.due_checkpoints(at(now), 1000)
    };
    assert_eq!(due(400, 299, 300), [(LeaseId(1), 399)]);
    assert_eq!(due(400, 300, 300), []);
    assert_eq!(due(400, 0, 400), [], "a checkpoint of 0 would give it its full time again");
    assert_eq!(due(300, 1, 300), [], "it is not longer than the interval");
}

#[test]
fn lease_tells_its_expiry_and_its_own_keys_from_any_key_on() {
    let mut w = primary();
    for id in [1, 2] {
        w.grant(id, TTL, at(0)).unwrap();
    }
    for (id, key) in [(1, b"a"), (1, b"c"), (2, b"d")] {
        w.lessor.attach(LeaseId(id), key).unwrap();
    }
    assert_eq!(w.lessor.first_key_from(LeaseId(1), b"b").as_deref(), Some(&b"c"[..]));
    assert_eq!(w.lessor.first_key_from(LeaseId(1), b"d"), None);
    assert!(!w.lessor.is_expired(LeaseId(1), at(9)));
    assert!(w.lessor.is_expired(LeaseId(1), at(10)));
    assert_eq!(LeaseId(0xab).to_string(), "00000000000000ab");
}
