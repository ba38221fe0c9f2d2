//! Reads the messages in an HTTP body as they arrive.
//!
//! A disconnected client is noticed only by reading from its connection. So when no further messages are needed, the rest of
//! the body goes to [`Rest`], which reads and discards it while the call is in progress. Otherwise a client that disconnects
//! in the middle of a body would leave its call and its file descriptor behind.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::{Body, BodyDataStream};
use bytes::{Bytes, BytesMut};
use inbound::connection::NoRequestMemory;
use memory::Pool;
use prost_reflect::MessageDescriptor;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::JoinSet;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use super::scan::{Progress, Scanner};
use super::{Dialect, messages};

/// Longer JSON values are decoded on a blocking thread.
const INLINE_BYTES_MAX: usize = 64 * 1024;

/// Limits the values that are decoded on blocking threads. Decoding can take many times the memory of the JSON. A permit is held only
/// while a thread works, never while a client is awaited.
static DECODERS: Semaphore = Semaphore::const_new(2);

/// Memory for each object while a value is decoded. Its JSON can be as short as `{},`.
const OBJECT_BYTES: usize = 256;

/// A value with no more objects than this is decoded without a reservation.
const FEW_OBJECTS: usize = 4096;

/// The decoding of a long value.
type Decoding = Pin<Box<dyn Future<Output = Result<Bytes, Status>> + Send>>;

/// Reads and discards the rest of a body, once it is handed over. Never completes.
pub(super) type Rest = Pin<Box<dyn Future<Output = Infallible> + Send>>;

/// Encoded messages from the JSON values of a body. Ends after the first error.
pub(super) struct Requests {
    body: BodyDataStream,
    descriptor: MessageDescriptor,
    dialect: Dialect,
    value_bytes_max: usize,
    /// The pool for requests.
    pool: Pool,
    /// Received bytes that are not part of a returned message.
    arrived: BytesMut,
    /// Number of bytes in `arrived` that `scanner` has seen.
    scanned_bytes: usize,
    scanner: Scanner,
    decoding: Option<Decoding>,
    is_over: bool,
    /// Hands the rest of the body to [`Rest`]; `None` afterwards.
    rest: Option<oneshot::Sender<BodyDataStream>>,
}

impl Requests {
    pub(super) fn new(
        body: Body,
        descriptor: MessageDescriptor,
        dialect: Dialect,
        value_bytes_max: usize,
        pool: &Pool,
    ) -> (Self, Rest) {
        let (rest, left) = oneshot::channel::<BodyDataStream>();
        let requests = Self {
            body: body.into_data_stream(),
            descriptor,
            dialect,
            value_bytes_max,
            pool: pool.clone(),
            arrived: BytesMut::new(),
            scanned_bytes: 0,
            scanner: Scanner::new(),
            decoding: None,
            is_over: false,
            rest: Some(rest),
        };
        let rest = Box::pin(async move {
            if let Ok(mut body) = left.await {
                while let Some(Ok(_)) = body.next().await {}
            }
            std::future::pending().await
        });
        (requests, rest)
    }

    /// Hands the rest of the body to [`Rest`].
    fn leave(&mut self) {
        if let Some(rest) = self.rest.take() {
            let body = std::mem::replace(&mut self.body, Body::empty().into_data_stream());
            // Fails if the call has ended, because nothing reads the body any more.
            let _ = rest.send(body);
        }
    }

    /// Removes the next complete value from the received bytes.
    fn next_value(&mut self) -> Result<Option<BytesMut>, Status> {
        while let Some(&byte) = self.arrived.get(self.scanned_bytes) {
            match self.scanner.step(byte).map_err(Status::invalid_argument)? {
                Progress::Within => self.scanned_bytes += 1,
                Progress::Complete => {
                    self.scanned_bytes += 1;
                    return Ok(Some(self.take_scanned()));
                }
                Progress::CompleteBefore => return Ok(Some(self.take_scanned())),
            }
        }
        if self.arrived.len() > self.value_bytes_max {
            return Err(Status::resource_exhausted(format!(
                "grpc: received message larger than max ({} vs. {})",
                self.arrived.len(),
                self.value_bytes_max
            )));
        }
        Ok(None)
    }

    fn take_scanned(&mut self) -> BytesMut {
        self.scanner = Scanner::new();
        self.arrived.split_to(std::mem::take(&mut self.scanned_bytes))
    }

    /// Returns the value that the end of the body completes. Only a number can be complete in this way.
    fn last_value(&mut self) -> Result<Option<BytesMut>, Status> {
        let has_value = self.scanner.finish().map_err(Status::invalid_argument)?;
        Ok(has_value.then(|| self.take_scanned()))
    }

    fn next_message(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        loop {
            if let Some(decoding) = &mut self.decoding {
                let message = ready!(decoding.as_mut().poll(context));
                self.decoding = None;
                return Poll::Ready(message.map(Some));
            }
            let mut value = self.next_value()?;
            if value.is_none() {
                match ready!(Pin::new(&mut self.body).poll_next(context)) {
                    Some(Ok(data)) => {
                        self.arrived.extend_from_slice(&data);
                        continue;
                    }
                    Some(Err(error)) => return Poll::Ready(Err(body_error(&error))),
                    None => value = self.last_value()?,
                }
            }
            let Some(json) = value else { return Poll::Ready(Ok(None)) };
            if json.len() <= INLINE_BYTES_MAX {
                return Poll::Ready(
                    messages::from_json(self.dialect, &self.descriptor, &json).map(Some),
                );
            }
            // The rest must not keep the long value's buffer.
            self.arrived = BytesMut::from(&self.arrived[..]);
            self.decoding = Some(Box::pin(decode(
                self.dialect,
                self.descriptor.clone(),
                json,
                self.pool.clone(),
            )));
        }
    }
}

async fn decode(
    dialect: Dialect,
    descriptor: MessageDescriptor,
    json: BytesMut,
    pool: Pool,
) -> Result<Bytes, Status> {
    // The task goes on while this future is not polled, as happens to a stream whose client does not read. Dropping the set aborts it.
    let mut task = JoinSet::new();
    task.spawn(async move {
        // Braces in strings are counted too. Base64, which makes values long, has none.
        let objects = json.iter().filter(|byte| **byte == b'{').count();
        let reservation = match objects {
            0..=FEW_OBJECTS => None,
            _ => Some(crate::grpc::reserve_request(&pool, objects * OBJECT_BYTES).await?),
        };
        // Counted, so that further large requests wait while this one waits for a decoder.
        let _json = pool.force(json.len());
        let permit = DECODERS.acquire().await;
        let decoding = move || {
            let _held = (permit, reservation);
            messages::from_json(dialect, &descriptor, &json)
        };
        let decoded = tokio::task::spawn_blocking(decoding).await;
        decoded.map_err(|error| Status::internal(error.to_string()))?
    });
    match task.join_next().await {
        Some(Ok(message)) => message,
        Some(Err(error)) => Err(Status::internal(error.to_string())),
        None => Err(super::stopped_error()),
    }
}

fn body_error(error: &axum::Error) -> Status {
    if NoRequestMemory::caused(error) {
        return Status::unavailable(NoRequestMemory.to_string());
    }
    // Go gives the same error when the client disconnects in the middle of a body.
    Status::invalid_argument(error.to_string())
}

impl Stream for Requests {
    type Item = Result<Bytes, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        let next = ready!(self.next_message(context)).transpose();
        self.is_over = !matches!(next, Some(Ok(_)));
        if self.is_over {
            self.leave();
        }
        Poll::Ready(next)
    }
}

impl Drop for Requests {
    fn drop(&mut self) {
        self.leave();
    }
}
