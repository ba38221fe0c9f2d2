//! Finds the programs under test: ours, and the real etcd to compare with.
//!
//! Ours are in the folder `RETCD_BIN_DIR`, or else beside the running test. In the latter case `cargo build` is called
//! first, so that `cargo test -p testkit` never uses an outdated server.
//!
//! Real etcd is in the folder `RETCD_REAL_ETCD`, or else in the folder of the newest version below `target/real-etcd/`,
//! where [`fetch`] puts it. If it is missing, tests that need it call [`testenv::skip`].

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, anyhow, bail, ensure};
use testenv::CommandExt as _;

/// Debian suites to try, in this order. Newest first: sid follows the 3.5 patch releases.
const SUITES: &[&str] = &["sid", "trixie"];

/// The default mirror; `RETCD_DEBIAN_MIRROR` sets another one.
const MIRROR: &str = "http://deb.debian.org/debian";

/// The packages with `etcd` and `etcdutl`, and with `etcdctl`.
const PACKAGES: &[&str] = &["etcd-server", "etcd-client"];

/// The programs of an etcd installation.
#[derive(Clone, Debug)]
pub struct Programs {
    /// Name in reports: `real 3.5.16`, `retcd`.
    pub label: String,
    /// The server.
    pub etcd: PathBuf,
    /// The command line client.
    pub etcdctl: PathBuf,
    /// The offline tool, if there is one.
    pub etcdutl: Option<PathBuf>,
}

impl Programs {
    /// Finds the programs in a folder, directly or below `usr/bin`.
    pub fn in_folder(label: &str, folder: &Path) -> Result<Self> {
        let bin = if folder.join("usr/bin/etcd").is_file() {
            folder.join("usr/bin")
        } else {
            folder.to_owned()
        };
        let etcd = bin.join("etcd");
        ensure!(etcd.is_file(), "no program `etcd` in {}", bin.display());
        let etcdutl = Some(bin.join("etcdutl")).filter(|path| path.is_file());
        Ok(Self { label: label.to_owned(), etcd, etcdctl: bin.join("etcdctl"), etcdutl })
    }
}

/// Returns our programs, building them first unless `RETCD_BIN_DIR` names a folder.
///
/// They are built once in a process, for all tests of the binary.
pub fn ours() -> Result<Programs> {
    static OURS: OnceLock<Result<Programs, String>> = OnceLock::new();
    OURS.get_or_init(|| find_ours().map_err(|error| format!("{error:#}")))
        .clone()
        .map_err(|text| anyhow!(text))
}

/// Returns the folder into which cargo writes the binaries of this program's profile. A test binary is several levels below it. For a
/// program that was copied elsewhere, returns its own folder.
fn output_folder(exe: &Path) -> Option<&Path> {
    // cargo locks that folder with this file.
    exe.ancestors().find(|folder| folder.join(".cargo-lock").is_file()).or(exe.parent())
}

fn find_ours() -> Result<Programs> {
    if let Some(folder) = std::env::var_os("RETCD_BIN_DIR") {
        return Programs::in_folder("retcd", Path::new(&folder));
    }
    let exe = std::env::current_exe().context("find the running program")?;
    let folder = output_folder(&exe).context("the program has no folder")?;
    // Without cargo (for a copied `testkit`), the programs beside this one are used as they are.
    if let Some(cargo) = std::env::var_os("CARGO") {
        // A profile has the name of its output folder, except for `debug`.
        let name = folder.file_name().and_then(|name| name.to_str()).unwrap_or("debug");
        let profile = if name == "debug" { "test" } else { name };
        // The examples turn on the features of dev-dependencies, as the tests do. Without them, cargo would compile the server and
        // most of its dependencies a second time.
        let status = Command::new(cargo)
            .args(["build", "--quiet", "--workspace", "--bins", "--examples", "--profile", profile])
            .arg("--manifest-path")
            .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../Cargo.toml"))
            .arg("--target-dir")
            .arg(folder.parent().context("no target folder")?)
            .status()
            .context("run cargo build")?;
        ensure!(status.success(), "building our programs failed");
    }
    Programs::in_folder("retcd", folder)
}

/// Returns real etcd, or `None` if it is missing.
pub fn real() -> Option<Programs> {
    if let Some(folder) = std::env::var_os("RETCD_REAL_ETCD") {
        return labelled(Path::new(&folder));
    }
    let mut versions: Vec<(Vec<u64>, PathBuf)> = std::fs::read_dir(real_folder().ok()?)
        .ok()?
        .filter_map(|entry| {
            let entry = entry.ok()?;
            let name = entry.file_name();
            let numbers = name
                .to_str()?
                .split('.')
                .map(|part| part.parse().ok())
                .collect::<Option<Vec<u64>>>()?;
            Some((numbers, entry.path()))
        })
        .collect();
    versions.sort();
    versions.iter().rev().find_map(|(_, path)| labelled(path))
}

/// Returns real etcd, and calls [`testenv::skip`] if it is missing.
pub fn real_or_skip() -> Option<Programs> {
    let found = real();
    if found.is_none() {
        let how = "run `cargo run -p testkit -- fetch-etcd`, or set RETCD_REAL_ETCD";
        testenv::skip("etcd", &format!("real etcd is missing: {how}"));
    }
    found
}

fn labelled(folder: &Path) -> Option<Programs> {
    let mut programs = Programs::in_folder("real", folder).ok()?;
    let version = version_of(&programs.etcd).ok()?;
    programs.label = format!("real {version}");
    Some(programs)
}

/// Asks a server program for its version: the first line is `etcd Version: 3.5.16`.
fn version_of(etcd: &Path) -> Result<String> {
    let output = Command::new(etcd)
        .arg("--version")
        .timed_output()
        .with_context(|| format!("run {}", etcd.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let line = text.lines().next().unwrap_or_default();
    let version = line
        .strip_prefix("etcd Version: ")
        .with_context(|| format!("unexpected version line {line:?}"))?;
    Ok(version.trim().to_owned())
}

/// The folder that [`fetch`] fills: `real-etcd` in cargo's target folder.
pub fn real_folder() -> Result<PathBuf> {
    if let Some(target) = std::env::var_os("CARGO_TARGET_DIR") {
        return Ok(Path::new(&target).join("real-etcd"));
    }
    let exe = std::env::current_exe().context("find the running program")?;
    // cargo marks its target folder with this file.
    let target = exe.ancestors().find(|folder| folder.join("CACHEDIR.TAG").is_file());
    Ok(target
        .context("the program is not in a cargo target folder; set CARGO_TARGET_DIR")?
        .join("real-etcd"))
}

/// Fetches Debian's etcd packages into [`real_folder`] and returns its programs.
///
/// apt runs with its own configuration, state and cache: nothing on the machine changes, and no package is installed.
/// Its signature and freshness checks stay on; a suite that fails them is skipped.
pub fn fetch() -> Result<Programs> {
    let folder = real_folder()?;
    std::fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
    let mut reasons = Vec::new();
    for suite in SUITES {
        match fetch_suite(&folder, suite) {
            Ok(programs) => return Ok(programs),
            Err(error) => {
                eprintln!("{suite}: {error:#}");
                reasons.push(format!("{suite}: {error:#}"));
            }
        }
    }
    bail!("no suite had a usable etcd: {}", reasons.join("; "))
}

fn fetch_suite(folder: &Path, suite: &str) -> Result<Programs> {
    let mirror = std::env::var("RETCD_DEBIAN_MIRROR").unwrap_or_else(|_| MIRROR.to_owned());
    let work = tempfile::Builder::new()
        .prefix("apt-")
        .tempdir_in(folder)
        .context("create a folder for apt")?;
    let root = work.path();
    for sub in ["etc", "state/lists/partial", "cache/archives/partial", "packages"] {
        std::fs::create_dir_all(root.join(sub))?;
    }
    let keyring = "/usr/share/keyrings/debian-archive-keyring.gpg";
    std::fs::write(
        root.join("etc/sources.list"),
        format!("deb [signed-by={keyring}] {mirror} {suite} main\n"),
    )?;
    std::fs::write(root.join("status"), "")?;
    let conf = root.join("apt.conf");
    let at = root.display();
    // The sandbox user is set to root because `_apt` may not write below a private folder.
    std::fs::write(
        &conf,
        format!(
            "Dir \"{at}\";\nDir::Etc \"{at}/etc\";\nDir::Etc::sourcelist \"{at}/etc/sources.list\";\n\
             Dir::Etc::sourceparts \"-\";\nDir::Etc::parts \"-\";\nDir::State \"{at}/state\";\n\
             Dir::State::status \"{at}/status\";\nDir::Cache \"{at}/cache\";\nAPT::Sandbox::User \"root\";\n\
             Acquire::Languages \"none\";\nAcquire::Retries \"3\";\n"
        ),
    )?;
    let apt = || {
        let mut command = Command::new("apt-get");
        command.env("APT_CONFIG", &conf).env("LC_ALL", "C").current_dir(root.join("packages"));
        command
    };
    // Without the option apt-get only warns about a suite that failed its checks, and exits with 0.
    run(apt().args(["-q", "-o", "APT::Update::Error-Mode=any", "update"]))?;
    run(apt().args(["-q", "download"]).args(PACKAGES))?;
    let unpacked = root.join("unpacked");
    for entry in std::fs::read_dir(root.join("packages"))? {
        run(Command::new("dpkg-deb").arg("-x").arg(entry?.path()).arg(&unpacked))?;
    }
    let version =
        version_of(&unpacked.join("usr/bin/etcd")).context("the fetched etcd does not run here")?;
    let place = folder.join(&version);
    if !place.exists() {
        std::fs::rename(&unpacked, &place)
            .with_context(|| format!("put etcd into {}", place.display()))?;
    }
    labelled(&place).with_context(|| format!("{} holds no etcd", place.display()))
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr);
        bail!("{:?} failed: {}", command.get_program(), text.trim());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// CI sets `RETCD_BIN_DIR`, so no other test there depends on cargo's layout.
    #[test]
    fn test_binary_finds_the_folder_of_its_profile() {
        let exe = std::env::current_exe().unwrap();
        let folder = output_folder(&exe).unwrap();
        assert_ne!(Some(folder), exe.parent());
        assert!(folder.join("build").is_dir(), "{}", folder.display());
    }
}
