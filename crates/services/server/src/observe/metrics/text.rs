//! Prometheus' text format (0.0.4), as its Go library writes it: sorted families, sorted labels, and numbers in Go's format.
//!
//! A family has its label names, sorted. Each sample gives their values in that order; they are escaped here.

use std::fmt::Write as _;

use metrics::Histogram;

/// Content type of the page.
pub(crate) const CONTENT_TYPE: &str =
    "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

/// Type of a family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A counter, which only increases.
    Counter,
    /// A gauge, which increases and decreases.
    Gauge,
    /// A histogram.
    Histogram,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// The families of a page.
#[derive(Debug, Default)]
pub(crate) struct Page {
    families: Vec<(&'static str, String)>,
}

impl Page {
    /// Starts a family. If it gets no samples it is left out, as in Go.
    pub(crate) fn family(
        &mut self,
        kind: Kind,
        name: &'static str,
        labels: &'static [&'static str],
        help: &'static str,
    ) -> Family<'_> {
        let text = format!("# HELP {name} {help}\n# TYPE {name} {}\n", kind.name());
        let bare_bytes = text.len();
        Family { page: self, name, labels, text, bare_bytes }
    }

    /// Returns the text of the page.
    pub(crate) fn finish(mut self) -> String {
        self.families.sort_unstable_by_key(|(name, _)| *name);
        self.families.into_iter().map(|(_, text)| text).collect()
    }
}

/// A family that is being written. Dropping this adds it to the page.
#[derive(Debug)]
pub(crate) struct Family<'a> {
    page: &'a mut Page,
    name: &'static str,
    labels: &'static [&'static str],
    text: String,
    /// Length of the text without samples.
    bare_bytes: usize,
}

impl Family<'_> {
    /// Adds a sample.
    pub(crate) fn value(&mut self, labels: &[&str], value: f64) {
        self.sample("", labels, None, value);
    }

    /// Adds a sample unless the count is zero. In Go, a series with labels starts with its first event.
    pub(crate) fn nonzero(&mut self, labels: &[&str], count: u64) {
        if count > 0 {
            self.value(labels, count as f64);
        }
    }

    /// Adds a sample without labels if there is a value.
    pub(crate) fn optional(&mut self, value: Option<f64>) {
        if let Some(value) = value {
            self.value(&[], value);
        }
    }

    /// Adds a histogram.
    pub(crate) fn histogram(&mut self, labels: &[&str], histogram: &Histogram) {
        let mut count = 0;
        for (bound, below) in histogram.buckets() {
            self.sample("_bucket", labels, Some(bound), below as f64);
            count = below;
        }
        self.sample("_sum", labels, None, histogram.sum());
        self.sample("_count", labels, None, count as f64);
    }

    fn sample(&mut self, suffix: &str, labels: &[&str], bound: Option<f64>, value: f64) {
        debug_assert_eq!(labels.len(), self.labels.len(), "labels of {}", self.name);
        let text = &mut self.text;
        text.push_str(self.name);
        text.push_str(suffix);
        let mut separator = '{';
        for (name, value) in self.labels.iter().zip(labels) {
            text.push(separator);
            text.push_str(name);
            text.push_str("=\"");
            escape(value, text);
            text.push('"');
            separator = ',';
        }
        if let Some(bound) = bound {
            text.push(separator);
            text.push_str("le=\"");
            number(bound, text);
            text.push('"');
            separator = ',';
        }
        if separator == ',' {
            text.push('}');
        }
        text.push(' ');
        number(value, text);
        text.push('\n');
    }
}

impl Drop for Family<'_> {
    fn drop(&mut self) {
        if self.text.len() > self.bare_bytes {
            self.page.families.push((self.name, std::mem::take(&mut self.text)));
        }
    }
}

fn escape(value: &str, into: &mut String) {
    for letter in value.chars() {
        match letter {
            '\\' => into.push_str("\\\\"),
            '"' => into.push_str("\\\""),
            '\n' => into.push_str("\\n"),
            letter => into.push(letter),
        }
    }
}

/// Formats a number with the shortest digits that preserve it. Below 0.0001 and from a million on, it gets an exponent of at
/// least two digits.
fn number(value: f64, into: &mut String) {
    /// Go's `%g` uses exponents from this one on.
    const EXPONENT_MIN: i32 = 6;
    if value.is_infinite() {
        into.push_str(if value > 0.0 { "+Inf" } else { "-Inf" });
        return;
    }
    let text = format!("{value:e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    // Writing to a string cannot fail.
    let _ = if (-4..EXPONENT_MIN).contains(&exponent) || value == 0.0 || value.is_nan() {
        write!(into, "{value}")
    } else {
        let sign = if exponent < 0 { '-' } else { '+' };
        write!(into, "{digits}e{sign}{:02}", exponent.unsigned_abs())
    };
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use metrics::Buckets;

    use super::*;

    #[test]
    fn metrics_numbers_are_formatted_as_in_go() {
        for (value, expected) in [
            (0.0, "0"),
            (1.0, "1"),
            (0.001, "0.001"),
            (0.0001, "0.0001"),
            (0.000_092_343, "9.2343e-05"),
            (524_288.0, "524288"),
            (1_048_576.0, "1.048576e+06"),
            (2_147_483_648.0, "2.147483648e+09"),
            (1.844_674_407_370_955_2e19, "1.8446744073709552e+19"),
            (-1.0, "-1"),
            (f64::INFINITY, "+Inf"),
        ] {
            let mut text = String::new();
            number(value, &mut text);
            assert_eq!(text, expected);
        }
    }

    #[test]
    fn metrics_page_is_sorted_and_has_no_empty_families() {
        let histogram = Histogram::of_seconds(Buckets::These(&[5_000_000]));
        histogram.observe(Duration::from_millis(5));
        let mut page = Page::default();
        page.family(Kind::Gauge, "b", &[], "Second.").value(&[], 3.0);
        page.family(Kind::Counter, "c", &[], "Without samples.").nonzero(&[], 0);
        page.family(Kind::Histogram, "a", &["x"], "First.").histogram(&["q\"\\\n"], &histogram);
        let expected = r#"# HELP a First.
# TYPE a histogram
a_bucket{x="q\"\\\n",le="0.005"} 1
a_bucket{x="q\"\\\n",le="+Inf"} 1
a_sum{x="q\"\\\n"} 0.005
a_count{x="q\"\\\n"} 1
# HELP b Second.
# TYPE b gauge
b 3
"#;
        assert_eq!(page.finish(), expected);
    }
}
