//! Reads backups that were compressed with gzip, zstd or zip. The first bytes tell the format, not the file's name.
//!
//! Data is decompressed as a stream. The largest buffer is the window of zstd, which the library limits to 128 MiB.
//!
//! Upstream: none.

use std::fmt;
use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt as _;

use flate2::bufread::MultiGzDecoder;
use flate2::read::DeflateDecoder;
use rawzip::{CompressionMethod, FileReader, ZipArchive, ZipArchiveEntryWayfinder};

/// The format of a compressed file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compression {
    Gzip,
    Zstd,
    Zip,
    /// A format that is recognised and not supported, with its name.
    Other(&'static str),
}

impl Compression {
    /// Returns the format of a file; `None` if it is not compressed. A database begins with eight zeros.
    pub(crate) fn detect(file: &File) -> io::Result<Option<Self>> {
        let mut head = [0; 6];
        let count = file.read_at(&mut head, 0)?;
        Ok(match head[..count] {
            [0x1f, 0x8b, ..] => Some(Self::Gzip),
            // `pzstd` begins with a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Some(Self::Zstd),
            [b'P', b'K', 3, 4, ..] | [b'P', b'K', 5, 6, ..] => Some(Self::Zip),
            [0xfd, b'7', b'z', b'X', b'Z', 0] => Some(Self::Other("xz")),
            [b'B', b'Z', b'h', ..] => Some(Self::Other("bzip2")),
            [0x04, 0x22, 0x4d, 0x18, ..] => Some(Self::Other("lz4")),
            _ => None,
        })
    }

    /// Calls `consume` with the decompressed content of a file that has not been read from.
    pub(crate) fn read<T>(
        self,
        file: &File,
        consume: impl FnOnce(&mut dyn Read) -> T,
    ) -> io::Result<T> {
        let source = BufReader::new(file);
        match self {
            Self::Gzip => Ok(consume(&mut MultiGzDecoder::new(source))),
            Self::Zstd => Ok(consume(&mut zstd::Decoder::with_buffer(source)?)),
            Self::Zip => {
                let mut buffer = vec![0; rawzip::RECOMMENDED_BUFFER_SIZE];
                let archive = ZipArchive::from_file(file.try_clone()?, &mut buffer)
                    .map_err(io::Error::other)?;
                let entry = find_database(&archive, &mut buffer)?;
                read_entry(&archive, entry, consume)
            }
            Self::Other(_) => Err(invalid(
                "only gzip, zstd and zip are supported: decompress the file first".to_owned(),
            )),
        }
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gzip => "gzip",
            Self::Zstd => "zstd",
            Self::Zip => "zip",
            Self::Other(name) => name,
        })
    }
}

/// Place and format of a file in a zip archive.
type ZipEntry = (ZipArchiveEntryWayfinder, CompressionMethod);

/// Finds the only database in an archive, which may have other files too.
fn find_database(archive: &ZipArchive<FileReader>, buffer: &mut [u8]) -> io::Result<ZipEntry> {
    let mut found = None;
    let mut entries = archive.entries(buffer);
    while let Some(header) = entries.next_entry().map_err(io::Error::other)? {
        let entry = (header.wayfinder(), header.compression_method());
        if !header.is_dir()
            && read_entry(archive, entry, bootstrap::has_bolt_magic)??
            && found.replace(entry).is_some()
        {
            return Err(invalid("the archive has several databases: extract one".to_owned()));
        }
    }
    found.ok_or_else(|| invalid("the archive has no etcd snapshot, or is encrypted".to_owned()))
}

/// Calls `consume` with the content of a file in an archive. Its length and checksum are compared at its end.
fn read_entry<T>(
    archive: &ZipArchive<FileReader>,
    (place, method): ZipEntry,
    consume: impl FnOnce(&mut dyn Read) -> T,
) -> io::Result<T> {
    let entry = archive.get_entry(place).map_err(io::Error::other)?;
    if method == CompressionMethod::STORE {
        Ok(consume(&mut entry.verifying_reader(entry.reader())))
    } else if method == CompressionMethod::DEFLATE {
        Ok(consume(&mut entry.verifying_reader(DeflateDecoder::new(entry.reader()))))
    } else {
        Err(invalid(format!(
            "compression method {method:?} is not supported: extract the file first"
        )))
    }
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
