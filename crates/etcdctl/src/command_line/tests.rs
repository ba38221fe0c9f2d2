use std::time::Duration;

use super::*;
use crate::spec;

fn arguments(line: &str) -> Vec<OsString> {
    line.split(' ').filter(|word| !word.is_empty()).map(OsString::from).collect()
}

/// Compares the command's words and its positional arguments.
fn check(line: &str, expected: &str) {
    let root = spec::root();
    let invocation = parse(&root, &arguments(line)).unwrap();
    let mut shown: Vec<String> =
        invocation.path.iter().skip(1).map(|command| command.name.to_owned()).collect();
    shown.push("|".to_owned());
    shown
        .extend(invocation.arguments.iter().map(|word| String::from_utf8_lossy(word).into_owned()));
    assert_eq!(shown.join(" "), expected, "{line}");
}

#[test]
fn command_is_found_among_flags_and_by_prefix() {
    check("get foo", "get | foo");
    check("--endpoints a:1 get foo bar", "get | foo bar");
    check("get --prefix foo", "get | foo");
    check("get --prefix false", "get | false");
    check("-w json en st", "endpoint status |");
    check("endpoint --cluster health", "endpoint health |");
    check("r list", "role list |");
    check("ch perf", "check perf |");
    check("re", "revert |");
    check("member r 1", "member remove | 1");
    check("member re 1", "member remove | 1");
    check("member rep 1 a", "member replace | 1 a");
    check("mem --hex list", "member list |");
    check("lease keep-alive --once 12", "lease keep-alive | 12");
    check("put -- -k -v", "put | -k -v");
    check("put k -- --dash", "put | k --dash");
    check("member bogus", "member | bogus");
    check("get --rev -1 a", "get | a");
    check("", "|");
    check("watch foo --rev=25 -- sh -c env", "watch | foo sh -c env");
}

#[test]
fn flag_values_are_parsed() {
    let root = spec::root();
    let line = "--endpoints a,b get --endpoints=c --prefix=false --keys-only -wjson --command-timeout=1s k --limit 0x10";
    let invocation = parse(&root, &arguments(line)).unwrap();
    let flags = &invocation.flags;
    assert_eq!(flags.list("endpoints"), ["a", "b", "c"]);
    assert!(!flags.bool("prefix"));
    assert!(flags.bool("keys-only"));
    assert!(!flags.bool("count-only"));
    assert_eq!(flags.text("write-out"), "json");
    assert_eq!(flags.duration("command-timeout"), Duration::from_secs(1));
    assert_eq!(flags.int("limit"), 16);
    assert!(flags.is_given("limit") && !flags.is_given("rev"));
    let none = parse(&root, &arguments("--endpoints= get k")).unwrap();
    assert!(none.flags.list("endpoints").is_empty());
    let default = parse(&root, &arguments("get k")).unwrap();
    assert_eq!(default.flags.list("endpoints"), ["127.0.0.1:2379"]);
}

fn refused(line: &str, expected: &str) {
    let root = spec::root();
    assert_eq!(parse(&root, &arguments(line)).unwrap_err().text, expected, "{line}");
}

#[test]
fn command_line_errors_are_those_of_etcdctl() {
    refused("get --badflag", "unknown flag: --badflag");
    refused("get --badflag=3 k", "unknown flag: --badflag");
    refused("get -x", "unknown shorthand flag: 'x' in -x");
    refused("get -ix", "unknown shorthand flag: 'i' in -ix");
    refused("get --hex --=x", "bad flag syntax: --=x");
    refused("get ---x", "bad flag syntax: ---x");
    refused(
        "comp 1",
        "unknown command \"comp\" for \"etcdctl\"\n\nDid you mean this?\n\tcompaction\n\tcompletion\n",
    );
    refused("get a --rev", "flag needs an argument: --rev");
    refused("get a -w", "flag needs an argument: 'w' in -w");
    refused(
        "get a --limit x",
        r#"invalid argument "x" for "--limit" flag: strconv.ParseInt: parsing "x": invalid syntax"#,
    );
    refused(
        "get --prefix=x",
        r#"invalid argument "x" for "--prefix" flag: strconv.ParseBool: parsing "x": invalid syntax"#,
    );
    refused(
        "get --command-timeout=abc",
        r#"invalid argument "abc" for "--command-timeout" flag: time: invalid duration "abc""#,
    );
    refused(
        "txn -i=x",
        r#"invalid argument "x" for "-i, --interactive" flag: strconv.ParseBool: parsing "x": invalid syntax"#,
    );
    refused(
        "get a --limit x --badflag",
        r#"invalid argument "x" for "--limit" flag: strconv.ParseInt: parsing "x": invalid syntax"#,
    );
    refused("get -hw", "flag needs an argument: 'w' in -w");
    refused("get -wjson -s", "unknown shorthand flag: 's' in -s");
    refused("badcmd", "unknown command \"badcmd\" for \"etcdctl\"");
    refused(
        "e st",
        "unknown command \"e\" for \"etcdctl\"\n\nDid you mean this?\n\tget\n\tdel\n\tendpoint\n\telect\n\texport\n",
    );
    refused(
        "m",
        "unknown command \"m\" for \"etcdctl\"\n\nDid you mean this?\n\tmove-leader\n\tmember\n\tmake-mirror\n",
    );
    refused("--version", "unknown flag: --version");
}
