//! Checks that every flag of the table, under all its names, means the same on the command line, in the environment and in the
//! configuration file.

use std::collections::BTreeSet;
use std::fmt::Debug;

use super::table::{FLAGS, Flag, KEY_ALIASES, Kind, find, names};
use super::*;

/// A value that is not the default, as on the command line, and the same in YAML.
fn example(flag: &Flag) -> (String, String) {
    let same = |text: &str| (text.to_owned(), format!("{text:?}"));
    match (flag.name, flag.kind) {
        ("cors", _) => same("http://a.example:7"),
        ("feature-gates", _) => same("InitialCorruptCheck=true"),
        ("emulated-version" | "initial-cluster-version", _) => same("3.6"),
        (_, Kind::Text) => same("some text"),
        (_, Kind::Bool) => {
            let other = if flag.default == "true" { "false" } else { "true" };
            (other.to_owned(), other.to_owned())
        }
        (_, Kind::Unsigned(_) | Kind::Signed) => ("7".to_owned(), "7".to_owned()),
        (_, Kind::Duration) => ("1m0.5s".to_owned(), "60500000000".to_owned()),
        (_, Kind::Urls) => same("http://127.0.0.1:7,http://127.0.0.1:8"),
        (_, Kind::List) => ("a,b".to_owned(), "[a, b]".to_owned()),
        (_, Kind::OneOf(words)) => same(words.iter().find(|word| **word != flag.default).unwrap()),
    }
}

/// The parsed value of a flag, so that the notations of different sources compare equal; or why there is none.
fn meant<E: Debug>(flag: &Flag, read: Result<Values, E>) -> String {
    let values = match read {
        Ok(values) => values,
        Err(why) => return format!("{why:?}"),
    };
    let Some(given) = values.get(flag.name) else { return "it is not set".to_owned() };
    let value = given.value.as_str();
    match flag.kind {
        Kind::Duration => format!("{:?}", go::nanoseconds(value)),
        Kind::Unsigned(_) | Kind::Signed => format!("{:?}", go::integer(value)),
        Kind::Bool => format!("{:?}", go::boolean(value)),
        Kind::Text | Kind::Urls | Kind::List | Kind::OneOf(_) => format!("{value:?}"),
    }
}

/// A YAML document with this key; `a.b` becomes a mapping in a mapping.
fn document(key: &str, value: &str) -> String {
    match key.split_once('.') {
        Some((group, key)) => format!("{group}:\n  {key}: {value}\n"),
        None => format!("{key}: {value}\n"),
    }
}

#[test]
fn flag_means_the_same_in_arguments_environment_and_config_file() {
    let (mut in_files, mut differences) = (0, Vec::new());
    // `--version` only prints.
    for name in names().filter(|name| *name != "version") {
        let flag = find(name).unwrap();
        let (value, in_yaml) = example(flag);
        let arguments = |args: &[String]| meant(flag, parse::arguments(args, None));
        let variable = variable(name);
        let mut values = Values::new();
        let merged = env::merge(&[(variable.clone(), value.clone())], &mut values);
        let told = matches!(merged.as_deref(), Ok([Notice::EnvironmentUsed { name, .. }]) if *name == variable);
        if !told {
            differences.push(format!("{variable}={value}: {merged:?}"));
        }
        let mut found = vec![
            (format!("--{name}={value}"), arguments(&[format!("--{name}={value}")])),
            (format!("{variable}={value}"), meant::<()>(flag, Ok(values))),
        ];
        if flag.kind != Kind::Bool {
            let apart = arguments(&[format!("-{name}"), value.clone()]);
            found.push((format!("-{name} {value}"), apart));
        }
        // An old name is a key too if the current name is one.
        let key = if name == flag.name { flag.key } else { flag.key.map(|_| name) };
        let aliases = KEY_ALIASES.iter().filter(|(_, old)| *old == name).map(|(key, _)| *key);
        for key in key.into_iter().chain(aliases) {
            in_files += 1;
            for key in [key.to_owned(), key.to_uppercase()] {
                let text = document(&key, &in_yaml);
                let read = file::read(text.as_bytes(), None).and_then(|(values, notices)| {
                    if notices.is_empty() { Ok(values) } else { Err(format!("{notices:?}").into()) }
                });
                found.push((text, meant(flag, read)));
            }
        }
        let expected = match flag.kind {
            Kind::Duration => "Ok(60500000000)".to_owned(),
            Kind::Unsigned(_) | Kind::Signed => "Some(7)".to_owned(),
            Kind::Bool => format!("Some({value})"),
            Kind::Text | Kind::Urls | Kind::List | Kind::OneOf(_) => format!("{value:?}"),
        };
        let differing = found.into_iter().filter(|(_, found)| *found != expected);
        differences
            .extend(differing.map(|(given, found)| format!("{given}: {found}, not {expected}")));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
    assert!(in_files * 10 > names().count() * 9, "{in_files} of {}", names().count());
}

#[test]
fn next_release_inherits_the_flags_and_file_keys_of_the_newest() {
    let (newest, next) = (Version::NEWEST, Version::NEWEST.one_above());
    assert!(env::has_flag(next, "data-dir") && !env::has_flag(next, "enable-v2"));
    for name in names() {
        assert_eq!(env::has_flag(next, name), env::has_flag(newest, name), "--{name}");
        let flag = find(name).unwrap();
        let Some(key) = flag.key else { continue };
        let key = if name == flag.name { key } else { name };
        // An invalid value shows whether the version knows the key: it is an error only then.
        for value in [example(flag).1.as_str(), "{a: b}"] {
            let text = document(key, value);
            let read = |version| format!("{:?}", file::read(text.as_bytes(), Some(version)));
            assert_eq!(read(next), read(newest), "{text}");
        }
    }
    assert!(file::read(b"data-dir: {a: b}", Some(next)).is_err());
}

/// The ways in which editors save a document, and in which people write it.
fn saved(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let utf16 = |unit: fn(u16) -> [u8; 2]| {
        format!("\u{feff}{text}").encode_utf16().flat_map(unit).collect::<Vec<u8>>()
    };
    vec![
        ("as it is", text.into()),
        ("with a byte-order mark", format!("\u{feff}{text}").into()),
        ("as UTF-16, little-endian", utf16(u16::to_le_bytes)),
        ("as UTF-16, big-endian", utf16(u16::to_be_bytes)),
        ("with CRLF", text.replace('\n', "\r\n").into()),
        ("with CR", text.replace('\n', "\r").into()),
        ("with spaces at the ends of lines", text.replace('\n', "  \n").into()),
        ("with tabs at the ends of lines", text.replace('\n', "\t\n").into()),
        ("with tabs after colons", text.replace(": ", ":\t").into()),
        (
            "with several tabs after colons, and CRLF",
            text.replace(": ", ":\t\t").replace('\n', "\r\n").into(),
        ),
        ("with comments", format!("# a\n\n{}", text.replace('\n', " # b: c\n")).into()),
        ("without a final line end", text.trim_end().into()),
        ("without a final line end, with CRLF", text.trim_end().replace('\n', "\r\n").into()),
        ("with empty lines at the end", format!("{text}\n \n\t\n").into()),
    ]
}

#[test]
fn config_file_means_the_same_however_it_is_saved() {
    let mut differences = Vec::new();
    for flag in FLAGS {
        let Some(key) = flag.key else { continue };
        let (value, in_yaml) = example(flag);
        let expected = meant(flag, parse::arguments(&[format!("--{}={value}", flag.name)], None));
        for in_yaml in [in_yaml.as_str(), in_yaml.trim_matches('"')] {
            for (way, bytes) in saved(&document(key, in_yaml)) {
                let found = meant(flag, file::read(&bytes, None).map(|(values, _)| values));
                if found != expected {
                    differences.push(format!("{key}: {in_yaml} {way}: {found}, not {expected}"));
                }
            }
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// The names have only capitals, digits and underscores, as a shell requires, and no two flags share a variable.
#[test]
fn environment_variable_names_are_those_of_etcd_and_unique() {
    let mut variables = BTreeSet::new();
    for name in names() {
        let variable = variable(name);
        let spelt: String = name
            .chars()
            .map(|letter| if letter == '-' { '_' } else { letter.to_ascii_uppercase() })
            .collect();
        assert_eq!(variable, format!("ETCD_{spelt}"));
        let is_word = |byte: u8| byte == b'_' || byte.is_ascii_uppercase() || byte.is_ascii_digit();
        assert!(variable.bytes().all(is_word), "{variable}");
        assert!(env::is_known(&variable), "{variable}");
        assert!(variables.insert(variable), "{name}");
    }
    for (name, variable) in [
        ("name", "ETCD_NAME"),
        ("listen-client-http-urls", "ETCD_LISTEN_CLIENT_HTTP_URLS"),
        ("experimental-initial-corrupt-check", "ETCD_EXPERIMENTAL_INITIAL_CORRUPT_CHECK"),
        ("v2-deprecation", "ETCD_V2_DEPRECATION"),
    ] {
        assert!(variables.contains(variable) && env::variable(name) == variable, "{name}");
    }
    assert_eq!(FLAGS.iter().map(|flag| flag.name).collect::<BTreeSet<_>>().len(), FLAGS.len());
}
