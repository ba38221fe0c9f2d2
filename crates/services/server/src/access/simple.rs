//! Simple tokens: random texts that each member keeps in memory.
//!
//! A token is `PREFIX.INDEX`: random letters, chosen by the member that received the login, and the log index before the
//! login's entry. Every member knows the token once it has applied that entry, so a member that is behind only has to wait
//! for it. Each use extends the token's lifetime, but only on the member that received the request.
//!
//! A client that logs in for each request leaves tokens behind, so their number is limited. No login is refused. At the limit, the
//! users with the most tokens lose the half that was unused for longest. Like expiry, that is local to each member and changes nothing
//! that is replicated. A client whose token is gone logs in again.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use locks::{Mutex, RwLock};
use raft::LogIndex;
use rand::RngExt as _;

/// Letters in a prefix: 16 of 52, 91 bits.
const PREFIX_LETTERS: usize = 16;
const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

/// Default lifetime, as in etcd.
const TTL_DEFAULT: Duration = Duration::from_secs(300);

/// Minimum time between two removals of expired tokens. Without them, tokens that are never used again would accumulate.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// Limit on the number of tokens. With the default lifetime, it takes 800 logins a second to reach it.
const TOKENS_MAX: usize = 250_000;

/// The tokens that this member knows.
pub(crate) struct SimpleTokens {
    ttl: Duration,
    limit: usize,
    /// Requests share this lock, and take only that of their own token.
    state: RwLock<State>,
}

struct State {
    by_token: HashMap<String, Holder>,
    swept_at: Instant,
    /// Number of tokens that were removed at the limit.
    evicted: u64,
}

impl State {
    /// Removes the expired tokens, unless that was just done.
    fn sweep(&mut self, now: Instant) {
        if now.saturating_duration_since(self.swept_at) >= SWEEP_EVERY {
            self.swept_at = now;
            self.by_token.retain(|_, holder| *holder.ends_at.lock() >= now);
        }
    }

    /// Removes the less recently used half of the tokens of each user who has more than half as many as the user with the most. Returns
    /// that user.
    fn evict(&mut self) -> Option<Arc<str>> {
        let mut by_user: HashMap<&Arc<str>, Vec<Instant>> = HashMap::new();
        for holder in self.by_token.values() {
            by_user.entry(&holder.user).or_default().push(*holder.ends_at.lock());
        }
        let (top_user, most) = by_user.iter().max_by_key(|(_, ends)| ends.len())?;
        let (top_user, most) = (Arc::clone(top_user), most.len());
        let medians: HashMap<Arc<str>, Instant> = by_user
            .into_iter()
            .filter(|(_, ends)| ends.len() > most / 2)
            .map(|(user, mut ends)| {
                let middle = (ends.len() - 1) / 2;
                (Arc::clone(user), *ends.select_nth_unstable(middle).1)
            })
            .collect();
        let before = self.by_token.len();
        self.by_token.retain(|_, holder| {
            medians.get(&holder.user).is_none_or(|median| *holder.ends_at.lock() > *median)
        });
        self.evicted += (before - self.by_token.len()) as u64;
        Some(top_user)
    }
}

/// The numbers of simple tokens, for the metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TokenCounts {
    pub(crate) valid: usize,
    /// Removed at the limit, since the start.
    pub(crate) evicted: u64,
}

struct Holder {
    user: Arc<str>,
    ends_at: Mutex<Instant>,
}

impl fmt::Debug for SimpleTokens {
    /// Leaves the tokens out.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimpleTokens").field("ttl", &self.ttl).finish_non_exhaustive()
    }
}

impl SimpleTokens {
    pub(super) fn new(ttl: Duration) -> Self {
        let ttl = if ttl.is_zero() { TTL_DEFAULT } else { ttl };
        let state = State { by_token: HashMap::new(), swept_at: Instant::now(), evicted: 0 };
        Self { ttl, limit: TOKENS_MAX, state: RwLock::new(state) }
    }

    /// Returns the token for the login at this index. It contains the index before that: the one that etcd has applied when
    /// it names the token. All members, etcd's included, must create the same text.
    pub(super) fn text(prefix: &str, index: u64) -> String {
        format!("{prefix}.{}", index.saturating_sub(1))
    }

    /// Returns the index of the entry that creates the token; `None` if this is not a simple token.
    pub(super) fn index_of(token: &str) -> Option<LogIndex> {
        let (prefix, index) = token.split_once('.')?;
        let is_number = !index.is_empty() && index.bytes().all(|byte| byte.is_ascii_digit());
        let before: u64 = (!prefix.is_empty() && is_number).then(|| index.parse().ok())??;
        before.checked_add(1).map(LogIndex)
    }

    pub(super) fn remember(&self, user: &str, prefix: &str, index: LogIndex, now: Instant) {
        // A member that uses another kind of token proposes no prefix. The index alone could be guessed.
        if prefix.is_empty() {
            return;
        }
        let mut state = self.state.write();
        state.sweep(now);
        let top_user = if state.by_token.len() >= self.limit { state.evict() } else { None };
        let holder = Holder { user: user.into(), ends_at: Mutex::new(now + self.ttl) };
        state.by_token.insert(Self::text(prefix, index.0), holder);
        drop(state);
        if let Some(top_user) = top_user {
            tracing::warn!(
                user_name = &*top_user,
                limit = self.limit,
                "too many simple tokens; evicted the least recently used tokens of the users with the most"
            );
        }
    }

    pub(super) fn counts(&self, now: Instant) -> TokenCounts {
        let mut state = self.state.write();
        state.sweep(now);
        TokenCounts { valid: state.by_token.len(), evicted: state.evicted }
    }

    /// Returns the token's user, and restarts the token's lifetime.
    pub(super) fn user_of(&self, token: &str, now: Instant) -> Option<Arc<str>> {
        let state = self.state.read();
        let holder = state.by_token.get(token)?;
        let mut ends_at = holder.ends_at.lock();
        if *ends_at < now {
            drop(ends_at);
            drop(state);
            self.state.write().by_token.remove(token);
            return None;
        }
        *ends_at = now + self.ttl;
        Some(Arc::clone(&holder.user))
    }

    pub(super) fn void_user(&self, user: &str) {
        self.state.write().by_token.retain(|_, holder| *holder.user != *user);
    }

    pub(super) fn void_all(&self) {
        self.state.write().by_token.clear();
    }
}

/// Returns a random prefix that cannot be guessed.
pub(super) fn random_prefix() -> String {
    let mut random = rand::rng();
    (0..PREFIX_LETTERS)
        .map(|_| char::from(LETTERS[random.random_range(0..LETTERS.len())]))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(3);

    fn after(start: Instant, seconds: u64) -> Instant {
        start + Duration::from_secs(seconds)
    }

    #[test]
    fn simple_token_use_extends_its_lifetime() {
        let (tokens, start) = (SimpleTokens::new(TTL), Instant::now());
        tokens.remember("u1", "abc", LogIndex(7), start);
        for seconds in [2, 4, 6] {
            assert_eq!(tokens.user_of("abc.6", after(start, seconds)).as_deref(), Some("u1"));
        }
        assert_eq!(tokens.user_of("abc.6", after(start, 10)), None);
        assert_eq!(tokens.user_of("abc.6", after(start, 6)), None);
    }

    #[test]
    fn simple_tokens_are_voided_by_user_or_all() {
        let (tokens, now) = (SimpleTokens::new(TTL), Instant::now());
        for (user, prefix) in [("u1", "a"), ("u2", "b"), ("u1", "c")] {
            tokens.remember(user, prefix, LogIndex(1), now);
        }
        tokens.void_user("u1");
        assert_eq!(tokens.user_of("a.0", now), None);
        assert_eq!(tokens.user_of("c.0", now), None);
        assert_eq!(tokens.user_of("b.0", now).as_deref(), Some("u2"));
        tokens.void_all();
        assert_eq!(tokens.user_of("b.0", now), None);
    }

    #[test]
    fn simple_token_that_has_expired_is_removed() {
        let (tokens, start) = (SimpleTokens::new(TTL), Instant::now());
        tokens.remember("u1", "a", LogIndex(1), start);
        tokens.remember("u1", "b", LogIndex(2), after(start, 5));
        assert_eq!(tokens.state.write().by_token.len(), 1);
        assert_eq!(tokens.counts(after(start, 9)), TokenCounts { valid: 0, evicted: 0 });
    }

    #[test]
    fn simple_token_limit_spares_tokens_in_use_and_those_of_other_users() {
        let tokens = SimpleTokens { limit: 20, ..SimpleTokens::new(Duration::from_secs(9999)) };
        let start = Instant::now();
        tokens.remember("other", "idle", LogIndex(1), start);
        tokens.remember("leaky", "busy", LogIndex(1), start);
        for second in 1..=100 {
            let now = after(start, second);
            tokens.remember("leaky", "once", LogIndex(second), now);
            assert!(tokens.user_of(&SimpleTokens::text("once", second), now).is_some());
            assert!(tokens.user_of("busy.0", now).is_some());
            let TokenCounts { valid, evicted } = tokens.counts(now);
            assert!(valid <= 20 && valid as u64 + evicted == second + 2);
        }
        let now = after(start, 100);
        assert!(tokens.user_of("idle.0", now).is_some());
        assert!(tokens.user_of("once.95", now).is_some());
        assert!(tokens.user_of("once.0", now).is_none());
    }

    #[test]
    fn simple_token_limit_holds_if_each_user_has_one_token() {
        let (tokens, now) = (SimpleTokens { limit: 5, ..SimpleTokens::new(TTL) }, Instant::now());
        for index in 1..=20 {
            tokens.remember(&format!("u{index}"), "a", LogIndex(index), now);
            assert!((1..=5).contains(&tokens.counts(now).valid));
        }
    }

    #[test]
    fn simple_token_without_prefix_is_refused() {
        let (tokens, now) = (SimpleTokens::new(TTL), Instant::now());
        tokens.remember("u1", "", LogIndex(7), now);
        assert_eq!(tokens.user_of(".6", now), None);
        for text in [
            "",
            ".",
            ".7",
            "abc",
            "abc.",
            "abc.x",
            "abc.+7",
            "abc.-7",
            "a.7.8",
            "a.99999999999999999999",
        ] {
            assert_eq!(SimpleTokens::index_of(text), None, "{text}");
        }
        assert_eq!(SimpleTokens::index_of("abc.6"), Some(LogIndex(7)));
        assert_eq!(SimpleTokens::index_of("abc.18446744073709551615"), None);
    }

    #[test]
    fn simple_token_prefixes_are_letters_and_differ() {
        let (one, other) = (random_prefix(), random_prefix());
        assert!(one.len() == 16 && one.bytes().all(|byte| byte.is_ascii_alphabetic()));
        assert_ne!(one, other);
    }
}
