//! Checks that differences between etcd versions are named in the table of behaviours, not spread as comparisons of numbers.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

/// The file with the table.
const TABLE: &str = "crates/base/versions/src/behaviour.rs";

/// Files and folders that may compare minor versions.
const EXEMPT: &[&str] = &[
    TABLE,
    "crates/base/versions/src/lib.rs",
    // Each has a function that takes a minor version, for callers without the table. The member does not use them.
    "crates/state/mvcc/src/rules.rs",
    "crates/network/rpc/src/errors.rs",
    // These check the product from outside, so they must not rely on its table.
    "crates/testing/bench/",
    "crates/testing/testkit/",
];

/// Operators as rustfmt writes them. The spaces tell them from `=>` and from generics.
const OPERATORS: &[&str] = &[" < ", " <= ", " > ", " >= ", " == ", " != "];

/// Code that decides by the minor version which follows it.
const DECIDERS: &[&str] =
    &["match ", "matches!(", ".contains(&", "of_minor(", ".status(", ".code("];

pub(super) fn check(root: &Path, complaints: &mut Vec<String>) -> Result<()> {
    let mut files = Vec::new();
    super::files::collect(&root.join("crates"), &mut files)?;
    for path in files {
        let shown = path.strip_prefix(root).unwrap_or(&path).display().to_string();
        if !is_checked(&shown) {
            continue;
        }
        let source = fs::read_to_string(&path).with_context(|| format!("read {shown}"))?;
        for number in raw_comparisons(&source) {
            complaints.push(format!(
                "{shown}:{number} compares etcd versions by number: name the behaviour in {TABLE}"
            ));
        }
    }
    Ok(())
}

/// Returns whether a file is product code that has to use the table.
fn is_checked(path: &str) -> bool {
    let is_test = path.ends_with("tests.rs") || path.contains("/tests/");
    path.ends_with(".rs") && !is_test && !EXEMPT.iter().any(|exempt| path.starts_with(exempt))
}

/// Returns the numbers of the lines that compare versions by number, up to the file's test module.
fn raw_comparisons(source: &str) -> Vec<usize> {
    (1..)
        .zip(source.lines())
        .take_while(|(_, line)| *line != "mod tests {")
        .map(|(number, line)| (number, line.split_once("//").map_or(line, |(code, _)| code)))
        .filter(|(_, code)| compares_minor(code) || compares_with_literal(code))
        .map(|(number, _)| number)
        .collect()
}

/// Finds `version.minor < 6`, `6 > minor`, `match version.minor` and the like.
fn compares_minor(code: &str) -> bool {
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_';
    code.match_indices("minor").any(|(at, word)| {
        let (before, after) = (&code[..at], &code[at + word.len()..]);
        if before.ends_with(is_word) || after.starts_with(is_word) {
            return false;
        }
        let before = before.trim_end_matches(|letter| is_word(letter) || letter == '.');
        OPERATORS.iter().any(|operator| after.starts_with(operator) || before.ends_with(operator))
            || DECIDERS.iter().any(|decider| before.ends_with(decider))
    })
}

/// Finds `version < Version::v3(6, 0)` and its mirror image.
fn compares_with_literal(code: &str) -> bool {
    code.match_indices("Version::v3(").any(|(at, call)| {
        let (before, arguments) = (&code[..at], &code[at + call.len()..]);
        let before = before.trim_end_matches("machine::");
        let after = arguments.split_once(')').map_or("", |(_, after)| after);
        OPERATORS.iter().any(|operator| before.ends_with(operator) || after.starts_with(operator))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparisons_of_version_numbers_are_found() {
        for bad in [
            "if self.version.minor < 6 {",
            "emulated().minor >= 6",
            "let is_old = 6 > version.minor;",
            "if minor == 7 {",
            "match requests.version.minor {",
            "matches!(version.minor, 6..)",
            "(1..5).contains(&version.minor)",
            "Rules::of_minor(version.minor)",
            "Error::NotCapable.status(self.version.minor)",
            "if version < Version::v3(6, 0) {",
            "if version >= machine::Version::v3(6, 0) {",
            "if Version::v3(6, 0) <= version {",
        ] {
            assert_eq!(raw_comparisons(&format!("\n{bad}\n")), [2], "{bad}");
        }
        for good in [
            "if version.has_v2() {",
            "text == format!(\"{}.{}\", version.major, version.minor)",
            "Some(version) => version.minor,",
            "text == version.major_minor()",
            "const OLDEST: Version = Version::v3(5, 0);",
            "run(); // if minor < 6",
            "mod tests {\n    assert!(version.minor < 6);",
        ] {
            assert!(raw_comparisons(good).is_empty(), "{good}");
        }
    }

    #[test]
    fn table_and_tests_may_compare_version_numbers() {
        assert!(is_checked("crates/settings/config-reader/src/file.rs"));
        for path in [
            TABLE,
            "crates/settings/config-reader/src/tests.rs",
            "crates/state/mvcc/tests/model.rs",
        ] {
            assert!(!is_checked(path), "{path}");
        }
    }
}
