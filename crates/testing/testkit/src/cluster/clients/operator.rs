//! The driver's own client: it manages the users, writes the watched keys, and reads the leases.
//!
//! It uses only the members that do not get the fault, and logs in as root whenever a member asks for that.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use bytes::Bytes;
use proto::authpb::permission::Type;
use proto::authpb::{Permission, UserAddOptions};
use proto::etcdserverpb as pb;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::events::OTHERS;
use crate::api::{Api, AuthRequest, Refusal, Request, Response};
use crate::cluster::Cluster;

/// The applications' user, who may read and write all keys below `app/`. Its role has the same name.
pub(super) const USER: &str = "app";

/// The password of all users.
pub(super) const PASSWORD: &str = "secret";

/// The key that changes all the time.
pub(super) const BUSY_KEY: &str = "app/busy";

/// Pause between two writes of [`BUSY_KEY`]. It is the resolution of the measured delays.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);

/// Longest wait for one response. It is longer than a login on a busy machine.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause before a failed call is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Pause between the changes of two other users. A login needs it: the member checks the password again after any change.
const CHANGE_PAUSE: Duration = Duration::from_millis(700);

/// A client of one cluster. Clones share their state.
#[derive(Clone, Debug)]
pub(super) struct Operator {
    members: [Api; 2],
    /// Locked only to read or change the fields.
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// Index of the member that gets the next call. It changes after a failure.
    member: usize,
    token: Option<String>,
    /// The last value of a watched key. No value is sent twice, because a write that failed may still take effect.
    value: u64,
    busy_writes: Vec<Write>,
}

/// An attempt to write [`BUSY_KEY`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) value: u64,
    pub(super) begun_at: Instant,
    pub(super) is_acknowledged: bool,
}

impl Operator {
    pub(super) fn new(cluster: &Cluster) -> Self {
        let members = OTHERS.map(|member| cluster.nodes()[member].api().clone());
        Self { members, state: Arc::default() }
    }

    pub(super) fn busy_writes(&self) -> Vec<Write> {
        self.lock().busy_writes.clone()
    }

    /// Returns the seconds that the lease of a key has left, rounded down, or `None` if the key or its lease is gone.
    pub(super) async fn time_to_live(&self, key: &str) -> Result<Option<u64>> {
        let range = pb::RangeRequest { key: Bytes::from(key.to_owned()), ..Default::default() };
        let Response::Range(found) = self.call(Request::Range(range)).await? else {
            bail!("unexpected response to a range request");
        };
        let Some(pair) = found.kvs.first() else { return Ok(None) };
        let request = pb::LeaseTimeToLiveRequest { id: pair.lease, keys: false };
        let Response::LeaseTimeToLive(lease) = self.call(Request::LeaseTimeToLive(request)).await?
        else {
            bail!("unexpected response to a request for a lease");
        };
        Ok(u64::try_from(lease.ttl).ok())
    }

    /// Writes rising numbers to [`BUSY_KEY`], one after the other, until the future is dropped.
    pub(super) async fn write_busy_key(self) {
        loop {
            let value = self.next_value();
            let begun_at = Instant::now();
            let result = self.try_call(Request::Put(put(BUSY_KEY, value.to_string()))).await;
            self.lock().busy_writes.push(Write {
                value,
                begun_at,
                is_acknowledged: result.is_ok(),
            });
            sleep(BUSY_INTERVAL).await;
        }
    }

    /// Writes a new number to all these keys, and returns it. All later values of [`BUSY_KEY`] are greater.
    pub(super) async fn write_quiet_keys(&self, keys: &[String]) -> Result<u64> {
        retry("write the quiet keys", || async {
            let value = self.next_value();
            let mut txn = pb::TxnRequest::default();
            for key in keys {
                let request = pb::request_op::Request::RequestPut(put(key, value.to_string()));
                txn.success.push(pb::RequestOp { request: Some(request) });
            }
            self.try_call(Request::Txn(txn)).await.map(|_| value)
        })
        .await
    }

    /// Writes a key, and returns the revision.
    pub(super) async fn put(&self, key: &str, value: impl Into<Bytes>) -> Result<i64> {
        let mut response = self.call(Request::Put(put(key, value))).await?;
        Ok(response.header_mut().map_or(0, |header| header.revision))
    }

    /// Compacts so that a watch cannot resume after any earlier event.
    pub(super) async fn compact(&self) -> Result<()> {
        retry("compact", || async {
            // A watch resumes one revision after its last event, and the compacted revision itself stays available.
            let write = || self.try_call(Request::Put(put("other", "")));
            write().await?;
            let revision = write().await?.header_mut().map_or(0, |header| header.revision);
            let request = pb::CompactionRequest { revision, physical: true };
            self.try_call(Request::Compact(request)).await.map(drop)
        })
        .await
    }

    /// Adds root and the applications' user.
    pub(super) async fn add_users(&self) -> Result<()> {
        self.add_user("root", Some(PASSWORD)).await?;
        self.add_user(USER, Some(PASSWORD)).await
    }

    pub(super) async fn enable_auth(&self) -> Result<()> {
        self.change(AuthRequest::AuthEnable(pb::AuthEnableRequest {})).await
    }

    /// Sets the password that the applications' user already has, as configuration management does.
    pub(super) async fn set_same_password(&self) -> Result<()> {
        let request = pb::AuthUserChangePasswordRequest {
            name: USER.into(),
            password: PASSWORD.into(),
            ..Default::default()
        };
        self.change(AuthRequest::UserChangePassword(request)).await
    }

    /// Adds and changes other users and roles again and again. They have no passwords, whose hashes would make the pace uneven.
    pub(super) async fn change_other_users(&self, duration: Duration) -> Result<()> {
        let end = Instant::now() + duration;
        let mut number = 0;
        while Instant::now() < end {
            number += 1;
            self.add_user(&format!("other-{number}"), None).await?;
            sleep(CHANGE_PAUSE).await;
        }
        Ok(())
    }

    /// Gives the cluster's own clients a new token, if authentication is on. A member forgets simple tokens when it restarts.
    pub(super) async fn lend_token(&self, cluster: &mut Cluster) -> Result<()> {
        let login = || async {
            match self.log_in().await {
                Err(refusal) if refusal.message.ends_with("authentication is not enabled") => {
                    Ok(None)
                }
                result => result.map(Some),
            }
        };
        if let Some(token) = retry("log in as root", login).await? {
            cluster.set_token(&token);
        }
        Ok(())
    }

    /// Adds a user with a role of the same name, which may read and write the keys below `NAME/`.
    async fn add_user(&self, name: &str, password: Option<&str>) -> Result<()> {
        self.change(AuthRequest::RoleAdd(pb::AuthRoleAddRequest { name: name.into() })).await?;
        let permission = Permission {
            perm_type: Type::Readwrite.into(),
            key: format!("{name}/").into(),
            range_end: format!("{name}0").into(),
        };
        let grant =
            pb::AuthRoleGrantPermissionRequest { name: name.into(), perm: Some(permission) };
        self.change(AuthRequest::RoleGrantPermission(grant)).await?;
        let user = pb::AuthUserAddRequest {
            name: name.into(),
            password: password.unwrap_or_default().into(),
            options: Some(UserAddOptions { no_password: password.is_none() }),
            ..Default::default()
        };
        self.change(AuthRequest::UserAdd(user)).await?;
        let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
        self.change(AuthRequest::UserGrantRole(grant)).await
    }

    async fn change(&self, request: AuthRequest) -> Result<()> {
        retry(request.name(), || async {
            match self.try_call(Request::Auth(request.clone())).await {
                // An earlier attempt has timed out, but has taken effect.
                Err(refusal) if refusal.message.ends_with("already exists") => Ok(()),
                result => result.map(drop),
            }
        })
        .await
    }

    async fn call(&self, request: Request) -> Result<Response> {
        retry("call a member", || self.try_call(request.clone())).await
    }

    /// Sends a request that takes effect at most once. It is repeated only after a refusal of the token.
    async fn try_call(&self, request: Request) -> Result<Response, Refusal> {
        match self.on_member(self.api().call(request.clone())).await {
            Err(refusal) if asks_for_login(&refusal) => {
                self.log_in().await?;
                self.on_member(self.api().call(request)).await
            }
            result => result,
        }
    }

    async fn log_in(&self) -> Result<String, Refusal> {
        let token = self.on_member(self.api().authenticate("root", PASSWORD)).await?;
        self.lock().token = Some(token.clone());
        Ok(token)
    }

    /// Waits for a call. If the member is at fault for a failure, the next call goes to the other member.
    async fn on_member<T>(
        &self,
        call: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        let timed_out = |_| Err(tonic::Status::deadline_exceeded("no response").into());
        let result = timeout(CALL_TIMEOUT, call).await.unwrap_or_else(timed_out);
        if result.as_ref().is_err_and(|refusal| !asks_for_login(refusal)) {
            let mut state = self.lock();
            state.member = (state.member + 1) % self.members.len();
        }
        result
    }

    fn api(&self) -> Api {
        let state = self.lock();
        self.members[state.member].with_token(state.token.as_deref())
    }

    fn next_value(&self) -> u64 {
        let mut state = self.lock();
        state.value += 1;
        state.value
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn put(key: &str, value: impl Into<Bytes>) -> pb::PutRequest {
    pb::PutRequest { key: Bytes::from(key.to_owned()), value: value.into(), ..Default::default() }
}

fn asks_for_login(refusal: &Refusal) -> bool {
    refusal.code == Code::Unauthenticated
        || refusal.message.ends_with("user name is empty")
        || refusal.message.ends_with("revision of auth store is old")
}

/// Repeats an attempt until it succeeds: the cluster may be electing a leader, or a member may be starting.
async fn retry<T, F>(what: &str, attempt: impl Fn() -> F) -> Result<T>
where
    F: Future<Output = Result<T, Refusal>>,
{
    let deadline = Instant::now() + testenv::TIMEOUT;
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(refusal) if Instant::now() > deadline => bail!("{what}: {refusal:?}"),
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}
