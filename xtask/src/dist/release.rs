//! Names and numbers of a release.
//!
//! A release has two numbers: that of the etcd release that a new cluster emulates, and our own. All names begin with etcd's, so that
//! scripts that look for a version of etcd find it: `3.5.36-retcd0.1`.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, bail};

use super::tools;

/// The file with etcd's numbers, and the text before the first of them.
const ETCD_VERSION_FILE: &str = "crates/base/versions/src/behaviour.rs";
const ETCD_VERSION_START: &str = "emulated: Version::v3(";

/// A release for one architecture.
pub(super) struct Release {
    /// Number of the emulated etcd release, `3.5.36`.
    pub(super) etcd: String,
    /// Numbers of the later releases that can be emulated, oldest first.
    pub(super) later_etcd: Vec<String>,
    /// Our own number with our name, `retcd0.1`.
    pub(super) own: String,
    pub(super) architecture: &'static Architecture,
    /// Time of the commit, in seconds since 1970: the time of all files in packages.
    pub(super) time: String,
    /// The compression level of all packages.
    pub(super) gzip_level: u8,
}

/// The names of a processor architecture.
pub(super) struct Architecture {
    /// In Rust, and in rpm packages.
    pub(super) rust: &'static str,
    /// In Go, and so in etcd's releases; also in Debian packages and container images.
    pub(super) go: &'static str,
}

pub(super) const ARCHITECTURES: &[Architecture] =
    &[Architecture { rust: "x86_64", go: "amd64" }, Architecture { rust: "aarch64", go: "arm64" }];

impl Release {
    /// Reads the numbers from the source tree.
    pub(super) fn read(root: &Path, target: &str) -> Result<Self> {
        let source = fs::read_to_string(root.join(ETCD_VERSION_FILE))
            .with_context(|| format!("read {ETCD_VERSION_FILE}"))?;
        let rust = target.split('-').next().unwrap_or_default();
        let Some(architecture) = ARCHITECTURES.iter().find(|known| known.rust == rust) else {
            bail!("no packages for {target}: x86_64 and aarch64 are known");
        };
        let (etcd, later_etcd) = etcd_versions(&source)?;
        Ok(Self {
            etcd,
            later_etcd,
            own: own_version(env!("CARGO_PKG_VERSION")),
            architecture,
            time: tools::commit_time(root)?,
            gzip_level: 9,
        })
    }

    /// `3.5.36-retcd0.1`: as a Debian package's version and as an image's tag.
    pub(super) fn version(&self) -> String {
        format!("{}-{}", self.etcd, self.own)
    }

    /// `linux-amd64`.
    pub(super) fn platform(&self) -> String {
        format!("linux-{}", self.architecture.go)
    }

    /// `etcd-v3.5.36-retcd0.1-linux-amd64`: the archive's name without its ending, in etcd's scheme.
    pub(super) fn name(&self) -> String {
        format!("etcd-v{}-{}", self.version(), self.platform())
    }
}

/// Returns the number of the first emulated release, which is the one for new clusters, and those of the others.
fn etcd_versions(source: &str) -> Result<(String, Vec<String>)> {
    let mut versions = source.split(ETCD_VERSION_START).skip(1).map(|after| {
        let numbers = after.split_once(')').and_then(|(numbers, _)| numbers.split_once(", "));
        let (minor, patch) = numbers.with_context(|| {
            format!("{ETCD_VERSION_FILE} has no numbers after {ETCD_VERSION_START:?}")
        })?;
        Ok(format!("3.{minor}.{patch}"))
    });
    let first = versions.next();
    let first =
        first.with_context(|| format!("{ETCD_VERSION_FILE} has no {ETCD_VERSION_START:?}"))?;
    Ok((first?, versions.collect::<Result<_>>()?))
}

/// Returns our own number with our name, without a patch level of 0.
fn own_version(number: &str) -> String {
    format!("retcd{}", number.strip_suffix(".0").unwrap_or(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_names_begin_with_the_version_of_etcd() {
        let source = "emulated: Version::v3(5, 36), emulated: Version::v3(6, 17)";
        let (etcd, later_etcd) = etcd_versions(source).unwrap();
        assert_eq!(later_etcd, ["3.6.17"]);
        let release = Release {
            etcd,
            later_etcd,
            own: own_version("0.1.0"),
            architecture: &ARCHITECTURES[0],
            time: String::new(),
            gzip_level: 9,
        };
        assert_eq!(release.version(), "3.5.36-retcd0.1");
        assert_eq!(release.name(), "etcd-v3.5.36-retcd0.1-linux-amd64");
        assert_eq!(own_version("0.1.2"), "retcd0.1.2");
    }

    #[test]
    fn release_version_is_found_in_the_source_tree() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let source = fs::read_to_string(root.join(ETCD_VERSION_FILE)).unwrap();
        let (version, _) = etcd_versions(&source).unwrap();
        assert!(version.split('.').all(|number| number.parse::<u32>().is_ok()), "{version}");
    }
}
