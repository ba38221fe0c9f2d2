//! `bbolt`: examines and repairs database files, like the tool of this name.
//!
//! [`read`] has the commands that open a database, [`pages`] those that read single pages, also of a damaged file, and [`surgery`]
//! those that change pages in a copy. Outputs are those of `bbolt`; descriptions of damage are ours.
//!
//! Upstream: `cmd/bbolt/command` of bbolt (1.5.1), which etcdutl has from 3.8 on. Absent: `bench` and `version`.

mod pages;
mod read;
mod surgery;
mod text;

use std::ffi::OsStr;
use std::fmt::Display;
use std::fs;
use std::io::{self, BufWriter, StdoutLock, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Arc;

use cmdline::{Exit, Failure, Flag, Kind, flag, group, leaf};
use gotext::strconv;
use vfs::Dir;
use vfs::real::RealDir;

use crate::files::{failure, owner_of, parent_of};
use crate::input::{Input, Located};
use crate::spec;
use crate::{Invocation, Outcome};

const FORMAT_HELP: &str = "output format: auto, ascii-encoded, hex, bytes or redacted";

const OUTPUT: Flag = flag("output", Kind::Text, "", "file to write; required");
const PAGE_ID: Flag = flag("pageId", Kind::Uint, "0", "number of the page; required");

const CHECK: &[Flag] = &[flag("from-page", Kind::Uint, "0", "check only the tree below this page")];
const COMPACT: &[Flag] = &[
    flag("no-sync", Kind::Bool, "false", "has no effect here: the file is synced once"),
    Flag { short: Some('o'), ..OUTPUT },
    flag("tx-max-size", Kind::Int, "65536", "has no effect here"),
];
const GET: &[Flag] = &[
    flag("format", Kind::Text, "auto", FORMAT_HELP),
    flag("parse-format", Kind::Text, "ascii-encoded", "format of KEY: ascii-encoded or hex"),
];
const KEYS: &[Flag] =
    &[Flag { short: Some('f'), ..flag("format", Kind::Text, "auto", FORMAT_HELP) }];
const PAGE: &[Flag] = &[
    flag("all", Kind::Bool, "false", "print all pages"),
    flag(
        "format-value",
        Kind::Text,
        "auto",
        "format of values: auto, ascii-encoded, hex, bytes or redacted",
    ),
];
const PAGE_ITEM: &[Flag] = &[
    flag("format", Kind::Text, "auto", FORMAT_HELP),
    flag("key-only", Kind::Bool, "false", "print only the key"),
    flag("value-only", Kind::Bool, "false", "print only the value"),
];
const CLEAR_PAGE_ELEMENTS: &[Flag] = &[
    flag("from-index", Kind::Int, "0", "first element to remove, from 0; required"),
    OUTPUT,
    PAGE_ID,
    flag(
        "to-index",
        Kind::Int,
        "0",
        "element after the last one to remove, or -1 for the end of the page; required",
    ),
];
const COPY_PAGE: &[Flag] = &[
    flag("from-page", Kind::Uint, "0", "page to copy; required"),
    OUTPUT,
    flag("to-page", Kind::Uint, "0", "page to overwrite; required"),
];
const META_UPDATE: &[Flag] = &[
    flag(
        "fields",
        Kind::List,
        "",
        "fields to change, such as root:16,pgid:128; also pageSize and freelist",
    ),
    flag("meta-page", Kind::Uint32, "0", "meta page to change: 0 or 1"),
    OUTPUT,
];

/// The table of commands. They are sorted by name.
pub(crate) fn commands() -> spec::Command {
    let file = " <bbolt-file>";
    let freelist = vec![
        leaf("abandon", file, "Removes the free list from both meta pages", &[OUTPUT], |call| {
            run(call, surgery::freelist_abandon)
        })
        .requiring(&["output"]),
        leaf("rebuild", file, "Stores the free list in a file that has none", &[OUTPUT], |call| {
            run(call, surgery::freelist_rebuild)
        })
        .requiring(&["output"]),
    ];
    let meta = vec![
        leaf("update", file, "Changes fields of a meta page", META_UPDATE, |call| {
            run(call, surgery::meta_update)
        })
        .requiring(&["output"]),
        leaf("validate", file, "Checks both meta pages", &[], |call| {
            run(call, surgery::meta_validate)
        }),
    ];
    let surgery = vec![
        leaf("clear-page", file, "Removes all elements of a page", &[OUTPUT, PAGE_ID], |call| {
            run(call, surgery::clear_page)
        })
        .requiring(&["output", "pageId"]),
        leaf(
            "clear-page-elements",
            file,
            "Removes some elements of a page",
            CLEAR_PAGE_ELEMENTS,
            |call| run(call, surgery::clear_page_elements),
        )
        .requiring(&["from-index", "output", "pageId", "to-index"]),
        leaf("copy-page", file, "Copies a page over another one", COPY_PAGE, |call| {
            run(call, surgery::copy_page)
        })
        .requiring(&["from-page", "output", "to-page"]),
        group("freelist", "Changes the stored free list", freelist),
        group("meta", "Examines and changes the meta pages", meta),
        leaf(
            "revert-meta-page",
            file,
            "Reverts the meta page to the state before the last transaction",
            &[OUTPUT],
            |call| run(call, surgery::revert_meta_page),
        )
        .requiring(&["output"]),
    ];
    let commands = vec![
        leaf("buckets", file, "Lists the buckets of a database", &[], |call| {
            run(call, read::buckets)
        }),
        leaf("check", file, "Checks all pages of a database", CHECK, |call| run(call, read::check)),
        leaf(
            "compact",
            " -o <new-file> <bbolt-file>",
            "Compacts a database into a copy without free pages",
            COMPACT,
            |call| run(call, read::compact),
        )
        .requiring(&["output"]),
        leaf("dump", " <bbolt-file> pageid [pageid...]", "Shows the bytes of pages", &[], |call| {
            run(call, pages::dump)
        }),
        leaf("get", " <bbolt-file> [bucket..] key", "Shows the value of a key", GET, |call| {
            run(call, read::get)
        }),
        leaf("info", file, "Shows the page size", &[], |call| run(call, read::info)),
        leaf("inspect", file, "Shows the tree of buckets as JSON", &[], |call| {
            run(call, read::inspect)
        }),
        leaf("keys", " <bbolt-file> <buckets>", "Lists the keys of a bucket", KEYS, |call| {
            run(call, read::keys)
        }),
        leaf("page", " <bbolt-file> [pageid...]", "Shows the content of pages", PAGE, |call| {
            run(call, pages::page)
        }),
        leaf(
            "page-item",
            " <bbolt-file> pageid itemid",
            "Shows an element of a leaf page",
            PAGE_ITEM,
            |call| run(call, pages::page_item),
        ),
        leaf("pages", file, "Lists all pages", &[], |call| run(call, read::pages)),
        leaf("stats", " <bbolt-file> [prefix]", "Shows how buckets use space", &[], |call| {
            run(call, read::stats)
        }),
        group("surgery", "Changes pages in a copy of a database", surgery),
    ];
    group("bbolt", "Examines and repairs database files", commands)
}

/// Runs a command with buffered output.
fn run(
    invocation: &Invocation<'_>,
    command: fn(&Invocation<'_>, &mut Output) -> Outcome,
) -> Outcome {
    let mut out = Output(BufWriter::new(io::stdout().lock()));
    command(invocation, &mut out)?;
    out.0.flush().map_err(reader_gone)
}

/// Standard output, buffered. If its reader is gone, the command ends without a message.
struct Output(BufWriter<StdoutLock<'static>>);

impl Output {
    fn line(&mut self, line: impl Display) -> Outcome {
        writeln!(self.0, "{line}").map_err(reader_gone)
    }

    fn line_of_bytes(&mut self, line: &[u8]) -> Outcome {
        self.0.write_all(line).and_then(|()| self.0.write_all(b"\n")).map_err(reader_gone)
    }
}

fn reader_gone(_: io::Error) -> Failure {
    Failure::silent(Exit::Error)
}

/// Finds a database file, with the errors of `bbolt`.
fn source(path: &[u8]) -> Result<Located, Failure> {
    Ok(input(path)?.locate()?)
}

/// Opens a database file, with the errors of `bbolt`.
fn input(path: &[u8]) -> Result<Input, Failure> {
    let shown = || strconv::quote(path);
    match fs::metadata(Path::new(OsStr::from_bytes(path))) {
        Ok(_) => Input::open(path, "stat"),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(Failure::error(format!("source database file {} doesn't exist", shown())))
        }
        Err(error) => Err(Failure::error(format!(
            "failed to open source database file {}: {}",
            shown(),
            gotext::system_error(&error)
        ))),
    }
}

/// Fails if the file to write is the one to read.
fn check_different(source: &Located, target: &Path) -> Outcome {
    let id = |found: &fs::Metadata| (found.dev(), found.ino());
    match (fs::metadata(&source.shown), fs::metadata(target)) {
        (Ok(source), Ok(target)) if id(&source) == id(&target) => {
            Err(Failure::error("source and destination are the same database file"))
        }
        _ => Ok(()),
    }
}

/// Returns the directory of a file to write, and its name there. A new file gets owner and mode of the file `source`, which it is
/// going to replace.
fn place_of(path: &Path, source: &[u8]) -> Result<(Arc<dyn Dir>, String), Failure> {
    let Some(name) = path.file_name().and_then(OsStr::to_str) else {
        return Err(Failure::error(format!("open {}: has no valid name", path.display())));
    };
    let source = Path::new(OsStr::from_bytes(source));
    let owner = owner_of(source).map_err(|error| failure("stat", source.display(), &error))?;
    let dir = RealDir::open_for_tool(parent_of(path), Some(owner))
        .map_err(|error| failure("open", path.display(), &error))?;
    Ok((dir, name.to_owned()))
}

/// Returns the only argument.
fn one_argument<'i>(invocation: &'i Invocation<'_>) -> Result<&'i [u8], Failure> {
    match invocation.arguments.as_slice() {
        [only] => Ok(only),
        other => Err(Failure::error(format!("accepts 1 arg(s), received {}", other.len()))),
    }
}

/// Returns the first argument and the others, of which there must be at least `others_min`.
fn first_argument<'i>(
    invocation: &'i Invocation<'_>,
    others_min: usize,
) -> Result<(&'i [u8], &'i [Vec<u8>]), Failure> {
    match invocation.arguments.split_first() {
        Some((first, others)) if others.len() >= others_min => Ok((first, others)),
        _ => Err(Failure::error(format!(
            "requires at least {} arg(s), only received {}",
            others_min + 1,
            invocation.arguments.len()
        ))),
    }
}

/// Parses a page number.
fn parse_page(argument: &[u8]) -> Result<u64, Failure> {
    strconv::parse_uint(&String::from_utf8_lossy(argument), 10).map_err(Failure::error)
}
