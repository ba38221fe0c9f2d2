use std::fmt::Write as _;

use super::*;

/// Compares the whole table with the golden file. Each error has a line: code in 3.5, code in 3.6 where it differs,
/// text. `UPDATE_GOLDEN=1` rewrites the file.
#[test]
fn error_table_matches_the_golden_file() {
    let mut table = String::new();
    for error in Error::ALL {
        let old = format!("{:?}", error.code(5));
        let new = format!("{:?}", error.code(6));
        let codes = if old == new { old } else { format!("{old}/{new}") };
        writeln!(table, "{:<32} {codes:<31} {}", error.name(), error.message()).unwrap();
    }
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/errors.txt");
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(path, &table).unwrap();
    }
    assert_eq!(table, std::fs::read_to_string(path).unwrap());
}

#[test]
fn error_text_identifies_the_error() {
    for &error in Error::ALL {
        assert_eq!(Error::from_message(error.message()), Some(error));
    }
    assert_eq!(Error::from_message("etcdserver: no such text"), None);
}

#[test]
fn error_status_has_the_code_of_the_emulated_version() {
    assert_eq!(Status::from(Error::NotSupportedForLearner).code(), Code::Unavailable);
    assert_eq!(Error::NotSupportedForLearner.status(6).code(), Code::FailedPrecondition);
    // etcd declares ResourceExhausted, but every version sends Unknown.
    assert_eq!(Error::RequestTooManyRequests.status(7).code(), Code::Unknown);
    assert_eq!(
        Error::Compacted.status(5).message(),
        "etcdserver: mvcc: required revision has been compacted"
    );
}
