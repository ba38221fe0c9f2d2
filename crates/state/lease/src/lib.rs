//! The lessor: which leases exist, which keys are attached to them and, on the leader, when they expire.
//!
//! Grant, revoke, attach, detach and checkpoint are effects of committed entries, and happen on every member alike.
//! Only the *primary* (the lessor of the leader) counts time; on other members leases do not expire. When a lease
//! expires on the primary, it is revoked by a log entry, like any other.
//!
//! ```text
//!         promote(term, extend)                 expired(now)            propose revoke
//! follower -----------------> primary: expiry -------------> shell ----------------------> entry -> revoke
//!          <----------------- now + remaining   (again after retry_after, until it is revoked)
//!             demote          time + extend
//! ```
//!
//! No keep-alive reaches a member whose process is paused, so the primary does not count that time. The first pause after a grant or a
//! renewal also gives the holder as long again to reconnect, up to the time that the lease would have after a restart. Later pauses do
//! not, or they could keep the lease of a dead holder forever. [`Pace`] decides how fast the leader revokes expired leases.
//!
//! This crate is pure. `now` is a parameter: the time since a fixed moment of a monotonic clock, the same one for
//! all calls. Rows are written in the same backend transaction as the entry's other effects. Attachments are not
//! stored: they are the `lease` field in the newest row of each key, and are attached again at start.
//!
//! Invariants
//! - a key is attached to at most one lease, and only to one that exists or [is being revoked](SharedLessor);
//! - a lease is never reported as expired before its time to live has passed since it was granted or last renewed.
//!   After a promotion, the remaining time of the last checkpoint counts, plus `extend`;
//! - a lease that any call has found expired stays expired until the next promotion, because its revocation may be under way;
//! - a checkpoint that was decided before a renewal is cleared before that renewal succeeds, even if it is not applied yet;
//! - the cost of every operation except [`Lessor::leases`], promotion and the first call after a pause grows at most
//!   logarithmically with the number of leases. A member uses [`SharedLessor`], which does long operations in steps. The first call after
//!   a pause is the exception: it visits each lease under one lock, which is short beside the pause.
//!
//! Upstream: `server/lease/lessor.go` (3.5, 3.6). Differs: renewing does not touch a queue; a renewal always grants
//! the full time to live, also after checkpoints were
//! disabled; after a promotion at most 750 leases expire in any second, where upstream spreads them a little less evenly;
//! upstream counts the time of a pause.

mod attachments;
mod checkpoints;
mod expiry;
mod pace;
mod pause;
mod shared;

use std::collections::BTreeMap;
use std::fmt;
use std::mem;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use backend::schema::lease as rows;
use backend::{View, Writer};
use locks::rule::count_steps;
use proto::leasepb;

use crate::attachments::Attachments;
use crate::checkpoints::Checkpoints;
use crate::expiry::{Check, ExpiryQueue};
pub use crate::pace::{Pace, Round};
pub use crate::pause::TICK;
use crate::pause::{Pause, PauseDetector};
pub use crate::shared::SharedLessor;

/// Maximum time to live of a lease, in seconds.
pub const MAX_TTL: i64 = 9_000_000_000;

/// Maximum number of leases that are revoked together. Their entries share a WAL sync.
pub const EXPIRED_PER_ROUND: usize = 128;

/// Id of a lease. 0 is no lease; negative ids are valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(pub i64);

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A key that is attached to a lease.
pub type Key = Arc<[u8]>;

/// Settings of a member's lessor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// Minimum time to live in seconds. A lease that asks for less gets this. See [`min_ttl`].
    pub min_ttl: i64,
    /// If an expired lease still exists after this time, it is reported again.
    pub retry_after: Duration,
    /// How often the remaining time of a long lease is proposed as a checkpoint; `None` disables checkpoints.
    pub checkpoint_interval: Option<Duration>,
}

impl Default for Config {
    /// With etcd's default timings, and no checkpoints.
    fn default() -> Self {
        Self { min_ttl: 2, retry_after: Duration::from_secs(7), checkpoint_interval: None }
    }
}

/// Returns the minimum time to live for a member's timings: one and a half election timeouts, rounded up to seconds.
#[must_use]
pub fn min_ttl(election_ticks: u32, heartbeat: Duration) -> i64 {
    // Upstream divides integers: 3 ticks give 4 heartbeats.
    let ticks = u32::try_from(u64::from(election_ticks) * 3 / 2).unwrap_or(u32::MAX);
    let timeout = heartbeat.saturating_mul(ticks);
    let seconds = timeout.as_secs().saturating_add(u64::from(timeout.subsec_nanos() > 0));
    i64::try_from(seconds).unwrap_or(MAX_TTL)
}

/// Why a lease is not granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum GrantError {
    /// The id is 0. The service replaces it before the proposal; upstream answers "lease not found" to an entry with it.
    #[error("0 is not an id of a lease")]
    NoId,
    /// The time to live is above [`MAX_TTL`]. Checked before [`GrantError::Exists`].
    #[error("time to live of {ttl} s is too large")]
    TtlTooLarge {
        /// The requested time to live.
        ttl: i64,
    },
    /// A lease with this id exists.
    #[error("lease {id} exists")]
    Exists {
        /// The id.
        id: LeaseId,
    },
}

/// The lease does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("lease {id} not found")]
pub struct NotFound {
    /// The id.
    pub id: LeaseId,
}

/// Why a lease is not renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RenewError {
    /// This member is not the primary: forward the request to the leader.
    #[error("not a primary lessor")]
    NotPrimary,
    /// The lease does not exist: the response to the client has a time to live of 0.
    #[error("lease {id} not found")]
    NotFound {
        /// The id.
        id: LeaseId,
    },
    /// The lease has expired and will be revoked. Wait until it is revoked (then: not found), or until this member
    /// is no longer the leader.
    #[error("lease {id} has expired")]
    Expired {
        /// The id.
        id: LeaseId,
    },
}

/// The result of a renewal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Renewal {
    /// The lease lasts `ttl` seconds from now on.
    Renewed {
        /// The granted time to live.
        ttl: i64,
        /// The term in which this lessor is the primary. The renewal is void if that term had ended before.
        term: u64,
    },
    /// Not renewed yet. The replicated checkpoint has to be cleared first, or the next leader would count from it.
    /// Propose a checkpoint of 0 for this lease, and renew again when it is applied.
    ClearCheckpoint,
}

/// Times of one lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeToLive {
    /// Granted time to live in seconds.
    pub granted: i64,
    /// Remaining whole seconds, rounded towards zero: negative from one second after the expiry on. `None` if this
    /// member is not the primary.
    pub remaining: Option<i64>,
}

/// A lease. Kept small, since a member may have a million. The fields from `expiry` on count only on the primary: a promotion resets them.
#[derive(Debug, Clone)]
struct Lease {
    ttl: i64,
    /// Remaining seconds as of the last checkpoint; 0 without a checkpoint.
    remaining_ttl: i64,
    /// When the lease expires.
    expiry: Option<Duration>,
    /// When the expiry queue checks the lease next.
    queued_at: Option<Duration>,
    /// The checkpoint that this primary has proposed and not applied yet.
    proposed: Option<ProposedCheckpoint>,
    /// Whether the member was paused since the last grant, renewal or promotion.
    was_paused: bool,
}

/// A checkpoint on its way through the raft log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProposedCheckpoint {
    /// It stores the remaining time.
    Remaining,
    /// It clears an earlier one.
    Clear,
}

impl Lease {
    fn new(ttl: i64, remaining_ttl: i64) -> Self {
        Self {
            ttl,
            remaining_ttl,
            expiry: None,
            queued_at: None,
            proposed: None,
            was_paused: false,
        }
    }

    /// Returns the seconds that the lease has left for a new primary.
    fn remaining(&self) -> i64 {
        if self.remaining_ttl > 0 { self.remaining_ttl } else { self.ttl }
    }

    fn is_expired(&self, now: Duration) -> bool {
        self.expiry.is_some_and(|expiry| expiry <= now)
    }

    /// Extends the lease after a pause, unless it had expired before. `restart` is the time from which it would count after a restart.
    ///
    /// As with a renewal, the expiry queue finds the later expiry when the earlier one comes.
    fn resume(&mut self, pause: Pause, restart: Duration) {
        let Some(expiry) = self.expiry.filter(|expiry| *expiry > pause.after) else { return };
        let mut expiry = expiry.saturating_add(pause.length);
        if !mem::replace(&mut self.was_paused, true) {
            let restarted = restart.saturating_add(seconds(self.remaining()));
            expiry = restarted.clamp(expiry, expiry.saturating_add(pause.length));
        }
        self.expiry = Some(expiry);
    }

    fn row(&self, id: LeaseId) -> leasepb::Lease {
        leasepb::Lease { id: id.0, ttl: self.ttl, remaining_ttl: self.remaining_ttl }
    }
}

fn seconds(count: i64) -> Duration {
    Duration::from_secs(u64::try_from(count).unwrap_or(0))
}

/// The leases of a member.
#[derive(Debug)]
pub struct Lessor {
    config: Config,
    leases: BTreeMap<LeaseId, Lease>,
    attachments: Attachments,
    /// The term in which this member is the primary.
    primary_term: Option<u64>,
    /// Empty unless this member is the primary, or is being promoted.
    expiry: ExpiryQueue,
    /// The same, and empty unless checkpoints are enabled.
    checkpoints: Checkpoints,
    /// The `extend` of the last promotion.
    extend: Duration,
    pauses: PauseDetector,
    /// Length of the pauses that [`Lessor::tick`] has not returned yet.
    paused: Duration,
}

impl Lessor {
    /// Creates a lessor without leases, which is not the primary.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            config,
            leases: BTreeMap::new(),
            attachments: Attachments::default(),
            primary_term: None,
            expiry: ExpiryQueue::default(),
            checkpoints: Checkpoints::default(),
            extend: Duration::ZERO,
            pauses: PauseDetector::default(),
            paused: Duration::ZERO,
        }
    }

    /// Loads the leases from the backend. The lessor is not the primary. Next, attach the keys ([`Lessor::attach`]),
    /// from the newest row of each live key.
    pub fn open(config: Config, view: &View) -> Result<Self, backend::Error> {
        let mut lessor = Self::new(config);
        for row in rows::all(view)? {
            let row = row?;
            // The minimum time to live may have been lower when the row was written.
            let ttl = row.ttl.max(lessor.config.min_ttl);
            lessor.leases.insert(LeaseId(row.id), Lease::new(ttl, row.remaining_ttl));
        }
        Ok(lessor)
    }

    /// Whether the lease exists.
    #[must_use]
    pub fn contains(&self, id: LeaseId) -> bool {
        self.leases.contains_key(&id)
    }

    /// Returns the number of leases.
    #[must_use]
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Whether there are no leases.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Whether this member is the primary, which counts time.
    #[must_use]
    pub fn is_primary(&self) -> bool {
        self.primary_term.is_some()
    }

    /// Returns the term in which this member is the primary. Its expiries and checkpoints may be proposed only in that term.
    #[must_use]
    pub fn primary_term(&self) -> Option<u64> {
        self.primary_term
    }

    /// Records that the member runs. After the first call, call it every [`TICK`]: a much longer gap counts as a pause.
    /// Returns for how long the primary has stopped the time of its leases since the last call.
    pub fn tick(&mut self, now: Duration) -> Duration {
        self.pauses.start(now);
        self.advance(now);
        mem::take(&mut self.paused)
    }

    /// Extends the leases if the member was paused until `now`. Every method that reads or sets an expiry calls this first.
    ///
    /// Returns the time to use: the caller may have read its clock before a pause that another thread has reported since.
    fn advance(&mut self, now: Duration) -> Duration {
        if let Some(pause) = self.pauses.observe(now)
            && self.expiry.len() > 0
        {
            self.paused = self.paused.saturating_add(pause.length);
            for lease in self.leases.values_mut() {
                lease.resume(pause, now.saturating_add(self.extend));
            }
        }
        now.max(self.pauses.resumed())
    }

    /// Whether the lease exists and has expired.
    #[must_use]
    pub fn is_expired(&mut self, id: LeaseId, now: Duration) -> bool {
        let now = self.advance(now);
        self.is_primary() && self.leases.get(&id).is_some_and(|lease| lease.is_expired(now))
    }

    /// Returns all ids in order of expiry, or in order of the ids if this member is not the primary. Sorts at each call.
    #[must_use]
    pub fn leases(&self) -> Vec<LeaseId> {
        expiry::ids_in_order(self.expiries(Bound::Unbounded, usize::MAX))
    }

    /// Returns the expiries of up to `count` leases from `start` on, in order of the ids.
    fn expiries(&self, start: Bound<LeaseId>, count: usize) -> Vec<(Duration, LeaseId)> {
        self.times(start, count, |lease| self.expiry_of(lease).unwrap_or(Duration::MAX))
    }

    /// Like [`Lessor::expiries`], with the times that the leases have left for a new primary.
    fn remaining_times(&self, start: Bound<LeaseId>, count: usize) -> Vec<(Duration, LeaseId)> {
        self.times(start, count, |lease| seconds(lease.remaining()))
    }

    fn times(
        &self,
        start: Bound<LeaseId>,
        count: usize,
        time: impl Fn(&Lease) -> Duration,
    ) -> Vec<(Duration, LeaseId)> {
        let leases = self.leases.range((start, Bound::Unbounded)).take(count);
        let times: Vec<_> = leases.map(|(id, lease)| (time(lease), *id)).collect();
        count_steps(times.len());
        times
    }

    fn expiry_of(&self, lease: &Lease) -> Option<Duration> {
        if self.is_primary() { lease.expiry } else { None }
    }

    /// Returns the granted and the remaining time of a lease.
    pub fn time_to_live(&mut self, id: LeaseId, now: Duration) -> Result<TimeToLive, NotFound> {
        let now = self.advance(now);
        let lease = self.leases.get(&id).ok_or(NotFound { id })?;
        let whole = |duration: Duration| i64::try_from(duration.as_secs()).unwrap_or(i64::MAX);
        let remaining = self.expiry_of(lease).map(|expiry| match expiry.checked_sub(now) {
            Some(left) => whole(left),
            None => -whole(now.saturating_sub(expiry)),
        });
        Ok(TimeToLive { granted: lease.ttl, remaining })
    }

    /// Returns the keys that are attached to a lease, sorted; none if the lease does not exist.
    pub fn keys(&self, id: LeaseId) -> impl Iterator<Item = &Key> {
        self.attachments.keys(id)
    }

    /// Returns the first key of a lease at or after `from`.
    #[must_use]
    pub fn first_key_from(&self, id: LeaseId, from: &[u8]) -> Option<Key> {
        self.attachments.first_key_from(id, from).cloned()
    }

    /// Returns the lease that a key is attached to.
    #[must_use]
    pub fn lease_of(&self, key: &[u8]) -> Option<LeaseId> {
        self.attachments.lease_of(key)
    }

    /// Adds and stores a lease. Returns the granted time to live in seconds.
    pub fn grant(
        &mut self,
        id: LeaseId,
        ttl: i64,
        now: Duration,
        writer: &mut Writer,
    ) -> Result<i64, GrantError> {
        if id.0 == 0 {
            return Err(GrantError::NoId);
        }
        if ttl > MAX_TTL {
            return Err(GrantError::TtlTooLarge { ttl });
        }
        if self.contains(id) {
            return Err(GrantError::Exists { id });
        }
        let now = self.advance(now);
        let ttl = ttl.max(self.config.min_ttl);
        let mut lease = Lease::new(ttl, 0);
        rows::put(writer, &lease.row(id));
        if self.primary_term.is_some() {
            self.expiry.set(id, &mut lease, now.saturating_add(seconds(ttl)));
            self.checkpoints.schedule(self.config.checkpoint_interval, id, ttl, now);
        }
        self.leases.insert(id, lease);
        Ok(ttl)
    }

    /// Removes a lease and its row. Returns the keys that were attached to it, sorted. The caller deletes them in
    /// this order, in one revision, within the same entry.
    pub fn revoke(&mut self, id: LeaseId, writer: &mut Writer) -> Result<Vec<Key>, NotFound> {
        self.remove(id, writer)?;
        Ok(self.attachments.take(id, usize::MAX))
    }

    /// Removes a lease and its row, but not its attachments.
    fn remove(&mut self, id: LeaseId, writer: &mut Writer) -> Result<(), NotFound> {
        let lease = self.leases.remove(&id).ok_or(NotFound { id })?;
        rows::delete(writer, id.0);
        self.checkpoints.remove(id);
        self.expiry.remove(id, &lease);
        Ok(())
    }

    /// Attaches a key to a lease, and detaches it from its previous one.
    pub fn attach(&mut self, id: LeaseId, key: &[u8]) -> Result<(), NotFound> {
        if !self.contains(id) {
            return Err(NotFound { id });
        }
        self.attachments.attach(id, key);
        Ok(())
    }

    /// Detaches a key from its lease, and returns the lease.
    pub fn detach(&mut self, key: &[u8]) -> Option<LeaseId> {
        self.attachments.detach(key)
    }

    /// Renews a lease for its full time to live. Takes constant time, apart from the lookup.
    pub fn renew(&mut self, id: LeaseId, now: Duration) -> Result<Renewal, RenewError> {
        let now = self.advance(now);
        let term = self.primary_term.ok_or(RenewError::NotPrimary)?;
        let lease = self.leases.get_mut(&id).ok_or(RenewError::NotFound { id })?;
        if lease.is_expired(now) {
            return Err(RenewError::Expired { id });
        }
        // Also with checkpoints disabled: this one may have been made while they were enabled.
        if lease.remaining_ttl > 0 || lease.proposed.is_some() {
            lease.proposed = Some(ProposedCheckpoint::Clear);
            return Ok(Renewal::ClearCheckpoint);
        }
        let ttl = lease.ttl;
        lease.was_paused = false;
        self.expiry.set(id, lease, now.saturating_add(seconds(ttl)));
        Ok(Renewal::Renewed { ttl, term })
    }

    /// Returns up to `limit` expired leases, in order of expiry, which the caller revokes through the log. Each is
    /// reported again after [`Config::retry_after`] as long as it exists. Returns none if this member is not the primary.
    pub fn expired(&mut self, now: Duration, limit: usize) -> Vec<LeaseId> {
        self.expired_among(usize::MAX, now, limit)
    }

    /// Like [`Lessor::expired`], but checks at most `count` leases.
    fn expired_among(&mut self, count: usize, now: Duration, limit: usize) -> Vec<LeaseId> {
        let now = self.advance(now);
        let mut expired = Vec::new();
        for _ in 0..count {
            if expired.len() == limit {
                break;
            }
            match self.expiry.check_first(&mut self.leases, now, self.config.retry_after) {
                Check::NoneDue => break,
                Check::Renewed => {}
                Check::Expired(id) => expired.push(id),
            }
        }
        expired
    }

    /// Returns the earliest time at which [`Lessor::expired`] may return a lease: there is no need to call it before.
    #[must_use]
    pub fn next_look(&self) -> Option<Duration> {
        self.expiry.next_look()
    }

    /// Makes this member the primary of a term. Every lease now has its remaining time (the full time to live, or that of the
    /// last checkpoint) plus `extend` (the election timeout). If there are many leases, their expiries are spread.
    pub fn promote(&mut self, term: u64, extend: Duration, now: Duration) {
        self.demote();
        let remaining = expiry::spread(self.remaining_times(Bound::Unbounded, usize::MAX));
        self.start_counting(&remaining, extend, now);
        self.become_primary(term, extend, now);
    }

    /// A step of a promotion: lets these leases expire after their times, plus `extend`.
    fn start_counting(&mut self, times: &[(Duration, LeaseId)], extend: Duration, now: Duration) {
        count_steps(times.len());
        let now = self.advance(now);
        self.extend = extend;
        for &(time, id) in times {
            let lease = self.leases.get_mut(&id).expect("no lease is revoked during a promotion");
            *lease = Lease::new(lease.ttl, lease.remaining_ttl);
            self.expiry.set(id, lease, now.saturating_add(extend).saturating_add(time));
            self.checkpoints.schedule(self.config.checkpoint_interval, id, lease.remaining(), now);
        }
    }

    /// The last step of a promotion.
    fn become_primary(&mut self, term: u64, extend: Duration, now: Duration) {
        assert_eq!(self.expiry.len(), self.leases.len(), "each lease has an expiry");
        self.advance(now);
        self.extend = extend;
        self.primary_term = Some(term);
    }

    /// Makes this member stop being the primary: its leases do not expire any more.
    pub fn demote(&mut self) {
        self.stop_counting();
    }

    /// Demotes this member, and returns its schedules.
    fn stop_counting(&mut self) -> (ExpiryQueue, Checkpoints) {
        self.primary_term = None;
        (mem::take(&mut self.expiry), mem::take(&mut self.checkpoints))
    }

    /// Checks up to `limit` leases that are due for a checkpoint, and returns those that need one, with their remaining
    /// seconds. After a checkpoint is applied, the next one of that lease is due an interval later.
    pub fn due_checkpoints(&mut self, now: Duration, limit: usize) -> Vec<(LeaseId, i64)> {
        let now = self.advance(now);
        let mut due = Vec::new();
        for _ in 0..limit {
            let Some(id) = self.checkpoints.pop_due(now) else { break };
            let Some(lease) = self.leases.get_mut(&id) else { continue };
            let Some(left) = lease.expiry.and_then(|expiry| expiry.checked_sub(now)) else {
                continue;
            };
            let remaining = left.as_secs().saturating_add(u64::from(left.subsec_nanos() > 0));
            let remaining = i64::try_from(remaining).unwrap_or(i64::MAX);
            // The lease is being renewed, was just renewed, or was extended by a promotion: no checkpoint is needed yet.
            if lease.proposed.is_some() || left.is_zero() || remaining >= lease.ttl {
                continue;
            }
            lease.proposed = Some(ProposedCheckpoint::Remaining);
            due.push((id, remaining));
        }
        due
    }

    /// Applies a checkpoint: stores the remaining time of a lease, from which the next primary counts. 0 clears an
    /// earlier checkpoint. The expiry on this member does not change.
    ///
    /// `persist` says whether to write it to the row (3.6 and later, or with the experimental flag of 3.5). Clearing
    /// always writes the row: it may contain a checkpoint from a time when the flag was set, from which a restarted
    /// member would count.
    pub fn checkpoint(
        &mut self,
        id: LeaseId,
        remaining_ttl: i64,
        persist: bool,
        now: Duration,
        writer: &mut Writer,
    ) -> Result<(), NotFound> {
        let lease = self.leases.get_mut(&id).ok_or(NotFound { id })?;
        lease.remaining_ttl = remaining_ttl;
        lease.proposed.take_if(|kind| (*kind == ProposedCheckpoint::Clear) == (remaining_ttl == 0));
        if persist || remaining_ttl == 0 {
            rows::put(writer, &lease.row(id));
        }
        if self.primary_term.is_some() {
            self.checkpoints.schedule(self.config.checkpoint_interval, id, lease.remaining(), now);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
