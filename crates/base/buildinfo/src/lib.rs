//! Gives a binary the commit that it is built from.
//!
//! Use [`commit!`] only in a binary's main file, and pass the value to libraries at run time. The macro includes the files that git
//! changes when `HEAD` moves, so cargo compiles the calling target again after a commit, and nothing else. A build script cannot do
//! that: it belongs to a package, and cargo would also rebuild the package's library, and every crate that uses it.
//!
//! | Source tree | Commit |
//! | --- | --- |
//! | written by `git archive` | the file `archived-commit`, which git fills in because of `.gitattributes` |
//! | a clone or a work tree | `HEAD`; changes that are not committed do not show |
//! | any other, or git is not installed | `unknown` |

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use proc_macro::TokenStream;

/// The file that has the commit in a source archive, from the root of the workspace.
const ARCHIVED_COMMIT: &str = "crates/base/buildinfo/archived-commit";

/// Fixed, because git's own abbreviation depends on the clone, and builds of one commit must be identical.
const DIGITS: usize = 12;

/// Expands to a `&'static str` with the abbreviated commit, or `unknown`. The calling package must be in `crates/`.
#[proc_macro]
pub fn commit(_: TokenStream) -> TokenStream {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
    let source = package.and_then(|package| Source::find(package.ancestors().nth(2)?));
    let Source { commit, watched } =
        source.unwrap_or_else(|| Source { commit: "unknown".to_owned(), watched: Vec::new() });
    let includes: Vec<String> = watched
        .iter()
        .filter_map(|path| Some(format!("const _: &[u8] = include_bytes!({:?});", path.to_str()?)))
        .collect();
    format!("{{ {} {commit:?} }}", includes.concat()).parse().expect("the strings are escaped")
}

/// The origin of a source tree.
struct Source {
    /// The abbreviated commit.
    commit: String,
    /// Existing files, of which at least one changes or disappears when the commit changes.
    watched: Vec<PathBuf>,
}

impl Source {
    fn find(root: &Path) -> Option<Self> {
        Self::from_archive(root).or_else(|| Self::from_repository(root))
    }

    fn from_archive(root: &Path) -> Option<Self> {
        let path = root.join(ARCHIVED_COMMIT);
        let commit = abbreviate(&fs::read_to_string(&path).ok()?)?;
        Some(Self { commit, watched: vec![path] })
    }

    fn from_repository(root: &Path) -> Option<Self> {
        let commit = abbreviate(&rev_parse(root, &["--verify", "HEAD"])?)?;
        // Cargo would rebuild every time for a missing file.
        let file = |name: &str| {
            let path = root.join(rev_parse(root, &["--git-path", name])?);
            path.is_file().then_some(path)
        };
        // This is `HEAD` itself if that is detached.
        let branch = rev_parse(root, &["--symbolic-full-name", "HEAD"])?;
        let mut watched = vec![file("HEAD")];
        if let Some(tables) = file("reftable/tables.list") {
            // A linked work tree has tables of its own, and its branch is in the shared ones.
            let shared = root.join(rev_parse(root, &["--git-common-dir"])?);
            let shared = Some(shared.join("reftable/tables.list")).filter(|path| path.is_file());
            watched.extend([Some(tables), shared]);
        } else if let Some(loose) = file(&branch) {
            watched.push(Some(loose));
        } else {
            // The branch is packed. A commit creates its file, which cannot be watched yet, and writes the reflog. The index is the
            // last resort, because `git add` writes it too.
            watched.extend([file("packed-refs"), file("logs/HEAD").or_else(|| file("index"))]);
        }
        Some(Self { commit, watched: watched.into_iter().flatten().collect() })
    }
}

/// Returns the first digits of a commit ID, or `None` for other text.
fn abbreviate(text: &str) -> Option<String> {
    let digits = text.get(..DIGITS)?;
    digits.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| digits.to_owned())
}

/// Returns the output of `git rev-parse`. Without `--git-dir`, git would find a repository that only surrounds the source tree.
fn rev_parse(root: &Path, arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    command.current_dir(root).args(["--git-dir=.git", "rev-parse"]).args(arguments);
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim_end().to_owned())
}

#[cfg(test)]
mod tests;
