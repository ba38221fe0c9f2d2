//! Classifies failed calls, for the commands that repeat or split requests.

use client::Code;
use rpc::errors::Error as Etcd;

/// Whether the reason is the connection or the state of the cluster, not the request.
pub(super) fn may_pass(error: &client::Error) -> bool {
    matches!(error.code(), Code::Unavailable | Code::DeadlineExceeded)
        || error.message() == Etcd::RequestTooManyRequests.message()
}

/// Returns true if etcd, or gRPC on either side, rejected a message for its size.
pub(super) fn is_too_large(error: &client::Error) -> bool {
    error.etcd() == Some(Etcd::RequestTooLarge)
        || (error.code() == Code::ResourceExhausted && error.message().contains("larger than max"))
        || (error.code() == Code::OutOfRange && error.message().contains("too large"))
}
