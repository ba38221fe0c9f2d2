//! Formats an event as a log line.

use std::fmt;
use std::time::SystemTime;

use gotext::escape_controls;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::{Event, Level};

use super::Format;
use super::queue::Entry;

/// The parts of a log line.
#[derive(Debug)]
pub(crate) struct Line {
    pub(crate) level: &'static str,
    logger: Option<String>,
    pub(crate) caller: String,
    pub(crate) message: String,
    fields: Vec<(String, Value)>,
}

impl Line {
    pub(crate) fn of(event: &Event<'_>) -> Self {
        let meta = event.metadata();
        let level = match *meta.level() {
            Level::ERROR => "error",
            Level::WARN => "warn",
            Level::INFO => "info",
            Level::DEBUG | Level::TRACE => "debug",
        };
        let caller = caller(meta.file(), meta.line());
        let mut line =
            Self { level, logger: None, caller, message: String::new(), fields: Vec::new() };
        event.record(&mut line);
        line
    }

    /// The line that stands for lines that an output did not take.
    pub(crate) fn about_missing(count: u64) -> Self {
        Self {
            level: "warn",
            logger: None,
            caller: caller(Some(file!()), Some(line!())),
            message: "log lines are missing here, since the output was blocked".to_owned(),
            fields: vec![("missing-lines".to_owned(), Value::from(count))],
        }
    }

    /// The line as it is written, at this time.
    pub(crate) fn into_entry(self, format: Format, now: SystemTime) -> Entry {
        Entry { level: self.level, text: self.text(format, now), caller: self.caller, time: now }
    }

    /// The line, newline included.
    fn text(&self, format: Format, now: SystemTime) -> String {
        match format {
            Format::Json => self.json(&timestamp(now)),
            Format::Console => self.console(&timestamp(now)),
        }
    }

    fn json(&self, ts: &str) -> String {
        let mut line = String::with_capacity(256);
        line.push_str("{\"level\":\"");
        line.push_str(self.level);
        line.push_str("\",\"ts\":\"");
        line.push_str(ts);
        line.push('"');
        let mut add = |key: &str, value: &Value| {
            line.push(',');
            line.push_str(&Value::from(key).to_string());
            line.push(':');
            line.push_str(&value.to_string());
        };
        if let Some(logger) = &self.logger {
            add("logger", &Value::from(logger.as_str()));
        }
        add("caller", &Value::from(self.caller.as_str()));
        add("msg", &Value::from(self.message.as_str()));
        for (key, value) in &self.fields {
            add(key, value);
        }
        escape_controls(&line).into_owned() + "}\n"
    }

    fn console(&self, ts: &str) -> String {
        let mut columns = vec![ts.to_owned(), self.level.to_owned()];
        columns.extend(self.logger.clone());
        let message: Vec<_> = self.message.split('\n').map(escape_controls).collect();
        columns.extend([self.caller.clone(), message.join("\n")]);
        if !self.fields.is_empty() {
            let fields: Vec<String> = self
                .fields
                .iter()
                .map(|(key, value)| format!("{}: {value}", Value::from(key.as_str())))
                .collect();
            columns.push(format!("{{{}}}", escape_controls(&fields.join(", "))));
        }
        columns.join("\t") + "\n"
    }

    /// Adds a field. Some names stand for other parts of the line; in all others, `_` becomes `-`, as in etcd's keys. Passwords
    /// are removed from URLs in any field.
    fn add(&mut self, field: &Field, value: Value) {
        let value = hide_passwords(value);
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        match field.name() {
            "message" => self.message = text(&value),
            "logger" => self.logger = Some(text(&value)),
            // zap's levels above `error`, which `tracing` does not know.
            "zap_level" => {
                if text(&value) == "fatal" {
                    self.level = "fatal";
                }
            }
            // For lines with more fields than an event can have: a JSON list of pairs.
            "zap_fields" => {
                if let Ok(pairs) = serde_json::from_str::<Vec<(String, Value)>>(&text(&value)) {
                    self.fields.extend(pairs);
                }
            }
            name => self.fields.push((name.replace('_', "-"), value)),
        }
    }
}

/// The time in microseconds as zap writes it: `Z` for UTC, otherwise an offset without a colon.
fn timestamp(now: SystemTime) -> String {
    let Ok(now) = Timestamp::try_from(now) else { return String::new() };
    let zoned = now.to_zoned_datetime(TimeZone::system());
    let form =
        if zoned.offset().is_zero() { "%Y-%m-%dT%H:%M:%S.%6fZ" } else { "%Y-%m-%dT%H:%M:%S.%6f%z" };
    zoned.strftime(form).to_string()
}

/// The file with its directory, as zap shortens it. The `src` of a crate is left out, since it says nothing.
fn caller(file: Option<&str>, line: Option<u32>) -> String {
    let file = file.unwrap_or("unknown").replacen("/src/", "/", 1);
    let file = file.as_str();
    let short = file.rmatch_indices('/').nth(1).map_or(file, |(at, _)| &file[at + 1..]);
    format!("{short}:{}", line.unwrap_or(0))
}

/// Removes passwords from the URLs in a value.
fn hide_passwords(value: Value) -> Value {
    match value {
        Value::String(text) if text.contains('@') => Value::String(without_passwords(&text)),
        Value::Array(values) => Value::Array(values.into_iter().map(hide_passwords).collect()),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Object(_) => {
            value
        }
    }
}

/// Removes passwords from the URLs in a text: `//user:password@` becomes `//user:***@`. A comma may be part of a password or
/// separate two URLs: only in a password is it followed by an `@` before the next slash.
#[must_use]
pub fn without_passwords(text: &str) -> String {
    let mut clean = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(start) = rest.find("//") {
        let (before, after) = rest.split_at(start + 2);
        clean.push_str(before);
        let authority = after.split(['/', '?', '#', '"', ' ']).next().unwrap_or_default();
        rest = after;
        if let Some((login, _)) = authority.rsplit_once('@') {
            let user = login.split(':').next().unwrap_or_default();
            clean.push_str(user);
            if login.contains(':') {
                clean.push_str(":***");
            }
            rest = &after[login.len()..];
        }
    }
    clean.push_str(rest);
    clean
}

impl Visit for Line {
    /// Adds a list as a JSON list: the `Debug` text of a list of strings or numbers is JSON.
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = format!("{value:?}");
        let list = text
            .starts_with('[')
            .then(|| serde_json::from_str::<Vec<Value>>(&text).ok())
            .flatten()
            .filter(|_| field.name() != "message");
        self.add(field, list.map_or(Value::from(text), Value::from));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, Value::from(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, Value::from(value));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, Value::from(value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, Value::from(value));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, Value::from(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Line {
        Line {
            level: "info",
            logger: Some("raft".to_owned()),
            caller: "server/member.rs:7".to_owned(),
            message: "ready \"now\"".to_owned(),
            fields: vec![
                ("data-dir".to_owned(), Value::from("d")),
                ("urls".to_owned(), Value::from(vec!["a", "b"])),
            ],
        }
    }

    #[test]
    fn log_line_has_the_keys_of_zap_in_the_same_order() {
        assert_eq!(
            example().json("T"),
            "{\"level\":\"info\",\"ts\":\"T\",\"logger\":\"raft\",\"caller\":\"server/member.rs:7\",\
             \"msg\":\"ready \\\"now\\\"\",\"data-dir\":\"d\",\"urls\":[\"a\",\"b\"]}\n"
        );
        assert_eq!(
            example().console("T"),
            "T\tinfo\traft\tserver/member.rs:7\tready \"now\"\t{\"data-dir\": \"d\", \"urls\": [\"a\",\"b\"]}\n"
        );
    }

    #[test]
    fn log_line_has_no_control_character_of_a_field() {
        let fields = vec![("user".to_owned(), Value::from("a\u{9b}\u{202e}"))];
        let line = Line { fields, ..example() };
        for text in [line.json("T"), line.console("T")] {
            assert!(text.contains(r#""a\u009b\u202e""#), "{text}");
        }
    }

    #[test]
    fn log_caller_is_a_file_with_its_directory() {
        assert_eq!(
            caller(Some("crates/services/server/src/driver/node.rs"), Some(7)),
            "driver/node.rs:7"
        );
        assert_eq!(
            caller(Some("crates/services/server/src/member.rs"), Some(7)),
            "server/member.rs:7"
        );
        assert_eq!(caller(Some("main.rs"), Some(1)), "main.rs:1");
    }

    #[test]
    fn log_hides_passwords_in_lists() {
        let list = Value::from(vec!["http://u:p@h", "x"]);
        assert_eq!(hide_passwords(list), Value::from(vec!["http://u:***@h", "x"]));
        assert_eq!(hide_passwords(Value::from(7)), Value::from(7));
    }

    #[test]
    fn log_hides_passwords_in_urls() {
        for (text, want) in [
            ("http://user:secret@host:1", "http://user:***@host:1"),
            ("a=http://u:p@h:1,b=https://v:q@h:2/x", "a=http://u:***@h:1,b=https://v:***@h:2/x"),
            ("http://me:se,cret@host:1/x", "http://me:***@host:1/x"),
            ("https://h:1,http://u:p@h:2", "https://h:1,http://u:***@h:2"),
            ("http://host:1/a@b", "http://host:1/a@b"),
            ("plain", "plain"),
        ] {
            assert_eq!(without_passwords(text), want);
        }
    }
}
