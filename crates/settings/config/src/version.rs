//! The etcd versions that the settings can name.

pub use versions::Version;

/// The version of new clusters by default. All later etcd versions can take over its data directories.
pub const NEW_CLUSTER: Version = Version::EMULATED[0];

/// Parses the value of `--emulated-version`: `3.5`, `3.6` or `3.7`.
///
/// # Errors
/// The text has none of these values. The error lists them.
pub fn parse_emulated(text: &str) -> Result<Version, String> {
    Version::EMULATED
        .into_iter()
        .find(|version| text == format!("{}.{}", version.major, version.minor))
        .ok_or_else(|| format!("--emulated-version is one of 3.5, 3.6 and 3.7, not {text:?}"))
}

/// Returns the error for `--enable-v2` with a version that has no v2 API.
#[must_use]
pub fn no_v2_api(version: Version) -> String {
    format!(
        "--enable-v2: etcd {version} has no v2 API; only a member of a 3.5 cluster serves it (--emulated-version=3.5). Leave the flag out, and \
         move keys of the v2 API to v3 with etcdutl migrate-v2"
    )
}
