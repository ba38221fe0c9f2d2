//! The manual as the packages have it: Markdown files, which operators read as plain text.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

use super::tools;

/// Copies the manual to `folder/name`, and the pages that it links to beside it.
pub(super) fn install(root: &Path, folder: &Path, name: &str) -> Result<()> {
    for page in ["CHANGELOG.md", "SECURITY.md"] {
        let text = fs::read_to_string(root.join(page)).with_context(|| format!("read {page}"))?;
        tools::put(&folder.join(page), text.replace("](docs/", &format!("]({name}/")))?;
    }
    copy(&root.join("docs"), &folder.join(name))
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let context = || format!("read {}", from.display());
    if from.is_dir() {
        for entry in fs::read_dir(from).with_context(context)? {
            let entry = entry?;
            copy(&entry.path(), &to.join(entry.file_name()))?;
        }
        Ok(())
    } else if from.extension().is_some_and(|extension| extension == "md") {
        tools::put(to, without_tests(&fs::read_to_string(from).with_context(context)?))
    } else {
        tools::copy(from, to)
    }
}

/// Removes the comments for `tests/manual`. Some destroy a member, and in plain text they look like steps.
fn without_tests(page: &str) -> String {
    let mut text = String::new();
    let mut is_test = false;
    for line in page.split_inclusive('\n') {
        if is_test || line.trim_start().starts_with("<!-- test") {
            is_test = !line.contains("-->");
        } else {
            text.push_str(line);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installed_pages_have_no_commands_of_tests() {
        let page = "a\n<!-- test on etcd-3\nrm data\n\n-->\nb\n   <!-- test: retry -->\nc\n";
        assert_eq!(without_tests(page), "a\nb\nc\n");
    }
}
