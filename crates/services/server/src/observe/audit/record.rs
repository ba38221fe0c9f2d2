//! The JSON form of audit records. They are written by hand, because serde or `format!` would cost a put several percent of its CPU time.

use std::fmt::Display;
use std::io::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

/// Longer keys and texts are cut off, and marked by a field `NAME_truncated`.
const TEXT_BYTES_MAX: usize = 1024;

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Ok,
    /// For wrong credentials or a missing permission.
    Denied,
    /// It had no effect.
    Failed,
    /// A write may or may not have taken effect.
    Unknown,
}

/// Fields of a JSON object, each with a comma before it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fields(Vec<u8>);

impl Fields {
    /// Adds a text. Bytes that are not UTF-8 go into the field `NAME_hex`.
    pub(crate) fn text(&mut self, name: &str, text: impl AsRef<[u8]>) {
        put_text(&mut self.0, name, text.as_ref());
    }

    /// Adds a number or a boolean.
    pub(crate) fn plain(&mut self, name: &str, value: impl Display) {
        put(&mut self.0, format_args!(",\"{name}\":{value}"));
    }

    /// Adds the ID of a lease or a member, as etcdctl prints it.
    pub(crate) fn id(&mut self, name: &str, id: impl std::fmt::LowerHex) {
        put(&mut self.0, format_args!(",\"{name}\":\"{id:x}\""));
    }

    /// Adds a key, and the end of its range if it has one.
    pub(crate) fn key_range(&mut self, key: &[u8], end: &[u8]) {
        put_key_range(&mut self.0, key, end);
    }

    /// Adds a list, and the number of entries that did not fit into it.
    pub(crate) fn list(&mut self, List { name, entries, omitted, .. }: &List) {
        put(&mut self.0, format_args!(",\"{name}\":["));
        self.0.extend_from_slice(entries.get(1..).unwrap_or_default());
        self.0.push(b']');
        if *omitted > 0 {
            self.plain(&format!("{name}_omitted"), omitted);
        }
    }

    /// Adds the keys that were deleted with a lease, or may have been.
    pub(crate) fn lease_keys(&mut self, keys: &[lease::Key], verdict: Verdict) {
        let mut list = List::new("keys", verdict);
        keys.iter().for_each(|key| list.push(|entry| entry.key_range(key, b"")));
        if verdict == Verdict::Ok {
            self.plain("deleted", keys.len());
        }
        self.list(&list);
    }
}

/// A list of objects in a record, with a limit on its size.
#[derive(Debug)]
pub(crate) struct List {
    name: &'static str,
    /// The objects, each with a comma before it.
    entries: Vec<u8>,
    bytes_max: usize,
    omitted: u64,
}

impl List {
    /// Only a request that may have had an effect gets a long list: anybody can cause a denial, and large records push others out of the
    /// buffer and the rotated files.
    pub(crate) const fn new(name: &'static str, verdict: Verdict) -> Self {
        let bytes_max = match verdict {
            Verdict::Ok | Verdict::Unknown => 4 << 20,
            Verdict::Failed => 64 << 10,
            Verdict::Denied => 512,
        };
        Self { name, entries: Vec::new(), bytes_max, omitted: 0 }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Adds an object with at least one field, or counts it if the list is full.
    pub(crate) fn push(&mut self, describe: impl FnOnce(&mut Fields)) {
        if self.entries.len() >= self.bytes_max {
            self.omitted += 1;
            return;
        }
        let mut fields = Fields(std::mem::take(&mut self.entries));
        fields.0.push(b',');
        let first_comma = fields.0.len();
        describe(&mut fields);
        fields.0[first_comma] = b'{';
        fields.0.push(b'}');
        self.entries = fields.0;
    }
}

/// A request that has ended.
#[derive(Debug)]
pub(crate) struct Record<'a> {
    pub(crate) method: &'a str,
    pub(crate) verdict: Verdict,
    /// The authenticated user.
    pub(crate) user: Option<&'a str>,
    /// The name in the client's certificate.
    pub(crate) common_name: Option<&'a str>,
    pub(crate) remote: Option<SocketAddr>,
    pub(crate) key_range: Option<(&'a [u8], &'a [u8])>,
    pub(crate) details: Option<&'a Fields>,
    pub(crate) error: Option<&'a str>,
    /// 0 without one.
    pub(crate) revision: i64,
    pub(crate) took: Option<Duration>,
}

impl<'a> Record<'a> {
    /// Returns a record without optional fields.
    pub(crate) const fn new(method: &'a str, verdict: Verdict) -> Self {
        let (user, common_name, remote, key_range) = (None, None, None, None);
        Self {
            method,
            verdict,
            user,
            common_name,
            remote,
            key_range,
            details: None,
            error: None,
            revision: 0,
            took: None,
        }
    }

    pub(super) fn encode(
        &self,
        out: &mut Vec<u8>,
        (second, micros): (&str, u32),
        sequence: u64,
        member: &str,
    ) {
        out.extend_from_slice(br#"{"ts":""#);
        out.extend_from_slice(second.as_bytes());
        // The leading 1 keeps the zeros, and becomes the decimal point.
        let point = out.len();
        put_number(out, b"", 1_000_000 + micros);
        out[point] = b'.';
        put_number(out, br#"Z","seq":"#, sequence);
        out.extend_from_slice(br#","member":""#);
        out.extend_from_slice(member.as_bytes());
        out.push(b'"');
        put_text(out, "method", self.method.as_bytes());
        out.extend_from_slice(match self.verdict {
            Verdict::Ok => br#","result":"ok""#,
            Verdict::Denied => br#","result":"denied""#,
            Verdict::Failed => br#","result":"failed""#,
            Verdict::Unknown => br#","result":"unknown""#,
        });
        for (name, text) in
            [("user", self.user), ("common_name", self.common_name), ("error", self.error)]
        {
            if let Some(text) = text {
                put_text(out, name, text.as_bytes());
            }
        }
        match self.remote {
            Some(SocketAddr::V4(remote)) => {
                let [first, rest @ ..] = remote.ip().octets();
                put_number(out, br#","remote":""#, first);
                for octet in rest {
                    put_number(out, b".", octet);
                }
                put_number(out, b":", remote.port());
                out.push(b'"');
            }
            Some(remote) => put(out, format_args!(",\"remote\":\"{remote}\"")),
            None => {}
        }
        if let Some((key, end)) = self.key_range {
            put_key_range(out, key, end);
        }
        if let Some(Fields(details)) = self.details {
            out.extend_from_slice(details);
        }
        if self.revision != 0 {
            put_number(out, br#","revision":"#, self.revision);
        }
        if let Some(took) = self.took {
            put_number(
                out,
                br#","time_spent":""#,
                u64::try_from(took.as_micros()).unwrap_or(u64::MAX),
            );
            out.extend_from_slice(br#"us""#);
        }
        out.extend_from_slice(b"}\n");
    }
}

/// Formats the date and time only once a second.
#[derive(Debug, Default)]
pub(super) struct Clock {
    second: Option<u64>,
    text: String,
}

impl Clock {
    /// Returns a Unix time up to its seconds, and its microseconds.
    pub(super) fn format(&mut self, now: Duration) -> (&str, u32) {
        if self.second.replace(now.as_secs()) != Some(now.as_secs()) {
            self.text = gotext::format_time(Duration::from_secs(now.as_secs()));
        }
        (self.text.trim_end_matches('Z'), now.subsec_micros())
    }
}

fn put(out: &mut Vec<u8>, text: std::fmt::Arguments<'_>) {
    // Writing to a vector cannot fail.
    let _ = out.write_fmt(text);
}

#[inline]
fn put_number<const N: usize>(out: &mut Vec<u8>, before: &[u8; N], number: impl itoa::Integer) {
    out.extend_from_slice(before);
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

fn put_key_range(out: &mut Vec<u8>, key: &[u8], end: &[u8]) {
    put_text(out, "key", key);
    if !end.is_empty() {
        put_text(out, "range_end", end);
    }
}

#[inline]
fn put_text(out: &mut Vec<u8>, name: &str, bytes: &[u8]) {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    // Without an early exit, the compiler vectorises this.
    let is_plain = |bytes: &[u8]| {
        bytes.iter().fold(true, |all, byte| {
            all & (b' '..=b'~').contains(byte) & (*byte != b'"') & (*byte != b'\\')
        })
    };
    if bytes.len() <= TEXT_BYTES_MAX && is_plain(bytes) {
        out.extend_from_slice(b"\":\"");
        out.extend_from_slice(bytes);
        out.push(b'"');
    } else {
        put_escaped(out, name, bytes);
    }
}

/// Continues [`put_text`] after the name.
#[cold]
fn put_escaped(out: &mut Vec<u8>, name: &str, bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes) {
        out.extend_from_slice(b"\":");
        let json = serde_json::Value::from(&text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
        out.extend_from_slice(gotext::escape_controls(&json.to_string()).as_bytes());
    } else {
        out.extend_from_slice(b"_hex\":\"");
        bytes.iter().take(TEXT_BYTES_MAX).for_each(|byte| put(out, format_args!("{byte:02x}")));
        out.push(b'"');
    }
    if bytes.len() > TEXT_BYTES_MAX {
        put(out, format_args!(",\"{name}_truncated\":true"));
    }
}
