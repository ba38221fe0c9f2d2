//! Hashes passwords, and compares them with their hashes. Both are slow on purpose.

use std::sync::Arc;

use auth::Login;
use base64::Engine as _;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};
use base64::prelude::BASE64_STANDARD;

use super::hash_queue::HashQueue;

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
        Self { cost: if is_possible { cost } else { COST_DEFAULT }, queue: HashQueue::new(cores) }
    }

    /// Refuses a password that cannot be hashed.
    pub(crate) fn check(password: &str) -> Result<(), PasswordError> {
        if password.len() > PASSWORD_BYTES_MAX { Err(PasswordError::TooLong) } else { Ok(()) }
    }

    /// Hashes a password. Returns the form that log entries carry: bcrypt's text in base64.
    pub(crate) async fn hash(&self, password: String) -> Result<String, PasswordError> {
        Self::check(&password)?;
        let cost = self.cost;
        let hash = self.blocking(move || bcrypt::hash_with_result(password, cost).ok()).await;
        hash.flatten().map(|hash| encode(&hash)).ok_or(PasswordError::Failed)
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

    /// Returns true if the password matches the user's hash.
    pub(crate) async fn verify(&self, password: String, login: &Login) -> bool {
        let hash = login.hash.clone();
        let is_right = self.blocking(move || {
            // A malformed hash matches no password.
            std::str::from_utf8(&hash)
                .is_ok_and(|hash| bcrypt::verify(password, hash).unwrap_or(false))
        });
        is_right.await.unwrap_or(false)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        // The permit moves to the thread: a client that leaves does not free its place while its hash is still being
        // computed.
        let permit = self.queue.acquire().await;
        let done = tokio::task::spawn_blocking(move || {
            let done = work();
            drop(permit);
            done
        });
        done.await.ok()
    }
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
            assert!(passwords.verify(password.to_owned(), &login(&text)).await);
            assert!(!passwords.verify("other".to_owned(), &login(&text)).await);
        }
    }

    /// The hash is Alice's in the fixture `rich-3.5.30`.
    #[tokio::test]
    async fn password_hash_of_real_etcd_matches() {
        let alice = login(b"$2a$10$G8vV6dY8GpLj8QgVoF4uueXcAPHDYatMAWLse7atE.rNveA08kyUi");
        let passwords = Passwords::new(4);
        assert!(passwords.verify("alicepw".to_owned(), &alice).await);
        assert!(!passwords.verify("alicepw2".to_owned(), &alice).await);
    }

    #[tokio::test]
    async fn password_never_matches_a_malformed_hash() {
        let passwords = Passwords::new(4);
        for hash in [&b""[..], b"$2a$04$short", b"\xff\xfe"] {
            assert!(!passwords.verify(String::new(), &login(hash)).await);
        }
    }

    #[tokio::test]
    async fn password_over_72_bytes_gets_the_error_of_etcd() {
        let refused = Passwords::new(4).hash("x".repeat(73)).await.unwrap_err();
        assert_eq!(refused.to_string(), "bcrypt: password length exceeds 72 bytes");
    }
}
