//! Passwords that come from files, directly or through a variable or a pipe.
//!
//! A BOM and the final line ends belong to the file. They are [trimmed](trim) in the same way for a new password and for a login.

use std::io;
use std::path::Path;

use crate::{BOM, BYTES_MAX, read_bytes, to_utf8};

/// Reads a password file, and [trims](trim) it.
///
/// # Errors
/// The file cannot be read, is too large, or is not text.
pub fn read(path: &Path) -> io::Result<String> {
    let bytes = read_bytes(path, BYTES_MAX)?;
    decode(&bytes).map_err(|cause| io::Error::new(io::ErrorKind::InvalidData, cause))
}

fn decode(bytes: &[u8]) -> Result<String, &'static str> {
    let bytes = to_utf8(bytes)?;
    let text = std::str::from_utf8(&bytes).or(Err("the text is not valid UTF-8"))?;
    Ok(trim(text).to_owned())
}

/// Removes the BOM and the final line ends. Spaces stay: `"\u{feff}a b \r\n"` becomes `"a b "`.
pub fn trim(text: &str) -> &str {
    text.trim_end_matches(['\r', '\n']).trim_start_matches(BOM)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn every_form_of_a_file_gives_the_whole_password(
            password in "[ -~\té😀]{1,20}",
            end in "(\r?\n){0,2}",
        ) {
            let marked = format!("{BOM}{password}{end}");
            let files: [Vec<u8>; 4] = [
                format!("{password}{end}").into(),
                marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                marked.into(),
            ];
            for file in files {
                prop_assert_eq!(&decode(&file).unwrap(), &password);
            }
        }

        #[test]
        fn every_byte_between_the_bom_and_the_final_line_ends_is_sent_or_the_file_is_refused(
            file in prop::string::bytes_regex("([ab #\"\r\n\0\u{feff}]|(?-u:\\xe9)){0,5}").unwrap(),
        ) {
            if let Ok(given) = decode(&file) {
                let text = std::str::from_utf8(&file).unwrap().trim_start_matches(BOM);
                let rest = text.strip_prefix(given.as_str()).unwrap();
                prop_assert!(rest.bytes().all(|byte| b"\r\n".contains(&byte)));
            }
        }
    }
}
