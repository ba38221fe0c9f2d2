//! Reasons why tests do not pass, from a file that is written by hand.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};

/// Reasons by version, package and test.
#[derive(Clone, Debug, Default)]
pub struct Reasons(BTreeMap<(String, String, String), String>);

impl Reasons {
    /// Adds a file of lines `VERSIONS PACKAGE TEST REASON`, where several versions are joined by commas. Empty lines
    /// and lines that begin with `#` are ignored.
    ///
    /// # Errors
    /// The file cannot be read, a line lacks a part, or a test has two reasons.
    pub fn read(&mut self, path: &Path) -> Result<()> {
        let text = std::fs::read_to_string(path)
            .with_context(|| format!("read the reasons in {}", path.display()))?;
        self.parse(&text).with_context(|| format!("in {}", path.display()))
    }

    fn parse(&mut self, text: &str) -> Result<()> {
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let mut parts = line.splitn(4, ' ');
            let (Some(versions), Some(package), Some(test), Some(reason)) =
                (parts.next(), parts.next(), parts.next(), parts.next())
            else {
                anyhow::bail!("the line {line:?} is not VERSIONS PACKAGE TEST REASON");
            };
            for version in versions.split(',') {
                let key = (version.to_owned(), package.to_owned(), test.to_owned());
                let old = self.0.insert(key, reason.to_owned());
                anyhow::ensure!(old.is_none(), "{version} {package} {test} has two reasons");
            }
        }
        Ok(())
    }

    /// The reason for a test, if it has one.
    pub fn of(&self, version: &str, package: &str, test: &str) -> Option<&str> {
        let key = (version.to_owned(), package.to_owned(), test.to_owned());
        self.0.get(&key).map(String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conformance_reason_applies_to_each_listed_version() {
        let mut reasons = Reasons::default();
        reasons.parse("# why\n\n3.6,3.7 e2e TestA it reads Go's log\n").unwrap();
        assert_eq!(reasons.of("3.7", "e2e", "TestA"), Some("it reads Go's log"));
        assert_eq!(reasons.of("3.5", "e2e", "TestA"), None);
        reasons.parse("3.5 e2e TestA it is another file\n").unwrap();
        assert_eq!(reasons.of("3.5", "e2e", "TestA"), Some("it is another file"));
        assert!(reasons.parse("3.6 e2e TestB").is_err());
        assert!(reasons.parse("3.6 e2e TestA x").is_err());
    }
}
