//! Log lines on standard error, in the form of etcdutl: columns between tabs, the fields as JSON at the end. A terminal gets only the
//! message and the fields, as plain text.

use std::io::IsTerminal as _;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;

use crate::print_error;

/// Prints a line of level info. `caller` names our file, the values of `fields` are JSON.
pub(crate) fn info(caller: &str, message: &str, fields: &[(&str, String)]) {
    print("info", caller, message, fields);
}

/// Prints a line of level warn.
pub(crate) fn warn(caller: &str, message: &str, fields: &[(&str, String)]) {
    print("warn", caller, message, fields);
}

/// Prints a line of level error.
pub(crate) fn error(caller: &str, message: &str, fields: &[(&str, String)]) {
    print("error", caller, message, fields);
}

fn print(level: &str, caller: &str, message: &str, fields: &[(&str, String)]) {
    if std::io::stderr().is_terminal() {
        let label = if level == "warn" { "Warning: " } else { "" };
        let fields = fields.iter().map(|(name, value)| format!(" {name}={value}"));
        let fields = gotext::escape_controls(&fields.collect::<String>()).into_owned();
        return print_error(&format!(
            "{label}{message}{}{fields}\n",
            if fields.is_empty() { "" } else { ":" }
        ));
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let time = gotext::format_time(Duration::from_secs(now.as_secs()));
    let fields: Vec<String> =
        fields.iter().map(|(name, value)| format!("{}: {value}", text(name))).collect();
    let fields =
        if fields.is_empty() { String::new() } else { format!("\t{{{}}}", fields.join(", ")) };
    print_error(&format!("{time}\t{level}\t{caller}\t{message}{fields}\n"));
}

/// A text as JSON.
pub(crate) fn text(text: &str) -> String {
    Value::from(text).to_string()
}

/// A list of texts as JSON.
pub(crate) fn list(texts: &[String]) -> String {
    let texts: Vec<String> = texts.iter().map(|item| text(item)).collect();
    format!("[{}]", texts.join(", "))
}
