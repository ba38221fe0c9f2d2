//! The package for Fedora, Red Hat Enterprise Linux, SUSE and their descendants, built by `rpmbuild`.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::{Packages, tools};

/// Builds `retcd-3.5.36-retcd0.1.x86_64.rpm`.
pub(super) fn build(packages: &Packages<'_>, system: &Path, scratch: &Path) -> Result<()> {
    let Packages { root, release, output, .. } = packages;
    let files = scratch.join("files");
    tools::copy_folder(system, &files)?;
    tools::copy(&root.join("packaging/etcd.env"), &files.join("etc/etcd/etcd.conf"))?;
    tools::normalise(&files)?;

    let spec = scratch.join("retcd.spec");
    let text = packages.template("rpm/retcd.spec")?;
    let text = text.replace("@ETCD@", &release.etcd).replace("@OWN@", &release.own);
    tools::put(&spec, text.replace("@GZIP_LEVEL@", &release.gzip_level.to_string()))?;
    let mut command = Command::new("rpmbuild");
    command.env("SOURCE_DATE_EPOCH", &release.time);
    command.args(["-bb", "--target", &format!("{}-linux", release.architecture.rust)]);
    for (name, path) in
        [("_topdir", scratch), ("_rpmdir", output), ("prepared_files", files.as_path())]
    {
        command.arg("--define").arg(format!("{name} {}", path.display()));
    }
    tools::run(command.arg(&spec)).map(drop)
}
