//! Keys and values as text.
//!
//! Upstream: `cmd/bbolt/command/utils.go` of bbolt (1.5.1).

use cmdline::Failure;
use gotext::strconv;
pub(super) use gotext::strconv::hex;
use sha256::Sha256;

/// A format of keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// Text if all of it can be printed, or else hexadecimal.
    Auto,
    /// A quoted text.
    AsciiEncoded,
    Hex,
    /// The bytes as they are.
    Bytes,
    /// Only length and hash.
    Redacted,
}

impl Format {
    pub(super) fn parse(name: &str) -> Result<Self, Failure> {
        Ok(match name {
            "auto" => Self::Auto,
            "ascii-encoded" => Self::AsciiEncoded,
            "hex" => Self::Hex,
            "bytes" => Self::Bytes,
            "redacted" => Self::Redacted,
            _ => return Err(Failure::error(format!("formatBytes: unsupported format: {name}"))),
        })
    }

    pub(super) fn show(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Self::Auto if is_printable(bytes) => bytes.to_vec(),
            Self::Auto | Self::Hex => hex(bytes).into_bytes(),
            Self::AsciiEncoded => strconv::quote(bytes).into_bytes(),
            Self::Bytes => bytes.to_vec(),
            Self::Redacted => {
                let hash = hex(&Sha256::digest(bytes));
                format!("<redacted len:{} sha256:{hash}>", bytes.len()).into_bytes()
            }
        }
    }
}

/// A key in the content of a page: quoted, or hexadecimal if it cannot be printed.
pub(super) fn key(bytes: &[u8]) -> String {
    if is_printable(bytes) { strconv::quote(bytes) } else { hex(bytes) }
}

/// Parses hexadecimal digits.
pub(super) fn parse_hex(text: &[u8]) -> Result<Vec<u8>, Failure> {
    let digit = |&byte: &u8| {
        char::from(byte).to_digit(16).ok_or_else(|| {
            let shown = char::from(byte).escape_default();
            Failure::error(format!("encoding/hex: invalid byte: U+{byte:04X} '{shown}'"))
        })
    };
    let digits = text.iter().map(digit).collect::<Result<Vec<u32>, _>>()?;
    let (pairs, []) = digits.as_chunks() else {
        return Err(Failure::error("encoding/hex: odd length hex string"));
    };
    Ok(pairs.iter().filter_map(|[high, low]| u8::try_from(high * 16 + low).ok()).collect())
}

fn is_printable(bytes: &[u8]) -> bool {
    std::str::from_utf8(bytes).is_ok_and(|text| text.chars().all(strconv::is_print))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bbolt_shows_keys_and_values_in_all_formats() {
        let show = |format: &str, bytes: &[u8]| {
            String::from_utf8(Format::parse(format).unwrap_or(Format::Auto).show(bytes)).unwrap()
        };
        assert_eq!(show("auto", b"a \"b\""), "a \"b\"");
        assert_eq!(show("auto", b"a\n"), "610a");
        assert_eq!(show("ascii-encoded", b"a\n"), "\"a\\n\"");
        assert_eq!(show("hex", b"a"), "61");
        assert_eq!(show("bytes", b"a\n"), "a\n");
        assert_eq!(
            show("redacted", b""),
            "<redacted len:0 sha256:e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855>"
        );
        assert!(Format::parse("x").is_err());
        assert_eq!(parse_hex(b"6aFF").unwrap(), [0x6a, 0xff]);
        assert!(parse_hex(b"6").is_err() && parse_hex(b"xx").is_err());
    }
}
