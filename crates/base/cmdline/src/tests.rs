use std::time::Duration;

use super::*;

const KNOWN: &[Flag] = &[
    flag("count", Kind::Uint32, "7", "how many"),
    Flag { short: Some('d'), ..flag("debug", Kind::Bool, "false", "say more") },
    flag("endpoints", Kind::List, "a:1", "where"),
    Flag { short: Some('i'), ..flag("interactive", Kind::Bool, "false", "ask") },
    flag("wait", Kind::Duration, "5s", "how long"),
    Flag { short: Some('w'), ..flag("write-out", Kind::Text, "simple", "format") },
];

fn read(line: &str) -> Result<(Flags, String), Error> {
    let arguments: Vec<&str> = line.split_whitespace().collect();
    let (flags, positional) = parse(KNOWN, &arguments)?;
    Ok((flags, String::from_utf8(positional.join(&b' ')).unwrap()))
}

#[test]
fn flags_are_read_in_every_form() {
    for line in [
        "--count 9 --debug --endpoints b,c --write-out json word",
        "--count=9 -d --endpoints=b --endpoints c -wjson word",
        "word --count 1 --count 9 -d=true --endpoints b,c --endpoints= -w=json",
        "-dw json --count=9 --endpoints=b,c -- word",
    ] {
        let (flags, positional) = read(line).unwrap();
        assert_eq!(flags.int("count"), 9, "{line}");
        assert!(flags.bool("debug") && !flags.bool("interactive"), "{line}");
        assert_eq!(flags.list("endpoints"), ["b", "c"], "{line}");
        assert_eq!(flags.text("write-out"), "json", "{line}");
        assert!(flags.is_given("count") && !flags.is_given("wait"), "{line}");
        assert_eq!(flags.duration("wait"), Duration::from_secs(5), "{line}");
        assert_eq!(positional, "word", "{line}");
    }
}

#[test]
fn values_may_begin_with_a_dash_and_words_after_two_dashes_are_no_flags() {
    let (flags, positional) = read("a - --write-out --debug -w -- b -- --debug -- -x").unwrap();
    assert_eq!(flags.text("write-out"), "--");
    assert!(!flags.bool("debug"));
    assert_eq!(positional, "a - b --debug -- -x");
}

#[test]
fn errors_have_the_texts_of_pflag() {
    for (line, text) in [
        ("--bad=1", "unknown flag: --bad"),
        ("--=x", "bad flag syntax: --=x"),
        ("---x", "bad flag syntax: ---x"),
        ("-dxi", "unknown shorthand flag: 'x' in -xi"),
        ("--count", "flag needs an argument: --count"),
        ("-dw", "flag needs an argument: 'w' in -w"),
        (
            "--count x --bad",
            "invalid argument \"x\" for \"--count\" flag: strconv.ParseUint: parsing \"x\": invalid syntax",
        ),
        ("--wait=x", "invalid argument \"x\" for \"--wait\" flag: time: invalid duration \"x\""),
        (
            "-d=x",
            "invalid argument \"x\" for \"-d, --debug\" flag: strconv.ParseBool: parsing \"x\": invalid syntax",
        ),
    ] {
        assert_eq!(read(line).unwrap_err().to_string(), text, "{line}");
    }
    for line in ["--help", "-dh", "-h --bad", "--help=x"] {
        assert_eq!(read(line).unwrap_err(), Error::Help, "{line}");
    }
}

#[test]
fn switch_takes_an_empty_value_only_if_its_default_is_empty() {
    let (flags, _) = parse(&[flag("debug", Kind::Bool, "", "")], &["--debug", "--debug="]).unwrap();
    assert!(!flags.bool("debug"));
    assert!(read("--debug=").is_err());
}

#[test]
fn unsigned_number_must_fit_its_type() {
    assert_eq!(read("--count=+0xffffffff").unwrap().0.int("count"), i64::from(u32::MAX));
    assert!(read("--count=0x100000000").unwrap_err().to_string().ends_with("out of range"));
    assert!(read("--count=-1").unwrap_err().to_string().ends_with("invalid syntax"));
}

#[test]
fn positional_skips_flags_and_their_values() {
    let is_switch = |name: &str| KNOWN.iter().any(|f| f.kind == Kind::Bool && f.is_named_by(name));
    for (line, expected) in [
        ("get key", "get key"),
        ("--count 1 get -d --debug key -w json", "get key"),
        ("--count=1 -wjson get -x value", "get"),
        ("- get -- key", "get"),
    ] {
        let arguments: Vec<&str> = line.split_whitespace().collect();
        let found = positional(&arguments, |name| !is_switch(name));
        let found: Vec<&str> = found.map(|(place, _)| arguments[place]).collect();
        assert_eq!(found.join(" "), expected, "{line}");
    }
}

#[test]
fn usages_have_the_layout_of_pflag() {
    let expected = "      --count uint32        how many (default 7)\n\
                    \x20 -d, --debug               say more\n\
                    \x20     --endpoints strings   where (default [a:1])\n\
                    \x20 -i, --interactive         ask\n\
                    \x20     --wait duration       how long (default 5s)\n\
                    \x20 -w, --write-out string    format (default \"simple\")\n";
    assert_eq!(usages(KNOWN), expected);
}

#[test]
fn variable_has_the_name_of_its_flag() {
    assert_eq!(variable("ETCDCTL_", "dial-timeout"), "ETCDCTL_DIAL_TIMEOUT");
}

/// A program with the command `get`, and the group `lease` with `list`.
fn program() -> Command {
    const GET: &[Flag] = &[
        flag("order", Kind::Choice(&["ascend", "descend"]), "", "direction"),
        flag("prefix", Kind::Bool, "false", "many keys"),
    ];
    let list = leaf("list", "", "Lists leases", &[], |_| Ok(()));
    let get = leaf("get", " <key>", "Reads a key", GET, |_| Ok(()));
    group("program", "", vec![get, group("lease", "Handles leases", vec![list])])
}

/// The answer for a line in which the last word is incomplete; its lines are joined by `|`.
fn completed(line: &str) -> String {
    let words = line.split(' ').map(Into::into);
    let arguments: Vec<_> = std::iter::once("__complete".into()).chain(words).collect();
    completion::answer(&program(), KNOWN, &arguments, &|_, _| None)
        .unwrap()
        .lines()
        .collect::<Vec<_>>()
        .join("|")
}

#[test]
fn completion_proposes_commands_flags_and_fixed_values() {
    for (line, expected) in [
        ("", "get\tReads a key|lease\tHandles leases|:4"),
        ("le", "lease\tHandles leases|:4"),
        ("--debug -w json lease ", "list\tLists leases|:4"),
        ("get --pr", "--prefix\tmany keys|:4"),
        ("get --order ", "ascend|descend|:4"),
        ("get --order=d", "--order=descend|:4"),
        ("get --prefix=t", "--prefix=true|:4"),
        ("get --count ", ":4"),
        // Any text, also a key, may be the name of a file.
        ("get -w ", ":0"),
        ("get k", ":0"),
        ("get -- --o", ":0"),
        // There is no such command, or no such flag.
        ("unknown ", ":4"),
        ("get --x", ":4"),
    ] {
        assert_eq!(completed(line), expected, "{line}");
    }
}

#[test]
fn completion_answers_only_the_calls_of_scripts() {
    let root = program();
    assert_eq!(completion::answer(&root, KNOWN, &["get".into()], &|_, _| None), None);
    assert_eq!(completion::answer(&root, KNOWN, &[], &|_, _| None), None);
    let bare =
        completion::answer(&root, KNOWN, &["__completeNoDesc".into(), "g".into()], &|_, _| None);
    assert_eq!(bare.as_deref(), Some("get\n:4\n"));
}
