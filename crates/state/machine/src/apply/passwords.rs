//! Passwords in log entries of etcd before 3.5.
//!
//! Since 3.5, the member that receives a password hashes it before it proposes the request. Older members proposed the password
//! itself, and each member hashed it when it applied the entry. Such entries still arrive: from members of 3.4 during an upgrade,
//! and in the log that a new member gets from a cluster that has not taken a raft snapshot since then.
//!
//! The caller supplies the hash function, because the bcrypt library depends on a source of randomness.
//!
//! Upstream: `selectPassword` in `server/auth/store.go` (3.7.5). Differs: etcd uses a random salt and `--bcrypt-cost`. Here both
//! are the same on all members, so that they write the same row.

use proto::etcdserverpb::internal_raft_request::Request as Op;
use sha1::{Digest as _, Sha1};

/// Hashes a password with this salt. Returns the form that entries carry, bcrypt's text in base64. The result must depend on the
/// arguments only.
pub type PasswordHasher = fn(password: &str, salt: [u8; 16]) -> String;

/// Returns the request of the entry at `index` with the hash of its password. Returns `None` unless it has a password in plain text
/// and its caller `is_allowed` to set it.
pub fn with_hash(
    op: &Op,
    index: u64,
    hasher: PasswordHasher,
    is_allowed: impl Fn() -> bool,
) -> Option<Op> {
    let hash = |user: &str, password: &str, given_hash: &str| {
        (!password.is_empty() && given_hash.is_empty() && is_allowed())
            .then(|| hasher(password, salt(index, user)))
    };
    if let Op::AuthUserAdd(request) = op {
        // Every etcd version leaves the password in such a request, and ignores it.
        if request.options.is_some_and(|options| options.no_password) {
            return None;
        }
        let mut request = request.clone();
        request.hashed_password = hash(&request.name, &request.password, &request.hashed_password)?;
        Some(Op::AuthUserAdd(request))
    } else if let Op::AuthUserChangePassword(request) = op {
        let mut request = request.clone();
        request.hashed_password = hash(&request.name, &request.password, &request.hashed_password)?;
        Some(Op::AuthUserChangePassword(request))
    } else {
        None
    }
}

/// Returns a salt that differs for each entry and user.
fn salt(index: u64, user: &str) -> [u8; 16] {
    let digest = Sha1::new().chain_update(index.to_be_bytes()).chain_update(user).finalize();
    std::array::from_fn(|place| digest[place])
}
