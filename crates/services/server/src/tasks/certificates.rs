//! Looks at the TLS files between handshakes, so that the metrics are current and the last good content is the newest one.

use std::sync::Arc;
use std::time::Duration;

use crate::config::Config;
use crate::state::certificates::Certificates;

/// Shorter than a usual scrape interval.
const INTERVAL: Duration = Duration::from_secs(10);

pub(crate) async fn run(certificates: Arc<Certificates>, config: Arc<Config>) {
    loop {
        let (certificates, config) = (Arc::clone(&certificates), Arc::clone(&config));
        // The task fails only when the runtime shuts down.
        let _ = tokio::task::spawn_blocking(move || certificates.refresh(&config)).await;
        tokio::time::sleep(INTERVAL).await;
    }
}
