//! Checks which crates use each other: compares the table `LAYERS` with cargo's dependency graph.
//!
//! Dependencies only go in one direction. A dependency or a crate that is not in the table is an error, so each new
//! line needs a reason. Tests may use any crate, as long as no crate depends on itself through its tests.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{Result, bail};

use crate::metadata::{Edges, Metadata};

/// A crate of the workspace.
struct Layer {
    name: &'static str,
    /// The crates that it may use.
    uses: &'static [&'static str],
    kind: Kind,
}

/// Whether a crate may have side effects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Has no side effects: time, random numbers and files are parameters. It must not depend on anything in [`IMPURE`].
    Pure,
    /// May use the network, threads and clocks.
    Shell,
}

const LAYERS: &[Layer] = &[
    // Only messages. All crates may use them, and they have no dependencies here.
    Layer { name: "proto", uses: &[], kind: Kind::Pure },
    // Only converts values to text and back.
    Layer { name: "gotext", uses: &[], kind: Kind::Pure },
    // Parses and compares URLs. Names are looked up by the caller.
    Layer { name: "address", uses: &["gotext"], kind: Kind::Pure },
    // A hash function.
    Layer { name: "sha256", uses: &[], kind: Kind::Pure },
    // Accesses files, but uses no network and no async runtime.
    Layer { name: "vfs", uses: &[], kind: Kind::Pure },
    // Separate from `proto`, since feature unification would otherwise make every user of the messages depend on tonic.
    Layer { name: "rpc", uses: &["proto"], kind: Kind::Shell },
    // Name lookups and outgoing TCP connections, for all programs.
    Layer { name: "dial", uses: &["address", "gotext"], kind: Kind::Shell },
    // Sends spans to a collector, and knows nothing about their content.
    Layer { name: "otlp", uses: &["address", "dial", "tls"], kind: Kind::Shell },
    Layer { name: "bolt", uses: &["vfs"], kind: Kind::Pure },
    Layer { name: "wal", uses: &["vfs", "proto"], kind: Kind::Pure },
    Layer { name: "backend", uses: &["bolt", "vfs", "proto", "gotext"], kind: Kind::Pure },
    // Only `raft::codec` uses proto.
    Layer { name: "raft", uses: &["proto"], kind: Kind::Pure },
    Layer { name: "mvcc", uses: &["backend", "proto"], kind: Kind::Pure },
    Layer { name: "lease", uses: &["backend", "proto"], kind: Kind::Pure },
    Layer { name: "auth", uses: &["backend", "proto"], kind: Kind::Pure },
    // The tree of the v2 API. It is in the raft snapshot, not in the backend.
    Layer { name: "v2store", uses: &["gotext"], kind: Kind::Pure },
    // Membership and alarms are rows of the backend.
    Layer {
        name: "machine",
        uses: &["mvcc", "lease", "auth", "v2store", "backend", "proto"],
        kind: Kind::Pure,
    },
    Layer { name: "replica", uses: &["raft", "proto"], kind: Kind::Pure },
    // What the threads of a member do, without the threads.
    Layer {
        name: "stages",
        uses: &[
            "sha256", "replica", "machine", "mvcc", "lease", "auth", "raft", "wal", "backend",
            "vfs", "proto",
        ],
        kind: Kind::Pure,
    },
    Layer {
        name: "backup",
        uses: &[
            "sha256", "archive", "replica", "machine", "mvcc", "raft", "wal", "backend", "vfs",
            "proto",
        ],
        kind: Kind::Pure,
    },
    // Opens a member's parts from its directories, for both server and sim.
    Layer {
        name: "bootstrap",
        uses: &[
            "sha256", "archive", "replica", "machine", "mvcc", "raft", "wal", "backend", "v2store",
            "vfs", "proto",
        ],
        kind: Kind::Pure,
    },
    // The memory limit and its pools. Pure crates get their caps as plain numbers.
    Layer { name: "memory", uses: &[], kind: Kind::Shell },
    // TLS connections for servers and clients.
    Layer { name: "tls", uses: &["sha256", "textfile", "dial", "gotext"], kind: Kind::Shell },
    // Reads the files that people provide.
    Layer { name: "textfile", uses: &[], kind: Kind::Shell },
    // Declares the settings of a member. The library uses it without `flags`.
    Layer {
        name: "config",
        uses: &[
            "address",
            "archive-store",
            "diagnosis",
            "dial",
            "gotext",
            "machine",
            "memory",
            "tls",
        ],
        kind: Kind::Shell,
    },
    // The log of the `etcd` binary, and the outputs of the audit log.
    Layer { name: "logging", uses: &["config", "gotext"], kind: Kind::Shell },
    // Reads and validates the settings, for `etcd` and for `etcdutl pki check`.
    Layer {
        name: "flags",
        uses: &["config", "diagnosis", "gotext", "logging", "memory", "pflag", "textfile", "tls"],
        kind: Kind::Shell,
    },
    // Issues, renews and checks the certificates of a cluster.
    Layer {
        name: "pki",
        uses: &["config", "flags", "textfile", "address", "tls", "gotext", "pflag", "vfs"],
        kind: Kind::Shell,
    },
    // The HTTP/1.1 client. It does not know gRPC or the server, so that every binary can use it.
    Layer { name: "httpclient", uses: &["dial", "tls", "gotext"], kind: Kind::Shell },
    // The format of the backup archive, and the decisions about its content.
    Layer { name: "archive", uses: &["sha256", "raft", "gotext"], kind: Kind::Pure },
    // Keeps an archive in a folder or in S3.
    Layer {
        name: "archive-store",
        uses: &["textfile", "sha256", "archive", "httpclient", "dial", "tls", "vfs", "gotext"],
        kind: Kind::Shell,
    },
    // The documents and checks for operators, which the server and etcdctl share. It uses `machine` for the table of versions.
    Layer { name: "diagnosis", uses: &["machine", "gotext"], kind: Kind::Pure },
    // The decisions of the automatic features, for the server, etcdctl and the simulator.
    Layer {
        name: "automation",
        uses: &["address", "archive", "backend", "machine", "proto"],
        kind: Kind::Pure,
    },
    // Counters, gauges and histograms, without names or an output format.
    Layer { name: "metrics", uses: &[], kind: Kind::Pure },
    // The common part of the server and the proxy: accepting connections.
    Layer { name: "serving", uses: &["dial", "http2", "memory", "tls"], kind: Kind::Shell },
    Layer { name: "http2", uses: &[], kind: Kind::Pure },
    // Separate from `server`, so that the code that reads what other members send cannot use the rest of the server.
    Layer {
        name: "peer",
        uses: &[
            "httpclient",
            "metrics",
            "address",
            "dial",
            "memory",
            "serving",
            "tls",
            "machine",
            "backend",
            "raft",
            "vfs",
            "gotext",
            "proto",
        ],
        kind: Kind::Shell,
    },
    // Combines the parts, so it uses all of them.
    Layer {
        name: "server",
        uses: &[
            "config",
            "textfile",
            "sha256",
            "automation",
            "diagnosis",
            "archive",
            "archive-store",
            "metrics",
            "bootstrap",
            "stages",
            "backup",
            "replica",
            "machine",
            "mvcc",
            "lease",
            "auth",
            "v2store",
            "raft",
            "wal",
            "backend",
            "bolt",
            "vfs",
            "rpc",
            "peer",
            "retcd-client",
            "address",
            "dial",
            "memory",
            "serving",
            "tls",
            "otlp",
            "gotext",
            "proto",
        ],
        kind: Kind::Shell,
    },
    Layer {
        name: "retcd-client",
        uses: &["address", "httpclient", "dial", "rpc", "tls", "gotext", "proto"],
        kind: Kind::Shell,
    },
    // A macro that gives the binaries their commit. No library may call it, or each commit would rebuild that library.
    Layer { name: "buildinfo", uses: &[], kind: Kind::Shell },
    // Only turns arguments into values and error texts.
    Layer { name: "pflag", uses: &["gotext"], kind: Kind::Pure },
    // Runs in front of a cluster and uses it like any other client, so it does not use the server.
    Layer {
        name: "proxy",
        uses: &[
            "httpclient",
            "metrics",
            "retcd-client",
            "dial",
            "memory",
            "rpc",
            "serving",
            "tls",
            "proto",
        ],
        kind: Kind::Shell,
    },
    // The library for embedding: a small, stable API over `server` and `client`.
    Layer { name: "retcd", uses: &["server", "retcd-client", "proto"], kind: Kind::Shell },
    // Uses `client` for v3 discovery, whose registry is another etcd cluster.
    Layer {
        name: "etcd",
        uses: &[
            "config",
            "flags",
            "logging",
            "buildinfo",
            "diagnosis",
            "archive",
            "archive-store",
            "address",
            "httpclient",
            "server",
            "proxy",
            "retcd-client",
            "dial",
            "memory",
            "tls",
            "gotext",
            "pflag",
            "proto",
        ],
        kind: Kind::Shell,
    },
    // Uses `rpc` for the catalogue of errors, whose texts it prints, and `etcdutl` for the commands that both tools have.
    Layer {
        name: "etcdctl",
        uses: &[
            "buildinfo",
            "dial",
            "automation",
            "diagnosis",
            "archive",
            "archive-store",
            "address",
            "retcd-client",
            "etcdutl",
            "vfs",
            "rpc",
            "tls",
            "gotext",
            "pflag",
            "proto",
        ],
        kind: Kind::Shell,
    },
    // Works on the files of members that do not run.
    Layer {
        name: "etcdutl",
        uses: &[
            "sha256",
            "buildinfo",
            "pki",
            "archive",
            "archive-store",
            "bootstrap",
            "dial",
            "machine",
            "mvcc",
            "backend",
            "wal",
            "vfs",
            "proto",
            "bolt",
            "address",
            "gotext",
            "pflag",
        ],
        kind: Kind::Shell,
    },
    // Starts the other programs in a container, and knows only their command lines.
    Layer { name: "entrypoint", uses: &[], kind: Kind::Shell },
    // Uses the same parts as the server, but not the server itself.
    Layer {
        name: "sim",
        uses: &[
            "address",
            "diagnosis",
            "automation",
            "archive",
            "bootstrap",
            "stages",
            "backup",
            "http2",
            "replica",
            "machine",
            "mvcc",
            "lease",
            "raft",
            "wal",
            "backend",
            "vfs",
            "proto",
        ],
        kind: Kind::Pure,
    },
    // Uses `testkit` to start the programs that it compares.
    Layer { name: "bench", uses: &["proto", "testkit", "tls"], kind: Kind::Shell },
    // Runs programs and uses them from outside, so it depends on no part of the server. It uses `otlp` for the
    // messages of a collector.
    Layer { name: "testenv", uses: &[], kind: Kind::Shell },
    Layer { name: "testkit", uses: &["rpc", "proto", "otlp", "testenv", "tls"], kind: Kind::Shell },
    Layer { name: "xtask", uses: &[], kind: Kind::Shell },
];

/// Packages that a pure crate must not depend on, even indirectly, with the reason.
const IMPURE: &[(&str, &str)] = &[
    ("tokio", "a runtime: nothing below the shell waits"),
    ("async-std", "a runtime"),
    ("tonic", "gRPC belongs to rpc and the shell"),
    ("hyper", "HTTP belongs to the shell"),
    ("rustls", "TLS belongs to the shell"),
    ("rand", "randomness is a parameter"),
    ("getrandom", "randomness is a parameter"),
    ("chrono", "time is a parameter"),
    ("time", "time is a parameter"),
    ("rayon", "threads belong to the shell"),
    ("crossbeam-channel", "threads belong to the shell"),
];

/// Returns the crates that only decide.
pub(crate) fn pure_crates() -> impl Iterator<Item = &'static str> {
    LAYERS.iter().filter(|layer| layer.kind == Kind::Pure).map(|layer| layer.name)
}

/// Fails with a list of all differences from the table.
pub(crate) fn run(root: &Path) -> Result<()> {
    let metadata = Metadata::read(root)?;
    let workspace = metadata.workspace();
    let layers: BTreeMap<&str, &Layer> = LAYERS.iter().map(|layer| (layer.name, layer)).collect();
    let mut complaints = crate::server_layers::check(&root.join("crates/server/src"))?;
    let mut graph: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();

    for (&name, package) in &workspace {
        let Some(layer) = layers.get(name) else {
            complaints.push(format!("{name} is not in the table of layers (xtask/src/layers.rs)"));
            continue;
        };
        for dependency in metadata.dependencies(package, Edges::Normal) {
            let other = dependency.name.as_str();
            if workspace.contains_key(other) && !layer.uses.contains(&other) {
                complaints.push(format!("{name} uses {other}, which LAYERS does not allow"));
            }
        }
        for dependency in metadata.dependencies(package, Edges::All) {
            if workspace.contains_key(dependency.name.as_str()) {
                graph.entry(name).or_default().insert(&dependency.name);
            }
        }
        if layer.kind == Kind::Pure {
            let below = metadata.closure(package);
            for (banned, reason) in IMPURE {
                if below.contains(banned) {
                    complaints.push(format!("{name} has {banned} under it: {reason}"));
                }
            }
        }
    }
    // Tests enable a feature of their own crate with a dev-dependency on it.
    for (name, used) in &mut graph {
        used.remove(name);
    }
    for &name in graph.keys() {
        if has_path(&graph, name, name) {
            complaints.push(format!("{name} depends on itself through somebody's tests"));
        }
    }
    if !complaints.is_empty() {
        bail!("layers:\n  {}", complaints.join("\n  "));
    }
    Ok(())
}

/// Returns whether a path of at least one edge leads from `from` to `to`.
fn has_path(graph: &BTreeMap<&str, BTreeSet<&str>>, from: &str, to: &str) -> bool {
    let mut open: Vec<&str> = vec![from];
    let mut seen = BTreeSet::new();
    while let Some(name) = open.pop() {
        for &next in graph.get(name).into_iter().flatten() {
            if next == to {
                return true;
            }
            if seen.insert(next) {
                open.push(next);
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The table itself must not contain a cycle.
    #[test]
    fn layers_have_no_cycle() {
        let graph: BTreeMap<&str, BTreeSet<&str>> =
            LAYERS.iter().map(|layer| (layer.name, layer.uses.iter().copied().collect())).collect();
        for layer in LAYERS {
            assert!(!has_path(&graph, layer.name, layer.name), "{}", layer.name);
            assert!(layer.uses.iter().all(|used| graph.contains_key(used)), "{}", layer.name);
        }
    }
}
