//! The etcd version that this member emulates, and how the versions differ when they apply an entry.
//!
//! All members of a cluster, including Go members, must get the same result from an entry. So where etcd versions
//! differ, this member behaves like the version that it reports. Each difference has a method here.
//!
//! Upstream: the change logs of 3.5, 3.6 and 3.7.

use std::fmt;

/// An etcd version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// 3.
    pub major: u32,
    /// 5, 6 or 7.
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
    pub const EMULATED: [Self; 3] = [Self::v3(5, 37), Self::v3(6, 18), Self::v3(7, 5)];

    /// The oldest release of each minor version that applies entries as this member does. `docs/migration.md` lists what older
    /// releases do differently.
    const LOWEST_SAFE: [Self; 3] = [Self::v3(5, 36), Self::v3(6, 14), Self::v3(7, 1)];

    /// Returns the lowest release that is safe in a cluster with this member, if this release is older.
    #[must_use]
    pub fn safe_upgrade(self) -> Option<Self> {
        let safe = Self::LOWEST_SAFE.into_iter().find(|safe| self.of_cluster() <= *safe)?;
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

    /// Returns the cluster version for members of at least this version: the same without the patch level.
    #[must_use]
    pub const fn of_cluster(self) -> Self {
        Self { patch: 0, ..self }
    }

    /// The database contains its storage version, from 3.6 on.
    #[must_use]
    pub const fn has_storage_version(self) -> bool {
        self.major > 3 || self.major == 3 && self.minor >= 6
    }

    /// Members have a v2 store with the keys of the v2 API, up to 3.5.
    #[must_use]
    pub const fn has_v2(self) -> bool {
        self.major == 3 && self.minor <= 5
    }

    /// The operator can set the maximum number of learners. Older versions allow one.
    #[must_use]
    pub const fn has_learners_max(self) -> bool {
        self.minor >= 6
    }

    /// Rules for showing users and roles.
    pub(crate) const fn auth_rules(self) -> auth::Rules {
        auth::Rules { shows_root_rights: self.minor >= 6, status_is_public: self.minor >= 7 }
    }

    /// A `client-api-version` that is not text is refused.
    #[must_use]
    pub const fn checks_client_version(self) -> bool {
        self.minor >= 6
    }

    /// Members on which no client waits apply a txn without its top-level ranges, up to 3.6.
    #[must_use]
    pub const fn strips_txn_ranges(self) -> bool {
        self.minor <= 6
    }

    /// The ConfChanges that add the members of a new cluster are encoded without their id of zero, from 3.7 on.
    #[must_use]
    pub const fn omits_bootstrap_ids(self) -> bool {
        self.minor >= 7
    }

    /// Lease revocations can have priority.
    #[must_use]
    pub const fn has_priorities(self) -> bool {
        self.minor >= 7
    }

    /// Metrics include the duration of each kind of request, and of sending watch responses.
    #[must_use]
    pub const fn times_requests(self) -> bool {
        self.minor >= 7
    }

    /// A cluster of this version stores lease checkpoints without a flag.
    pub(crate) const fn persists_checkpoints(self) -> bool {
        self.minor >= 6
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
            ("3.8.0", None),
        ] {
            let found = Version::parse(release).unwrap().safe_upgrade();
            assert_eq!(found, upgrade.and_then(Version::parse), "{release}");
        }
        assert_eq!(Version::EMULATED.map(Version::safe_upgrade), [None; 3]);
    }

    #[test]
    fn cluster_version_selects_the_emulated_release() {
        for (cluster, release) in [
            (Version::v3(0, 0), Some("3.5.37")),
            (Version::v3(5, 0), Some("3.5.37")),
            (Version::v3(6, 0), Some("3.6.18")),
            (Version::v3(7, 0), Some("3.7.5")),
            (Version::v3(8, 0), None),
            (Version { major: 4, minor: 0, patch: 0 }, None),
        ] {
            let found = Version::emulated_for(cluster).map(|version| version.to_string());
            assert_eq!(found.as_deref(), release, "{cluster}");
        }
    }
}
