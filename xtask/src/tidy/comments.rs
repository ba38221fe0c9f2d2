//! Checks how doc comments begin: a reader should learn from the first words what is being described.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

/// Words that leave the subject of a doc comment open.
const REFUSED: &[&str] = &["What", "Whoever", "One", "Of", "So many"];

pub(super) fn check(root: &Path, complaints: &mut Vec<String>) -> Result<()> {
    let mut files = Vec::new();
    super::files::collect(root, &mut files)?;
    for path in files {
        let shown = path.strip_prefix(root).unwrap_or(&path).display().to_string();
        if !is_our_code(&shown) {
            continue;
        }
        let source = fs::read_to_string(&path).with_context(|| format!("read {shown}"))?;
        for (number, words) in refused_openings(&source) {
            complaints.push(format!(
                "{shown}:{number} begins a doc comment with {words:?}: name the subject, or begin with a verb like \"Returns\""
            ));
        }
    }
    Ok(())
}

/// Returns whether a file is Rust code that is written by hand.
fn is_our_code(path: &str) -> bool {
    path.ends_with(".rs") && !path.contains("/gen/")
}

/// Returns the line number and the first words of each doc comment that begins with one of [`REFUSED`]. Only the first line
/// of a comment is checked.
fn refused_openings(source: &str) -> Vec<(usize, &'static str)> {
    let mut found = Vec::new();
    let mut is_first_line = true;
    for (number, line) in (1..).zip(source.lines()) {
        let text = doc_text(line);
        if is_first_line && let Some(text) = text {
            let words = REFUSED.iter().copied().find(|words| begins_with(text, words));
            found.extend(words.map(|words| (number, words)));
        }
        is_first_line = text.is_none();
    }
    found
}

/// Returns the text of a line of a doc comment, or `None` for any other line.
fn doc_text(line: &str) -> Option<&str> {
    let line = line.trim_start();
    line.strip_prefix("///").or_else(|| line.strip_prefix("//!")).map(str::trim_start)
}

/// Returns whether the text begins with these words, and not just with the same letters ("Once").
fn begins_with(text: &str, words: &str) -> bool {
    text.strip_prefix(words).is_some_and(|rest| !rest.starts_with(char::is_alphanumeric))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doc_comment_must_begin_with_its_subject() {
        for bad in [
            "/// What it holds.",
            "    /// Whoever asks.",
            "//! One, and no more.",
            "///Of the last entry.",
            "/// So many may wait.",
        ] {
            assert_eq!(refused_openings(bad).len(), 1, "{bad}");
        }
        for good in [
            "/// Whatever the order.",
            "/// Once a minute.",
            "/// Returns what it holds.",
            "// What follows is no doc comment.",
            "let text = \"/// What\";",
        ] {
            assert!(refused_openings(good).is_empty(), "{good}");
        }
    }

    #[test]
    fn doc_comment_is_checked_in_its_first_line_only() {
        let source = "//! Peers.\n//! What they send.\n\n/// Returns\n/// One of them.\nfn a() {}\n/// One of them.\nfn b() {}";
        assert_eq!(refused_openings(source), [(7, "One")]);
    }

    #[test]
    fn doc_comment_of_generated_code_is_not_checked() {
        assert!(is_our_code("crates/consensus/raft/src/lib.rs"));
        assert!(!is_our_code("crates/base/proto/src/gen/raftpb.rs"));
        assert!(!is_our_code("docs/dev/testing.md"));
    }
}
