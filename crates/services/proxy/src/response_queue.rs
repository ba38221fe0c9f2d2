//! The response stream of a client: a queue of responses that a status can end early.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::sync::mpsc;
use tokio_stream::Stream;
use tonic::Status;

/// Ends with a status, or when all senders of responses are dropped.
#[derive(Debug)]
pub(crate) struct ResponseQueue<T> {
    queue: mpsc::Receiver<T>,
    ended: mpsc::Receiver<Status>,
    is_over: bool,
}

/// Creates a response stream with room for `most` responses. Returns the sender of responses, the sender of the
/// status that ends the stream, and the stream.
pub(crate) fn response_queue<T>(
    most: usize,
) -> (mpsc::Sender<T>, mpsc::Sender<Status>, ResponseQueue<T>) {
    let (sender, queue) = mpsc::channel(most);
    // Only the first status is sent to the client.
    let (end, ended) = mpsc::channel(1);
    (sender, end, ResponseQueue { queue, ended, is_over: false })
}

impl<T> Stream for ResponseQueue<T> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        if let Poll::Ready(Some(status)) = self.ended.poll_recv(context) {
            self.is_over = true;
            // Makes the senders fail from now on.
            self.queue.close();
            return Poll::Ready(Some(Err(status)));
        }
        Poll::Ready(ready!(self.queue.poll_recv(context)).map(Ok))
    }
}
