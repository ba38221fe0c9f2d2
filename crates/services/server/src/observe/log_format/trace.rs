//! Requests with slow steps: etcd's `trace[…]` lines, which show where the time was spent.

use std::time::{Duration, SystemTime};

use gotext::{format_duration, format_time_micros};
use serde_json::{Value, json};

use crate::version::Version;

/// Requests that take longer are logged, as in etcd.
pub(crate) const TRACE_AFTER: Duration = Duration::from_millis(100);

/// A finished request.
#[derive(Debug)]
pub(crate) struct Trace<'a> {
    /// etcd's name for the request.
    pub(crate) operation: &'a str,
    /// Details of the request and its result, as names and values.
    pub(crate) detail: &'a [(&'static str, String)],
    /// Time from the request's arrival to its response.
    pub(crate) took: Duration,
    /// Consecutive steps and their durations.
    pub(crate) steps: &'a [(&'static str, Duration)],
}

impl Trace<'_> {
    /// Logs the request, with those steps that took a relevant part of the time.
    pub(crate) fn tell(&self, version: Version) {
        let id = rand::random::<u32>() >> 1;
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let mut fields = Vec::new();
        let is_old = !version.logs_trace_fields();
        if !is_old {
            fields.push(("trace_id", Value::from(id)));
            fields.push(("operation", self.operation.into()));
        }
        let parts = u32::try_from(self.steps.len() + 1).unwrap_or(u32::MAX);
        let prefix = if is_old { format!("trace[{id}] ") } else { String::new() };
        let long = self.steps.iter().filter(|(_, took)| *took > TRACE_AFTER / parts);
        let steps: Vec<String> = long
            .map(|(what, took)| format!("{prefix}'{what}'  (duration: {})", format_duration(*took)))
            .collect();
        fields.extend([
            ("detail", self.detail().into()),
            ("duration", format_duration(self.took).into()),
            ("start", format_time_micros(now.saturating_sub(self.took)).into()),
            ("end", format_time_micros(now).into()),
            ("steps", json!(steps)),
            ("step_count", steps.len().into()),
        ]);
        // Passed as a list, because the log writer would replace the underscores in an event's field names.
        let fields = json!(fields).to_string();
        if is_old {
            tracing::info!(zap_fields = fields, "trace[{id}] {}", self.operation);
        } else {
            tracing::info!(zap_fields = fields, "trace");
        }
    }

    fn detail(&self) -> String {
        let shown: String =
            self.detail.iter().map(|(name, value)| format!("{name}:{value}; ")).collect();
        format!("{{{shown}}}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trace_detail_has_etcds_form() {
        let trace = Trace {
            operation: "put",
            detail: &[("key", "k".to_owned()), ("req_size", "6".to_owned())],
            took: Duration::from_secs(1),
            steps: &[],
        };
        assert_eq!(trace.detail(), "{key:k; req_size:6; }");
    }
}
