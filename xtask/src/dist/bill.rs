//! The bill of materials, as CycloneDX 1.5 in JSON, and the licence texts: all crates in the programs, their C library, and the data
//! beside them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::release::Release;
use super::tools;
use crate::metadata::{Edges, Metadata, Package};

/// Beginnings of the names of files with a licence, in capital letters.
const LICENCE_FILES: &[&str] = &["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];

const GLIBC_DESCRIPTION: &str = "the GNU C Library, which release builds link statically";
const GLIBC_SOURCE: &str = "https://sourceware.org/glibc/";

/// glibc has no crate that would supply the text of its licence.
const GLIBC_LICENCE: &str = include_str!("../../../packaging/LGPL-2.1.txt");

/// The C library of the programs.
pub(super) struct Glibc {
    version: String,
}

impl Glibc {
    /// Returns `None` if the target has another C library.
    pub(super) fn find(target: &str) -> Result<Option<Self>> {
        if !target.ends_with("-gnu") {
            return Ok(None);
        }
        let compiler = match target.starts_with(std::env::consts::ARCH) {
            true => "cc".to_owned(),
            false => format!("{}-gcc", target.replace("-unknown", "")),
        };
        let macros = tools::text_of(Command::new(compiler).args([
            "-dM",
            "-E",
            "-include",
            "features.h",
            "-xc",
            "/dev/null",
        ]))?;
        let minor = macros.lines().find_map(|line| line.strip_prefix("#define __GLIBC_MINOR__ "));
        Ok(Some(Self {
            version: format!("2.{}", minor.context("the C compiler names no version of glibc")?),
        }))
    }

    fn component(&self) -> Value {
        json!({
            "type": "library",
            "bom-ref": "glibc",
            "name": "glibc",
            "description": GLIBC_DESCRIPTION,
            "licenses": [{ "expression": "LGPL-2.1-or-later" }],
            "externalReferences": [{ "type": "website", "url": GLIBC_SOURCE }],
            "version": self.version,
            "purl": format!("pkg:generic/glibc@{}", self.version),
        })
    }

    fn name(&self) -> String {
        format!("glibc {}", self.version)
    }
}

/// Files of another project that are packaged beside the programs.
pub(super) struct Data {
    /// The crate that they are taken from.
    pub(super) package: &'static str,
    /// Their origin, and their place in the package.
    pub(super) description: String,
}

impl Data {
    fn find<'m>(&self, metadata: &'m Metadata) -> Result<&'m Package> {
        let found = metadata.reachable().into_iter().find(|package| package.name == self.package);
        found.with_context(|| format!("{} is not a dependency", self.package))
    }
}

/// Returns the bill of materials.
pub(super) fn write(
    metadata: &Metadata,
    release: &Release,
    programs: &[&str],
    glibc: Option<&Glibc>,
    data: &[Data],
) -> Result<String> {
    let packages = metadata.built_into(programs);
    let mut components: Vec<Value> = packages.iter().map(|package| component(package)).collect();
    components.extend(glibc.map(Glibc::component));
    for data in data {
        let mut component = component(data.find(metadata)?);
        component["type"] = "data".into();
        component["description"] = data.description.as_str().into();
        components.push(component);
    }
    let dependencies: Vec<Value> = packages
        .iter()
        .map(|package| {
            let used: BTreeSet<String> =
                metadata.dependencies(package, Edges::Normal).into_iter().map(reference).collect();
            json!({ "ref": reference(package), "dependsOn": used })
        })
        .collect();
    let bill = json!({
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {
            "component": {
                "type": "application",
                "bom-ref": release.name(),
                "name": "retcd",
                "version": release.version(),
                "licenses": [{ "expression": "Apache-2.0" }],
            },
        },
        "components": components,
        "dependencies": dependencies,
    });
    Ok(serde_json::to_string_pretty(&bill)? + "\n")
}

fn component(package: &Package) -> Value {
    let mut component = json!({
        "type": "library",
        "bom-ref": reference(package),
        "name": package.name,
        "version": package.version,
    });
    if let Some(licence) = &package.license {
        // Old crates write `/` for `OR`.
        component["licenses"] = json!([{ "expression": licence.replace('/', " OR ") }]);
    }
    // Only crates from the registry have a package URL.
    if package.source.is_some() {
        component["purl"] = reference(package).into();
    }
    component
}

fn reference(package: &Package) -> String {
    match package.source {
        Some(_) => format!("pkg:cargo/{}@{}", package.name, package.version),
        None => format!("retcd/{}", package.name),
    }
}

/// Returns the licence texts of all crates in the programs, of glibc and of the data, each text once, with the names of its crates.
pub(super) fn licences(
    root: &Path,
    metadata: &Metadata,
    programs: &[&str],
    glibc: Option<&Glibc>,
    data: &[Data],
) -> Result<String> {
    let mut packages = metadata.built_into(programs);
    let mut all =
        "The programs contain these crates, each under the licence below its name.\n".to_owned();
    for data in data {
        packages.push(data.find(metadata)?);
        all += &format!("The crate {} supplies {}.\n", data.package, data.description);
    }
    let mut texts: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    if let Some(glibc) = glibc {
        all += &format!(
            "The programs also contain {GLIBC_DESCRIPTION}. The Free Software Foundation and others hold its copyright,\n\
             and its source is at {GLIBC_SOURCE}. To use a modified glibc, build the programs from retcd's source.\n"
        );
        texts.entry(GLIBC_LICENCE.trim_end().to_owned()).or_default().insert(glibc.name());
    }
    for package in packages {
        let folder = Path::new(&package.manifest_path).parent().unwrap_or(root);
        for entry in fs::read_dir(folder).with_context(|| format!("list {}", folder.display()))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().to_uppercase();
            if !LICENCE_FILES.iter().any(|start| name.starts_with(start)) || entry.path().is_dir() {
                continue;
            }
            let text = fs::read(entry.path())
                .with_context(|| format!("read {}", entry.path().display()))?;
            let text = String::from_utf8_lossy(&text).replace("\r\n", "\n").trim().to_owned();
            texts.entry(text).or_default().insert(format!("{} {}", package.name, package.version));
        }
    }
    let line = "=".repeat(80);
    for (text, names) in texts {
        let names: Vec<String> = names.into_iter().collect();
        all += &format!("\n{line}\n{}\n{line}\n\n{text}\n", names.join(", "));
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dist::content::PROGRAMS;

    #[test]
    fn bill_lists_the_crates_of_the_programs_only() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
        let metadata = Metadata::read(root).unwrap();
        let release = Release::read(root, "x86_64-unknown-linux-gnu").unwrap();
        let glibc = Glibc { version: "2.36".to_owned() };
        let bill = write(&metadata, &release, PROGRAMS, Some(&glibc), &[]).unwrap();
        let bill: Value = serde_json::from_str(&bill).unwrap();
        let names: Vec<&str> = bill["components"]
            .as_array()
            .unwrap()
            .iter()
            .map(|component| component["name"].as_str().unwrap())
            .collect();
        assert!(names.contains(&"tokio") && names.contains(&"raft"), "{names:?}");
        assert!(names.contains(&"glibc"), "{names:?}");
        // A dependency of tests, and one of our tools.
        assert!(!names.contains(&"proptest") && !names.contains(&"protox"), "{names:?}");
        let licences = licences(root, &metadata, PROGRAMS, Some(&glibc), &[]).unwrap();
        assert!(licences.contains("Copyright (c) Tokio Contributors"));
        assert!(licences.contains("glibc 2.36") && licences.contains("GNU LESSER GENERAL PUBLIC"));
    }
}
