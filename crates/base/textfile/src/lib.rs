//! Reads the files that people provide: configuration, units, certificates, keys and credentials.
//!
//! Editors add a BOM, write UTF-16 or use other line ends, and shells pass pipes. Each of these gives the same text as a clean file, or an
//! error that names the cause. No error quotes the content, which may be secret.

pub mod password;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
#[cfg(unix)]
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use locks::Mutex;

/// The byte-order mark.
pub const BOM: &str = "\u{feff}";

/// A size limit for files that people write by hand.
pub const BYTES_MAX: u64 = 16 << 20;

/// The last content of each pipe, by its inode. A pipe such as `<(command)` gives its content only once.
static PIPES: Mutex<BTreeMap<(u64, u64), Vec<u8>>> = Mutex::new(BTreeMap::new());

/// Reads and [decodes](decode) a file.
///
/// # Errors
/// The file cannot be read, is too large, or is not text.
pub fn read(path: &Path) -> io::Result<String> {
    decode(&read_bytes(path, BYTES_MAX)?)
        .map_err(|cause| io::Error::new(io::ErrorKind::InvalidData, cause))
}

/// Reads a file as it is. A pipe that is empty gives its last content again.
///
/// # Errors
/// The file cannot be read, or is too large.
pub fn read_bytes(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let pipe = cfg_select! {
        unix => file.metadata().ok().filter(|it| it.file_type().is_fifo()).map(|it| (it.dev(), it.ino())),
        _ => None,
    };
    let Some(pipe) = pipe else { return read_limited(file, bytes_max) };
    // Under the lock, so that two readers do not each get a part.
    let mut pipes = PIPES.lock();
    let (bytes, last) = (read_limited(file, bytes_max)?, pipes.entry(pipe).or_default());
    if !bytes.is_empty() {
        *last = bytes;
    }
    Ok(last.clone())
}

fn read_limited(file: File, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if file.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return Err(io::Error::other(format!("it is larger than {bytes_max} bytes")));
    }
    Ok(bytes)
}

/// Checks that a file with keys is not encrypted by one of the tools that keep secrets in version control.
///
/// # Errors
/// It is encrypted. The error names the tool.
pub fn check_not_encrypted(bytes: &[u8]) -> io::Result<()> {
    const SOPS: &[u8] = b"\"ENC[AES256_GCM,";
    const HEADERS: [(&[u8], &str, &str); 5] = [
        (b"\0GITCRYPT\0", "git-crypt", "git-crypt unlock"),
        (b"$ANSIBLE_VAULT;", "Ansible Vault", "ansible-vault decrypt"),
        (b"age-encryption.org/v1\n", "age", "age --decrypt"),
        (b"-----BEGIN AGE ENCRYPTED FILE-----", "age", "age --decrypt"),
        (b"-----BEGIN PGP MESSAGE-----", "PGP", "gpg --decrypt"),
    ];
    let (tool, command) = match HEADERS.iter().find(|(header, ..)| bytes.starts_with(header)) {
        Some((_, tool, command)) => (*tool, *command),
        None if bytes.starts_with(b"{") && bytes.windows(SOPS.len()).any(|part| part == SOPS) => {
            ("SOPS", "sops decrypt")
        }
        None => return Ok(()),
    };
    let cause = format!("it is encrypted with {tool}; first run `{command}`");
    Err(io::Error::new(io::ErrorKind::InvalidData, cause))
}

/// Returns the text with `\n` as its line end. Files that were joined may each have a BOM, so it is removed from the start of every line.
///
/// # Errors
/// The bytes are neither UTF-8, nor UTF-16 with a BOM.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let bytes = to_utf8(bytes)?;
    let text = std::str::from_utf8(&bytes).map_err(|error| {
        let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        format!("line {line}: the text is not valid UTF-8; save the file as UTF-8")
    })?;
    // Zeros are the sign of UTF-16 without a BOM.
    if text.contains('\0') {
        return Err("control characters are not allowed; save the file as UTF-8".to_owned());
    }
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    Ok(text.split_inclusive('\n').map(|line| line.trim_start_matches(BOM)).collect())
}

/// Converts UTF-16 that begins with a BOM, and leaves any other content as it is.
///
/// # Errors
/// The content begins as UTF-16, but is not valid.
pub fn to_utf8(bytes: &[u8]) -> Result<Cow<'_, [u8]>, &'static str> {
    let text = match bytes {
        [0xFF, 0xFE, rest @ ..] => String::from_utf16le(rest),
        [0xFE, 0xFF, rest @ ..] => String::from_utf16be(rest),
        _ => return Ok(Cow::Borrowed(bytes)),
    };
    match text {
        // U+FFFE is the BOM of the other byte order.
        Ok(text) if !text.contains('\u{fffe}') => Ok(Cow::Owned(text.into_bytes())),
        Ok(_) | Err(_) => Err("the text begins as UTF-16, but is not valid"),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::fd::AsRawFd as _;

    use super::*;

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("{BOM}{text}").encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn joined_files_of_one_encoding_give_the_clean_text() {
        let text = "a: 1\nb: 2\n";
        let (little, big) = (utf16(text, u16::to_le_bytes), utf16(text, u16::to_be_bytes));
        assert!(decode(&[&little[..], &big[..]].concat()).is_err());
        assert!(decode(&[text.as_bytes(), &little[..]].concat()).is_err());
        let marked = format!("{BOM}{text}");
        for file in [little, big, marked.into(), text.replace('\n', "\r\n").into()] {
            assert_eq!(decode(&file.repeat(2)), Ok(text.repeat(2)));
        }
    }

    #[test]
    fn utf_16_may_have_any_script() {
        let text = "# あいうえおかきくけこさしすせそたちつてと\nname: é\n";
        assert_eq!(decode(&utf16(text, u16::to_le_bytes)).unwrap(), text);
    }

    #[test]
    fn pipe_can_be_read_twice() {
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(b"content").unwrap();
        drop(writer);
        let path = format!("/dev/fd/{}", reader.as_raw_fd());
        for _ in 0..2 {
            assert_eq!(read(Path::new(&path)).unwrap(), "content");
        }
    }
}
