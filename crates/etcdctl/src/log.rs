//! Log lines in etcd's JSON form on standard error. Other programs parse them, so keys, order and texts are etcd's; `caller`
//! names our file. A terminal gets only the warnings and errors, as plain text.
//!
//! Lines about connections, for `--debug`, have the form of gRPC's log instead.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use client::ConnectionEvent;

use crate::terminal;

/// A log line that is being built.
pub(crate) struct Line {
    text: String,
    /// The form for a terminal; `None` for a line that is only information.
    plain: Option<String>,
}

impl Line {
    pub(crate) fn new(level: &str, logger: Option<&str>, caller: &str, message: &str) -> Self {
        let plain = match level {
            "info" => None,
            "warn" => Some(format!("Warning: {message}")),
            _ => Some(message.to_owned()),
        };
        let mut line = Self { text: String::from("{"), plain };
        line.pair("level", level);
        line.text.push(',');
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        line.pair("ts", &gotext::format_time_micros(now));
        if let Some(logger) = logger {
            line.text.push(',');
            line.pair("logger", logger);
        }
        line.text.push(',');
        line.pair("caller", caller);
        line.text.push(',');
        line.pair("msg", message);
        line
    }

    pub(crate) fn text(mut self, key: &str, value: &str) -> Self {
        self.text.push(',');
        self.pair(key, value);
        if let Some(plain) = &mut self.plain {
            plain.push_str(&format!(": {}", gotext::escape_controls(value)));
        }
        self
    }

    pub(crate) fn number(mut self, key: &str, value: u32) -> Self {
        self.text.push_str(&format!(",{}:{value}", quoted(key)));
        self
    }

    pub(crate) fn print(mut self) {
        self.text.push('}');
        let line = if terminal::errors_are_seen() { self.plain } else { Some(self.text) };
        if let Some(line) = line {
            terminal::error_line(&line);
        }
    }

    fn pair(&mut self, key: &str, value: &str) {
        self.text.push_str(&format!("{}:{}", quoted(key), quoted(value)));
    }
}

/// Prints a change of the connection to an address.
pub(crate) fn connection(address: &str, event: ConnectionEvent<'_>) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let time = gotext::format_time(Duration::from_secs(now.as_secs()));
    let time = time.trim_end_matches('Z').replace('-', "/").replace('T', " ");
    let line = match event {
        ConnectionEvent::Connecting => {
            format!("INFO: [core] Subchannel picks a new address {address:?} to connect")
        }
        ConnectionEvent::Ready => {
            format!("INFO: [core] Subchannel Connectivity change to READY: {address:?}")
        }
        ConnectionEvent::Failed(why) => format!(
            "WARNING: [core] grpc: addrConn.createTransport failed to connect to {{Addr: {address:?}}}. \
             Err: connection error: desc = {why:?}"
        ),
        ConnectionEvent::Closed => {
            format!("INFO: [core] Subchannel Connectivity change to IDLE: {address:?}")
        }
    };
    terminal::error_line(&format!("{time} {line}"));
}

fn quoted(text: &str) -> String {
    gotext::escape_controls(&serde_json::Value::from(text).to_string()).into_owned()
}
