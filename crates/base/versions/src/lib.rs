//! The version numbers of etcd: parsing, ordering, and the choice of the release to emulate.
//!
//! The releases and their differences are listed in `behaviour.rs`.

mod behaviour;

use std::fmt;

use crate::behaviour::RELEASES;

/// An etcd version. Each difference between versions has a method, such as [`Version::has_v2`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// 3.
    pub major: u32,
    /// The 5 of 3.5.
    pub minor: u32,
    /// Patch level; 0 in a cluster version.
    pub patch: u32,
}

impl Version {
    /// Returns a version of etcd 3.
    #[must_use]
    pub const fn v3(minor: u32, patch: u32) -> Self {
        Self { major: 3, minor, patch }
    }

    /// Parses `major.minor.patch`, each without sign or leading zeros. A suffix such as `-rc.0` is refused: no released
    /// version has one.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('.').map(parse_number);
        let version = Self { major: parts.next()??, minor: parts.next()??, patch: parts.next()?? };
        parts.next().is_none().then_some(version)
    }

    /// The releases that this member can emulate, oldest first: one for each minor version.
    pub const EMULATED: [Self; RELEASES.len()] = {
        let mut emulated = [Self::v3(0, 0); RELEASES.len()];
        let mut index = 0;
        while index < RELEASES.len() {
            emulated[index] = RELEASES[index].emulated;
            index += 1;
        }
        emulated
    };

    /// The newest release that this member can emulate.
    pub const NEWEST: Self = Self::EMULATED[RELEASES.len() - 1];

    /// Lists the emulated versions for a message: `3.5, 3.6 and 3.7` if `conjunction` is `and`.
    #[must_use]
    pub fn list_emulated(conjunction: &str) -> String {
        let [older @ .., newest] = Self::EMULATED.map(Self::major_minor);
        format!("{} {conjunction} {newest}", older.join(", "))
    }

    /// Formats the version without its patch level: `3.5`.
    #[must_use]
    pub fn major_minor(self) -> String {
        format!("{}.{}", self.major, self.minor)
    }

    /// Returns the lowest release that is safe in a cluster with this member, if this release is older.
    #[must_use]
    pub fn safe_upgrade(self) -> Option<Self> {
        let safe = RELEASES
            .iter()
            .map(|release| release.lowest_safe)
            .find(|safe| self.of_cluster() <= *safe)?;
        (self < safe).then_some(safe)
    }

    /// Returns the release to emulate in a cluster of this version; `None` if it is newer than all known releases. For a
    /// cluster version below 3.5, this is the oldest one (3.0 is the version until the leader knows those of all members).
    #[must_use]
    pub fn emulated_for(cluster: Self) -> Option<Self> {
        Self::EMULATED.into_iter().find(|release| cluster.of_cluster() <= release.of_cluster())
    }

    /// Returns the version to which a cluster of this version can be downgraded.
    #[must_use]
    pub const fn one_below(self) -> Self {
        Self { minor: self.minor.saturating_sub(1), patch: 0, ..self }
    }

    /// Returns the version to which a cluster of this version can be upgraded.
    #[must_use]
    pub const fn one_above(self) -> Self {
        Self { minor: self.minor.saturating_add(1), patch: 0, ..self }
    }

    /// Returns the cluster version for members of at least this version: the same without the patch level.
    #[must_use]
    pub const fn of_cluster(self) -> Self {
        Self { patch: 0, ..self }
    }

    /// Returns false for the cluster version 3.0, which a new cluster has until its leader knows the versions of all members.
    #[must_use]
    pub const fn is_decided(self) -> bool {
        self.minor != 0
    }

    /// Returns true if this member can emulate only newer versions.
    #[doc(hidden)]
    #[must_use]
    pub fn is_older_than_emulated(self) -> bool {
        self < Self::EMULATED[0].of_cluster()
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

fn parse_number(text: &str) -> Option<u32> {
    let is_canonical = text == "0" || !text.starts_with('0');
    (is_canonical && text.bytes().all(|byte| byte.is_ascii_digit())).then(|| text.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_parse_accepts_only_major_minor_patch() {
        assert_eq!(Version::parse("3.5.0"), Some(Version::v3(5, 0)));
        assert_eq!(Version::parse("3.5.36").unwrap().to_string(), "3.5.36");
        for bad in [
            "",
            "3",
            "3.5",
            "3.5.",
            "3.5.0.0",
            "v3.5.0",
            "3.05.0",
            "3.+5.0",
            "3.5.99999999999",
            "3.5.0-rc.0",
        ] {
            assert_eq!(Version::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn releases_that_apply_entries_differently_have_a_safe_upgrade() {
        for (release, upgrade) in [
            ("3.4.45", Some("3.5.36")),
            ("3.5.35", Some("3.5.36")),
            ("3.5.36", None),
            ("3.6.0", Some("3.6.14")),
            ("3.6.14", None),
            ("3.7.0", Some("3.7.1")),
            ("3.7.1", None),
            ("4.0.0", None),
        ] {
            let found = Version::parse(release).unwrap().safe_upgrade();
            assert_eq!(found, upgrade.and_then(Version::parse), "{release}");
        }
        assert!(Version::EMULATED.iter().all(|release| release.safe_upgrade().is_none()));
    }

    #[test]
    fn cluster_version_selects_the_emulated_release() {
        for (cluster, release) in [
            (Version::v3(0, 0), Some("3.5.37")),
            (Version::v3(5, 0), Some("3.5.37")),
            (Version::v3(6, 0), Some("3.6.18")),
            (Version::v3(7, 0), Some("3.7.5")),
            (Version::NEWEST.one_above(), None),
            (Version { major: 4, minor: 0, patch: 0 }, None),
        ] {
            let found = Version::emulated_for(cluster).map(|version| version.to_string());
            assert_eq!(found.as_deref(), release, "{cluster}");
        }
    }
}
