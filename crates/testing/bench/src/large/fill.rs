//! Fills and ages the database.
//!
//! In a fresh file, the order of the keys is that of the file, which is the best case for every job. So each round of ageing updates
//! random objects and compacts, and the next round reuses the freed pages. All rounds together make as many updates as there are objects.

use std::rc::Rc;

use anyhow::Result;
use proto::etcdserverpb::{self as pb, request_op::Request as Op};
use testkit::random::Random;
use tokio::time::sleep;

use super::objects::Objects;
use super::{POLL_INTERVAL, for_each, revision, status};
use crate::grpc::{self, Connection, frame};

/// Flags of the members during the fill. Compactions at the default rate would take most of its time.
pub(super) const FLAGS: [&str; 1] = ["--compaction-batch-limit=100000"];

const FILE_BYTES_PER_KEY: usize = 3000;
/// The last updates, which are not compacted, go to one in this many objects.
const UPDATED_ONE_IN: usize = 50;
/// etcd keeps thousands of entries in memory, so they must be small.
const KEYS_PER_TXN: usize = 16;
const CALLERS: usize = 32;

/// Fills a database to at least this size. Returns the number of objects.
pub(super) async fn fill(
    connection: &Connection,
    file_bytes: usize,
    ageing_rounds: usize,
) -> Result<usize> {
    let objects = Rc::new(Objects::new());
    let keys = (file_bytes / FILE_BYTES_PER_KEY).next_multiple_of(KEYS_PER_TXN);
    store(connection, &objects, keys, |index| index).await?;
    for round in 0..ageing_rounds {
        // Neighbours differ in their remainder, so that no transaction has a key twice.
        let pick = move |index: usize| {
            let group = Random::new((round * keys + index) as u64).index(keys / KEYS_PER_TXN);
            group * KEYS_PER_TXN + index % KEYS_PER_TXN
        };
        store(connection, &objects, keys / ageing_rounds, pick).await?;
        compact(connection).await?;
    }
    loop {
        update(connection, keys, keys / UPDATED_ONE_IN).await?;
        if usize::try_from(status(connection).await?.db_size)? >= file_bytes {
            return Ok(keys);
        }
    }
}

/// Updates about `count` of the first `keys` objects. Each call picks others, so the rows that it replaces lie all over the file.
pub(super) async fn update(connection: &Connection, keys: usize, count: usize) -> Result<()> {
    let stride = (keys / count.max(KEYS_PER_TXN)).max(1);
    let seed = revision(connection).await?.unsigned_abs() << 32;
    // Each update has its own stretch of objects, so that no transaction has a key twice.
    let pick = move |index: usize| {
        (index * stride + Random::new(seed + index as u64).index(stride)) % keys
    };
    store(connection, &Rc::new(Objects::new()), count, pick).await
}

/// Removes all old revisions, and waits for that.
pub(super) async fn compact(connection: &Connection) -> Result<()> {
    let request = pb::CompactionRequest { revision: revision(connection).await?, physical: true };
    connection.call::<pb::CompactionResponse>(grpc::COMPACT, &request).await.map(drop)
}

/// Stores about `count` objects. `number` returns the number of each.
async fn store(
    connection: &Connection,
    objects: &Rc<Objects>,
    count: usize,
    number: impl Fn(usize) -> usize + 'static,
) -> Result<()> {
    let (connection, objects) = (connection.clone(), Rc::clone(objects));
    for_each((count / KEYS_PER_TXN).max(1), CALLERS, async move |txn| {
        let put =
            |index| pb::RequestOp { request: Some(Op::RequestPut(objects.put(number(index)))) };
        let success = (txn * KEYS_PER_TXN..).take(KEYS_PER_TXN).map(put).collect();
        let request = frame(&pb::TxnRequest { success, ..Default::default() });
        loop {
            match connection.unary(&connection.method(grpc::TXN), request.clone()).await {
                // A saturated disk can cause a timeout or an election.
                Err(error) if error.is_unavailable() => sleep(POLL_INTERVAL).await,
                result => return Ok(result.map(drop)?),
            }
        }
    })
    .await
}
