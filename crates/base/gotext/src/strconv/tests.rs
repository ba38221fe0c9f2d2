//! Expected texts come from Go itself.

use super::*;

#[test]
fn quote_matches_go() {
    let check = |bytes: &[u8], expected: &str| assert_eq!(quote(bytes), expected);
    check(b"from stdin\n", r#""from stdin\n""#);
    check(b"\xff\x01\nline2", r#""\xff\x01\nline2""#);
    check("h\u{e9}\u{1f600}'\"\\".as_bytes(), "\"h\u{e9}\u{1f600}'\\\"\\\\\"");
    check("\u{a0}\u{200b}\u{ad}".as_bytes(), r#""\u00a0\u200b\u00ad""#);
    check("e\u{301}".as_bytes(), "\"e\u{301}\"");
    check("\u{e000}\u{10ffff}\x7f\0".as_bytes(), r#""\ue000\U0010ffff\x7f\x00""#);
}

#[test]
fn unquote_prefix_reads_go_string_literals() {
    let check = |text: &str, value: &[u8], rest: &str| {
        assert_eq!(
            unquote_prefix(text.as_bytes()),
            Some((value.to_vec(), rest.as_bytes())),
            "{text}"
        );
    };
    check(r#""a b") > x"#, b"a b", ") > x");
    check(r#""c \"d\"""#, b"c \"d\"", "");
    check(r#""\x41\101\u00e9\t""#, "AA\u{e9}\t".as_bytes(), "");
    check(r"`a\n`x", br"a\n", "x");
    for wrong in ["key", "\"open", "`open", r#""\q""#, r#""\x4""#, r#""\ud800""#, ""] {
        assert_eq!(unquote_prefix(wrong.as_bytes()), None, "{wrong}");
    }
}

#[test]
fn parse_int_matches_strconv() {
    assert_eq!(parse_int("-12", 10), Ok(-12));
    assert_eq!(parse_int("59f9a203d6ddf63a", 16), Ok(0x59f9_a203_d6dd_f63a));
    assert_eq!(parse_int("0x1_0", 0), Ok(16));
    assert_eq!(parse_int("010", 0), Ok(8));
    assert_eq!(
        parse_int("9223372036854775808", 10).unwrap_err(),
        r#"strconv.ParseInt: parsing "9223372036854775808": value out of range"#
    );
    assert_eq!(parse_int("-9223372036854775808", 10), Ok(i64::MIN));
    assert_eq!(
        parse_int("zz", 16).unwrap_err(),
        r#"strconv.ParseInt: parsing "zz": invalid syntax"#
    );
    assert_eq!(parse_int("", 10).unwrap_err(), r#"strconv.ParseInt: parsing "": invalid syntax"#);
    assert_eq!(
        parse_uint("-1", 16).unwrap_err(),
        r#"strconv.ParseUint: parsing "-1": invalid syntax"#
    );
    assert_eq!(parse_uint("ffffffffffffffff", 16), Ok(u64::MAX));
}

#[test]
fn parse_duration_reads_negative_durations_as_zero() {
    assert_eq!(parse_duration("1m30s"), Ok(Duration::from_secs(90)));
    assert_eq!(parse_duration("-5s"), Ok(Duration::ZERO));
    let error = r#"time: unknown unit "x" in duration "5x""#;
    assert_eq!(parse_duration("5x").unwrap_err(), error);
}
