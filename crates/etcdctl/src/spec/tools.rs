//! `make-mirror` and `check`.

use pflag::{Flag, Kind, flag};

use super::{Action, Command, group, leaf, switch};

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
        Action::MakeMirror,
    )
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
                Action::CheckPerf,
            ),
            Command {
                long: "Writes many keys and compares the memory of the first endpoint's member before and after.",
                ..leaf(
                    "datascale",
                    " [options]",
                    "Checks a server's memory usage for a number of keys",
                    DATASCALE,
                    Action::CheckDatascale,
                )
            },
        ],
    )
}
