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

/// Returns how many of these voters must run a release that is too old before another member refuses to start: a majority.
///
/// Those voters have a quorum by themselves, so the refusal never stops a cluster. With three voters, the first upgraded member refuses.
/// If only one of the three is too old, the other two start.
#[must_use]
pub fn old_voters_to_refuse(voters: usize) -> usize {
    voters / 2 + 1
}
