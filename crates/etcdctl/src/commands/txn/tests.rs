//! Error texts come from etcdctl 3.5 itself.

use proptest::prelude::*;

use super::*;

#[test]
fn txn_comparison_is_parsed() {
    let check = |line: &str,
                 target: CompareTarget,
                 result: CompareResult,
                 key: &[u8],
                 union: TargetUnion| {
        let compare = parse_compare(line.as_bytes(), 1).unwrap();
        assert_eq!(compare.target, i32::from(target), "{line}");
        assert_eq!(compare.result, i32::from(result), "{line}");
        assert_eq!(compare.key, key, "{line}");
        assert_eq!(compare.target_union, Some(union), "{line}");
    };
    use CompareResult::{Equal, Greater, Less, NotEqual};
    use CompareTarget::{Create, Lease, Mod, Value, Version};
    check("mod(\"key1\") > \"0\"", Mod, Greater, b"key1", TargetUnion::ModRevision(0));
    check("m(`k`)  =   `7` ", Mod, Equal, b"k", TargetUnion::ModRevision(7));
    check("ver(\"k\") < \"-3\"", Version, Less, b"k", TargetUnion::Version(-3));
    check("c(\"a\\\"b\") != \"1\"", Create, NotEqual, b"a\"b", TargetUnion::CreateRevision(1));
    check(
        "val( \"k\") = \"x y\"",
        Value,
        Equal,
        b"k",
        TargetUnion::Value(Bytes::from_static(b"x y")),
    );
    check("lease(\"k\") = \"1f\"", Lease, Equal, b"k", TargetUnion::Lease(0x1f));
}

fn fails(outcome: Result<impl std::fmt::Debug, Failure>, expected: &str) {
    assert_eq!(outcome.unwrap_err(), Failure::new(Exit::InvalidInput, expected));
}

#[test]
fn txn_comparison_errors_are_those_of_etcdctl() {
    let check = |line: &str, expected: &str| fails(parse_compare(line.as_bytes(), 1), expected);
    check("badline", "malformed comparison: badline");
    check(
        "foo(\"key1\") = \"1\"",
        "malformed comparison: foo(\"key1\") = \"1\" (unknown target foo)",
    );
    check("version(key1) > 0", "malformed comparison: version(key1) > 0; got version(\"\")  \"\"");
    check(
        "mod( \"k\" ) > \"0\"",
        "malformed comparison: mod( \"k\" ) > \"0\"; got mod(\"k\")  \"\"",
    );
    check("mod(\"k\")> \"0\"", "malformed comparison: mod(\"k\")> \"0\"; got mod(\"k\")  \"\"");
    check("mod(\"key1\") > \"x\"", "invalid txn compare request: mod(\"key1\") > \"x\"");
    check(
        "mod(\"key1\") ~ \"1\"",
        "malformed comparison: mod(\"key1\") ~ \"1\" (unknown operator ~)",
    );
}

fn request(line: &str) -> Result<Request, Failure> {
    parse_request(line.as_bytes(), 1).map(|op| op.request.unwrap())
}

#[test]
fn txn_request_is_parsed() {
    let Request::RequestPut(put) = request("put \"a b\" 'c \\d' --prev-kv --lease=1f").unwrap()
    else {
        panic!()
    };
    assert_eq!((put.key.as_ref(), put.value.as_ref()), (&b"a b"[..], &b"c \\d"[..]));
    assert!(put.prev_kv);
    assert_eq!(put.lease, 0x1f);
    let Request::RequestDeleteRange(del) = request("de k --prefix").unwrap() else { panic!() };
    assert_eq!((del.key.as_ref(), del.range_end.as_ref()), (&b"k"[..], &b"l"[..]));
    let Request::RequestRange(get) = request("get k --limit 3 --order descend").unwrap() else {
        panic!()
    };
    assert_eq!(
        (get.limit, get.sort_order),
        (3, i32::from(proto::etcdserverpb::range_request::SortOrder::Descend))
    );
    fails(request("foo bar"), "invalid txn request: foo bar");
    fails(request("foo"), "invalid txn compare request: foo");
    fails(request("get a --endpoints=x"), "invalid txn request: get a --endpoints=x");
    assert_eq!(request("put a").unwrap_err().exit, Exit::BadArguments);
}

#[test]
fn txn_block_ends_with_an_empty_line() {
    let mut input = Lines::new(&b"  one\ntwo \n\nthree\n"[..]);
    let words = |line: &[u8], _: usize| Ok(text(line));
    assert_eq!(block(&mut input, words, |_| false).unwrap(), ["one", "two"]);
    fails(block(&mut input, words, |_| false), "EOF");
}

#[test]
fn txn_line_is_split_into_words() {
    let check = |line: &str, expected: &[&str]| {
        let words = argify(line.as_bytes(), 1).unwrap();
        let words: Vec<String> = words.iter().map(|word| text(word)).collect();
        assert_eq!(words, expected, "{line}");
    };
    check("put k\"x\" \"q\\tz\"", &["put", "k\"x\"", "q\tz"]);
    check("  a   'b c'  \"d e\" ", &["a", "b c", "d e"]);
    check("'' \"\"", &["", ""]);
    check("", &[]);
}

#[test]
fn txn_file_need_not_end_with_an_empty_line() {
    let read = |text: &str, is_file| {
        read_request(&mut Lines::new(text.as_bytes()), is_file, |_| {})
            .map(|request| (request.compare.len(), request.success.len(), request.failure.len()))
    };
    let whole = "ver(\"a\") = \"1\"\n\nput a b\n\nget a\nget b\n\n";
    for (text, expected) in [
        (whole, (1, 1, 2)),
        (whole.trim_end_matches('\n'), (1, 1, 2)),
        ("\u{feff}ver(\"a\") = \"1\"\r\n\r\nput a b\r\n\r\nget a", (1, 1, 1)),
        ("\nput a b\n\n", (0, 1, 0)),
        ("\nput a b", (0, 1, 0)),
    ] {
        assert_eq!(read(text, true).unwrap(), expected, "{text:?}");
    }
    // A person who ends the input early gives up.
    assert_eq!(read(whole, false).unwrap(), (1, 1, 2));
    for (text, is_file) in [
        (whole.trim_end_matches('\n'), false),
        ("\nput a b\n\n", false),
        ("ver(\"a\") = \"1\"\n", true),
        ("ver(\"a\") = \"1\"\n\n", true),
        ("", true),
    ] {
        fails(read(text, is_file), "EOF");
    }
}

/// Asserts that `used` has all of `given`, in order, except for spaces and pairs of quotes.
fn assert_all_used(given: &str, used: &[u8]) {
    let used = text(used);
    assert_eq!(given.replace([' ', '"', '\''], ""), used.replace([' ', '"', '\''], ""));
    for quote in ['"', '\''] {
        assert_eq!(given.matches(quote).count() % 2, used.matches(quote).count() % 2);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn txn_request_uses_every_byte_or_is_refused(
        command in "put|get|del --range",
        arguments in "([ab{:;#é]|[\"']| ){1,14}",
    ) {
        let line = format!("{command} {arguments}");
        if let Ok(parsed) = parse_request(line.as_bytes(), 1) {
            let used = match parsed.request.unwrap() {
                Request::RequestPut(put) => [put.key, put.value],
                Request::RequestRange(get) => [get.key, get.range_end],
                Request::RequestDeleteRange(del) => [del.key, del.range_end],
                Request::RequestTxn(_) => panic!("a line has no nested transaction"),
            };
            assert_all_used(&arguments, &used.concat());
        }
    }

    #[test]
    fn txn_comparison_is_refused_exactly_if_text_follows_it(
        value in prop::collection::vec(any::<u8>(), 0..8),
        rest in "[ &a\")]{0,3}",
    ) {
        let line = format!("value({0}) = {0}{rest}", strconv::quote(&value));
        let parsed = parse_compare(line.as_bytes(), 1);
        prop_assert_eq!(parsed.is_ok(), rest.trim().is_empty());
        if let Ok(parsed) = parsed {
            prop_assert_eq!(&parsed.key, &value);
            prop_assert_eq!(parsed.target_union, Some(TargetUnion::Value(value.into())));
        }
    }

    #[test]
    fn txn_uses_every_line_or_leaves_it_unread(input in "\n((put k v| |)\r?\n){0,8}") {
        let mut rest = input.as_bytes();
        if let Ok(request) = read_request(&mut Lines::new(&mut rest), true, |_| {}) {
            let used = request.success.len() + request.failure.len();
            prop_assert_eq!(crate::lines::has_text(rest), used < input.matches("put").count());
        }
    }
}
