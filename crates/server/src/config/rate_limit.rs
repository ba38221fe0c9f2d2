//! The rules of `--rate-limits`.

use std::fmt;
use std::num::NonZeroU32;

/// A limit on the requests that one member accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RateLimit {
    /// The requests that it counts.
    pub scope: RateLimitScope,
    /// Requests a second. As many may arrive at once.
    pub per_second: NonZeroU32,
}

/// The requests that a [`RateLimit`] counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RateLimitScope {
    /// Those of one user.
    User(String),
    /// Those of each user that has no limit of its own, separately.
    EachUser,
    /// Those of all clients that read or write a key with this prefix, together.
    Prefix(String),
}

impl RateLimit {
    /// Parses rules such as `user:alice=100`, `user:*=500` and `prefix:/events/=50`.
    ///
    /// # Errors
    /// A rule is malformed, or two have the same scope.
    pub fn parse_all(rules: &[String]) -> Result<Vec<Self>, String> {
        let mut limits: Vec<Self> = Vec::new();
        for rule in rules {
            let limit = Self::parse(rule).ok_or_else(|| {
                format!("invalid rule {rule:?} in --rate-limits: use user:NAME=N, user:*=N or prefix:PREFIX=N, with N requests a second, at least 1")
            })?;
            if limits.iter().any(|known| known.scope == limit.scope) {
                return Err(format!("--rate-limits has two rules for {}", limit.scope));
            }
            limits.push(limit);
        }
        Ok(limits)
    }

    fn parse(rule: &str) -> Option<Self> {
        let (scope, rate) = rule.rsplit_once('=')?;
        let scope = match scope.split_once(':')? {
            ("user", "*") => RateLimitScope::EachUser,
            ("user", name) if !name.is_empty() => RateLimitScope::User(name.to_owned()),
            ("prefix", prefix) => RateLimitScope::Prefix(prefix.to_owned()),
            _ => return None,
        };
        Some(Self { scope, per_second: rate.parse().ok()? })
    }
}

impl fmt::Display for RateLimitScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "user:{name}"),
            Self::EachUser => f.write_str("user:*"),
            Self::Prefix(prefix) => write!(f, "prefix:{prefix}"),
        }
    }
}
