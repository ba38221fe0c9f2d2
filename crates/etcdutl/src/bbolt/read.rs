//! Commands that open a database and read one state of it.

use std::fs;
use std::path::{Path, PathBuf};

use bolt::{Bucket, BucketUsage, Db, Options, ReadTx};
use cmdline::Failure;
use gotext::strconv;

use super::text::{self, Format};
use super::{Output, check_different, first_argument, one_argument, place_of, source};
use crate::files::failure;
use crate::input::Located;
use crate::{Invocation, Outcome};

/// Deepest nesting of buckets that [`inspect`] shows.
const NESTING_MAX: usize = 64;

fn open(path: &[u8]) -> Result<ReadTx, Failure> {
    open_located(&source(path)?)
}

fn open_located(Located { dir, name, .. }: &Located) -> Result<ReadTx, Failure> {
    let options = Options { read_only: true, ..Options::default() };
    Ok(Db::open(dir, name, &options).map_err(Failure::error)?.read())
}

pub(super) fn buckets(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let tx = open(one_argument(invocation)?)?;
    tx.buckets().map_err(Failure::error)?.into_iter().try_for_each(|name| out.line_of_bytes(name))
}

pub(super) fn check(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let tx = open(one_argument(invocation)?)?;
    let problems = match invocation.flags.int("from-page") {
        0 => tx.check(),
        page => tx.check_from(page.unsigned_abs()),
    };
    if problems.is_empty() {
        return out.line("OK");
    }
    for problem in &problems {
        out.line(problem)?;
    }
    out.line(format!("{} errors found", problems.len()))?;
    Err(Failure::error("invalid value"))
}

pub(super) fn info(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let tx = open(one_argument(invocation)?)?;
    out.line(format!("Page Size: {}", tx.page_size()))
}

pub(super) fn pages(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let tx = open(one_argument(invocation)?)?;
    out.line("ID       TYPE       ITEMS  OVRFLW")?;
    out.line("======== ========== ====== ======")?;
    for page in tx.pages().map_err(Failure::error)? {
        out.line(match page.page_type {
            None => format!("{:<8} {:<10} {:<6} {:<6}", page.id, "free", "", ""),
            Some(page_type) => {
                let overflow = match page.overflow {
                    0 => String::new(),
                    pages => pages.to_string(),
                };
                format!("{:<8} {page_type:<10} {:<6} {overflow:<6}", page.id, page.count)
            }
        })?;
    }
    Ok(())
}

/// Opens a bucket by its path.
fn find<'tx>(tx: &'tx ReadTx, path: &[Vec<u8>]) -> Result<Bucket<'tx>, Failure> {
    let mut found: Option<Bucket<'tx>> = None;
    for name in path {
        let next = match found {
            None => tx.bucket(name),
            Some(bucket) => bucket.bucket(name),
        };
        found =
            Some(next.map_err(Failure::error)?.ok_or_else(|| Failure::error("bucket not found"))?);
    }
    found.ok_or_else(|| Failure::error("bucket is required: bucket required"))
}

pub(super) fn keys(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let (path, buckets) = first_argument(invocation, 1)?;
    let tx = open(path)?;
    let mut cursor = find(&tx, buckets)?.cursor();
    let format = Format::parse(&invocation.flags.text("format"))?;
    while let Some((key, _)) = cursor.next().map_err(Failure::error)? {
        out.line_of_bytes(&format.show(key))?;
    }
    Ok(())
}

pub(super) fn get(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let (path, others) = first_argument(invocation, 2)?;
    let Some((key, buckets)) = others.split_last() else { return Ok(()) };
    let key = match invocation.flags.text("parse-format").as_str() {
        "ascii-encoded" => key.clone(),
        "hex" => text::parse_hex(key)?,
        other => return Err(Failure::error(format!("parseBytes: unsupported format: {other}"))),
    };
    if key.is_empty() {
        return Err(Failure::error("key is required: key required"));
    }
    let tx = open(path)?;
    let Some(value) = find(&tx, buckets)?.get(&key).map_err(Failure::error)? else {
        let (quoted, hex) = (strconv::quote(&key), text::hex(&key));
        return Err(Failure::error(format!(
            "Error key not found for key: {quoted} hex: \"{hex}\""
        )));
    };
    out.line_of_bytes(&Format::parse(&invocation.flags.text("format"))?.show(value))
}

pub(super) fn inspect(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let tx = open(one_argument(invocation)?)?;
    let mut children = Vec::new();
    for name in tx.buckets().map_err(Failure::error)? {
        let Some(bucket) = tx.bucket(name).map_err(Failure::error)? else { continue };
        // Fails if a bucket contains itself.
        bucket.usage().map_err(Failure::error)?;
        children.push(describe(name, bucket, 2)?);
    }
    out.line(structure(b"root", 0, &children, 0))
}

/// Describes a bucket and the buckets in it. `level` is the number of indentations.
fn describe(name: &[u8], bucket: Bucket<'_>, level: usize) -> Result<String, Failure> {
    if level > 2 * NESTING_MAX {
        return Err(Failure::error(format!("buckets are nested more than {NESTING_MAX} deep")));
    }
    let (mut keys, mut children) = (0, Vec::new());
    let mut cursor = bucket.cursor();
    while let Some((key, _)) = cursor.next().map_err(Failure::error)? {
        match bucket.bucket(key).map_err(Failure::error)?.filter(|_| cursor.is_bucket()) {
            Some(child) => children.push(describe(key, child, level + 2)?),
            None => keys += 1,
        }
    }
    Ok(structure(name, keys, &children, level))
}

/// Formats a bucket as indented JSON.
fn structure(name: &[u8], keys: u64, children: &[String], level: usize) -> String {
    let indent = " ".repeat(4 * level);
    let name = backend::schema::to_go_json(&String::from_utf8_lossy(name));
    let mut text =
        format!("{indent}{{\n{indent}    \"name\": {name},\n{indent}    \"keyN\": {keys}");
    if !children.is_empty() {
        text.push_str(&format!(
            ",\n{indent}    \"buckets\": [\n{}\n{indent}    ]",
            children.join(",\n")
        ));
    }
    text.push_str(&format!("\n{indent}}}"));
    text
}

pub(super) fn stats(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let (path, prefix) = match invocation.arguments.as_slice() {
        [path] => (path, &[][..]),
        [path, prefix] => (path, prefix.as_slice()),
        other => {
            let text = format!("accepts between 1 and 2 arg(s), received {}", other.len());
            return Err(Failure::error(text));
        }
    };
    let tx = open(path)?;
    let (mut usage, mut count) = (BucketUsage::default(), 0);
    for name in tx.buckets().map_err(Failure::error)? {
        if !name.starts_with(prefix) {
            continue;
        }
        if let Some(bucket) = tx.bucket(name).map_err(Failure::error)? {
            usage.add(&bucket.usage().map_err(Failure::error)?);
            count += 1;
        }
    }
    out.line(render_stats(&usage, count, u64::from(tx.page_size())).trim_end())
}

fn render_stats(usage: &BucketUsage, count: u64, page_size: u64) -> String {
    let branch_size = (usage.branch_pages + usage.branch_overflow_pages) * page_size;
    let leaf_size = (usage.leaf_pages + usage.leaf_overflow_pages) * page_size;
    let percent = |part: u64, whole: u64| (part * 100).checked_div(whole).unwrap_or_default();
    format!(
        "Aggregate statistics for {count} buckets\n\n\
         Page count statistics\n\
         \tNumber of logical branch pages: {}\n\
         \tNumber of physical branch overflow pages: {}\n\
         \tNumber of logical leaf pages: {}\n\
         \tNumber of physical leaf overflow pages: {}\n\
         Tree statistics\n\
         \tNumber of keys/value pairs: {}\n\
         \tNumber of levels in B+tree: {}\n\
         Page size utilization\n\
         \tBytes allocated for physical branch pages: {branch_size}\n\
         \tBytes actually used for branch data: {} ({}%)\n\
         \tBytes allocated for physical leaf pages: {leaf_size}\n\
         \tBytes actually used for leaf data: {} ({}%)\n\
         Bucket statistics\n\
         \tTotal number of buckets: {}\n\
         \tTotal number on inlined buckets: {} ({}%)\n\
         \tBytes used for inlined buckets: {} ({}%)\n",
        usage.branch_pages,
        usage.branch_overflow_pages,
        usage.leaf_pages,
        usage.leaf_overflow_pages,
        usage.keys,
        usage.depth,
        usage.branch_bytes,
        percent(usage.branch_bytes, branch_size),
        usage.leaf_bytes,
        percent(usage.leaf_bytes, leaf_size),
        usage.buckets,
        usage.inline_buckets,
        percent(usage.inline_buckets, usage.buckets),
        usage.inline_bytes,
        percent(usage.inline_bytes, usage.leaf_bytes),
    )
}

pub(super) fn compact(invocation: &Invocation<'_>, out: &mut Output) -> Outcome {
    let (path, _) = first_argument(invocation, 0)?;
    let target = PathBuf::from(invocation.flags.text("output"));
    let source = source(path)?;
    let before = size_of(&source.shown)?;
    check_different(&source, &target)?;
    let tx = open_located(&source)?;
    let is_new = !target.exists();
    let copied =
        copy_compact(&tx, path, &target).and_then(|()| size_of(&target.display().to_string()));
    if copied.is_err() && is_new {
        // Ignored: the error of the copy is more important.
        let _ = fs::remove_file(&target);
    }
    let after = copied?;
    #[expect(clippy::cast_precision_loss, reason = "two digits are shown")]
    let gain = before as f64 / after as f64;
    out.line(format!("{before} -> {after} bytes (gain={gain:.2}x)"))
}

fn copy_compact(tx: &ReadTx, source: &[u8], target: &Path) -> Outcome {
    // The copy would have valid checksums.
    if let Some(mismatch) = tx.scanner(&[]).finish(&mut |_, _| {}).mismatch {
        return Err(Failure::error(format!(
            "the database is damaged: {mismatch}. {}",
            backend::accept_advice(Path::new(""))
        )));
    }
    let (dir, name) = place_of(target, source)?;
    // Without room to grow, so that the file is as small as possible.
    let options = Options { page_size: tx.page_size(), grow_bytes: 0, ..Options::default() };
    let copy = Db::open(&dir, &name, &options).map_err(Failure::error)?;
    tx.copy_compact(&copy).map_err(Failure::error)
}

fn size_of(path: &str) -> Result<u64, Failure> {
    let found = fs::metadata(path).map_err(|error| failure("stat", path, &error))?;
    Ok(found.len())
}
