//! Space and traffic by key prefix and by client.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

/// The document of `etcdctl top`. Keys are in the form of [`display_key`].
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// Name of the member.
    pub member: String,
    /// The last finished scan, if there is one.
    pub space: Option<Space>,
    /// Whether a scan is running.
    pub is_scanning: bool,
    /// Why the last scan failed.
    pub scan_error: Option<String>,
    /// The requests to this member.
    pub traffic: Traffic,
}

/// The result of a scan at one revision.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Space {
    /// The revision.
    pub revision: i64,
    /// Time since the scan began.
    pub age_seconds: f64,
    /// The largest prefixes, largest first.
    pub prefixes: Vec<PrefixSpace>,
    /// All keys that are not below one of `prefixes`.
    pub other: PrefixSpace,
    /// The largest live keys, largest first.
    pub largest_keys: Vec<KeySpace>,
}

/// The space of one key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeySpace {
    /// The key.
    pub key: String,
    /// Size of the key and its current value.
    pub bytes: u64,
}

/// The space of the keys with one prefix. Bytes are those of keys and values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PrefixSpace {
    /// See [`prefix_of`].
    pub prefix: String,
    /// Live keys.
    pub keys: u64,
    /// Size of the live keys.
    pub live_bytes: u64,
    /// Old revisions and tombstones, which a compaction removes.
    pub history_revisions: u64,
    /// Their size.
    pub history_bytes: u64,
}

impl PrefixSpace {
    /// Adds the figures of another prefix.
    pub fn add(&mut self, other: &Self) {
        self.keys += other.keys;
        self.live_bytes += other.live_bytes;
        self.history_revisions += other.history_revisions;
        self.history_bytes += other.history_bytes;
    }
}

/// The recent requests and the open watchers of a member.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    /// The time that the counts cover.
    pub seconds: f64,
    /// Whether the counts are estimates from a sample.
    pub is_sampled: bool,
    /// The busiest prefixes, busiest first.
    pub prefixes: Vec<PrefixActivity>,
    /// The busiest clients, busiest first.
    pub clients: Vec<ClientActivity>,
    /// The most written keys, most written first.
    pub written_keys: Vec<KeyActivity>,
    /// The slowest requests of the last minutes, slowest first.
    pub slowest: Vec<SlowRequest>,
}

/// Counts of requests and watchers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    /// Reads, including new watchers.
    pub reads: u64,
    /// Writes.
    pub writes: u64,
    /// Those of the reads and writes that failed or were cancelled.
    pub errors: u64,
    /// Size of the requests, and of the responses to reads.
    pub bytes: u64,
    /// Open watchers.
    pub watchers: u64,
}

impl Activity {
    /// Adds other counts.
    pub fn add(&mut self, other: &Self) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.errors += other.errors;
        self.bytes += other.bytes;
        self.watchers += other.watchers;
    }

    /// Returns a rough measure of the load, for sorting. A write costs about as much as four reads or 32 KiB.
    fn weight(&self) -> u64 {
        self.reads + 4 * self.writes + self.bytes / 8192 + self.watchers
    }
}

/// Returns the `limit` busiest rows, and then a row without a name for `other` and the rest, if there is any.
pub fn busiest(
    mut rows: Vec<(String, Activity)>,
    mut other: Activity,
    limit: usize,
) -> impl Iterator<Item = (Option<String>, Activity)> {
    rows.sort_unstable_by(|a, b| b.1.weight().cmp(&a.1.weight()).then_with(|| a.0.cmp(&b.0)));
    rows.drain(limit.min(rows.len())..).for_each(|(_, row)| other.add(&row));
    let named = rows.into_iter().map(|(name, row)| (Some(name), row));
    named.chain((other != Activity::default()).then_some((None, other)))
}

/// The activity on the keys with one prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PrefixActivity {
    /// See [`prefix_of`]. `None` for the sum of all that did not fit into the table.
    pub prefix: Option<String>,
    /// The counts.
    #[serde(flatten)]
    pub activity: Activity,
}

/// Returns the `limit` keys with the most writes.
#[must_use]
pub fn most_written(mut rows: Vec<(String, Activity)>, limit: usize) -> Vec<KeyActivity> {
    rows.sort_unstable_by(|a, b| b.1.writes.cmp(&a.1.writes).then_with(|| a.0.cmp(&b.0)));
    rows.into_iter().take(limit).map(|(key, activity)| KeyActivity { key, activity }).collect()
}

/// The writes of one key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyActivity {
    /// The key. For the deletion of a range, its start.
    pub key: String,
    /// The counts, without reads and watchers.
    #[serde(flatten)]
    pub activity: Activity,
}

/// The activity of one client.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientActivity {
    /// `user@address`, or the address. `None` for the sum of all that did not fit into the table.
    pub client: Option<String>,
    /// The counts.
    #[serde(flatten)]
    pub activity: Activity,
}

/// A slow request.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SlowRequest {
    /// Its duration.
    pub seconds: f64,
    /// Time since it ended.
    pub age_seconds: f64,
    /// The method, without its service.
    pub method: String,
    /// As in [`ClientActivity`].
    pub client: String,
    /// Its first key.
    pub key: String,
    /// As in [`Activity`].
    pub bytes: u64,
}

/// Longest part of a key in which [`prefix_of`] looks for slashes.
const PREFIX_BYTES_MAX: usize = 256;

/// Returns the prefix under which a key is counted: up to the slash that ends its first `depth` segments after `skip` bytes, or up to its last
/// slash if it has fewer. A slash at the very beginning ends no segment.
#[must_use]
pub fn prefix_of(key: &[u8], skip: usize, depth: usize) -> &[u8] {
    let skip = skip.min(key.len());
    let (mut end, mut segments) = (skip, 0);
    for (at, byte) in key.iter().enumerate().skip(skip).take(PREFIX_BYTES_MAX) {
        if segments == depth {
            break;
        }
        if *byte == b'/' {
            end = at + 1;
            segments += usize::from(at > 0);
        }
    }
    &key[..end]
}

/// Returns a key or a name as text that is safe in a terminal. Backslashes and unprintable or invalid bytes become `\xNN`.
#[must_use]
pub fn display_key(key: &[u8]) -> String {
    let mut text = String::with_capacity(key.len());
    let escape = |text: &mut String, bytes: &[u8]| {
        // Writing to a string cannot fail.
        for byte in bytes {
            let _ = write!(text, "\\x{byte:02x}");
        }
    };
    for chunk in key.utf8_chunks() {
        for character in chunk.valid().chars() {
            if character != '\\' && gotext::strconv::is_print(character) {
                text.push(character);
            } else {
                escape(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes());
            }
        }
        escape(&mut text, chunk.invalid());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_ends_with_a_slash_and_has_at_most_depth_segments() {
        for (key, skip, depth, expected) in [
            ("/registry/pods/default/web", 0, 2, "/registry/pods/"),
            ("/registry/pods/default/web", 0, 9, "/registry/pods/default/"),
            ("/registry/pods/default/web", 15, 1, "/registry/pods/default/"),
            ("jobs/7/state", 0, 1, "jobs/"),
            ("/health", 0, 2, "/"),
            ("flat", 0, 2, ""),
            ("flat", 2, 2, "fl"),
            ("", 3, 2, ""),
        ] {
            assert_eq!(prefix_of(key.as_bytes(), skip, depth), expected.as_bytes(), "{key}");
        }
        assert_eq!(prefix_of(format!("a/{}/b", "x".repeat(9999)).as_bytes(), 0, 2), b"a/");
    }

    #[test]
    fn displayed_key_cannot_control_a_terminal() {
        assert_eq!(display_key(b"a\x1b[2J\n\\\xff"), r"a\x1b[2J\x0a\x5c\xff");
        assert_eq!(display_key("é\u{202e}".as_bytes()), r"é\xe2\x80\xae");
    }
}
