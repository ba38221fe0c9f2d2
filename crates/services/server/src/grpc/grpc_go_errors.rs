//! Replaces tonic's error texts with those of grpc-go, and adds them where tonic has none. Clients of etcd show these texts,
//! and some search them.

use rpc::wording::reworded;
use tonic::Status;

/// Gives an error in receiving a request the text of grpc-go.
pub(super) fn translate(status: Status) -> Status {
    reworded(&status).unwrap_or(status)
}

/// Returns the error for a request that cannot be decoded.
pub(super) fn malformed(error: &prost::DecodeError) -> Status {
    translate(Status::internal(error.to_string()))
}

/// Returns the error for a call whose path names no method.
pub(super) fn unknown_path(path: &str, has_service: impl FnOnce(&str) -> bool) -> Status {
    // As in grpc-go, the method name is the part after the last slash.
    let Some((service, method)) = path.strip_prefix('/').unwrap_or(path).rsplit_once('/') else {
        return Status::unimplemented(format!("malformed method name: {path:?}"));
    };
    if has_service(service) {
        Status::unimplemented(format!("unknown method {method} for service {service}"))
    } else {
        Status::unimplemented(format!("unknown service {service}"))
    }
}

#[cfg(test)]
mod tests {
    use tonic::Code;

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
            &unknown_path("/etcdserverpb.KV/Get", |_| true),
            Code::Unimplemented,
            "unknown method Get for service etcdserverpb.KV",
        );
        check(
            &unknown_path("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", |_| false),
            Code::Unimplemented,
            "unknown service grpc.reflection.v1.ServerReflection",
        );
        check(
            &unknown_path("/name", |_| false),
            Code::Unimplemented,
            "malformed method name: \"/name\"",
        );
    }
}
