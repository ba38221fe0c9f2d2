//! The dimensions of a scenario, its name, and the sequence of scenarios that a seed gives.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use testkit::cluster::SyncDelays;
use testkit::cluster::proxy::Link;
use testkit::random::Random;

use super::data::Shape;
use super::maintenance::Job;
use crate::degraded::conditions::{Condition, Fault, Members};

/// Room for the largest shape, its copy and its WAL, with so much left that no member is short of space without a fault.
const VOLUME_BYTES: u64 = 1 << 30;

/// A value for each dimension. It determines the whole run, so its name is enough to repeat it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::degraded) struct Scenario {
    pub(super) fault: FaultKind,
    pub(super) placement: Members,
    pub(super) shape: Shape,
    pub(super) job: Job,
    pub(super) mix: Mix,
}

/// A fault without its placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum FaultKind {
    Healthy,
    #[value(name = "free-100mb")]
    LittleSpace,
    #[value(name = "free-10mb")]
    AlmostNoSpace,
    #[value(name = "free-5mb")]
    KeptAlmostFull,
    #[value(name = "free-0mb")]
    NoSpace,
    #[value(name = "wal-0.6s")]
    WalSlow,
    WalHung,
    #[value(name = "db-1.1s")]
    DbSlow,
    DbHung,
    #[value(name = "link-0.2s")]
    LinkSlow,
    Partition,
    Paused,
    Killed,
}

impl FaultKind {
    /// Returns the free space above which another program takes every byte, as a growing log would.
    pub(super) fn kept_free_bytes(self) -> Option<u64> {
        (self == Self::KeptAlmostFull).then_some(5_000_000).or((self == Self::NoSpace).then_some(0))
    }
}

/// The member of the subject's cluster that runs the reference server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Mix {
    Pure,
    MixedLeader,
    /// Not the [`Members::Follower`], so that a fault there hits the subject.
    MixedFollower,
}

impl Scenario {
    /// The faults at their placement, and the members' environment.
    pub(super) fn condition(self) -> Condition {
        let (at, ms) = (self.placement, Duration::from_millis);
        let wal = |wal| vec![Fault::Syncs(at, SyncDelays { wal, ..SyncDelays::default() })];
        let db =
            |database| vec![Fault::Syncs(at, SyncDelays { database, ..SyncDelays::default() })];
        let links =
            |link| vec![Fault::Links(at, Members::All, link), Fault::Links(Members::All, at, link)];
        let faults = match self.fault {
            FaultKind::Healthy => Vec::new(),
            FaultKind::LittleSpace => vec![Fault::Fill(at, 100_000_000)],
            FaultKind::AlmostNoSpace => vec![Fault::Fill(at, 10_000_000)],
            FaultKind::KeptAlmostFull => vec![Fault::Fill(at, 5_000_000)],
            FaultKind::NoSpace => vec![Fault::Fill(at, 0)],
            FaultKind::WalSlow => wal(ms(600)),
            FaultKind::WalHung => wal(Duration::MAX),
            FaultKind::DbSlow => db(ms(1100)),
            FaultKind::DbHung => db(Duration::MAX),
            FaultKind::LinkSlow => links(Link::Delay(ms(200))),
            FaultKind::Partition => links(Link::Drop),
            FaultKind::Paused => vec![Fault::Pause(at)],
            FaultKind::Killed => vec![Fault::Kill(at)],
        };
        let mut condition = Condition::new(&self.to_string(), &faults);
        condition.environment.volume_bytes = Some(VOLUME_BYTES);
        // etcd 3.7 cannot be a member of a cluster with retcd's default version.
        condition.environment.variables = &[("ETCD_INITIAL_CLUSTER_VERSION", "3.7")];
        condition
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { fault, placement, shape, job, mix } = self;
        f.write_str(&[name(fault), name(placement), name(shape), name(job), name(mix)].join("/"))
    }
}

impl FromStr for Scenario {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let [fault, placement, shape, job, mix] = text.split('/').collect::<Vec<_>>()[..] else {
            return Err("expected FAULT/PLACEMENT/DATA/JOB/CLUSTER".to_owned());
        };
        Ok(Self {
            fault: parse(fault)?,
            placement: parse(placement)?,
            shape: parse(shape)?,
            job: parse(job)?,
            mix: parse(mix)?,
        })
    }
}

fn name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

fn parse<T: ValueEnum>(text: &str) -> Result<T, String> {
    T::from_str(text, false).map_err(|_| {
        let names: Vec<_> = T::value_variants().iter().map(name).collect();
        format!("{text:?} is not one of {}", names.join(", "))
    })
}

/// Returns the endless sequence of a seed.
///
/// Independent draws would leave some faults without some placements even in a long run. So each fault occurs at each placement
/// before any such pair repeats, and the same holds for the combinations of shape, job and mix. The seed decides which of them meet.
pub(super) fn generate(seed: u64) -> impl Iterator<Item = Scenario> {
    let mut random = Random::new(seed);
    let faults = product(FaultKind::value_variants(), Members::value_variants());
    let work = product(Shape::value_variants(), Job::value_variants());
    let settings = product(&work, Mix::value_variants());
    shuffled_rounds(faults, random.number()).zip(shuffled_rounds(settings, random.number())).map(
        |((fault, placement), ((shape, job), mix))| Scenario { fault, placement, shape, job, mix },
    )
}

fn product<A: Copy, B: Copy>(left: &[A], right: &[B]) -> Vec<(A, B)> {
    left.iter().flat_map(|a| right.iter().map(move |b| (*a, *b))).collect()
}

/// Yields all items in a random order, then all in another order, and so on.
fn shuffled_rounds<T: Copy>(items: Vec<T>, seed: u64) -> impl Iterator<Item = T> {
    let (mut random, mut remaining) = (Random::new(seed), Vec::new());
    std::iter::repeat_with(move || {
        if remaining.is_empty() {
            remaining.clone_from(&items);
        }
        remaining.swap_remove(random.index(remaining.len()))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn names(seed: u64, count: usize) -> Vec<String> {
        generate(seed).take(count).map(|scenario| scenario.to_string()).collect()
    }

    #[test]
    fn first_scenarios_have_each_fault_at_each_placement_and_each_job_on_each_shape_and_mix() {
        for seed in 0..20 {
            let names = names(seed, 65);
            let parts: Vec<Vec<_>> = names.iter().map(|name| name.split('/').collect()).collect();
            let faults: BTreeSet<_> = parts.iter().map(|parts| &parts[..2]).collect();
            let settings: BTreeSet<_> = parts.iter().map(|parts| &parts[2..]).collect();
            assert_eq!((faults.len(), settings.len()), (13 * 5, 5 * 4 * 3), "seed {seed}");
        }
    }

    #[test]
    fn seed_determines_the_scenarios() {
        assert_eq!(
            names(1, 2),
            [
                "free-100mb/majority/small/defrag/mixed-follower",
                "link-0.2s/leader/uniform/compaction/pure"
            ]
        );
        assert_ne!(names(1, 2), names(2, 2));
    }

    #[test]
    fn name_gives_the_same_scenario() {
        for scenario in generate(1).take(100) {
            assert_eq!(scenario.to_string().parse(), Ok(scenario));
        }
    }

    #[test]
    fn wrong_name_is_refused_with_the_choices() {
        assert!("paused/leader".parse::<Scenario>().is_err());
        assert_eq!(
            "paused/nobody/aged/snapshot/pure".parse::<Scenario>().unwrap_err(),
            r#""nobody" is not one of learner, leader, follower, majority, all"#
        );
    }
}
