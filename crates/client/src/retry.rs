//! Decides whether a failed unary call is retried.
//!
//! Upstream: client/v3/retry.go and retry_interceptor.go (3.5). A read is retried whenever the server is unavailable.
//! A write is retried only if no server can have processed it, since it could take effect twice otherwise: it was never sent,
//! or the server said so with GOAWAY or REFUSED_STREAM, or a stuck member has handed it back.

use std::sync::Arc;
use std::time::Duration;

use rpc::errors::NOT_SENT;
use tonic::Code;

use crate::error::Error;

/// Maximum number of attempts of a call. Same as etcd's default.
pub(crate) const ATTEMPTS_MAX: u32 = 100;

/// Pause after each round of attempts at a quorum of the endpoints, plus or minus [`JITTER`]. Same as etcd's default.
const PAUSE: Duration = Duration::from_millis(25);
const JITTER: f64 = 0.10;

/// Status message of a call that the server declared unprocessed. It survives the gRPC proxy, which passes the status on.
pub(crate) const UNPROCESSED: &str =
    "the server did not process the request (GOAWAY or REFUSED_STREAM)";

/// Whether a call may be repeated after a server may have seen it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// A read: repeating it changes nothing.
    Repeatable,
    /// A write.
    NonRepeatable,
}

/// A failed attempt of a unary call, as an [`Observer`] gets it.
#[derive(Debug)]
pub struct FailedAttempt<'a> {
    /// Address of the client's first endpoint.
    pub target: &'a str,
    /// Remote and local address of the connection, if there was one.
    pub connection: Option<(String, String)>,
    /// Whether the client uses TLS.
    pub is_secure: bool,
    /// Number of attempts before this one.
    pub attempt: u32,
    /// The error in gRPC's long form.
    pub error: String,
}

/// Called after each failed attempt, also after the last. `etcdctl` logs them as etcd's client does.
pub type Observer = Arc<dyn Fn(&FailedAttempt<'_>) + Send + Sync>;

/// Returns whether the policy allows another attempt after this error.
pub fn may_retry(error: &Error, policy: Policy, endpoints: usize) -> bool {
    // Another endpoint may be a voter.
    if error.etcd() == Some(rpc::errors::Error::NotSupportedForLearner) && endpoints > 1 {
        return true;
    }
    if error.code() != Code::Unavailable || matches!(error, Error::NoEndpoints) {
        return false;
    }
    match policy {
        Policy::Repeatable => true,
        // The first two are gRPC's texts for a request that was never sent.
        Policy::NonRepeatable => matches!(
            error.message().as_str(),
            "there is no address available" | NOT_SENT | UNPROCESSED
        ),
    }
}

pub(crate) fn is_unprocessed(error: &Error) -> bool {
    matches!(error, Error::Rpc { code: Code::Unavailable, message } if message == UNPROCESSED || message == NOT_SENT)
}

/// Returns the pause before attempt number `attempt` (from 1). There is one only after a quorum of the endpoints has
/// been tried.
///
/// `random` is in 0..1.
pub(crate) fn pause_before(attempt: u32, endpoints: usize, random: f64) -> Option<Duration> {
    let quorum = u32::try_from(endpoints / 2 + 1).unwrap_or(u32::MAX);
    attempt.is_multiple_of(quorum).then(|| PAUSE.mul_f64(1.0 + JITTER * (random * 2.0 - 1.0)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_repeats_reads_but_not_writes_that_were_sent() {
        let check = |code, message: &str, policy, expected| {
            assert_eq!(
                may_retry(&Error::rpc(code, message), policy, 1),
                expected,
                "{code:?} {message}"
            );
        };
        check(Code::Unavailable, "etcdserver: leader changed", Policy::Repeatable, true);
        check(Code::Unavailable, "etcdserver: leader changed", Policy::NonRepeatable, false);
        check(Code::Unavailable, "there is no connection available", Policy::NonRepeatable, true);
        check(Code::Unknown, "etcdserver: too many requests", Policy::Repeatable, false);
        check(Code::ResourceExhausted, "x", Policy::Repeatable, false);
    }

    #[test]
    fn retry_pauses_after_each_quorum_of_endpoints() {
        let paused: Vec<u32> = (1..=6).filter(|n| pause_before(*n, 3, 0.5).is_some()).collect();
        assert_eq!(paused, [2, 4, 6]);
        assert_eq!(pause_before(1, 1, 0.5), Some(PAUSE));
        assert_eq!(pause_before(1, 1, 0.0), Some(PAUSE.mul_f64(0.9)));
    }
}
