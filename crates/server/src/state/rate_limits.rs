//! The token buckets of `--rate-limits`. Each member has its own, and checks them before it executes or proposes a request.
//!
//! A request must fit all limits that apply to it, and a refused request takes no token. A bucket is stored as the time at which it is full again.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::config::{RateLimit, RateLimitScope};

/// A bucket holds the tokens of this time.
const BURST: Duration = Duration::from_secs(1);
/// Most buckets of `user:*`. Further users that are active within the same second share one.
const USERS_MAX: usize = 10_000;

/// The limit that has refused a request.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("etcdserver: rate limit exceeded: {}={} requests a second on this member (--rate-limits)", .0.scope, .0.per_second)]
pub(crate) struct Exceeded(RateLimit);

/// The limits of a member.
#[derive(Debug, Default)]
pub(crate) struct RateLimits {
    /// Whether there are any. Relaxed: the lock guards them.
    is_on: AtomicBool,
    rules: Mutex<Vec<Rule>>,
}

#[derive(Debug)]
struct Rule {
    limit: RateLimit,
    /// The time of one token.
    interval: Duration,
    bucket: Option<Instant>,
    /// For `user:*`.
    users: BTreeMap<String, Option<Instant>>,
    refused: u64,
    /// Whether it applies to the request that is being checked.
    applies: bool,
}

impl Rule {
    fn bucket(&mut self, user: Option<&str>, now: Instant) -> &mut Option<Instant> {
        let Some(user) = user.filter(|_| self.limit.scope == RateLimitScope::EachUser) else {
            return &mut self.bucket;
        };
        if !self.users.contains_key(user) {
            // While the shared bucket is in use, the search has just failed.
            if self.users.len() >= USERS_MAX && self.bucket.is_none_or(|full| full <= now) {
                self.users.retain(|_, bucket| bucket.is_some_and(|full| full > now));
            }
            if self.users.len() < USERS_MAX {
                self.users.insert(user.to_owned(), None);
            }
        }
        self.users.get_mut(user).unwrap_or(&mut self.bucket)
    }
}

impl RateLimits {
    /// Replaces the limits. Those that stay the same keep their buckets and counts.
    pub(crate) fn configure(&self, limits: &[RateLimit]) {
        let mut rules = self.lock();
        let mut old = std::mem::take(&mut *rules);
        for limit in limits {
            let kept =
                old.iter().position(|rule| rule.limit == *limit).map(|at| old.swap_remove(at));
            rules.push(kept.unwrap_or_else(|| Rule {
                limit: limit.clone(),
                interval: BURST / limit.per_second.get(),
                bucket: None,
                users: BTreeMap::new(),
                refused: 0,
                applies: false,
            }));
        }
        self.is_on.store(!limits.is_empty(), Ordering::Relaxed);
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Takes a token from each limit that applies. `has_prefix` says whether the request reads or writes a key with a prefix.
    pub(crate) fn take(
        &self,
        user: Option<&str>,
        has_prefix: &dyn Fn(&[u8]) -> bool,
        now: Instant,
    ) -> Result<(), Exceeded> {
        let mut rules = self.lock();
        let is_own = |scope: &RateLimitScope| matches!(scope, RateLimitScope::User(name) if Some(name.as_str()) == user);
        let has_own = rules.iter().any(|rule| is_own(&rule.limit.scope));
        for rule in rules.iter_mut() {
            rule.applies = match &rule.limit.scope {
                scope @ RateLimitScope::User(_) => is_own(scope),
                RateLimitScope::EachUser => user.is_some() && !has_own,
                RateLimitScope::Prefix(prefix) => has_prefix(prefix.as_bytes()),
            };
            let interval = rule.interval;
            if rule.applies
                && rule.bucket(user, now).is_some_and(|full| full + interval > now + BURST)
            {
                rule.refused += 1;
                return Err(Exceeded(rule.limit.clone()));
            }
        }
        for rule in rules.iter_mut().filter(|rule| rule.applies) {
            let interval = rule.interval;
            let bucket = rule.bucket(user, now);
            *bucket = Some(bucket.map_or(now, |full| full.max(now)) + interval);
        }
        Ok(())
    }

    /// Returns the scope of each limit, and the number of requests that it has refused.
    pub(crate) fn refusals(&self) -> Vec<(String, u64)> {
        self.lock().iter().map(|rule| (rule.limit.scope.to_string(), rule.refused)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Rule>> {
        self.rules.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a range of etcd's API contains a key with this prefix.
pub(crate) fn range_has_prefix(key: &[u8], end: &[u8], prefix: &[u8]) -> bool {
    // `memcmp` is slow with the dangling pointer of an empty prefix.
    prefix.is_empty() || key.starts_with(prefix) || (key < prefix && (end == b"\0" || end > prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(rules: &[&str]) -> RateLimits {
        let limits = RateLimits::default();
        limits.configure(
            &RateLimit::parse_all(&rules.iter().map(|rule| (*rule).to_owned()).collect::<Vec<_>>())
                .unwrap(),
        );
        limits
    }

    fn admitted(limits: &RateLimits, user: Option<&str>, key: &str, now: Instant) -> usize {
        (0..100)
            .filter(|_| {
                limits.take(user, &|prefix| key.as_bytes().starts_with(prefix), now).is_ok()
            })
            .count()
    }

    #[test]
    fn limit_admits_a_burst_and_then_its_rate() {
        let (limits, now) = (limits(&["user:a=10"]), Instant::now());
        let at = |ms| admitted(&limits, Some("a"), "k", now + Duration::from_millis(ms));
        assert_eq!([at(0), at(50), at(500), at(60_000)], [10, 0, 5, 10]);
        assert_eq!(limits.refusals(), [("user:a".to_owned(), 375)]);
    }

    #[test]
    fn own_limit_replaces_the_wildcard_and_a_refusal_takes_no_token() {
        let (limits, now) = (limits(&["prefix:/p/=8", "user:*=5", "user:a=20"]), Instant::now());
        assert_eq!(
            [Some("a"), Some("b"), None].map(|user| admitted(&limits, user, "k", now)),
            [20, 5, 100]
        );
        assert_eq!(
            [Some("b"), Some("c"), Some("d")].map(|user| admitted(&limits, user, "/p/k", now)),
            [0, 5, 3]
        );
    }

    #[test]
    fn buckets_of_users_are_bounded() {
        let (limits, now) = (limits(&["user:*=1"]), Instant::now());
        let count = (0..2 * USERS_MAX)
            .filter(|user| limits.take(Some(&user.to_string()), &|_| false, now).is_ok())
            .count();
        assert_eq!(count, USERS_MAX + 1);
        assert_eq!(admitted(&limits, Some("new"), "k", now + BURST), 1);
        assert_eq!(limits.lock()[0].users.len(), 1);
    }

    #[test]
    fn range_counts_if_it_overlaps_the_prefix() {
        for (key, end, expected) in [
            ("/p/a", "", true),
            ("/", "", false),
            ("/", "0", true),
            ("\0", "\0", true),
            ("/a", "/p/", false),
            ("/q", "\0", false),
        ] {
            assert_eq!(
                range_has_prefix(key.as_bytes(), end.as_bytes(), b"/p/"),
                expected,
                "{key} {end}"
            );
        }
    }
}
