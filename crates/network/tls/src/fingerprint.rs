//! A short hash with which members compare what they trust.

use std::collections::BTreeSet;

use sha256::Sha256;

/// Returns 16 hexadecimal digits that identify a set, whatever the order of its items. Members of all releases compare them.
#[must_use]
pub fn fingerprint(items: impl IntoIterator<Item = impl AsRef<[u8]>>) -> String {
    let mut all = Sha256::new();
    items
        .into_iter()
        .map(Sha256::digest)
        .collect::<BTreeSet<_>>()
        .iter()
        .for_each(|item| all.update(item));
    all.finalize()[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}
