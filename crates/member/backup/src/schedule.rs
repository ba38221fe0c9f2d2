//! Decides after a survey of the store whether this member takes a full backup or continues the log, and derives the timing from the
//! settings.
//!
//! A *survey* lists the store and asks the peers for their status. A *chain* is a full backup and the raft entries after it. The
//! *archiver* is the member that uploads those entries, to its *live* chain. A *continuation* is a chain that starts with entries from a
//! member's WAL in place of a full backup; its *base* is the end of the chain before it.

use std::collections::BTreeSet;
use std::time::Duration;

use backup_format::{Base, Chain, ChainId, Manifest, Time};

use super::{Settings, Survey, continuation};

/// Longest time between the turns of two members. It exceeds a listing plus the timeout of a request to a peer that is down.
const TURN_MAX: Duration = Duration::from_secs(3);

/// Longest time between two polls with and without log archiving.
const LOG_TICK_MAX: Duration = Duration::from_millis(200);
const TICK_MAX: Duration = Duration::from_secs(1);

/// Longest time that a member leaves a due backup to a peer, which may hang.
const DEFERRAL_MAX: Duration = Duration::from_secs(1800);

/// The same for continuing the log, which costs little if two members do it.
const LOG_DEFERRAL_MAX: Duration = Duration::from_secs(10);

/// Number of continuations after which a full backup is due. Each survey reads their manifests, and lists their logs.
const CONTINUATIONS_MAX: usize = 100;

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
}

/// The member's own part in a decision.
#[derive(Debug, Clone, Copy)]
pub(super) struct Situation {
    /// The member's live chain.
    pub(super) live: Option<ChainId>,
    /// The end of the log, unless the member has failed to continue from there.
    pub(super) log_end: Option<Base>,
    /// The start of a gap that the member may be able to close.
    pub(super) gap: Option<Base>,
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
    /// No member archives the log.
    Continue(Base),
    /// Nothing else is due, and the log has a gap after this point.
    CloseGap(Base),
    /// The cluster is empty, and the store has backups with keys. A backup would make the latest restore ambiguous.
    Refuse { stored_revision: i64 },
    /// A full backup is due.
    BackUp {
        /// Whether this member archives the log after it.
        with_log: bool,
        /// Whether this member then deletes the expired chains.
        prunes: bool,
    },
}

/// Chooses the member's next job. `own` are the cluster's chains in order of time.
///
/// The first rule that applies decides:
///
/// 1. An empty cluster does not start to write to a store whose backups have keys.
/// 2. If the log should be archived and no member does that, continue it from its end, if possible.
/// 3. Take a full backup if one is forced, [needed now](needs_backup_now) or [due](time_until_backup),
///    if a restore [would lack the v2 data](lacks_v2_data), or if this member has to start the log and so needs a new chain.
/// 4. Close a gap in the log.
/// 5. Wait until the next full backup is due.
///
/// A peer that is backing up may be doing the same job, so rules 2 to 4 defer to it for a limited time. Rules 2 and 3 do not defer on the
/// archiver, or if the backup is forced.
///
/// Example: the interval is 60 minutes, the last backup is 70 minutes old, and the archiver has crashed after entry 900. This member
/// continues from entry 900 (rule 2). Its next survey starts the overdue backup (rule 3). In the other order, the entries between 900
/// and that backup would be a gap.
pub(super) fn decide(
    settings: &Settings,
    situation: Situation,
    survey: &Survey,
    own: &[&Chain],
) -> Decision {
    let Situation { live, log_end, gap, deferred_for, is_forced, .. } = situation;
    let is_archiver = live.is_some();
    let peer_archives = survey.peers.iter().any(|peer| peer.is_archiving);
    let peer_backs_up = survey.peers.iter().any(|peer| peer.is_backing_up);
    let may_defer = peer_backs_up && !is_archiver && !is_forced;

    // Rule 1. The cluster has probably lost its data, and the operator still has to restore it.
    if survey.current.revision <= mvcc::FIRST_REVISION
        && !is_archiver
        && let Some(stored_revision) = highest_stored_revision(survey)
        && stored_revision > survey.current.revision
    {
        return Decision::Refuse { stored_revision };
    }

    // Rule 2.
    let wants_log = settings.log_interval.is_some();
    let lacks_archiver = wants_log && !is_archiver && !peer_archives;
    if lacks_archiver && let Some(base) = log_end {
        if may_defer && deferred_for < LOG_DEFERRAL_MAX {
            return Decision::Defer;
        }
        return Decision::Continue(base);
    }

    // Rule 3. In a shared store, the archiver goes first and does the deleting. The others are standbys.
    let last = last_usable_backup(settings, survey, own);
    let peer_wrote_newest =
        own.last().is_some_and(|newest| newest.manifest.member_id != settings.member_id);
    let is_standby = !is_archiver && peer_archives && last.is_some() && peer_wrote_newest;
    let lacks_v2 = lacks_v2_data(survey, own);
    let due_in = if is_forced || lacks_v2 || needs_backup_now(settings, survey, own, live) {
        Duration::ZERO
    } else {
        time_until_backup(settings, backup_age(situation, survey, last), is_standby)
    };
    if due_in.is_zero() || lacks_archiver {
        if may_defer && deferred_for < DEFERRAL_MAX {
            return Decision::Defer;
        }
        // An operator may ask for a backup because the last one is damaged, so the log has to follow the new one. So it does if the
        // last one lacks the v2 data.
        let with_log = wants_log && (is_archiver || !peer_archives || is_forced || lacks_v2);
        return Decision::BackUp { with_log, prunes: with_log || !is_standby };
    }
    debug_assert!(!is_forced, "a forced backup never waits for the schedule");

    // Rules 4 and 5.
    let Some(base) = gap else { return Decision::Wait(due_in) };
    // That peer may be closing the gap, or uploading the last segments before its backup.
    if peer_backs_up && deferred_for < LOG_DEFERRAL_MAX {
        return Decision::Defer;
    }
    Decision::CloseGap(base)
}

/// Returns the highest revision in the store, of any cluster.
fn highest_stored_revision(survey: &Survey) -> Option<i64> {
    survey.catalog.chains.iter().map(|chain| chain.end().revision).max()
}

/// Returns the cluster's newest full backup that can stand in for one of this member.
fn last_usable_backup<'c>(
    settings: &Settings,
    survey: &Survey,
    own: &[&'c Chain],
) -> Option<&'c Manifest> {
    for chain in own.iter().rev() {
        let manifest = &chain.manifest;
        let is_full_backup = manifest.base.is_none();
        // A backup that this member's recipients cannot decrypt, or that anybody can read, is no substitute for its own.
        let has_recipients =
            settings.recipients.iter().all(|key| manifest.recipients().contains(key));
        if is_full_backup && has_recipients && age(manifest, survey.current.time).is_some() {
            return Some(manifest);
        }
    }
    None
}

/// A backup is due one interval after the last one, and a turn later on a standby. Without a known age, it is due now.
fn time_until_backup(settings: &Settings, age: Option<Duration>, is_standby: bool) -> Duration {
    let Some(age) = age else { return Duration::ZERO };
    let grace = if is_standby { settings.turn_duration() } else { Duration::ZERO };
    (settings.interval + grace).saturating_sub(age)
}

/// Returns the age of the backup from which the interval counts. `last` is the [`last_usable_backup`].
fn backup_age(situation: Situation, survey: &Survey, last: Option<&Manifest>) -> Option<Duration> {
    let now = survey.current.time;
    // The archiver counts from the start of its own log: the backups of other members do not limit the length of its chain.
    if let Some(live) = situation.live {
        return match survey.catalog.ancestry(live).skip(1).last() {
            Some(continued_backup) => age(continued_backup, now),
            None => situation.own_backup_age,
        };
    }
    let stored_age = age(last?, now)?;
    match situation.own_backup_age {
        Some(own_age) => Some(own_age.min(stored_age)),
        None => Some(stored_age),
    }
}

/// Returns `None` for a backup that is dated in the future. It would otherwise suspend the schedule until then.
fn age(backup: &Manifest, now: Time) -> Option<Duration> {
    let taken = backup.point.time;
    if taken.is_future(now) { None } else { Some(now.since(taken)) }
}

/// Returns true if the store needs a new full backup, however recent the last one is.
fn needs_backup_now(
    settings: &Settings,
    survey: &Survey,
    own: &[&Chain],
    live: Option<ChainId>,
) -> bool {
    // A restored copy runs beside this cluster. A new backup keeps a restore from taking that copy for the successor.
    if let Some(timeline) = survey.catalog.current_timeline()
        && own.iter().all(|chain| chain.timeline != timeline)
    {
        return true;
    }
    // Only a manifest keeps a longer retention in force while this member is down.
    if !survey.catalog.records(&settings.policy()) {
        return true;
    }
    needs_link(own) || live.is_some_and(|live| is_outdated(settings, survey, own, live))
}

/// Returns true if the cluster has v2 data, and the chain that began last is based on a full backup without any.
///
/// For example, release 0.5.0 took that backup an hour before the upgrade. It saved no v2 store, so no log after it can restore one.
fn lacks_v2_data(survey: &Survey, own: &[&Chain]) -> bool {
    let starts = own.iter().map(|chain| {
        let backup = survey.catalog.ancestry(chain.id()).last();
        (chain.start().index, backup.is_some_and(Manifest::has_v2_data))
    });
    // At the same index, the chain with v2 data is the maximum. So a new backup ends this state, whatever the clocks say.
    survey.has_v2_data && starts.max().is_some_and(|(_, has_v2_data)| !has_v2_data)
}

/// Returns true if the cluster's chains look like those of several clusters, and a new manifest would connect them.
///
/// For example, a member joins while its peers run etcd, so its backups have only its own history id. It learns the older ids when a
/// peer returns to retcd. A restore sees only the store, and needs a manifest that has both.
fn needs_link(own: &[&Chain]) -> bool {
    let links_all = |link: &&Chain| {
        own.iter().all(|chain| chain.manifest.history_ids.overlaps(&link.manifest.history_ids))
    };
    let timelines = BTreeSet::from_iter(own.iter().map(|chain| chain.timeline));
    timelines.len() > 1 && !own.iter().any(links_all)
}

/// Returns true if a new full backup has to replace this chain before its interval has passed.
fn is_outdated(settings: &Settings, survey: &Survey, own: &[&Chain], live: ChainId) -> bool {
    let catalog = &survey.catalog;
    // Another log follows a newer full backup. Its archiver has stopped before this member noticed it.
    if let Some(log_end) = continuation::bases(survey, own).last()
        && continuation::full_backup(catalog, log_end.chain)
            > continuation::full_backup(catalog, live)
    {
        return true;
    }
    if catalog.ancestry(live).count() > CONTINUATIONS_MAX {
        return true;
    }
    // A restore reads each of these chains, so all must be encrypted for the current recipients.
    let recipients = BTreeSet::from_iter(&settings.recipients);
    catalog.ancestry(live).any(|manifest| BTreeSet::from_iter(manifest.recipients()) != recipients)
}
