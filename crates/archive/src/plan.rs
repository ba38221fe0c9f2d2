//! Chooses the backup and the segments that restore a target.
//!
//! A plan uses one chain. It never silently falls short of the target because of damage, and never guesses between timelines.

use std::fmt;

use raft::Entry;

use crate::{Catalog, Chain, ChainId, Gap, Manifest, Point, Problem, Segment, SegmentName, Time};

/// The state to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The last archived state.
    Latest,
    /// The state with this revision.
    Revision(i64),
    /// The last recorded state at or before this time.
    Time(Time),
    /// The state after the entry with this index. Unlike a revision, it also fixes users and leases.
    Index(u64),
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("the latest state"),
            Self::Revision(revision) => write!(f, "revision {revision}"),
            Self::Index(index) => write!(f, "index {index}"),
            Self::Time(time) => write!(f, "the state at {time}"),
        }
    }
}

/// The objects that restore a target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    /// The full backup to start from.
    pub manifest: Manifest,
    /// The segments to replay, in order. The last one may reach beyond the target.
    pub segments: Vec<SegmentName>,
    /// The target.
    pub target: Target,
    /// The gap in which the requested time lies. The plan then ends where the gap begins.
    pub gap: Option<Gap>,
}

/// A chain that would restore an ambiguous target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Choice {
    /// The chain.
    pub chain: ChainId,
    /// The cluster that wrote it.
    pub cluster_id: u64,
    /// The state in its full backup.
    pub start: Point,
    /// Its last restorable point.
    pub end: Point,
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
        mention("last restorable point before it", *earlier),
        mention("first restorable point after it", *later)
    )]
    NotCovered {
        /// The target.
        target: Target,
        /// The nearest restorable point before the target.
        earlier: Option<Point>,
        /// The nearest restorable point after the target.
        later: Option<Point>,
    },
    /// Several timelines contain the target.
    #[error(
        "{target} is ambiguous, because the archive has backups of different clusters, or of a cluster that was restored or \
         started empty; choose one of these chains:{}",
        list(choices)
    )]
    Ambiguous {
        /// The target.
        target: Target,
        /// A chain of each timeline.
        choices: Vec<Choice>,
    },
    /// The revision lies in a gap of one timeline, and another timeline has a revision with that number.
    #[error(
        "{target} is ambiguous, because it lies in a gap of timeline {timeline}, and only a different history has it; to restore \
         that history, choose one of these chains:{}",
        list(choices)
    )]
    OnlyInOtherTimeline {
        /// The target.
        target: Target,
        /// The timeline with the gap.
        timeline: usize,
        /// A chain of each timeline that has the target.
        choices: Vec<Choice>,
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

fn list(choices: &[Choice]) -> String {
    let line = |Choice { chain, cluster_id, start, end }: &Choice| {
        format!("\n  {chain}: cluster {cluster_id:x}, {start} to {end}")
    };
    choices.iter().map(line).collect()
}

impl Catalog {
    /// Returns the chain whose id is or contains `text`.
    ///
    /// # Errors
    /// There is no such chain, or there are several.
    pub fn find(&self, text: &str) -> Result<ChainId, PlanError> {
        let usable = self.chains.iter().map(|chain| chain.manifest.chain);
        let ids = usable.chain(self.problems.iter().map(|problem| problem.chain));
        let mut matches = ids.filter(|id| !text.is_empty() && id.to_string().contains(text));
        let first = matches.next().filter(|first| matches.all(|other| other == *first));
        first.ok_or_else(|| PlanError::NoSuchChain(text.to_owned()))
    }

    /// Plans a restore, from the chain `only` or from any chain.
    ///
    /// # Errors
    /// The target is not in the archive, is ambiguous, or needs an object that is missing or damaged.
    pub fn plan(&self, target: Target, only: Option<ChainId>) -> Result<Plan, PlanError> {
        let is_allowed = |id| only.is_none_or(|only| only == id);
        let chains: Vec<_> =
            self.chains.iter().filter(|chain| is_allowed(chain.manifest.chain)).collect();
        let problems: Vec<_> =
            self.problems.iter().filter(|problem| is_allowed(problem.chain)).collect();
        if chains.is_empty() {
            return Err(match (problems.last(), only) {
                (Some(problem), _) => broken(target, problem, None),
                (None, Some(id)) => PlanError::NoSuchChain(id.to_string()),
                (None, None) => PlanError::Empty,
            });
        }
        let best_of = |timeline| {
            let chains = chains.iter().copied().filter(|chain| chain.timeline == timeline);
            best_chain(chains, target)
        };
        let candidates: Vec<_> = (1..=self.timeline_count()).filter_map(best_of).collect();
        if candidates.is_empty() {
            return Err(not_covered(&chains, &problems, target));
        }
        if let (Target::Revision(revision), None) = (target, only)
            && let Some(timeline) = (1..=self.timeline_count())
                .find(|timeline| self.spans(*timeline, revision) && best_of(*timeline).is_none())
        {
            let choices = choices(&candidates);
            return Err(PlanError::OnlyInOtherTimeline { target, timeline, choices });
        }
        let chain = self.choose(&candidates, target)?;
        if let Some(problem) = problems.iter().find(|problem| self.hides(problem, chain, target)) {
            return Err(broken(target, problem, Some(chain)));
        }
        let is_beyond = |end: Point| match target {
            Target::Latest => false,
            Target::Revision(revision) => end.revision >= revision,
            Target::Index(index) => end.index >= index,
            Target::Time(time) => end.time > time,
        };
        let ends = [chain.start()].into_iter().chain(chain.segments.iter().map(|name| name.end));
        let needed = chain.segments.iter().zip(ends).take_while(|(_, start)| !is_beyond(*start));
        let gap = self.gaps().into_iter().find(|gap| {
            matches!(target, Target::Time(time) if gap.after.time < time && time < gap.before.time)
                && gap.timeline == chain.timeline
        });
        let segments = needed.map(|(name, _)| *name).collect();
        Ok(Plan { manifest: chain.manifest.clone(), segments, target, gap })
    }

    /// Returns true if the timeline has passed through this revision since its first backup.
    fn spans(&self, timeline: usize, revision: i64) -> bool {
        self.timeline(timeline).any(|chain| chain.start().revision <= revision)
            && self.timeline(timeline).any(|chain| revision <= chain.furthest().revision)
    }

    /// Chooses between the best chains of several timelines. A timeline wins only if it began after all others had ended, and at
    /// no lower revision, as it does after a restore with a revision bump. A revision must be in exactly one timeline.
    fn choose<'a>(&self, candidates: &[&'a Chain], target: Target) -> Result<&'a Chain, PlanError> {
        let supersedes = |new: &Chain, old: &Chain| {
            let start = self.timeline(new.timeline).next().unwrap_or(new).start();
            let mut ends = self.timeline(old.timeline).map(Chain::furthest);
            matches!(target, Target::Latest | Target::Time(_))
                && ends.all(|end| end.time < start.time && end.revision <= start.revision)
        };
        let winner = candidates.iter().copied().find(|new| {
            candidates.iter().all(|old| old.timeline == new.timeline || supersedes(new, old))
        });
        winner.ok_or_else(|| PlanError::Ambiguous { target, choices: choices(candidates) })
    }

    /// Returns true if the damaged chain may have come closer to the target than the chosen chain does.
    fn hides(&self, problem: &Problem, chosen: &Chain, target: Target) -> bool {
        let end = chosen.end();
        let damaged = self.chains.iter().find(|chain| chain.manifest.chain == problem.chain);
        let reaches_further = damaged.map_or(problem.until > end.time, |damaged| {
            damaged.timeline == chosen.timeline && damaged.furthest().index > end.index
        });
        let started = damaged.map_or(problem.chain.created(), |damaged| damaged.start().time);
        match target {
            Target::Latest => reaches_further,
            Target::Revision(_) | Target::Index(_) => false,
            Target::Time(time) => reaches_further && started <= time && end.time < time,
        }
    }
}

fn choices(chains: &[&Chain]) -> Vec<Choice> {
    let choice = |chain: &&Chain| Choice {
        chain: chain.manifest.chain,
        cluster_id: chain.manifest.cluster_id,
        start: chain.start(),
        end: chain.end(),
    };
    chains.iter().map(choice).collect()
}

/// Returns the chain of a timeline that comes closest to the target, with the shortest replay.
fn best_chain<'a>(chains: impl Iterator<Item = &'a Chain>, target: Target) -> Option<&'a Chain> {
    match target {
        Target::Latest => chains.max_by_key(|chain| (chain.end().index, chain.start())),
        Target::Revision(revision) => chains
            .filter(|chain| (chain.start().revision..=chain.end().revision).contains(&revision))
            .max_by_key(|chain| chain.start()),
        Target::Index(index) => chains
            .filter(|chain| (chain.start().index..=chain.end().index).contains(&index))
            .max_by_key(|chain| chain.start()),
        Target::Time(time) => {
            chains.filter(|chain| chain.start().time <= time).max_by_key(|chain| {
                let end = chain.end();
                (if end.time >= time { u64::MAX } else { end.index }, chain.start())
            })
        }
    }
}

/// Explains why no chain contains the target.
fn not_covered(chains: &[&Chain], problems: &[&Problem], target: Target) -> PlanError {
    let is_earlier = |point: &Point| match target {
        Target::Latest => true,
        Target::Revision(revision) => point.revision < revision,
        Target::Index(index) => point.index < index,
        Target::Time(time) => point.time < time,
    };
    let before = chains.iter().copied().filter(|chain| is_earlier(&chain.end()));
    let before = before.max_by_key(|chain| (chain.end().revision, chain.end().time));
    let earlier = before.map(Chain::end);
    let starts = chains.iter().map(|chain| chain.start()).filter(|start| !is_earlier(start));
    let later = starts.min_by_key(|start| start.time);
    let cause = problems.iter().find(|problem| {
        match chains.iter().find(|chain| chain.manifest.chain == problem.chain) {
            Some(chain) => is_earlier(&chain.end()) && !is_earlier(&chain.furthest()),
            None => {
                earlier.is_none_or(|earlier| earlier.time < problem.until)
                    && later.is_none_or(|later| problem.chain.created() < later.time)
            }
        }
    });
    cause.map_or(PlanError::NotCovered { target, earlier, later }, |problem| {
        broken(target, problem, before)
    })
}

fn broken(target: Target, problem: &Problem, usable: Option<&Chain>) -> PlanError {
    let (last, chain) = usable.map(|chain| (chain.end(), chain.manifest.chain)).unzip();
    PlanError::Broken { target, reason: problem.to_string(), last, chain }
}

impl Plan {
    /// Returns the entries of a segment that are to be replayed. For [`Target::Revision`] the caller stops earlier, as soon as
    /// the store has that revision.
    #[must_use]
    pub fn entries<'a>(&self, segment: &'a Segment) -> &'a [Entry] {
        let last = match self.target {
            Target::Latest | Target::Revision(_) => u64::MAX,
            Target::Index(index) => index,
            Target::Time(_) => self.reached(segment).map_or(0, |mark| mark.index),
        };
        &segment.entries[..segment.entries.partition_point(|entry| entry.index.0 <= last)]
    }

    /// Returns the last mark of a segment that is not beyond the target.
    #[must_use]
    pub fn reached(&self, segment: &Segment) -> Option<Point> {
        segment.marks.iter().copied().rfind(|mark| match self.target {
            Target::Latest => true,
            Target::Revision(revision) => mark.revision <= revision,
            Target::Index(index) => mark.index <= index,
            Target::Time(time) => mark.time <= time,
        })
    }

    /// Returns the error for a segment that cannot be downloaded, decoded or replayed.
    #[must_use]
    pub fn broken(&self, segment: &SegmentName, reason: impl fmt::Display) -> PlanError {
        let previous = self.segments.iter().take_while(|name| *name != segment).last();
        PlanError::Broken {
            target: self.target,
            reason: format!("log segment {segment}: {reason}"),
            last: Some(previous.map_or(self.manifest.point, |name| name.end)),
            chain: Some(self.manifest.chain),
        }
    }
}
