//! `cargo xtask image-index`: joins the images that `dist` has built for each architecture, so that each tag names all of them.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use super::image::{Layout, index};
use super::release::{ARCHITECTURES, Release};
use super::{DEFAULT_TARGET, tools};

/// Builds `etcd-v…-linux.all-images.tar`, and returns its path.
pub(crate) fn run(root: &Path) -> Result<PathBuf> {
    let scratch = tempfile::tempdir().context("create a temporary folder")?;
    let layout = Layout { folder: scratch.path().join("layout") };
    let (packages, index_file) = (root.join("target/packages"), layout.folder.join("index.json"));
    fs::create_dir(&layout.folder).context("create a temporary folder")?;
    // The manifests of each tag, by the annotations that name it.
    let mut tags = BTreeMap::<String, Vec<Value>>::new();
    for architecture in ARCHITECTURES {
        let release = Release::read(root, architecture.rust)?;
        let file =
            packages.join(release.platform()).join(format!("{}.all-images.tar", release.name()));
        // Docker's older format has one architecture.
        tools::run(
            Command::new("tar")
                .args(["--exclude=manifest.json", "-xf"])
                .arg(file)
                .current_dir(&layout.folder),
        )
        .with_context(|| {
            format!(
                "unpack the result of `cargo xtask dist --target {}-unknown-linux-gnu`",
                architecture.rust
            )
        })?;
        let mut own: Value = serde_json::from_slice(&fs::read(&index_file)?)?;
        for manifest in own["manifests"].as_array_mut().context("an index has no manifests")? {
            let names = manifest.as_object_mut().and_then(|fields| fields.remove("annotations"));
            tags.entry(names.context("an image has no tag")?.to_string())
                .or_default()
                .push(manifest.take());
        }
    }
    let mut indexes = Vec::new();
    for (names, manifests) in tags {
        let mut descriptor = layout.add_json("index", &index(&manifests))?;
        descriptor["annotations"] = serde_json::from_str(&names)?;
        indexes.push(descriptor);
    }
    tools::put(&index_file, index(&indexes).to_string())?;
    let release = Release::read(root, DEFAULT_TARGET)?;
    let file = packages.join(format!("etcd-v{}-linux.all-images.tar", release.version()));
    tools::tar(&layout.folder, ".", &tools::Owner::ROOT, &release, &file)?;
    Ok(file)
}
