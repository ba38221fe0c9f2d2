//! The data that a cluster holds before the fault. Each shape is as small as its effect allows, because storing it is most of a run's
//! CPU time.

use std::time::Instant;

use anyhow::Result;
use testkit::random::Random;

use super::maintenance::compact;
use crate::dataset::{Dataset, store_puts};
use crate::grpc::Connection;
use crate::large::leases;

/// A value of several pages.
const LARGE_BYTES: usize = 30_000;

/// More than the large values in one transaction, which must not put a key twice.
const SMALL_KEYS: usize = 64;

/// After the first round, each round rewrites one in four keys of an aged database. One in eight values is large.
const AGING_ROUNDS: usize = 12;
const REWRITTEN_ONE_IN: u64 = 4;
const LARGE_ONE_IN: u64 = 8;
const AGED_SMALL_BYTES_MAX: usize = 2000;

/// The shape of the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Shape {
    /// Values of one size, each written twice.
    Uniform,
    /// Large values that stay, between updates of small keys. Each leaf has rows that a compaction deletes and rows that it keeps.
    MixedSizes,
    /// Rounds of updates and compactions have scattered the keys and the free pages.
    Aged,
    /// Each key has a lease, and all expire together.
    Leases,
    /// Half a megabyte, and as much in free pages, so the database need not grow.
    Small,
}

impl Shape {
    /// The keys that hold most of the data.
    pub(super) fn keys(self) -> Dataset {
        match self {
            Self::Uniform => Dataset::new("data", 10_000, 1000),
            // 81 MB: a copy of half of the file is more than the growth that always passes.
            Self::MixedSizes => Dataset::new("data", 2700, LARGE_BYTES),
            Self::Aged => Dataset::new("data", 2000, LARGE_BYTES),
            // More than the 5,000 entries by which an etcd member may lag before it refuses writes.
            Self::Leases => Dataset::new("data", 6000, 100),
            Self::Small => Dataset::new("data", 500, 1000),
        }
    }

    /// Stores the data. Returns the time at which its leases expire, if it has any.
    pub(super) async fn store(self, connection: &Connection) -> Result<Option<Instant>> {
        let keys = self.keys();
        match self {
            Self::Uniform => {
                store_puts(connection, (0..2 * keys.count()).map(|index| keys.put(index))).await?;
            }
            Self::MixedSizes => {
                let small = Dataset::new("small", SMALL_KEYS, 100);
                let puts = (0..keys.count()).flat_map(|index| [keys.put(index), small.put(index)]);
                store_puts(connection, puts).await?;
            }
            Self::Small => {
                store_puts(connection, (0..2 * keys.count()).map(|index| keys.put(index))).await?;
                compact(connection).await?;
            }
            Self::Aged => age(connection, &keys).await?,
            Self::Leases => return leases::grant_together(connection, keys).await.map(Some),
        }
        Ok(None)
    }
}

/// Leaves the history of the last round for the maintenance job.
async fn age(connection: &Connection, keys: &Dataset) -> Result<()> {
    let mut random = Random::new(1);
    for round in 0..AGING_ROUNDS {
        if round > 0 {
            compact(connection).await?;
        }
        let puts = (0..keys.count()).filter_map(|index| {
            let mut put = keys.put(index);
            if !random.one_in(LARGE_ONE_IN) {
                put.value.truncate(random.index(AGED_SMALL_BYTES_MAX));
            }
            (round == 0 || random.one_in(REWRITTEN_ONE_IN)).then_some(put)
        });
        store_puts(connection, puts).await?;
    }
    Ok(())
}
