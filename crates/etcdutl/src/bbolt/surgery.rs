//! `bbolt surgery`: repairs in a copy of a database file. The file itself is not changed.

use std::fs;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use bolt::raw::{PageFile, RawMeta, read_meta, write_meta};
use bolt::{Db, Options};
use cmdline::Failure;
use gotext::strconv;
use vfs::{Dir, File, OpenMode};

use super::{Output, input, one_argument, place_of, source};
use crate::files::failure;
use crate::input::Located;
use crate::{Invocation, Outcome};

const ADVICE: &str = "Please consider executing `./bbolt surgery freelist abandon ...`";
const ABANDONED: &str =
    "WARNING: The clearing has abandoned some pages that are not yet referenced from free list.";

/// Copies the source to the new file `--output`, and returns its place. `step` is the name of the command in errors.
fn copy(invocation: &Invocation<'_>, step: &str) -> Result<(Arc<dyn Dir>, String), Failure> {
    let path = one_argument(invocation)?;
    let source = input(path)?;
    let output = invocation.flags.text("output");
    if output.is_empty() {
        return Err(Failure::error(
            "output database path wasn't given, specify output database file path with --output option",
        ));
    }
    let failed = |error: String| Failure::error(format!("[{step}] copy file failed: {error}"));
    // A link without a target exists too.
    if fs::symlink_metadata(&output).is_ok() {
        let quoted = strconv::quote(output.as_bytes());
        return Err(failed(format!("output file {quoted} already exists")));
    }
    source.lock_or_warn();
    let (dir, name) = place_of(Path::new(&output), path)?;
    let copied = source.read(|source| write_copy(source, &dir, &name))?;
    copied.map_err(|error| {
        // Ignored: the error of the copy is more important.
        let _ = dir.remove(&name);
        failed(gotext::system_error(&error))
    })?;
    Ok((dir, name))
}

fn write_copy(source: &mut dyn Read, dir: &Arc<dyn Dir>, name: &str) -> io::Result<()> {
    let copy = dir.open(name, OpenMode::Truncate)?;
    let mut piece = vec![0; 1 << 20];
    let mut offset = 0;
    loop {
        let count = source.read(&mut piece)?;
        if count == 0 {
            return Ok(());
        }
        copy.write_at(&piece[..count], offset)?;
        offset += count as u64;
    }
}

fn open_copy(invocation: &Invocation<'_>, step: &str) -> Result<Arc<dyn File>, Failure> {
    let (dir, name) = copy(invocation, step)?;
    dir.open(&name, OpenMode::ReadWrite).map_err(|error| failure("open", &name, &error))
}

/// Changes pages in a copy, and makes the changes durable.
fn edit<T>(
    invocation: &Invocation<'_>,
    step: &str,
    change: impl FnOnce(&PageFile) -> Result<T, String>,
) -> Result<T, Failure> {
    let copy = open_copy(invocation, step)?;
    let changed = PageFile::new(Arc::clone(&copy)).and_then(|file| change(&file));
    let changed =
        changed.map_err(|error| Failure::error(format!("{step} command failed: {error}")))?;
    sync(&*copy)?;
    Ok(changed)
}

fn sync(copy: &dyn File) -> Outcome {
    copy.sync_all().map_err(|error| failure("sync", "the new file", &error))
}

/// Copies the content of a page, with its overflow pages, to another place.
fn copy_to(file: &PageFile, from: u64, to: u64) -> Result<(), String> {
    let mut page = file.read(from)?;
    page.set_id(to);
    file.write(&page)
}

/// Returns the meta page of the last transaction, 0 or 1, and its content.
fn newest_meta(file: &PageFile) -> Result<(u64, RawMeta), String> {
    let (first, second) = (file.read(0)?.meta(), file.read(1)?.meta());
    Ok(if first.tx_id < second.tx_id { (1, second) } else { (0, first) })
}

pub(super) fn revert_meta_page(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    edit(invocation, "revert-meta-page", |file| {
        let (newest, _) = newest_meta(file)?;
        copy_to(file, 1 - newest, newest)
    })?;
    out.line("The meta page is reverted.")
}

pub(super) fn copy_page(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let page = |name| invocation.flags.int(name).unsigned_abs();
    let (from, to) = (page("from-page"), page("to-page"));
    if from == to {
        let text = format!("'--from-page' and '--to-page' have the same value: {from}");
        return Err(Failure::error(text));
    }
    let has_freelist = edit(invocation, "copy-page", |file| {
        let (_, meta) = newest_meta(file)?;
        copy_to(file, from, to)?;
        Ok(meta.has_freelist())
    })?;
    if has_freelist {
        out.line(format!("WARNING: the free list might have changed.\n{ADVICE}"))?;
    }
    out.line(format!("The page {from} was successfully copied to page {to}"))
}

/// Removes elements of the page that `--pageId` names, and returns its number.
fn clear(
    invocation: &Invocation<'_>,
    step: &str,
    start: i64,
    end: Option<i64>,
    out: &mut Output,
) -> Result<u64, Failure> {
    let id = match invocation.flags.int("pageId") {
        // The meta pages have commands of their own.
        id if id < 2 => {
            return Err(Failure::error(format!("the pageId must be at least 2, but got {id}")));
        }
        id => id.unsigned_abs(),
    };
    let has_abandoned = edit(invocation, step, |file| {
        let mut page = file.read(id).map_err(|error| format!("ReadPage failed: {error}"))?;
        let has_abandoned = page.clear_elements(start, end, file.page_size())?;
        file.write(&page)?;
        Ok(has_abandoned)
    })?;
    if has_abandoned {
        out.line(format!("{ABANDONED}\n{ADVICE}"))?;
    }
    Ok(id)
}

pub(super) fn clear_page(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let page = clear(invocation, "clear-page", 0, None, out)?;
    out.line(format!("The page ({page}) was cleared"))
}

pub(super) fn clear_page_elements(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let (start, end) = (invocation.flags.int("from-index"), invocation.flags.int("to-index"));
    let page = clear(invocation, "clear-page-element", start, (end != -1).then_some(end), out)?;
    out.line(format!("All elements in [{start}, {end}) in page {page} were cleared"))
}

pub(super) fn freelist_abandon(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    edit(invocation, "freelist abandon", |file| {
        (0..2).try_for_each(|id| {
            let mut page = file.read(id)?;
            let mut meta = page.meta();
            meta.abandon_freelist();
            page.set_meta(&meta);
            file.write(&page)
        })
    })?;
    out.line(
        "The freelist was abandoned in both meta pages.\n\
         It may cause some delay on next startup because bbolt needs to scan the whole db to reconstruct the free list.",
    )
}

pub(super) fn freelist_rebuild(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let Located { dir, name, shown } = source(one_argument(invocation)?)?;
    let file = dir.open(&name, OpenMode::Read).map_err(|error| failure("open", shown, &error))?;
    let (_, meta) =
        PageFile::new(file).and_then(|file| newest_meta(&file)).map_err(Failure::error)?;
    if meta.has_freelist() {
        return Err(Failure::error(
            "the file already has freelist, please consider to abandon the freelist to forcibly rebuild it",
        ));
    }
    let (dir, name) = copy(invocation, "freelist rebuild")?;
    let rebuild = || -> Result<(), bolt::Error> {
        let options = Options { sync_freelist: true, grow_bytes: 0, ..Options::default() };
        let mut tx = Db::open(&dir, &name, &options)?.write()?;
        tx.rewrite();
        tx.commit().map(drop)
    };
    rebuild().map_err(|error| {
        Failure::error(format!("[freelist rebuild] open db file failed: {error}"))
    })?;
    out.line("The freelist was successfully rebuilt.")
}

pub(super) fn meta_validate(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let Located { dir, name, shown } = source(one_argument(invocation)?)?;
    let file = dir.open(&name, OpenMode::Read).map_err(|error| failure("open", shown, &error))?;
    let mut offset = 0;
    for page in 0..2 {
        let meta = read_meta_page(&*file, page, offset)?;
        out.line(match meta.validate() {
            Ok(()) => format!("The meta page {page} is valid!"),
            Err(error) => format!("WARNING: The meta page {page} isn't valid: {error}!"),
        })?;
        offset = u64::from(meta.page_size);
    }
    Ok(())
}

fn read_meta_page(file: &dyn File, page: i64, offset: u64) -> Result<RawMeta, Failure> {
    read_meta(file, offset)
        .map_err(|error| Failure::error(format!("read meta page {page} failed: {error}")))
}

pub(super) fn meta_update(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let page = invocation.flags.int("meta-page");
    if page > 1 {
        return Err(Failure::error(format!("invalid meta page id: {page}")));
    }
    let fields = invocation.flags.list("fields");
    let fields = fields.iter().map(|field| Field::parse(field)).collect::<Result<Vec<_>, _>>()?;
    let copy = open_copy(invocation, "meta update")?;
    let page_size = match page {
        0 => 0,
        _ => read_meta_page(&*copy, 0, 0)?.page_size,
    };
    let before = read_meta_page(&*copy, page, u64::from(page_size))?;
    let mut meta = before;
    for field in &fields {
        field.apply(&mut meta);
    }
    meta.repair();
    let is_changed = meta != before || !fields.is_empty();
    if is_changed {
        write_meta(&*copy, u64::from(page_size), &meta).map_err(|error| {
            Failure::error(format!("[meta update] write meta page {page} failed: {error}"))
        })?;
        sync(&*copy)?;
    }
    if page == 1 && page_size != meta.page_size {
        out.line(format!(
            "WARNING: The page size ({page_size}) in the first meta page doesn't match the second meta page ({})",
            meta.page_size
        ))?;
    }
    match is_changed {
        true => out.line(format!("The meta page {page} has been updated!")),
        false => out.line("Nothing changed!"),
    }
}

/// A new value for a field of a meta page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    PageSize(u32),
    Root(u64),
    Freelist(u64),
    HighWater(u64),
}

impl Field {
    /// Parses `name:number`.
    fn parse(text: &str) -> Result<Self, Failure> {
        let (name, value) = match text.split(':').collect::<Vec<_>>()[..] {
            [name, value] => (name, value),
            _ => return Err(Failure::error(format!("invalid key-value pair: {text}"))),
        };
        let invalid = || Failure::error(format!("invalid value {value:?} for field {name:?}"));
        let number = || strconv::parse_uint(value, 10).map_err(|_| invalid());
        Ok(match name {
            "pageSize" => Self::PageSize(u32::try_from(number()?).map_err(|_| invalid())?),
            "root" => Self::Root(number()?),
            "freelist" => Self::Freelist(number()?),
            "pgid" => Self::HighWater(number()?),
            _ => return Err(Failure::error(format!("field {name:?} isn't allowed to be updated"))),
        })
    }

    fn apply(self, meta: &mut RawMeta) {
        match self {
            Self::PageSize(page_size) => meta.page_size = page_size,
            Self::Root(root) => (meta.root, meta.sequence) = (root, 0),
            Self::Freelist(page) => meta.freelist = page,
            Self::HighWater(page) => meta.high_water = page,
        }
    }
}
