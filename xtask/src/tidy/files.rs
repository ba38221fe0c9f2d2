//! Checks our own files: manifests inherit the workspace's settings, modules have a doc comment, and no file
//! contains a path of somebody's machine.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::metadata::Metadata;

/// Top directories of absolute paths that exist only on one machine.
const PRIVATE_ROOTS: &[&str] = &["home", "root", "work", "Users"];

/// Directories that are not checked.
const SKIPPED: &[&str] = &[".git", "target", "fixtures", "testdata", "corpus"];

/// Extensions of text files.
const TEXT: &[&str] = &["rs", "toml", "md", "proto", "sh", "py", "txt", "yml", "yaml", "json"];

pub(super) fn check(root: &Path, metadata: &Metadata, complaints: &mut Vec<String>) -> Result<()> {
    for (name, package) in metadata.workspace() {
        let manifest = fs::read_to_string(&package.manifest_path)
            .with_context(|| format!("read manifest of {name}"))?;
        check_manifest(name, &manifest, complaints);
    }
    let mut files = Vec::new();
    collect(root, &mut files)?;
    for path in files {
        let shown = path.strip_prefix(root).unwrap_or(&path).display().to_string();
        let extension =
            path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
        if !TEXT.contains(&extension) {
            continue;
        }
        let text = fs::read_to_string(&path).with_context(|| format!("read {shown}"))?;
        // The manual and its tests name the home directories on their own machines.
        let is_manual = shown.starts_with("docs/") || shown.starts_with("tests/manual/");
        for (number, line) in (1..).zip(text.lines()) {
            if PRIVATE_ROOTS
                .iter()
                .any(|top| !(is_manual && matches!(*top, "root" | "home")) && has_path(line, top))
            {
                complaints
                    .push(format!("{shown}:{number} names a path that exists on one machine only"));
            }
        }
        if extension == "rs" && needs_doc(&shown) && !text.starts_with("//!") {
            complaints.push(format!("{shown} does not begin with a module doc (`//!`)"));
        }
    }
    Ok(())
}

fn check_manifest(name: &str, manifest: &str, complaints: &mut Vec<String>) {
    for inherited in ["version", "edition", "rust-version", "license"] {
        if !manifest.lines().any(|line| line.trim() == format!("{inherited}.workspace = true")) {
            complaints.push(format!("{name} does not inherit its {inherited}"));
        }
    }
    let mut lines = manifest.lines().skip_while(|line| line.trim() != "[lints]").skip(1);
    if lines.next().map(str::trim) != Some("workspace = true") {
        complaints.push(format!("{name} does not inherit the lints"));
    }
}

/// Returns whether a file must begin with a module doc. Tests are described by their names, and generated code by its source.
fn needs_doc(path: &str) -> bool {
    let is_module = path.contains("/src/") && !path.contains("/src/gen/");
    is_module && !path.ends_with("/tests.rs") && !path.contains("/tests/")
}

/// Returns whether the line contains an absolute path into the directory `top`: one whose first slash has no text
/// directly before it.
fn has_path(line: &str, top: &str) -> bool {
    line.match_indices('/').any(|(at, _)| {
        let (before, from_slash) = line.split_at(at);
        let starts_here = before.chars().next_back().is_none_or(|c| " \t\"'`(=<[:".contains(c));
        let path = from_slash.trim_start_matches('/');
        starts_here
            && path.strip_prefix(top).is_some_and(|rest| rest.starts_with('/'))
            // `scheme://host/...` is not a path.
            && !from_slash.starts_with("//")
    })
}

/// Adds all files in a directory, except in those that are not checked.
pub(super) fn collect(folder: &Path, files: &mut Vec<PathBuf>) -> Result<()> {
    let entries = fs::read_dir(folder).with_context(|| format!("list {}", folder.display()))?;
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        if entry.file_type()?.is_dir() {
            if !SKIPPED.iter().any(|skipped| name == *skipped) {
                collect(&entry.path(), files)?;
            }
        } else {
            files.push(entry.path());
        }
    }
    files.sort();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_paths_are_found() {
        for root in PRIVATE_ROOTS {
            assert!(has_path(&format!("see /{root}/me/notes.txt"), root));
            assert!(has_path(&format!("open(\"/{root}/x\")"), root));
            assert!(!has_path(&format!("some/{root}/x"), root));
            assert!(!has_path(&format!("http://{root}/x"), root));
        }
        assert!(!has_path("/var/lib/etcd and a/b", "lib"));
    }

    #[test]
    fn module_doc_is_needed_in_modules_only() {
        assert!(needs_doc("crates/consensus/raft/src/lib.rs"));
        assert!(!needs_doc("crates/base/proto/src/gen/raftpb.rs"));
        assert!(!needs_doc("crates/consensus/raft/src/log/tests.rs"));
        assert!(!needs_doc("crates/consensus/raft/tests/interaction.rs"));
    }
}
