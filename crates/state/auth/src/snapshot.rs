//! An immutable state of users, roles and permissions, shared by all readers.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use proto::authpb::User;

use crate::roles::{Granted, GrantedCache, Roles};
use crate::{Caller, Error, ROOT_ROLE};

/// The state of users, roles and permissions after a change. Immutable, and cheap to share.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Snapshot {
    pub(crate) is_enabled: bool,
    pub(crate) revision: u64,
    /// Users and roles are shared separately, so that a change of a role does not copy the users.
    pub(crate) users: Arc<BTreeMap<Bytes, Arc<Account>>>,
    pub(crate) roles: Arc<Roles>,
}

/// A user, with the permissions of all its roles.
pub(crate) struct Account {
    pub(crate) user: User,
    is_root: bool,
    granted: GrantedCache,
}

impl Account {
    pub(crate) fn new(user: User) -> Self {
        let is_root = user.roles.iter().any(|role| role == ROOT_ROLE);
        Self { user, is_root, granted: GrantedCache::default() }
    }

    pub(crate) fn has_role(&self, name: &str) -> bool {
        self.user.roles.iter().any(|role| role == name)
    }

    fn has_no_password(&self) -> bool {
        self.user.options.is_some_and(|options| options.no_password)
    }
}

impl PartialEq for Account {
    fn eq(&self, other: &Self) -> bool {
        self.user == other.user
    }
}

impl fmt::Debug for Account {
    /// Omits the hash of the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Account")
            .field("name", &self.user.name)
            .field("roles", &self.user.roles)
            .finish_non_exhaustive()
    }
}

/// Data for checking a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// The bcrypt hash as text; empty if no password is accepted.
    pub hash: Bytes,
    /// The auth revision of this hash. If it has changed before the user gets a token, check the password again.
    pub revision: u64,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("revision", &self.revision).finish_non_exhaustive()
    }
}

impl Snapshot {
    /// Returns the permissions of a member that has lost its users and roles: nobody has any.
    #[must_use]
    pub fn closed() -> Self {
        // Callers take revision 0 to mean that authentication is off.
        Self { is_enabled: true, revision: 1, users: Arc::default(), roles: Arc::default() }
    }

    /// Whether authentication is enabled. If not, every check passes.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns the roles of a user, sorted; none if the user does not exist.
    #[must_use]
    pub fn roles_of(&self, user: &str) -> &[String] {
        self.users.get(user.as_bytes()).map_or(&[], |account| &account.user.roles)
    }

    /// Returns the auth revision.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the hash that the user's password has to match.
    ///
    /// # Errors
    /// Authentication is disabled, the user does not exist, or has no password.
    pub fn login(&self, user: &str) -> Result<Login, Error> {
        if !self.is_enabled {
            return Err(Error::AuthNotEnabled);
        }
        let account = self.account(user).ok_or(Error::AuthFailed)?;
        if account.has_no_password() {
            return Err(Error::PasswordGivenForNoPasswordUser);
        }
        Ok(Login { hash: account.user.password.clone(), revision: self.revision })
    }

    /// Checks that the user can get a token, after the password has been checked.
    pub(crate) fn check_login(&self, user: &str) -> Result<(), Error> {
        match self.login(user) {
            Err(Error::PasswordGivenForNoPasswordUser) => Err(Error::AuthFailed),
            found => found.map(drop),
        }
    }

    /// Checks the read permission for a key without an end, or for a range (an end of `\0` stands for all keys from
    /// the first on).
    pub fn check_read(
        &self,
        caller: Caller<'_>,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), Error> {
        self.check_keys(caller, |granted| granted.reads.cover(key, range_end))
    }

    /// Like [`Snapshot::check_read`], for the write permission.
    pub fn check_write(
        &self,
        caller: Caller<'_>,
        key: &[u8],
        range_end: &[u8],
    ) -> Result<(), Error> {
        self.check_keys(caller, |granted| granted.writes.cover(key, range_end))
    }

    /// Checks the caller, and then the ranges of its roles. The role root passes without that.
    pub(crate) fn check_keys(
        &self,
        caller: Caller<'_>,
        is_covered: impl FnOnce(&Granted) -> bool,
    ) -> Result<(), Error> {
        if !self.is_enabled {
            return Ok(());
        }
        if caller.revision == 0 {
            return Err(Error::UserEmpty);
        }
        if caller.revision < self.revision {
            return Err(Error::AuthOldRevision);
        }
        let account = self.account(caller.user).ok_or(Error::PermissionDenied)?;
        if account.is_root || account.granted.with(&account.user.roles, &self.roles, is_covered) {
            Ok(())
        } else {
            Err(Error::PermissionDenied)
        }
    }

    /// Checks that the caller has the role root now. The caller's auth revision does not matter.
    pub fn check_admin(&self, caller: Caller<'_>) -> Result<(), Error> {
        if !self.is_enabled {
            return Ok(());
        }
        if caller.user.is_empty() {
            return Err(Error::UserEmpty);
        }
        let account = self.account(caller.user).ok_or(Error::UserNotFound)?;
        if account.is_root { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    pub(crate) fn account(&self, user: &str) -> Option<&Account> {
        self.users.get(user.as_bytes()).map(|account| &**account)
    }
}
