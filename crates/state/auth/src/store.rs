//! Applies requests from the log that change users, roles and permissions.

use std::sync::Arc;

use backend::schema::auth as rows;
use backend::{View, Writer};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use proto::authpb::permission::Type;
use proto::authpb::{Permission, Role, User, UserAddOptions};
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::etcdserverpb::{
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, InternalAuthenticateRequest,
};

use crate::ranges::is_valid_permission;
use crate::roles::StoredRole;
use crate::snapshot::{Account, Snapshot};
use crate::{Caller, Error, ROOT_ROLE, ROOT_USER};

/// Behaviour that differs between etcd's versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rules {
    /// The role root is returned with the permissions that it really has (3.6 and later), not with those of its row.
    pub shows_root_rights: bool,
    /// All users may ask whether authentication is enabled (3.7 and later).
    pub status_is_public: bool,
}

/// The response to a request.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    /// No content besides the header.
    Done,
    /// The status of authentication.
    Status {
        /// Whether authentication is enabled.
        is_enabled: bool,
        /// The auth revision.
        revision: u64,
    },
    /// The user is authenticated. The caller has to create the token.
    Authenticated {
        /// The auth revision for the token.
        revision: u64,
        /// Index of the log entry.
        index: u64,
    },
    /// Roles of a user, or all roles.
    Roles(Vec<String>),
    /// All users.
    Users(Vec<String>),
    /// The permissions of a role.
    Permissions(Vec<Permission>),
}

/// Consequences of an entry for other parts of the member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// There is a new [`Snapshot`]. Readers must get it before they can see the rows of a later entry.
    Changed,
    /// A user was authenticated. Members with simple tokens store the token `prefix.index`, where `index` is the
    /// index of the entry.
    LetIn {
        /// The user.
        user: String,
        /// First part of the token.
        prefix: String,
    },
    /// There is a new snapshot, and the user's simple tokens are invalid.
    UserChanged {
        /// The user.
        user: String,
    },
    /// There is a new snapshot, and all simple tokens are invalid.
    Disabled,
}

/// The result of a request.
#[derive(Debug)]
pub struct Applied {
    /// The response, which is the same on every member.
    pub outcome: Result<Answer, Error>,
    /// Consequences for other parts of the member, if there are any.
    pub effect: Option<Effect>,
}

type Change = Result<Option<Effect>, Error>;

/// The current users and roles, and their rows in the backend. See the [crate's documentation](crate).
#[derive(Debug)]
pub struct Store {
    current: Arc<Snapshot>,
}

impl Store {
    /// Loads the state from the backend. A new store gets the revision 1.
    ///
    /// # Errors
    /// The rows cannot be read.
    pub fn open(writer: &mut Writer) -> Result<Self, backend::Error> {
        let mut current = load(&writer.view())?;
        if current.revision == 0 {
            // As upstream at its first start: members compare this number.
            current.revision = 1;
            rows::put_revision(writer, 1);
            writer.publish();
        }
        Ok(Self { current: Arc::new(current) })
    }

    /// Returns the current state.
    #[must_use]
    pub fn snapshot(&self) -> &Arc<Snapshot> {
        &self.current
    }

    /// Applies the request of the log entry with this index. Returns `None` if it does not concern users, roles or
    /// authentication.
    pub fn apply(
        &mut self,
        index: u64,
        op: &Op,
        caller: Caller<'_>,
        rules: Rules,
        writer: &mut Writer,
    ) -> Option<Applied> {
        let admin = self.current.check_admin(caller);
        let change: Change = match op {
            Op::AuthEnable(_) => admin.and_then(|()| self.enable(writer)),
            Op::AuthDisable(_) => admin.map(|()| self.disable(writer)),
            Op::AuthUserAdd(request) => admin.and_then(|()| self.user_add(request, writer)),
            Op::AuthUserDelete(request) => {
                admin.and_then(|()| self.user_delete(&request.name, writer))
            }
            Op::AuthUserChangePassword(request) => {
                admin.and_then(|()| self.user_change_password(request, writer))
            }
            Op::AuthUserGrantRole(request) => {
                admin.and_then(|()| self.user_grant_role(&request.user, &request.role, writer))
            }
            Op::AuthUserRevokeRole(request) => {
                admin.and_then(|()| self.user_revoke_role(&request.name, &request.role, writer))
            }
            Op::AuthRoleAdd(request) => admin.and_then(|()| self.role_add(&request.name, writer)),
            Op::AuthRoleDelete(request) => {
                admin.and_then(|()| self.role_delete(&request.role, writer))
            }
            Op::AuthRoleGrantPermission(request) => {
                admin.and_then(|()| self.role_grant_permission(request, writer))
            }
            Op::AuthRoleRevokePermission(request) => {
                admin.and_then(|()| self.role_revoke_permission(request, writer))
            }
            Op::Authenticate(request) => return Some(self.authenticate(index, request)),
            Op::AuthStatus(_) => return Some(without_effect(self.status(admin, rules))),
            Op::AuthUserGet(request) => {
                return Some(without_effect(self.roles_of_user(&request.name, caller, admin)));
            }
            Op::AuthUserList(_) => {
                return Some(without_effect(
                    admin.map(|()| Answer::Users(names(self.current.users.keys()))),
                ));
            }
            Op::AuthRoleGet(request) => {
                return Some(without_effect(self.permissions(&request.role, caller, admin, rules)));
            }
            Op::AuthRoleList(_) => {
                return Some(without_effect(
                    admin.map(|()| Answer::Roles(names(self.current.roles.keys()))),
                ));
            }
            Op::V2(_)
            | Op::Range(_)
            | Op::Put(_)
            | Op::DeleteRange(_)
            | Op::Txn(_)
            | Op::Compaction(_)
            | Op::LeaseGrant(_)
            | Op::LeaseRevoke(_)
            | Op::LeaseCheckpoint(_)
            | Op::Alarm(_)
            | Op::ClusterVersionSet(_)
            | Op::ClusterMemberAttrSet(_)
            | Op::DowngradeInfoSet(_)
            | Op::DowngradeVersionTest(_) => return None,
        };
        Some(match change {
            Ok(effect) => Applied { outcome: Ok(Answer::Done), effect },
            Err(refused) => Applied { outcome: Err(refused), effect: None },
        })
    }

    fn status(&self, admin: Result<(), Error>, rules: Rules) -> Result<Answer, Error> {
        if !rules.status_is_public {
            admin?;
        }
        let Snapshot { is_enabled, revision, .. } = *self.current;
        Ok(Answer::Status { is_enabled, revision })
    }

    /// Users may see their own roles. For others they get the same error whether or not the user exists.
    fn roles_of_user(
        &self,
        name: &str,
        caller: Caller<'_>,
        admin: Result<(), Error>,
    ) -> Result<Answer, Error> {
        if name != caller.user {
            admin?;
        }
        self.user(name).map(|user| Answer::Roles(user.roles))
    }

    /// Users may see the permissions of the roles that they have.
    fn permissions(
        &self,
        name: &str,
        caller: Caller<'_>,
        admin: Result<(), Error>,
        rules: Rules,
    ) -> Result<Answer, Error> {
        if !self.current.account(caller.user).is_some_and(|account| account.has_role(name)) {
            admin?;
        }
        let role = self.role(name)?;
        if rules.shows_root_rights && role.name == ROOT_ROLE {
            let all = Permission {
                perm_type: Type::Readwrite.into(),
                key: Bytes::new(),
                range_end: Bytes::from_static(&[0]),
            };
            return Ok(Answer::Permissions(vec![all]));
        }
        Ok(Answer::Permissions(role.key_permission))
    }

    /// Does not check the password: the member that serves the client has done so.
    fn authenticate(&self, index: u64, request: &InternalAuthenticateRequest) -> Applied {
        match self.current.check_login(&request.name) {
            Ok(()) => Applied {
                outcome: Ok(Answer::Authenticated { revision: self.current.revision, index }),
                effect: Some(Effect::LetIn {
                    user: request.name.clone(),
                    prefix: request.simple_token.clone(),
                }),
            },
            Err(refused) => Applied { outcome: Err(refused), effect: None },
        }
    }

    fn enable(&mut self, writer: &mut Writer) -> Change {
        if self.current.is_enabled {
            return Ok(None);
        }
        let root = self.current.account(ROOT_USER).ok_or(Error::RootUserNotExist)?;
        if !root.has_role(ROOT_ROLE) {
            return Err(Error::RootRoleNotExist);
        }
        rows::put_enabled(writer, true);
        self.edit().is_enabled = true;
        Ok(Some(Effect::Changed))
    }

    fn disable(&mut self, writer: &mut Writer) -> Option<Effect> {
        if !self.current.is_enabled {
            return None;
        }
        rows::put_enabled(writer, false);
        self.edit().is_enabled = false;
        self.raise_revision(writer);
        Some(Effect::Disabled)
    }

    fn user_add(&mut self, request: &AuthUserAddRequest, writer: &mut Writer) -> Change {
        if request.name.is_empty() {
            return Err(Error::UserEmpty);
        }
        // Services refuse such a name, but a log written by etcd may contain one. Its row would fail every commit.
        if !rows::is_storable_name(request.name.as_bytes()) {
            return Err(Error::InvalidAuthMgmt);
        }
        if self.current.account(&request.name).is_some() {
            return Err(Error::UserAlreadyExist);
        }
        let options = request.options.unwrap_or(UserAddOptions { no_password: false });
        let password =
            if options.no_password { Bytes::new() } else { decode_hash(&request.hashed_password)? };
        self.put_user(
            User {
                name: Bytes::from(request.name.clone()),
                password,
                roles: Vec::new(),
                options: Some(options),
            },
            writer,
        );
        self.raise_revision(writer);
        Ok(Some(Effect::Changed))
    }

    fn user_delete(&mut self, name: &str, writer: &mut Writer) -> Change {
        if self.current.is_enabled && name == ROOT_USER {
            return Err(Error::InvalidAuthMgmt);
        }
        let name = self.user(name)?.name;
        rows::delete_user(writer, &name);
        Arc::make_mut(&mut self.edit().users).remove(&name);
        self.raise_revision(writer);
        Ok(Some(user_changed(&name)))
    }

    /// A user without a password still has none afterwards, and that is not an error.
    fn user_change_password(
        &mut self,
        request: &AuthUserChangePasswordRequest,
        writer: &mut Writer,
    ) -> Change {
        let mut user = self.user(&request.name)?;
        let has_password = !user.options.is_some_and(|options| options.no_password);
        user.password =
            if has_password { decode_hash(&request.hashed_password)? } else { Bytes::new() };
        let effect = user_changed(&user.name);
        self.put_user(user, writer);
        self.raise_revision(writer);
        Ok(Some(effect))
    }

    fn user_grant_role(&mut self, user: &str, role: &str, writer: &mut Writer) -> Change {
        let mut user = self.user(user)?;
        if role != ROOT_ROLE && !self.current.roles.contains_key(role.as_bytes()) {
            return Err(Error::RoleNotFound);
        }
        match user.roles.binary_search_by(|known| known.as_str().cmp(role)) {
            Ok(_) => return Ok(None),
            Err(place) => user.roles.insert(place, role.to_owned()),
        }
        self.put_user(user, writer);
        self.raise_revision(writer);
        Ok(Some(Effect::Changed))
    }

    fn user_revoke_role(&mut self, user: &str, role: &str, writer: &mut Writer) -> Change {
        if self.current.is_enabled && user == ROOT_USER && role == ROOT_ROLE {
            return Err(Error::InvalidAuthMgmt);
        }
        let mut user = self.user(user)?;
        let count = user.roles.len();
        user.roles.retain(|known| known != role);
        if user.roles.len() == count {
            return Err(Error::RoleNotGranted);
        }
        self.put_user(user, writer);
        self.raise_revision(writer);
        Ok(Some(Effect::Changed))
    }

    fn role_add(&mut self, name: &str, writer: &mut Writer) -> Change {
        if name.is_empty() {
            return Err(Error::RoleEmpty);
        }
        if !rows::is_storable_name(name.as_bytes()) {
            return Err(Error::InvalidAuthMgmt);
        }
        if self.current.roles.contains_key(name.as_bytes()) {
            return Err(Error::RoleAlreadyExist);
        }
        let role = Role { name: Bytes::from(name.to_owned()), key_permission: Vec::new() };
        self.put_role(role, writer);
        self.raise_revision(writer);
        Ok(Some(Effect::Changed))
    }

    fn role_delete(&mut self, name: &str, writer: &mut Writer) -> Change {
        if self.current.is_enabled && name == ROOT_ROLE {
            return Err(Error::InvalidAuthMgmt);
        }
        let role = self.role(name)?;
        rows::delete_role(writer, &role.name);
        Arc::make_mut(&mut self.edit().roles).remove(&role.name);
        for mut user in self.users_with(name) {
            user.roles.retain(|known| known != name);
            self.put_user(user, writer);
        }
        self.raise_revision(writer);
        Ok(Some(Effect::Changed))
    }

    fn role_grant_permission(
        &mut self,
        request: &AuthRoleGrantPermissionRequest,
        writer: &mut Writer,
    ) -> Change {
        let permission = request.perm.as_ref().ok_or(Error::PermissionNotGiven)?;
        if !is_valid_permission(&permission.key, &permission.range_end) {
            return Err(Error::InvalidAuthMgmt);
        }
        let mut role = self.role(&request.name)?;
        let permissions = &mut role.key_permission;
        // As upstream, only the first permission with this key is compared. `crate::regrant` makes up for that.
        let first = permissions.partition_point(|known| known.key < permission.key);
        match permissions.get_mut(first) {
            Some(known)
                if known.key == permission.key && known.range_end == permission.range_end =>
            {
                known.perm_type = permission.perm_type;
            }
            _ => {
                let behind = permissions.partition_point(|known| known.key <= permission.key);
                permissions.insert(behind, permission.clone());
            }
        }
        self.put_role(role, writer);
        self.raise_revision(writer);
        Ok(Some(Effect::Changed))
    }

    fn role_revoke_permission(
        &mut self,
        request: &AuthRoleRevokePermissionRequest,
        writer: &mut Writer,
    ) -> Change {
        let mut role = self.role(&request.role)?;
        let count = role.key_permission.len();
        role.key_permission
            .retain(|known| known.key != request.key || known.range_end != request.range_end);
        if role.key_permission.len() == count {
            return Err(Error::PermissionNotGranted);
        }
        self.put_role(role, writer);
        self.raise_revision(writer);
        Ok(Some(Effect::Changed))
    }

    fn user(&self, name: &str) -> Result<User, Error> {
        self.current.account(name).map(|account| account.user.clone()).ok_or(Error::UserNotFound)
    }

    fn role(&self, name: &str) -> Result<Role, Error> {
        self.current
            .roles
            .get(name.as_bytes())
            .map(|stored| stored.role.clone())
            .ok_or(Error::RoleNotFound)
    }

    fn users_with(&self, role: &str) -> Vec<User> {
        let accounts = self.current.users.values();
        accounts
            .filter(|account| account.has_role(role))
            .map(|account| account.user.clone())
            .collect()
    }

    /// Returns the state for a change. Copies it if a reader still uses it.
    fn edit(&mut self) -> &mut Snapshot {
        Arc::make_mut(&mut self.current)
    }

    fn put_user(&mut self, user: User, writer: &mut Writer) {
        rows::put_user(writer, &user);
        let users = Arc::make_mut(&mut self.edit().users);
        users.insert(user.name.clone(), Arc::new(Account::new(user)));
    }

    fn put_role(&mut self, role: Role, writer: &mut Writer) {
        rows::put_role(writer, &role);
        let roles = Arc::make_mut(&mut self.edit().roles);
        roles.insert(role.name.clone(), Arc::new(StoredRole::new(role)));
    }

    fn raise_revision(&mut self, writer: &mut Writer) {
        let state = self.edit();
        state.revision += 1;
        rows::put_revision(writer, state.revision);
    }
}

/// The result of a request that only reads.
fn without_effect(outcome: Result<Answer, Error>) -> Applied {
    Applied { outcome, effect: None }
}

fn names<'a>(names: impl Iterator<Item = &'a Bytes>) -> Vec<String> {
    names.map(|name| String::from_utf8_lossy(name).into_owned()).collect()
}

fn user_changed(name: &Bytes) -> Effect {
    Effect::UserChanged { user: String::from_utf8_lossy(name).into_owned() }
}

/// Decodes a password hash. Log entries of etcd before 3.5 contain the password instead, which the state machine has hashed by now.
fn decode_hash(hashed_password: &str) -> Result<Bytes, Error> {
    let decoded = BASE64_STANDARD.decode(hashed_password);
    decoded.map(Bytes::from).map_err(|_| Error::PasswordGivenForNoPasswordUser)
}

fn load(view: &View) -> Result<Snapshot, backend::Error> {
    let role = |role: Role| (role.name.clone(), Arc::new(StoredRole::new(role)));
    let user = |user: User| (user.name.clone(), Arc::new(Account::new(user)));
    Ok(Snapshot {
        is_enabled: rows::is_enabled(view)?,
        revision: rows::revision(view)?,
        users: Arc::new(rows::users(view)?.into_iter().map(user).collect()),
        roles: Arc::new(rows::roles(view)?.into_iter().map(role).collect()),
    })
}

#[cfg(test)]
mod tests;
