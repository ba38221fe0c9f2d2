//! `hashkv`: the hash of the keys in a database file, as members answer it to `etcdctl endpoint hashkv`.
//!
//! Upstream: `etcdutl/etcdutl/hashkv_command.go` (3.6.14). Differs: opens the file for reading only.

use cmdline::Failure;
use mvcc::{Error, HashKv, RequestError, RevisionHash};

use crate::output::{Figure, Format};
use crate::{Invocation, Outcome, log, status};

pub(crate) fn hashkv(invocation: &Invocation<'_>) -> Outcome {
    crate::check_one_argument(invocation).map_err(crate::refuse)?;
    let path = invocation.only_argument("hashkv requires exactly one argument")?;
    let format = Format::of(invocation)?;
    let view = status::open(path)?;
    let revision = invocation.flags.int("rev");
    let HashKv { hashed, .. } = mvcc::hash_database(&view, revision).map_err(|error| {
        // The texts of etcd, and then the revisions.
        let text = match error {
            Error::Request(RequestError::Compacted { .. }) => {
                "mvcc: required revision has been compacted: "
            }
            Error::Request(RequestError::FutureRevision { .. }) => {
                "mvcc: required revision is a future revision: "
            }
            Error::Request(_) | Error::Storage(_) => "",
        };
        Failure::error(format!("{text}{error}"))
    })?;
    // Operators use the hash to compare a damaged member with the others, so it is still printed.
    if let Err(error) = view.refuse_damage() {
        log::warn(
            "etcdutl/hashkv.rs",
            "the database is damaged",
            &[("error", log::text(&error.to_string()))],
        );
    }
    let RevisionHash { hash, revision, compact_revision, .. } = hashed;
    format.print(&[
        Figure::new(["hash", "Hash", "hash"], hash, hash),
        Figure::new(["hash revision", "Hash revision", "hashRevision"], revision, revision),
        Figure::new(
            ["compact revision", "Compact revision", "compactRevision"],
            compact_revision,
            compact_revision,
        ),
    ])
}
