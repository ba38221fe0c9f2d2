//! Commands that read single pages. They do not open the database, so they work on damaged files too.

use bolt::raw::{PageFile, PageType, RawPage, RawValue};
use cmdline::Failure;
use vfs::OpenMode;

use super::text::{Format, hex, key};
use super::{Output, first_argument, parse_page, source};
use crate::files::failure;
use crate::input::Located;
use crate::{Invocation, Outcome};

const SEPARATOR: &str = "===============================================";

/// Bytes in a line of [`dump`].
const LINE_BYTES: usize = 16;

fn open(path: &[u8]) -> Result<PageFile, Failure> {
    let Located { dir, name, shown } = source(path)?;
    let file = dir.open(&name, OpenMode::Read).map_err(|error| failure("open", &shown, &error))?;
    PageFile::new(file).map_err(Failure::error)
}

/// Parses page numbers. Empty arguments are skipped.
fn parse_pages(arguments: &[Vec<u8>]) -> Result<Vec<u64>, Failure> {
    arguments.iter().filter(|argument| !argument.is_empty()).map(|page| parse_page(page)).collect()
}

pub(super) fn dump(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let (path, pages) = first_argument(invocation, 1)?;
    let pages = parse_pages(pages)?;
    if pages.is_empty() {
        return Err(Failure::error("page id required"));
    }
    let file = open(path)?;
    for (place, &page) in pages.iter().enumerate() {
        if place > 0 {
            out.line(SEPARATOR)?;
        }
        let bytes = file.read_block(page).map_err(Failure::error)?;
        dump_bytes(page * file.page_size(), &bytes, out)?;
    }
    Ok(())
}

/// Prints lines of hexadecimal numbers. Lines that are equal to the one before are left out.
fn dump_bytes(start: u64, bytes: &[u8], out: &mut Output) -> Outcome {
    let mut previous: &[u8] = &[];
    let mut is_skipping = false;
    let last = bytes.len().saturating_sub(LINE_BYTES);
    for (place, line) in bytes.chunks(LINE_BYTES).enumerate() {
        let offset = place * LINE_BYTES;
        let at = start + offset as u64;
        if line == previous && offset != last {
            if !is_skipping {
                out.line(format!("{at:07x} *"))?;
            }
            is_skipping = true;
        } else {
            let words: Vec<String> = line.chunks(2).map(hex).collect();
            out.line(format!("{at:07x} {}", words.join(" ")))?;
            is_skipping = false;
        }
        previous = line;
    }
    out.line("")
}

pub(super) fn page(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let (path, pages) = first_argument(invocation, 0)?;
    let pages = parse_pages(pages)?;
    let is_all = invocation.flags.bool("all");
    if pages.is_empty() && !is_all {
        return Err(Failure::error("page id required"));
    }
    if !pages.is_empty() && is_all {
        return Err(Failure::error("invalid args: either use '--all' or 'pageid...'"));
    }
    let format = Format::parse(&invocation.flags.text("format-value"))?;
    let file = open(path)?;
    if !is_all {
        for (place, &page) in pages.iter().enumerate() {
            if place > 0 {
                out.line(SEPARATOR)?;
            }
            print_page(&file, page, format, out)?;
        }
        return Ok(());
    }
    let mut page = 0;
    while page < file.high_water() {
        if page > 0 {
            out.line(SEPARATOR)?;
        }
        page += print_page(&file, page, format, out)?;
    }
    Ok(())
}

/// Prints a page, or why it cannot be read. Returns the number of pages that it takes.
fn print_page(file: &PageFile, id: u64, format: Format, out: &mut Output) -> Result<u64, Failure> {
    let result = match file.read(id) {
        Ok(page) => print_content(&page, format, out)?.map(|()| u64::from(page.overflow()) + 1),
        Err(error) => Err(error),
    };
    match result {
        Ok(pages) => Ok(pages),
        Err(error) => {
            out.line(format!("Prining page {id} failed: {error}. Continuing..."))?;
            Ok(1)
        }
    }
}

/// Prints the content of a page. Returns an error in the page as the inner result.
fn print_content(
    page: &RawPage,
    format: Format,
    out: &mut Output,
) -> Result<Result<(), String>, Failure> {
    out.line(format!("Page ID:    {}", page.id()))?;
    out.line(format!("Page Type:  {}", page.page_type()))?;
    out.line(format!("Total Size: {} bytes", page.len_bytes()))?;
    out.line(format!("Overflow pages: {}", page.overflow()))?;
    match page.page_type() {
        PageType::Meta => {
            let meta = page.meta();
            out.line(format!("Version:    {}", meta.version))?;
            out.line(format!("Page Size:  {} bytes", meta.page_size))?;
            out.line(format!("Flags:      {:08x}", meta.flags))?;
            out.line(format!("Root:       <pgid={}>", meta.root))?;
            out.line(format!("Freelist:   <pgid={}>", meta.freelist))?;
            out.line(format!("HWM:        <pgid={}>", meta.high_water))?;
            out.line(format!("Txn ID:     {}", meta.tx_id))?;
            out.line(format!("Checksum:   {:016x}", meta.checksum))?;
        }
        PageType::Leaf => {
            out.line(format!("Item Count: {}\n", page.count()))?;
            for index in 0..page.count() {
                let (name, value) = match page.leaf(index) {
                    Ok(element) => element,
                    Err(error) => return Ok(Err(error)),
                };
                let value = match value {
                    RawValue::Plain(value) => format.show(value),
                    RawValue::Bucket { root, sequence } => {
                        format!("<pgid={root},seq={sequence}>").into_bytes()
                    }
                };
                out.line_of_bytes(&[key(name).as_bytes(), b": ", &value].concat())?;
            }
        }
        PageType::Branch => {
            out.line(format!("Item Count: {}\n", page.count()))?;
            for index in 0..page.count() {
                match page.branch(index) {
                    Ok((name, child)) => out.line(format!("{}: <pgid={child}>", key(name)))?,
                    Err(error) => return Ok(Err(error)),
                }
            }
        }
        PageType::Freelist => {
            let pages = match page.free_pages() {
                Ok(pages) => pages,
                Err(error) => return Ok(Err(error)),
            };
            out.line(format!("Item Count: {}", pages.len()))?;
            out.line(format!("Overflow: {}\n", page.overflow()))?;
            for page in pages {
                out.line(page)?;
            }
        }
        PageType::Unknown(_) => return Ok(Ok(())),
    }
    out.line("").map(Ok)
}

pub(super) fn page_item(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let [path, page, item] = invocation.arguments.as_slice() else {
        let text = format!("accepts 3 arg(s), received {}", invocation.arguments.len());
        return Err(Failure::error(text));
    };
    let (page, item) = (parse_page(page)?, parse_page(item)?);
    let flags = &invocation.flags;
    let (key_only, value_only) = (flags.bool("key-only"), flags.bool("value-only"));
    if key_only && value_only {
        let text = "the --key-only or --value-only flag may be set, but not both";
        return Err(Failure::error(text));
    }
    let format = Format::parse(&flags.text("format"))?;
    let page = open(path)?.read(page).map_err(Failure::error)?;
    let item = match usize::try_from(item) {
        Ok(item) if item < page.count() => item,
        _ => {
            return Err(Failure::error(format!(
                "leafPageElement: expected item index less than {}, but got {item}",
                page.count()
            )));
        }
    };
    if page.page_type() != PageType::Leaf {
        return Err(Failure::error(format!(
            "leafPageElement: expected page type of 'leaf', but got '{}'",
            page.page_type()
        )));
    }
    if !value_only {
        out.line_of_bytes(&format.show(page.leaf(item).map_err(Failure::error)?.0))?;
    }
    if !key_only {
        out.line_of_bytes(&format.show(page.leaf_bytes(item).map_err(Failure::error)?))?;
    }
    Ok(())
}
