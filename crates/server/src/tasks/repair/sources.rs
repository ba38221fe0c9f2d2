//! Compares the healthy voters before a damaged member asks for a database. See [`repair::do_sources_differ`].

use std::time::{Duration, Instant};

use automation::{MemberStatus, PeerStatus, repair};
use futures_util::future::join_all;
use machine::Member;
use tokio::time::timeout;

use super::REMINDER;
use crate::state::Server;
use crate::tasks::scrub::hashes;

const DIFFER: &str = "the other voters have different data, and a copy of the wrong one would outvote the right one. Compare their outputs \
                      of `etcdctl get '' --prefix`, and remove the wrong voter before you restart or replace this member";

/// Timeout for the hash of a small database.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The last comparison.
#[derive(Debug, Default)]
pub(super) struct Sources {
    /// Its time, and the leader and the number of sources at that time.
    compared: Option<(Instant, (u64, usize))>,
    do_differ: bool,
}

impl Sources {
    /// Returns why the leader should not be copied. A known difference lasts while one of the voters is silent.
    pub(super) async fn objection(
        &mut self,
        server: &Server,
        statuses: &[(u64, PeerStatus)],
    ) -> Option<String> {
        let known = server.cluster.get();
        let voters = || known.membership.members().filter(|member| !member.is_learner);
        let (mut sources, mut is_one_silent) = (Vec::new(), false);
        for (id, status) in statuses {
            let Some(voter) = voters().find(|voter| voter.id == *id) else { continue };
            is_one_silent |= *status == PeerStatus::Unreachable;
            sources.extend(
                status
                    .known()
                    .filter(|status| !status.has_wrong_data())
                    .map(|status| (voter, status)),
            );
        }
        let (leader, voter_count) = (server.raft.status.leader().0, voters().count());
        let subject = (leader, sources.len());
        if sources.len() < 2 {
            self.do_differ &= is_one_silent;
        } else if self.compared.is_none_or(|(at, last)| at.elapsed() >= REMINDER || last != subject)
        {
            self.do_differ =
                compare(server, &sources, leader, voter_count).await.unwrap_or(self.do_differ);
            self.compared = Some((Instant::now(), subject));
        }
        if self.do_differ {
            server.metrics.scrubbing.hash.is_damaged.set(1);
        }
        self.do_differ.then(|| DIFFER.to_owned())
    }
}

async fn compare(
    server: &Server,
    sources: &[(&Member, &MemberStatus)],
    leader: u64,
    voters: usize,
) -> Option<bool> {
    // While a damaged member still leads, any source may be next.
    let leader = sources.iter().position(|(member, _)| member.id == leader).unwrap_or(0);
    let common = sources.iter().filter_map(|(_, status)| Some(status.applied?.1)).min()?;
    // For the revision of a compaction, members return an old hash. In an idle cluster that may be the newest one, so 0 comes first.
    for revision in [0, common] {
        let mut requests = Vec::new();
        for (member, status) in sources {
            requests.push(timeout(
                TIMEOUT + peer::time_to_read(status.db_bytes),
                hashes::ask(server, &member.peer_urls, revision),
            ));
        }
        let found: Vec<_> =
            join_all(requests).await.into_iter().map(|hash| hash.ok().flatten()).collect();
        let (own, all) = (found[leader]?, Vec::from_iter(found.into_iter().flatten()));
        if revision == common || all.iter().all(|hash| hash.of == own.of) {
            return repair::do_sources_differ(own, &all, voters);
        }
    }
    None
}
