//! The Helm chart, with this release as its default image.

use std::path::Path;

use anyhow::Result;

use super::tools::Owner;
use super::{Packages, tools};

/// Builds `retcd-NUMBER.tgz`, as `helm package` would. The chart has our own number: Helm takes one that goes on after a hyphen for a
/// pre-release.
pub(super) fn build(packages: &Packages<'_>, scratch: &Path) -> Result<()> {
    let number = env!("CARGO_PKG_VERSION");
    let folder = scratch.join("retcd");
    tools::copy_folder(&packages.root.join("packaging/chart"), &folder)?;
    let text = packages.template("chart/Chart.yaml")?.replace("@CHART_VERSION@", number);
    tools::put(&folder.join("Chart.yaml"), text)?;
    let file = packages.output.join(format!("retcd-{number}.tgz"));
    tools::tar(scratch, "retcd", &Owner::ROOT, packages.release, &file)
}
