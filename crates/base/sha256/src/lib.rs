//! SHA-256, as it ends snapshots and identifies backups.
//!
//! AWS-LC uses vector instructions on a CPU without the SHA extensions. The crate `sha2` does not, and took most of the CPU time of a backup.

use std::fmt;

use aws_lc_rs::digest::{Context, SHA256};

/// A hash that is being computed.
#[derive(Clone)]
pub struct Sha256(Context);

impl Sha256 {
    /// Begins a hash.
    #[must_use]
    pub fn new() -> Self {
        Self(Context::new(&SHA256))
    }

    /// Returns the hash of these bytes.
    #[must_use]
    pub fn digest(bytes: impl AsRef<[u8]>) -> [u8; 32] {
        let mut hash = Self::new();
        hash.update(bytes);
        hash.finalize()
    }

    /// Adds bytes.
    pub fn update(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.update(bytes.as_ref());
    }

    /// Returns the hash of all bytes that were added.
    #[must_use]
    pub fn finalize(self) -> [u8; 32] {
        let mut hash = [0; 32];
        hash.copy_from_slice(self.0.finish().as_ref());
        hash
    }
}

impl Default for Sha256 {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sha256").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first example of FIPS 180.
    #[test]
    fn hash_is_the_standard_one_in_any_pieces() {
        let mut pieces = Sha256::new();
        pieces.update("a");
        pieces.update("bc");
        assert_eq!(pieces.finalize(), Sha256::digest("abc"));
        let text = Sha256::digest("abc").map(|byte| format!("{byte:02x}")).concat();
        assert_eq!(text, "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad");
    }
}
