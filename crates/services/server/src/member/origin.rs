//! Keeps `member/ORIGIN`, with which members that continue different data refuse each other. [`automation::origin`] has the rule.
//!
//! [`begin`] writes the file before the first contact with a peer. The transport then adds the peers that it admits, and [`keep`] stores
//! them. A crash can lose such an addition; the next connection repeats it. A member without the file counts as not restored.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use ::bootstrap::Origin;
use automation::origin::Record;
use backend::OwnFile;
use backend::schema::Bucket;
use sha256::Sha256;
use tokio::sync::watch;

use super::bootstrap::{StartError, member_dir};
use super::start::run_blocking;
use crate::config::Config;

/// Pause after a failed write.
const RETRY: Duration = Duration::from_secs(10);

/// Records the source of a member that is new or was just restored.
pub(super) fn begin(
    config: &Config,
    parts: &::bootstrap::Member,
    is_joining: bool,
) -> Result<(), StartError> {
    let stored = read(config)?;
    // With a tiny --snapshot-count, a bootstrap leaves the same files as a restore of an empty cluster, but it also leaves a record.
    let has_bootstrapped =
        stored.as_ref().is_some_and(Record::has_no_source) && parts.machine.revision() <= 1;
    let record = match &parts.origin {
        Origin::New if is_joining => Record::joined(),
        Origin::New => Record::default(),
        Origin::Restart(found) if found.is_just_restored && !has_bootstrapped => {
            after_restore(&stored.clone().unwrap_or_default(), parts)
                .map_err(|source| StartError::System { what: "hash the restored data", source })?
        }
        Origin::Restart(_) => return Ok(()),
    };
    if stored.as_ref() == Some(&record) { Ok(()) } else { write(config, &record) }
}

/// Returns the record of a member that has not taken part in an election since its restore. It may have started before.
fn after_restore(stored: &Record, parts: &::bootstrap::Member) -> io::Result<Record> {
    if parts.backend.damage().is_some() {
        // It serves only after a leader has replaced its database.
        return Ok(if *stored == Record::default() { Record::joined() } else { stored.clone() });
    }
    let members = parts.machine.membership().members().map(|member| member.id);
    let peers: BTreeSet<u64> = members.filter(|id| *id != parts.member_id.0).collect();
    if peers.is_empty() {
        // No other member was restored with it, so the hash would be compared with nothing.
        return Ok(Record::restored(0, rand::random(), peers));
    }
    let hash = hash_data(parts)?;
    if stored.is_restore_of(hash) {
        return Ok(stored.clone());
    }
    Ok(Record::restored(hash, rand::random(), peers))
}

/// Hashes the keys, leases, users, roles and alarms, including those of the v2 API. The result must not depend on the tool that has
/// restored them, on the progress of a compaction, or on the release that computes it.
fn hash_data(parts: &::bootstrap::Member) -> io::Result<u64> {
    let keys = parts.machine.reader().hash_kv(0).map_err(io::Error::other)?.hashed;
    let mut hasher = Sha256::new();
    hasher.update(keys.revision.to_be_bytes());
    hasher.update(keys.compact_revision.to_be_bytes());
    if keys.is_comparable {
        hasher.update(keys.hash.to_be_bytes());
    }
    let view = parts.backend.view();
    for bucket in [Bucket::Alarm, Bucket::Auth, Bucket::AuthRoles, Bucket::AuthUsers, Bucket::Lease]
    {
        hasher.update(bucket.name());
        for row in view.scan(bucket, &[], None).map_err(io::Error::other)? {
            let (key, value) = row.map_err(io::Error::other)?;
            hasher.update(key);
            hasher.update(value);
        }
    }
    view.release_memory();
    if let Some(v2) = parts.machine.v2() {
        for directory in [v2store::KEYS, v2store::AUTH] {
            v2.lock().store.for_each(directory, |node| {
                if let Some(value) = node.value {
                    hasher.update(node.key);
                    hasher.update(value);
                }
            });
        }
    }
    let digest = hasher.finalize();
    Ok(u64::from_be_bytes(std::array::from_fn(|at| digest[at])))
}

/// Reads the record. A damaged file counts as missing, so that it keeps no healthy member from starting.
pub(super) fn read(config: &Config) -> Result<Option<Record>, StartError> {
    let content = OwnFile::Origin
        .read(&*member_dir(config)?)
        .map_err(|source| StartError::System { what: "read member/ORIGIN", source })?;
    let Some(content) = content else { return Ok(None) };
    let record = serde_json::from_slice(&content).inspect_err(|error| {
        tracing::warn!(%error, "ignored member/ORIGIN, which is damaged; check the disk");
    });
    Ok(record.ok())
}

fn write(config: &Config, record: &Record) -> Result<(), StartError> {
    let dir = member_dir(config)?;
    let content = serde_json::to_vec(record).map_err(io::Error::from);
    content
        .and_then(|content| OwnFile::Origin.replace(&*dir, &content))
        .map_err(|source| StartError::System { what: "write member/ORIGIN", source })
}

/// Stores each change of the record. Runs as long as the member.
pub(super) async fn keep(config: Arc<Config>, mut changes: watch::Receiver<Record>) {
    while changes.changed().await.is_ok() {
        loop {
            let record = changes.borrow_and_update().clone();
            let config = Arc::clone(&config);
            let Err(error) = run_blocking(move || write(&config, &record)).await else { break };
            tracing::warn!(?error, "failed to write member/ORIGIN; trying again");
            tokio::time::sleep(RETRY).await;
        }
    }
}
