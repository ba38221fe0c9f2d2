//! Chooses the backup and the segments that restore a target.
//!
//! A plan uses one chain, and those that it continues.
//! It reaches exactly the target, or there is no plan: it never falls short, and never guesses between
//! timelines or clocks.

mod clock;
mod error;

use std::cmp::Ordering;
use std::fmt;

use raft::Entry;

use crate::{
    Catalog, Chain, ChainId, Damage, Manifest, Name, Point, Problem, Segment, SegmentName, Time,
};
pub use error::{Ambiguity, Choice, Nearest, PlanError, Reading, Skew};

/// The state to restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The last archived state.
    Latest,
    /// The last state with this revision. Changes of users, roles and leases take no revision.
    Revision(i64),
    /// The state at this time.
    Time(Time),
    /// The state after the entry with this index.
    Index(u64),
}

impl Target {
    /// Returns where a point lies relative to this target.
    pub(crate) fn compare(self, point: Point) -> Ordering {
        match self {
            Self::Latest => Ordering::Less,
            Self::Revision(revision) => point.revision.cmp(&revision),
            Self::Index(index) => point.index.cmp(&index),
            Self::Time(time) => point.time.cmp(&time),
        }
    }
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
    /// The chains that continue it, in order. The entries of each come before its segments.
    pub continuations: Vec<Manifest>,
    /// The segments to replay, in order. The last one may reach beyond the target.
    pub segments: Vec<SegmentName>,
    /// The target.
    pub target: Target,
}

impl Catalog {
    /// Returns the chain whose id is or contains `text`.
    ///
    /// # Errors
    /// There is no such chain, or there are several.
    pub fn find(&self, text: &str) -> Result<ChainId, PlanError> {
        let ids = self.listed.keys().copied();
        let mut matches = ids.filter(|id| !text.is_empty() && id.to_string().contains(text));
        let first = matches.next().filter(|first| matches.all(|other| other == *first));
        first.ok_or_else(|| PlanError::NoSuchChain(text.to_owned()))
    }

    /// Plans a restore, from the chain `only` and its continuations, or from any chain. List the logs of its [`Scope`](crate::Scope) first.
    ///
    /// # Errors
    /// The target is not in the archive, is ambiguous, or needs an object that is missing or damaged.
    pub fn plan(&self, target: Target, only: Option<ChainId>) -> Result<Plan, PlanError> {
        let is_allowed = |id| only.is_none_or(|only| self.depends_on(id, only));
        let chains: Vec<_> =
            self.chains.iter().filter(|chain| is_allowed(chain.manifest.chain)).collect();
        let problems: Vec<_> = self
            .problems
            .iter()
            .filter(|problem| is_allowed(problem.chain) || self.has_unknown_base(problem.chain))
            .collect();
        if chains.is_empty() {
            return Err(match (problems.last(), only) {
                (Some(problem), _) => broken(target, problem, None),
                (None, Some(id)) => PlanError::NoSuchChain(id.to_string()),
                (None, None) => PlanError::Empty,
            });
        }
        let best_of = |timeline| {
            let chains = chains.iter().copied().filter(|chain| chain.timeline == timeline);
            let containing = chains.filter(|chain| self.contains(chain, target));
            containing.max_by_key(|chain| self.merit(chain, target, only))
        };
        let candidates: Vec<_> = (1..=self.timeline_count()).filter_map(best_of).collect();
        let unreadable = problems.iter().rfind(|problem| is_unreadable(problem));
        if let Some(problem) = unreadable.filter(|_| candidates.is_empty()) {
            return Err(broken(target, problem, None));
        }
        if let Target::Time(time) = target {
            self.check_clocks(&chains, time, only)?;
        }
        let chain = match (candidates.first(), only) {
            (None, _) => return Err(self.not_covered(&chains, &problems, target)),
            (Some(chain), Some(_)) => *chain,
            (Some(_), None) => self.choose(&candidates, target).map_err(|cause| {
                PlanError::Ambiguous { target, cause, choices: choices(&candidates) }
            })?,
        };
        if problems.iter().any(|problem| self.is_of_unknown_history(problem, chain)) {
            return Err(PlanError::Ambiguous {
                target,
                cause: Ambiguity::Timelines,
                choices: choices(&candidates),
            });
        }
        let later = problems
            .iter()
            .filter(|problem| target == Target::Latest && self.may_be_later(problem, chain));
        if let Some(problem) = later.min_by_key(|problem| !is_unreadable(problem)) {
            return Err(broken(target, problem, Some(chain)));
        }
        Ok(self.plan_from(chain, target))
    }

    fn plan_from(&self, chain: &Chain, target: Target) -> Plan {
        // Several points can have the same time or revision.
        let needs_more = |reached: Point| match target {
            Target::Time(_) | Target::Revision(_) => target.compare(reached).is_le(),
            Target::Latest | Target::Index(_) => target.compare(reached).is_lt(),
        };
        let mut continuations = Vec::from_iter(self.ancestry(chain.id()).cloned());
        let manifest = continuations.pop().expect("a usable chain has a manifest");
        continuations.reverse();
        let earlier = continuations.iter().filter_map(|manifest| manifest.base).flat_map(|base| {
            let segments = self.chain(base.chain).into_iter().flat_map(|chain| &chain.segments);
            segments.take_while(move |name| name.end.index <= base.point.index)
        });
        let own =
            chain.segments.iter().zip(chain.points()).take_while(|(_, start)| needs_more(*start));
        let segments = earlier.chain(own.map(|(name, _)| name)).copied().collect();
        Plan { manifest, continuations, segments, target }
    }

    /// Ranks the chains that contain a target. Among equals, a later backup needs a shorter replay.
    fn merit(&self, chain: &Chain, target: Target, only: Option<ChainId>) -> impl Ord + use<> {
        let (end, is_named) = (chain.end(), only == Some(chain.id()));
        let reach = match target {
            Target::Revision(revision) if end.revision > revision => u64::MAX,
            Target::Latest | Target::Revision(_) => end.index,
            Target::Time(time) => chain.covers(time).into(),
            Target::Index(_) => 0,
        };
        (
            reach,
            is_named,
            self.manifest(chain.manifest.backup()).map(|backup| backup.point),
            chain.start(),
        )
    }

    /// Returns true for a continuation without a usable manifest.
    fn has_unknown_base(&self, id: ChainId) -> bool {
        let mut objects =
            self.listed.get(&id).into_iter().flat_map(|listed| listed.snapshots.keys());
        self.manifest(id).is_none() && objects.any(|name| matches!(name, Name::Entries(..)))
    }

    /// Returns the furthest point up to the target that another chain of the damaged chain's timeline has.
    #[must_use]
    pub fn alternative(&self, damaged: ChainId, target: Target) -> Option<(Point, ChainId)> {
        let others = self
            .timeline_of(damaged)
            .into_iter()
            .filter(|chain| !self.depends_on(chain.id(), damaged));
        let points = others.flat_map(|chain| chain.points().map(|point| (point, chain.id())));
        points.filter(|(point, _)| target.compare(*point).is_le()).max()
    }

    fn contains(&self, chain: &Chain, target: Target) -> bool {
        let (start, end) = (chain.manifest.first(), chain.end());
        if !self.is_listed_with_ancestry(chain.id()) && (end != start || !chain.is_full_backup()) {
            return false;
        }
        match target {
            Target::Latest => true,
            Target::Revision(_) | Target::Index(_) => {
                target.compare(start).is_le() && target.compare(end).is_ge()
            }
            Target::Time(time) if end.time < time => self.is_unchanged_until(chain, time),
            Target::Time(time) => chain.covers(time),
        }
    }

    /// Chooses between the best chains of the timelines that have the target. The other timelines count too: the operator may mean
    /// one of them.
    fn choose<'a>(&self, candidates: &[&'a Chain], target: Target) -> Result<&'a Chain, Ambiguity> {
        let mut timelines = 1..=self.timeline_count();
        let candidate =
            |timeline| candidates.iter().copied().find(|chain| chain.timeline == timeline);
        let chosen = match (target, candidates) {
            (Target::Latest, _) => self.current_timeline().and_then(candidate),
            (Target::Time(time), _) => self.timeline_at(time).and_then(candidate),
            (Target::Revision(revision), [only]) => {
                let lacks_it =
                    |other: &usize| *other != only.timeline && self.spans(*other, revision);
                if let Some(timeline) = timelines.find(lacks_it) {
                    return Err(Ambiguity::Gap(timeline));
                }
                (self.family(only.timeline).len() == self.timeline_count()).then_some(*only)
            }
            (Target::Index(_), [only]) => (self.timeline_count() == 1).then_some(*only),
            (Target::Revision(_) | Target::Index(_), _) => None,
        };
        chosen.ok_or(Ambiguity::Timelines)
    }

    /// Returns true if the timeline is known to have passed through this revision.
    fn spans(&self, timeline: usize, revision: i64) -> bool {
        let chains = self.timeline(timeline);
        let was_below = self.parent(timeline).is_some_and(|parent| parent.new_revision < revision)
            || chains.iter().any(|chain| chain.start().revision <= revision);
        was_below && chains.iter().any(|chain| revision <= chain.furthest.revision)
    }

    /// Returns true if the damaged chain is all that is left of another cluster.
    fn is_of_unknown_history(&self, problem: &Problem, chosen: &Chain) -> bool {
        let parent = self.parent(chosen.timeline).map(|parent| &parent.history_ids);
        let mut known = self.chains.iter().map(|chain| &chain.manifest.history_ids).chain(parent);
        let ids = self.manifest(problem.chain).map(|manifest| &manifest.history_ids);
        ids.is_some_and(|ids| !ids.is_empty() && !known.any(|known| known.overlaps(ids)))
    }

    /// Returns true if the damaged chain may have a later state than the chosen one.
    fn may_be_later(&self, problem: &Problem, chosen: &Chain) -> bool {
        let end = chosen.end();
        if let Some(damaged) = self.chain(problem.chain) {
            // A backup that another member took meanwhile does not end a log.
            let ends_older_logs = self.has_log(chosen.id())
                || chosen.manifest.member_id == damaged.manifest.member_id;
            let is_open_ended =
                is_unreadable(problem) && (damaged.start() >= chosen.start() || !ends_older_logs);
            return damaged.timeline == chosen.timeline
                && (is_open_ended || damaged.furthest.index > end.index);
        }
        let manifest = self.manifest(problem.chain);
        let last_segment =
            self.listed.get(&problem.chain).and_then(|listed| listed.segments.keys().next_back());
        let reached =
            last_segment.map(|segment| segment.end).or(manifest.map(|manifest| manifest.point));
        let is_same_history = manifest
            .is_some_and(|manifest| manifest.history_ids.overlaps(&chosen.manifest.history_ids));
        let is_misdated =
            problem.chain.created().is_future(self.now) && !end.time.is_future(self.now);
        let has_later_time = problem.until > end.time && !is_misdated;
        match reached {
            Some(reached) if is_same_history => reached.index > end.index,
            Some(reached) if self.timeline_count() == 1 => {
                has_later_time || reached.revision > end.revision
            }
            Some(_) | None => has_later_time,
        }
    }

    /// Explains why no chain contains the target.
    fn not_covered(&self, chains: &[&Chain], problems: &[&Problem], target: Target) -> PlanError {
        let is_earlier = |point: Point| target.compare(point).is_lt();
        let points = |timeline, earlier| {
            let chains = chains.iter().filter(move |chain| chain.timeline == timeline);
            let points = chains.flat_map(move |chain| {
                chain.points().map(move |point| Nearest { chain: chain.id(), timeline, point })
            });
            points.filter(move |nearest| is_earlier(nearest.point) == earlier)
        };
        let (mut earlier, mut later) = (Vec::new(), Vec::new());
        for timeline in 1..=self.timeline_count() {
            earlier.extend(points(timeline, true).max_by_key(|nearest| nearest.point));
            later.extend(points(timeline, false).min_by_key(|nearest| nearest.point));
        }
        let cause = problems.iter().find(|problem| match self.chain(problem.chain) {
            Some(chain) => is_earlier(chain.end()) && !is_earlier(chain.furthest),
            None => {
                earlier.iter().all(|earlier| earlier.point.time < problem.until)
                    && later.iter().all(|later| problem.chain.created() < later.point.time)
            }
        });
        match (cause, &earlier[..]) {
            (Some(problem), [before]) => {
                let (last, chain) = (Some(before.point), Some(before.chain));
                PlanError::Broken { target, reason: problem.to_string(), last, chain }
            }
            _ => PlanError::NotCovered { target, earlier, later },
        }
    }
}

fn choices(chains: &[&Chain]) -> Vec<Choice> {
    let choice = |chain: &&Chain| Choice {
        chain: chain.id(),
        timeline: chain.timeline,
        cluster_id: chain.manifest.cluster_id,
        start: chain.start(),
        end: chain.end(),
    };
    chains.iter().map(choice).collect()
}

fn is_unreadable(problem: &Problem) -> bool {
    matches!(problem.damage, Damage::Unreadable(_))
}

fn broken(target: Target, problem: &Problem, usable: Option<&Chain>) -> PlanError {
    if is_unreadable(problem) {
        return PlanError::Unreadable { target, reason: problem.to_string() };
    }
    let (last, chain) = usable.map(|chain| (chain.end(), chain.manifest.chain)).unzip();
    PlanError::Broken { target, reason: problem.to_string(), last, chain }
}

impl Plan {
    /// Returns the full backup, and then its continuations.
    pub fn manifests(&self) -> impl Iterator<Item = &Manifest> {
        [&self.manifest].into_iter().chain(&self.continuations)
    }

    /// Returns the manifest of the chain that has the target.
    #[must_use]
    pub fn last(&self) -> &Manifest {
        self.continuations.last().unwrap_or(&self.manifest)
    }

    /// Returns the segments of one chain.
    pub fn segments_of(&self, chain: ChainId) -> impl Iterator<Item = &SegmentName> {
        self.segments.iter().filter(move |name| name.chain == chain)
    }

    /// Returns the state after all objects.
    #[must_use]
    pub fn end(&self) -> Point {
        self.segments_of(self.last().chain).last().map_or(self.last().point, |name| name.end)
    }

    /// Returns the entries of a segment that are to be replayed. For [`Target::Revision`] the caller stops earlier, before the
    /// next revision.
    #[must_use]
    pub fn entries<'a>(&self, segment: &'a Segment) -> &'a [Entry] {
        let last = match self.target {
            Target::Latest | Target::Revision(_) => u64::MAX,
            Target::Index(index) => index,
            // The clocks of earlier writers do not count.
            Target::Time(_) if segment.name.chain != self.last().chain => u64::MAX,
            Target::Time(_) => self.reached(segment).map_or(0, |mark| mark.index),
        };
        &segment.entries[..segment.entries.partition_point(|entry| entry.index.0 <= last)]
    }

    /// Returns the last mark of a segment that is not beyond the target.
    #[must_use]
    pub fn reached(&self, segment: &Segment) -> Option<Point> {
        segment.marks.iter().copied().rfind(|mark| self.target.compare(*mark).is_le())
    }

    /// Returns the error for a segment that cannot be downloaded, decoded or replayed.
    #[must_use]
    pub fn broken(&self, segment: &SegmentName, reason: impl fmt::Display) -> PlanError {
        let start = self
            .manifests()
            .find(|manifest| manifest.chain == segment.chain)
            .map(|manifest| manifest.point);
        let previous = self.segments_of(segment.chain).take_while(|name| *name != segment).last();
        PlanError::Broken {
            target: self.target,
            reason: format!("log segment {segment}: {reason}"),
            last: previous.map(|name| name.end).or(start),
            chain: Some(segment.chain),
        }
    }
}
