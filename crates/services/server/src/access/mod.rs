//! Authentication and authorisation: tokens, passwords and certificates on one side, the permissions of users on the other.
//!
//! ```text
//!  call ─► Credentials ─► identify ─► Identity ─► header of a proposal ─► checked by each member that applies it
//!          token, CN         ▲            └─────► check of a read here
//!                            │
//!  apply stage ─► rights (Arc<auth::Snapshot>), simple tokens
//! ```
//!
//! Only the apply stage changes this state, entry by entry. The permissions and tokens of an entry take effect before the
//! rows of the next entry are visible, and before any client learns that the entry is applied. Permissions from a raft
//! snapshot take effect together with its rows ([`machine::Machine::take_over`]).
//!
//! A read checks the permissions, reads the rows, and then checks that the permissions have not changed meanwhile
//! ([`Access::recheck`]). So no client sees rows that were written after it lost its permission.
//!
//! A watch ends when a new one would be refused: authentication was turned on, or its user was deleted, has a new password, or has lost a
//! role or a permission. etcd lets all these watches go on. See `grpc::watch`.
//!
//! A stream, or a call that waits, keeps the user of its token after the token has expired ([`Authenticated`]). That ends when the user
//! is deleted or gets a new password.
//!
//! While authentication is off, a request costs two atomic loads here. If authentication is turned on between the arrival of
//! a request and its check, the request carries no credentials and is refused.
//!
//! Passwords are hashed and compared on threads that may block, a few at a time ([`passwords`]). A repeated login needs no such
//! check ([`known_passwords`]). Passwords are not written to the raft log.
//! The program's log contains no passwords, hashes or tokens: a refused token is logged as a fingerprint.
//!
//! Locks: `rights` is held to copy or replace a pointer, `logouts` and the lock of the simple tokens for one operation on a map. No other
//! lock is taken meanwhile.
//!
//! Upstream: `server/auth/store.go`, `simple_token.go`, `jwt.go` (3.5.30, 3.7.1), `server/etcdserver/v3_server.go`.

mod authorize;
mod es512;
mod hash_queue;
mod identity;
mod jwt;
mod known_passwords;
mod logouts;
mod operator;
mod passwords;
mod simple;
mod tokens;

use std::sync::Arc;
use std::time::Instant;

use auth::{Effect, Snapshot};
use locks::atomic::Published;
use locks::{Mutex, RwLock};
use raft::LogIndex;
use tokio::time::Duration;

pub(crate) use identity::{Authenticated, ConnectionInfo, Credentials, Identity, StreamUser};
use logouts::Logouts;
pub(crate) use operator::{basic_auth, basic_login};
pub(crate) use passwords::{PasswordError, Passwords};
pub use tokens::TokenOptionsError;
pub(crate) use tokens::{TokenError, Tokens};

use crate::pipeline::raft_status::RaftStatus;

/// See the module's documentation.
#[derive(Debug)]
pub(crate) struct Access {
    /// The auth revision of `rights`; 0 while authentication is off. Kept beside `rights`, so that requests cost next to
    /// nothing while it is off.
    revision: Published,
    /// The lock is held only to copy or replace the pointer.
    rights: RwLock<Arc<Snapshot>>,
    /// Replaced by a reload. The lock is held only to copy or replace the pointer.
    tokens: RwLock<Arc<Tokens>>,
    logouts: Mutex<Logouts>,
    pub(crate) passwords: Passwords,
    /// Whether the common name of a client's certificate is accepted as a user name.
    trusts_certificates: bool,
    raft_status: Arc<RaftStatus>,
    /// Maximum time to wait until this member has applied the entry that created a simple token.
    token_timeout: Duration,
}

impl Access {
    /// `rights` are the state machine's at start. Simple tokens do not survive a restart.
    pub(crate) fn new(
        tokens: Tokens,
        passwords: Passwords,
        trusts_certificates: bool,
        rights: &Arc<Snapshot>,
        raft_status: Arc<RaftStatus>,
        token_timeout: Duration,
    ) -> Self {
        Self {
            revision: Published::new(revision_in_force(rights)),
            rights: RwLock::new(Arc::clone(rights)),
            tokens: RwLock::new(Arc::new(tokens)),
            logouts: Mutex::new(Logouts::since(rights.revision())),
            passwords,
            trusts_certificates,
            raft_status,
            token_timeout,
        }
    }

    pub(crate) fn tokens(&self) -> Arc<Tokens> {
        Arc::clone(&self.tokens.read())
    }

    /// Replaces the keys of signed tokens.
    pub(crate) fn set_tokens(&self, tokens: Tokens) {
        *self.tokens.write() = Arc::new(tokens);
    }

    /// Whether authentication is on.
    pub(crate) fn is_enabled(&self) -> bool {
        self.revision_in_force() != 0
    }

    /// Returns a number that changes with every change of permissions: the auth revision, or 0 while authentication is off.
    pub(crate) fn revision_in_force(&self) -> u64 {
        self.revision.get()
    }

    /// Returns the current users and permissions.
    pub(crate) fn rights(&self) -> Arc<Snapshot> {
        Arc::clone(&self.rights.read())
    }

    /// Takes over the effect of the log entry at this index.
    pub(crate) fn apply(&self, index: LogIndex, effect: &Effect, rights: &Arc<Snapshot>) {
        match effect {
            Effect::Changed => {}
            Effect::LetIn { user, prefix } => {
                self.tokens().let_in(user, prefix, index, Instant::now());
                return;
            }
            Effect::UserChanged { user } => {
                self.tokens().void_user(user);
                self.passwords.forget(user);
                self.logouts.lock().record(user, rights.revision());
            }
            Effect::Disabled => self.tokens().void_all(),
        }
        let was_enabled = self.is_enabled();
        self.set_rights(rights);
        self.tell_switch(was_enabled);
    }

    /// Voids all simple tokens, and older signed ones, before the permissions of a raft snapshot take effect, unless authentication stays on and its
    /// revision is the same. The entries that the snapshot replaces are not known here: any of them may have removed a user,
    /// or turned authentication off and on.
    pub(crate) fn end_tokens_before(&self, rights: &Snapshot) {
        if !rights.is_enabled() || rights.revision() != self.rights().revision() {
            self.tokens().void_all();
            *self.logouts.lock() = Logouts::since(rights.revision());
        }
    }

    /// Replaces the current permissions. This is fast, because reads may be waiting for it.
    pub(crate) fn set_rights(&self, rights: &Arc<Snapshot>) {
        let rights = Arc::clone(rights);
        let revision = revision_in_force(&rights);
        let before = {
            let mut current = self.rights.write();
            std::mem::replace(&mut *current, rights)
        };
        self.revision.set(revision);
        drop(before);
    }

    /// Logs it if authentication was turned on or off.
    pub(crate) fn tell_switch(&self, was_enabled: bool) {
        if self.is_enabled() != was_enabled {
            let what = if was_enabled { "disabled" } else { "enabled" };
            tracing::info!("{what} authentication");
        }
    }

    /// Refuses a read if users or roles have changed since its check. `checked` is the auth revision of the permissions at
    /// the check, or `None` if authentication was off.
    pub(crate) fn recheck(&self, checked: Option<u64>) -> Result<(), auth::Error> {
        match checked {
            None if self.is_enabled() => Err(auth::Error::UserEmpty),
            Some(revision) if self.rights().revision() != revision => {
                Err(auth::Error::AuthOldRevision)
            }
            None | Some(_) => Ok(()),
        }
    }

    /// Returns the user who makes a call; `None` if the call has no credentials, or authentication is off. For a simple
    /// token, waits until this member has applied the entry that created it.
    pub(crate) async fn identify(
        &self,
        credentials: &Credentials,
    ) -> Result<Option<Identity>, auth::Error> {
        if !self.is_enabled() {
            return Ok(None);
        }
        let Some(given) = credentials.given() else { return Ok(None) };
        let verified = given.verified.lock().take();
        if let Some((identity, revision)) = verified
            && revision == self.revision_in_force()
        {
            return Ok(Some(identity));
        }
        let identity = self.verify(given).await?;
        if let Some(identity) = &identity {
            given.user.get_or_init(|| Arc::clone(&identity.user));
        }
        Ok(identity)
    }

    /// Like [`Access::identify`], shortly before the permission check. That check reuses the result unless users or roles have changed, so a
    /// token is verified only once. Returns `None` for invalid credentials.
    pub(crate) async fn identify_ahead(&self, credentials: &Credentials) -> Option<Identity> {
        let revision = self.revision_in_force();
        let identity = self.identify(credentials).await.ok()??;
        *credentials.given()?.verified.lock() = Some((identity.clone(), revision));
        Some(identity)
    }

    async fn verify(&self, given: &identity::Given) -> Result<Option<Identity>, auth::Error> {
        let token =
            given.token.as_deref().map(|token| token.strip_prefix("Bearer ").unwrap_or(token));
        if let Some(Authenticated { user, password_hash, outlives_password }) = &given.authenticated
        {
            let rights = self.rights();
            if !outlives_password && password_hash_of(&rights, user) != *password_hash {
                return Err(auth::Error::InvalidAuthToken);
            }
            // The client's other calls may rely on its keep-alives to keep the token in use.
            if let Some(token) = token {
                self.tokens().extend(token);
            }
            return Ok(Some(Identity { user: Arc::clone(user), revision: rights.revision() }));
        }
        let Some(token) = token else {
            let revision = self.rights().revision();
            return Ok(given
                .common_name
                .as_ref()
                .filter(|_| self.trusts_certificates)
                .map(|user| Identity { user: Arc::clone(user), revision }));
        };
        let found = self
            .tokens()
            .identify(token, &self.raft_status, self.token_timeout, || self.rights().revision())
            .await;
        match found {
            Some(identity) if self.is_logged_out(&identity) => Err(auth::Error::AuthOldRevision),
            Some(identity) => Ok(Some(identity)),
            None => {
                tracing::warn!(token_fingerprint = fingerprint(token), "invalid auth token");
                Err(auth::Error::InvalidAuthToken)
            }
        }
    }

    /// Whether the identity is from a signed token that has ended. Simple tokens are deleted instead.
    fn is_logged_out(&self, identity: &Identity) -> bool {
        let is_signed = self.tokens().is_signed();
        is_signed && !self.logouts.lock().admits(&identity.user, identity.revision)
    }

    /// Checks the token of a stream or a waiting call, and returns its user for the requests that the call makes later. Returns `None`
    /// if the call has no token, or authentication is off.
    ///
    /// A signed token may be older than the last change of other users or of roles. Other calls refuse it, and their clients log in again. But
    /// etcd's client closes a watch that is refused, so the token is accepted here while its user's login has not ended.
    pub(crate) async fn authenticate(
        &self,
        credentials: &Credentials,
    ) -> Result<Option<Authenticated>, auth::Error> {
        let has_token = credentials.given().is_some_and(|given| given.token.is_some());
        loop {
            // A change of a password ends its tokens before it replaces the permissions. So a token that is valid after this line is not
            // older than the hash in these permissions.
            let rights = self.rights();
            let found = self.identify(credentials).await?;
            let Some(Identity { user, .. }) = found.filter(|_| has_token) else { return Ok(None) };
            if self.rights().revision() == rights.revision() {
                let password_hash = password_hash_of(&rights, &user);
                return Ok(Some(Authenticated { user, password_hash, outlives_password: false }));
            }
        }
    }

    /// Returns who the client of an open stream is under these permissions, for which authentication must be on. The age of its token does
    /// not count.
    pub(crate) fn stream_user(&self, credentials: &Credentials, rights: &Snapshot) -> StreamUser {
        let Some(given) = credentials.given() else { return StreamUser::Unknown };
        match (&given.authenticated, &given.common_name) {
            (Some(Authenticated { user, password_hash, .. }), _) => {
                if password_hash_of(rights, user) == *password_hash {
                    StreamUser::Valid(Arc::clone(user))
                } else {
                    StreamUser::LoggedOut(Arc::clone(user))
                }
            }
            (None, Some(name)) if given.token.is_none() && self.trusts_certificates => {
                StreamUser::Valid(Arc::clone(name))
            }
            (None, _) => StreamUser::Unknown,
        }
    }

    /// The identity for requests that the member itself proposes: root; `None` while authentication is off.
    pub(crate) fn own_identity(&self) -> Option<Identity> {
        self.is_enabled()
            .then(|| Identity { user: auth::ROOT_USER.into(), revision: self.rights().revision() })
    }

    /// Returns the first part of a new simple token; empty for other kinds of tokens.
    pub(crate) fn token_prefix(&self) -> String {
        self.tokens().prefix()
    }

    /// Returns the token for a user whose login is the log entry at `index`, with the auth revision at that time.
    pub(crate) fn token(
        &self,
        user: &str,
        prefix: &str,
        index: u64,
        revision: u64,
    ) -> Result<String, TokenError> {
        self.tokens().token(user, prefix, index, revision)
    }
}

/// Returns the hash of a user's password, empty if the user has none; `None` if the user does not exist.
fn password_hash_of(rights: &Snapshot, user: &str) -> Option<bytes::Bytes> {
    match rights.login(user) {
        Err(auth::Error::PasswordGivenForNoPasswordUser) => Some(bytes::Bytes::new()),
        login => login.ok().map(|login| login.hash),
    }
}

fn revision_in_force(rights: &Snapshot) -> u64 {
    if rights.is_enabled() { rights.revision() } else { 0 }
}

/// Returns a short text that identifies a token in the log without revealing it: as in etcd, the first twelve digits of its
/// SHA-256.
pub(crate) fn fingerprint(token: &str) -> String {
    use sha256::Sha256;
    Sha256::digest(token).iter().take(6).map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests;
