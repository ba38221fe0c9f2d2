//! Compacts as the Kubernetes API server does: every five minutes, at the revision of five minutes before.

use std::time::Duration;

use anyhow::Result;
use proto::etcdserverpb as pb;
use tokio::time::{Instant, sleep_until};

use super::revision;
use crate::access::Access;
use crate::grpc::{self, Connection};

const INTERVAL: Duration = Duration::from_secs(300);

/// The schedule, which lasts from one step to the next.
pub(super) struct Compactor {
    due: Instant,
    revision: Option<i64>,
}

impl Compactor {
    pub(super) fn new() -> Self {
        Self { due: Instant::now(), revision: None }
    }

    /// Runs until it fails or is dropped. `endpoints` are tried in order, because one member may be down.
    pub(super) async fn run(&mut self, endpoints: Vec<String>) -> Result<!> {
        loop {
            sleep_until(self.due).await;
            let connection = first_running(&endpoints).await?;
            let now = revision(&connection).await?;
            self.due = Instant::now() + INTERVAL;
            if let Some(revision) = self.revision.replace(now) {
                let request = pb::CompactionRequest { revision, physical: false };
                connection.call::<pb::CompactionResponse>(grpc::COMPACT, &request).await?;
                eprintln!("periodic compaction at revision {revision}");
            }
        }
    }
}

async fn first_running(endpoints: &[String]) -> Result<Connection> {
    for endpoint in endpoints {
        let open = async {
            let connection = Connection::open(endpoint, &Access::default()).await?;
            revision(&connection).await.map(|_| connection)
        };
        if let Ok(Ok(connection)) = tokio::time::timeout(Duration::from_secs(5), open).await {
            return Ok(connection);
        }
    }
    anyhow::bail!("no member responds")
}
