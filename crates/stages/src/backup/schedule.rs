//! Decides after a survey of the store whether this member takes a full backup, and derives the timing from the settings.

use std::time::Duration;

use archive::{Chain, Retention, Time};

use super::{Settings, Survey};

/// Longest time between the turns of two members. It exceeds a listing plus the timeout of a request to a peer that is down.
const TURN_MAX: Duration = Duration::from_secs(3);

/// Longest time between two polls with and without log archiving.
const LOG_TICK_MAX: Duration = Duration::from_millis(200);
const TICK_MAX: Duration = Duration::from_secs(1);

/// Longest time that a member leaves a due backup to a peer, which may hang.
const DEFERRAL_MAX: Duration = Duration::from_secs(1800);

/// Number of chains that may start in one backup interval without a delay: enough for a rolling restart of five members.
const FREE_CHAINS: usize = 6;

/// Time between the next two chains. It doubles with each further one, up to the maximum.
const HOLD_OFF_MIN: Duration = Duration::from_secs(5);
const HOLD_OFF_MAX: Duration = Duration::from_secs(900);

/// Returns the number of members that go before this one: followers in the order of their ids, then the leader.
#[must_use]
pub fn turn(member_id: u64, leader: u64, members: impl Iterator<Item = u64>) -> u32 {
    let place = |id: u64| (id == leader, id);
    let before = members.filter(|id| place(*id) < place(member_id)).count();
    u32::try_from(before).unwrap_or(u32::MAX)
}

impl Settings {
    pub(super) fn tick(&self) -> Duration {
        let log_tick = self.log_interval.map_or(TICK_MAX, |log| LOG_TICK_MAX.min(log / 4));
        log_tick.min(self.interval / 8).max(Duration::from_millis(1))
    }

    pub(super) fn turn_duration(&self) -> Duration {
        TURN_MAX.min(self.interval / 4).min(self.log_interval.unwrap_or(TURN_MAX))
    }

    /// The minimum age keeps the extra backups of restarts from displacing history. It also protects a chain that a peer
    /// still writes.
    pub(super) fn retention(&self) -> Retention {
        let intervals = u32::try_from(self.retention.saturating_sub(1)).unwrap_or(u32::MAX);
        let history = self.interval.saturating_mul(intervals).saturating_sub(self.interval / 2);
        let min_age = history.max(2 * self.log_interval.unwrap_or_default());
        Retention {
            keep: self.retention,
            min_age,
            daily: self.keep_daily,
            weekly: self.keep_weekly,
        }
    }
}

/// The member's own part in a decision.
#[derive(Debug, Clone, Copy)]
pub(super) struct Situation {
    /// Whether the member has a live chain.
    pub(super) is_archiving: bool,
    /// Time since this process began its last successful backup.
    pub(super) own_backup_age: Option<Duration>,
    /// Time for which the member has left the backup to a peer.
    pub(super) deferred_for: Duration,
    /// Whether an operator has asked for a backup, or the live chain must be replaced.
    pub(super) is_forced: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// The next backup is due after this time.
    Wait(Duration),
    /// A peer is taking a backup, perhaps to the same store.
    Defer,
    /// A chain is needed, but many have started recently.
    HoldOff(Duration),
    /// The cluster is empty, and the store has backups with keys. A backup would make the latest restore ambiguous.
    Refuse {
        stored_revision: i64,
    },
    BackUp {
        with_log: bool,
        prunes: bool,
    },
}

/// `own` are the cluster's chains in order of time.
pub(super) fn decide(
    settings: &Settings,
    situation: Situation,
    survey: &Survey,
    own: &[&Chain],
) -> Decision {
    let Survey { catalog, current, peers, .. } = survey;
    let Situation { is_archiving, own_backup_age, deferred_for, is_forced } = situation;
    let stored_revision = catalog.chains.iter().map(|chain| chain.end().revision).max();
    if current.revision <= mvcc::FIRST_REVISION
        && !is_archiving
        && let Some(stored_revision) = stored_revision.filter(|stored| *stored > current.revision)
    {
        return Decision::Refuse { stored_revision };
    }
    let age_of = |time: Time| (!time.is_future(current.time)).then(|| current.time.since(time));
    // A backup that this member's recipients cannot decrypt, or that anybody can read, is no substitute for its own.
    let last = own.iter().map(|chain| &chain.manifest).rfind(|manifest| {
        age_of(manifest.point.time).is_some()
            && settings.recipients.iter().all(|key| manifest.recipients().contains(key))
    });
    // A restored copy runs beside this cluster. A new backup keeps a restore from taking that copy for the successor.
    let seems_replaced = catalog
        .current_timeline()
        .is_some_and(|timeline| own.iter().all(|chain| chain.timeline != timeline));
    let age = match last {
        _ if is_forced || seems_replaced => None,
        // The backups of other members do not limit the length of this member's chain.
        _ if is_archiving => own_backup_age,
        Some(last) => age_of(last.point.time).into_iter().chain(own_backup_age).min(),
        None => None,
    };
    let peer_archives = peers.iter().any(|peer| peer.is_archiving);
    // In a shared store, the member that archives goes first. It also does the deleting.
    let is_standby = !is_archiving
        && peer_archives
        && last.is_some_and(|last| last.member_id != settings.member_id);
    let grace = if is_standby { settings.turn_duration() } else { Duration::ZERO };
    let due_in = age.map_or(Duration::ZERO, |age| (settings.interval + grace).saturating_sub(age));
    let with_log = settings.log_interval.is_some() && (is_archiving || !peer_archives);
    if !due_in.is_zero() {
        if is_archiving || !with_log {
            return Decision::Wait(due_in);
        }
        // The store remembers what a member that restarts has forgotten.
        let recent = own
            .iter()
            .filter(|chain| age_of(chain.start().time).is_some_and(|age| age < settings.interval));
        let delay = hold_off(recent.count()).saturating_sub(age.unwrap_or_default());
        if !delay.is_zero() {
            return Decision::HoldOff(delay.min(due_in));
        }
    }
    if !is_archiving
        && !is_forced
        && deferred_for < DEFERRAL_MAX
        && peers.iter().any(|peer| peer.is_backing_up)
    {
        return Decision::Defer;
    }
    Decision::BackUp { with_log, prunes: !is_standby }
}

/// Returns the time that must pass after the last of these recent backups before another chain starts.
fn hold_off(recent: usize) -> Duration {
    recent.checked_sub(FREE_CHAINS).map_or(Duration::ZERO, |excess| {
        HOLD_OFF_MIN.saturating_mul(1 << excess.min(20)).min(HOLD_OFF_MAX)
    })
}
