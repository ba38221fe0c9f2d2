//! Chooses the backup and the segments that restore a target.
//!
//! A plan uses one chain, and those that it continues.
//! It reaches exactly the target, or there is no plan: it never falls short, and never guesses between
//! timelines or clocks.

mod clock;
mod error;

use std::cmp::Ordering;
use std::fmt;
use std::time::Duration;

use raft::Entry;

use crate::{
    Catalog, Chain, ChainId, Damage, Manifest, Name, Point, Problem, Segment, SegmentName,
    TIME_ERROR_MAX, Time,
};
pub use error::{Ambiguity, Choice, Nearest, PlanError, Reading, Skew};

/// Longest time that two equal backups cover. Beyond it, a wrong clock is more likely than an idle cluster without backups.
const UNCHANGED_MAX: Duration = Duration::from_secs(32 * 24 * 3600);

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

/// Orders the chains that contain a target. The first field that differs decides, and the higher value wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// How completely the chain has the target.
    reach: u64,
    /// Whether the operator has named the chain.
    is_named: bool,
    /// The state in its full backup. A later one needs a shorter replay.
    backup: Option<Point>,
    start: Point,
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
    /// There is a plan only if all of these hold:
    ///
    /// 1. An intact part of a chain contains the target.
    /// 2. For a time, the clocks do not conflict there.
    /// 3. The target can mean only one timeline, or `only` chooses one. The same holds for the two sides of a fork.
    /// 4. No damaged chain may be the one that the operator means: another cluster's or, for the latest state, a later one.
    ///
    /// For example, chain A has the revisions 10 to 40, and chain B has 60 to 80. Revision 30 comes from A, and 50 is refused. If B's
    /// snapshot is damaged, the latest state is refused too, and the error offers revision 40.
    ///
    /// # Errors
    /// The target is not in the archive, is ambiguous, or needs an object that is missing or damaged.
    pub fn plan(&self, target: Target, only: Option<ChainId>) -> Result<Plan, PlanError> {
        let mut chains = Vec::from_iter(&self.chains);
        let mut problems = Vec::from_iter(&self.problems);
        if let Some(only) = only {
            chains.retain(|chain| self.depends_on(chain.id(), only));
            if let Some(named) = self.chain(only) {
                chains.retain(|chain| chain.id() == only || !self.are_forked(named, chain));
            }
            // A continuation without a manifest may continue any chain.
            problems.retain(|problem| {
                self.depends_on(problem.chain, only) || self.has_unknown_base(problem.chain)
            });
        }
        if chains.is_empty() {
            return Err(match (problems.last(), only) {
                (Some(problem), _) => broken(target, problem, None),
                (None, Some(id)) => PlanError::NoSuchChain(id.to_string()),
                (None, None) => PlanError::Empty,
            });
        }

        let candidates = self.best_of_each_timeline(&chains, target, only);
        // A chain that the store refuses to return may well have the target, so offer no other point.
        if candidates.is_empty()
            && let Some(problem) = problems.iter().rfind(|problem| is_unreadable(problem))
        {
            return Err(broken(target, problem, None));
        }
        // The clocks come first, because the points that `not_covered` offers rely on them too.
        if let Target::Time(time) = target {
            self.check_clocks(&chains, time, only)?;
        }
        let Some(&first) = candidates.first() else {
            return Err(self.not_covered(&chains, &problems, target));
        };

        let ambiguous =
            |cause| PlanError::Ambiguous { target, cause, choices: choices(&candidates) };
        let chain = match only {
            Some(_) => first,
            None => self.choose(&candidates, target).map_err(ambiguous)?,
        };
        for &other in &chains {
            if other.timeline == chain.timeline
                && other.id() != chain.id()
                && self.contains(other, target)
                && self.are_forked(chain, other)
            {
                let choices = choices(&[other, chain]);
                return Err(PlanError::Ambiguous { target, cause: Ambiguity::Timelines, choices });
            }
        }
        if problems.iter().any(|problem| self.is_of_unknown_history(problem, chain)) {
            return Err(ambiguous(Ambiguity::Timelines));
        }
        if target == Target::Latest {
            problems.retain(|problem| self.may_be_later(problem, chain));
            let unreadable = problems.iter().find(|problem| is_unreadable(problem));
            if let Some(problem) = unreadable.or(problems.first()) {
                return Err(broken(target, problem, Some(chain)));
            }
        }
        debug_assert!(self.contains(chain, target), "a plan never falls short");
        Ok(self.plan_from(chain, target))
    }

    /// Returns the chain with the highest [`Rank`] in each timeline that contains the target.
    fn best_of_each_timeline<'a>(
        &self,
        chains: &[&'a Chain],
        target: Target,
        only: Option<ChainId>,
    ) -> Vec<&'a Chain> {
        let mut best = Vec::new();
        for timeline in 1..=self.timeline_count() {
            let mut containing = chains.to_vec();
            containing.retain(|chain| chain.timeline == timeline && self.contains(chain, target));
            best.extend(containing.into_iter().max_by_key(|chain| self.rank(chain, target, only)));
        }
        best
    }

    /// Lists the objects from the chain's full backup to the target.
    fn plan_from(&self, chain: &Chain, target: Target) -> Plan {
        let mut continuations = Vec::from_iter(self.ancestry(chain.id()).cloned());
        let manifest = continuations.pop().expect("a usable chain has a manifest");
        continuations.reverse();

        // Each earlier chain counts up to the point at which the next one took over.
        let mut segments: Vec<SegmentName> = Vec::new();
        for continuation in &continuations {
            if let Some(base) = continuation.base
                && let Some(earlier) = self.chain(base.chain)
            {
                segments.extend(
                    earlier.segments.iter().take_while(|name| name.end.index <= base.point.index),
                );
            }
        }
        let mut reached = chain.start();
        for segment in &chain.segments {
            let needs_more = match target {
                // Several points can have the same time or revision, and the last one counts.
                Target::Time(_) | Target::Revision(_) => target.compare(reached).is_le(),
                Target::Latest | Target::Index(_) => target.compare(reached).is_lt(),
            };
            if !needs_more {
                break;
            }
            debug_assert_eq!(segment.first_index, reached.index + 1, "a plan has no hole");
            segments.push(*segment);
            reached = segment.end;
        }
        Plan { manifest, continuations, segments, target }
    }

    fn rank(&self, chain: &Chain, target: Target, only: Option<ChainId>) -> Rank {
        let end = chain.end();
        let reach = match target {
            // Only a chain that goes beyond a revision is sure to have its last state.
            Target::Revision(revision) if end.revision > revision => u64::MAX,
            Target::Latest | Target::Revision(_) => end.index,
            Target::Time(time) => chain.covers(time).into(),
            Target::Index(_) => 0,
        };
        Rank {
            reach,
            is_named: only == Some(chain.id()),
            backup: self.manifest(chain.manifest.backup()).map(|backup| backup.point),
            start: chain.start(),
        }
    }

    /// Returns true for a continuation without a usable manifest.
    fn has_unknown_base(&self, id: ChainId) -> bool {
        let mut objects =
            self.listed.get(&id).into_iter().flat_map(|listed| listed.snapshots.keys());
        self.manifest(id).is_none() && objects.any(|name| matches!(name, Name::Entries(..)))
    }

    /// Returns the furthest point up to the target that another chain of the damaged chain's timeline has.
    /// There is none for a time at which the clocks conflict: by another clock, that point could lie after the target.
    #[must_use]
    pub fn alternative(&self, damaged: ChainId, target: Target) -> Option<(Point, ChainId)> {
        let mut chains = self.timeline_of(damaged);
        if let Target::Time(time) = target
            && self.has_clock_conflict(&chains, time)
        {
            return None;
        }
        chains.retain(|chain| !self.depends_on(chain.id(), damaged));
        let mut furthest = None;
        for chain in chains {
            for point in chain.points() {
                if target.compare(point).is_le() {
                    furthest = furthest.max(Some((point, chain.id())));
                }
            }
        }
        furthest
    }

    /// Returns true if the chain can restore exactly the target.
    fn contains(&self, chain: &Chain, target: Target) -> bool {
        let start = chain.manifest.first();
        let end = chain.end();
        // A log that is not listed cannot be replayed.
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

    /// Returns true if the next backup proves that no key has changed from this chain's end until this time.
    ///
    /// For example, backups at 10:00 and 11:00 that both have revision 7 cover 10:30.
    fn is_unchanged_until(&self, chain: &Chain, time: Time) -> bool {
        let end = chain.end();
        let mut chains = Vec::from_iter(&self.chains);
        chains.retain(|other| other.timeline == chain.timeline);
        // A backup proves nothing about the time of its own capture.
        let is_captured_later = |next: &&Chain| {
            let start = next.start();
            start.time >= time && start.time.since(time) + TIME_ERROR_MAX >= next.delay(start)
        };
        let Some(next) = chains.iter().copied().find(is_captured_later).map(Chain::start) else {
            return false;
        };
        // A higher revision with an earlier date shows that this backup's date is too late.
        let mut points = chains.into_iter().flat_map(Chain::points);
        next.revision == end.revision
            && next.time.since(end.time) <= UNCHANGED_MAX
            && !next.time.is_future(self.now)
            && !points.any(|point| point.revision > end.revision && point.time < next.time)
    }

    /// Chooses between the best chains of the timelines that have the target. The other timelines count too: the operator may mean
    /// one of them.
    ///
    /// - The latest state and a time belong to the timeline that had replaced the others by then.
    /// - A revision must be in one timeline and in no gap of another, and restores must connect all timelines.
    /// - Indexes start again after a restore, so an index needs an archive with one timeline.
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
        // The backup is unusable, so its timeline is unknown. Indexes compare only within one history; otherwise times have to do.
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
        let mut earlier = Vec::new();
        let mut later = Vec::new();
        for timeline in 1..=self.timeline_count() {
            let mut before = Vec::new();
            let mut after = Vec::new();
            for chain in chains.iter().filter(|chain| chain.timeline == timeline) {
                for point in chain.points() {
                    let side = if is_earlier(point) { &mut before } else { &mut after };
                    side.push(Nearest { chain: chain.id(), timeline, point });
                }
            }
            earlier.extend(before.into_iter().max_by_key(|nearest| nearest.point));
            later.extend(after.into_iter().min_by_key(|nearest| nearest.point));
        }
        // Damage is the cause if the target lies after a hole in a log, or if an unusable chain lies between the nearest points.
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
