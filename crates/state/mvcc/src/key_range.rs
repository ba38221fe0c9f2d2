//! etcd's convention for key ranges, as a type.
//!
//! | key | range_end | meaning |
//! | --- | --- | --- |
//! | k | empty | exactly k |
//! | k | one zero byte | every key from k on |
//! | k | e | `[k, e)`; empty when e <= k |

/// The keys that a request refers to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyRange<'a> {
    /// Exactly one key.
    Single(&'a [u8]),
    /// From the first key (inclusive) to the second (exclusive). Empty if they are in the wrong order.
    Until(&'a [u8], &'a [u8]),
    /// All keys from this one on.
    From(&'a [u8]),
}

impl<'a> KeyRange<'a> {
    /// Converts the fields `key` and `range_end` of a request.
    #[must_use]
    pub fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        match range_end {
            [] => KeyRange::Single(key),
            [0] => KeyRange::From(key),
            end => KeyRange::Until(key, end),
        }
    }

    /// Returns the lowest key that the range can contain.
    #[must_use]
    pub fn start(&self) -> &'a [u8] {
        match *self {
            KeyRange::Single(key) | KeyRange::Until(key, _) | KeyRange::From(key) => key,
        }
    }

    /// Returns the part of the range from `start` on, which must be greater than [`KeyRange::start`].
    pub(crate) fn rest_from(self, start: &'a [u8]) -> Self {
        match self {
            KeyRange::Single(_) => KeyRange::Until(start, start),
            KeyRange::Until(_, end) => KeyRange::Until(start, end),
            KeyRange::From(_) => KeyRange::From(start),
        }
    }

    /// Whether the range cannot contain any key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        match *self {
            KeyRange::Single(_) | KeyRange::From(_) => false,
            KeyRange::Until(start, end) => end <= start,
        }
    }

    /// Whether the range contains `key`.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        match *self {
            KeyRange::Single(only) => key == only,
            KeyRange::Until(start, end) => start <= key && key < end,
            KeyRange::From(start) => start <= key,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_range_follows_etcds_convention() {
        assert_eq!(KeyRange::new(b"a", b""), KeyRange::Single(b"a"));
        assert_eq!(KeyRange::new(b"a", b"\0"), KeyRange::From(b"a"));
        assert_eq!(KeyRange::new(b"a", b"c"), KeyRange::Until(b"a", b"c"));
        assert!(KeyRange::new(b"a", b"a").is_empty());
        assert!(KeyRange::new(b"b", b"a").is_empty());
        assert!(!KeyRange::new(b"a", b"\0").is_empty());
        assert!(KeyRange::new(b"a", b"c").contains(b"b"));
        assert!(!KeyRange::new(b"a", b"c").contains(b"c"));
        assert!(KeyRange::new(b"\0", b"\0").contains(b"\xff\xff"));
    }
}
