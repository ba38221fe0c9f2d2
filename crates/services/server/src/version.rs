//! The etcd versions that a member can emulate, and the version and commit of this program.
//!
//! Clients and peers use a member's version to decide which requests it understands. So a member reports the etcd version
//! that it emulates. This version is chosen at the start and does not change while the member runs. It comes from the data
//! directory (`::bootstrap`), from the cluster that the member joins (`crate::member::joining`), or from
//! `--emulated-version`; a new cluster has `--initial-cluster-version`.
//! Afterwards it is in `Server` and in the state machine.

use std::sync::OnceLock;

pub use config::version::{NEW_CLUSTER, Version, parse_emulated};

/// The version of this program.
pub const OWN: &str = env!("CARGO_PKG_VERSION");

/// Set at run time, so that a new commit does not rebuild this crate.
static COMMIT: OnceLock<&str> = OnceLock::new();

/// Records the commit that the binary was built from. Call it first in `main`; later calls have no effect.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// Returns the commit that the binary was built from. It is `unknown` in an application that embeds members.
#[must_use]
pub fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or("unknown")
}

/// Returns the output of `etcd --version`: the four lines of etcd, which scripts read, then our own version. `emulated` is
/// the version of new clusters. Installers search for `etcd Version`, so our line must not contain that.
#[must_use]
pub fn banner(emulated: Version) -> String {
    format!(
        "etcd Version: {emulated}\nGit SHA: {}\nGo Version: none (retcd is written in Rust)\nGo OS/Arch: {}/{}\nretcd release: {OWN}\n",
        commit(),
        std::env::consts::OS,
        go_arch(),
    )
}

/// Returns Go's name for the processor architecture.
pub(crate) fn go_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}
