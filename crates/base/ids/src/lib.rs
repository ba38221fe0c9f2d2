//! Ids of members and clusters.
//!
//! ```text
//! member id   first 8 bytes, big-endian, of SHA-1(peer URLs sorted and joined ++ cluster token ++ [unix seconds])
//! cluster id  first 8 bytes, big-endian, of SHA-1(member ids, 8 bytes big-endian each, ascending)
//! ```
//!
//! Upstream: `server/etcdserver/api/membership/member.go`, `cluster.go` (3.5.30).

use std::fmt;

use sha1::{Digest, Sha1};

/// The identity of a member. Printed in hexadecimal, as etcd prints it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

impl MemberId {
    /// No member: there is no leader, or no vote was cast.
    pub const NONE: Self = Self(0);

    /// Returns whether this can be a member's id. Zero stands for no member; etcd-io/raft reserves the two largest
    /// values for its local storage threads.
    pub fn is_member(self) -> bool {
        self != Self::NONE && self.0 < u64::MAX - 1
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}

/// The identity of a cluster. Printed in hexadecimal, as etcd prints it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u64);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}

/// Returns the id of a founding member.
#[must_use]
pub fn founder_id(peer_urls: &[String], cluster_token: &str) -> u64 {
    member_id(peer_urls, cluster_token)
}

/// Returns the id of a member that is added to a running cluster at `unix_seconds`.
///
/// Adding the same URLs twice within a second gives the same id.
#[must_use]
pub fn added_member_id(peer_urls: &[String], unix_seconds: u64) -> u64 {
    member_id(peer_urls, &unix_seconds.to_string())
}

/// Returns the id of a cluster with these founding members.
#[must_use]
pub fn cluster_id(members: impl IntoIterator<Item = u64>) -> u64 {
    let mut members: Vec<u64> = members.into_iter().collect();
    members.sort_unstable();
    let mut sha = Sha1::new();
    for member in members {
        sha.update(member.to_be_bytes());
    }
    leading_u64(&sha.finalize())
}

fn member_id(peer_urls: &[String], suffix: &str) -> u64 {
    let mut urls: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    urls.sort_unstable();
    let mut sha = Sha1::new();
    for url in urls {
        sha.update(url);
    }
    sha.update(suffix);
    leading_u64(&sha.finalize())
}

fn leading_u64(digest: &[u8]) -> u64 {
    digest.iter().take(8).fold(0, |id, &byte| id << 8 | u64::from(byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(urls: &[&str]) -> Vec<String> {
        urls.iter().map(|&url| url.to_owned()).collect()
    }

    /// The member and the cluster of the fixture rich-3.5.30.
    #[test]
    fn member_and_cluster_ids_match_etcd() {
        let member = founder_id(&urls(&["http://127.0.0.1:41001"]), RICH_TOKEN);
        assert_eq!(member, 0x508e_d529_2be9_39a9);
        assert_eq!(cluster_id([member]), 0xa708_b755_b0f0_90d8);
    }

    #[test]
    fn ids_print_in_hexadecimal_and_honour_the_width() {
        assert_eq!(format!("{} {:4}", MemberId(0x10), ClusterId(0xab)), "10   ab");
    }

    const RICH_TOKEN: &str = "fixture-rich";

    #[test]
    fn member_and_cluster_ids_ignore_the_order_of_their_parts() {
        let one = founder_id(&urls(&["http://a:1", "http://b:1"]), "t");
        assert_eq!(one, founder_id(&urls(&["http://b:1", "http://a:1"]), "t"));
        assert_ne!(one, added_member_id(&urls(&["http://b:1", "http://a:1"]), 7));
        assert_eq!(cluster_id([3, 1, 2]), cluster_id([1, 2, 3]));
    }
}
