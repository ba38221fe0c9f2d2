//! Numbers, booleans and quoted strings.

use std::time::Duration;

use data_encoding::HEXLOWER;
use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};

/// `%q` of a string that may hold any bytes: invalid UTF-8 becomes `\xNN`.
///
/// The tables of `unicode-properties` decide which characters are printable. They may differ from Go's for recent additions to Unicode.
pub fn quote(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() + 2);
    text.push('"');
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            push_quoted(&mut text, c);
        }
        push_escaped(&mut text, chunk.invalid());
    }
    text.push('"');
    text
}

/// `%x` of bytes.
pub fn hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(bytes)
}

/// Appends each byte as `\xNN`.
pub fn push_escaped(text: &mut String, bytes: &[u8]) {
    let digit = |number: u8| char::from(b"0123456789abcdef"[usize::from(number & 0xf)]);
    for byte in bytes {
        text.push_str("\\x");
        text.push(digit(byte >> 4));
        text.push(digit(*byte));
    }
}

fn push_quoted(text: &mut String, c: char) {
    match c {
        '"' => text.push_str("\\\""),
        '\\' => text.push_str("\\\\"),
        ' '..='~' => text.push(c),
        '\x07' => text.push_str("\\a"),
        '\x08' => text.push_str("\\b"),
        '\x0c' => text.push_str("\\f"),
        '\n' => text.push_str("\\n"),
        '\r' => text.push_str("\\r"),
        '\t' => text.push_str("\\t"),
        '\x0b' => text.push_str("\\v"),
        c if is_print(c) => text.push(c),
        c if c.is_ascii() => push_escaped(text, c.encode_utf8(&mut [0]).as_bytes()),
        c if u32::from(c) < 0x1_0000 => text.push_str(&format!("\\u{:04x}", u32::from(c))),
        c => text.push_str(&format!("\\U{:08x}", u32::from(c))),
    }
}

/// Printable as `unicode.IsPrint`: graphic, and no space but the ASCII one.
pub fn is_print(c: char) -> bool {
    if c.is_ascii() {
        return !c.is_ascii_control();
    }
    let group = c.general_category_group();
    group != GeneralCategoryGroup::Separator && group != GeneralCategoryGroup::Other
}

/// Reads a Go string literal, `"..."` with escapes or `` `...` ``, at the start of the text: the value and what follows it.
pub fn unquote_prefix(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    match text.split_first()? {
        (b'`', rest) => {
            let end = rest.iter().position(|byte| *byte == b'`')?;
            let (value, rest) = rest.split_at_checked(end)?;
            Some((value.to_vec(), rest.get(1..)?))
        }
        (b'"', rest) => unquote_double(rest),
        _ => None,
    }
}

fn unquote_double(mut rest: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut value = Vec::new();
    loop {
        let (first, tail) = rest.split_first()?;
        rest = tail;
        match first {
            b'"' => return Some((value, rest)),
            b'\n' => return None,
            b'\\' => {
                let (kind, tail) = rest.split_first()?;
                rest = tail;
                let simple = match kind {
                    b'a' => Some(0x07),
                    b'b' => Some(0x08),
                    b'f' => Some(0x0c),
                    b'n' => Some(b'\n'),
                    b'r' => Some(b'\r'),
                    b't' => Some(b'\t'),
                    b'v' => Some(0x0b),
                    b'\\' | b'"' => Some(*kind),
                    _ => None,
                };
                if let Some(byte) = simple {
                    value.push(byte);
                    continue;
                }
                rest = unquote_number(*kind, rest, &mut value)?;
            }
            byte => value.push(*byte),
        }
    }
}

/// The escapes that name a byte (`\xNN`, `\NNN`) or a character (`\uNNNN`, `\UNNNNNNNN`).
fn unquote_number<'t>(kind: u8, rest: &'t [u8], value: &mut Vec<u8>) -> Option<&'t [u8]> {
    let digits = |from: &'t [u8], count: usize, radix: u32| {
        let (digits, tail) = from.split_at_checked(count)?;
        let digits = str::from_utf8(digits).ok().filter(|text| !text.starts_with('+'))?;
        Some((u32::from_str_radix(digits, radix).ok()?, tail))
    };
    let mut character = |from: &'t [u8], count: usize| {
        let (number, tail) = digits(from, count, 16)?;
        let mut buffer = [0; 4];
        value.extend_from_slice(char::from_u32(number)?.encode_utf8(&mut buffer).as_bytes());
        Some(tail)
    };
    match kind {
        b'u' => character(rest, 4),
        b'U' => character(rest, 8),
        b'x' => {
            let (number, tail) = digits(rest, 2, 16)?;
            value.push(u8::try_from(number).ok()?);
            Some(tail)
        }
        b'0'..=b'7' => {
            let (low, tail) = digits(rest, 2, 8)?;
            value.push(u8::try_from(u32::from(kind - b'0') * 64 + low).ok()?);
            Some(tail)
        }
        _ => None,
    }
}

/// The error of strconv for an invalid number.
pub fn number_error(function: &str, text: &str, what: &str) -> String {
    format!("strconv.{function}: parsing {}: {what}", quote(text.as_bytes()))
}

/// `strconv.ParseInt(text, radix, 64)`; radix 0 reads prefixes (`0x`, `0o`, `0b`, `0`) and underscores.
pub fn parse_int(text: &str, radix: u32) -> Result<i64, String> {
    let fail = |what| Err(number_error("ParseInt", text, what));
    let Some(value) = parse_saturating(text, radix) else { return fail("invalid syntax") };
    i64::try_from(value).or_else(|_| fail("value out of range"))
}

/// Like [`parse_int`], for a caller that checks the range. The magnitude saturates; `None` means invalid syntax.
pub fn parse_saturating(text: &str, radix: u32) -> Option<i128> {
    match text.strip_prefix('-') {
        Some(digits) => parse_magnitude(digits, radix).map(|magnitude| -magnitude),
        None => parse_magnitude(text.strip_prefix('+').unwrap_or(text), radix),
    }
}

/// `strconv.ParseUint(text, radix, 64)`.
pub fn parse_uint(text: &str, radix: u32) -> Result<u64, String> {
    let fail = |what| Err(number_error("ParseUint", text, what));
    let Some(magnitude) = parse_magnitude(text, radix) else { return fail("invalid syntax") };
    u64::try_from(magnitude).or_else(|_| fail("value out of range"))
}

/// Parses digits without a sign. A number that is too large saturates; `None` means invalid syntax.
fn parse_magnitude(digits: &str, radix: u32) -> Option<i128> {
    let (digits, radix) = match radix {
        0 => prefixed(digits),
        radix => (digits.to_owned(), radix),
    };
    if digits.is_empty() {
        return None;
    }
    digits.chars().try_fold(0_i128, |sum, c| {
        let digit = c.to_digit(radix)?;
        Some(sum.saturating_mul(i128::from(radix)).saturating_add(i128::from(digit)))
    })
}

fn prefixed(digits: &str) -> (String, u32) {
    let lower = digits.to_ascii_lowercase();
    let plain = |text: &str| text.replace('_', "");
    if let Some(rest) = lower.strip_prefix("0x") {
        (plain(rest), 16)
    } else if let Some(rest) = lower.strip_prefix("0b") {
        (plain(rest), 2)
    } else if let Some(rest) = lower.strip_prefix("0o") {
        (plain(rest), 8)
    } else if let Some(rest) = lower.strip_prefix('0').filter(|rest| !rest.is_empty()) {
        (plain(rest), 8)
    } else {
        (plain(&lower), 10)
    }
}

/// `strconv.ParseBool`.
pub fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(number_error("ParseBool", text, "invalid syntax")),
    }
}

/// `time.ParseDuration`. Negative durations are read as zero: every duration here is a timeout.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let quote = |text: &str| quote(text.as_bytes());
    let nanos = crate::parse_duration(text).map_err(|error| error.describe(text, quote))?;
    Ok(u64::try_from(nanos).map_or(Duration::ZERO, Duration::from_nanos))
}

#[cfg(test)]
mod tests;
