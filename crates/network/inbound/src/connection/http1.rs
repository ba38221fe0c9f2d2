//! Serves a connection of HTTP/1.1 with hyper, and adds what hyper lacks: it notices clients that leave or stall, and accepts
//! quotes in a URL (`target`).
//!
//! hyper does not read while it waits for a response, so the connection's task reads ahead to see the end of the input. That end can
//! also mean that the client has only shut down its own side and still waits, as `nc` does. So a call is cancelled when nothing has
//! been read or written for a short time.
//!
//! A call that may write must not go on even that long: its client may have written a newer value elsewhere. After the end of the input,
//! it is polled again only if the client [still reads](socket::Reader::poll_client).

mod body;
mod socket;
mod target;

use std::future::{Future as _, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use http::{Request, Response, StatusCode};
use hyper::body::Body as _;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use memory::Budget;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;
use tokio::time::sleep_until;

use super::{Reply, RequestBody, RequestHandler, stopped};
pub use body::Http1Body;
use socket::{Ahead, Socket};
pub(super) use target::escape_of;

/// Time for the rest of a request's head after its method. hyper's own limit is off, because it would also close idle connections.
pub(super) const HEAD_LIMIT: Duration = Duration::from_secs(30);
/// Time that a call may stay silent after the end of the input.
const HALF_CLOSED_LIMIT: Duration = Duration::from_secs(2);
/// The same for an endless call. Short, because a lock should not be granted to a client that has left.
const HALF_CLOSED_ENDLESS_LIMIT: Duration = Duration::from_millis(100);

/// `begin` has the bytes that were read already.
pub(super) async fn serve<S, H>(
    socket: S,
    begin: BytesMut,
    handler: H,
    budget: &Budget,
    mut stopping: watch::Receiver<bool>,
) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    H: RequestHandler,
{
    let remote = handler.remote();
    let (socket, reader) = Socket::new(socket, begin, budget, remote);
    let reader = &reader;
    // Of the latest request. Only this task uses it.
    let is_endless = &AtomicBool::new(false);
    let service = service_fn(move |request: Request<hyper::body::Incoming>| {
        reader.begin_body(request.body().size_hint().exact());
        let target = request.uri().path_and_query().map_or("", |target| target.as_str());
        let is_stream = handler.is_endless(target.as_bytes());
        is_endless.store(is_stream, Ordering::Relaxed);
        let pool = (!is_stream).then_some(&budget.requests);
        let may_write = !request.method().is_safe();
        let request = request.map(|body| Box::new(Http1Body::new(body, pool, remote)));
        let mut answer = handler.call(request.map(RequestBody::Http1));
        let answer = poll_fn(move |context| {
            if may_write {
                ready!(reader.poll_client(context))?;
            }
            Pin::new(&mut answer).poll(context).map(io::Result::Ok)
        });
        async move {
            io::Result::Ok(match answer.await? {
                Reply::Http(response) => {
                    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                        reader.switch_protocol();
                    }
                    response
                }
                Reply::Message(_) => {
                    let mut refusal = Response::new(H::Body::default());
                    *refusal.status_mut() = StatusCode::HTTP_VERSION_NOT_SUPPORTED;
                    refusal
                }
            })
        }
    });
    let mut connection = pin!(
        http1::Builder::new()
            .header_read_timeout(None)
            .half_close(true)
            .serve_connection(TokioIo::new(socket), service)
            .with_upgrades()
    );
    let mut undrained = Some(stopping.clone());
    let mut stop = Some(Box::pin(async move { stopped(&mut stopping).await }));
    let mut silence = None;
    poll_fn(|context| {
        if stop.as_mut().is_some_and(|stop| stop.as_mut().poll(context).is_ready()) {
            stop = None;
            connection.as_mut().graceful_shutdown();
        }
        loop {
            if let Poll::Ready(ended) = connection.as_mut().poll(context) {
                return Poll::Ready(ended.map_err(io::Error::other));
            }
            let is_endless = is_endless.load(Ordering::Relaxed);
            if stop.is_none() && is_endless {
                drop(undrained.take());
            }
            if let Ahead::Silent(since) = ready!(reader.poll_ahead(context))? {
                let limit = if is_endless { HALF_CLOSED_ENDLESS_LIMIT } else { HALF_CLOSED_LIMIT };
                let silence = silence.insert(Box::pin(sleep_until(since + limit)));
                return silence.as_mut().poll(context).map(Ok);
            }
        }
    })
    .await
}
