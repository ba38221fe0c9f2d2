//! `cargo xtask pgo`: counts how often `etcd` executes each part of its code under load. With these counts, the compiler optimises the
//! busy parts for speed, and moves the others out of the way (profile-guided optimisation).
//!
//! ```text
//! etcd with counters ──► workloads of `bench compare` ──► llvm-profdata ──► target/etcd.profdata ──► cargo xtask dist --pgo
//! ```
//!
//! Two runs count differently, so packages can only be built again, byte for byte, with the same file.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::build::Build;
use super::content::{ENTRYPOINT, PROGRAMS};
use super::{DEFAULT_TARGET, tools};

/// The targets of calls through pointers are not recorded: `etcd` ends by a signal, and would not write them. Both builds need
/// this flag.
const COUNTERS_ONLY: &str = "-Cllvm-args=-disable-vp";
/// Keeps the counters in a mapped file, which is complete at any time. `%c` in the file's name turns that on.
const MAPPED: &str = "-Cllvm-args=-runtime-counter-relocation";
/// Name of the file that all processes of a program share.
const FILE_PATTERN: &str = "%c%m.profraw";
/// Flags for the second server: the features that add work to each request. The compiler would otherwise treat their code as cold.
const FEATURE_FLAGS: [&str; 3] = [
    "--enable-status-page",
    "--audit-log-outputs={folder}/audit.log",
    "--rate-limits=user:*=10000000,prefix:=10000000",
];

/// The rows at a fixed rate, which run a second time with [`LOW_RATE_WEIGHT`].
const LOW_RATE_ROWS: &str =
    "--rows=put-rate-1000,put-rate-500-2048B,watch-many-10000-rate-500,lease-keepalive-rate-300";
/// The model of a Kubernetes cluster, which is what most members serve. It runs longer, to weigh more than the other rows.
const KUBERNETES_RUN: [&str; 2] = ["--rows=kubernetes-100", "--seconds=30"];
/// Code layout matters most at a low rate, where each request finds cold caches. The other runs execute about 20 times as much
/// code, so this weight gives the low-rate run four fifths of the profile.
const LOW_RATE_WEIGHT: u32 = 90;
/// Flags that save cache misses and mispredicted branches in code that runs after a sleep. The instrumented build lacks them, so
/// they must not change the control flow that a profile refers to. `-Cjump-tables=no` would.
const LAYOUT: [&str; 4] = [
    // Direct calls between crates, instead of calls through the GOT. The linker flag restores full RELRO.
    "-Crelro-level=partial",
    "-Clink-arg=-Wl,-z,now",
    // Moves the cold blocks out of hot functions, and keeps the hot code together.
    "-Cllvm-args=-enable-split-machine-functions",
    "-Clink-arg=-Wl,-z,keep-text-section-prefix",
];

/// Returns the flags for rustc that use the counts in a file.
pub(super) fn flags(counts: &Path) -> Result<Vec<String>> {
    let counts = fs::canonicalize(counts).with_context(|| format!("find {}", counts.display()))?;
    let profile = format!("-Cprofile-use={}", counts.display());
    Ok([&profile, COUNTERS_ONLY].into_iter().chain(LAYOUT).map(str::to_owned).collect())
}

/// Writes the counts, and returns their file.
pub(crate) fn run(root: &Path) -> Result<PathBuf> {
    // Before the builds, which take long.
    let merge = llvm_profdata()?;
    let target = root.join("target");

    let mut bench = tools::cargo();
    bench.current_dir(root).args(["build", "--locked", "--release", "--bin=bench"]);
    // With the same packages as `.ci/long`, the dependencies have the same features, and cargo reuses its build.
    for package in PROGRAMS.iter().chain(&[ENTRYPOINT, "bench", "testkit"]) {
        bench.args(["--package", package]);
    }
    tools::build(bench.arg("--target-dir").arg(&target))?;
    let build = Build {
        target: DEFAULT_TARGET,
        only: Some("etcd"),
        flags: vec![
            // Without a folder, whose name would be new each time, and all would be built again.
            "-Cprofile-generate".to_owned(),
            COUNTERS_ONLY.to_owned(),
            MAPPED.to_owned(),
        ],
        output: target.join("pgo"),
    };
    let etcd = build.run(root)?.join("etcd");

    let scratch = tempfile::tempdir_in(&target).context("create a folder for the counts")?;
    let compare = |folder: &Path, members: &str| {
        // Both servers are the same program: their figures do not matter here.
        let mut bench = Command::new(target.join("release/bench"));
        bench.arg("compare").args([&etcd, &etcd]).args(["--members", members, "--rounds", "1"]);
        bench.arg("--folder").arg(scratch.path());
        bench.env("LLVM_PROFILE_FILE", folder.join(FILE_PATTERN));
        bench
    };
    let (all, low_rate) = (scratch.path().join("all"), scratch.path().join("low-rate"));
    for members in ["1", "3"] {
        let mut bench = compare(&all, members);
        bench.args(["--seconds", "1", "--load-keys", "100000", "--load-rounds", "1"]);
        bench.args(FEATURE_FLAGS.map(|flag| format!("--subject-flag={flag}")));
        tools::run(&mut bench)?;
    }
    tools::run(compare(&low_rate, "3").args(["--seconds", "3", LOW_RATE_ROWS]))?;
    tools::run(compare(&low_rate, "3").args(KUBERNETES_RUN))?;

    let counts = target.join("etcd.profdata");
    let mut command = Command::new(merge);
    command.args(["merge", "--sparse", "--output"]).arg(&counts);
    for (folder, weight) in [(all, 1), (low_rate, LOW_RATE_WEIGHT)] {
        for entry in fs::read_dir(folder).context("list the counts")? {
            let file = entry.context("list the counts")?.path();
            command.arg(format!("--weighted-input={weight},{}", file.display()));
        }
    }
    tools::run(&mut command)?;
    Ok(counts)
}

/// Finds the tool that belongs to the compiler: others may not know the format.
fn llvm_profdata() -> Result<PathBuf> {
    let libraries = tools::text_of(Command::new("rustc").args(["--print", "target-libdir"]))?;
    let tool = Path::new(&libraries).with_file_name("bin").join("llvm-profdata");
    if !tool.exists() {
        bail!("there is no {}: install it with `rustup component add llvm-tools`", tool.display());
    }
    Ok(tool)
}
