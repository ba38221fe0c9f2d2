//! The cluster as the state machine knows it: members, cluster version and alarms.
//!
//! The apply stage owns the originals. After each batch that changes them, it publishes a copy here for the services. They
//! change rarely and are small.

use std::sync::Arc;

use machine::{Alarms, Machine, Membership};
use proto::etcdserverpb::AlarmType;
use tokio::sync::watch;

/// Selects alarms of all types.
const ALL: i32 = AlarmType::None as i32;

/// Latest copy of members, cluster version and alarms.
#[derive(Debug, Default)]
pub(crate) struct ClusterView {
    current: watch::Sender<Arc<ClusterInfo>>,
}

/// Members, cluster version and alarms at one moment.
#[derive(Debug, Default)]
pub(crate) struct ClusterInfo {
    pub(crate) membership: Membership,
    pub(crate) alarms: Alarms,
}

impl ClusterInfo {
    pub(crate) fn is_voter(&self, id: u64) -> bool {
        self.membership.member(id).is_some_and(|member| !member.is_learner)
    }

    pub(crate) fn has_alarm(&self, member_id: u64, kind: AlarmType) -> bool {
        self.alarms.list(kind.into()).iter().any(|alarm| alarm.member_id == member_id)
    }
}

impl ClusterView {
    pub(crate) fn of(machine: &Machine) -> Self {
        let cluster = Self::default();
        cluster.update(machine);
        cluster
    }

    /// Publishes a new copy, if something has changed.
    pub(crate) fn update(&self, machine: &Machine) {
        let state = self.get();
        if state.membership == *machine.membership()
            && state.alarms.list(ALL) == machine.alarms().list(ALL)
        {
            return;
        }
        let state = ClusterInfo {
            membership: machine.membership().clone(),
            alarms: machine.alarms().clone(),
        };
        self.current.send_replace(Arc::new(state));
    }

    pub(crate) fn get(&self) -> Arc<ClusterInfo> {
        Arc::clone(&self.current.borrow())
    }

    /// Returns a receiver that is notified of changes from now on.
    pub(crate) fn changes(&self) -> watch::Receiver<Arc<ClusterInfo>> {
        self.current.subscribe()
    }
}
