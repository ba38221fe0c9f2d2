//! `doctor`, `top` and `config`, which etcd's etcdctl does not have. Their abbreviations leave those of etcd's commands as they are.

use cmdline::{Flag, Kind, flag};

use super::{CLUSTER, Command, group, leaf, switch};
use crate::commands;

const TOP: &[Flag] = &[
    switch("cluster", "add up the requests to all members of the cluster"),
    flag("depth", Kind::Int, "2", "number of segments between slashes by which keys are grouped"),
    flag(
        "interval",
        Kind::Duration,
        "2s",
        "time between two refreshes, and the least time for which requests are counted",
    ),
    flag("limit", Kind::Int, "0", "rows in each table (0: 10, or what fits into the terminal)"),
    switch("no-space", "leave out the space by prefix, which needs a scan of the database"),
    switch("once", "print once, also in a terminal"),
];

pub(super) fn doctor() -> Command {
    Command {
        abbreviation_min: 3,
        long: "Checks all members of the cluster, and prints each problem with its evidence and the command that fixes it.\n\
               It needs no quorum. It works against etcd too, and lists what it could not check.\n\n\
               Exit codes: 0 no problem, 1 warnings, 2 a critical problem, 3 the result is unknown,\n\
               4 no problem was found, but some checks could not run.",
        ..leaf("doctor", "", "Checks the cluster for problems", &[], commands::doctor::doctor)
    }
}

pub(super) fn top() -> Command {
    Command {
        abbreviation_min: 2,
        long: "Shows space by key prefix, requests and watchers by prefix and by client, the largest and the most written keys,\n\
               and the slowest requests. It prints once into a pipe or as JSON, and needs members that run retcd.\n\n\
               In a terminal it refreshes: k switches between prefixes and keys, / opens a prefix, u goes up, and q quits.",
        ..leaf(
            "top",
            " [options] [prefix]",
            "Shows which keys and clients use the cluster",
            TOP,
            commands::top::top,
        )
    }
}

pub(super) fn config() -> Command {
    let show = leaf(
        "show",
        " [options] [flag...]",
        "Shows the settings in force and their sources",
        CLUSTER,
        commands::config::show,
    );
    let reload = leaf(
        "reload",
        " [options]",
        "Makes members read their --runtime-config-file again",
        CLUSTER,
        commands::config::reload,
    );
    Command {
        abbreviation_min: 3,
        ..group("config", "Shows and reloads the settings of members", vec![show, reload])
    }
}
