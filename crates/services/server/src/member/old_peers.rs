//! Refuses a restart if most voters run a release of retcd that is too old. [`automation::releases`] has the rule.
//!
//! Only a response of a member of this cluster counts. A silent voter, etcd, and the first commits of retcd, which look like etcd, are not
//! too old. The check ends as soon as the result is certain, so one silent voter of three does not delay the start.

use std::time::Duration;

use automation::{PeerStatus, releases};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use ids::{ClusterId, MemberId};
use machine::Member;
use peer::PeerClient;

use super::bootstrap::StartError;
use crate::ops::facts;

/// Time for a peer's facts. It needs up to three seconds itself if another member is down.
const FACTS_TIMEOUT: Duration = Duration::from_secs(4);

/// Asks the other voters among `members` for their releases.
pub(super) async fn check(
    client: &PeerClient,
    cluster_id: ClusterId,
    own_id: MemberId,
    members: &[Member],
) -> Result<(), StartError> {
    let mut voters = 0;
    let mut pending = FuturesUnordered::new();
    for voter in members.iter().filter(|member| !member.is_learner) {
        voters += 1;
        if voter.id != own_id.0 {
            pending.push(describe_if_old(client, cluster_id, voter));
        }
    }
    let needed = releases::old_voters_to_refuse(voters);
    let mut old = Vec::new();
    while old.len() < needed {
        if old.len() + pending.len() < needed {
            return Ok(());
        }
        old.extend(pending.next().await.flatten());
    }
    old.sort();
    Err(StartError::OldPeers(old.join(", ")))
}

/// Returns a text such as `etcd-2 runs retcd 0.4.0`, if the member's release is too old.
async fn describe_if_old(
    client: &PeerClient,
    cluster_id: ClusterId,
    member: &Member,
) -> Option<String> {
    for url in &member.peer_urls {
        match peer::ask_status(client, url, cluster_id).await {
            PeerStatus::Unreachable => continue,
            // Only releases before 0.6 send no origin. The facts take longer than the status.
            PeerStatus::Known(status) if status.origin.is_none() => {}
            PeerStatus::Known(_) | PeerStatus::Unsupported => return None,
        }
        let release = ask_release(client, cluster_id, url).await?;
        let is_old = !releases::is_supported(&release)?;
        return is_old.then(|| format!("{} runs retcd {release}", member.name));
    }
    None
}

/// Reads only the build from the facts, whose other fields may have had other types.
async fn ask_release(client: &PeerClient, cluster_id: ClusterId, url: &str) -> Option<String> {
    let response = client.get(url, facts::PATH, FACTS_TIMEOUT).await;
    let response = response
        .inspect_err(|error| tracing::debug!(url, %error, "failed to get a member's release"))
        .ok()?;
    if !response.status.is_success() || response.cluster_id() != Some(cluster_id) {
        return None;
    }
    let facts: serde_json::Value = serde_json::from_slice(&response.body).ok()?;
    // The first release does not report its build.
    Some(facts["build"]["version"].as_str().unwrap_or("0.1.0").to_owned())
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use tokio::net::TcpListener;
    use tokio::sync::watch;

    use super::*;

    /// Checks the start of member 1 of cluster 7. Each other voter has a cluster ID and a release, or never responds.
    async fn start_beside(others: &[Option<(u64, &str)>]) -> Result<(), String> {
        let (_stop, stopping) = watch::channel(false);
        let mut members = vec![Member { id: 1, ..Member::default() }];
        let mut silent = Vec::new();
        for (id, other) in (2..).zip(others) {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let peer_urls = vec![format!("http://{}", listener.local_addr().unwrap())];
            members.push(Member { id, name: format!("m{id}"), peer_urls, ..Member::default() });
            let Some((cluster_id, release)) = *other else {
                silent.push(listener);
                continue;
            };
            // This is a valid status too.
            let body = serde_json::json!({ "build": { "version": release } }).to_string();
            let response = (peer::cluster_header(ClusterId(cluster_id)), body);
            let routes = Router::new().fallback(move || std::future::ready(response.clone()));
            let timeouts = peer::Timeouts::DEFAULT;
            tokio::spawn(peer::serve(timeouts, listener, None, routes, None, stopping.clone()));
        }
        let client = PeerClient::new(peer::Dialler::new(FACTS_TIMEOUT, None));
        check(&client, ClusterId(7), MemberId(1), &members).await.map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn start_is_refused_only_if_a_majority_runs_a_release_that_is_too_old() {
        let old = Some((7, "0.4.0"));
        let refusal = start_beside(&[old, Some((7, "0.2.0"))]).await.unwrap_err();
        assert!(refusal.contains("m2 runs retcd 0.4.0, m3 runs retcd 0.2.0"), "{refusal}");
        let previous = releases::oldest();
        for other in [Some((7, previous.as_str())), Some((8, "0.4.0"))] {
            assert_eq!(start_beside(&[old, other]).await, Ok(()), "{other:?}");
        }
        assert_eq!(start_beside(&[old, None]).await, Ok(()));
        assert_eq!(start_beside(&[old]).await, Ok(()), "the quorum needs this member");
    }
}
