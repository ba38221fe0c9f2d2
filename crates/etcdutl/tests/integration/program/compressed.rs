//! Compressed backups.

use std::fs;
use std::io::Write as _;

use flate2::Compression;
use flate2::write::{DeflateEncoder, GzEncoder};
use rawzip::{CompressionMethod, ZipArchiveWriter};

use super::{etcdutl, folder};

/// Compresses in two members, as `pigz -i` or `cat a.gz b.gz` do.
fn gzip(data: &[u8]) -> Vec<u8> {
    let member = |part: &[u8]| {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(part).unwrap();
        encoder.finish().unwrap()
    };
    [member(&data[..5000]), member(&data[5000..])].concat()
}

/// Compresses in two frames after a skippable one, as `pzstd` does.
fn zstd(data: &[u8]) -> Vec<u8> {
    let skippable = vec![0x50, 0x2a, 0x4d, 0x18, 2, 0, 0, 0, 7, 7];
    let frame = |part: &[u8]| {
        let mut encoder = zstd::Encoder::new(Vec::new(), 1).unwrap();
        encoder.include_checksum(true).unwrap();
        encoder.write_all(part).unwrap();
        encoder.finish().unwrap()
    };
    [skippable, frame(&data[..5000]), frame(&data[5000..])].concat()
}

fn zip(files: &[&[u8]]) -> Vec<u8> {
    let mut output = Vec::new();
    let mut archive = ZipArchiveWriter::new(&mut output);
    for (data, name) in files.iter().zip(["a", "b"]) {
        let file = archive.new_file(name).compression_method(CompressionMethod::DEFLATE);
        let (mut entry, config) = file.start().unwrap();
        let mut writer = config.wrap(DeflateEncoder::new(&mut entry, Compression::fast()));
        writer.write_all(data).unwrap();
        let (encoder, descriptor) = writer.finish().unwrap();
        encoder.finish().unwrap();
        entry.finish(descriptor).unwrap();
    }
    archive.finish().unwrap();
    output
}

#[test]
fn every_command_reads_compressed_backups() {
    let folder = folder();
    let path = |name: &str| folder.path().join(name);
    let backup = fs::read(path("backup")).unwrap();
    let results = |format: &str, content: &[u8]| {
        fs::write(path("file"), content).unwrap();
        let outputs = [
            "snapshot status file".to_owned(),
            "check data file".to_owned(),
            "hashkv file".to_owned(),
            "db file".to_owned(),
            "bbolt check file".to_owned(),
            "bbolt page file 0".to_owned(),
            format!("snapshot restore file --data-dir {format}"),
            format!("hashkv {format}/member/snap/db"),
            format!("bbolt surgery freelist abandon file --output {format}.db"),
            format!("hashkv {format}.db"),
        ];
        outputs.map(|line| {
            let (code, out, err) = etcdutl(&folder, &line);
            assert_eq!(code, 0, "{format}: {line}: {out}{err}");
            out
        })
    };
    let expected = results("plain", &backup);
    assert_eq!(results("gzip", &gzip(&backup)), expected);
    assert_eq!(results("zstd", &zstd(&backup)), expected);
    assert_eq!(results("zip", &zip(&[b"state of the cluster", &backup])), expected);
}

#[test]
fn damaged_and_unsupported_compressed_files_are_named() {
    let folder = folder();
    let backup = fs::read(folder.path().join("backup")).unwrap();
    let cut = |data: Vec<u8>| data[..data.len() - 30].to_vec();
    let wrong_checksum = |mut data: Vec<u8>| {
        *data.last_mut().unwrap() ^= 1;
        data
    };
    // The header of a frame that needs a window of 1 TiB.
    let huge_window = vec![0x28, 0xb5, 0x2f, 0xfd, 0, 30 << 3, 0, 0, 0];
    for (content, check_code, expected) in [
        (cut(gzip(&backup)), 16, "decompress file (gzip): "),
        (cut(zstd(&backup)), 16, "decompress file (zstd): "),
        (wrong_checksum(zstd(&backup)), 16, "(zstd): Restored data doesn't match checksum"),
        (huge_window, 16, "decompress file (zstd): "),
        (cut(zip(&[&backup])), 16, "decompress file (zip): "),
        (zip(&[b"text"]), 16, "(zip): the archive has no etcd snapshot"),
        (zip(&[&backup, &backup]), 16, "(zip): the archive has several databases"),
        (b"\xfd7zXZ\0\0".to_vec(), 1, "(xz): only gzip, zstd and zip are supported"),
    ] {
        fs::write(folder.path().join("file"), content).unwrap();
        for (line, expected_code) in [
            ("snapshot restore file --skip-hash-check --data-dir new", 1),
            ("check data file", check_code),
        ] {
            let (code, out, err) = etcdutl(&folder, line);
            let text = out + &err;
            assert!(code == expected_code && text.contains(expected), "{line}: {code} {text}");
        }
        assert!(!folder.path().join("new").exists(), "{expected}");
    }
}
