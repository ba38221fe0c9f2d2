//! `cluster-health`: asks every member for its health.

use std::time::Duration;

use serde_json::Value;

use super::cluster::{Cluster, Member};
use super::syntax::Invocation;
use super::watch::until_interrupted;
use super::{Failure, Outcome};
use crate::terminal;

/// Pause between two checks of `--forever`.
const PAUSE: Duration = Duration::from_secs(10);

pub(super) async fn check(invocation: &Invocation) -> Outcome {
    super::refuse_surplus(invocation, 0)?;
    let mut cluster = Cluster::open_without_sync(&invocation.globals).await?;
    cluster.show_endpoints();
    let members = cluster.members(None).await.map_err(|error| {
        terminal::out_line("cluster may be unhealthy: failed to list members");
        Failure::of_call(&error)
    })?;
    let forever = invocation.flags.bool("forever");
    let checking = async {
        loop {
            let mut healthy = 0;
            for member in &members {
                healthy += usize::from(is_healthy(&cluster, member).await);
            }
            let all = healthy == members.len();
            terminal::out_line(match healthy {
                _ if all => "cluster is healthy",
                0 => "cluster is unavailable",
                _ => "cluster is degraded",
            });
            if !forever {
                let unhealthy = Failure { exit: 5, text: String::new() };
                return if all { Ok(()) } else { Err(unhealthy) };
            }
            terminal::out(b"\nnext check after 10 second...\n\n");
            tokio::time::sleep(PAUSE).await;
        }
    };
    match forever {
        true => until_interrupted(checking).await,
        false => checking.await,
    }
}

/// Asks the first URL of a member that answers.
async fn is_healthy(cluster: &Cluster, member: &Member) -> bool {
    let Member { id, client_urls, .. } = member;
    if client_urls.is_empty() {
        let reason = "no available published client urls";
        terminal::out_line(&format!("member {id} is unreachable: {reason}"));
        return false;
    }
    for url in client_urls {
        let answer = cluster.read(&format!("{url}/health")).await;
        match answer.and_then(|body| parse(&body)) {
            Ok(true) => {
                terminal::out_line(&format!(
                    "member {id} is healthy: got healthy result from {url}"
                ));
                return true;
            }
            Ok(false) => {
                terminal::out_line(&format!(
                    "member {id} is unhealthy: got unhealthy result from {url}"
                ));
                return false;
            }
            Err(error) => terminal::out_line(&format!(
                "failed to check the health of member {id} on {url}: {error}"
            )),
        }
    }
    let urls = client_urls.join(" ");
    terminal::out_line(&format!("member {id} is unreachable: [{urls}] are all unreachable"));
    false
}

/// Reads `{"health":"true"}`. Old servers write the truth without quotes.
fn parse(body: &[u8]) -> Result<bool, String> {
    let answer: Value = serde_json::from_slice(body).map_err(|error| error.to_string())?;
    Ok(answer.get("health").is_some_and(|health| *health == "true" || *health == true))
}
