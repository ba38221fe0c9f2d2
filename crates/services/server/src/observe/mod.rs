//! Metrics, spans, and log lines, in the form that each etcd version gives them; and the audit log and the figures for `etcdctl doctor` and `top`.

pub(crate) mod apply_log;
pub(crate) mod audit;
pub(crate) mod history;
pub(crate) mod log_format;
pub(crate) mod metrics;
pub(crate) mod raft_log;
pub(crate) mod slow;
pub(crate) mod traces;
pub(crate) mod traffic;
