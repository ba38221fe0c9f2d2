//! Checks the links between our own documents: the file must exist, and so must the heading. Each page for developers must be
//! listed in `CONTRIBUTING.md`. `tests/book` checks the contents and the rendered links of the manual.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, Result};

/// The folder with the pages for developers, and the document that lists them.
const PAGES: &str = "docs/dev";
const CONTENTS: &str = "CONTRIBUTING.md";
/// Its documents are for the packages, and link to files there.
const PACKAGING: &str = "packaging";

pub(super) fn check(root: &Path, complaints: &mut Vec<String>) -> Result<()> {
    let mut files = Vec::new();
    super::files::collect(root, &mut files)?;
    let mut documents = BTreeMap::new();
    let is_document = |path: &&PathBuf| {
        path.extension().is_some_and(|end| end == "md") && !path.starts_with(root.join(PACKAGING))
    };
    for path in files.iter().filter(is_document) {
        let text = fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
        documents.insert(path.strip_prefix(root).unwrap_or(path).to_owned(), text);
    }
    check_documents(&documents, &|path| root.join(path).exists(), complaints);
    Ok(())
}

fn check_documents(
    documents: &BTreeMap<PathBuf, String>,
    exists: &dyn Fn(&Path) -> bool,
    complaints: &mut Vec<String>,
) {
    let mut listed = BTreeSet::new();
    for (page, text) in documents {
        for (number, link) in links_of(text) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { resolve(page, file) };
            let has_heading = anchor.is_empty()
                || documents.get(&target).is_some_and(|text| anchors_of(text).contains(anchor));
            if !exists(&target) || !has_heading {
                complaints.push(format!("{}:{number} has a dead link: {link}", page.display()));
            }
            if page == Path::new(CONTENTS) {
                listed.insert(target);
            }
        }
    }
    for page in documents.keys().filter(|page| page.starts_with(PAGES) && !listed.contains(*page)) {
        complaints.push(format!("{CONTENTS} does not list {}", page.display()));
    }
}

/// Returns the lines of a document outside of code blocks, with their numbers.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_code = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// Returns the targets of the links to our own files, with their line numbers.
fn links_of(text: &str) -> impl Iterator<Item = (usize, &str)> {
    prose(text).flat_map(|(number, line)| {
        let targets = line.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
        targets
            .map(move |(target, _)| (number, target))
            .filter(|(_, target)| !target.contains("://"))
    })
}

/// Returns the anchors of the headings, in the form that GitHub gives them.
fn anchors_of(text: &str) -> BTreeSet<String> {
    let headings = prose(text).filter(|(_, line)| line.starts_with('#'));
    headings
        .map(|(_, line)| {
            let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
            title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
        })
        .collect()
}

/// Returns the path of a link, which is relative to the folder of its page.
fn resolve(page: &Path, link: &str) -> PathBuf {
    let mut path = page.parent().unwrap_or(Path::new("")).to_owned();
    for part in Path::new(link).components() {
        if part == Component::ParentDir {
            path.pop();
        } else {
            path.push(part);
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documentation_links_need_a_file_and_a_heading() {
        let complaints = |link: &str| {
            let documents = BTreeMap::from([
                ("README.md".into(), format!("# A\n[x](docs/a.md), {link}")),
                ("docs/a.md".into(), "## Is it `up`?\n```sh\n# no heading\n```\n".to_owned()),
            ]);
            let mut complaints = Vec::new();
            let exists = |path: &Path| documents.contains_key(path) || path == Path::new("LICENSE");
            check_documents(&documents, &exists, &mut complaints);
            complaints
        };
        for good in
            ["[a](docs/a.md#is-it-up)", "[a](#a)", "[a](docs/../LICENSE)", "[a](https://a.test/b)"]
        {
            assert_eq!(complaints(good), [""; 0], "{good}");
        }
        for bad in ["[a](docs/b.md)", "[a](docs/a.md#up)", "[a](docs/a.md#no-heading)", "[a](#b)"] {
            assert_eq!(complaints(bad).len(), 1, "{bad}");
        }
    }

    #[test]
    fn documentation_pages_must_be_listed() {
        let documents = BTreeMap::from([("docs/dev/a.md".into(), String::new())]);
        let mut complaints = Vec::new();
        check_documents(&documents, &|_| true, &mut complaints);
        assert_eq!(complaints, ["CONTRIBUTING.md does not list docs/dev/a.md"]);
    }
}
