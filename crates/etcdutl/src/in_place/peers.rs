//! Asks the other members who they are. Their peer ports answer without a quorum, and need only this member's own certificate.

use std::time::Duration;

use address::Url;
use automation::join::{Peer, Reply};
use automation::recovery::{self, Address, Data};
use cmdline::{Failure, Flags};
use ids::ClusterId;
use join_client::Requests;
use machine::Member;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::member::{Stopped, peer_urls};
use super::report;
use crate::Outcome;

/// Returns the other members in the data, in the settings, and in a backup that has this member.
pub(super) fn known(member: &Stopped, data: Option<&Data>, in_backup: &[Member]) -> Vec<Address> {
    let config = member.config();
    let in_backup = recovery::addresses(in_backup);
    recovery::former_peers(
        &peer_urls(config),
        data,
        &join_client::addresses(&config.initial_cluster),
        &in_backup,
    )
}

/// Runs requests with the member's certificates and credentials.
pub(super) fn with_requests<T>(
    member: &Stopped,
    send: impl AsyncFnOnce(&mut Requests<'_>) -> T,
) -> Result<T, Failure> {
    let config = member.config();
    let dialler = join_client::tool_dialler(config).map_err(Failure::error)?;
    let settings = join_client::settings(config);
    Ok(member
        .runtime
        .block_on(async { send(&mut Requests::new(config, &settings, &dialler)).await }))
}

/// Asks all of the list but this member itself.
pub(super) fn ask(member: &Stopped, list: &[Address]) -> Result<Vec<Peer>, Failure> {
    let config = member.config();
    let others = recovery::former_peers(&peer_urls(config), None, list, &[]);
    let dialler = join_client::tool_dialler(config).map_err(Failure::error)?;
    Ok(member.runtime.block_on(join_client::ask_with(dialler, others, config.peer_dial_limit())))
}

pub(super) fn report_all(peers: &[Peer]) -> Outcome {
    if peers.is_empty() {
        return report(
            "Peer",
            "none is named in its settings or its data, so CHECK YOURSELF whether other members run",
        );
    }
    for peer in peers {
        let state = match &peer.reply {
            Reply::Silent(error) => format!("does not answer: {error}"),
            Reply::Waiting(status) if status.has_old_data => {
                "waits to join, and has old data".to_owned()
            }
            Reply::Waiting(_) => "waits to join".to_owned(),
            Reply::Running { cluster_id, .. } => {
                let applied = peer.status.as_ref().and_then(|status| status.applied);
                let revision = applied.map(|(_, revision)| format!(", at revision {revision}"));
                format!(
                    "runs in cluster {}{}",
                    ClusterId(*cluster_id),
                    revision.unwrap_or_default()
                )
            }
        };
        report("Peer", &format!("{} at {} {state}", peer.name, peer.urls.join(",")))?;
    }
    Ok(())
}

/// The state of the other members when none runs with data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Others {
    /// Each has refused the connection, or waits to join.
    Stopped,
    /// Some may be cut off.
    Unknown,
}

impl Others {
    fn of(peers: &[Peer]) -> Self {
        let may_run = |peer: &Peer| match &peer.reply {
            // The refusal of an HTTP proxy says nothing about the member.
            Reply::Silent(error) => {
                !error.contains("connection refused") || error.contains("proxyconnect")
            }
            Reply::Waiting(_) | Reply::Running { .. } => false,
        };
        if peers.is_empty() || peers.iter().any(may_run) { Self::Unknown } else { Self::Stopped }
    }

    /// Returns how many of its upload intervals the old cluster must have let pass to count as down.
    pub(super) fn silent_intervals(self) -> u32 {
        match self {
            Self::Stopped => 1,
            Self::Unknown => 3,
        }
    }
}

/// Asks and lists the other members, and refuses a new cluster unless each is down or has no data.
pub(super) fn check_alone(
    member: &Stopped,
    data: Option<&Data>,
    flags: &Flags,
) -> Result<Others, Failure> {
    let peers = ask(member, &known(member, data, &[]))?;
    report_all(&peers)?;
    recovery::check_alone(&peers, data).map_err(|refusal| member.refused(&refusal))?;
    let others = Others::of(&peers);
    if flags.bool("ignore-unknown-peers") {
        return Ok(others);
    }
    let open =
        member.runtime.block_on(silent_with_open_port(&peers, member.config().peer_dial_limit()));
    if open.is_empty() {
        return Ok(others);
    }
    Err(Failure::error(format!(
        "nothing was changed, because these members may still run: {}. Their peer ports accept connections.\nIf the errors above are \
         about TLS, the cluster may be healthy, and a certificate expired, revoked or wrong. Run `etcdctl doctor` on the machines of \
         those members.\nIf the members hang, power their machines off. If the addresses lead to other programs, add \
         --ignore-unknown-peers.",
        open.join(", ")
    )))
}

/// Returns the peers that gave no answer, although a process listens at their URL. It may have refused this member's certificate.
async fn silent_with_open_port(peers: &[Peer], timeout: Duration) -> Vec<String> {
    let mut attempts = JoinSet::new();
    for peer in peers.iter().filter(|peer| matches!(peer.reply, Reply::Silent(_))) {
        for url in peer.urls.iter().flat_map(|url| Url::parse(url)) {
            let name = peer.name.clone();
            attempts.spawn(tokio::time::timeout(timeout, async move {
                let addresses = dial::resolve(url.tls_name(), url.port()).await.ok()?;
                TcpStream::connect(&addresses[..]).await.ok().map(|_| name)
            }));
        }
    }
    let mut names = Vec::from_iter(attempts.join_all().await.into_iter().flatten().flatten());
    names.sort();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_are_watched_longer_unless_all_others_have_refused_the_connection() {
        let refused = "connect: connection refused";
        for (errors, intervals) in
            [(&[refused, refused][..], 1), (&[refused, "timeout"], 3), (&[], 3)]
        {
            let peer = |error: &&str| Peer {
                name: "a".to_owned(),
                urls: Vec::new(),
                reply: Reply::Silent((*error).to_owned()),
                status: None,
            };
            let peers = Vec::from_iter(errors.iter().map(peer));
            assert_eq!(Others::of(&peers).silent_intervals(), intervals, "{errors:?}");
        }
    }
}
