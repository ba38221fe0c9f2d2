//! Learns which user a token stands for from the Authenticate calls that pass through the proxy.
//!
//! Clients with the same user and password have the same permissions, and lose them together, so they may share a watch of the cluster.
//! A token that was issued elsewhere, or that the bounded table has forgotten, shares only with itself. The table never says that a
//! token is valid: members do.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use bytes::Bytes;
use client::retry::Policy;
use locks::Mutex;
use proto::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use rpc::etcdserverpb::auth_client::AuthClient;
use tonic::Status;

use crate::upstream::{Caller, Upstream};

/// Path of Auth.Authenticate.
pub(crate) const AUTHENTICATE_PATH: &str = "/etcdserverpb.Auth/Authenticate";

/// Tokens in each of the table's two generations. Clients usually start their watches soon after they authenticate.
const TOKENS_MAX: usize = 4096;
/// Longest token and name together. A JWT signed with 4096 bits of RSA fits.
const ENTRY_BYTES_MAX: usize = 1024;

/// Callers with equal principals have the same permissions.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Principal {
    /// A name, and a hash of the password with the secret key of [`Users`].
    User(String, u64),
    /// A token whose user is unknown; empty for callers without a token.
    Token(Bytes),
}

/// The users of recent tokens. Clones share the table.
#[derive(Clone, Default)]
pub(crate) struct Users {
    /// Guards the newer and the older generation; held only for a lookup or a change.
    generations: Arc<Mutex<[HashMap<Bytes, Principal>; 2]>>,
    password_hasher: RandomState,
}

impl std::fmt::Debug for Users {
    /// Leaves the tokens out.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Users").finish_non_exhaustive()
    }
}

impl Users {
    pub(crate) fn principal(&self, token: Bytes) -> Principal {
        let user = self.generations.lock().iter().find_map(|users| users.get(&token)).cloned();
        user.unwrap_or(Principal::Token(token))
    }

    fn add(&self, token: &str, user: String, password: &str) {
        if token.is_empty() || token.len() + user.len() > ENTRY_BYTES_MAX {
            return;
        }
        let user = Principal::User(user, self.password_hasher.hash_one(password));
        let [newer, older] = &mut *self.generations.lock();
        if newer.len() == TOKENS_MAX {
            *older = std::mem::take(newer);
        }
        newer.insert(Bytes::copy_from_slice(token.as_bytes()), user);
    }
}

/// Serves Auth.Authenticate.
#[derive(Debug, Clone)]
pub(crate) struct Authenticate {
    pub(crate) upstream: Upstream,
    pub(crate) users: Users,
}

impl Authenticate {
    pub(crate) async fn serve(
        self,
        caller: Caller,
        request: AuthenticateRequest,
    ) -> Result<AuthenticateResponse, Status> {
        let AuthenticateRequest { name, password } = request.clone();
        let response = self
            .upstream
            .call(&caller, Policy::NonRepeatable, request, |transport, request| async move {
                AuthClient::new(transport).authenticate(request).await
            })
            .await?;
        self.users.add(&response.token, name, &password);
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_of_old_tokens_are_forgotten() {
        let users = Users::default();
        for number in 0..=2 * TOKENS_MAX {
            users.add(&number.to_string(), "alice".to_owned(), "pw");
        }
        assert_eq!(users.principal("0".into()), Principal::Token("0".into()));
        let recent = TOKENS_MAX.to_string().into();
        assert!(matches!(users.principal(recent), Principal::User(name, _) if name == "alice"));
    }

    #[test]
    fn logins_with_an_old_and_a_new_password_share_nothing() {
        let users = Users::default();
        for (token, password) in [("1", "old"), ("2", "old"), ("3", "new")] {
            users.add(token, "alice".to_owned(), password);
        }
        assert_eq!(users.principal("1".into()), users.principal("2".into()));
        assert_ne!(users.principal("1".into()), users.principal("3".into()));
    }
}
