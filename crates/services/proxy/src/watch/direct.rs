//! Watches that a client creates after the token of its stream has expired.
//!
//! A member remembers the user of a stream, but refuses new calls with an expired token. The proxy then can neither check a permission
//! nor start a shared watch. So a session with a token opens a stream to the cluster at once, while the token is valid. [`Direct`]
//! creates the later watches on that stream, where the member checks each of them. They are not shared.
//!
//! If that stream breaks while it has watches, the client's stream ends, and the client resumes with a new token. A stream without
//! watches is reopened. If the token has expired by then, the next new watch ends the client's stream in the same way.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::WatchSender;
use proto::etcdserverpb::{ResponseHeader, WatchCreateRequest, WatchResponse};
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Code, Status};

use super::watcher::{NeedsToken, split};
use super::{WatchGroups, is_token_refusal};
use crate::upstream::status_of;

/// `watch_id` in the response to a progress request.
const ALL_WATCHES: i64 = -1;

/// Pause before a stream without watches is reopened.
const REOPEN_PAUSE: Duration = Duration::from_secs(1);

/// Longest wait for the confirmation of a stream's first watch.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The session's handle of the task that owns the stream to the cluster. Dropping it closes that stream.
pub(super) struct Direct {
    commands: mpsc::Sender<Command>,
    task: AbortHandle,
}

/// Whether a watch was created; otherwise the member's reason.
type Created = Result<(), String>;

/// The session sends one command at a time. The ids are those of the client's stream.
enum Command {
    Create(i64, WatchCreateRequest, oneshot::Sender<Created>),
    Cancel(i64, oneshot::Sender<()>),
    /// The sender is dropped when the positions of the watches are in the client's queue.
    Resuming(oneshot::Sender<()>),
}

impl Direct {
    /// `token` is the session's. `queue` and `end` lead to the client's stream.
    pub(super) fn open(
        token: MetadataValue<Ascii>,
        watch_groups: Arc<WatchGroups>,
        (queue, end, needs_token): (mpsc::Sender<WatchResponse>, mpsc::Sender<Status>, NeedsToken),
    ) -> Self {
        let (commands, inbox) = mpsc::channel(1);
        let relay = Relay {
            watch_groups,
            queue,
            inbox,
            watches: BTreeMap::new(),
            creating: None,
            resuming: None,
        };
        Self { commands, task: tokio::spawn(relay.run(token, end, needs_token)).abort_handle() }
    }

    /// Creates a watch, and queues its confirmation. Returns `None` if the client's stream is ending.
    pub(super) async fn create(&self, id: i64, request: WatchCreateRequest) -> Option<Created> {
        let (reply, created) = oneshot::channel();
        self.commands.send(Command::Create(id, request, reply)).await.ok()?;
        created.await.ok()
    }

    /// Cancels a watch, and queues the confirmation. Returns `None` if the client's stream is ending.
    pub(super) async fn cancel(&self, id: i64) -> Option<()> {
        let (reply, canceled) = oneshot::channel();
        self.commands.send(Command::Cancel(id, reply)).await.ok()?;
        canceled.await.ok()
    }

    /// Asks the member for the position of the watches, and queues it for each. Returns at once if the stream to the member has ended.
    pub(super) async fn send_resume_points(&self) {
        let (done, is_done) = oneshot::channel();
        if self.commands.send(Command::Resuming(done)).await.is_ok() {
            // The task drops the sender.
            let _ = is_done.await;
        }
    }
}

impl Drop for Direct {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Relay {
    watch_groups: Arc<WatchGroups>,
    queue: mpsc::Sender<WatchResponse>,
    inbox: mpsc::Receiver<Command>,
    /// The client's id and the last header of each watch, by the member's id.
    watches: BTreeMap<i64, (i64, Option<ResponseHeader>)>,
    /// The watch that the member has not confirmed yet.
    creating: Option<(i64, oneshot::Sender<Created>)>,
    /// Present while the session waits for the position of the watches.
    resuming: Option<oneshot::Sender<()>>,
}

impl Relay {
    async fn run(
        mut self,
        token: MetadataValue<Ascii>,
        end: mpsc::Sender<Status>,
        needs_token: NeedsToken,
    ) {
        let mut is_reopened = false;
        while let Err(error) = self.one_stream(token.clone(), is_reopened).await {
            if self.watches.is_empty() && self.creating.is_none() {
                is_reopened = true;
                tokio::time::sleep(REOPEN_PAUSE).await;
                continue;
            }
            // Each fails if the client's stream is already ending.
            if error.code() == Code::PermissionDenied {
                let _ = end.try_send(status_of(&error));
            } else {
                let _ = needs_token.set(());
            }
            return;
        }
    }

    /// Serves commands and responses until the stream breaks. Returns `Ok` when the session has ended.
    async fn one_stream(
        &mut self,
        token: MetadataValue<Ascii>,
        is_reopened: bool,
    ) -> client::Result<()> {
        let connection = self.watch_groups.connections.get()?;
        let client = connection.client.clone().with_token(Some(token));
        let (sender, mut stream) = client.watch_stream().await?;
        // The member does not accept the stream while the connection has its maximum number of them.
        let (mut is_accepted, mut deadline) = (false, Instant::now());
        loop {
            tokio::select! {
                () = sleep_until(deadline), if !is_accepted && self.creating.is_some() => {
                    return Err(client::Error::rpc(Code::Unavailable, "the stream was not accepted"));
                }
                command = self.inbox.recv() => match command {
                    Some(command) => {
                        deadline = Instant::now() + ACCEPT_TIMEOUT;
                        self.execute(command, &sender).await?;
                    }
                    None => return Ok(()),
                },
                response = stream.message() => {
                    is_accepted = true;
                    let ended = || client::Error::rpc(Code::Unavailable, "the stream is closed");
                    let response = response?.ok_or_else(ended)?;
                    // The first stream would have accepted this watch, because the member remembers the user of a stream.
                    if is_reopened && response.created && is_token_refusal(&response.cancel_reason) {
                        return Err(client::Error::rpc(Code::Unavailable, "the token has expired"));
                    }
                    self.pass_on(response).await;
                }
            }
        }
    }

    async fn execute(&mut self, command: Command, sender: &WatchSender) -> client::Result<()> {
        match command {
            Command::Create(id, request, reply) => {
                self.creating = Some((id, reply));
                let namespace = &self.watch_groups.namespace;
                let (key, range_end) =
                    (namespace.key(&request.key), namespace.end(&request.range_end));
                sender.create(WatchCreateRequest { key, range_end, watch_id: 0, ..request }).await
            }
            Command::Resuming(done) => {
                self.resuming = Some(done);
                sender.progress().await
            }
            Command::Cancel(id, reply) => {
                // If the member canceled the watch, the client has been told already.
                let found = self.watches.extract_if(.., |_, (own, _)| *own == id).next();
                if let Some((_, (watch_id, header))) = found {
                    self.post(WatchResponse {
                        header,
                        watch_id,
                        canceled: true,
                        ..WatchResponse::default()
                    })
                    .await;
                }
                // Fails if the session has ended.
                let _ = reply.send(());
                match found {
                    Some((members_id, _)) => sender.cancel(members_id).await,
                    None => Ok(()),
                }
            }
        }
    }

    async fn pass_on(&mut self, mut response: WatchResponse) {
        if let Some((watch_id, reply)) = self.creating.take_if(|_| response.created) {
            let created = if response.canceled {
                Err(response.cancel_reason)
            } else {
                self.watches.insert(response.watch_id, (watch_id, response.header));
                self.post(WatchResponse { watch_id, ..response }).await;
                Ok(())
            };
            // Fails if the session has ended.
            let _ = reply.send(created);
            return;
        }
        if let Some(_done) =
            self.resuming.take_if(|_| response.watch_id == ALL_WATCHES && !response.canceled)
        {
            for (watch_id, _) in self.watches.values() {
                self.post(WatchResponse { watch_id: *watch_id, ..response.clone() }).await;
            }
            return;
        }
        let Some(watch) = self.watches.get_mut(&response.watch_id) else { return };
        watch.1 = response.header;
        let watch_id = watch.0;
        if response.canceled {
            self.watches.remove(&response.watch_id);
        }
        let mut events = std::mem::take(&mut response.events);
        self.watch_groups.namespace.strip_events(&mut events);
        self.watch_groups.count(&mut events);
        for events in split(events) {
            self.post(WatchResponse { watch_id, events, ..response.clone() }).await;
        }
    }

    async fn post(&self, response: WatchResponse) {
        // Fails if the client has gone, and then the session ends this task.
        let _ = self.queue.send(response).await;
    }
}
