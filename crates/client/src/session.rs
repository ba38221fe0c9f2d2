//! Sessions, and the locks and elections that they hold.
//!
//! A [`Session`] owns a lease and the task that renews it. A [`Lock`] or a [`Leadership`] owns a session, so dropping it, or the future that
//! waits for it, gives up its place. The holder can be cut off from the cluster at any time: it must stop when `lost` returns, and
//! should make its writes depend on `condition`.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use proto::etcdserverpb::compare::CompareResult;
use rpc::errors::Error as Etcd;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout_at};

use crate::candidate::{Candidate, Lease};
use crate::concurrency::Contention;
use crate::lease::lease_not_found;
use crate::{Client, Condition, Held, Put, Result, Txn};

/// Pause after a renewal or a watch that was refused.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A lease that is renewed in the background. Dropping the session revokes it in the background, or else lets it expire.
#[derive(Debug)]
pub struct Session {
    client: Client,
    lease: i64,
    ttl: Duration,
    /// When the last successful renewal was requested. It has no sender once the lease has ended.
    renewed: watch::Receiver<Instant>,
    renewer: AbortHandle,
    is_closed: bool,
}

/// The reason why a lock or a leadership is lost, or may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Loss {
    /// The cluster has reported that the lease does not exist.
    LeaseEnded,
    /// No renewal succeeded within the TTL, so the cluster may have ended the lease.
    NotRenewed,
    /// The holder's key is gone.
    KeyDeleted,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LeaseEnded => "its lease has expired or was revoked",
            Self::NotRenewed => "its lease could not be renewed within the TTL",
            Self::KeyDeleted => "its key was deleted, or its lease has ended",
        })
    }
}

impl Session {
    /// Grants a lease, and starts to renew it. The TTL is rounded up to seconds, and to the server's minimum. The client's deadline
    /// applies only to this call.
    pub async fn open(client: &Client, ttl: Duration) -> Result<Self> {
        let seconds = ttl.as_secs().saturating_add((ttl.subsec_nanos() > 0).into());
        let requested = Instant::now();
        let granted = client.lease_grant(seconds.try_into().unwrap_or(i64::MAX), 0).await?;
        let client = client.clone().with_deadline(None);
        let mut renewals = client.lease_keep_alive(granted.id);
        let (renewal, renewed) = watch::channel(requested);
        let renewer = client.runtime().spawn(async move {
            // An error does not show that the lease has ended.
            while let Some(response) = renewals.next().await {
                match response {
                    Ok(_) => drop(renewal.send_replace(renewals.requested_at())),
                    Err(_) => sleep(RETRY_PAUSE).await,
                }
            }
        });
        Ok(Self {
            client,
            lease: granted.id,
            ttl: Duration::from_secs(granted.ttl.unsigned_abs()),
            renewed,
            renewer: renewer.abort_handle(),
            is_closed: false,
        })
    }

    /// Returns the lease's ID, for [`Put::lease`]. Do not take a lock with it elsewhere that this session also competes for.
    pub fn lease(&self) -> i64 {
        self.lease
    }

    /// Returns true if a renewal has found that the lease does not exist.
    pub fn has_ended(&self) -> bool {
        self.renewed.has_changed().is_err()
    }

    /// Waits until the lease has ended, or may have.
    pub async fn expired(&self) -> Loss {
        let mut renewed = self.renewed.clone();
        loop {
            let end = *renewed.borrow_and_update() + self.ttl;
            match timeout_at(end, renewed.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Loss::LeaseEnded,
                Err(_) => return Loss::NotRenewed,
            }
        }
    }

    /// Like [`Client::acquire`], with this lease. The place belongs to the session, so two calls with one name do not exclude each other, and
    /// the first value stays.
    pub async fn acquire(&self, name: &[u8], value: Bytes) -> Result<Option<Held>> {
        Ok(self.compete(name, value, Contention::Wait).await?.map(|(held, _)| held))
    }

    /// Takes the lock if it is free, and otherwise returns `None`. The client's timeout applies.
    pub async fn try_lock(&self, name: &[u8]) -> Result<Option<Held>> {
        Ok(self
            .client
            .in_time(self.compete(name, Bytes::new(), Contention::GiveUp))
            .await?
            .map(|(held, _)| held))
    }

    /// Also returns the create revision of the holder's key.
    async fn compete(
        &self,
        name: &[u8],
        value: Bytes,
        contention: Contention,
    ) -> Result<Option<(Held, i64)>> {
        let candidate =
            Candidate::join(&self.client, name, Lease::OfSession(self.lease), value).await?;
        let held = self.client.take_turn(&candidate, contention).await?;
        // A lease can outlast an outage during the wait. Its next renewal shows for how long the lock is safe.
        if held.is_some()
            && self.renewed.clone().wait_for(|at| at.elapsed() < self.ttl).await.is_ok()
        {
            let held = held.zip(Some(candidate.create_revision));
            candidate.keep();
            return Ok(held);
        }
        candidate.leave().await.map(|()| None)
    }

    /// Waits until the result of [`Session::acquire`] is lost, or may be.
    pub async fn lost(&self, held: &Held) -> Loss {
        let deleted = async {
            // An error does not show that the key is gone, and the renewals still limit the time.
            let client = self.client.unobserved();
            while client.wait_until_key_is_gone(held).await.is_err() {
                sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            loss = self.expired() => loss,
            () = deleted => Loss::KeyDeleted,
        }
    }

    /// Revokes the lease, which deletes its keys. Waits at most for the TTL. Returns false if the lease was gone already.
    pub async fn close(self) -> Result<bool> {
        let ttl = self.ttl;
        self.close_within(ttl).await
    }

    /// Like [`Session::close`], with another timeout.
    pub async fn close_within(mut self, timeout: Duration) -> Result<bool> {
        let revoked = self.revoke(timeout).await;
        self.is_closed = true;
        match revoked {
            Err(error) if error.etcd() == Some(Etcd::LeaseNotFound) => Ok(false),
            revoked => revoked.map(|()| true),
        }
    }

    fn revoke(&self, timeout: Duration) -> impl Future<Output = Result<()>> + use<> {
        let (client, lease) = (self.client.clone().with_timeout(Some(timeout)), self.lease);
        async move { client.lease_revoke(lease).await.map(drop) }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.renewer.abort();
        if !self.is_closed {
            // After a failure the lease expires by itself.
            self.client.runtime().spawn(self.revoke(self.ttl));
        }
    }
}

/// A distributed lock, compatible with `etcdctl lock` and the `Mutex` of etcd's Go client. Dropping it releases it in the background.
#[derive(Debug)]
#[must_use = "dropping a lock releases it"]
pub struct Lock {
    session: Session,
    held: Held,
    create_revision: i64,
}

impl Lock {
    /// Waits for the lock. If this process dies, the next one gets the lock after `ttl`. Fails if the lease ends during the wait.
    pub async fn acquire(client: &Client, name: impl AsRef<[u8]>, ttl: Duration) -> Result<Self> {
        Self::with_value(client, name.as_ref(), Bytes::new(), ttl).await
    }

    /// Takes the lock if it is free, and otherwise returns `None`. The client's timeout applies.
    pub async fn try_lock(
        client: &Client,
        name: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Option<Self>> {
        let session = Session::open(client, ttl).await?;
        Ok(client
            .in_time(session.compete(name.as_ref(), Bytes::new(), Contention::GiveUp))
            .await?
            .map(|(held, create_revision)| Self { session, held, create_revision }))
    }

    async fn with_value(client: &Client, name: &[u8], value: Bytes, ttl: Duration) -> Result<Self> {
        let session = Session::open(client, ttl).await?;
        let (held, create_revision) =
            session.compete(name, value, Contention::Wait).await?.ok_or_else(lease_not_found)?;
        Ok(Self { session, held, create_revision })
    }

    /// Returns the holder's key, and a revision that is higher than that of all earlier holders: a fencing token.
    pub fn held(&self) -> &Held {
        &self.held
    }

    /// Returns a condition for a [`Txn`] that holds only while this is the holder.
    pub fn condition(&self) -> Condition {
        Condition::create_revision(&self.held.key, CompareResult::Equal, self.create_revision)
    }

    /// Waits until the lock is lost, or may be.
    pub async fn lost(&self) -> Loss {
        self.session.lost(&self.held).await
    }

    /// Releases the lock.
    pub async fn release(self) -> Result<()> {
        self.session.close().await.map(drop)
    }
}

/// The leadership of an election, compatible with `etcdctl elect`. [`Client::leaders`] follows it. Dropping it resigns in the background.
#[derive(Debug)]
#[must_use = "dropping a leadership resigns"]
pub struct Leadership(Lock);

impl Leadership {
    /// Waits until this candidate leads, and proclaims `value`. Otherwise like [`Lock::acquire`].
    pub async fn campaign(
        client: &Client,
        name: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<Self> {
        Lock::with_value(client, name.as_ref(), value.into(), ttl).await.map(Self)
    }

    /// Replaces the proclaimed value. Returns false if the leadership is lost.
    pub async fn proclaim(&self, value: impl AsRef<[u8]>) -> Result<bool> {
        let Lock { session, held, .. } = &self.0;
        let put = Put::new(&held.key, value).lease(session.lease);
        Ok(session.client.execute(Txn::new().when(self.condition()).and_then(put)).await?.succeeded)
    }

    /// Returns a condition for a [`Txn`] that holds only while this is the leader.
    pub fn condition(&self) -> Condition {
        self.0.condition()
    }

    /// Waits until the leadership is lost, or may be.
    pub async fn lost(&self) -> Loss {
        self.0.lost().await
    }

    /// Lets the next candidate lead.
    pub async fn resign(self) -> Result<()> {
        self.0.release().await
    }
}
