//! The log of the process.

pub use logging::*;

/// Logs the version and the commit. Call it right after the log is installed: it is the first line of a member or a proxy.
pub fn build() {
    let (retcd_version, git_sha) = (server::version::OWN, server::version::commit());
    tracing::info!(retcd_version, git_sha, "starting retcd");
}
