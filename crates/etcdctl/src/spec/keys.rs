//! `del`, `ls`, `export`, `import` and `diff`.

use cmdline::{Flag, Kind, flag};

use super::tools::{KUBERNETES_NAMESPACE, KUBERNETES_PREFIX};
use super::{Command, DEL, leaf, switch};
use crate::commands;

/// A transaction has no dry run.
const DEL_COMMAND: &[Flag] =
    &[switch("dry-run", "list the keys without deleting them"), DEL[0], DEL[1], DEL[2], DEL[3]];

const EXPORT: &[Flag] = &[
    switch("all-keys", "export all keys, instead of those with --prefix"),
    KUBERNETES_NAMESPACE,
    KUBERNETES_PREFIX,
    flag("prefix", Kind::Text, "", "export the keys with this prefix; may be repeated"),
    flag("rev", Kind::Int, "0", "read at this revision (0: the current one)"),
];

const IMPORT: &[Flag] = &[
    flag("dest-prefix", Kind::Text, "", "prefix that replaces --prefix in the cluster"),
    switch("dry-run", "list the changes without making them"),
    switch("overwrite", "replace the values of keys that exist"),
    flag("prefix", Kind::Text, "", "import only the file's keys with this prefix"),
];

const DIFF: &[Flag] = &[
    switch("all-keys", "compare all keys, instead of those with --prefix"),
    KUBERNETES_NAMESPACE,
    KUBERNETES_PREFIX,
    flag("prefix", Kind::Text, "", "compare the keys with this prefix; may be repeated"),
];

pub(super) fn del() -> Command {
    Command {
        long: "If you type the command in a terminal, it asks before it deletes more than 1000 keys. A script is not asked.",
        ..leaf(
            "del",
            " [options] <key> [range_end]",
            "Deletes a key or a range of keys",
            DEL_COMMAND,
            commands::del::del,
        )
    }
}

pub(super) fn ls() -> Command {
    Command {
        abbreviation_min: 2,
        long: "Shows each key up to the next `/` after the prefix, with the number of keys that begin like that.",
        ..leaf("ls", " [prefix]", "Lists one level of keys", &[], commands::ls::ls)
    }
}

pub(super) fn export() -> Command {
    Command {
        abbreviation_min: 2,
        long: "Prints a line of JSON for each key, in the order of the keys and at one revision.",
        ..leaf(
            "export",
            " <prefix> [options]",
            "Prints keys and values as JSON Lines",
            EXPORT,
            commands::transfer::export,
        )
    }
}

pub(super) fn import() -> Command {
    Command {
        long: "Reads the file, or standard input, and checks all of it before the first write. No key is deleted.\n\
               Keys that had a lease are left out, because their copies would never expire.\n\
               The transactions are not atomic together. After a failure, run the command again.\n\n\
               Exit codes: 0 done, 1 failed without a change, 3 a bad line, 5 stopped before the end, 6 done except for skipped keys.",
        ..leaf(
            "import",
            " [file] [options]",
            "Writes the keys of an export",
            IMPORT,
            commands::transfer::import,
        )
    }
}

pub(super) fn diff() -> Command {
    Command {
        abbreviation_min: 2,
        long: "Reads the file, or standard input. Lines with `-` are the cluster's, and lines with `+` the file's.\n\n\
               Exit codes: 0 no differences, 1 differences or an unknown flag, others an error.",
        ..leaf(
            "diff",
            " [file] --prefix <prefix> [options]",
            "Compares the cluster's keys with an export",
            DIFF,
            commands::transfer::diff,
        )
    }
}
