//! The lines of an export.
//!
//! ```text
//! {"key":"/app/mode","value":"fast"}
//! {"key":"/app/logo","value_base64":"iVBORw0K"}
//! {"key":"/app/leader","value":"a","lease":"694d8b2e6f7a1c05"}
//! ```
//!
//! A key or a value that is not UTF-8 is in the field with `_base64`. A line has no revisions, so it changes only when its value does.

use std::io::{self, BufRead};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use proto::mvccpb::KeyValue;
use serde::Deserialize;

/// Longest line. It is enough for a value of 10 MiB in which each byte is escaped.
const LINE_BYTES_MAX: usize = 64 << 20;

/// Appends the line of a key, without its line end.
pub(super) fn encode(kv: &KeyValue, line: &mut Vec<u8>) {
    line.push(b'{');
    encode_field("key", &kv.key, line);
    line.push(b',');
    encode_field("value", &kv.value, line);
    if kv.lease != 0 {
        line.extend_from_slice(format!(r#","lease":"{:016x}""#, kv.lease).as_bytes());
    }
    line.push(b'}');
}

fn encode_field(name: &str, bytes: &[u8], line: &mut Vec<u8>) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        let field = format!(r#""{name}_base64":"{}""#, STANDARD.encode(bytes));
        return line.extend_from_slice(field.as_bytes());
    };
    for part in ["\"", name, "\":"] {
        line.extend_from_slice(part.as_bytes());
    }
    let json = serde_json::to_string(text).expect("every string has a form in JSON");
    // JSON allows the control characters from DEL on, but a terminal or an editor acts on them.
    match json.is_ascii() && !json.contains('\x7f') {
        true => line.extend_from_slice(json.as_bytes()),
        false => line.extend_from_slice(gotext::escape_controls(&json).as_bytes()),
    }
}

/// Returns the last line of an export that has failed.
pub(super) fn of_failure(reason: &str) -> String {
    serde_json::json!({ "error": reason }).to_string()
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = r#"an object with "key" and "value""#)]
struct Fields {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    lease: Option<String>,
    error: Option<String>,
}

/// Returns `None` for an empty line. An error never quotes a value, which may be secret.
pub(super) fn decode(line: &[u8]) -> Result<Option<KeyValue>, String> {
    // Files that were joined may each have a BOM.
    let line = line.strip_prefix(textfile::BOM.as_bytes()).unwrap_or(line).trim_ascii();
    if line.is_empty() {
        return Ok(None);
    }
    if line.starts_with(b"\xff\xfe") || line.starts_with(b"\xfe\xff") || line.starts_with(b"{\0") {
        return Err("the file is in UTF-16; save it as UTF-8".to_owned());
    }
    let line =
        std::str::from_utf8(line).map_err(|_| "the text is not UTF-8; save the file as UTF-8")?;
    if !line.starts_with('{') || !line.ends_with('}') {
        return Err(
            r#"expected {"key":"…","value":"…"} on one line, as `jq -c` writes it"#.to_owned()
        );
    }
    let fields: Fields = serde_json::from_str(line).map_err(|error| explain(&error))?;
    if let Some(reason) = fields.error {
        return Err(format!("the export has failed here: {}", gotext::escape_controls(&reason)));
    }
    let key = decode_field("key", fields.key, fields.key_base64)?;
    if key.is_empty() {
        return Err("the key is empty".to_owned());
    }
    let value = decode_field("value", fields.value, fields.value_base64)?;
    let lease = fields.lease.map_or(Ok(0), |lease| u64::from_str_radix(&lease, 16));
    let lease = lease.map_err(|_| r#""lease" is not a hexadecimal number"#)?.cast_signed();
    Ok(Some(KeyValue { key, value, lease, ..KeyValue::default() }))
}

fn explain(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let (reason, _) = text.rsplit_once(" at line ").unwrap_or((&text, ""));
    let reason = match reason.starts_with("invalid type") {
        true => "keys and values must be strings, in quotes",
        false => reason,
    };
    format!("{} (column {})", gotext::escape_controls(reason), error.column())
}

fn decode_field(name: &str, text: Option<String>, base64: Option<String>) -> Result<Bytes, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(base64)) => match STANDARD.decode(base64) {
            Ok(bytes) => Ok(bytes.into()),
            Err(_) => Err(format!(r#""{name}_base64" is not valid base64"#)),
        },
        (None, None) => Err(format!(r#""{name}" is missing"#)),
        (Some(_), Some(_)) => Err(format!(r#"give only one of "{name}" and "{name}_base64""#)),
    }
}

/// Splits a file at LF, CRLF and CR. JSON has neither byte within a string.
pub(super) struct Lines<R> {
    input: R,
    line: Vec<u8>,
    is_after_cr: bool,
}

impl<R: BufRead> Lines<R> {
    pub(super) fn new(input: R) -> Self {
        Self { input, line: Vec::new(), is_after_cr: false }
    }

    /// Returns the next line without its end; `None` at the end of the file.
    pub(super) fn next(&mut self) -> io::Result<Option<&[u8]>> {
        self.line.clear();
        if self.is_after_cr && self.input.fill_buf()?.starts_with(b"\n") {
            self.input.consume(1);
        }
        loop {
            let available = self.input.fill_buf()?;
            if available.is_empty() {
                return Ok((!self.line.is_empty()).then_some(&self.line));
            }
            let end = memchr::memchr2(b'\n', b'\r', available);
            let length = end.unwrap_or(available.len());
            self.line.extend_from_slice(&available[..length]);
            self.is_after_cr = available.get(length) == Some(&b'\r');
            self.input.consume(end.map_or(length, |end| end + 1));
            if self.line.len() > LINE_BYTES_MAX {
                return Err(io::Error::other("the line is longer than 64 MiB"));
            }
            if end.is_some() {
                return Ok(Some(&self.line));
            }
        }
    }
}
