//! The archive, with the names and the layout of etcd's releases.

use std::path::Path;

use anyhow::Result;

use super::content::PROGRAMS;
use super::tools::Owner;
use super::{Packages, manual, tools};

/// Builds `etcd-v…-linux-amd64.tar.gz`, which contains one folder of that name.
pub(super) fn build(packages: &Packages<'_>, scratch: &Path) -> Result<()> {
    let Packages { root, release, content, output } = packages;
    let name = release.name();
    let folder = scratch.join(&name);
    for program in PROGRAMS {
        tools::copy(&content.program(program), &folder.join(program))?;
        if *program != "etcd" {
            let text = format!("# {program}\n\n```text\n{}```\n", content.help(program)?);
            tools::put(&folder.join(format!("README-{program}.md")), text)?;
        }
    }
    tools::copy(&root.join("packaging/archive.md"), &folder.join("README.md"))?;
    tools::copy(&root.join("packaging/chart/alerts.yaml"), &folder.join("alerts.yaml"))?;
    tools::copy(&root.join("LICENSE"), &folder.join("LICENSE"))?;
    tools::put(&folder.join("LICENSES-third-party.txt"), &content.licences)?;
    manual::install(root, &folder, "Documentation")?;
    tools::tar(scratch, &name, &Owner::ROOT, release, &output.join(format!("{name}.tar.gz")))
}
