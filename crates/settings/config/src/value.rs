//! The types that a declared field can have.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::go;

/// The type of a field.
pub trait Value: Sized {
    /// Parses the value of the flag with this name.
    ///
    /// # Errors
    /// The message for the operator.
    fn read(name: &str, text: &str) -> Result<Self, String>;

    /// Formats the value. Values with the same meaning give the same text.
    fn show(&self) -> String;
}

/// Implements [`Value`] for a type with `Display`.
macro_rules! simple {
    ($type:ty, $parse:expr) => {
        impl Value for $type {
            fn read(name: &str, text: &str) -> Result<Self, String> {
                $parse(text).ok_or_else(|| unreadable(name))
            }

            fn show(&self) -> String {
                self.to_string()
            }
        }
    };
}

simple!(String, |text: &str| Some(text.to_owned()));
simple!(bool, go::boolean);
simple!(i64, integer);
simple!(u64, integer);
simple!(u32, count);
simple!(usize, count);

fn integer<T: TryFrom<i128>>(text: &str) -> Option<T> {
    go::integer(text)?.try_into().ok()
}

/// A number above 32 bits is lowered to their maximum: no count gets that high.
fn count<T: TryFrom<i128>>(text: &str) -> Option<T> {
    go::integer(text)?.min(u32::MAX.into()).try_into().ok()
}

/// A negative duration counts as zero, as for etcd's timers.
impl Value for Duration {
    fn read(name: &str, text: &str) -> Result<Self, String> {
        let nanos = go::nanoseconds(text).map_err(|_| unreadable(name))?;
        Ok(u64::try_from(nanos).map_or(Self::ZERO, Self::from_nanos))
    }

    fn show(&self) -> String {
        gotext::format_duration(*self)
    }
}

/// An [`interval`] for which 0 means "off".
impl Value for Option<Duration> {
    fn read(name: &str, text: &str) -> Result<Self, String> {
        if matches!(text, "" | "0" | "0s") { Ok(None) } else { interval(name, text).map(Some) }
    }

    fn show(&self) -> String {
        self.unwrap_or_default().show()
    }
}

impl Value for Vec<String> {
    fn read(_: &str, text: &str) -> Result<Self, String> {
        Ok(list(text))
    }

    fn show(&self) -> String {
        Vec::from_iter(self.iter().map(String::as_str).collect::<BTreeSet<_>>()).join(",")
    }
}

/// Returns the items of a list with commas, without empty ones.
#[must_use]
pub fn list(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

/// Parses a positive duration. Its flag has the kind `Text`, so that a configuration file can say `12h`.
///
/// # Errors
/// The message for the operator.
pub fn interval(name: &str, text: &str) -> Result<Duration, String> {
    Duration::read(name, text).ok().filter(|interval| !interval.is_zero()).ok_or_else(|| {
        format!(
            "invalid value {text:?} for --{name}: use a duration such as 30s, 15m or 12h{}",
            for_interval(text)
        )
    })
}

fn unreadable(name: &str) -> String {
    format!("--{name} has a value that cannot be read")
}

/// The end of an error about a duration in a flag of the kind `Text`; empty if there is no suggestion. These flags range from seconds to
/// days, so no unit is the usual one.
fn for_interval(text: &str) -> String {
    match go::decimal(bare(text)) {
        Some(1..) => format!("; write {0}s, {0}m or {0}h", bare(text)),
        Some(_) => String::new(),
        None => gotext::suggest_duration(bare(text), "s")
            .filter(|meant| meant != text)
            .map(|meant| format!("; write {meant}"))
            .unwrap_or_default(),
    }
}

/// The value without the quotes and spaces around it.
#[must_use]
pub fn bare(value: &str) -> &str {
    let text = value.trim();
    let unquoted =
        ['"', '\''].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote));
    unquoted.map_or(text, str::trim)
}
