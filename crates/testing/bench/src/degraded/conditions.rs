//! The conditions: the rows of the table, and the bounds that `bench degraded-check` puts on some of them.

use std::time::Duration;

use anyhow::{Result, ensure};
use testkit::cluster::proxy::Link;
use testkit::cluster::{Environment, SyncDelays};

use super::figures::Figure;
use crate::bad_clients::Load;

/// Members by their roles before the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Members {
    /// A fourth member, which only generated scenarios add.
    Learner,
    Leader,
    /// A single follower, always the same.
    Follower,
    #[value(name = "majority")]
    Followers,
    /// All voters.
    All,
}

/// A fault that a condition injects.
#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Syncs(Members, SyncDelays),
    /// Sets all links from the first members to the second.
    Links(Members, Members, Link),
    /// Only this many bytes stay free on their volumes. Needs [`Environment::volume_bytes`].
    Fill(Members, u64),
    /// SIGSTOP.
    Pause(Members),
    /// SIGKILL, and a restart when the condition ends.
    Kill(Members),
    /// SIGTERM and a restart, one member at a time.
    Restart(Members),
    Clients(Members, Load),
    /// The [`Members::Follower`] misses more entries than the leader keeps, before the measurement. It starts again when
    /// this fault is injected, and the condition lasts until it has caught up.
    FollowerReturns,
}

/// Faults that are injected together, in this order.
#[derive(Clone, Debug)]
pub(super) struct Condition {
    pub(super) name: String,
    pub(super) faults: Vec<Fault>,
    pub(super) environment: Environment,
    /// The faults need this much time to have their effect, even if the run's plan gives them less.
    pub(super) fault_time_min: Duration,
}

/// The conditions of the short form, with upper bounds. In each of them the client must also be served during the
/// fault. The bounds leave room for a busy machine, which can cause an election by itself.
pub(super) const CHECKED: &[(&str, &[(Figure, f64)])] = &[
    ("wal-1.1s-all-leader-killed", &[]),
    ("wal-0.6s-all", &[(Figure::Elections, 1.0), (Figure::ExpiredLeases, 0.0)]),
    ("wal-1.1s-leader", &[(Figure::ExpiredLeases, 0.0)]),
    ("wal-hung-leader", &[(Figure::Elections, 4.0), (Figure::PeerBytesPerPut, 20_000.0)]),
    ("db-hung-leader", &[(Figure::Elections, 4.0), (Figure::PeerBytesPerPut, 20_000.0)]),
    ("paused-leader", &[(Figure::Elections, 4.0), (Figure::PeerBytesPerPut, 20_000.0)]),
    ("wal-0.1s-all-followers-restart", &[(Figure::Failed, 0.0), (Figure::ExpiredLeases, 0.0)]),
    ("clients-stop-reading-lists", &[(Figure::Failed, 0.0), (Figure::ExpiredLeases, 0.0)]),
    ("clients-vanish", &[(Figure::Failed, 0.0), (Figure::LeakedDescriptors, 0.0)]),
];

impl Condition {
    pub(super) fn new(name: &str, faults: &[Fault]) -> Self {
        Self {
            name: name.to_owned(),
            faults: faults.to_vec(),
            environment: Environment { has_sync_delays: true, ..Environment::default() },
            fault_time_min: Duration::ZERO,
        }
    }

    /// Returns true if a member that exits is a result of the run. In other conditions, it fails the run.
    pub(super) fn exhausts_resource(&self) -> bool {
        self.environment.descriptors.is_some() || self.environment.volume_bytes.is_some()
    }

    pub(super) fn has_catch_up(&self) -> bool {
        self.faults.iter().any(|fault| matches!(fault, Fault::FollowerReturns))
    }

    /// Returns true if `etcdctl doctor` or `top` can be expected to name a cause: the fault lasts, and etcdctl can connect.
    pub(super) fn has_culprit(&self) -> bool {
        !matches!(self.faults[..], [Fault::Restart(_)])
            && !self.exhausts_resource()
            && !self.has_catch_up()
    }

    /// Returns true if the condition needs the CPUs, so that it must run alone. The others mostly wait.
    pub(super) fn is_cpu_bound(&self) -> bool {
        self.faults.iter().any(|fault| matches!(fault, Fault::Clients(..)))
    }
}

/// All conditions, in the order of the table.
fn all() -> Vec<Condition> {
    use Fault::{Clients, Kill, Links, Pause, Restart, Syncs};
    use Members::{All, Follower, Followers, Leader};
    let ms = Duration::from_millis;
    let wal: fn(_) -> _ = |wal| SyncDelays { wal, ..SyncDelays::default() };
    let db: fn(_) -> _ = |database| SyncDelays { database, ..SyncDelays::default() };
    let delays =
        [("0.1s", ms(100)), ("0.6s", ms(600)), ("1.1s", ms(1100)), ("hung", Duration::MAX)];
    let mut conditions = vec![Condition::new("healthy", &[])];
    for (file, delays_of) in [("wal", wal), ("db", db)] {
        for (speed, delay) in delays {
            for (role, members) in [("leader", Leader), ("follower", Follower), ("all", All)] {
                let fault = Syncs(members, delays_of(delay));
                conditions.push(Condition::new(&format!("{file}-{speed}-{role}"), &[fault]));
            }
        }
    }
    for (speed, link) in [("0.1s", Link::Delay(ms(100))), ("0.2s", Link::Delay(ms(200)))] {
        for (role, member) in [("leader", Leader), ("follower", Follower)] {
            let faults = [Links(member, All, link), Links(All, member, link)];
            conditions.push(Condition::new(&format!("link-{speed}-{role}"), &faults));
        }
    }
    let others: [(&str, &[Fault]); _] = [
        ("wal-1.1s-all-leader-killed", &[Syncs(All, wal(ms(1100))), Kill(Leader)]),
        ("wal-0.1s-all-followers-restart", &[Syncs(All, wal(ms(100))), Restart(Followers)]),
        (
            "db-hung-leader-large-writes",
            &[Syncs(Leader, db(Duration::MAX)), Clients(Followers, Load::LargeWrites)],
        ),
        ("partition-from-leader", &[Links(Leader, All, Link::Drop)]),
        ("partition-to-leader", &[Links(All, Leader, Link::Drop)]),
        ("partition-to-follower", &[Links(All, Follower, Link::Drop)]),
        ("paused-leader", &[Pause(Leader)]),
        ("paused-follower", &[Pause(Follower)]),
        ("rolling-restart", &[Restart(All)]),
        ("clients-stop-reading-lists", &[Clients(All, Load::StalledLists)]),
        ("clients-stop-reading-watches", &[Clients(All, Load::StalledWatches)]),
        ("clients-vanish", &[Clients(All, Load::Vanishing)]),
        ("clients-reconnect", &[Clients(All, Load::Reconnecting)]),
        ("heavy-lists", &[Clients(All, Load::Lists)]),
        ("heavy-lists-sorted", &[Clients(All, Load::SortedLists)]),
        ("heavy-lists-json", &[Clients(All, Load::JsonLists)]),
    ];
    conditions.extend(others.map(|(name, faults)| Condition::new(name, faults)));
    conditions.extend(shortages());
    conditions
}

/// The conditions in which descriptors, disk space or bandwidth are short.
fn shortages() -> [Condition; 3] {
    use Fault::{Clients, FollowerReturns, Links};
    use Members::{All, Follower, Leader};
    // A WAL segment has 64 MB and the next one is open already, so the members need a new file after about six seconds.
    let faults = [Clients(Leader, Load::Overwrites(20)), Clients(All, Load::IdleConnections)];
    let mut descriptors = Condition::new("descriptors-exhausted", &faults);
    descriptors.environment.descriptors = Some(256);
    descriptors.fault_time_min = Duration::from_secs(8);

    // The client writes 480 MB, which is more than the volume holds.
    let mut volume = Condition::new("volume-full", &[Clients(All, Load::Overwrites(30))]);
    volume.environment.volume_bytes = Some(384 << 20);
    volume.fault_time_min = Duration::from_secs(16);

    let link = Link::Limit(16_000_000);
    let faults =
        [Links(All, Follower, link), Clients(Leader, Load::Overwrites(8)), FollowerReturns];
    let mut catch_up = Condition::new("slow-catch-up", &faults);
    // With this limit, the writes during a transfer exceed the entries that retcd keeps in memory. etcd has no such limit.
    catch_up.environment.variables =
        &[("ETCD_SNAPSHOT_COUNT", "1000"), ("ETCD_MEMORY_LIMIT", "128MiB")];
    [descriptors, volume, catch_up]
}

/// The conditions with these names, or all if there is no name. A name that no condition has selects all that contain it.
pub(super) fn select(names: &[String]) -> Result<Vec<Condition>> {
    let all = all();
    let selects = |name: &String, condition: &Condition| {
        let is_exact = all.iter().any(|other| other.name == *name);
        if is_exact { condition.name == *name } else { condition.name.contains(name) }
    };
    for name in names {
        ensure!(
            all.iter().any(|condition| selects(name, condition)),
            "no condition matches {name:?}"
        );
    }
    let is_selected = |condition: &&Condition| {
        names.is_empty() || names.iter().any(|name| selects(name, condition))
    };
    Ok(all.iter().filter(is_selected).cloned().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_name_selects_one_condition_and_a_part_selects_all_that_contain_it() {
        let count = |name: &str| select(&[name.to_owned()]).ok().map(|selected| selected.len());
        assert_eq!(count("heavy-lists"), Some(1));
        assert_eq!(count("heavy"), Some(3));
        assert_eq!(count("unknown"), None);
        assert!(CHECKED.iter().all(|(name, _)| count(name) == Some(1)));
    }
}
