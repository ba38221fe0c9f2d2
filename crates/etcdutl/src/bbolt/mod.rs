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

use gotext::strconv;
use pflag::{Exit, Failure, Flag, Kind, flag, group, leaf as command};
use vfs::Dir;
use vfs::real::RealDir;

use crate::files::{failure, owner_of, parent_of};
use crate::input::{Input, Located};
use crate::spec;
use crate::{Invocation, Outcome};

/// Selects the function that runs a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Buckets,
    Check,
    Compact,
    Dump,
    Get,
    Info,
    Inspect,
    Keys,
    Page,
    PageItem,
    Pages,
    Stats,
    ClearPage,
    ClearPageElements,
    CopyPage,
    FreelistAbandon,
    FreelistRebuild,
    MetaUpdate,
    MetaValidate,
    RevertMetaPage,
}

impl Action {
    /// Flags without which the command does not run.
    pub(crate) fn required_flags(self) -> &'static [&'static str] {
        match self {
            Self::Compact
            | Self::FreelistAbandon
            | Self::FreelistRebuild
            | Self::MetaUpdate
            | Self::RevertMetaPage => &["output"],
            Self::ClearPage => &["output", "pageId"],
            Self::ClearPageElements => &["from-index", "output", "pageId", "to-index"],
            Self::CopyPage => &["from-page", "output", "to-page"],
            Self::Buckets
            | Self::Check
            | Self::Dump
            | Self::Get
            | Self::Info
            | Self::Inspect
            | Self::Keys
            | Self::Page
            | Self::PageItem
            | Self::Pages
            | Self::Stats
            | Self::MetaValidate => &[],
        }
    }
}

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
    let make = |name, arguments, short, flags, action| {
        command(name, arguments, short, flags, spec::Action::Bbolt(action))
    };
    let file = " <bbolt-file>";
    let freelist = vec![
        make(
            "abandon",
            file,
            "Removes the free list from both meta pages",
            &[OUTPUT],
            Action::FreelistAbandon,
        ),
        make(
            "rebuild",
            file,
            "Stores the free list in a file that has none",
            &[OUTPUT],
            Action::FreelistRebuild,
        ),
    ];
    let meta = vec![
        make("update", file, "Changes fields of a meta page", META_UPDATE, Action::MetaUpdate),
        make("validate", file, "Checks both meta pages", &[], Action::MetaValidate),
    ];
    let surgery = vec![
        make(
            "clear-page",
            file,
            "Removes all elements of a page",
            &[OUTPUT, PAGE_ID],
            Action::ClearPage,
        ),
        make(
            "clear-page-elements",
            file,
            "Removes some elements of a page",
            CLEAR_PAGE_ELEMENTS,
            Action::ClearPageElements,
        ),
        make("copy-page", file, "Copies a page over another one", COPY_PAGE, Action::CopyPage),
        group("freelist", "Changes the stored free list", freelist),
        group("meta", "Examines and changes the meta pages", meta),
        make(
            "revert-meta-page",
            file,
            "Reverts the meta page to the state before the last transaction",
            &[OUTPUT],
            Action::RevertMetaPage,
        ),
    ];
    let commands = vec![
        make("buckets", file, "Lists the buckets of a database", &[], Action::Buckets),
        make("check", file, "Checks all pages of a database", CHECK, Action::Check),
        make(
            "compact",
            " -o <new-file> <bbolt-file>",
            "Compacts a database into a copy without free pages",
            COMPACT,
            Action::Compact,
        ),
        make(
            "dump",
            " <bbolt-file> pageid [pageid...]",
            "Shows the bytes of pages",
            &[],
            Action::Dump,
        ),
        make("get", " <bbolt-file> [bucket..] key", "Shows the value of a key", GET, Action::Get),
        make("info", file, "Shows the page size", &[], Action::Info),
        make("inspect", file, "Shows the tree of buckets as JSON", &[], Action::Inspect),
        make("keys", " <bbolt-file> <buckets>", "Lists the keys of a bucket", KEYS, Action::Keys),
        make("page", " <bbolt-file> [pageid...]", "Shows the content of pages", PAGE, Action::Page),
        make(
            "page-item",
            " <bbolt-file> pageid itemid",
            "Shows an element of a leaf page",
            PAGE_ITEM,
            Action::PageItem,
        ),
        make("pages", file, "Lists all pages", &[], Action::Pages),
        make("stats", " <bbolt-file> [prefix]", "Shows how buckets use space", &[], Action::Stats),
        group("surgery", "Changes pages in a copy of a database", surgery),
    ];
    group("bbolt", "Examines and repairs database files", commands)
}

pub(crate) fn run(invocation: &Invocation<'_>, action: Action) -> Outcome {
    let run = match action {
        Action::Buckets => read::buckets,
        Action::Check => read::check,
        Action::Compact => read::compact,
        Action::Dump => pages::dump,
        Action::Get => read::get,
        Action::Info => read::info,
        Action::Inspect => read::inspect,
        Action::Keys => read::keys,
        Action::Page => pages::page,
        Action::PageItem => pages::page_item,
        Action::Pages => read::pages,
        Action::Stats => read::stats,
        Action::ClearPage => surgery::clear_page,
        Action::ClearPageElements => surgery::clear_page_elements,
        Action::CopyPage => surgery::copy_page,
        Action::FreelistAbandon => surgery::freelist_abandon,
        Action::FreelistRebuild => surgery::freelist_rebuild,
        Action::MetaUpdate => surgery::meta_update,
        Action::MetaValidate => surgery::meta_validate,
        Action::RevertMetaPage => surgery::revert_meta_page,
    };
    let mut out = Output(BufWriter::new(io::stdout().lock()));
    run(invocation, &mut out)?;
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
