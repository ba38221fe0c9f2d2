//! A trace collector that keeps everything it receives, to be searched for secrets.

use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use otlp::wire::trace_service_server::{TraceService, TraceServiceServer};
use otlp::wire::{ExportTraceServiceRequest, ExportTraceServiceResponse};
use prost::Message as _;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tonic::{Request, Response, Status};
use tower_service::Service as _;

use super::search::Haystack;

/// Name of the spans among the places.
pub(super) const NAME: &str = "the spans";

/// The received spans, encoded as protobuf again, so that texts can be found in them.
type Received = Arc<Mutex<Vec<u8>>>;

#[derive(Debug)]
struct Service(Received);

#[tonic::async_trait]
impl TraceService for Service {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        // The metadata of the request is searched too.
        let metadata = format!("{:?}", request.metadata()).into_bytes();
        let spans = request.into_inner().encode_to_vec();
        self.0.lock().unwrap_or_else(PoisonError::into_inner).extend([metadata, spans].concat());
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

/// A running collector. It stops when it is dropped.
#[derive(Debug)]
pub(super) struct Collector {
    address: String,
    received: Received,
    serving: JoinHandle<()>,
}

impl Collector {
    pub(super) async fn start() -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.context("listen for spans")?;
        let address = listener.local_addr().context("the address of the collector")?.to_string();
        let received = Received::default();
        let service = TraceServiceServer::new(Service(Arc::clone(&received)));
        Ok(Self { address, received, serving: tokio::spawn(serve(listener, service)) })
    }

    /// `HOST:PORT`.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Everything received so far.
    pub(super) fn received(&self) -> Haystack {
        Haystack::new(NAME, self.received.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }
}

async fn serve(listener: TcpListener, service: TraceServiceServer<Service>) {
    while let Ok((socket, _)) = listener.accept().await {
        let service = service.clone();
        let answer = service_fn(move |request| service.clone().call(request));
        let server = http2::Builder::new(TokioExecutor::new());
        // Ends when the member closes the connection. Missing spans are noticed later.
        tokio::spawn(server.serve_connection(TokioIo::new(socket), answer));
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        self.serving.abort();
    }
}
