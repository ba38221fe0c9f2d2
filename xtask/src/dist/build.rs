//! Builds programs with the profile `dist`, linked statically.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

use super::content::{ENTRYPOINT, PROGRAMS};
use super::tools;

/// Otherwise the programs would need this machine's version of glibc, or a later one. Parts of glibc look for shared libraries even
/// so: name lookups, users and groups. The programs use `dial` for names, and need no others. The entrypoint's one lookup uses
/// glibc, which has DNS built in since 2.34.
const STATIC: &str = "-Ctarget-feature=+crt-static";
/// The crate `getrandom` otherwise looks for glibc's function with `dlsym`, which finds nothing in a static binary. It then needs
/// `/dev/urandom`, and a member would abort in a root without that file.
const GETRANDOM: &str = r#"--cfg=getrandom_backend="linux_getrandom""#;
/// rustc links no static PIE for arm64, and position-independent code can need more GOT entries than the static glibc can address.
const NO_PIC: &str = "-Crelocation-model=static";

/// A run of `cargo build`.
pub(super) struct Build<'a> {
    /// Another architecture needs its standard library (`rustup target add`), its C compiler, and its linker in cargo's configuration.
    pub(super) target: &'a str,
    /// Builds only this binary, instead of all that the packages have.
    pub(super) only: Option<&'a str>,
    /// More flags for rustc.
    pub(super) flags: Vec<String>,
    /// The folder for all output.
    pub(super) output: PathBuf,
}

impl Build<'_> {
    /// Returns the folder with the programs.
    pub(super) fn run(&self, root: &Path) -> Result<PathBuf> {
        let target = self.target;
        let mut command = tools::cargo();
        command.current_dir(root);
        command.args(["build", "--locked", "--profile", "dist", "--target", target]);
        command.arg("--target-dir").arg(&self.output);
        let mut flags = vec![STATIC, GETRANDOM];
        flags.extend(target.starts_with("aarch64").then_some(NO_PIC));
        flags.extend(self.flags.iter().map(String::as_str));
        // Lists of strings are written in TOML as in JSON.
        let flags = serde_json::to_string(&flags)?;
        command.args(["--config", &format!("target.{target}.rustflags={flags}")]);
        // Always all packages. Cargo unifies their features, and features are hashed into the symbol names by which the compiler finds a
        // function in a PGO profile.
        for package in PROGRAMS.iter().chain([&ENTRYPOINT]) {
            command.args(["--package", package]);
        }
        command.args(self.only.iter().flat_map(|binary| ["--bin", binary]));
        tools::build(&mut command).with_context(|| {
            format!("build for {target}, which `rustup target add {target}` installs")
        })?;
        Ok(self.output.join(target).join("dist"))
    }
}
