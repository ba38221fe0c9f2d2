//! The token buckets of `--rate-limits`. Each member has its own, and checks them before it executes or proposes a request.
//!
//! A request must fit all limits that apply to it, and a refused request takes no token. A bucket is stored as the time at which it is full again.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use locks::{Mutex, MutexGuard};

use crate::config::{AddressRateLimit, AnyRateLimit, Config, RateLimit, RateLimitScope};
use crate::observe::traffic::Client;

/// A bucket holds the tokens of this time.
const BURST: Duration = Duration::from_secs(1);
/// Most buckets of `user:*`, and of `address:*`. Further clients that are active within the same second share one.
const BUCKETS_MAX: usize = 10_000;

/// Pause before a watcher asks for its tokens again.
const TOKEN_PAUSE: Duration = Duration::from_millis(50);

/// The limit that has refused a request.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {}={} requests a second on this member (--rate-limits)", rpc::errors::RATE_LIMIT_EXCEEDED, .0.scope(), .0.per_second())]
pub(crate) struct Exceeded(AnyRateLimit);

/// The kind of caller that asks for tokens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Claim {
    /// A request, which fails without them.
    Request,
    /// A new watcher, which waits for them. It may take the next token in advance, so that a flood of requests cannot starve it.
    Watcher,
    /// A watcher whose refusal is counted already.
    WaitingWatcher,
}

/// The limits of a member.
#[derive(Debug, Default)]
pub(crate) struct RateLimits {
    /// Whether there are any. Relaxed: the lock guards them.
    is_on: AtomicBool,
    rules: Mutex<Vec<Rule>>,
}

type Bucket = Option<Instant>;

#[derive(Debug)]
struct Rule {
    limit: AnyRateLimit,
    /// The time of one token.
    interval: Duration,
    bucket: Bucket,
    /// For `user:*`.
    users: BTreeMap<String, Bucket>,
    /// For `address:*`.
    addresses: BTreeMap<IpAddr, Bucket>,
    refused: u64,
    /// Whether it applies to the request that is being checked.
    applies: bool,
}

impl Rule {
    fn bucket(&mut self, client: Client<'_>, now: Instant) -> &mut Bucket {
        match (&self.limit, client.user, client.address) {
            (AnyRateLimit::Named(limit), Some(user), _)
                if limit.scope == RateLimitScope::EachUser =>
            {
                own_bucket(&mut self.users, &mut self.bucket, user, now)
            }
            (AnyRateLimit::Address(limit), _, Some(address)) if limit.network.is_none() => {
                own_bucket(&mut self.addresses, &mut self.bucket, &address, now)
            }
            _ => &mut self.bucket,
        }
    }

    fn names_user(&self, client: Client<'_>) -> bool {
        matches!(&self.limit, AnyRateLimit::Named(RateLimit { scope: RateLimitScope::User(name), .. }) if Some(name.as_str()) == client.user)
    }

    fn names_address(&self, client: Client<'_>) -> bool {
        matches!((&self.limit, client.address), (AnyRateLimit::Address(AddressRateLimit { network: Some(network), .. }), Some(address)) if network.contains(&address))
    }
}

/// Returns the bucket of one user or address, or the shared one if the table is full.
fn own_bucket<'a, K>(
    table: &'a mut BTreeMap<K::Owned, Bucket>,
    shared: &'a mut Bucket,
    key: &K,
    now: Instant,
) -> &'a mut Bucket
where
    K: Ord + ToOwned<Owned: Ord + Borrow<K>> + ?Sized,
{
    if !table.contains_key(key) {
        // While the shared bucket is in use, the search has just failed.
        if table.len() >= BUCKETS_MAX && shared.is_none_or(|full| full <= now) {
            table.retain(|_, bucket| bucket.is_some_and(|full| full > now));
        }
        if table.len() < BUCKETS_MAX {
            table.insert(key.to_owned(), None);
        }
    }
    table.get_mut(key).unwrap_or(shared)
}

impl RateLimits {
    /// Replaces the limits. Those that stay the same keep their buckets and counts.
    pub(crate) fn configure(&self, config: &Config) {
        let mut rules = self.lock();
        let mut old = std::mem::take(&mut *rules);
        let named = config.rate_limits.iter().cloned().map(AnyRateLimit::Named);
        let addresses = config.address_rate_limits.iter().cloned().map(AnyRateLimit::Address);
        for limit in named.chain(addresses) {
            let kept =
                old.iter().position(|rule| rule.limit == limit).map(|at| old.swap_remove(at));
            rules.push(kept.unwrap_or_else(|| Rule {
                interval: BURST / limit.per_second().get(),
                limit,
                bucket: None,
                users: BTreeMap::new(),
                addresses: BTreeMap::new(),
                refused: 0,
                applies: false,
            }));
        }
        self.is_on.store(!rules.is_empty(), Ordering::Relaxed);
    }

    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Takes a token from each limit that applies. `has_prefix` says whether the request reads or writes a key with a prefix.
    pub(crate) fn take(
        &self,
        client: Client<'_>,
        has_prefix: &dyn Fn(&[u8]) -> bool,
        now: Instant,
    ) -> Result<(), Exceeded> {
        self.take_as(Claim::Request, client, has_prefix, now)
    }

    /// Like [`RateLimits::take`] for a new watcher, which waits for its tokens.
    ///
    /// A refusal would be final: etcd's client does not create such a watcher again, and etcd's proxy does not even tell its own clients.
    pub(crate) async fn wait(&self, client: Client<'_>, has_prefix: impl Fn(&[u8]) -> bool) {
        let mut claim = Claim::Watcher;
        while self.is_on() && self.take_as(claim, client, &has_prefix, Instant::now()).is_err() {
            claim = Claim::WaitingWatcher;
            tokio::time::sleep(TOKEN_PAUSE).await;
        }
    }

    fn take_as(
        &self,
        claim: Claim,
        client: Client<'_>,
        has_prefix: &dyn Fn(&[u8]) -> bool,
        now: Instant,
    ) -> Result<(), Exceeded> {
        // A listener for both families reports IPv4 clients as `::ffff:a.b.c.d`.
        let client = Client { address: client.address.map(|ip| ip.to_canonical()), ..client };
        let mut rules = self.lock();
        let is_user_named = rules.iter().any(|rule| rule.names_user(client));
        let is_address_named = rules.iter().any(|rule| rule.names_address(client));
        for rule in rules.iter_mut() {
            rule.applies = match &rule.limit {
                AnyRateLimit::Named(limit) => match &limit.scope {
                    RateLimitScope::User(_) => rule.names_user(client),
                    RateLimitScope::EachUser => client.user.is_some() && !is_user_named,
                    RateLimitScope::Prefix(prefix) => has_prefix(prefix.as_bytes()),
                },
                AnyRateLimit::Address(limit) => match limit.network {
                    Some(_) => rule.names_address(client),
                    None => client.address.is_some() && !is_address_named,
                },
            };
            let needed = if claim == Claim::Request { rule.interval } else { Duration::ZERO };
            if rule.applies
                && rule.bucket(client, now).is_some_and(|full| full + needed > now + BURST)
            {
                rule.refused += u64::from(claim != Claim::WaitingWatcher);
                return Err(Exceeded(rule.limit.clone()));
            }
        }
        for rule in rules.iter_mut().filter(|rule| rule.applies) {
            let interval = rule.interval;
            let bucket = rule.bucket(client, now);
            *bucket = Some(bucket.map_or(now, |full| full.max(now)) + interval);
        }
        Ok(())
    }

    /// Returns the scope of each limit, and the number of requests that it has refused.
    pub(crate) fn refusals(&self) -> Vec<(String, u64)> {
        self.lock().iter().map(|rule| (rule.limit.scope(), rule.refused)).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Rule>> {
        self.rules.lock()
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
        let rules: Vec<_> = rules.iter().map(|rule| (*rule).to_owned()).collect();
        let (rate_limits, address_rate_limits) = crate::config::parse_rate_limits(&rules).unwrap();
        limits.configure(&Config { rate_limits, address_rate_limits, ..Config::new("d") });
        limits
    }

    fn admitted(limits: &RateLimits, user: Option<&str>, key: &str, now: Instant) -> usize {
        (0..100)
            .filter(|_| {
                let client = Client { user, address: None };
                limits.take(client, &|prefix| key.as_bytes().starts_with(prefix), now).is_ok()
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
    fn flood_of_requests_does_not_starve_a_watcher() {
        let (limits, now) = (limits(&["prefix:=10"]), Instant::now());
        let client = Client { user: None, address: None };
        assert_eq!(admitted(&limits, None, "k", now), 10);
        let claims = [Claim::Watcher, Claim::Watcher, Claim::WaitingWatcher];
        let taken = claims.map(|claim| limits.take_as(claim, client, &|_| true, now).is_ok());
        assert_eq!(taken, [true, false, false]);
        assert_eq!(limits.refusals()[0].1, 91);
        assert_eq!(admitted(&limits, None, "k", now + BURST), 9);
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
    fn network_shares_a_limit_and_other_addresses_have_their_own() {
        let (limits, now) = (limits(&["address:10.0.0.0/8=5", "address:*=2"]), Instant::now());
        let admitted = |address: &str| {
            let client = Client { user: None, address: address.parse().ok() };
            (0..9).filter(|_| limits.take(client, &|_| false, now).is_ok()).count()
        };
        let addresses = ["::ffff:10.0.0.1", "10.0.0.2", "11.0.0.1", "fd00::1", "socket"];
        assert_eq!(addresses.map(admitted), [5, 0, 2, 2, 9]);
    }

    #[test]
    fn buckets_of_users_are_bounded() {
        let (limits, now) = (limits(&["user:*=1"]), Instant::now());
        let count = (0..2 * BUCKETS_MAX)
            .filter(|user| admitted(&limits, Some(&user.to_string()), "k", now) > 0)
            .count();
        assert_eq!(count, BUCKETS_MAX + 1);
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
