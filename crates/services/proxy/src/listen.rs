//! Parses addresses, binds listeners, and serves their connections.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

use http::Request;
use http_body_util::BodyExt as _;
use inbound::connection::{
    COUNTED_BYTES_MAX, ConnectionOptions, Reply, RequestBody, RequestHandler, serve_connection,
};
use inbound::{
    Gate, ListenOptions, bind_tcp, grpc_timeout, is_endless_call, is_grpc_call, tls_handshake,
};
use memory::{Budget, Pool};
use tls::Acceptor;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower_service::Service as _;

/// Removes `scheme://`, and the path after it. An address without a scheme stays as it is.
pub(crate) fn without_scheme(address: &str) -> &str {
    match address.split_once("://") {
        Some((_, rest)) => rest.split('/').next().unwrap_or_default(),
        None => address,
    }
}

/// Splits `host:port`, and removes the brackets around an IPv6 address.
pub(crate) fn split_host_port(address: &str) -> Option<(&str, &str)> {
    let (host, port) = address.rsplit_once(':')?;
    match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(host) => Some((host, port)),
        None if host.contains([':', '[', ']']) => None,
        None => Some((host, port)),
    }
}

/// The reverse of [`split_host_port`].
pub(crate) fn join_host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Binds `host:port`. An empty host stands for all addresses.
pub(crate) async fn bind(address: &str) -> io::Result<TcpListener> {
    let invalid = |what: &str| io::Error::new(io::ErrorKind::InvalidInput, what.to_owned());
    let (host, port) =
        split_host_port(address).ok_or_else(|| invalid("missing port in address"))?;
    let port: u16 = port.parse().map_err(|_| invalid("invalid port"))?;
    bind_tcp(host, port, ListenOptions::default()).await
}

/// Accepts connections, with TLS if there is an acceptor, and serves them. Dropping the future closes all connections.
pub(crate) async fn serve(
    mut gate: Gate,
    acceptor: Option<Acceptor>,
    routes: Routes,
    options: ConnectionOptions,
    memory: Budget,
) -> ! {
    let routes = routes.prepare();
    // A proxy does not wait for its clients when it stops.
    let (_serving, stopping) = watch::channel(false);
    let mut connections = JoinSet::new();
    loop {
        let (socket, ticket) = tokio::select! {
            admitted = gate.accept() => admitted,
            Some(_) = connections.join_next() => continue,
        };
        let (acceptor, routes, stopping) = (acceptor.clone(), routes.clone(), stopping.clone());
        let memory = memory.clone();
        let serving = Box::pin(async move {
            let stream = match acceptor {
                Some(acceptor) => tls_handshake(acceptor, socket, "client").await,
                None => Some(tls::Stream::Plain(socket)),
            };
            let Some(stream) = stream else { return };
            let (peer, responses) = (Peer(stream.peer_address()), memory.responses.clone());
            let handler = Handler { routes, peer, responses };
            if let Err(error) = serve_connection(stream, handler, &options, &memory, stopping).await
            {
                // Typical for clients that disconnect while a response is on its way.
                tracing::debug!(error = %error, "client connection ended");
            }
        });
        connections.spawn(async move {
            tokio::select! {
                biased;
                () = ticket.displaced() => {}
                () = serving => {}
            }
        });
    }
}

/// Address of the client; an extension of each of its requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Peer(pub(crate) Option<SocketAddr>);

/// Handles the requests of a connection.
struct Handler {
    routes: Routes,
    peer: Peer,
    responses: Pool,
}

impl RequestHandler for Handler {
    type Body = Body;
    type Answer = Pin<Box<dyn Future<Output = Reply<Body>> + Send>>;

    fn needs_whole_body(&self, _: &[u8]) -> bool {
        false
    }

    fn is_endless(&self, target: &[u8]) -> bool {
        is_endless_call(target)
    }

    fn remote(&self) -> Option<SocketAddr> {
        self.peer.0
    }

    fn call(&self, mut request: Request<RequestBody>) -> Self::Answer {
        request.extensions_mut().insert(self.peer);
        let limit = if is_grpc_call(&request) { grpc_timeout(request.headers()) } else { Ok(None) };
        let answer = self.routes.clone().call(request);
        let pool = self.responses.clone();
        Box::pin(async move {
            let answer = match limit {
                Ok(None) => answer.await,
                // Members enforce the deadline too, but the call may be waiting for one that answers.
                Ok(Some(limit)) => in_time(limit, answer).await.unwrap_or_else(|| {
                    Ok(Status::deadline_exceeded("context deadline exceeded").into_http())
                }),
                Err(why) => Ok(Status::internal(why).into_http()),
            };
            let Ok(response) = answer;
            Reply::Http(response.map(|body| counted(body, pool)))
        })
    }
}

/// Returns `None` once `limit` has passed, even if the result came before the timer fired. A member cuts its response off at the same
/// deadline, which would look like a broken connection.
async fn in_time<F: Future>(limit: Duration, call: F) -> Option<F::Output> {
    let begun = Instant::now();
    timeout(limit, call).await.ok().filter(|_| begun.elapsed() < limit)
}

/// Counts the large parts of a body against the pool until they are sent. The connection counts the smaller ones.
fn counted(body: Body, pool: Pool) -> Body {
    Body::new(body.map_frame(move |frame| {
        frame.map_data(|data| match data.len() {
            0..=COUNTED_BYTES_MAX => data,
            length => pool.force(length).attach(data),
        })
    }))
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn response_that_a_member_cuts_off_at_the_deadline_is_deadline_exceeded() {
        let cut_off = async || {
            tokio::time::sleep(Duration::from_secs(1)).await;
            Status::unavailable("stream was reset").into_http::<axum::body::Body>()
        };
        let routes = Routes::from(axum::Router::new().fallback(cut_off));
        let handler = Handler { routes, peer: Peer(None), responses: Pool::new(1024, 1024) };
        for (limit, code) in [("1S", Code::DeadlineExceeded), ("2S", Code::Unavailable)] {
            let request = Request::post("/etcdserverpb.KV/Range")
                .version(http::Version::HTTP_2)
                .header("content-type", "application/grpc")
                .header("grpc-timeout", limit);
            let reply = handler.call(request.body(RequestBody::Whole("".into())).unwrap()).await;
            let Reply::Http(response) = reply else { panic!("the call has succeeded") };
            assert_eq!(Status::from_header_map(response.headers()).unwrap().code(), code);
        }
    }
}
