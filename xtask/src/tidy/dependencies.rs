//! Checks that each dependency with two versions has a reason for that.

use std::collections::BTreeMap;

use crate::metadata::Metadata;

/// Crates that are used in two versions, with the reason. An entry that is no longer needed is an error too.
const DUPLICATES: &[(&str, &str)] = &[
    ("base64", "tonic stays with 0.22"),
    ("crypto-common", "as digest"),
    ("digest", "crc-fast, under object_store, stays with 0.10"),
    (
        "getrandom",
        "ring, which rcgen and rustls could use and do not, stays with 0.2: locked, never built",
    ),
    ("hashbrown", "petgraph (code generation only) is behind indexmap"),
    ("lock_api", "as parking_lot"),
    ("nom", "x509-parser stays with 7, and age has 8"),
    ("parking_lot", "object_store is ahead of hickory-resolver, moka and i18n-embed"),
    ("parking_lot_core", "as parking_lot"),
    ("prettyplease", "prost-build is ahead of tonic-build; code generation only"),
    ("syn", "derive macros move to 3 one by one; build time only"),
    ("synstructure", "derive macros of asn1-rs stay with 0.13; build time only"),
    ("thiserror", "i18n-embed, under age, stays with 1"),
    ("thiserror-impl", "as thiserror"),
    ("untrusted", "aws-lc-rs and rustls-webpki move apart"),
    ("unicode-width", "miette (code generation only) stays with 0.1"),
];

pub(super) fn check(metadata: &Metadata, complaints: &mut Vec<String>) {
    let mut versions: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for package in metadata.reachable() {
        versions.entry(&package.name).or_default().push(&package.version);
    }
    for (name, versions) in &versions {
        let is_known = DUPLICATES.iter().any(|(known, _)| known == name);
        if versions.len() > 1 && !is_known {
            complaints.push(format!("{name} is there in versions {}", versions.join(", ")));
        }
    }
    for (name, _) in DUPLICATES {
        if versions.get(name).is_none_or(|versions| versions.len() < 2) {
            complaints.push(format!(
                "{name} is not there twice any more: take it off the list of duplicates"
            ));
        }
    }
}
