//! `make-mirror`, `changes`, `revert` and `check`.

use cmdline::{Flag, Kind, flag, join};
use etcdutl::STORE_FLAGS;

use super::{Command, group, leaf, switch};
use crate::commands;

const MAKE_MIRROR: &[Flag] = &[
    flag("dest-cacert", Kind::Text, "", "like --cacert, for the destination"),
    flag("dest-cert", Kind::Text, "", "like --cert, for the destination"),
    flag("dest-insecure-transport", Kind::Bool, "true", "connect to the destination without TLS"),
    flag("dest-key", Kind::Text, "", "like --key, for the destination"),
    flag("dest-password", Kind::Text, "", "like --password, for the destination"),
    flag("dest-prefix", Kind::Text, "", "prefix that replaces --prefix at the destination"),
    flag("dest-user", Kind::Text, "", "like --user, for the destination"),
    flag("max-txn-ops", Kind::Uint, "128", "maximum number of operations in one transaction"),
    switch("no-dest-prefix", "remove --prefix from the keys at the destination"),
    flag("prefix", Kind::Text, "", "mirror only keys with this prefix"),
    flag("rev", Kind::Int, "0", "mirror changes from this revision on, and no older keys"),
];

pub(super) const KUBERNETES_NAMESPACE: Flag = flag(
    "kubernetes-namespace",
    Kind::Text,
    "",
    "select this Kubernetes namespace and its objects, instead of --prefix",
);
pub(super) const KUBERNETES_PREFIX: Flag = flag(
    "kubernetes-prefix",
    Kind::Text,
    commands::selection::KUBERNETES_PREFIX,
    "the --etcd-prefix of the Kubernetes API server",
);

const CHANGES: &[Flag] = &join::<16>(&CHANGES_OWN, &STORE_FLAGS);
const CHANGES_OWN: [Flag; 8] = [
    switch("all-keys", "list the changes of all keys, instead of those with --prefix"),
    switch("deletions-only", "leave out created and updated keys"),
    flag(
        "from-backup",
        Kind::Text,
        "",
        "read the archived log at this backup URL, with times and users",
    ),
    flag("from-revision", Kind::Int, "1", "the first revision to list"),
    KUBERNETES_NAMESPACE,
    KUBERNETES_PREFIX,
    flag(
        "prefix",
        Kind::Text,
        "",
        "list the changes of the keys with this prefix; may be repeated",
    ),
    switch("verbose", "print a line for each key, instead of each revision"),
];

const REVERT: &[Flag] = &join::<20>(&REVERT_OWN, &STORE_FLAGS);
const REVERT_OWN: [Flag; 12] = [
    switch("all-keys", "revert all keys, instead of those with --prefix"),
    switch("allow-other-cluster", "accept a backup of another cluster, or from before a restore"),
    switch("delete-new", "also delete keys that did not exist at --to-revision"),
    switch("dry-run", "list the changes without making them"),
    flag(
        "from-backup",
        Kind::Text,
        "",
        "read the old values from this snapshot file or backup URL",
    ),
    flag("keep-changes-after", Kind::Int, "0", "skip keys that changed after this revision"),
    KUBERNETES_NAMESPACE,
    KUBERNETES_PREFIX,
    flag("prefix", Kind::Text, "", "revert the keys with this prefix; may be repeated"),
    flag("to-revision", Kind::Int, "0", "the last revision before the mistake"),
    flag(
        "to-time",
        Kind::Text,
        "",
        "a time before the mistake, such as '10 minutes ago'; needs a --from-backup URL",
    ),
    switch("verbose", "list all keys that differ, not only skipped ones"),
];

const LOAD: Flag = flag("load", Kind::Text, "s", "workload size: s, m, l or xl");
const AUTO_COMPACT: Flag = switch("auto-compact", "compact the history after the check");
const AUTO_DEFRAG: Flag = switch("auto-defrag", "defragment the endpoints after the check");

const PERF: &[Flag] = &[
    AUTO_COMPACT,
    AUTO_DEFRAG,
    LOAD,
    flag("prefix", Kind::Text, "/etcdctl-check-perf/", "prefix of the keys that are written"),
];

const DATASCALE: &[Flag] = &[
    AUTO_COMPACT,
    AUTO_DEFRAG,
    LOAD,
    flag("prefix", Kind::Text, "/etcdctl-check-datascale/", "prefix of the keys that are written"),
];

pub(super) fn make_mirror() -> Command {
    leaf(
        "make-mirror",
        " [options] <destination>",
        "Copies keys to another cluster, and then their changes",
        MAKE_MIRROR,
        commands::make_mirror::make_mirror,
    )
}

pub(super) fn changes() -> Command {
    Command {
        // `ch` is `check`, as in etcd.
        abbreviation_min: 3,
        long: "Lists the changes from the last compaction until now, one line for each revision, and then repeats the largest deletions.\n\
               KEYS is the changed key, or with `*` the prefix that the changed keys share.\n\n\
               To undo a line, run `etcdctl revert` with --to-revision BEFORE --keep-changes-after REVISION.\n\n\
               With --from-backup, it lists the changes in the archived log instead, which needs no cluster and survives compactions.",
        ..leaf(
            "changes",
            " --prefix <prefix> [options]",
            "Lists past changes and deletions of keys, by revision",
            CHANGES,
            commands::changes::changes,
        )
    }
}

pub(super) fn revert() -> Command {
    Command {
        // `r` is `role`, as in etcd.
        abbreviation_min: 2,
        long: "Writes back the values and leases that keys had at an earlier revision, while the cluster keeps serving.\n\
               `etcdctl changes` shows which revision to give.\n\n\
               Keys that change while the command runs, and keys whose lease is gone, are skipped and listed.\n\
               Keys that did not exist at that revision are kept, unless --delete-new is given.\n\
               --command-timeout limits each request. A failed request is repeated for up to a minute.\n\n\
               Exit codes: 0 done, 1 failed without a change, 5 stopped before the end, 6 done except for skipped keys.",
        ..leaf(
            "revert",
            " --prefix <prefix> --to-revision <revision> [options]",
            "Undoes changes and deletions of keys, from history or from a backup",
            REVERT,
            commands::revert::revert,
        )
    }
}

pub(super) fn check() -> Command {
    group(
        "check",
        "Checks properties of the cluster",
        vec![
            leaf(
                "perf",
                " [options]",
                "Checks the cluster's write throughput and latency",
                PERF,
                commands::check::perf,
            ),
            Command {
                long: "Writes many keys and compares the memory of the first endpoint's member before and after.",
                ..leaf(
                    "datascale",
                    " [options]",
                    "Checks a server's memory usage for a number of keys",
                    DATASCALE,
                    commands::check::datascale,
                )
            },
        ],
    )
}
