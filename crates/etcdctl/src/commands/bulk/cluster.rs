//! The calls to the cluster, repeated while it is unavailable.

use std::time::Duration;

use bytes::Bytes;
use client::Client;
use ids::ClusterId;
use proto::etcdserverpb::{RangeRequest, ResponseHeader};
use rpc::errors::Error as Etcd;
use tokio::time::Instant;

use crate::Failure;
use crate::commands::concurrency::Interrupted;
use crate::commands::errors::may_pass;
use crate::terminal;

/// Time for which a failed request is repeated. It covers an election or the restart of a member.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(250);

pub(crate) struct Cluster {
    pub(crate) client: Client,
    pub(crate) id: u64,
    interrupted: Option<Interrupted>,
}

/// The time of the first of consecutive failures.
#[derive(Default)]
pub(crate) struct Outage(Option<Instant>);

impl Cluster {
    /// Returns the cluster, its revision, and the number of keys in a range. This call is not repeated, so that wrong endpoints fail as in
    /// other commands.
    pub(crate) async fn open(
        client: Client,
        (key, range_end): (Bytes, Bytes),
    ) -> Result<(Self, i64, u64), Failure> {
        let count = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
        let response = client.range(count).await;
        let response = response.map_err(|error| Failure::error(explain(&error)))?;
        let header = response.header.unwrap_or_default();
        let cluster = Self { client, id: header.cluster_id, interrupted: None };
        Ok((cluster, header.revision, response.count.unsigned_abs()))
    }

    pub(crate) fn stop_on(&mut self, interrupted: Interrupted) {
        self.interrupted = Some(interrupted);
    }

    pub(crate) fn is_interrupted(&self) -> bool {
        self.interrupted.as_ref().is_some_and(|interrupted| *interrupted.borrow())
    }

    /// Fails if a response is from another cluster than the first one.
    pub(crate) fn check(&self, header: Option<&ResponseHeader>) -> Result<(), String> {
        match header.map(|header| header.cluster_id) {
            Some(id) if id != self.id => Err(format!(
                "the endpoints belong to different clusters, {} and {}: check --endpoints",
                ClusterId(self.id),
                ClusterId(id)
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Repeats a read while the cluster is unavailable.
    pub(crate) async fn read<T>(
        &self,
        call: impl AsyncFn(&Client) -> client::Result<T>,
    ) -> client::Result<T> {
        let mut outage = Outage::default();
        loop {
            match call(&self.client).await {
                Err(error) if may_pass(&error) => self.pause(&mut outage, error).await?,
                outcome => return outcome,
            }
        }
    }

    /// Waits before the next attempt. Returns `error` if there is none.
    pub(crate) async fn pause(
        &self,
        outage: &mut Outage,
        error: client::Error,
    ) -> client::Result<()> {
        if self.is_interrupted() {
            return Err(error);
        }
        let began = outage.0.get_or_insert_with(|| {
            terminal::error_line(&format!("Retrying for up to a minute: {}", explain(&error)));
            Instant::now()
        });
        if began.elapsed() >= RETRY_TIMEOUT {
            return Err(error);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        Ok(())
    }

    pub(crate) async fn has_lease(&self, id: i64) -> client::Result<bool> {
        let response = self.read(async |client| client.lease_time_to_live(id, false).await).await?;
        Ok(response.ttl >= 0)
    }
}

/// Returns the text of an error, with the reason for a timeout or with advice.
pub(crate) fn explain(error: &client::Error) -> String {
    let text = error.to_string();
    let advice = if error.etcd() == Some(Etcd::NoSpace) {
        "free space or raise the quota, then run 'etcdctl alarm disarm'".to_owned()
    } else if text.contains(&error.message()) {
        return text;
    } else {
        error.message()
    };
    format!("{text} ({advice})")
}
