//! Replaces tonic's error texts with those of grpc-go, and adds them where tonic has none. Clients of etcd show these texts,
//! and some search them.

use std::convert::Infallible;

use http::uri::PathAndQuery;
use rpc::wording::reworded;
use serving::connection::Reply;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::{Code, Status};

use super::call::{Answer, CallBody, Called};

/// A generated server whose errors have the texts of grpc-go.
#[derive(Debug, Clone)]
pub(crate) struct Generated<S>(pub(crate) S);

impl<S: NamedService> NamedService for Generated<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Called for Generated<S>
where
    S: tower_service::Service<
            http::Request<Body>,
            Response = http::Response<Body>,
            Error = Infallible,
        > + Clone
        + Send
        + Sync,
    S::Future: Send + 'static,
{
    fn call(&self, request: http::Request<CallBody>) -> Answer {
        let path = request.uri().path_and_query().cloned();
        // Generated servers are always ready, so `poll_ready` need not be called.
        let answer = self.0.clone().call(request.map(Body::from));
        Box::pin(async move {
            let Ok(answer) = answer.await;
            Reply::Http(with_grpc_go_error(path.as_ref(), answer))
        })
    }
}

/// Replaces the error of a response, if it has one.
pub(super) fn with_grpc_go_error(
    path: Option<&PathAndQuery>,
    answer: http::Response<Body>,
) -> http::Response<Body> {
    // If a call fails before its first message, the status is in the headers. Other responses have no status there.
    if !answer.headers().contains_key(Status::GRPC_STATUS) {
        return answer;
    }
    let path = path.map_or("", PathAndQuery::path);
    match Status::from_header_map(answer.headers()) {
        Some(status) if status.code() == Code::Unimplemented && status.message().is_empty() => {
            unknown_method(path).into_http()
        }
        Some(status) => match reworded(&status) {
            Some(status) => status.into_http(),
            None => answer,
        },
        None => answer,
    }
}

/// Gives an error from a client's request stream the text of grpc-go.
pub(crate) fn translate(status: Status) -> Status {
    reworded(&status).unwrap_or(status)
}

fn unknown_method(path: &str) -> Status {
    let (service, method) = path.trim_start_matches('/').rsplit_once('/').unwrap_or_default();
    Status::unimplemented(format!("unknown method {method} for service {service}"))
}

/// Returns the error for a call to an unknown service.
pub(crate) fn unknown_service(path: &str) -> Status {
    match path.strip_prefix('/').unwrap_or(path).rsplit_once('/') {
        Some((service, _)) => Status::unimplemented(format!("unknown service {service}")),
        None => Status::unimplemented(format!("malformed method name: {path:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(status: &Status, code: Code, message: &str) {
        assert_eq!((status.code(), status.message()), (code, message));
    }

    #[test]
    fn grpc_go_error_for_a_request_that_is_too_large() {
        let status = Status::out_of_range(
            "Error, decoded message length too large: found 3000000 bytes, the limit is: 2097152 bytes",
        );
        check(
            &translate(status),
            Code::ResourceExhausted,
            "grpc: received message larger than max (3000000 vs. 2097152)",
        );
    }

    #[test]
    fn grpc_go_error_replaces_no_error_of_etcd() {
        check(
            &translate(rpc::errors::Error::Compacted.into()),
            Code::OutOfRange,
            "etcdserver: mvcc: required revision has been compacted",
        );
        check(&translate(Status::internal("else")), Code::Internal, "else");
    }

    #[test]
    fn grpc_go_error_for_a_malformed_request() {
        let error =
            <proto::etcdserverpb::PutRequest as prost::Message>::decode(&b"\x0a\x09short"[..])
                .unwrap_err();
        let status = translate(Status::internal(error.to_string()));
        assert!(status.message().starts_with("grpc: error unmarshalling request: "), "{status:?}");
    }

    #[test]
    fn grpc_go_error_for_text_that_is_not_utf8() {
        let error = <proto::etcdserverpb::AuthRoleAddRequest as prost::Message>::decode(
            &b"\x0a\x02\xff\xfe"[..],
        )
        .unwrap_err();
        check(
            &translate(Status::internal(error.to_string())),
            Code::Internal,
            "grpc: error unmarshalling request: string field contains invalid UTF-8",
        );
    }

    #[test]
    fn grpc_go_error_for_unknown_services_and_methods() {
        check(
            &unknown_method("/etcdserverpb.KV/Get"),
            Code::Unimplemented,
            "unknown method Get for service etcdserverpb.KV",
        );
        check(
            &unknown_service("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo"),
            Code::Unimplemented,
            "unknown service grpc.reflection.v1.ServerReflection",
        );
        check(&unknown_service("/name"), Code::Unimplemented, "malformed method name: \"/name\"");
    }
}
