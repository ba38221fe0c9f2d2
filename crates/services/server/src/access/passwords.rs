//! Hashes passwords, and compares them with their hashes. Both are slow on purpose.

use std::sync::Arc;

use auth::Login;
use base64::Engine as _;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use base64::prelude::BASE64_STANDARD;

use super::hash_queue::{HashQueue, Permit};
use super::known_passwords::{Digest, KnownPasswords};

/// bcrypt uses no more than this of a password. etcd refuses longer ones.
const PASSWORD_BYTES_MAX: usize = 72;

/// Valid values of `--bcrypt-cost`. A hash takes 2^cost rounds.
const COSTS: std::ops::RangeInclusive<u32> = 4..=31;

/// etcd's default cost, which also replaces an invalid one.
const COST_DEFAULT: u32 = 10;

/// Why a password could not be hashed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PasswordError {
    /// Longer than the part that bcrypt uses.
    #[error("bcrypt: password length exceeds {PASSWORD_BYTES_MAX} bytes")]
    TooLong,
    /// No random numbers are available, or the member is stopping.
    #[error("the password cannot be hashed")]
    Failed,
}

/// Hashes and compares passwords on threads that may block. It uses at most one for each CPU core, so that logins do not
/// occupy all of them.
#[derive(Debug)]
pub(crate) struct Passwords {
    cost: u32,
    queue: Arc<HashQueue>,
    known: Arc<KnownPasswords>,
    /// Number of bcrypt checks so far.
    #[cfg(test)]
    checks: std::sync::atomic::AtomicUsize,
}

impl Passwords {
    pub(crate) fn new(cost: u32) -> Self {
        let is_possible = COSTS.contains(&cost);
        if !is_possible {
            tracing::warn!(
                min_cost = COSTS.start(),
                max_cost = COSTS.end(),
                default_cost = COST_DEFAULT,
                given_cost = cost,
                "use default bcrypt cost instead of the invalid given cost"
            );
        }
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        Self {
            cost: if is_possible { cost } else { COST_DEFAULT },
            queue: HashQueue::new(cores),
            known: Arc::new(KnownPasswords::new()),
            #[cfg(test)]
            checks: 0.into(),
        }
    }

    /// Refuses a password that cannot be hashed.
    pub(crate) fn check(password: &str) -> Result<(), PasswordError> {
        if password.len() > PASSWORD_BYTES_MAX { Err(PasswordError::TooLong) } else { Ok(()) }
    }

    /// Hashes a password. Returns the form that log entries carry: bcrypt's text in base64.
    pub(crate) async fn hash(&self, password: String) -> Result<String, PasswordError> {
        Self::check(&password)?;
        let cost = self.cost;
        let permit = self.queue.acquire().await;
        let hash = blocking(permit, move || bcrypt::hash_with_result(password, cost).ok()).await;
        hash.flatten().map(|hash| encode(&hash)).ok_or(PasswordError::Failed)
    }

    /// Like [`Passwords::hash`], for a user who has a password. If the password and the cost are the same, this returns the user's hash.
    ///
    /// Configuration management often sets the same password again. That takes nobody's access away, so it must not end the user's streams.
    pub(crate) async fn hash_again(
        &self,
        user: &str,
        password: String,
        login: &Login,
    ) -> Result<String, PasswordError> {
        Self::check(&password)?;
        let stored = std::str::from_utf8(&login.hash).ok().and_then(|hash| hash.parse().ok());
        if stored.is_some_and(|stored: bcrypt::HashParts| stored.get_cost() == self.cost)
            && self.verify(user, password.clone(), login).await
        {
            return Ok(BASE64_STANDARD.encode(&login.hash));
        }
        self.hash(password).await
    }

    /// Hashes a password from a log entry of etcd before 3.5, see [`machine::PasswordHasher`]. Blocks. The cost is fixed, because flags
    /// must not change rows. Like those versions, it uses the first 72 bytes of a longer password.
    pub(crate) fn hash_logged(password: &str, salt: [u8; 16]) -> String {
        encode(&bcrypt::hash_with_salt(password, COST_DEFAULT, salt).expect("the cost is valid"))
    }

    /// Rewrites a hash that a client has computed, so that all members decode it alike. Unlike our state machine, etcd's accepts line
    /// ends, as `base64` writes them, and stray bits in the last digit. Both refuse any other invalid text.
    pub(crate) fn canonical(hash: String) -> String {
        let lenient = GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true);
        let decoded = GeneralPurpose::new(&base64::alphabet::STANDARD, lenient)
            .decode(hash.replace(['\r', '\n'], ""));
        decoded.map_or(hash, |bytes| BASE64_STANDARD.encode(bytes))
    }

    /// Returns true if the password matches the user's hash. Logins that wait for the same check share it.
    pub(crate) async fn verify(&self, user: &str, password: String, login: &Login) -> bool {
        let digest = self.known.digest(&login.hash, &password);
        if self.known.is_correct(user, digest) {
            return true;
        }
        let check = self.known.share_check(user, digest);
        // If the login that runs the check gives up, the next one takes over.
        *check.get_or_init(|| self.check_with_bcrypt(user, password, login, digest)).await
    }

    async fn check_with_bcrypt(
        &self,
        user: &str,
        password: String,
        login: &Login,
        digest: Digest,
    ) -> bool {
        let permit = self.queue.acquire().await;
        // Another check may have ended during the wait.
        if self.known.is_correct(user, digest) {
            return true;
        }
        #[cfg(test)]
        self.checks.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let (known, user, hash) = (Arc::clone(&self.known), user.to_owned(), login.hash.clone());
        let is_correct = blocking(permit, move || {
            // A malformed hash matches no password.
            let is_correct = std::str::from_utf8(&hash)
                .is_ok_and(|hash| bcrypt::verify(password, hash).unwrap_or(false));
            // On this thread, so that the check is of use even if its client has left.
            if is_correct {
                known.remember(&user, digest);
            }
            is_correct
        });
        is_correct.await.unwrap_or(false)
    }

    /// Drops what is remembered of a user's password.
    pub(super) fn forget(&self, user: &str) {
        self.known.forget(user);
    }
}

/// Runs a hash on a thread that may block. The permit moves to the thread: a client that leaves does not free its place while its hash is still
/// being computed.
async fn blocking<T: Send + 'static>(
    permit: Permit,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let done = tokio::task::spawn_blocking(move || {
        let done = work();
        drop(permit);
        done
    });
    done.await.ok()
}

/// Returns a hash in the form that log entries carry.
fn encode(hash: &bcrypt::HashParts) -> String {
    // The version that Go writes, so that the text equals etcd's.
    BASE64_STANDARD.encode(hash.format_for_version(bcrypt::Version::TwoA))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn hash_that_only_go_would_decode_is_rewritten() {
        for (given, expected) in
            [("YWJj\r\nZA==\n", "YWJjZA=="), ("YR==", "YQ=="), ("YQ", "YQ"), ("", "")]
        {
            assert_eq!(Passwords::canonical(given.to_owned()), expected);
        }
    }

    fn login(hash: &[u8]) -> Login {
        Login { hash: Bytes::copy_from_slice(hash), revision: 1 }
    }

    #[tokio::test]
    async fn password_hash_has_go_format_and_matches_only_its_password() {
        let passwords = Passwords::new(4);
        for password in ["", "p1", "pass\0word", &"x".repeat(72)] {
            let hash = passwords.hash(password.to_owned()).await.unwrap();
            let text = BASE64_STANDARD.decode(hash).unwrap();
            assert!(text.starts_with(b"$2a$04$") && text.len() == 60);
            assert!(passwords.verify("u", password.to_owned(), &login(&text)).await);
            assert!(!passwords.verify("u", "other".to_owned(), &login(&text)).await);
        }
    }

    fn checks(passwords: &Passwords) -> usize {
        passwords.checks.load(std::sync::atomic::Ordering::Relaxed)
    }

    async fn stored(passwords: &Passwords, password: &str) -> Login {
        login(&BASE64_STANDARD.decode(passwords.hash(password.to_owned()).await.unwrap()).unwrap())
    }

    #[tokio::test]
    async fn thousand_logins_of_one_user_cost_one_bcrypt_check() {
        let passwords = Passwords::new(4);
        let login = stored(&passwords, "right").await;
        for _ in 0..2 {
            let logins = (0..500).map(|_| passwords.verify("u", "right".to_owned(), &login));
            assert_eq!(futures_util::future::join_all(logins).await, [true; 500]);
        }
        assert_eq!(checks(&passwords), 1);
    }

    #[tokio::test]
    async fn wrong_and_replaced_passwords_cost_a_check_each_and_are_refused() {
        let passwords = Passwords::new(4);
        let (old, new) = (stored(&passwords, "old").await, stored(&passwords, "new").await);
        assert!(passwords.verify("u", "old".to_owned(), &old).await);
        for (password, login) in [("wrong", &old), ("wrong", &old), ("old", &new), ("old", &new)] {
            assert!(!passwords.verify("u", password.to_owned(), login).await);
        }
        // The wrong ones have not displaced the right one.
        assert!(passwords.verify("u", "old".to_owned(), &old).await);
        assert_eq!(checks(&passwords), 5);
    }

    #[tokio::test]
    async fn hash_stays_only_for_the_same_password_and_cost() {
        let login = stored(&Passwords::new(4), "same").await;
        for (cost, password, stays) in [(4, "same", true), (4, "other", false), (5, "same", false)]
        {
            let passwords = Passwords::new(cost);
            let hash = passwords.hash_again("u", password.to_owned(), &login).await.unwrap();
            assert_eq!(BASE64_STANDARD.decode(hash).unwrap() == login.hash, stays);
        }
    }

    /// The hash is Alice's in the fixture `rich-3.5.30`.
    #[tokio::test]
    async fn password_hash_of_real_etcd_matches() {
        let alice = login(b"$2a$10$G8vV6dY8GpLj8QgVoF4uueXcAPHDYatMAWLse7atE.rNveA08kyUi");
        let passwords = Passwords::new(4);
        assert!(passwords.verify("u", "alicepw".to_owned(), &alice).await);
        assert!(!passwords.verify("u", "alicepw2".to_owned(), &alice).await);
    }

    #[tokio::test]
    async fn password_never_matches_a_malformed_hash() {
        let passwords = Passwords::new(4);
        for hash in [&b""[..], b"$2a$04$short", b"\xff\xfe"] {
            assert!(!passwords.verify("u", String::new(), &login(hash)).await);
        }
    }

    #[tokio::test]
    async fn password_over_72_bytes_gets_the_error_of_etcd() {
        let refused = Passwords::new(4).hash("x".repeat(73)).await.unwrap_err();
        assert_eq!(refused.to_string(), "bcrypt: password length exceeds 72 bytes");
    }
}
