//! The table of all commands and flags. Parsing and help are both made from it.
//!
//! The commands are in the order in which etcd registers them, since suggestions for a mistyped command follow that order. Help
//! sorts by name.

mod keys;
mod member;
mod operations;
mod tools;

use cmdline::completion::completion;
use cmdline::{Flag, Kind, flag, group, leaf};
use proto::etcdserverpb::downgrade_request::DowngradeAction;

use crate::commands;

pub use cmdline::Command;

const fn switch(name: &'static str, help: &'static str) -> Flag {
    flag(name, Kind::Bool, "false", help)
}

/// `-h` of every command.
pub const HELP: Flag = Flag {
    name: "help",
    short: Some('h'),
    kind: Kind::Bool,
    default: "false",
    help: "help for this command",
};

/// Flags of every command, in the order of their names.
pub const GLOBAL: &[Flag] = &[
    flag(
        "auth-jwt-token",
        Kind::Text,
        "",
        "token to send instead of authenticating; --user has no effect",
    ),
    flag("cacert", Kind::Text, "", "CA bundle that verifies server certificates"),
    flag("cert", Kind::Text, "", "client certificate file to present to servers; needs --key"),
    flag(
        "command-timeout",
        Kind::Duration,
        "5s",
        "timeout of short commands, excluding the dial timeout",
    ),
    switch("debug", "log settings and connections to standard error"),
    flag("dial-timeout", Kind::Duration, "2s", "dial timeout of connections"),
    Flag {
        name: "discovery-srv",
        short: Some('d'),
        kind: Kind::Text,
        default: "",
        help: "domain to query for SRV records of the endpoints",
    },
    flag("discovery-srv-name", Kind::Text, "", "suffix of the SRV service name"),
    flag("endpoints", Kind::List, "127.0.0.1:2379", "gRPC endpoints"),
    switch("hex", "show bytes as hex"),
    flag("insecure-discovery", Kind::Bool, "true", "accept SRV records of endpoints without TLS"),
    switch("insecure-skip-tls-verify", "skip verification of server certificates (for tests only)"),
    flag("insecure-transport", Kind::Bool, "true", "connect without TLS"),
    flag("keepalive-time", Kind::Duration, "2s", "idle time before a keepalive ping"),
    flag("keepalive-timeout", Kind::Duration, "6s", "timeout of keepalive pings"),
    flag("key", Kind::Text, "", "key file of the certificate in --cert"),
    flag("max-recv-bytes", Kind::Int, "0", "maximum response size, in bytes (0: no limit)"),
    flag("max-request-bytes", Kind::Int, "0", "maximum request size, in bytes (0: 2 MiB)"),
    flag("password", Kind::Text, "", "password of the user; then --user must be the name alone"),
    flag(
        "user",
        Kind::Text,
        "",
        "name[:password] to authenticate with; prompts for a missing password",
    ),
    Flag {
        name: "write-out",
        short: Some('w'),
        kind: Kind::Choice(&["fields", "json", "protobuf", "simple", "table"]),
        default: "simple",
        help: "output format: fields, json, protobuf, simple or table",
    },
];

/// Flags of `user add`.
pub const USER_ADD: &[Flag] = &[
    INTERACTIVE,
    flag("new-user-password", Kind::Text, "", "password of the new user"),
    switch(
        "no-password",
        "create a user without a password, who authenticates by client certificate",
    ),
];

/// Flags of `user passwd`.
pub const USER_PASSWD: &[Flag] = &[INTERACTIVE];

/// Flags of `user get`.
pub const USER_GET: &[Flag] = &[switch("detail", "show the permissions of the user's roles")];

/// Flags of `role grant-permission` and `role revoke-permission`.
pub const PERMISSION: &[Flag] = &[
    switch("from-key", "all keys from the given one on, in byte order"),
    switch("prefix", "all keys with the given prefix"),
];

const INTERACTIVE: Flag = flag(
    "interactive",
    Kind::Bool,
    "true",
    "prompt for the password instead of reading it from standard input",
);

const CONSISTENCY: Flag =
    flag("consistency", Kind::Choice(&["l", "s"]), "l", "linearizable (l) or serializable (s)");

/// Flags of `get`, also in transactions.
pub const GET: &[Flag] = &[
    CONSISTENCY,
    switch("count-only", "only count the keys"),
    switch("from-key", "all keys from the given one on, in byte order"),
    switch("keys-only", "only the keys, no values"),
    flag("limit", Kind::Int, "0", "maximum number of results"),
    flag(
        "max-create-rev",
        Kind::Int,
        "0",
        "only keys that were created at this revision or before",
    ),
    flag(
        "max-mod-rev",
        Kind::Int,
        "0",
        "only keys that were last changed at this revision or before",
    ),
    flag("min-create-rev", Kind::Int, "0", "only keys that were created at this revision or later"),
    flag(
        "min-mod-rev",
        Kind::Int,
        "0",
        "only keys that were last changed at this revision or later",
    ),
    flag(
        "order",
        Kind::Choice(&["ASCEND", "DESCEND"]),
        "",
        "order of the results: ASCEND (default) or DESCEND",
    ),
    switch("prefix", "all keys with the given prefix"),
    switch("print-value-only", "only values, in the simple output format"),
    flag("rev", Kind::Int, "0", "read at this revision"),
    flag(
        "sort-by",
        Kind::Choice(&["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"]),
        "",
        "sort by CREATE, KEY, MODIFY, VALUE or VERSION",
    ),
    switch("stream", "read in pages, which takes less memory on the server (since etcd 3.7)"),
];

/// Flags of `put`, also in transactions.
pub const PUT: &[Flag] = &[
    switch("ignore-lease", "keep the key's lease"),
    switch("ignore-value", "keep the key's value"),
    flag("lease", Kind::Text, "0", "lease to attach to the key, in hex"),
    switch("prev-kv", "show the previous key-value pair"),
];

/// Flags of `del`, also in transactions.
pub const DEL: &[Flag] = &[
    switch("from-key", "all keys from the given one on, in byte order"),
    switch("prefix", "all keys with the given prefix"),
    switch("prev-kv", "show the deleted keys"),
    switch("range", "delete the range of keys without a warning"),
];

/// Flags of `watch`, also in interactive lines.
pub const WATCH: &[Flag] = &[
    Flag {
        name: "interactive",
        short: Some('i'),
        kind: Kind::Bool,
        default: "false",
        help: "read watch requests from standard input",
    },
    switch("prefix", "all keys with the given prefix"),
    switch("prev-kv", "show the previous key-value pair of each event"),
    switch("progress-notify", "show the server's progress notifications"),
    flag("rev", Kind::Int, "0", "revision to start from"),
];

const LOCK: &[Flag] = &[flag("ttl", Kind::Int, "10", "TTL of the lock's lease, in seconds")];

const ELECT: &[Flag] = &[Flag {
    name: "listen",
    short: Some('l'),
    kind: Kind::Bool,
    default: "false",
    help: "observe the election without campaigning",
}];

const CLUSTER: &[Flag] = &[switch("cluster", "use every endpoint of the cluster's member list")];

const HASHKV: &[Flag] = &[
    switch("cluster", "use every endpoint of the cluster's member list"),
    switch("compare", "compare the members at one revision, also while clients write"),
    flag("rev", Kind::Int, "0", "highest revision to hash (0: the current one)"),
];

const DEFRAG: &[Flag] = &[
    switch("cluster", "use every endpoint of the cluster's member list"),
    flag(
        "data-dir",
        Kind::Text,
        "",
        "data directory of a stopped member; deprecated: use `etcdutl defrag`",
    ),
];

const PEER_URLS: Flag =
    flag("peer-urls", Kind::Text, "", "the member's peer URLs, separated by commas");

const COMPACTION: &[Flag] = &[
    switch("current", "compact to the current revision, which drops all old values"),
    switch("physical", "wait until the old revisions are physically removed"),
];

const TIME_TO_LIVE: &[Flag] = &[switch("keys", "show the lease's keys")];

const KEEP_ALIVE: &[Flag] = &[switch("once", "renew once and exit")];

const MEMBER_ADD: &[Flag] =
    &[switch("learner", "add the member as a learner, which does not vote"), PEER_URLS];

const MEMBER_UPDATE: &[Flag] = &[PEER_URLS];

/// The whole program.
pub fn root() -> Command {
    group("etcdctl", "A command line client for etcd's v3 API.", commands())
}

fn commands() -> Vec<Command> {
    vec![
        leaf(
            "get",
            " [options] <key> [range_end]",
            "Reads a key or a range of keys",
            GET,
            commands::kv::get,
        ),
        put(),
        keys::del(),
        txn(),
        leaf(
            "compaction",
            " [options] <revision or --current>",
            "Compacts the key history before a revision",
            COMPACTION,
            commands::kv::compaction,
        ),
        alarm(),
        leaf(
            "defrag",
            "",
            "Defragments the members' databases to release free space",
            DEFRAG,
            commands::defrag::defrag,
        ),
        endpoint(),
        leaf(
            "move-leader",
            " <name, ID or peer URL> [options]",
            "Transfers leadership to another member",
            CLUSTER,
            commands::move_leader::move_leader,
        ),
        watch(),
        etcdutl::version::command("Shows the version of etcdctl"),
        lease(),
        member(),
        snapshot(),
        tools::make_mirror(),
        leaf(
            "lock",
            " <lockname> [exec-command arg1 arg2 ...]",
            "Acquires and holds a named lock",
            LOCK,
            commands::concurrency::lock,
        ),
        leaf(
            "elect",
            " <election-name> [proposal]",
            "Campaigns in a leader election or observes it",
            ELECT,
            commands::concurrency::elect,
        ),
        group(
            "auth",
            "Enables and disables authentication",
            vec![
                leaf("enable", "", "Enables authentication", &[], commands::auth::enable),
                leaf("disable", "", "Disables authentication", &[], commands::auth::disable),
                leaf(
                    "status",
                    "",
                    "Shows whether authentication is enabled",
                    &[],
                    commands::auth::status,
                ),
            ],
        ),
        user(),
        role(),
        tools::check(),
        leaf("help", " [command]", "Shows help for a command", &[], commands::help_command),
        leaf("options", "", "Lists the global flags", &[], commands::options),
        completion(),
        downgrade(),
        tools::revert(),
        tools::changes(),
        operations::doctor(),
        operations::top(),
        operations::config(),
        keys::ls(),
        keys::export(),
        keys::import(),
        keys::diff(),
    ]
}

fn put() -> Command {
    Command {
        long: "Writes a key.\n\nA value that begins with '-' looks like a flag; put '--' before it:\n\n\
               $ put <key> -- <value>\n$ put -- <key> <value>\n\n\
               Without a value, and without --ignore-value, the value is all of standard input, as it is:\n\n\
               $ cat file | put <key>",
        ..leaf(
            "put",
            " [options] <key> <value> (<value> can also be given from stdin)",
            "Writes a key",
            PUT,
            commands::kv::put,
        )
    }
}

fn txn() -> Command {
    Command {
        long: "Reads a transaction from standard input: comparisons, an empty line, requests for the case that all \
               hold, an empty line,\nrequests for the case that one does not, an empty line.\n\n\
               mod(\"key\") > \"0\"\n\nput key \"new value\"\n\nget key\n",
        ..leaf(
            "txn",
            " [options]",
            "Runs comparisons and requests in one transaction",
            &[Flag {
                name: "interactive",
                short: Some('i'),
                kind: Kind::Bool,
                default: "false",
                help: "prompt for each part of the transaction",
            }],
            commands::txn::txn,
        )
    }
}

fn watch() -> Command {
    leaf(
        "watch",
        " [options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
        "Watches keys for changes",
        WATCH,
        commands::watch::watch,
    )
}

fn alarm() -> Command {
    group(
        "alarm",
        "Lists and disarms alarms",
        vec![
            leaf("disarm", "", "Disarms all alarms", &[], commands::alarm::disarm),
            leaf("list", "", "Lists the alarms", &[], commands::alarm::list),
        ],
    )
}

fn endpoint() -> Command {
    let endpoint = group(
        "endpoint",
        "Shows the health and status of endpoints",
        vec![
            leaf(
                "health",
                "",
                "Checks the health of the endpoints",
                CLUSTER,
                commands::endpoint::health,
            ),
            leaf(
                "status",
                "",
                "Shows the status of the endpoints' members",
                CLUSTER,
                commands::endpoint::status,
            ),
            Command {
                long: "With --compare, the last line says whether the members agree.\n\
                       Its exit codes: 0 all hashes are equal, 6 they differ, 1 a member could not be compared.",
                ..leaf(
                    "hashkv",
                    "",
                    "Hashes the key history of each endpoint",
                    HASHKV,
                    commands::endpoint::hash_kv,
                )
            },
        ],
    );
    Command { flags: CLUSTER, ..endpoint }
}

fn lease() -> Command {
    group(
        "lease",
        "Manages leases",
        vec![
            leaf("grant", " <ttl>", "Grants a lease", &[], commands::lease::grant),
            leaf(
                "revoke",
                " <leaseID>",
                "Revokes a lease and deletes its keys",
                &[],
                commands::lease::revoke,
            ),
            leaf(
                "timetolive",
                " <leaseID> [options]",
                "Shows the remaining TTL of a lease",
                TIME_TO_LIVE,
                commands::lease::time_to_live,
            ),
            leaf("list", "", "Lists the leases", &[], commands::lease::list),
            leaf(
                "keep-alive",
                " [options] <leaseID>",
                "Keeps a lease alive",
                KEEP_ALIVE,
                commands::lease::keep_alive,
            ),
        ],
    )
}

fn member() -> Command {
    group(
        "member",
        "Manages the cluster's members",
        vec![
            leaf(
                "add",
                " <memberName> [options]",
                "Adds a member",
                MEMBER_ADD,
                commands::member::add,
            ),
            leaf(
                "remove",
                " <name, ID or peer URL>",
                "Removes a member",
                &[],
                commands::member::remove,
            ),
            leaf(
                "update",
                " <name, ID or peer URL> [options]",
                "Changes a member's peer URLs",
                MEMBER_UPDATE,
                commands::member::update,
            ),
            Command {
                long: "The simple output has one line per member: ID, status, name, peer URLs, client URLs, is a learner.",
                ..leaf("list", "", "Lists the members", &[CONSISTENCY], commands::member::list)
            },
            leaf(
                "promote",
                " <name, ID or peer URL>",
                "Promotes a learner to a voting member",
                &[],
                commands::member::promote,
            ),
            member::replace(),
            member::shrink(),
        ],
    )
}

fn downgrade() -> Command {
    group(
        "downgrade",
        "Prepares the cluster for an older version of etcd",
        vec![
            leaf(
                "validate",
                " <TARGET_VERSION>",
                "Checks that a downgrade is possible",
                &[],
                |call| commands::downgrade::downgrade(call, DowngradeAction::Validate),
            ),
            leaf(
                "enable",
                " <TARGET_VERSION>",
                "Allows members to be replaced by an older version",
                &[],
                |call| commands::downgrade::downgrade(call, DowngradeAction::Enable),
            ),
            leaf("cancel", "", "Cancels an enabled downgrade", &[], |call| {
                commands::downgrade::downgrade(call, DowngradeAction::Cancel)
            }),
        ],
    )
}

const SNAPSHOT_CREATE: &[Flag] =
    &[switch("new-store", "accept a store that was emptied or replaced on purpose")];

fn snapshot() -> Command {
    group(
        "snapshot",
        "Saves, restores and examines snapshots",
        vec![
            leaf(
                "create",
                "",
                "Takes a backup into a member's --backup-url, and waits for it",
                SNAPSHOT_CREATE,
                commands::snapshot_create::create,
            ),
            leaf(
                "save",
                " <filename>",
                "Saves a snapshot to a file",
                &[],
                commands::snapshot::save,
            ),
            leaf(
                "restore",
                " <filename> [options]",
                "Deprecated: use `etcdutl snapshot restore`",
                etcdutl::RESTORE,
                commands::snapshot::restore,
            ),
            leaf(
                "status",
                " <filename>",
                "Deprecated: use `etcdutl snapshot status`",
                &[],
                commands::snapshot::status,
            ),
        ],
    )
}

fn user() -> Command {
    group(
        "user",
        "Manages users",
        vec![
            leaf(
                "add",
                " <user name or user:password> [options]",
                "Adds a user",
                USER_ADD,
                commands::auth::user_add,
            ),
            leaf("delete", " <user name>", "Deletes a user", &[], commands::auth::user_delete),
            leaf(
                "get",
                " <user name> [options]",
                "Shows a user's roles",
                USER_GET,
                commands::auth::user_get,
            ),
            leaf("list", "", "Lists the users", &[], commands::auth::user_list),
            leaf(
                "passwd",
                " <user name> [options]",
                "Changes a user's password",
                USER_PASSWD,
                commands::auth::user_passwd,
            ),
            leaf(
                "grant-role",
                " <user name> <role name>",
                "Grants a role to a user",
                &[],
                commands::auth::user_grant_role,
            ),
            leaf(
                "revoke-role",
                " <user name> <role name>",
                "Revokes a role from a user",
                &[],
                commands::auth::user_revoke_role,
            ),
        ],
    )
}

fn role() -> Command {
    group(
        "role",
        "Manages roles",
        vec![
            leaf("add", " <role name>", "Adds a role", &[], commands::auth::role_add),
            leaf("delete", " <role name>", "Deletes a role", &[], commands::auth::role_delete),
            leaf(
                "get",
                " <role name>",
                "Shows a role's permissions",
                &[],
                commands::auth::role_get,
            ),
            leaf("list", "", "Lists the roles", &[], commands::auth::role_list),
            leaf(
                "grant-permission",
                " [options] <role name> <permission type> <key> [endkey]",
                "Grants a role permission for a key range",
                PERMISSION,
                commands::auth::role_grant_permission,
            ),
            leaf(
                "revoke-permission",
                " [options] <role name> <key> [endkey]",
                "Revokes a role's permission for a key range",
                PERMISSION,
                commands::auth::role_revoke_permission,
            ),
        ],
    )
}
