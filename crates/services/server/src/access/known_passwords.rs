//! Remembers each user's last correct password, so that a repeated login needs no bcrypt check.
//!
//! etcd's client logs in again for each stream, so a restart or an outage brings a login from every client at once. At 50 ms for each, their
//! lease renewals would wait until the leases have expired.
//!
//! Only a digest of the password and the user's stored hash is kept, under a key that never leaves this process. A new password has a new
//! hash, so the old digest no longer matches. A wrong password is never remembered, and costs a full check each time.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Weak};

use aws_lc_rs::hmac;
use locks::Mutex;
use tokio::sync::OnceCell;

/// Maximum number of users that are remembered. Deleted users of the v2 API count too.
const USERS_MAX: usize = 100_000;

/// Stands for a password together with the hash that it is compared with.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Digest([u8; 32]);

/// The result of a bcrypt check, for all logins that wait for it.
pub(super) type Check = OnceCell<bool>;

/// See the module's documentation.
pub(super) struct KnownPasswords {
    key: hmac::Key,
    /// Locked for one operation on the map.
    users: Mutex<HashMap<String, User>>,
}

#[derive(Default)]
struct User {
    correct: Option<Digest>,
    /// The latest check, while a login waits for it.
    running: Option<(Digest, Weak<Check>)>,
}

impl KnownPasswords {
    pub(super) fn new() -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>());
        Self { key, users: Mutex::default() }
    }

    pub(super) fn digest(&self, hash: &[u8], password: &str) -> Digest {
        let mut context = hmac::Context::with_key(&self.key);
        context.update(&hash.len().to_be_bytes());
        context.update(hash);
        context.update(password.as_bytes());
        Digest(context.sign().as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    pub(super) fn is_correct(&self, user: &str, digest: Digest) -> bool {
        self.users.lock().get(user).is_some_and(|user| user.correct == Some(digest))
    }

    /// Returns the check of this password that other logins wait for, or else a new one.
    pub(super) fn share_check(&self, user: &str, digest: Digest) -> Arc<Check> {
        self.update(user, |user| {
            if let Some((running, check)) = &user.running
                && *running == digest
                && let Some(check) = check.upgrade()
                && !check.initialized()
            {
                return check;
            }
            let check = Arc::default();
            user.running = Some((digest, Arc::downgrade(&check)));
            check
        })
    }

    /// Records that bcrypt has accepted the password.
    pub(super) fn remember(&self, user: &str, digest: Digest) {
        self.update(user, |user| user.correct = Some(digest));
    }

    pub(super) fn forget(&self, user: &str) {
        self.users.lock().remove(user);
    }

    fn update<T>(&self, user: &str, change: impl FnOnce(&mut User) -> T) -> T {
        let mut users = self.users.lock();
        let forgotten = (users.len() >= USERS_MAX).then(|| std::mem::take(&mut *users));
        let result = change(users.entry(user.to_owned()).or_default());
        // Freeing the map takes a while, so do it after releasing the lock.
        drop(users);
        drop(forgotten);
        result
    }
}

impl fmt::Debug for KnownPasswords {
    /// Leaves the digests out.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KnownPasswords")
    }
}
