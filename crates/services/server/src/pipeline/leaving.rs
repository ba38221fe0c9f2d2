//! Whether the `preStop` hook of this member's pod is running, so that the other members must not count on it.
//!
//! Each request of the hook renews the mark, and it expires without them. Otherwise a stray request, or a hook that Kubernetes has
//! abandoned, would make other members wait for a stop that never comes.

use std::time::{Duration, Instant};

use locks::Mutex;

/// The hook's requests are at most 5 s apart.
const VALIDITY: Duration = Duration::from_secs(15);

/// The time of the hook's last request.
#[derive(Debug, Default)]
pub(crate) struct Leaving(Mutex<Option<Instant>>);

impl Leaving {
    pub(crate) fn renew(&self, now: Instant) {
        *self.0.lock() = Some(now);
    }

    pub(crate) fn is_active(&self, now: Instant) -> bool {
        let last = *self.0.lock();
        last.is_some_and(|last| now < last + VALIDITY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_is_leaving_only_while_the_hook_asks() {
        let (leaving, start) = (Leaving::default(), Instant::now());
        assert!(!leaving.is_active(start));
        leaving.renew(start);
        assert!(leaving.is_active(start + VALIDITY / 2));
        assert!(!leaving.is_active(start + VALIDITY));
        leaving.renew(start + VALIDITY);
        assert!(leaving.is_active(start + VALIDITY));
    }
}
