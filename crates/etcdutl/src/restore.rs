//! `snapshot restore`: makes a member's data directory from a snapshot. [`bootstrap::restore()`] does the work.
//!
//! Upstream: `etcdutl/etcdutl/snapshot_command.go`, `Restore` in `etcdutl/snapshot/v3_snapshot.go` (3.5.30). Differs: a host
//! name that cannot be resolved is not tried again.

use address::Url;
use bootstrap::{FoundingOptions, RestoreOptions, Restored};
use cmdline::{Failure, Flags};

use crate::input::Input;
use crate::log::{self, list, text};
use crate::places::Places;
use crate::{Invocation, Outcome};

/// Names this file in log lines.
const CALLER: &str = "etcdutl/restore.rs";

/// `snapshot restore <file>` with the flags of [`RESTORE`](crate::RESTORE).
pub fn restore(invocation: &Invocation<'_>) -> Outcome {
    let flags = &invocation.flags;
    let source = invocation.only_argument("snapshot restore requires exactly one argument")?;
    let revision_bump = flags.int("bump-revision");
    if flags.bool("mark-compacted") != (revision_bump > 0) {
        return Err(Failure::arguments("--mark-compacted required if --revision-bump > 0"));
    }
    let options = RestoreOptions {
        checks_hash: !flags.bool("skip-hash-check"),
        revision_bump,
        version: crate::version::emulated(),
        ..RestoreOptions::new(founding(flags)?)
    };
    let places = free_places(flags)?;

    let fields = [
        ("path", text(&String::from_utf8_lossy(source))),
        ("wal-dir", text(&places.wal.display().to_string())),
        ("data-dir", text(&places.data.display().to_string())),
        ("snap-dir", text(&places.data.join("member/snap").display().to_string())),
        ("initial-memory-map-size", flags.int("initial-memory-map-size").to_string()),
    ];
    log::info(CALLER, "restoring snapshot", &fields);
    let source = Input::open(source, "open")?;
    source.lock_or_warn();
    let restored = source.read(|source| {
        let _progress = crate::progress::Progress::start("Restoring");
        places.create(|target| {
            bootstrap::restore_stream(source, target, &options).map_err(Failure::error)
        })
    })??;
    log_changes(&restored);
    log::info(CALLER, "restored snapshot", &fields);
    Ok(())
}

/// Returns the directories that the flags name, if they are missing or empty.
pub(crate) fn free_places(flags: &Flags) -> Result<Places, Failure> {
    let data = match flags.text("data-dir") {
        data if data.is_empty() => format!("{}.etcd", flags.text("name")),
        data => data,
    };
    let places = Places::of(&data, &flags.text("wal-dir"));
    places.check_free()?;
    Ok(places)
}

/// Logs the steps of a successful restore, in the order of etcdutl.
pub(crate) fn log_changes(restored: &Restored) {
    log::info(CALLER, "Trimming membership information from the backend...", &[]);
    if let Some((before, after)) = restored.revisions {
        let fields = [
            ("latest-revision", before.to_string()),
            ("bump-amount", (after - before).to_string()),
            ("new-latest-revision", after.to_string()),
        ];
        log::info(CALLER, "bumping latest revision", &fields);
        log::info(CALLER, "marking revision compacted", &[("revision", after.to_string())]);
    }
    for member in &restored.founding.members {
        let fields = [
            ("cluster-id", text(&restored.founding.cluster_id.to_string())),
            ("local-member-id", text("0")),
            ("added-peer-id", text(&ids::MemberId(member.id).to_string())),
            ("added-peer-peer-urls", list(&member.peer_urls)),
            ("added-peer-is-learner", member.is_learner.to_string()),
        ];
        log::info(CALLER, "added member", &fields);
    }
}

/// Reads the flags that describe the new cluster.
pub(crate) fn founding(flags: &Flags) -> Result<FoundingOptions, Failure> {
    let name = flags.text("name");
    let advertised =
        Url::parse_list(&flags.text("initial-advertise-peer-urls")).map_err(Failure::error)?;
    let members =
        address::parse_initial_cluster(&flags.text("initial-cluster")).map_err(Failure::error)?;
    address::check_initial_cluster(&name, &members, Some(&advertised), resolve)
        .map_err(Failure::error)?;
    let members = members
        .into_iter()
        .map(|(name, urls)| (name, urls.iter().map(Url::to_string).collect()))
        .collect();
    Ok(FoundingOptions { name, members, cluster_token: flags.text("initial-cluster-token") })
}

/// Looks up the host of a URL that is spelled in two ways.
fn resolve(url: &Url) -> Result<Url, String> {
    let lookup = |host: &str, port| Ok(dial::resolve_blocking(host, port)?.first().copied());
    let resolved = url.resolve(lookup).map_err(|error: dial::LookupError| {
        format!("failed to resolve {:?} ({error})", url.to_string())
    })?;
    // As in etcd, `localhost` is not looked up.
    if url.host() != "localhost" && url.socket_path().is_none() {
        let place = |url: &Url| {
            let url = url.without_password();
            text(url.split_once("://").map_or(url.as_str(), |(_, place)| place))
        };
        let fields = [
            ("url", text(&url.without_password())),
            ("host", place(url)),
            ("resolved-addr", place(&resolved)),
        ];
        log::info(CALLER, "resolved URL Host", &fields);
    }
    Ok(resolved)
}
