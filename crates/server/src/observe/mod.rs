//! Metrics, spans, and log lines, in the form that each etcd version gives them.

pub(crate) mod apply_log;
pub(crate) mod log_format;
pub(crate) mod metrics;
pub(crate) mod raft_log;
pub(crate) mod slow;
pub(crate) mod traces;
