//! The leasing session: a lease that is kept alive, and a watch of all lease keys.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::retry::Policy;
use client::{Client, Watch, Watcher};
use proto::etcdserverpb::compare::CompareResult;
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{
    DeleteRangeRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchResponse,
};
use proto::mvccpb::event::EventType;
use rpc::errors::Error as EtcdError;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::Code;

use super::calls::{REVOKE, Shared, compare_created};
use crate::upstream::Caller;

/// TTL of a session's lease in seconds. Same as sessions of etcd's client.
const TTL: i64 = 60;

/// Timeout for a call of the session.
const CALL_LIMIT: Duration = Duration::from_secs(5);

/// Pause before the next session, and between attempts to delete a lease key.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Pause before the next session if the cluster rejected the last one.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);

/// Maximum number of lease keys that are deleted concurrently.
const RELEASES_MAX: usize = 64;

/// Attempts to revoke the lease of a session that has ended. After that it is left to expire.
const REVOKE_ATTEMPTS: u32 = 5;

/// Runs one session after the other. Never returns. Sets `has_tried` when the first session has started or was rejected.
pub(super) async fn run(shared: Arc<Shared>, has_tried: watch::Sender<bool>) {
    loop {
        let why = one_session(&shared, &has_tried).await;
        let was_there = shared.keys().end();
        let pause = match (was_there, &why) {
            (true, why) => {
                tracing::warn!(why = %why, "leasing session ended; keys are acquired anew");
                RETRY_PAUSE
            }
            (false, why) if is_refusal(why) => {
                tracing::warn!(why = %why, "no leasing session: reads are not served from the cache");
                has_tried.send_replace(true);
                REFUSED_PAUSE
            }
            (false, why) => {
                tracing::warn!(why = %why, "failed to create a leasing session");
                RETRY_PAUSE
            }
        };
        tokio::time::sleep(pause).await;
    }
}

/// Whether the cluster rejected the session, and will probably do so again.
fn is_refusal(error: &client::Error) -> bool {
    matches!(error.code(), Code::PermissionDenied | Code::InvalidArgument | Code::Unauthenticated)
}

fn ended(why: &str) -> client::Error {
    client::Error::rpc(Code::Aborted, why)
}

/// Runs a session. Returns why it ended or could not start.
async fn one_session(shared: &Arc<Shared>, has_tried: &watch::Sender<bool>) -> client::Error {
    let client = shared.upstream.client.clone().with_timeout(Some(CALL_LIMIT));
    let asked = Instant::now();
    let granted = match client.lease_grant(TTL, 0).await {
        Ok(granted) => granted,
        Err(error) => return error,
    };
    let lease = Lease { id: granted.id, client: client.clone() };
    let time_to_live = Duration::from_secs(granted.ttl.max(1).unsigned_abs());
    let revision = granted.header.map_or(0, |header| header.revision);
    // On a member without a leader the watch would just wait. With this flag it fails, which ends the session.
    let watcher = shared.upstream.client.clone().require_leader().watcher();
    let watch = match watch_lease_keys(shared, &watcher, revision.saturating_add(1)).await {
        Ok(watch) => watch,
        Err(error) => return error,
    };
    shared.keys().start(lease.id, asked + time_to_live);
    has_tried.send_replace(true);
    tracing::info!(lease_ttl = granted.ttl, "leasing session started");
    tokio::select! {
        error = renew(shared, &lease, &watcher, time_to_live) => error,
        error = follow(shared, lease.id, watch) => error,
        never = release(shared) => match never {},
        () = shared.lease_lost.notified() => ended("the lease is gone"),
    }
}

/// The session's lease, which is revoked on drop.
struct Lease {
    id: i64,
    client: Client,
}

impl Drop for Lease {
    fn drop(&mut self) {
        // Without a runtime the process is exiting, and the lease expires.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let (id, client) = (self.id, self.client.clone());
        runtime.spawn(async move {
            for _ in 0..REVOKE_ATTEMPTS {
                match client.lease_revoke(id).await {
                    Ok(_) => return,
                    Err(error) if error.etcd() == Some(EtcdError::LeaseNotFound) => return,
                    Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
                }
            }
        });
    }
}

/// Renews the lease at a third of its TTL, and checks that the watch still makes progress. Returns when the session
/// has to end.
async fn renew(
    shared: &Shared,
    lease: &Lease,
    watcher: &Watcher,
    time_to_live: Duration,
) -> client::Error {
    let interval = time_to_live / 3;
    let mut valid_until = Instant::now() + time_to_live;
    loop {
        tokio::time::sleep(interval).await;
        // The new TTL starts when the member receives the renewal, which is not before this moment.
        let asked = Instant::now();
        let renewal = lease.client.lease_keep_alive_once(lease.id);
        match tokio::time::timeout(interval, renewal).await {
            Ok(Ok(renewed)) => {
                let until = asked + Duration::from_secs(renewed.ttl.max(0).unsigned_abs());
                if shared.keys().renewed(until) {
                    valid_until = until;
                }
                // Also if the last request has not been answered: it may have been lost with its stream.
                if let Err(error) = watcher.request_progress().await {
                    return error;
                }
            }
            Ok(Err(error)) if error.etcd() == Some(EtcdError::LeaseNotFound) => return error,
            Ok(Err(_)) | Err(_) => {}
        }
        if Instant::now() >= valid_until {
            return ended("the lease could not be renewed, or the watch is silent");
        }
        // Older members renew leases without checking permissions. A session that may not read must not own keys either.
        let key = shared.namespace.key(&shared.prefix);
        let probe =
            RangeRequest { key, serializable: true, keys_only: true, ..RangeRequest::default() };
        if let Err(error) = lease.client.range(probe).await
            && is_refusal(&error)
        {
            return error;
        }
    }
}

/// Starts the watch of all lease keys, and waits for its confirmation.
async fn watch_lease_keys(
    shared: &Shared,
    watcher: &Watcher,
    start_revision: i64,
) -> client::Result<Watch> {
    let key = shared.namespace.key(&shared.prefix);
    let range_end = client::prefix_end(&key);
    let request =
        WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
    // The watch itself has no timeout, only its creation.
    let mut watch = watcher.watch(request).await?;
    let created = tokio::time::timeout(CALL_LIMIT, watch.next()).await;
    match created.ok().flatten() {
        Some(Ok(response)) if response.canceled => Err(canceled(&response)),
        Some(Ok(_)) => Ok(watch),
        Some(Err(error)) => Err(error),
        None => Err(client::Error::rpc(Code::Unavailable, "the watch is not created")),
    }
}

/// The errors with which a member rejects the user of a watch, in both of etcd's wordings.
const REFUSALS: [EtcdError; 6] = [
    EtcdError::PermissionDenied,
    EtcdError::UserEmpty,
    EtcdError::InvalidAuthToken,
    EtcdError::MaintenancePermissionDenied,
    EtcdError::MaintenanceUserEmpty,
    EtcdError::MaintenanceInvalidAuthToken,
];

/// Returns why a watch was canceled. The response has no error code, so a rejection is recognised by its text.
fn canceled(response: &WatchResponse) -> client::Error {
    let reason = response.cancel_reason.as_str();
    let is_refused = REFUSALS.iter().any(|refusal| reason.contains(refusal.message()));
    let code = if is_refused { Code::PermissionDenied } else { Code::Aborted };
    client::Error::rpc(code, format!("the watch is canceled: {reason}"))
}

/// Passes on the changes of lease keys. Returns when some may have been missed.
async fn follow(shared: &Shared, lease: i64, mut watch: Watch) -> client::Error {
    loop {
        let response = match watch.next().await {
            Some(Ok(response)) if !response.canceled => response,
            Some(Ok(response)) => return canceled(&response),
            Some(Err(error)) => return error,
            None => return ended("the watch is over"),
        };
        let now = Instant::now();
        let revision = response.header.map_or(0, |header| header.revision);
        for event in response.events {
            let is_deletion = event.r#type() == EventType::Delete;
            let Some(mut pair) = event.kv else { continue };
            shared.namespace.strip(&mut pair.key);
            shared.lease_key_prefix.strip(&mut pair.key);
            if is_deletion {
                shared.keys().deleted(&pair.key, pair.mod_revision);
                // Fails if no write waits for a deletion, which is fine.
                let _ = shared.deletions.send(pair.key);
            } else if pair.lease == lease && pair.value == REVOKE {
                shared.keys().revoked(pair.key, pair.create_revision, pair.mod_revision, now);
                shared.releasing.notify_one();
            }
        }
        shared.keys().progressed(revision);
    }
}

/// Deletes the lease keys of keys that are given up. Never returns.
async fn release(shared: &Arc<Shared>) -> ! {
    let mut releases = JoinSet::new();
    loop {
        while releases.len() < RELEASES_MAX {
            let Some((key, revision)) = shared.keys().next_release() else { break };
            releases.spawn(release_one(Arc::clone(shared), key, revision));
        }
        tokio::select! {
            Some(released) = releases.join_next() => {
                if let Ok((key, revision)) = released {
                    shared.keys().released(&key, revision);
                }
            }
            () = shared.releasing.notified(), if releases.len() < RELEASES_MAX => {}
        }
    }
}

/// Deletes a lease key, unless it has been replaced.
async fn release_one(shared: Arc<Shared>, key: Bytes, revision: i64) -> (Bytes, i64) {
    let lease_key = shared.lease_key_prefix.key(&key);
    let delete = DeleteRangeRequest { key: lease_key.clone(), ..DeleteRangeRequest::default() };
    let txn = TxnRequest {
        compare: vec![compare_created(CompareResult::Equal, lease_key, Bytes::new(), revision)],
        success: vec![RequestOp { request: Some(Op::RequestDeleteRange(delete)) }],
        failure: Vec::new(),
    };
    // Repeating the deletion is harmless.
    let caller = Caller::default();
    while let Err(status) = shared.txn(&caller, Policy::Repeatable, txn.clone()).await {
        tracing::debug!(error = status.message(), "failed to delete a lease key");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    (key, revision)
}
