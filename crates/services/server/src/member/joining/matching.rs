//! Matches the entries of `--initial-cluster` with the members of the cluster that this member joins.
//!
//! URLs are compared as written first. Only the names of the remaining entries and members are resolved, so a name of another
//! member that does not resolve delays nothing as long as both sides spell it alike.
//!
//! Upstream: `ValidateClusterAndAssignIDs` (3.6.17). Differs: etcd compares only the first address of a name, and takes the first
//! match. Here an entry must match exactly one member: a member that starts with another's id could vote in its place.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use peer::MemberRow;
use tokio::time::{Instant, sleep, timeout_at};

use super::JoinError;
use crate::config::Url;

/// Pause between two attempts to resolve names.
const RESOLVE_PAUSE: Duration = Duration::from_secs(1);

/// The spellings of URLs with an address in place of the name.
type Resolved = BTreeMap<Url, Vec<Url>>;

/// Returns the id of the member `name`. Retries names that do not resolve for `limit`.
pub(super) async fn own_id<F>(
    name: &str,
    entries: &[(String, Vec<Url>)],
    rows: &[MemberRow],
    limit: Duration,
    lookup: impl Fn(String, u16) -> F,
) -> Result<u64, JoinError>
where
    F: Future<Output = Result<Vec<SocketAddr>, String>>,
{
    let unmatched = |why| {
        let known = rows.iter().flat_map(|row| row.peer_urls.clone()).collect();
        JoinError::Unmatched { known, why }
    };
    if rows.len() != entries.len() {
        return Err(unmatched("member count is unequal"));
    }
    let mut matching = Matching::new(name, entries, rows);
    let mut resolved = Resolved::new();
    matching.pair(&resolved);
    let deadline = Instant::now() + limit;
    while !matching.entries.is_empty() {
        let mut has_failed = false;
        for url in matching.urls() {
            match resolve(&url, deadline, &lookup).await {
                Ok(spellings) => drop(resolved.insert(url, spellings)),
                Err(error) => {
                    tracing::warn!(
                        url = url.without_password(),
                        error,
                        "failed to resolve URL Host"
                    );
                    has_failed = true;
                }
            }
        }
        matching.pair(&resolved);
        if matching.entries.is_empty() {
            break;
        }
        if !has_failed || Instant::now() + RESOLVE_PAUSE > deadline {
            return Err(unmatched("unmatched member while checking PeerURLs"));
        }
        sleep(RESOLVE_PAUSE).await;
    }
    matching.own_id.ok_or_else(|| unmatched("this member is not among them"))
}

/// Returns the URL once for each address of its host.
async fn resolve<F>(
    url: &Url,
    deadline: Instant,
    lookup: &impl Fn(String, u16) -> F,
) -> Result<Vec<Url>, String>
where
    F: Future<Output = Result<Vec<SocketAddr>, String>>,
{
    // `Url::resolve` asks only for hosts that are names.
    let Err((host, port)) = url.resolve(|host, port| Err((host.to_owned(), port))) else {
        return Ok(Vec::new());
    };
    let found = timeout_at(deadline, lookup(host, port)).await.map_err(|_| "i/o timeout")??;
    found.into_iter().map(|address| url.resolve(|_, _| Ok(Some(address)))).collect()
}

/// The entries and members that have no match yet.
struct Matching<'a> {
    name: &'a str,
    entries: Vec<&'a (String, Vec<Url>)>,
    members: Vec<(u64, Vec<Url>)>,
    own_id: Option<u64>,
}

impl<'a> Matching<'a> {
    fn new(name: &'a str, entries: &'a [(String, Vec<Url>)], rows: &[MemberRow]) -> Self {
        let members = rows.iter().map(|row| {
            // A member with an invalid URL matches no entry.
            let urls: Result<_, _> = row.peer_urls.iter().map(|url| Url::parse(url)).collect();
            (row.id, urls.unwrap_or_default())
        });
        Self { name, entries: entries.iter().collect(), members: members.collect(), own_id: None }
    }

    fn urls(&self) -> BTreeSet<Url> {
        let listed = self.entries.iter().flat_map(|(_, urls)| urls);
        listed.chain(self.members.iter().flat_map(|(_, urls)| urls)).cloned().collect()
    }

    /// Removes each entry that matches exactly one member, together with that member.
    fn pair(&mut self, resolved: &Resolved) {
        let spellings = |url: &Url| {
            [std::slice::from_ref(url), resolved.get(url).map_or(&[], Vec::as_slice)].concat()
        };
        let is_same = |one: &Url, other: &Url| {
            let others = spellings(other);
            spellings(one).iter().any(|one| others.iter().any(|other| one.is_same_place(other)))
        };
        let covers = |some: &[Url], others: &[Url]| {
            some.iter().all(|one| others.iter().any(|other| is_same(one, other)))
        };
        self.entries.retain(|(name, listed)| {
            let is_match = |known: &[Url]| covers(listed, known) && covers(known, listed);
            let matches = self.members.iter().filter(|(_, known)| is_match(known));
            let [id] = matches.map(|(id, _)| *id).collect::<Vec<_>>()[..] else { return true };
            self.members.retain(|(other, _)| *other != id);
            if name == self.name {
                self.own_id = Some(id);
            }
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Joins as `b`. The members have the ids 1, 2 and so on. `late` resolves from the second attempt on.
    async fn join(cluster: &str, known: &[&str]) -> Result<u64, String> {
        let rows = known.iter().zip(1..).map(|(urls, id)| MemberRow {
            id,
            peer_urls: urls.split(',').map(str::to_owned).collect(),
            is_learner: false,
            name: String::new(),
            client_urls: Vec::new(),
        });
        let was_asked = Cell::new(false);
        let lookup = |host: String, port| {
            let found: &[&str] = match host.as_str() {
                "late" if !was_asked.replace(true) => &[],
                "first" | "late" => &["10.0.0.1"],
                "second" => &["10.0.0.2", "fd00::2"],
                "all" => &["10.0.0.1", "10.0.0.2"],
                other => panic!("{other} needs no lookup"),
            };
            let found: Vec<_> =
                found.iter().map(|ip| SocketAddr::new(ip.parse().unwrap(), port)).collect();
            std::future::ready(if found.is_empty() {
                Err("no such host".to_owned())
            } else {
                Ok(found)
            })
        };
        let (entries, rows) =
            (address::parse_initial_cluster(cluster).unwrap(), rows.collect::<Vec<_>>());
        let limit = Duration::from_secs(60);
        own_id("b", &entries, &rows, limit, lookup).await.map_err(|error| error.to_string())
    }

    const ADDRESSES: [&str; 2] = ["http://10.0.0.1:1", "http://10.0.0.2:1"];

    #[tokio::test]
    async fn member_join_resolves_names_that_are_spelled_differently() {
        assert_eq!(join("a=http://first:1,b=http://second:1", &ADDRESSES).await, Ok(2));
        assert_eq!(join("a=http://second:1,b=http://late:1", &ADDRESSES).await, Ok(1));
        let names = ["http://unknown:1", "http://second:1"];
        assert_eq!(join("a=http://unknown:1,b=http://[fd00::2]:1", &names).await, Ok(2));
    }

    #[tokio::test]
    async fn member_join_refuses_other_or_ambiguous_urls() {
        for cluster in [
            "a=http://first:1,b=http://second:2",
            "a=http://first:1,b=https://second:1",
            "a=http://10.0.0.1:1,b=http://first:1",
            "a=http://first:1,b=http://second:1,b=http://second:2",
            "b=http://all:1,a=http://first:1",
        ] {
            let error = join(cluster, &ADDRESSES).await.unwrap_err();
            assert!(error.ends_with("unmatched member while checking PeerURLs"), "{cluster}");
        }
        let error = join("b=http://first:1", &ADDRESSES).await.unwrap_err();
        assert!(error.ends_with("member count is unequal"), "{error}");
    }
}
