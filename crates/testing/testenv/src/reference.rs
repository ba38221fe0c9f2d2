//! Keeps the generated part of a reference page in `docs/` equal to the code.

use std::path::Path;
use std::{env, fs};

/// Rewrites all reference pages. The names of their tests contain `reference_page`.
const COMMAND: &str = "UPDATE_GOLDEN=1 cargo test --workspace --lib reference_page";

/// Checks that the page `docs/{name}` has exactly `generated` below its marker line. The text above the marker is written by hand.
/// If `UPDATE_GOLDEN` is set, the page is rewritten instead.
///
/// # Panics
/// If the page is stale, or has no marker line.
#[track_caller]
pub fn check_reference_page(name: &str, generated: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs").join(name);
    let page = fs::read_to_string(&path).expect("the reference page exists");
    let marker = format!("<!-- The rest of this page is generated from the code: {COMMAND} -->\n");
    let Some((introduction, found)) = page.split_once(&marker) else {
        panic!("docs/{name} lacks this line:\n{marker}");
    };
    if found == generated {
        return;
    }
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, [introduction, &marker, generated].concat())
            .expect("the reference page is writable");
        return;
    }
    let equal_lines = found.lines().zip(generated.lines()).take_while(|(a, b)| a == b).count();
    let [found, generated] =
        [found, generated].map(|text| text.lines().nth(equal_lines).unwrap_or("(the end)"));
    panic!(
        "docs/{name} is stale. Rewrite it with:\n    {COMMAND}\nFirst difference:\npage: {found}\ncode: {generated}"
    );
}
