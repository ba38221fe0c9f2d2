//! Samples the metrics that have a history, and ages the list of the slowest requests.

use std::sync::Arc;

use crate::observe::history::INTERVAL;
use crate::ops::facts;
use crate::state::Server;

/// A slow request is listed for one to two periods of this many samples.
const SLOWEST_PERIOD_SAMPLES: u32 = 30;

/// Runs as long as the member.
pub(crate) async fn run(server: Arc<Server>) {
    loop {
        for _ in 0..SLOWEST_PERIOD_SAMPLES {
            tokio::time::sleep(INTERVAL).await;
            server.history.push(facts::sample(&server));
        }
        server.traffic.age_slowest();
    }
}
