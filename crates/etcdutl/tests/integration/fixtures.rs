//! Data directories of real etcd, put together from the fixtures of `wal` and `backend`.

use std::fs;
use std::path::{Path, PathBuf};

/// The database of a member of etcd 3.5.30 with keys, leases, users and an alarm, at revision 101.
pub(crate) const DATABASE: &[u8] =
    include_bytes!("../../../storage/backend/tests/fixtures/rich-3.5.30.db");
/// The database of a member that was killed before it committed a row.
pub(crate) const KILLED_DATABASE: &[u8] =
    include_bytes!("../../../storage/backend/tests/fixtures/killed-3.5.30.db");
/// The database of a member of another cluster.
pub(crate) const OTHER_DATABASE: &[u8] =
    include_bytes!("../../../storage/backend/tests/fixtures/cluster-3.5.30-c3.db");

/// The only segment of the logs.
pub(crate) const SEGMENT: &str = "0000000000000000-0000000000000000.wal";

/// Writes the data directory of the member with [`DATABASE`].
pub(crate) fn write_member(data: &Path) {
    write("rich-3.5.30", data);
}

/// Writes a data directory. Its log has little reserved space behind the records.
pub(crate) fn write(name: &str, data: &Path) {
    let storage = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../storage");
    for dir in ["member/snap", "member/wal"] {
        fs::create_dir_all(data.join(dir)).unwrap();
    }
    let database = storage.join(format!("backend/tests/fixtures/{name}.db"));
    fs::write(data.join("member/snap/db"), fs::read(database).unwrap()).unwrap();
    for entry in fs::read_dir(storage.join("wal/tests/fixtures").join(name)).unwrap() {
        let path = entry.unwrap().path();
        let file = path.file_name().unwrap().to_str().unwrap();
        let bytes = fs::read(&path).unwrap();
        match file.strip_suffix(".packed") {
            Some(segment) => fs::write(data.join("member/wal").join(segment), unpack(&bytes)),
            None => fs::write(data.join("member/snap").join(file), bytes),
        }
        .unwrap();
    }
}

/// Unpacks a segment, whose format `wal/tests/fixtures/README.md` describes, with few of the zeros at its end.
fn unpack(packed: &[u8]) -> Vec<u8> {
    let mut rest = &packed[8..];
    let mut take = |count: usize| {
        let (taken, left) = rest.split_at(count.min(rest.len()));
        rest = left;
        taken
    };
    let number = |bytes: &[u8]| u32::from_le_bytes(bytes.try_into().unwrap()) as usize;
    let mut unpacked = Vec::new();
    while let length @ [_, ..] = take(4) {
        unpacked.extend_from_slice(take(number(length)));
        let run = number(take(4));
        let byte = take(1)[0];
        let run = if byte == 0 { run.min(1 << 16) } else { run };
        unpacked.resize(unpacked.len() + run, byte);
    }
    unpacked
}
