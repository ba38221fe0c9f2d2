//! The etcd version that `etcdutl` and `etcdctl` stand for: that of the variable that sets the server's version, or else that of their
//! version archive, or else that of the members if a command [knows it](follow), or else 3.5.
//!
//! It decides what the tools say where versions differ, and nothing else: they have the commands and flags of all versions.

use std::sync::OnceLock;

use cmdline::{Action, Command, Flag, Flags, Kind, flag, group};
use machine::Version;

/// The variable that `etcd` reads too.
const VARIABLE: &str = "ETCD_EMULATED_VERSION";

/// See [`follow`].
static OF_MEMBERS: OnceLock<Version> = OnceLock::new();

/// The flags of the command `version`. Scripts parse its output, so the build is shown only on request.
const FLAGS: &[Flag] =
    &[flag("build", Kind::Bool, "false", "also show the commit and the version of retcd")];

/// Makes the command `version`, with this description.
#[must_use]
pub fn command(short: &'static str) -> Command {
    Command { flags: FLAGS, action: Action::Version, ..group("version", short, Vec::new()) }
}

/// The release that the tools stand for. An unknown version is not an error here, since no tool has to have it.
#[must_use]
pub fn emulated() -> Version {
    chosen().or(OF_MEMBERS.get().copied()).unwrap_or(Version::EMULATED[0])
}

/// Returns the version of the variable, or else that of the archive.
fn chosen() -> Option<Version> {
    of_minor(&std::env::var(VARIABLE).unwrap_or_default()).or_else(config_reader::stamped_version)
}

/// Takes the lowest of the members' versions for the command's output, unless a version is chosen. A script for a cluster of 3.7 was written
/// with the etcdctl of 3.7, and reads its columns.
pub fn follow<'a>(versions: impl Iterator<Item = &'a str>) {
    if let (None, Some(lowest)) = (chosen(), versions.filter_map(of_minor).min()) {
        OF_MEMBERS.get_or_init(|| lowest);
    }
}

/// Returns [`emulated`] in the binaries of a version archive, and otherwise that of [`follow`], or 3.5.
///
/// The image sets the variable for the server, and scripts there rely on the outputs of 3.5. So most outputs follow this version.
#[must_use]
pub fn of_archive() -> Version {
    match config_reader::stamped_version() {
        Some(_) => emulated(),
        None => OF_MEMBERS.get().copied().unwrap_or(Version::EMULATED[0]),
    }
}

/// The release of a minor version, which is `3.6` or a whole version.
pub(crate) fn of_minor(text: &str) -> Option<Version> {
    let asked = Version::parse(text).or_else(|| Version::parse(&format!("{text}.0")))?;
    Version::EMULATED.into_iter().find(|known| asked.of_cluster() == known.of_cluster())
}

/// The output of the command `version` of a tool that was built from `commit`.
#[must_use]
pub fn banner(tool: &str, flags: &Flags, commit: &str) -> String {
    let version = emulated();
    let Version { major, minor, .. } = version;
    let text = format!("{tool} version: {version}\nAPI version: {major}.{minor}\n");
    if !flags.bool("build") {
        return text;
    }
    format!("{text}Git SHA: {commit}\nretcd Version: {}\n", env!("CARGO_PKG_VERSION"))
}
