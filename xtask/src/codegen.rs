//! Generates Rust code from `.proto` files, without protoc: protox compiles them, prost and tonic generate the code.
//!
//! Messages go to `crates/base/proto/src/gen` (without tonic). Services go to `crates/network/rpc/src/gen`, whose stubs refer to
//! the messages of `proto` through `extern_path`. Messages and stubs for a trace collector go to
//! `crates/network/otlp/src/gen`. The output is checked in, so that a build does not need these tools.
//!
//! For the JSON gateway this also writes descriptors to `crates/network/rpc/src/gen/api.binpb`. Their fields have etcd's
//! own names (`ID`, `peerURLs`), which the generated code cannot use because of the conventions of Rust and prost.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use protox::file::{File, FileResolver, IncludeFileResolver};
use protox::prost_reflect::prost_types::{DescriptorProto, FileDescriptorSet};

/// Files of `crates/base/proto/proto`.
const PROTO_FILES: &[&str] = &[
    "authpb/auth.proto",
    "etcdserverpb/raft_internal.proto",
    "etcdserverpb/rpc.proto",
    "etcdserverpb/server.proto",
    "leasepb/lease.proto",
    "membershippb/membership.proto",
    "mvccpb/kv.proto",
    "raftpb/raft.proto",
    "snappb/snap.proto",
    "v3electionpb/v3election.proto",
    "v3lockpb/v3lock.proto",
    "walpb/record.proto",
];

/// Packages whose messages are generated in `proto`; the stubs in `rpc` refer to them.
const PROTO_PACKAGES: &[&str] = &["authpb", "etcdserverpb", "mvccpb", "v3electionpb", "v3lockpb"];

/// Files with the services of the client port. Their imports are included automatically.
const API_FILES: &[&str] =
    &["etcdserverpb/rpc.proto", "v3electionpb/v3election.proto", "v3lockpb/v3lock.proto"];

/// Generated files by name.
type Generated = BTreeMap<String, Vec<u8>>;

/// Whether to write or compare the generated files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Replaces the files that are checked in.
    Write,
    /// Fails if the files that are checked in differ.
    Check,
}

/// Generates all code, and writes or compares it.
pub(crate) fn run(root: &Path, mode: Mode) -> Result<()> {
    let proto_include = root.join("crates/base/proto/proto");
    let rpc_include = root.join("crates/network/rpc/proto");

    let api = protox::compile(PROTO_FILES, [&proto_include])
        .context("compile crates/base/proto/proto")?;
    let others = protox::compile(["health/health.proto", "retcd/operations.proto"], [&rpc_include])
        .context("compile crates/network/rpc/proto")?;
    let traces = protox::compile(["trace.proto"], [root.join("crates/network/otlp/proto")])
        .context("compile crates/network/otlp/proto")?;

    let messages =
        generate(|out| prost_config(out).compile_fds(api.clone()).context("generate messages"))?;
    let mut stubs = generate(|out| generate_services(out, api.clone()))?;
    stubs.extend(generate(|out| generate_services(out, others.clone()))?);
    // prost writes a file for every package, even if all its messages are in `proto`.
    stubs.retain(|_, text| text.windows(7).any(|window| window == b"pub mod"));
    for text in stubs.values_mut() {
        *text = without_unused_servers(std::str::from_utf8(text)?).into_bytes();
    }
    let kv = stubs.get_mut("etcdserverpb.rs").context("no services of etcd were generated")?;
    *kv = with_nested_codec(std::str::from_utf8(kv)?)?.into_bytes();
    stubs.insert("api.binpb".to_owned(), api_descriptors(&proto_include)?);
    // The messages and the stub are in one file, because only `otlp` uses them.
    let traces = generate(|out| generate_services(out, traces))?;

    let mut differences = Vec::new();
    differences.extend(write_or_compare(&root.join("crates/base/proto/src/gen"), &messages, mode)?);
    differences.extend(write_or_compare(&root.join("crates/network/rpc/src/gen"), &stubs, mode)?);
    differences.extend(write_or_compare(&root.join("crates/network/otlp/src/gen"), &traces, mode)?);
    if mode == Mode::Check && !differences.is_empty() {
        let names: Vec<String> =
            differences.iter().map(|path| path.display().to_string()).collect();
        bail!(
            "generated code is not up to date, run `cargo xtask codegen`:\n  {}",
            names.join("\n  ")
        );
    }
    Ok(())
}

/// Messages that contain secrets, for which no `Debug` is generated.
const MESSAGES_WITH_SECRETS: [&str; 6] = [
    ".authpb.User",
    ".etcdserverpb.AuthUserAddRequest",
    ".etcdserverpb.AuthUserChangePasswordRequest",
    ".etcdserverpb.AuthenticateRequest",
    ".etcdserverpb.AuthenticateResponse",
    ".etcdserverpb.InternalAuthenticateRequest",
];

fn prost_config(out: &Path) -> prost_build::Config {
    let mut config = prost_build::Config::new();
    config
        .out_dir(out)
        // With `Bytes`, a key or value stays a slice of the buffer in which it arrived, up to the log and the watchers.
        .bytes(["."])
        // The old v2 request is large and rare. Boxing it keeps the other log entries small.
        .boxed(".etcdserverpb.InternalRaftRequest.request.v2")
        .boxed(".etcdserverpb.InternalRaftRequest.v2")
        // These have passwords, password hashes or tokens; `proto::secrets` prints their other fields.
        .skip_debug(MESSAGES_WITH_SECRETS);
    config
}

fn generate_services(out: &Path, set: FileDescriptorSet) -> Result<()> {
    // Without functions that connect: they need tonic's transport, which no program uses.
    let mut builder = tonic_prost_build::configure().out_dir(out).bytes(".").build_transport(false);
    for package in PROTO_PACKAGES {
        builder = builder.extern_path(format!(".{package}"), format!("::proto::{package}"));
    }
    builder.compile_fds(set).context("generate services")
}

/// Removes the server stubs that nothing implements: a member routes its calls itself, and the proxy forwards these undecoded.
fn without_unused_servers(text: &str) -> String {
    let unused = ["auth", "cluster", "health", "maintenance", "operations"]
        .map(|service| format!("\npub mod {service}_server {{"));
    let items = text.split_inclusive("\n}\n");
    items.filter(|item| !unused.iter().any(|module| item.contains(module))).collect()
}

/// Replaces the codec of KV.Txn in the generated client and server: tonic's generator uses the same codec for all methods.
fn with_nested_codec(text: &str) -> Result<String> {
    const COMMON: &str = "tonic_prost::ProstCodec::default()";
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let mut count = 0;
    for at in 0..lines.len() {
        let codec = match lines.get(at) {
            // The client creates its codec before the line with the path, the server after it.
            Some(line) if line.contains("from_static(\"/etcdserverpb.KV/Txn\")") => {
                lines[..at].iter_mut().rev().find(|line| line.contains(COMMON))
            }
            Some(line) if line.contains("\"/etcdserverpb.KV/Txn\" =>") => {
                lines[at..].iter_mut().find(|line| line.contains(COMMON))
            }
            Some(_) | None => continue,
        };
        let codec = codec.context("no codec in the generated code of KV.Txn")?;
        *codec = codec.replace(COMMON, "crate::nested::NestedCodec::default()");
        count += 1;
    }
    if count != 2 {
        bail!("KV.Txn is generated at {count} places instead of two");
    }
    lines.push(String::new());
    Ok(lines.join("\n"))
}

/// Returns the encoded descriptors of the client API, with etcd's field names.
fn api_descriptors(include: &Path) -> Result<Vec<u8>> {
    let resolver = EtcdNames(IncludeFileResolver::new(include.to_owned()));
    let mut compiler = protox::Compiler::with_file_resolver(resolver);
    compiler.include_imports(true);
    compiler.open_files(API_FILES).context("compile crates/base/proto/proto under etcd's names")?;
    Ok(compiler.encode_file_descriptor_set())
}

/// Opens `.proto` files and renames each field that has a `json_name` to that name, which is etcd's.
struct EtcdNames(IncludeFileResolver);

impl FileResolver for EtcdNames {
    fn resolve_path(&self, path: &Path) -> Option<String> {
        self.0.resolve_path(path)
    }

    fn open_file(&self, name: &str) -> Result<File, protox::Error> {
        let mut file = self.0.open_file(name)?.file_descriptor_proto().clone();
        // Source positions would take most of the space.
        file.source_code_info = None;
        file.message_type.iter_mut().for_each(rename_fields);
        Ok(File::from_file_descriptor_proto(file))
    }
}

fn rename_fields(message: &mut DescriptorProto) {
    for field in &mut message.field {
        // Without a `json_name`, the compiler derives the lowerCamelCase name, which protobuf's JSON format also accepts.
        if let Some(etcd_name) = field.json_name.take() {
            field.name = Some(etcd_name);
        }
    }
    message.nested_type.iter_mut().for_each(rename_fields);
}

/// Runs a generator in an empty directory and returns the files that it writes.
fn generate(make: impl FnOnce(&Path) -> Result<()>) -> Result<Generated> {
    let out = tempfile::tempdir().context("make a folder for generated code")?;
    make(out.path())?;
    let mut files = Generated::new();
    for entry in fs::read_dir(out.path())? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let text = fs::read(entry.path()).with_context(|| format!("read generated {name}"))?;
        files.insert(name, text);
    }
    Ok(files)
}

/// Compares `files` with the directory `target`, and in [`Mode::Write`] updates the directory. Returns the paths that differed.
fn write_or_compare(target: &Path, files: &Generated, mode: Mode) -> Result<Vec<PathBuf>> {
    let mut differences = Vec::new();
    fs::create_dir_all(target)?;
    for entry in fs::read_dir(target)? {
        let path = entry?.path();
        let known =
            path.file_name().is_some_and(|name| files.contains_key(&*name.to_string_lossy()));
        if !known {
            if mode == Mode::Write {
                fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
            }
            differences.push(path);
        }
    }
    for (name, text) in files {
        let path = target.join(name);
        if fs::read(&path).ok().as_ref() != Some(text) {
            if mode == Mode::Write {
                fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
            }
            differences.push(path);
        }
    }
    Ok(differences)
}
