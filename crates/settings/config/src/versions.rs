//! The range of etcd versions that have a flag or a key of the configuration file.

use std::fmt;

use versions::Version;

/// A range of minor versions. It stays open unless etcd has removed the flag, so a new release inherits all other flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Versions {
    first: Version,
    last: Option<Version>,
}

impl Versions {
    /// All emulated versions, and later ones.
    pub const ALL: Self = Self { first: Version::EMULATED[0].of_cluster(), last: None };

    /// Makes 3.`minor` the first version.
    pub const fn since(self, minor: u32) -> Self {
        Self { first: Version::v3(minor, 0), ..self }
    }

    /// Makes 3.`minor` the last version.
    pub const fn until(self, minor: u32) -> Self {
        Self { last: Some(Version::v3(minor, 0)), ..self }
    }

    /// Returns whether the range has this version.
    pub fn contains(self, version: Version) -> bool {
        let version = version.of_cluster();
        self.first <= version && self.last.is_none_or(|last| version <= last)
    }

    /// Formats the range as `3.6 to 3.7`, even if it has only one version.
    pub fn span(self) -> String {
        format!("{} to {}", self.first.major_minor(), self.last_known().major_minor())
    }

    /// Returns the last version, or the newest emulated one if the range is open.
    fn last_known(self) -> Version {
        self.last.unwrap_or(Version::NEWEST.of_cluster())
    }
}

/// Writes `3.5` or `3.6 to 3.7`.
impl fmt::Display for Versions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.first == self.last_known() {
            true => f.write_str(&self.first.major_minor()),
            false => f.write_str(&self.span()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_includes_all_patch_levels_of_its_last_version() {
        let range = Versions::ALL.since(6).until(6);
        let found = [5, 6, 7].map(|minor| range.contains(Version::v3(minor, 9)));
        assert_eq!(found, [false, true, false]);
        assert_eq!(range.to_string(), "3.6");
        assert_eq!(Versions::ALL.until(6).to_string(), "3.5 to 3.6");
    }
}
