//! Many leases that expire together, each with a key.

use std::ops::Range;
use std::time::{Duration, Instant};

use anyhow::Result;
use proto::etcdserverpb as pb;
use tokio::time::{sleep, sleep_until};

use super::{POLL_INTERVAL, STEP_TIMEOUT, for_each};
use crate::dataset::Dataset;
use crate::grpc::{self, Connection};

const LEASE_CALLERS: usize = 256;
/// Leases that are created to measure how long all will take. They do not expire.
const SAMPLE_LEASES: u32 = 2000;

/// Returns the time from the expiry of the leases until all their keys are deleted.
pub(super) async fn expire(connection: &Connection, count: u32) -> Result<Range<Instant>> {
    let keys = Dataset::new("leased", count.try_into()?, 100);
    let remaining = pb::RangeRequest { count_only: true, ..keys.list() };
    let expiry = grant_together(connection, keys).await?;
    sleep_until(expiry.into()).await;
    while connection.call::<pb::RangeResponse>(grpc::RANGE, &remaining).await?.count > 0 {
        sleep(POLL_INTERVAL).await;
    }
    Ok(expiry..Instant::now())
}

/// Stores the keys with leases that expire together, some seconds after the last grant. Returns that time.
pub(crate) async fn grant_together(connection: &Connection, keys: Dataset) -> Result<Instant> {
    let count = u32::try_from(keys.count())?;
    let (begun, sample) = (Instant::now(), count.min(SAMPLE_LEASES));
    grant(connection, Dataset::new("sample", sample.try_into()?, 100), begun + STEP_TIMEOUT)
        .await?;
    let expiry = Instant::now() + begun.elapsed() * 2 * count / sample + Duration::from_secs(4);
    grant(connection, keys, expiry).await?;
    if let Some(late) = Instant::now().checked_duration_since(expiry) {
        eprintln!(
            "the last lease was granted {late:.1?} late, which adds to the time of the expiry"
        );
    }
    Ok(expiry)
}

/// Puts each key on a lease of its own. TTLs are whole seconds, so the leases expire within the second after `expiry`.
async fn grant(connection: &Connection, keys: Dataset, expiry: Instant) -> Result<()> {
    let connection = connection.clone();
    for_each(keys.count(), LEASE_CALLERS, async move |index| {
        let ttl = expiry.saturating_duration_since(Instant::now());
        let grant = pb::LeaseGrantRequest { ttl: i64::try_from(ttl.as_secs())? + 1, id: 0 };
        let lease = connection.call::<pb::LeaseGrantResponse>(grpc::LEASE_GRANT, &grant).await?.id;
        let put = pb::PutRequest { lease, ..keys.put(index) };
        connection.call::<pb::PutResponse>(grpc::PUT, &put).await.map(drop)
    })
    .await
}
