//! The PEM format. Text between blocks is ignored, as in Go. Unlike there, a block may also follow a BOM, an indentation or the end of
//! the block before it, and whatever looks like a part of a block is reported.

use std::ops::Range;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};

pub(super) const BEGIN: &[u8] = b"-----BEGIN ";
const END: &[u8] = b"-----END ";
const DASHES: &[u8] = b"-----";

const MALFORMED: &str = "a PEM block is cut off or malformed";
const BINARY: &str = "it has binary data: it may be DER, UTF-16 without a BOM, or a mix of formats";

/// A block of a PEM file.
#[derive(Debug)]
pub struct Block {
    /// The text after `BEGIN`.
    pub label: String,
    /// The decoded content.
    pub der: Vec<u8>,
    /// Its place in the file, with its last line end.
    pub place: Range<usize>,
    /// Whether `BEGIN` has a line of its own. etcd skips the block otherwise.
    pub is_regular: bool,
}

/// The content of a PEM file.
#[derive(Debug, Default)]
pub struct Blocks {
    /// The well-formed blocks.
    pub found: Vec<Block>,
    /// Why a further block may have been skipped.
    pub problem: Option<&'static str>,
}

/// Parses a PEM text.
#[must_use]
pub fn parse(pem: &[u8]) -> Blocks {
    let (mut blocks, mut is_malformed, mut line_end) = (Blocks::default(), false, 0);
    // Until its end, the content is in Base64.
    let mut open: Option<Block> = None;
    for line in pem.chunk_by(|byte, next| *byte != b'\n' && (*byte != b'\r' || *next == b'\n')) {
        line_end += line.len();
        let mut rest = trim_start(line);
        while !rest.is_empty() {
            if let Some((label, after)) = marker(rest, BEGIN) {
                let start = line_end - rest.len();
                let is_regular =
                    rest.len() == line.len() && after.is_empty() && line.ends_with(b"\n");
                is_malformed |= open
                    .replace(Block { label, der: Vec::new(), place: start..start, is_regular })
                    .is_some();
                rest = after;
            } else if let Some((label, after)) = marker(rest, END) {
                let block = open.take().filter(|block| block.label == label).and_then(|block| {
                    let (der, place) = (
                        STANDARD_NO_PAD.decode(&block.der).ok()?,
                        block.place.start..line_end - after.len(),
                    );
                    Some(Block { der, place, ..block })
                });
                is_malformed |= block.is_none();
                blocks.found.extend(block);
                rest = after;
            } else if let Some(block) = &mut open {
                let (text, after) =
                    rest.split_at(find(rest, END).filter(|at| *at > 0).unwrap_or(rest.len()));
                // A line with a colon is a header.
                if !text.contains(&b':') {
                    block.der.extend(
                        text.iter().filter(|byte| !byte.is_ascii_whitespace() && **byte != b'='),
                    );
                }
                rest = after;
            } else {
                is_malformed |= !rest.starts_with(b"#")
                    && (find(rest, BEGIN).is_some() || find(rest, END).is_some());
                break;
            }
        }
    }
    // Some C programs write the end of their string.
    let is_binary = pem.strip_suffix(&[0]).unwrap_or(pem).iter().any(|byte| *byte < b'\t');
    blocks.problem =
        is_binary.then_some(BINARY).or((is_malformed || open.is_some()).then_some(MALFORMED));
    blocks
}

/// Returns a block as text.
#[must_use]
pub fn encode(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

/// Returns the label of the marker at the start of `text`, and the text after the marker.
fn marker<'a>(text: &'a [u8], prefix: &[u8]) -> Option<(String, &'a [u8])> {
    let rest = text.strip_prefix(prefix)?;
    let (label, after) = rest.split_at(find(rest, DASHES)?);
    Some((String::from_utf8_lossy(label).into_owned(), trim_start(&after[DASHES.len()..])))
}

fn trim_start(text: &[u8]) -> &[u8] {
    let text = text.trim_ascii_start();
    text.strip_prefix(textfile::BOM.as_bytes()).unwrap_or(text).trim_ascii_start()
}

pub(super) fn find(text: &[u8], part: &[u8]) -> Option<usize> {
    text.windows(part.len()).position(|window| window == part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_that_is_commented_out_is_not_read() {
        let text = encode("CERTIFICATE", &[7; 100]);
        let commented: String = text.lines().map(|line| format!("# {line}\n")).collect();
        for (disabled, problem) in [(commented, None), (format!("#{text}"), Some(MALFORMED))] {
            let blocks = parse(format!("{disabled}{text}").as_bytes());
            assert_eq!((blocks.found.len(), blocks.problem), (1, problem));
            assert_eq!(blocks.found[0].place, disabled.len()..disabled.len() + text.len());
        }
    }
}
