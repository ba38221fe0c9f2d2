//! Samples the metrics that have a history, and ages the list of the slowest requests.

use std::sync::Arc;

use crate::observe::history::{History, INTERVAL};
use crate::observe::traffic::Traffic;
use crate::ops::facts;
use crate::state::{RaftNode, Storage};

/// A slow request is listed for one to two periods of this many samples.
const SLOWEST_PERIOD_SAMPLES: u32 = 30;

/// Runs as long as the member.
pub(crate) async fn run(
    history: Arc<History>,
    raft: RaftNode,
    traffic: Arc<Traffic>,
    storage: Storage,
) {
    loop {
        for _ in 0..SLOWEST_PERIOD_SAMPLES {
            tokio::time::sleep(INTERVAL).await;
            history.push(facts::sample(&raft, &traffic, &storage));
        }
        traffic.age_slowest();
    }
}
