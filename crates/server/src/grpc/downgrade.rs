//! Downgrade of the cluster by one minor version: validate, enable and cancel.
//!
//! While a downgrade is enabled, the leader lowers the cluster version. After that, members can be restarted with the older
//! version. When all members run it, the leader ends the downgrade ([`crate::tasks::cluster_version`]).
//!
//! Upstream: `server/etcdserver/v3_server.go`, `version/version.go` (3.5.30, 3.6.14).

use machine::Version;
use proto::etcdserverpb::DowngradeRequest;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::etcdserverpb::internal_raft_request::Request as Op;
use proto::membershippb::DowngradeInfoSetRequest;
use rpc::errors::Error;
use tonic::Status;

use super::status;
use crate::state::Server;

/// Carries out the request, and returns the cluster version as the response shows it.
pub(crate) async fn carry_out(
    server: &Server,
    request: &DowngradeRequest,
) -> Result<String, Status> {
    match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Validate) => {
            let (_, cluster) = validate(server, &request.version).await?;
            Ok(answer(server, cluster))
        }
        Ok(DowngradeAction::Enable) => {
            let (target, _) = validate(server, &request.version).await?;
            set(server, Some(target)).await?;
            // In etcd 3.5, enable and cancel take effect but send no response, and the client's call times out. Here both
            // answer.
            Ok(answer(server, cluster_version(server)?))
        }
        Ok(DowngradeAction::Cancel) => {
            let cancelled = cancel(server).await;
            if server.local.version.minor < 6 {
                cancelled?;
            } else if let Err(error) = cancelled {
                tracing::warn!(error = error.message(), "failed to cancel downgrade");
            }
            Ok(answer(server, cluster_version(server)?))
        }
        Err(_) => Err(Error::UnknownMethod.into()),
    }
}

/// Ends a downgrade, whether it is complete or not.
pub(crate) async fn cancel(server: &Server) -> Result<(), Status> {
    server.raft.linearizable().await.map_err(|refusal| status::of(&refusal))?;
    if !server.cluster.get().membership.downgrade().enabled {
        return Err(Error::NoInflightDowngrade.into());
    }
    set(server, None).await
}

/// Checks that a downgrade to `target` may begin. Returns the parsed target and the cluster version.
async fn validate(server: &Server, target: &str) -> Result<(Version, Version), Status> {
    let target = parse_target(target).ok_or(Error::WrongDowngradeVersionFormat)?;
    if server.local.version.minor >= 6 {
        cluster_version(server)?;
    }
    server.raft.linearizable().await.map_err(|refusal| status::of(&refusal))?;
    let cluster = cluster_version(server)?;
    if target != cluster.one_below() {
        return Err(Error::InvalidDowngradeTargetVersion.into());
    }
    if server.cluster.get().membership.downgrade().enabled {
        return Err(Error::DowngradeInProcess.into());
    }
    Ok((target, cluster))
}

async fn set(server: &Server, target: Option<Version>) -> Result<(), Status> {
    let request = DowngradeInfoSetRequest {
        enabled: target.is_some(),
        ver: target.map(|target| target.to_string()).unwrap_or_default(),
    };
    let set = server.raft.propose(Op::DowngradeInfoSet(request).into()).await;
    set.map(drop).map_err(|refusal| status::of(&refusal))
}

fn cluster_version(server: &Server) -> Result<Version, Status> {
    let version = server.cluster.get().membership.version();
    version.ok_or_else(|| Error::ClusterVersionUnavailable.status(server.local.version.minor))
}

/// Formats the cluster version for the response: `3.5.0` in 3.5, `3.6` in later versions.
fn answer(server: &Server, cluster: Version) -> String {
    if server.local.version.minor < 6 {
        cluster.to_string()
    } else {
        format!("{}.{}", cluster.major, cluster.minor)
    }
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
