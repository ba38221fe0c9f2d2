//! Looks up the values of flags.

use std::time::Duration;

use config::value::{self, Value};
use config::{Url, go};

use super::Stop;
use super::parse::Values;
use super::table::find;

/// Returns etcd's error for invalid URLs. Unlike other errors about values, it goes to stderr and not to the log.
pub(crate) fn invalid_urls(name: &str, why: impl std::fmt::Display) -> Stop {
    Stop::Printed(format!("unexpected error setting up {name}: {why}"))
}

/// Looks up the value of a flag: the one that was given, else the default.
pub(crate) struct Lookup<'a> {
    pub(crate) values: &'a Values,
}

impl Lookup<'_> {
    pub(crate) fn is_given(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    pub(crate) fn text(&self, name: &str) -> String {
        match self.values.get(name) {
            Some(given) => given.value.clone(),
            None => find(name).map_or_else(String::new, |flag| flag.default.to_owned()),
        }
    }

    pub(crate) fn value<T: Value>(&self, name: &str) -> Result<T, String> {
        T::read(name, &self.text(name))
    }

    pub(crate) fn boolean(&self, name: &str) -> Result<bool, String> {
        self.value(name)
    }

    pub(crate) fn duration(&self, name: &str) -> Result<Duration, String> {
        self.value(name)
    }

    /// A duration for which 0 means `default`.
    pub(crate) fn duration_or(&self, name: &str, default: Duration) -> Result<Duration, String> {
        if go::nanoseconds(&self.text(name)) == Ok(0) { Ok(default) } else { self.value(name) }
    }

    /// A number for which 0 and less mean `default`.
    pub(crate) fn limit_or(&self, name: &str, default: usize) -> Result<usize, String> {
        Ok(usize::try_from(self.value::<i64>(name)?)
            .ok()
            .filter(|limit| *limit > 0)
            .unwrap_or(default))
    }

    pub(crate) fn list(&self, name: &str) -> Vec<String> {
        value::list(&self.text(name))
    }

    /// Like [`Self::list`], but the items of a configuration file stay as they were written, as in etcd.
    pub(crate) fn exact_list(&self, name: &str) -> Vec<String> {
        let items = self.values.get(name).and_then(|given| given.items.clone());
        items.unwrap_or_else(|| self.list(name))
    }

    /// A text; `None` if it is empty.
    pub(crate) fn optional(&self, name: &str) -> Option<String> {
        Some(self.text(name)).filter(|text| !text.is_empty())
    }

    /// A list of URLs. As in etcd, an empty value stands for the default.
    pub(crate) fn urls(&self, name: &str) -> Result<Vec<Url>, Stop> {
        let mut text = self.text(name);
        if text.is_empty() {
            text = find(name).map_or_else(String::new, |flag| flag.default.to_owned());
        }
        if text.is_empty() {
            return Ok(Vec::new());
        }
        Url::parse_list(&text).map_err(|error| invalid_urls(name, error))
    }
}
