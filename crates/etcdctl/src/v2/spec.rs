//! The table of commands and flags of the v2 mode. Parsing and help are both made from it.
//!
//! Upstream: `etcdctl/ctlv2` (3.5.16). The texts of the help are etcd's, since scripts and documents quote them.

use super::syntax::{Command, Flag, Invocation, Kind};
use super::{Outcome, admin, block_on, health, keys, watch};

/// The function that runs a command.
pub(super) type Run = fn(&Invocation) -> Outcome;

/// A command that makes one request about a key or a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyCommand {
    Make,
    MakeDir,
    Remove,
    RemoveDir,
    Get,
    List,
    Set,
    SetDir,
    Update,
    UpdateDir,
}

const fn flag(names: &'static [&'static str], kind: Kind, usage: &'static str) -> Flag {
    let default = if matches!(kind, Kind::Int) { "0" } else { "" };
    Flag { names, kind, default, placeholder: "value", usage }
}

const fn command(
    name: &'static str,
    arguments: &'static str,
    usage: &'static str,
    flags: &'static [Flag],
    run: Run,
) -> Command {
    Command {
        name,
        usage,
        usage_text: "",
        arguments,
        description: "",
        flags,
        subcommands: &[],
        run,
    }
}

const fn group(
    name: &'static str,
    usage: &'static str,
    subcommands: &'static [Command],
) -> Command {
    Command { subcommands, ..command(name, "", usage, &[], |_| Ok(())) }
}

pub(super) static HELP: Flag = flag(&["help", "h"], Kind::Bool, "show help");
pub(super) static VERSION: Flag = flag(&["version", "v"], Kind::Bool, "print the version");

/// `help`, which the program and each group have. Parsing handles it without its action.
pub(super) static HELP_COMMAND: Command =
    command("help", "[command]", "Shows a list of commands or help for one command", &[], |_| {
        Ok(())
    });

/// The flags before the command.
pub(super) static GLOBAL: &[Flag] = &[
    flag(&["debug"], Kind::Bool, "output cURL commands which can be used to reproduce the request"),
    flag(&["no-sync"], Kind::Bool, "don't synchronize cluster information before sending request"),
    Flag {
        default: "\"simple\"",
        placeholder: "simple",
        ..flag(
            &["output", "o"],
            Kind::Text,
            "output response in the given format (simple, `extended` or `json`)",
        )
    },
    flag(
        &["discovery-srv", "D"],
        Kind::Text,
        "domain name to query for SRV records describing cluster endpoints",
    ),
    flag(
        &["insecure-discovery"],
        Kind::Bool,
        "accept insecure SRV records describing cluster endpoints",
    ),
    flag(&["peers", "C"], Kind::Text, "DEPRECATED - \"--endpoints\" should be used instead"),
    flag(&["endpoint"], Kind::Text, "DEPRECATED - \"--endpoints\" should be used instead"),
    flag(
        &["endpoints"],
        Kind::Text,
        "a comma-delimited list of machine addresses in the cluster (default: \"http://127.0.0.1:2379,http://127.0.0.1:4001\")",
    ),
    flag(&["cert-file"], Kind::Text, "identify HTTPS client using this SSL certificate file"),
    flag(&["key-file"], Kind::Text, "identify HTTPS client using this SSL key file"),
    flag(
        &["ca-file"],
        Kind::Text,
        "verify certificates of HTTPS-enabled servers using this CA bundle",
    ),
    flag(
        &["username", "u"],
        Kind::Text,
        "provide username[:password] and prompt if password is not supplied.",
    ),
    Flag { default: "2s", ..flag(&["timeout"], Kind::Duration, "connection timeout per request") },
    Flag {
        default: "5s",
        ..flag(
            &["total-timeout"],
            Kind::Duration,
            "timeout for the command execution (except watch)",
        )
    },
];

const TTL: Flag = flag(&["ttl"], Kind::Int, "key time-to-live in seconds");
const SORT: Flag = flag(&["sort"], Kind::Bool, "returns result in sorted order");
const QUORUM: Flag = flag(&["quorum", "q"], Kind::Bool, "require quorum for get request");
const AFTER_INDEX: Flag = flag(&["after-index"], Kind::Int, "watch after the given index");
const ROLES: Flag = flag(&["roles"], Kind::List, "List of roles to grant or revoke");

const SET_DESCRIPTION: &str = "Set sets the value of a key.

   When <value> begins with '-', <value> is interpreted as a flag.
   Insert '--' for workaround:

   $ set -- <key> <value>";

/// The blank lines at the end are etcd's.
const BACKUP_DESCRIPTION: &str = "Performs an offline backup of etcd directory.

Moved to `./etcdutl backup` and going to be decomissioned in v3.5

The recommended (online) backup command is: `./etcdctl snapshot save ...`.

";

/// All commands, in the order of the help.
pub(super) static COMMANDS: &[Command] = &[
    Command {
        usage_text: "[deprecated] offline backup an etcd directory.",
        description: BACKUP_DESCRIPTION,
        ..command(
            "backup",
            "",
            "--data-dir=... --backup-dir={output}",
            &[
                flag(&["data-dir"], Kind::Text, "Path to the etcd data dir"),
                flag(&["wal-dir"], Kind::Text, "Path to the etcd wal dir"),
                flag(&["backup-dir"], Kind::Text, "Path to the backup dir"),
                flag(&["backup-wal-dir"], Kind::Text, "Path to the backup wal dir"),
                flag(&["with-v3"], Kind::Bool, "Backup v3 backend data"),
            ],
            super::backup,
        )
    },
    command(
        "cluster-health",
        " ",
        "check the health of the etcd cluster",
        &[flag(
            &["forever", "f"],
            Kind::Bool,
            "forever check the health every 10 second until CTRL+C",
        )],
        |call| block_on(health::check(call)),
    ),
    command(
        "mk",
        "<key> <value>",
        "make a new key with a given value",
        &[flag(&["in-order"], Kind::Bool, "create in-order key under directory <key>"), TTL],
        |call| keys::run(call, KeyCommand::Make),
    ),
    command("mkdir", "<key>", "make a new directory", &[TTL], |call| {
        keys::run(call, KeyCommand::MakeDir)
    }),
    command(
        "rm",
        "<key>",
        "remove a key or a directory",
        &[
            flag(
                &["dir"],
                Kind::Bool,
                "removes the key if it is an empty directory or a key-value pair",
            ),
            flag(
                &["recursive", "r"],
                Kind::Bool,
                "removes the key and all child keys(if it is a directory)",
            ),
            flag(&["with-value"], Kind::Text, "previous value"),
            flag(&["with-index"], Kind::Int, "previous index"),
        ],
        |call| keys::run(call, KeyCommand::Remove),
    ),
    command(
        "rmdir",
        "<key>",
        "removes the key if it is an empty directory or a key-value pair",
        &[],
        |call| keys::run(call, KeyCommand::RemoveDir),
    ),
    command("get", "<key>", "retrieve the value of a key", &[SORT, QUORUM], |call| {
        keys::run(call, KeyCommand::Get)
    }),
    command(
        "ls",
        "[key]",
        "retrieve a directory",
        &[
            SORT,
            flag(
                &["recursive", "r"],
                Kind::Bool,
                "returns all key names recursively for the given path",
            ),
            flag(&["p"], Kind::Bool, "append slash (/) to directories"),
            QUORUM,
        ],
        |call| keys::run(call, KeyCommand::List),
    ),
    Command {
        description: SET_DESCRIPTION,
        ..command(
            "set",
            "<key> <value>",
            "set the value of a key",
            &[
                TTL,
                flag(&["swap-with-value"], Kind::Text, "previous value"),
                flag(&["swap-with-index"], Kind::Int, "previous index"),
            ],
            |call| keys::run(call, KeyCommand::Set),
        )
    },
    command(
        "setdir",
        "<key>",
        "create a new directory or update an existing directory TTL",
        &[TTL],
        |call| keys::run(call, KeyCommand::SetDir),
    ),
    command(
        "update",
        "<key> <value>",
        "update an existing key with a given value",
        &[TTL],
        |call| keys::run(call, KeyCommand::Update),
    ),
    command("updatedir", "<key> <value>", "update an existing directory", &[TTL], |call| {
        keys::run(call, KeyCommand::UpdateDir)
    }),
    command(
        "watch",
        "<key>",
        "watch a key for changes",
        &[
            flag(&["forever", "f"], Kind::Bool, "forever watch a key until CTRL+C"),
            AFTER_INDEX,
            flag(&["recursive", "r"], Kind::Bool, "returns all values for key and child keys"),
        ],
        |call| block_on(watch::watch(call)),
    ),
    command(
        "exec-watch",
        "<key> <command> [args...]",
        "watch a key for changes and exec an executable",
        &[
            AFTER_INDEX,
            flag(&["recursive", "r"], Kind::Bool, "watch all values for key and child keys"),
        ],
        |call| block_on(watch::exec_watch(call)),
    ),
    group(
        "member",
        "member add, remove and list subcommands",
        &[
            command("list", " ", "enumerate existing cluster members", &[], |call| {
                block_on(admin::member_list(call))
            }),
            command(
                "add",
                "<name> <peerURL>",
                "add a new member to the etcd cluster",
                &[],
                |call| block_on(admin::member_add(call)),
            ),
            command(
                "remove",
                "<memberID>",
                "remove an existing member from the etcd cluster",
                &[],
                |call| block_on(admin::member_remove(call)),
            ),
            command(
                "update",
                "<memberID> <peerURLs>",
                "update an existing member in the etcd cluster",
                &[],
                |call| block_on(admin::member_update(call)),
            ),
        ],
    ),
    group(
        "user",
        "user add, grant and revoke subcommands",
        &[
            command("add", "<user>", "add a new user for the etcd cluster", &[], |call| {
                block_on(admin::user_add(call))
            }),
            command("get", "<user>", "get details for a user", &[], |call| {
                block_on(admin::user_get(call))
            }),
            command("list", "<user>", "list all current users", &[], |call| {
                block_on(admin::list(call, "users", "user"))
            }),
            command("remove", "<user>", "remove a user for the etcd cluster", &[], |call| {
                block_on(admin::remove(call, "users", "User"))
            }),
            command("grant", "<user>", "grant roles to an etcd user", &[ROLES], |call| {
                block_on(admin::user_change(call, "grant"))
            }),
            command("revoke", "<user>", "revoke roles for an etcd user", &[ROLES], |call| {
                block_on(admin::user_change(call, "revoke"))
            }),
            command("passwd", "<user>", "change password for a user", &[], |call| {
                block_on(admin::user_password(call))
            }),
        ],
    ),
    group(
        "role",
        "role add, grant and revoke subcommands",
        &[
            command("add", "<role> ", "add a new role for the etcd cluster", &[], |call| {
                block_on(admin::role_add(call))
            }),
            command("get", "<role>", "get details for a role", &[], |call| {
                block_on(admin::role_get(call))
            }),
            command("list", " ", "list all roles", &[], |call| {
                block_on(admin::list(call, "roles", "role"))
            }),
            command("remove", "<role>", "remove a role from the etcd cluster", &[], |call| {
                block_on(admin::remove(call, "roles", "Role"))
            }),
            command(
                "grant",
                "<role>",
                "grant path matches to an etcd role",
                &[
                    flag(&["path"], Kind::Text, "Path granted for the role to access"),
                    flag(&["read"], Kind::Bool, "Grant read-only access"),
                    flag(&["write"], Kind::Bool, "Grant write-only access"),
                    flag(&["readwrite", "rw"], Kind::Bool, "Grant read-write access"),
                ],
                |call| block_on(admin::role_change(call, "grant")),
            ),
            command(
                "revoke",
                "<role>",
                "revoke path matches for an etcd role",
                &[
                    flag(&["path"], Kind::Text, "Path revoked for the role to access"),
                    flag(&["read"], Kind::Bool, "Revoke read access"),
                    flag(&["write"], Kind::Bool, "Revoke write access"),
                    flag(&["readwrite", "rw"], Kind::Bool, "Revoke read-write access"),
                ],
                |call| block_on(admin::role_change(call, "revoke")),
            ),
        ],
    ),
    group(
        "auth",
        "overall auth controls",
        &[
            command("enable", " ", "enable auth access controls", &[], |call| {
                block_on(admin::authentication(call, "PUT", "Enabled"))
            }),
            command("disable", " ", "disable auth access controls", &[], |call| {
                block_on(admin::authentication(call, "DELETE", "Disabled"))
            }),
        ],
    ),
];
