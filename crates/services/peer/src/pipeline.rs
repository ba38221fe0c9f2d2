//! Messages sent by POST: to peers without a stream, and to members that this one only knows from their requests.

use std::sync::Arc;

use http::StatusCode;
use raft::Message;
use raft::codec::encode_message;

use super::client::{Answer, CallError, Question};
use super::queue::Queue;
use super::status::Status;
use super::urls::Urls;
use super::{Identity, Shared, Timeouts, report_unsent};

/// Concurrent requests to a peer, as in etcd.
pub(crate) const SENDERS: usize = 4;
/// Messages that wait for a free sender, as in etcd.
pub(crate) const QUEUE_MESSAGES: usize = 64;

/// A task that posts messages; a peer has [`SENDERS`] of them.
#[derive(Debug)]
pub(crate) struct Sender {
    pub(crate) queue: Arc<Queue>,
    pub(crate) urls: Arc<Urls>,
    pub(crate) status: Arc<Status>,
    pub(crate) shared: Arc<Shared>,
}

/// Reasons why a POST failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PostError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("the response with http status {0} is not from a member of this cluster")]
    Foreign(StatusCode),
    #[error("unexpected http status {status}: {text}")]
    Refused {
        /// Status of the response.
        status: StatusCode,
        /// Error text in its body.
        text: String,
    },
}

impl Sender {
    /// Sends messages until the queue is closed.
    pub(crate) async fn run(self) {
        while let Some(message) = self.queue.take_one().await {
            let url = self.urls.pick();
            let error = match self.post(&url.to_string(), &message).await {
                Ok(()) => {
                    self.status.contact();
                    continue;
                }
                Err(error) => error,
            };
            self.urls.failed(&url);
            self.status.figures().send_failures.count();
            self.status.failed("pipeline", "write", &error);
            self.shared.host.unreachable(message.to);
            // After any other error, the peer may have the message.
            if let PostError::Call(CallError::Dial(_)) = error {
                report_unsent(&*self.shared.host, [message]);
            }
        }
    }

    async fn post(&self, url: &str, message: &Message) -> Result<(), PostError> {
        let encoded = encode_message(message);
        self.status.figures().sent_bytes.add(encoded.len() as u64);
        let question = Question::post("/raft", encoded)
            .with_headers(self.shared.headers_for(message.to))
            .protobuf();
        // Messages have a few MiB at most, and a peer answers as soon as raft has the message. etcd sets no limit here, so it
        // hangs until the operating system gives up a dead connection.
        let Timeouts { read, write } = self.shared.options.dialler.timeouts;
        check(&self.shared.identity, &self.shared.client.call(url, question, write + read).await?)
    }
}

/// Checks the response to a POST of a message or snapshot.
///
/// Differs from etcd, which stops at status 403. No member sends that, but proxies do. A member learns of its removal in `incoming`.
pub(crate) fn check(identity: &Identity, answer: &Answer) -> Result<(), PostError> {
    let status = answer.status;
    if !matches!(status, StatusCode::OK | StatusCode::NO_CONTENT) {
        let text = String::from_utf8_lossy(&answer.body).trim().to_owned();
        return Err(PostError::Refused { status, text });
    }
    if identity.is_same_cluster(&answer.headers) { Ok(()) } else { Err(PostError::Foreign(status)) }
}
