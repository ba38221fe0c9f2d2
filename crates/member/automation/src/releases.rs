//! Which releases of retcd this one works with: the previous release, and all later ones. Stored data has no such limit.
//!
//! A member does not restart into a cluster that is [too old](old_voters_to_refuse), so an upgrade that skips a release ends at its first
//! member. `server::member::old_peers` asks the other voters.

/// The major and minor number of the previous release.
const OLDEST: (u32, u32) = (0, 5);

/// Returns the oldest release that this one works with, such as `0.5`.
#[must_use]
pub fn oldest() -> String {
    format!("{}.{}", OLDEST.0, OLDEST.1)
}

/// Judges a text that begins with a version of retcd, such as `0.5.0` or `0.5-root`. Returns `None` for any other text.
#[must_use]
pub fn is_supported(version: &str) -> Option<bool> {
    let mut numbers = version.split(|next: char| !next.is_ascii_digit()).map(str::parse::<u32>);
    let release = (numbers.next()?.ok()?, numbers.next()?.ok()?);
    Some(release >= OLDEST)
}

/// Returns the size of a majority. A member refuses to start if at least that many voters run a release that is too old.
///
/// The old voters then have a quorum without this member, so the cluster keeps running. For example, a member of a cluster of three refuses
/// if both other members are too old. It starts if only one of them is.
#[must_use]
pub fn old_voters_to_refuse(voters: usize) -> usize {
    voters / 2 + 1
}
