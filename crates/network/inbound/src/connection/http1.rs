//! Serves a connection of HTTP/1.1 with hyper, and adds what hyper lacks: it notices clients that leave or stall, and accepts
//! quotes in a URL (`target`).
//!
//! hyper does not read while it waits for a response, so the connection's task reads ahead to see the end of the input. That end means
//! that the client has left, or that it has only shut down its own side and still waits, as `nc -N` does.
//!
//! As in Go, the end of the input cancels a call that may write: its client may have written a newer value elsewhere. The response has
//! the status [`CLIENT_CLOSED_REQUEST`]. A call that only reads, such as `GET /health`, goes on until it has been silent for a short time.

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
use http::{HeaderValue, Request, Response, StatusCode, header};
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
/// The same for an endless call, such as a watch, whose client has most likely left.
const HALF_CLOSED_ENDLESS_LIMIT: Duration = Duration::from_millis(100);
/// The status of a cancelled call, as in the JSON gateway.
const CLIENT_CLOSED_REQUEST: u16 = 499;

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
            if may_write && reader.has_ended(context)? {
                return Poll::Ready(cancelled::<H::Body>().map(Reply::Http));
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
            // As Go writes them. Hand-written clients search for `Content-Length` or `X-Etcd-Index`.
            .title_case_headers(true)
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

/// Returns the response to a call that the end of the input has cancelled. It ends the connection.
fn cancelled<B: Default>() -> io::Result<Response<B>> {
    let mut response = Response::new(B::default());
    *response.status_mut() =
        StatusCode::from_u16(CLIENT_CLOSED_REQUEST).map_err(io::Error::other)?;
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    Ok(response)
}
