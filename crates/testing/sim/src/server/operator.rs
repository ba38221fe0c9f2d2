//! The operator, who changes the membership one step at a time. Each step is repeated until it has taken effect.

use std::collections::VecDeque;

use bootstrap::Beginning;
use bytes::Bytes;
use ids::{ClusterId, MemberId};
use machine::{ConfChangeContext, Member, Membership};
use proto::etcdserverpb::internal_raft_request::Request;
use proto::membershippb::ClusterVersionSetRequest;
use raft::{ConfChange, ConfChangeKind, NodeId};
use raft_driver::Input;

use super::client::proposal;
use super::env::Event;
use super::marks::Mark;
use super::node::{Node, State, Stopping, VERSION_WITH_FLAGS};
use super::swarm::Fault;
use super::world::{World, url};

/// Interval between two attempts.
const TRY_US: u64 = 400_000;

/// Maximum number of members.
const MEMBERS_MAX: usize = 6;

/// Maximum number of members in the whole run, including those that were removed.
const NODES_MAX: u64 = 16;

/// A step of a plan.
#[derive(Debug, Clone, Copy)]
enum Task {
    Add(u64),
    Promote(u64),
    Remove(u64),
    /// Set the cluster version to that of the members.
    Rise,
    /// Restart all members with this `--max-learners`.
    LimitLearners(usize),
}

/// The operator, with the steps that are still to be done.
#[derive(Debug)]
pub(super) struct Operator {
    cluster_id: ClusterId,
    next_node: u64,
    tasks: VecDeque<Task>,
    is_replacing: bool,
    /// The last membership change is not after this entry.
    changed: u64,
}

impl Operator {
    pub(super) fn new(cluster_id: ClusterId, next_node: u64, changes_flags: bool) -> Self {
        let tasks = if changes_flags { vec![Task::Rise] } else { Vec::new() };
        Self { cluster_id, next_node, tasks: tasks.into(), is_replacing: false, changed: 0 }
    }

    /// Returns whether a member still has to be added.
    pub(super) fn is_to_add(&self, id: u64) -> bool {
        self.tasks.iter().any(|task| matches!(task, Task::Add(new) if *new == id))
    }

    pub(super) fn is_done(&self) -> bool {
        self.tasks.is_empty()
    }
}

impl World {
    /// Returns the membership as the member with the most applied entries sees it.
    pub(super) fn membership(&self) -> Option<&Membership> {
        let live = self.nodes.values().filter_map(|node| node.live.as_ref());
        live.max_by_key(|live| live.machine().applied()).map(|live| live.machine().membership())
    }

    /// Plans a membership change, unless another one is in progress.
    pub(super) fn reconfigure(&mut self, fault: Fault) {
        // A member that has just restarted may know an outdated membership.
        let is_current = |node: &Node| {
            let live = node.live.as_ref();
            live.is_some_and(|live| live.machine().applied() >= self.env.witness.last())
        };
        if !self.nodes.values().any(is_current) {
            return;
        }
        let Some(membership) = self.membership() else { return };
        let voters: Vec<u64> = membership
            .members()
            .filter(|member| !member.is_learner)
            .map(|member| member.id)
            .collect();
        let count = membership.members().len();
        let (is_small, is_idle) = (voters.len() < 3, self.operator.is_done());
        let can_grow = count < MEMBERS_MAX && self.operator.next_node <= NODES_MAX;
        if !is_idle {
            return;
        }
        match fault {
            Fault::AddLearner
                if self.env.swarm.changes_flags
                    && count + 2 <= MEMBERS_MAX
                    && self.operator.next_node < NODES_MAX =>
            {
                self.plan_two_additions();
            }
            Fault::AddLearner if can_grow => self.plan_addition(),
            Fault::Remove if !is_small => {
                if let Some(id) = self.env.schedule.pick(&voters) {
                    self.operator.tasks.push_back(Task::Remove(id));
                }
            }
            Fault::Replace if !is_small && can_grow => {
                let Some(id) = self.env.schedule.pick(&voters) else { return };
                // The databases of those that stay must hold the last change: without the lost member they could not commit it
                // again after a restart.
                let knows_change = |voter: &u64| {
                    let node = self.env.routes.get(voter).and_then(|id| self.nodes.get(id));
                    let live = node.and_then(|node| node.live.as_ref());
                    live.is_some_and(|live| live.seen.committed >= self.operator.changed)
                };
                if !voters.iter().filter(|voter| **voter != id).all(knows_change) {
                    return;
                }
                let number = self.env.routes.get(&id).copied().unwrap_or(0);
                if let Some(node) = self.nodes.get_mut(&number) {
                    // It loses its disk and never returns with this id.
                    node.stop(Stopping::Power, &mut self.env);
                    node.state = State::Gone;
                    self.env.trace(number, "wiped", [0; 3]);
                }
                self.plan_replacement(id);
            }
            _ => {}
        }
    }

    pub(super) fn plan_replacement(&mut self, raft_id: u64) {
        self.operator.tasks.push_back(Task::Remove(raft_id));
        self.operator.is_replacing = true;
        self.plan_addition();
    }

    /// Plans the addition of two learners at the same time. The limit is raised before, and lowered again afterwards.
    fn plan_two_additions(&mut self) {
        let mut together = VecDeque::from([Task::LimitLearners(2)]);
        self.plan_addition();
        self.plan_addition();
        let (adds, promotes): (Vec<Task>, Vec<Task>) =
            self.operator.tasks.drain(..).partition(|task| matches!(task, Task::Add(_)));
        together.extend(adds.into_iter().chain(promotes));
        together.push_back(Task::LimitLearners(1));
        self.operator.tasks = together;
    }

    pub(super) fn plan_addition(&mut self) {
        let id = self.plan_learner();
        self.operator.tasks.push_back(Task::Promote(id));
    }

    /// Plans the addition of a learner, and returns its number.
    pub(super) fn plan_learner(&mut self) -> u64 {
        let id = self.operator.next_node;
        self.operator.next_node += 1;
        let seconds = self.env.now_us() / 1_000_000;
        let raft_id = ids::added_member_id(&[url(id)], seconds);
        let beginning =
            Beginning::Join { cluster_id: self.operator.cluster_id, member_id: MemberId(raft_id) };
        self.env.routes.insert(raft_id, id);
        self.nodes.insert(id, Node::new(id, raft_id, beginning, &mut self.env));
        self.operator.tasks.push_back(Task::Add(id));
        id
    }

    pub(super) fn operate(&mut self) {
        self.env.after(TRY_US, Event::Operate);
        let Some(&task) = self.operator.tasks.front() else { return };
        let Some(membership) = self.membership() else { return };
        let raft_id = |id: u64| self.nodes.get(&id).map_or(0, |node| node.raft_id);
        let (is_done, kind, subject) = match task {
            Task::Add(id) => {
                let subject = raft_id(id);
                (membership.member(subject).is_some(), ConfChangeKind::AddLearnerNode, subject)
            }
            Task::Promote(id) => {
                let member = membership.member(raft_id(id));
                let is_voter = member.is_some_and(|member| !member.is_learner);
                (is_voter, ConfChangeKind::AddNode, raft_id(id))
            }
            Task::Remove(id) => (membership.is_removed(id), ConfChangeKind::RemoveNode, id),
            Task::Rise => return self.rise(),
            Task::LimitLearners(max) => return self.limit_learners(max),
        };
        if is_done {
            self.operator.tasks.pop_front();
            self.operator.changed = self.env.witness.last();
            match task {
                Task::Add(id) => {
                    self.env.mark(Mark::LearnerAdded);
                    if matches!(self.operator.tasks.front(), Some(Task::Promote(next)) if *next != id)
                    {
                        self.env.mark(Mark::LearnersTogether);
                    }
                    let span = self.env.schedule.below(500_000);
                    self.env.after(span, Event::Start(id));
                }
                Task::Promote(_) => {
                    self.env.mark(Mark::LearnerPromoted);
                    if std::mem::take(&mut self.operator.is_replacing) {
                        self.env.mark(Mark::MemberReplaced);
                    }
                }
                Task::Remove(_) | Task::Rise | Task::LimitLearners(_) => {}
            }
            return;
        }
        if let Task::Promote(id) = task
            && !self.is_ready(id)
        {
            return;
        }
        self.propose_change(kind, subject);
    }

    /// Sets the cluster's version, as the leader does in the server.
    fn rise(&mut self) {
        let version = VERSION_WITH_FLAGS.of_cluster();
        if self.membership().and_then(Membership::version) == Some(version) {
            self.operator.tasks.pop_front();
            return;
        }
        let Some(at) = self.pick_serving() else { return };
        let name = self.env.name();
        let request = ClusterVersionSetRequest { ver: version.to_string() };
        let proposal = proposal(name, Request::ClusterVersionSet(request));
        if let Some(live) = self.nodes.get_mut(&at).and_then(|node| node.live.as_mut()) {
            live.push_raft_input(Input::Propose(proposal), &mut self.env);
        }
    }

    /// Restarts the members one by one until all have this limit.
    fn limit_learners(&mut self, max: usize) {
        let Some(membership) = self.membership() else { return };
        let nodes = membership.members().filter_map(|member| {
            let id = self.env.routes.get(&member.id)?;
            self.nodes.get(id)
        });
        let Some(lives) = nodes.map(|node| node.live.as_ref()).collect::<Option<Vec<_>>>() else {
            return;
        };
        // All members must judge a conf change in the same way. A member that restarts replays the changes that its database
        // lacks, and would judge them by the new limit. So wait until all databases contain the last change.
        if lives
            .iter()
            .any(|live| live.is_quarantined() || live.seen.committed < self.operator.changed)
        {
            return;
        }
        let other = lives.iter().find(|live| live.flags.learners_max != max).map(|live| live.id());
        self.env.swarm.flags.learners_max = max;
        match other {
            Some(id) => self.crash(Some(id), Stopping::Kill),
            None => {
                self.operator.tasks.pop_front();
                if max == 1 {
                    self.env.mark(Mark::LearnersLimited);
                }
            }
        }
    }

    /// Returns whether a learner can be promoted: it must have nine tenths of the log, as in the server.
    fn is_ready(&self, id: u64) -> bool {
        let live = self.nodes.get(&id).and_then(|node| node.live.as_ref());
        live.is_some_and(|live| live.machine().applied() * 10 >= self.env.witness.last() * 9)
    }

    fn propose_change(&mut self, kind: ConfChangeKind, subject: u64) {
        let Some(at) = self.pick_serving() else { return };
        let number = self.env.routes.get(&subject).copied().unwrap_or(0);
        let member = Member {
            id: subject,
            name: String::new(),
            peer_urls: vec![url(number)],
            is_learner: kind == ConfChangeKind::AddLearnerNode,
            ..Member::default()
        };
        let is_promote = kind == ConfChangeKind::AddNode;
        let context = match kind {
            ConfChangeKind::RemoveNode => Vec::new(),
            _ => ConfChangeContext { member, is_promote }.encode(),
        };
        let env = &mut self.env;
        let request_id = env.name();
        let change = ConfChange {
            id: request_id,
            kind,
            node_id: NodeId(subject),
            context: Bytes::from(context),
        };
        if let Some(live) = self.nodes.get_mut(&at).and_then(|node| node.live.as_mut()) {
            env.trace(at, "change", [number, request_id, 0]);
            live.push_raft_input(Input::ProposeConfChange { request_id, change }, env);
        }
    }
}
