//! The reasons why a restore is refused, with the choices that the operator has instead.

use crate::{ChainId, Point, Target, Time};

/// A chain that would restore an ambiguous target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Choice {
    /// The chain.
    pub chain: ChainId,
    /// Its timeline.
    pub timeline: usize,
    /// The cluster that wrote it.
    pub cluster_id: ids::ClusterId,
    /// The state in its full backup.
    pub start: Point,
    /// Its last restorable point.
    pub end: Point,
}

/// A restorable point next to a target that the archive does not contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Nearest {
    /// The chain that restores it.
    pub chain: ChainId,
    /// The timeline of that chain.
    pub timeline: usize,
    /// The point.
    pub point: Point,
}

/// How one clock relates to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Skew {
    /// It dated the older states.
    Ahead,
    /// It gave newer states earlier times.
    Behind,
}

/// The state at a time, by one clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reading {
    /// The clock that is taken to be right; `None` if the clocks of the timeline agree.
    pub skew: Option<Skew>,
    /// The member that dated the state.
    pub member: String,
    /// The timeline of the chain.
    pub timeline: usize,
    /// The chain that restores it.
    pub chain: ChainId,
    /// The chain's last point up to the time. It has that time if the chain covers it.
    pub point: Point,
    /// Whether the chain covers the time.
    pub is_covered: bool,
}

/// Reasons why a target can mean several states.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Ambiguity {
    /// No timeline is known to have replaced the others.
    #[error(
        "the archive has backups of different clusters, or of a cluster that was restored, copied or started empty"
    )]
    Timelines,
    /// The revision lies in a gap of this timeline, and another timeline has a revision with that number.
    #[error("it lies in a gap of timeline {0}, and only a different history has it")]
    Gap(usize),
}

/// Reasons why a target cannot be restored.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PlanError {
    /// The archive has no chain.
    #[error("the archive has no backups")]
    Empty,
    /// The text identifies no chain, or several.
    #[error("{0:?} does not identify exactly one chain of the archive")]
    NoSuchChain(String),
    /// The target lies outside the archive or in a gap.
    #[error(
        "the archive does not contain {target}{}{}",
        nearest("last restorable point before it", earlier),
        nearest("first restorable point after it", later)
    )]
    NotCovered {
        /// The target.
        target: Target,
        /// The nearest restorable point before the target, in each timeline.
        earlier: Vec<Nearest>,
        /// The nearest restorable point after the target, in each timeline.
        later: Vec<Nearest>,
    },
    /// The target can mean several states.
    #[error("{target} is ambiguous, because {cause}; choose one of these chains:{}", list(choices))]
    Ambiguous {
        /// The target.
        target: Target,
        /// The reason.
        cause: Ambiguity,
        /// A chain of each timeline that has the target, or of each side of a fork.
        choices: Vec<Choice>,
    },
    /// Two clocks disagree about the target's time.
    #[error(
        "the state at {time} is ambiguous, because a member's clock was wrong or was set back: at revision {}, the times go back from \
         {from} ({ahead}, ahead) to {} ({behind}, behind)",
        to.revision,
        to.time
    )]
    Clock {
        /// The target.
        time: Time,
        /// The member whose clock was ahead.
        ahead: String,
        /// A time by that clock.
        from: Time,
        /// The member whose clock was behind. It may be the same.
        behind: String,
        /// A point that came after it, with an earlier time.
        to: Point,
        /// The result by each clock. The caller prints them, with the flags of its command.
        choices: Vec<Reading>,
    },
    /// The store refuses a request. The archive may well have the target, so no other point is offered.
    #[error("cannot restore {target}: {reason}")]
    Unreadable {
        /// The target.
        target: Target,
        /// The request and its error.
        reason: String,
    },
    /// An object that the target needs is missing or damaged.
    #[error("cannot restore {target}: {reason}{}", mention("last restorable point", *last))]
    Broken {
        /// The target.
        target: Target,
        /// The object and its damage.
        reason: String,
        /// The last restorable point before the damage.
        last: Option<Point>,
        /// The chain that restores `last`.
        chain: Option<ChainId>,
    },
}

fn mention(label: &str, point: Option<Point>) -> String {
    point.map_or_else(String::new, |point| format!("; the {label} is {point}"))
}

fn nearest(label: &str, points: &[Nearest]) -> String {
    let line = |Nearest { chain, timeline, point }: &Nearest| {
        format!(
            "\n  in timeline {timeline}, the {label} is {point}: --chain {chain} --to-index {}",
            point.index
        )
    };
    points.iter().map(line).collect()
}

fn list(choices: &[Choice]) -> String {
    let line = |Choice { chain, timeline, cluster_id, start, end }: &Choice| {
        format!("\n  timeline {timeline}, cluster {cluster_id}, {start} to {end}: --chain {chain}")
    };
    choices.iter().map(line).collect()
}
