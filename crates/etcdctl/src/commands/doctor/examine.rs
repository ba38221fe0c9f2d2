//! Gets the facts of one member: from retcd's Operations service, or else from what etcd exposes.

use std::time::UNIX_EPOCH;

use client::{Client, Code};
use diagnosis::{Certificate, Facts, MemberInfo};

use crate::commands::operations::decode;
use crate::globals::Globals;

/// The facts of a member.
#[derive(Debug)]
pub(super) struct Examined {
    pub(super) facts: Facts,
    /// The missing facts, each with the reason.
    pub(super) limits: Vec<String>,
}

pub(super) async fn examine(globals: &Globals, endpoint: &str) -> Result<Examined, String> {
    let client = globals.operator_client_at(endpoint).await.map_err(|error| error.message())?;
    client
        .clone()
        .with_timeout(Some(globals.dial_timeout))
        .connected()
        .await
        .map_err(|error| short(&error))?;
    let refusal = match client.facts().await {
        Err(error) if matches!(error.code(), Code::DeadlineExceeded | Code::Unavailable) => {
            return Err(short(&error));
        }
        Err(error) => error,
        response @ Ok(_) => return Ok(Examined { facts: decode(response)?, limits: Vec::new() }),
    };
    let mut examined = from_metrics(&client).await?;
    if refusal.code() != Code::Unimplemented {
        examined.facts.is_retcd = true;
        examined.limits.push(format!(
            "backups, most certificates and settings, which need root: {}",
            refusal.message()
        ));
    }
    if let Err(error) = add_status(globals, endpoint, &mut examined.facts).await {
        examined.limits.push(format!("alarms and the member list: {}", error.message()));
    }
    Ok(examined)
}

/// Returns the reason of a failed connection without gRPC's wrapping.
fn short(error: &client::Error) -> String {
    let message = error.message();
    let reason =
        message.split_once("Error while dialing: ").map(|(_, reason)| reason.trim_end_matches('"'));
    reason.unwrap_or(&message).to_owned()
}

async fn from_metrics(client: &Client) -> Result<Examined, String> {
    let (page, certificate) = client
        .metrics_and_certificate()
        .await
        .map_err(|error| format!("/metrics: {}", error.message()))?;
    let now = UNIX_EPOCH.elapsed().unwrap_or_default();
    let mut facts = Facts::of_metrics(&page, now.as_secs_f64())
        .ok_or("its /metrics are not those of a member")?;
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    let describe = |found: tls::Validity| {
        Certificate::new("cert-file".to_owned(), found.not_before..found.not_after, now)
    };
    facts.certificates.extend(certificate.map(describe));
    Ok(Examined { facts, limits: Vec::new() })
}

/// Adds what only gRPC calls give. Their login needs a quorum.
async fn add_status(globals: &Globals, endpoint: &str, facts: &mut Facts) -> client::Result<()> {
    let client = globals.quiet_client_at(&[endpoint.to_owned()]).await?;
    let status = client.status().await?;
    facts.cluster_id =
        status.header.map(|header| format!("{:x}", header.cluster_id)).unwrap_or_default();
    facts.alarms = Some(status.errors.iter().filter_map(|error| alarm(error)).collect());
    if !status.is_learner {
        let info = |member: proto::etcdserverpb::Member| MemberInfo {
            id: format!("{:x}", member.id),
            name: member.name,
            is_learner: member.is_learner,
            client_urls: member.client_urls,
        };
        facts.members = client.member_list(false).await?.members.into_iter().map(info).collect();
    }
    Ok(())
}

/// Reads an error of a status such as `memberID:7 alarm:NOSPACE`. Unlike `alarm list`, a status needs no quorum.
fn alarm(error: &str) -> Option<(String, String)> {
    let field = |name| error.split_whitespace().find_map(|field| field.strip_prefix(name));
    let id: u64 = field("memberID:").map_or(Some(0), |id| id.parse().ok())?;
    Some((format!("{id:x}"), field("alarm:")?.to_owned()))
}
