//! Downgrade of the cluster by one minor version: validate, enable and cancel.
//!
//! While a downgrade is enabled, the leader lowers the cluster version. After that, members can be restarted with the older
//! version. When all members run it, the leader ends the downgrade (`tasks::cluster_version`).
//!
//! Upstream: `server/etcdserver/v3_server.go`, `version/version.go` (3.5.30, 3.6.14).

use machine::Version;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::membershippb::DowngradeInfoSetRequest;

use crate::state::{Refusal, Server};

/// Why a downgrade was not validated, enabled or cancelled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DowngradeError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("etcdserver: wrong downgrade target version format")]
    MalformedTarget,
    /// The target is not one minor version below the cluster version.
    #[error("etcdserver: invalid downgrade target version")]
    InvalidTarget,
    #[error("etcdserver: cluster version not found during downgrade")]
    NoClusterVersion,
    #[error("etcdserver: cluster has a downgrade job in progress")]
    InProgress,
    #[error("etcdserver: no inflight downgrade job")]
    NotInProgress,
}

/// Checks that a downgrade to `target` may begin. Returns the cluster version.
pub(crate) async fn validate(server: &Server, target: &str) -> Result<Version, DowngradeError> {
    let target = parse_target(target).ok_or(DowngradeError::MalformedTarget)?;
    if server.local.version.downgrade_checks_version_first() {
        cluster_version(server)?;
    }
    server.raft.linearizable().await?;
    let cluster = cluster_version(server)?;
    if target != cluster.one_below() {
        return Err(DowngradeError::InvalidTarget);
    }
    if is_enabled(server) {
        return Err(DowngradeError::InProgress);
    }
    Ok(cluster)
}

/// Begins a downgrade to `target`.
pub(crate) async fn enable(server: &Server, target: &str) -> Result<(), DowngradeError> {
    let target = validate(server, target).await?.one_below();
    set(server, Some(target)).await
}

/// Ends a downgrade, whether it is complete or not.
pub(crate) async fn cancel(server: &Server) -> Result<(), DowngradeError> {
    server.raft.linearizable().await?;
    if !is_enabled(server) {
        return Err(DowngradeError::NotInProgress);
    }
    set(server, None).await
}

/// Returns the cluster version as this member has applied it.
pub(crate) fn cluster_version(server: &Server) -> Result<Version, DowngradeError> {
    server.cluster.get().membership.version().ok_or(DowngradeError::NoClusterVersion)
}

fn is_enabled(server: &Server) -> bool {
    server.cluster.get().membership.downgrade().enabled
}

async fn set(server: &Server, target: Option<Version>) -> Result<(), DowngradeError> {
    let request = DowngradeInfoSetRequest {
        enabled: target.is_some(),
        ver: target.map(|target| target.to_string()).unwrap_or_default(),
    };
    server.raft.propose(Op::DowngradeInfoSet(request).into()).await?;
    Ok(())
}

/// Parses `major.minor` or a semantic version. Only the major and minor numbers are used.
fn parse_target(text: &str) -> Option<Version> {
    // A suffix (`-rc.1`, `+build`) is allowed only after three numbers.
    let end = text.find(['-', '+']).unwrap_or(text.len());
    let (numbers, suffix) = text.split_at(end);
    let parts: Vec<&str> = numbers.split('.').collect();
    if parts.len() != 3 && (parts.len() != 2 || !suffix.is_empty()) {
        return None;
    }
    let numbers: Vec<u32> = parts.iter().map(|part| parse_number(part)).collect::<Option<_>>()?;
    let (&major, &minor) = (numbers.first()?, numbers.get(1)?);
    Some(Version { major, minor, patch: 0 })
}

fn parse_number(text: &str) -> Option<u32> {
    text.bytes().all(|byte| byte.is_ascii_digit()).then(|| text.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downgrade_target_is_a_version_with_or_without_patch() {
        for text in ["3.5", "3.5.0", "3.5.17", "3.5.0-rc.1", "3.5.0+build"] {
            assert_eq!(parse_target(text), Some(Version::v3(5, 0)), "{text}");
        }
        for text in ["", "3", "x", "v3.5", "3.5.", "3.5.x", "3.5.0.0", "3.-5", "+3.5", "3.5-rc.1"] {
            assert_eq!(parse_target(text), None, "{text}");
        }
    }
}
