//! Checks that the modules of the crate `server` import only from lower layers.
//!
//! The layers are the rows of the table in the crate's documentation, from the top down. The check follows `mod` declarations
//! from `lib.rs`, and finds paths that begin with `crate` or `super`, also in macro calls. It skips items with `#[cfg(test)]`,
//! because a test may start a whole member.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// Returns a message for each upward import, and for each module that is not in the table.
pub(crate) fn check(source: &Path) -> Result<Vec<String>> {
    let root = source.join("lib.rs");
    let text = std::fs::read_to_string(&root).with_context(|| root.display().to_string())?;
    let rows = text.lines().filter_map(|line| line.strip_prefix("//! | `")?.split('`').next());
    let mut checker = Checker { source, layers: rows.collect(), violations: Vec::new() };
    checker.visit_file(&[])?;
    Ok(checker.violations)
}

struct Checker<'a> {
    source: &'a Path,
    /// The top-level modules, highest first.
    layers: Vec<&'a str>,
    violations: Vec<String>,
}

impl Checker<'_> {
    fn visit_file(&mut self, module: &[String]) -> Result<()> {
        let base =
            self.source.join(if module.is_empty() { "lib".into() } else { module.join("/") });
        let flat = base.with_extension("rs");
        let file = if flat.exists() { flat } else { base.join("mod.rs") };
        let text = std::fs::read_to_string(&file).with_context(|| file.display().to_string())?;
        let tokens = text.parse().map_err(|error| anyhow!("{}: {error}", file.display()))?;
        self.visit(module, tokens)
    }

    fn visit(&mut self, module: &[String], tokens: TokenStream) -> Result<()> {
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        let mut rest = tokens.as_slice();
        while let [first, after @ ..] = rest {
            rest = after;
            match (first, after) {
                (TokenTree::Group(attribute), _) if is_cfg_test(attribute) => {
                    let end = after.iter().position(ends_item).map_or(after.len(), |at| at + 1);
                    rest = &after[end..];
                }
                (TokenTree::Group(group), _) => self.visit(module, group.stream())?,
                (TokenTree::Ident(word), [TokenTree::Ident(name), body, after @ ..])
                    if word == "mod" =>
                {
                    rest = after;
                    self.visit_module(&[module, &[name.to_string()]].concat(), body)?;
                }
                (TokenTree::Ident(word), _) if word == "crate" => self.check_path(module, after),
                (TokenTree::Ident(word), _) if word == "super" => {
                    let mut depth = 1;
                    while let Some([TokenTree::Ident(next), after @ ..]) = after_colons(rest)
                        && next == "super"
                    {
                        (depth, rest) = (depth + 1, after);
                    }
                    if depth == module.len() {
                        self.check_path(module, rest);
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn visit_module(&mut self, module: &[String], body: &TokenTree) -> Result<()> {
        if let [name] = module
            && !self.layers.contains(&name.as_str())
        {
            self.violations.push(format!("server::{name} is not in the table in lib.rs"));
        }
        if let TokenTree::Group(group) = body {
            self.visit(module, group.stream())
        } else {
            self.visit_file(module)
        }
    }

    /// Checks the rest of a path that has reached the root of the crate.
    fn check_path(&mut self, module: &[String], rest: &[TokenTree]) {
        let (Some(own), Some([next, ..])) = (module.first(), after_colons(rest)) else { return };
        let targets: Vec<String> = if let TokenTree::Group(list) = next {
            let list: Vec<TokenTree> = list.stream().into_iter().collect();
            let paths = list.split(|token| is_punct(token, ','));
            paths.filter_map(|path| path.first().map(ToString::to_string)).collect()
        } else {
            vec![next.to_string()]
        };
        let row = |name: &str| self.layers.iter().position(|layer| *layer == name);
        // A name without a row is a re-export of `lib.rs`, which is above all modules.
        for target in targets.iter().filter(|target| row(target) < row(own)) {
            let module = module.join("::");
            self.violations
                .push(format!("server::{module} imports crate::{target}, which is above it"));
        }
    }
}

fn is_cfg_test(attribute: &proc_macro2::Group) -> bool {
    attribute.delimiter() == Delimiter::Bracket
        && attribute.stream().to_string().replace(' ', "") == "cfg(test)"
}

fn ends_item(token: &TokenTree) -> bool {
    is_punct(token, ';')
        || matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace)
}

fn is_punct(token: &TokenTree, expected: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == expected)
}

/// Returns the tokens after a leading `::`.
fn after_colons(tokens: &[TokenTree]) -> Option<&[TokenTree]> {
    let [first, second, rest @ ..] = tokens else { return None };
    (is_punct(first, ':') && is_punct(second, ':')).then_some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a crate with the layers `high` and `low`.
    fn violations(high: &str, low: &str, more: &str) -> Vec<String> {
        let dir = tempfile::tempdir().unwrap();
        let lib = format!("//! | `high` | |\n//! | `low` | |\nmod high; mod low; {more}");
        for (name, text) in [("lib.rs", lib.as_str()), ("high.rs", high), ("low.rs", low)] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        check(dir.path()).unwrap()
    }

    #[test]
    fn every_form_of_upward_import_is_found() {
        for low in [
            "use crate::high::A;",
            "use crate::{low::B, high::A};",
            "use super::high::A;",
            "mod inner { use super::super::high::A; }",
            "fn f() { format!(\"{}\", crate::high::a()); }",
            "use crate::Reexported;",
            "#[cfg(test)] mod tests; use crate::high::A;",
        ] {
            assert_eq!(violations("", low, "").len(), 1, "{low}");
        }
    }

    #[test]
    fn downward_imports_tests_and_comments_are_allowed() {
        let low = "/// [`crate::high`]\npub(crate) mod inner { use super::B; }
            #[cfg(test)] mod tests { use crate::high::A; }";
        assert_eq!(violations("use crate::low::B;", low, "pub use crate::high::A;"), [""; 0]);
    }

    #[test]
    fn module_without_a_row_is_reported() {
        assert_eq!(violations("", "", "mod new {}"), ["server::new is not in the table in lib.rs"]);
    }
}
