//! Compares the healthy voters before a damaged member asks for a database. See [`repair::do_sources_differ`].

use std::time::Instant;

use automation::{PeerStatus, repair};
use futures_util::future::join_all;

use super::REMINDER;
use crate::state::Server;
use crate::tasks::scrub::hashes;

const DIFFER: &str = "the other voters have different data, and a copy of the wrong one would outvote the right one. Compare them with \
                      `etcdctl endpoint hashkv`, and remove the wrong one before you replace this member";

/// The last comparison.
#[derive(Debug, Default)]
pub(super) struct Sources {
    compared_at: Option<Instant>,
    do_differ: bool,
}

impl Sources {
    /// Returns why no voter should be copied. A known difference lasts while one of the voters is silent.
    pub(super) async fn objection(
        &mut self,
        server: &Server,
        statuses: &[(u64, PeerStatus)],
    ) -> Option<String> {
        let known = server.cluster.get();
        let (mut sources, mut is_one_silent) = (Vec::new(), false);
        for (id, status) in statuses {
            let Some(voter) = known.membership.member(*id).filter(|member| !member.is_learner)
            else {
                continue;
            };
            is_one_silent |= *status == PeerStatus::Unreachable;
            let applied = status
                .known()
                .filter(|status| !status.has_wrong_data())
                .and_then(|status| status.applied);
            sources.extend(applied.map(|(_, revision)| (&voter.peer_urls, revision)));
        }
        if sources.len() < 2 {
            self.do_differ &= is_one_silent;
        } else if self.compared_at.is_none_or(|at| at.elapsed() >= REMINDER) {
            let revision = sources.iter().map(|(_, revision)| *revision).min()?;
            let found =
                join_all(sources.iter().map(|(urls, _)| hashes::ask(server, urls, revision))).await;
            let found: Vec<_> = found.into_iter().flatten().collect();
            self.do_differ = repair::do_sources_differ(&found).unwrap_or(self.do_differ);
            self.compared_at = Some(Instant::now());
        }
        self.do_differ.then(|| DIFFER.to_owned())
    }
}
