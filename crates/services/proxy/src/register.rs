//! Registers the proxy: puts a key below the common prefix, with a lease that lasts as long as the proxy.
//!
//! If the lease expires, because of a network partition or a long pause, the proxy registers again with a new one.
//!
//! Upstream: `server/proxy/grpcproxy/register.go` and `client/v3/naming/endpoints` (3.6.16).

use std::time::Duration;

use bytes::Bytes;
use client::Client;
use proto::etcdserverpb::PutRequest;
use serde_json::json;

use crate::namespace::Namespace;

/// Pause before the proxy registers again. Same as upstream.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Where a proxy registers, and how long its key outlives it.
#[derive(Debug, Clone)]
pub struct Registration {
    /// Key prefix, which all proxies that list each other have in common.
    pub prefix: String,
    /// TTL of the lease in seconds.
    pub ttl: i64,
}

/// Returns the host name of this machine; empty if it is unknown.
pub(crate) fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

/// Keeps the proxy registered. Never returns.
pub(crate) async fn run(
    client: Client,
    namespace: Namespace,
    registration: Registration,
    address: String,
) {
    let key = namespace.key(&Bytes::from(format!("{}/{address}", registration.prefix)));
    let metadata = json!({ "name": host_name() }).to_string();
    // Formatted by hand: a JSON map would not keep etcd's order of the fields.
    let value = format!(r#"{{"Op":0,"Addr":{},"Metadata":{}}}"#, json!(address), json!(metadata));
    loop {
        match one_session(&client, &registration, &address, key.clone(), value.clone()).await {
            Ok(()) => {
                tracing::warn!("session expired; possible network partition or server restart");
                tracing::warn!("creating a new session to rejoin");
            }
            Err(error) => tracing::warn!(error = %error, "failed to create a session"),
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// Registers the proxy and renews the lease. Returns `Ok` when the lease has expired.
async fn one_session(
    client: &Client,
    registration: &Registration,
    address: &str,
    key: Bytes,
    value: String,
) -> client::Result<()> {
    let lease = client.lease_grant(registration.ttl, 0).await?.id;
    let put = PutRequest { key, value: value.into(), lease, ..PutRequest::default() };
    client.put_with(put).await?;
    tracing::info!(addr = address, lease_ttl = registration.ttl, "registered session with lease");
    let mut renewals = client.lease_keep_alive(lease);
    while let Some(renewed) = renewals.next().await {
        renewed?;
    }
    Ok(())
}
