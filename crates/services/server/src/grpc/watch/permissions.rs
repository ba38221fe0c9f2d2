//! Checks an open watch stream again after each change of users or roles, before its next message.
//!
//! The age of the stream's token does not count, and neither does a change that leaves its user's password and ranges as they are.
//!
//! The official client ignores the reason of a canceled watcher, but returns the status of an ended stream. So a stream that fails the
//! check ends, and its status says what the client has to do:
//!
//! | Finding | Status | The client |
//! | --- | --- | --- |
//! | The user may read none of the ranges | `PermissionDenied` | reports this error |
//! | The stream has no user, or the user has a new password | `Unavailable` | logs in if it can, and resumes without a gap |
//! | The user may read only some of the ranges | `Unavailable` | resumes all, and gets the reason for each refused one |
//!
//! Lowering a permission can revoke its range for a moment ([`auth::regrant`]). So a stream that only lacks a permission first pauses for
//! an election timeout, and goes on if it has the permission again by then. It sends nothing meanwhile.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use locks::atomic::Published;
use rpc::errors::Error;
use tokio::sync::oneshot;
use tokio::time::Sleep;
use tonic::{Code, Status};

use super::end::Reason;
use crate::access::{Credentials, StreamUser};
use crate::driver::watching::{OpenStream, RangeCounts};
use crate::grpc::status;
use crate::state::Server;

/// Tells a client that it may resume its watches, except for some.
const SOME_DENIED: &str =
    "etcdserver: permission denied for some watches of this stream; resume them";

/// Tells a client that it may resume its watches with new credentials.
pub(in crate::grpc) const LOGIN_ENDED: &str =
    "etcdserver: this stream has no valid login; log in, and resume its watches";

/// The checks of one stream. The body of its response owns them.
#[derive(Debug)]
pub(super) struct Permissions {
    server: Arc<Server>,
    credentials: Credentials,
    /// Revision of the permissions at the start of the last check.
    checked_revision: u64,
    /// The user of that check, and its result while the watch thread has not sent it.
    check: Option<(StreamUser, oneshot::Receiver<RangeCounts>)>,
    /// Set while the last check has failed: the status for the client, and the time to end the stream.
    pause: Option<(Status, Pin<Box<Sleep>>)>,
    passed: Passed,
}

/// The revision of the last permissions that a stream has passed. Clones share it.
#[derive(Debug, Clone)]
pub(super) struct Passed(Arc<Published>);

impl Passed {
    /// Whether those permissions are still in force.
    pub(super) fn is_current(&self, server: &Server) -> bool {
        self.0.get() == server.access.revision_in_force()
    }
}

impl Permissions {
    /// Call this before the stream has a watcher.
    pub(super) fn new(server: &Arc<Server>, credentials: Credentials) -> Self {
        let checked_revision = server.access.revision_in_force();
        Self {
            server: Arc::clone(server),
            credentials,
            checked_revision,
            check: None,
            pause: None,
            passed: Passed(Arc::new(Published::new(checked_revision))),
        }
    }

    pub(super) fn passed(&self) -> Passed {
        self.passed.clone()
    }

    /// Whether permissions have changed since the last check. Costs one load of an atomic.
    pub(super) fn have_changed(&self) -> bool {
        self.server.access.revision_in_force() != self.checked_revision
    }

    /// Returns `None` if the stream may send its next message, or else the reason to end it.
    pub(super) fn poll_check(
        &mut self,
        stream: &OpenStream,
        context: &mut Context<'_>,
    ) -> Poll<Option<Reason>> {
        loop {
            if let Some((user, counts)) = &mut self.check {
                let Ok(counts) = ready!(Pin::new(counts).poll(context)) else {
                    return Poll::Ready(Some(Reason::Final(Error::Stopped.into())));
                };
                let may_recover = matches!(user, StreamUser::Valid(_));
                let refused = refusal(user, &counts);
                self.check = None;
                match refused {
                    None => self.pass(),
                    Some(status) if may_recover => self.pause_with(status),
                    Some(status) => return Poll::Ready(Some(self.end(status))),
                }
            }
            if !self.have_changed() {
                break;
            }
            self.begin_check(stream);
        }
        let Some((status, end)) = &mut self.pause else { return Poll::Ready(None) };
        ready!(end.as_mut().poll(context));
        let status = status.clone();
        Poll::Ready(Some(self.end(status)))
    }

    fn begin_check(&mut self, stream: &OpenStream) {
        // Read the revision first, so that it is never newer than the permissions.
        self.checked_revision = self.server.access.revision_in_force();
        let rights = self.server.access.rights();
        if !rights.is_enabled() {
            return self.pass();
        }
        let user = self.server.access.stream_user(&self.credentials, &rights);
        let name = match &user {
            StreamUser::Valid(name) | StreamUser::LoggedOut(name) => Some(Arc::clone(name)),
            StreamUser::Unknown => None,
        };
        let counts = stream.check_ranges(move |key, end| {
            name.as_deref().is_some_and(|user| {
                let caller = auth::Caller { user, revision: rights.revision() };
                rights.check_read(caller, key, end).is_ok()
            })
        });
        self.check = Some((user, counts));
    }

    fn pass(&mut self) {
        self.pause = None;
        self.passed.0.set(self.checked_revision);
    }

    /// Further changes do not prolong a pause.
    fn pause_with(&mut self, status: Status) {
        let end = match self.pause.take() {
            Some((_, end)) => end,
            None => Box::pin(tokio::time::sleep(self.server.config.election)),
        };
        self.pause = Some((status, end));
    }

    fn end(&self, status: Status) -> Reason {
        let user = self.credentials.user();
        tracing::info!(user, reason = status.message(), "ending a watch stream");
        if status.code() == Code::Unavailable {
            Reason::Resumable(status)
        } else {
            Reason::Final(status)
        }
    }
}

/// Applies the table in the module's documentation. A stream without watchers goes on: each new watcher is checked.
fn refusal(user: &StreamUser, counts: &RangeCounts) -> Option<Status> {
    match (user, counts.passed, counts.refused) {
        (_, 0, 0) | (StreamUser::Valid(_), _, 0) => None,
        (StreamUser::Valid(_) | StreamUser::LoggedOut(_), 0, _) => {
            Some(status::of_auth(auth::Error::PermissionDenied))
        }
        (StreamUser::Valid(_), _, _) => Some(Status::unavailable(SOME_DENIED)),
        (StreamUser::LoggedOut(_) | StreamUser::Unknown, _, _) => {
            Some(Status::unavailable(LOGIN_ENDED))
        }
    }
}
