//! The package for Debian and its descendants, built by `dpkg-deb`.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use super::{Packages, tools};

/// Scripts that dpkg runs, in `packaging/deb`.
const SCRIPTS: &[&str] = &["preinst", "postinst", "prerm", "postrm"];

/// Builds `retcd_3.5.36-retcd0.1_amd64.deb`.
pub(super) fn build(packages: &Packages<'_>, system: &Path, folder: &Path) -> Result<()> {
    let Packages { root, release, output, .. } = packages;
    tools::copy_folder(system, folder)?;
    tools::copy(
        &root.join("packaging/etcd.service"),
        &folder.join("usr/share/retcd/etcd.service"),
    )?;
    tools::copy(&root.join("packaging/etcd.env"), &folder.join("etc/default/etcd"))?;
    let size =
        tools::text_of(Command::new("du").args(["--summarize", "--block-size=1K"]).arg(folder))?;
    let size = size.split_whitespace().next().unwrap_or_default();

    let control = folder.join("DEBIAN");
    let text = packages.template("deb/control")?.replace("@SIZE@", size);
    tools::put(&control.join("control"), text.replace("@ARCHITECTURE@", release.architecture.go))?;
    tools::copy(&root.join("packaging/deb/conffiles"), &control.join("conffiles"))?;
    for script in SCRIPTS {
        tools::copy(&root.join("packaging/deb").join(script), &control.join(script))?;
    }
    tools::normalise(folder)?;
    // gzip: older versions of dpkg read it too.
    let mut command = Command::new("dpkg-deb");
    command.arg(format!("-z{}", release.gzip_level));
    command.args(["--root-owner-group", "-Zgzip", "--build"]).arg(folder).arg(output);
    tools::run(command.env("SOURCE_DATE_EPOCH", &release.time)).map(drop)
}
