//! Arguments and environment of the process as text.
//!
//! The operating system accepts any bytes in them, but all flags are text here. So a path that is not UTF-8 is refused, with the name
//! of its flag or variable, instead of being left out or replaced by another path.

use std::ffi::OsString;

/// Advice at the end of each error.
const ADVICE: &str =
    "is not UTF-8; for a path with such a name, use a symbolic link with a UTF-8 name";

/// Returns the arguments as text.
///
/// # Errors
/// The first argument that is not UTF-8 was found. The text is for the operator.
pub fn arguments(arguments: impl IntoIterator<Item = OsString>) -> Result<Vec<String>, String> {
    let mut texts: Vec<String> = Vec::new();
    for argument in arguments {
        match argument.into_string() {
            Ok(text) => texts.push(text),
            Err(argument) => {
                let lossy = argument.to_string_lossy();
                // The value may be a password, so it is not shown.
                let name = match (lossy.split_once('='), texts.last()) {
                    (Some((name, _)), _) if name.starts_with('-') => name,
                    (_, Some(name)) if name.starts_with('-') => name,
                    _ => return Err(format!("argument {} {ADVICE}", texts.len())),
                };
                return Err(format!("the value of {name} {ADVICE}"));
            }
        }
    }
    Ok(texts)
}

/// Returns the environment as text, without other programs' variables that are not UTF-8.
///
/// # Errors
/// The value of a variable that sets a flag is not UTF-8. The text is for the operator.
pub fn environment(
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Vec<(String, String)>, String> {
    let mut texts = Vec::new();
    for (name, value) in variables {
        let Ok(name) = name.into_string() else { continue };
        match value.into_string() {
            Ok(value) => texts.push((name, value)),
            Err(_) if name.starts_with("ETCD_") => {
                return Err(format!("the value of {name} {ADVICE}"));
            }
            Err(_) => {}
        }
    }
    Ok(texts)
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt as _;

    use super::*;

    fn text(bytes: &[u8]) -> OsString {
        OsString::from_vec(bytes.to_vec())
    }

    #[test]
    fn data_dir_argument_that_is_not_utf_8_is_named() {
        let check = |given: &[&[u8]], name: &str| {
            let error = arguments(given.iter().map(|bytes| text(bytes))).unwrap_err();
            assert_eq!(error, format!("{name} {ADVICE}"));
        };
        check(&[b"etcd", b"--data-dir=caf\xe9"], "the value of --data-dir");
        check(&[b"etcd", b"--data-dir", b"caf\xe9"], "the value of --data-dir");
        check(&[b"etcd", b"caf\xe9"], "argument 1");
        assert_eq!(arguments([text("caf\u{e9}".as_bytes())]), Ok(vec!["caf\u{e9}".to_owned()]));
    }

    #[test]
    fn data_dir_variable_that_is_not_utf_8_is_named() {
        let of = |name: &[u8]| environment([(text(name), text(b"caf\xe9"))]);
        assert_eq!(of(b"ETCD_DATA_DIR"), Err(format!("the value of ETCD_DATA_DIR {ADVICE}")));
        assert_eq!(of(b"LESS"), Ok(Vec::new()));
        assert_eq!(of(b"\xe9"), Ok(Vec::new()));
    }
}
