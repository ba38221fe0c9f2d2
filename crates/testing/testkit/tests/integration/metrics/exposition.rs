//! A parser for pages of `/metrics`.

use std::collections::{BTreeMap, BTreeSet};

/// A metric family.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Family {
    /// `counter`, `gauge`, `histogram` or `summary`.
    pub(crate) kind: String,
    /// Names of the labels of its series, except `le`.
    pub(crate) labels: BTreeSet<String>,
    /// Bounds of the histogram's buckets, in order.
    pub(crate) bounds: Vec<String>,
}

/// A parsed page.
#[derive(Debug, Default)]
pub(crate) struct Page {
    /// Names of the families, in the order of the page.
    pub(crate) names: Vec<String>,
    pub(crate) families: BTreeMap<String, Family>,
    /// Values of the series, by their text on the page.
    pub(crate) series: BTreeMap<String, f64>,
}

impl Page {
    /// Parses a page.
    pub(crate) fn parse(text: &str) -> Self {
        let mut page = Self::default();
        let mut name = String::new();
        for line in text.lines() {
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                let (found, kind) = rest.split_once(' ').unwrap();
                name = found.to_owned();
                page.names.push(name.clone());
                page.families.entry(name.clone()).or_default().kind = kind.to_owned();
                continue;
            }
            if line.starts_with('#') || line.is_empty() {
                continue;
            }
            let (series, value) = line.rsplit_once(' ').unwrap();
            let family = page.families.get_mut(&name).expect("its type comes first");
            assert!(series.starts_with(&name), "{series} stands under {name}");
            if let Some((_, labels)) = series.split_once('{') {
                for label in labels.trim_end_matches('}').split("\",") {
                    let (label, value) = label.split_once("=\"").unwrap();
                    let value = value.trim_end_matches('"').to_owned();
                    if label != "le" {
                        family.labels.insert(label.to_owned());
                    } else if !family.bounds.contains(&value) {
                        family.bounds.push(value);
                    }
                }
            }
            let value = if value == "+Inf" { f64::INFINITY } else { value.parse().unwrap() };
            assert!(page.series.insert(series.to_owned(), value).is_none(), "{series} twice");
        }
        page
    }

    /// The value of a series, which is given with its labels.
    pub(crate) fn value(&self, series: &str) -> f64 {
        *self.series.get(series).unwrap_or_else(|| panic!("{series} is not there"))
    }

    /// The sum of all series with this name.
    pub(crate) fn sum(&self, name: &str) -> f64 {
        let is_of = |series: &str| series.split('{').next() == Some(name);
        self.series.iter().filter(|(series, _)| is_of(series)).map(|(_, value)| value).sum()
    }
}
