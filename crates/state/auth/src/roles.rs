//! Roles, and the key ranges that they grant.
//!
//! Ranges are computed at the first check that needs them, not when a role changes. So changing a role costs the same for any
//! number of users, and users with a single role share its ranges.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use locks::RwLock;
use proto::authpb::permission::Type;
use proto::authpb::{Permission, Role};

use crate::Ranges;

/// All roles, by name.
pub(crate) type Roles = BTreeMap<Bytes, Arc<StoredRole>>;

/// The keys that some roles may read and write.
#[derive(Debug)]
pub(crate) struct Granted {
    pub(crate) reads: Ranges,
    pub(crate) writes: Ranges,
}

impl Granted {
    fn from_roles<'r>(roles: impl Iterator<Item = &'r Role> + Clone) -> Self {
        let union = |wanted: [Type; 2]| {
            let is_wanted = |permission: &&Permission| {
                wanted.iter().any(|&kind| permission.perm_type == i32::from(kind))
            };
            let permissions = roles.clone().flat_map(|role| &role.key_permission).filter(is_wanted);
            Ranges::union(permissions.map(|permission| (&permission.key, &permission.range_end)))
        };
        Self {
            reads: union([Type::Read, Type::Readwrite]),
            writes: union([Type::Write, Type::Readwrite]),
        }
    }
}

/// A role, and the ranges that it grants by itself.
#[derive(Debug)]
pub(crate) struct StoredRole {
    pub(crate) role: Role,
    granted: OnceLock<Arc<Granted>>,
}

impl StoredRole {
    pub(crate) fn new(role: Role) -> Self {
        Self { role, granted: OnceLock::new() }
    }
}

impl PartialEq for StoredRole {
    fn eq(&self, other: &Self) -> bool {
        self.role == other.role
    }
}

/// The ranges of one user, with the state of the roles from which they were computed.
///
/// That state is identified by its address: while a `Weak` exists, `Arc::make_mut` moves the roles before it changes them, and no
/// other allocation gets the old address.
#[derive(Debug, Default)]
pub(crate) struct GrantedCache(RwLock<Option<(Weak<Roles>, Arc<Granted>)>>);

impl GrantedCache {
    /// Passes the ranges of the roles with these names to `check`. The names must be the same in every call.
    pub(crate) fn with<T>(
        &self,
        names: &[String],
        roles: &Arc<Roles>,
        check: impl FnOnce(&Granted) -> T,
    ) -> T {
        if let Some((source, granted)) = &*self.0.read()
            && source.as_ptr() == Arc::as_ptr(roles)
        {
            return check(granted);
        }
        let stored: Vec<_> = names.iter().filter_map(|name| roles.get(name.as_bytes())).collect();
        let compute = || Arc::new(Granted::from_roles(stored.iter().map(|stored| &stored.role)));
        let granted = match &stored[..] {
            [only] => Arc::clone(only.granted.get_or_init(compute)),
            _ => compute(),
        };
        let result = check(&granted);
        *self.0.write() = Some((Arc::downgrade(roles), granted));
        result
    }
}
