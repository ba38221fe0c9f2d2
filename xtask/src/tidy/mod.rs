//! Checks that the compiler does not make: duplicate versions of dependencies, and rules for our own files.
//!
//! Needs no other program. cargo-deny checks licences, sources and bans, by `deny.toml`.

mod advisories;
mod comments;
mod dependencies;
mod files;
mod links;
mod release;
mod versions;

use std::path::Path;

use anyhow::{Result, bail};

use crate::metadata::Metadata;

/// Fails with a list of all problems.
pub(crate) fn run(root: &Path) -> Result<()> {
    let metadata = Metadata::read(root)?;
    let mut complaints = Vec::new();
    dependencies::check(&metadata, &mut complaints);
    files::check(root, &metadata, &mut complaints)?;
    comments::check(root, &mut complaints)?;
    advisories::check(root, &mut complaints)?;
    links::check(root, &mut complaints)?;
    release::check(root, &mut complaints)?;
    versions::check(root, &mut complaints)?;
    if !complaints.is_empty() {
        bail!("tidy:\n  {}", complaints.join("\n  "));
    }
    Ok(())
}
