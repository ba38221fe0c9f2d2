//! The project's maintenance tasks as `cargo xtask <task>`, without any tools to install.
//!
//! Only `codegen` writes to the source tree, and only without `--check`. `dist` and `pgo` build binaries. The other tasks fail if they
//! find a problem. This is how CI runs them.

mod check;
mod codegen;
mod dist;
mod layers;
mod metadata;
mod server_layers;
mod tidy;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result, bail};

const USAGE: &str = "\
usage: cargo xtask <task>

  check               run rustfmt, clippy and the tests; does not need root
  codegen [--check]   generate the code in src/gen of crates/base/proto, rpc and otlp from the .proto files;
                      with --check: fail when what is checked in differs
  dist [--target TRIPLE] [--programs FOLDER | --pgo FILE]
                      build the packages that users install, in target/packages; with --programs: from existing binaries
                      instead of an optimised build, and compressed less; with --pgo: with profile-guided optimisation
  image-index         join the images that dist has built for amd64 and arm64
  layers              check the dependencies between crates, and between the modules of the server
  pgo                 record a PGO profile of etcd under load, in target/etcd.profdata
  tidy                check duplicate versions of dependencies, and our manifests, doc comments, links and release names
";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match run(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &[&str]) -> Result<()> {
    let root = workspace_root()?;
    match arguments {
        ["check"] => check::run(&root),
        ["codegen"] => codegen::run(&root, codegen::Mode::Write),
        ["codegen", "--check"] => codegen::run(&root, codegen::Mode::Check),
        ["dist", flags @ ..] => dist::run(&root, flags).map(|folder| print_path(&folder)),
        ["image-index"] => dist::index(&root).map(|file| print_path(&file)),
        ["layers"] => layers::run(&root),
        ["pgo"] => dist::pgo(&root).map(|file| print_path(&file)),
        ["tidy"] => tidy::run(&root),
        _ => bail!("unknown task {:?}\n\n{USAGE}", arguments.join(" ")),
    }
}

#[allow(clippy::print_stdout, reason = "the result of a task, for scripts")]
fn print_path(path: &Path) {
    println!("{}", path.display());
}

/// Returns the directory with the workspace's `Cargo.toml`, which is the parent of this package.
fn workspace_root() -> Result<PathBuf> {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    Ok(package.parent().context("find the workspace above xtask")?.to_owned())
}
