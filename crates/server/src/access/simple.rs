//! Simple tokens: random texts that each member keeps in memory.
//!
//! A token is `PREFIX.INDEX`: random letters, chosen by the member that received the login, and the log index before the
//! login's entry. Every member knows the token once it has applied that entry, so a member that is behind only has to wait
//! for it. Each use extends the token's lifetime, but only on the member that received the request.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use raft::LogIndex;
use rand::RngExt as _;

/// Letters in a prefix: 16 of 52, 91 bits.
const PREFIX_LETTERS: usize = 16;
const LETTERS: &[u8; 52] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

/// Default lifetime, as in etcd.
const TTL_DEFAULT: Duration = Duration::from_secs(300);

/// Minimum time between two removals of expired tokens. Without them, tokens that are never used again would accumulate.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// The tokens that this member knows.
pub(crate) struct SimpleTokens {
    ttl: Duration,
    /// The lock is held for one operation.
    state: Mutex<State>,
}

struct State {
    by_token: HashMap<String, Holder>,
    swept_at: Instant,
}

struct Holder {
    user: Arc<str>,
    ends_at: Instant,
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
        let state = State { by_token: HashMap::new(), swept_at: Instant::now() };
        Self { ttl, state: Mutex::new(state) }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // Poison is ignored, because each critical section leaves the map consistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
        let mut state = self.lock();
        if now.saturating_duration_since(state.swept_at) >= SWEEP_EVERY {
            state.swept_at = now;
            state.by_token.retain(|_, holder| holder.ends_at >= now);
        }
        let holder = Holder { user: user.into(), ends_at: now + self.ttl };
        state.by_token.insert(Self::text(prefix, index.0), holder);
    }

    /// Returns the token's user, and restarts the token's lifetime.
    pub(super) fn user_of(&self, token: &str, now: Instant) -> Option<Arc<str>> {
        let mut state = self.lock();
        let holder = state.by_token.get_mut(token)?;
        if holder.ends_at < now {
            state.by_token.remove(token);
            return None;
        }
        holder.ends_at = now + self.ttl;
        Some(Arc::clone(&holder.user))
    }

    pub(super) fn void_user(&self, user: &str) {
        self.lock().by_token.retain(|_, holder| *holder.user != *user);
    }

    pub(super) fn void_all(&self) {
        self.lock().by_token.clear();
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
        assert_eq!(tokens.lock().by_token.len(), 1);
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
