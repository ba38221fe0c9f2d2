//! The number of seeds, operations or keys that a test uses.

use std::env;

/// Returns `short` in an ordinary run, and `long` if `RETCD_LONG` is 1. A number in the environment variable `name` overrides both.
///
/// # Panics
///
/// If that variable is not a number.
#[must_use]
pub fn count(name: &str, short: u64, long: u64) -> u64 {
    match env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|error| panic!("{name}={text}: {error}")),
        Err(_) if env::var("RETCD_LONG").as_deref() == Ok("1") => long,
        Err(_) => short,
    }
}
