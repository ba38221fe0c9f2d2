//! Paths of the v2 API's users, roles and authentication switch.
//!
//! Names come from URLs, JSON bodies, passwords and certificates. A [`Record`] can only be made from a name that stays inside its directory.

use v2store::AUTH;

/// The directory of the users or of the roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Directory {
    Roles,
    Users,
}

impl Directory {
    pub(super) const ALL: [Self; 2] = [Self::Roles, Self::Users];

    pub(crate) fn path(self) -> String {
        match self {
            Self::Roles => format!("{AUTH}/roles"),
            Self::Users => format!("{AUTH}/users"),
        }
    }
}

/// A user, a role, or the switch. The switch sorts last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Record(Kind);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Named(Directory, String),
    Enabled,
}

impl Record {
    /// Returns the switch, whose value is `true` or `false`.
    pub(crate) const fn enabled() -> Self {
        Self(Kind::Enabled)
    }

    /// Returns a user or a role; `None` unless the name is exactly one part of a path.
    pub(crate) fn named(directory: Directory, name: &str) -> Option<Self> {
        let is_valid = !matches!(name, "" | "." | "..") && !name.contains('/');
        is_valid.then(|| Self(Kind::Named(directory, name.to_owned())))
    }

    /// Reverses [`Record::path`].
    pub(super) fn from_path(path: &str) -> Option<Self> {
        let (parent, name) = path.rsplit_once('/')?;
        match Directory::ALL.into_iter().find(|directory| directory.path() == parent) {
            Some(directory) => Self::named(directory, name),
            None => (path == Self::enabled().path()).then(Self::enabled),
        }
    }

    pub(crate) fn path(&self) -> String {
        match &self.0 {
            Kind::Named(directory, name) => format!("{}/{name}", directory.path()),
            Kind::Enabled => format!("{AUTH}/enabled"),
        }
    }

    /// Returns the name, if the record is in this directory.
    pub(super) fn name_in(&self, wanted: Directory) -> Option<&str> {
        match &self.0 {
            Kind::Named(directory, name) => (*directory == wanted).then_some(name.as_str()),
            Kind::Enabled => None,
        }
    }
}
