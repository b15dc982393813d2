mod properties;

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::Deserialize;
use serde_json::Value;

use super::*;
use crate::test_support::json_error_summary;

const MAX: usize = 1 << 20;
const DEPTH: usize = 24;

fn parse_value(text: &str) -> Result<Value, JsonError> {
    from_str(text, MAX, DEPTH)
}

#[track_caller]
fn assert_accepted(cases: &[&str]) {
    for text in cases {
        let ours = parse_value(text);
        assert_eq!(ours.as_ref().ok(), serde_json::from_str::<Value>(text).ok().as_ref(), "{text:?}: {ours:?}");
        assert!(ours.is_ok(), "{text:?}: {ours:?}");
    }
}

#[track_caller]
fn assert_refused(cases: &[(&str, JsonErrorKind)]) {
    for (text, kind) in cases {
        assert_eq!(parse_value(text).as_ref().map_err(JsonError::kind), Err(kind), "{text:?}");
    }
}

fn parse_bytes(bytes: &[u8]) -> Result<Value, JsonError> {
    from_slice(bytes, MAX, DEPTH)
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Outer {
    #[serde(default)]
    inner: Option<Inner>,
    #[serde(default)]
    list: Vec<Inner>,
    #[serde(default)]
    by_name: BTreeMap<String, Inner>,
    #[serde(default)]
    word: Option<Word>,
    #[serde(default)]
    pair: Option<(u8, u8)>,
    #[serde(default)]
    wrapped: Option<Wrapped>,
    #[serde(default)]
    nothing: (),
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Inner {
    n: u32,
    #[serde(default)]
    f: f64,
    #[serde(default)]
    s: String,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
enum Word {
    One,
    Many(u8),
    Named { n: u8 },
    Pair(u8, u8),
}

#[derive(Debug, PartialEq, Deserialize)]
struct Wrapped(u8);

fn parse_outer(text: &str) -> Result<Outer, JsonError> {
    from_str(text, MAX, DEPTH)
}

fn error_summary(text: &str) -> String {
    json_error_summary(&parse_outer(text).expect_err(text))
}

#[test]
fn duplicate_keys_are_refused_however_escaped() {
    assert_refused(&[
        (r#"{"a":1,"a":1}"#, JsonErrorKind::DuplicateKey),
        (r#"{"a":1,"\u0061":1}"#, JsonErrorKind::DuplicateKey),
        (r#"{"\u0061":1,"a":1}"#, JsonErrorKind::DuplicateKey),
        (r#"{"\/":1,"/":1}"#, JsonErrorKind::DuplicateKey),
        (r#"{"x":{"a":1,"a":2}}"#, JsonErrorKind::DuplicateKey),
        (r#"{"x":[{"a":1},{"a":1,"b":2,"a":2}]}"#, JsonErrorKind::DuplicateKey),
        (r#"{"x":{"y":{}},"x":1}"#, JsonErrorKind::DuplicateKey),
        (r#"{"":1,"":1}"#, JsonErrorKind::DuplicateKey),
        (r#"{"\uD83D\uDE00":1,"😀":2}"#, JsonErrorKind::DuplicateKey),
    ]);
    assert_accepted(&[
        r#"{"a":1,"A":1}"#,
        r#"{"a":{"a":{"a":1}},"b":{"a":1}}"#,
        r#"{"a":[{"a":1},{"a":1}]}"#,
        r#"{"\\u0061":1,"a":1}"#,
        r#"{"a":1,"a ":1,"":1}"#,
    ]);
    assert_eq!(error_summary(r#"{"list":[{"n":1},{"n":1,"n":2}]}"#), "list[1].n: DuplicateKey");
}

#[test]
fn duplicates_are_found_among_many_keys() {
    for count in [31, 32, 33, 34, 100, 5000] {
        let mut text = String::from("{\"inner\":{\"first\":0}");
        for n in 0..count {
            write!(text, ",\"k{n}\":{{\"k0\":0}}").unwrap();
        }
        assert!(parse_value(&format!("{text}}}")).is_ok(), "{count}");
        for twice in [0, 1, count / 2, count - 1] {
            let text = format!("{text},\"k{twice}\":0}}");
            assert_eq!(parse_value(&text).unwrap_err().kind(), &JsonErrorKind::DuplicateKey, "{count} {twice}");
        }
        // Each object has its own set of keys.
        assert!(parse_value(&format!("{text},\"again\":{text}}}}}")).is_ok(), "{count}");
    }
}

#[test]
fn structs_must_be_objects_and_enums_strings() {
    assert_refused(&[
        ("[]", JsonErrorKind::NotAnObject),
        ("[1,2]", JsonErrorKind::NotAnObject),
        ("null", JsonErrorKind::NotAnObject),
        ("true", JsonErrorKind::NotAnObject),
        ("\"{}\"", JsonErrorKind::NotAnObject),
        ("0", JsonErrorKind::NotAnObject),
        ("", JsonErrorKind::NotAnObject),
        (" \n\t\r ", JsonErrorKind::NotAnObject),
        ("x", JsonErrorKind::NotAnObject),
        ("}", JsonErrorKind::NotAnObject),
    ]);
    for (text, error) in [
        (r#"{"inner":[1]}"#, "inner: Unexpected"),
        (r#"{"inner":"1"}"#, "inner: Unexpected"),
        (r#"{"inner":1}"#, "inner: Unexpected"),
        (r#"{"inner":true}"#, "inner: Unexpected"),
        (r#"{"list":[[1]]}"#, "list[0]: Unexpected"),
        (r#"{"list":[null]}"#, "list[0]: Unexpected"),
        (r#"{"list":{"0":1}}"#, "list: Unexpected"),
        (r#"{"byName":[["a",{"n":1}]]}"#, "byName: Unexpected"),
        (r#"{"byName":{"x":[1]}}"#, "byName.x: Unexpected"),
        (r#"{"word":{"One":null}}"#, "word: Unexpected"),
        (r#"{"word":["One"]}"#, "word: Unexpected"),
        (r#"{"word":0}"#, "word: Unexpected"),
        (r#"{"word":"one"}"#, "word: Unexpected"),
        (r#"{"word":{"Many":1}}"#, "word: Unexpected"),
        (r#"{"word":"Many"}"#, "word: Unexpected"),
        (r#"{"word":"Named"}"#, "word: Unexpected"),
        (r#"{"word":"Pair"}"#, "word: Unexpected"),
        (r#"{"pair":[1]}"#, "pair: Unexpected"),
        (r#"{"pair":[1,2,3]}"#, "pair: Unexpected"),
        (r#"{"pair":{"0":1,"1":2}}"#, "pair: Unexpected"),
        (r#"{"wrapped":[1]}"#, "wrapped: Unexpected"),
        (r#"{"nothing":0}"#, "nothing: Unexpected"),
    ] {
        assert_eq!(error_summary(text), error);
    }
    for text in [
        r#"{"inner":null}"#,
        r#"{"inner":{"n":1},"list":[{"n":2},{"n":3}],"byName":{"a":{"n":4}}}"#,
        r#"{"word":"One","pair":[1,2],"wrapped":3,"nothing":null}"#,
        r#"{"word":"\u004fne"}"#,
        "{}",
    ] {
        assert!(parse_outer(text).is_ok(), "{text}: {:?}", parse_outer(text));
    }
    let words: BTreeMap<Word, u8> = from_str(r#"{"One":1}"#, MAX, DEPTH).unwrap();
    assert_eq!(words.get(&Word::One), Some(&1));
    assert!(from_str::<BTreeMap<Word, u8>>(r#"{"Many":1}"#, MAX, DEPTH).is_err());
}

#[test]
fn errors_name_the_field_but_not_its_value() {
    for (text, error) in [
        (r#"{"more":"secret"}"#, "more: UnknownField"),
        (r#"{"inner":{"n":1,"m\n\u202e":"secret"}}"#, "inner.m\\u{a}\\u{202e}: UnknownField"),
        (r#"{"inner":{}}"#, "inner.n: MissingField"),
        (r#"{"inner":{"n":"secret"}}"#, "inner.n: Unexpected"),
        (r#"{"inner":{"n":4294967296}}"#, "inner.n: Unexpected"),
        (r#"{"inner":{"n":-1}}"#, "inner.n: Unexpected"),
        (r#"{"inner":{"n":1,"s":7}}"#, "inner.s: Unexpected"),
        (r#"{"list":[{"n":1},{"n":1},{"n":1},{"n":1,"f":"secret"}]}"#, "list[3].f: Unexpected"),
    ] {
        assert_eq!(error_summary(text), error);
        assert!(!parse_outer(text).unwrap_err().to_string().contains("secret"), "{text}");
    }
    let message = |text: &str| parse_outer(text).unwrap_err().to_string();
    let long = message(&format!("{{\"{}\":1}}", "é".repeat(5000)));
    assert!(long.len() < 600 && long.is_ascii(), "{long}");
    let deep = message(&format!("{{\"byName\":{{\"{}\":{{\"{}\":1}}}}}}", "a".repeat(5000), "b".repeat(5000)));
    assert!(deep.len() < 600 && deep.starts_with("byName.aaa"), "{deep}");
    let error = parse_value(r#"{"a":[{"b":x}]}"#).unwrap_err();
    assert_eq!((error.path(), error.kind()), ("a[0].b", &JsonErrorKind::Syntax));
}

#[test]
fn custom_error_messages_are_escaped_and_bounded() {
    #[derive(Debug, Deserialize)]
    #[serde(try_from = "String")]
    struct Never;
    impl TryFrom<String> for Never {
        type Error = String;
        fn try_from(text: String) -> Result<Self, String> {
            Err(text)
        }
    }
    let error = from_str::<BTreeMap<String, Never>>(r#"{"k":"a\n\u202eb"}"#, MAX, DEPTH).unwrap_err();
    assert_eq!(error.to_string(), "k: a\\u{a}\\u{202e}b");
    let text = format!("{{\"k\":\"{}\"}}", "é".repeat(5000));
    let error = from_str::<BTreeMap<String, Never>>(&text, MAX, DEPTH).unwrap_err().to_string();
    assert!(error.len() < 250 && error.is_ascii() && error.ends_with(".."), "{error}");
}

#[test]
fn numbers_are_exact_everywhere() {
    assert_refused(&[
        (r#"{"a":1e400}"#, JsonErrorKind::Number),
        (r#"{"a":-1e400}"#, JsonErrorKind::Number),
        (r#"{"a":-0}"#, JsonErrorKind::Number),
        (r#"{"a":-0.0}"#, JsonErrorKind::Number),
        (r#"{"a":-0e1}"#, JsonErrorKind::Number),
        (r#"{"a":-1e-400}"#, JsonErrorKind::Number),
        (r#"{"a":1e-400}"#, JsonErrorKind::Number),
        (r#"{"a":9007199254740993}"#, JsonErrorKind::Number),
        (r#"{"a":-9007199254740993}"#, JsonErrorKind::Number),
        (r#"{"a":18446744073709551616}"#, JsonErrorKind::Number),
        (r#"{"a":123456789012345678901234567890}"#, JsonErrorKind::Number),
        (r#"{"a":0.12345678901234567890123456789}"#, JsonErrorKind::Number),
        (r#"{"a":[0,{"b":1e400}]}"#, JsonErrorKind::Number),
        (r#"{"a":01}"#, JsonErrorKind::Syntax),
        (r#"{"a":-01}"#, JsonErrorKind::Syntax),
        (r#"{"a":00}"#, JsonErrorKind::Syntax),
        (r#"{"a":+1}"#, JsonErrorKind::Syntax),
        (r#"{"a":.5}"#, JsonErrorKind::Syntax),
        (r#"{"a":5.}"#, JsonErrorKind::Syntax),
        (r#"{"a":5.e1}"#, JsonErrorKind::Syntax),
        (r#"{"a":1e}"#, JsonErrorKind::Syntax),
        (r#"{"a":1e+}"#, JsonErrorKind::Syntax),
        (r#"{"a":-}"#, JsonErrorKind::Syntax),
        (r#"{"a":--1}"#, JsonErrorKind::Syntax),
        (r#"{"a":0x10}"#, JsonErrorKind::Syntax),
        (r#"{"a":1_000}"#, JsonErrorKind::Syntax),
        (r#"{"a":1 000}"#, JsonErrorKind::Syntax),
        (r#"{"a":NaN}"#, JsonErrorKind::Syntax),
        (r#"{"a":Infinity}"#, JsonErrorKind::Syntax),
        (r#"{"a":-Infinity}"#, JsonErrorKind::Syntax),
        (r#"{"a":nan}"#, JsonErrorKind::Syntax),
        ("{\"a\":\u{ff11}}", JsonErrorKind::Syntax),
        (r#"{"a":1"#, JsonErrorKind::Syntax),
    ]);
    assert_accepted(&[
        r#"{"a":0}"#,
        r#"{"a":-1}"#,
        r#"{"a":9007199254740992}"#,
        r#"{"a":-9007199254740992}"#,
        r#"{"a":0.0}"#,
        r#"{"a":0e5}"#,
        r#"{"a":0.000e-400}"#,
        r#"{"a":1.5}"#,
        r#"{"a":-1.5e-3}"#,
        r#"{"a":1E2}"#,
        r#"{"a":1e+2}"#,
        r#"{"a":1e308}"#,
        r#"{"a":5e-324}"#,
        r#"{"a":0.1234567890123456789012345678}"#,
        r#"{"a":1.7976931348623157e308}"#,
    ]);
    for text in [r#"{"inner":{"n":1.0}}"#, r#"{"inner":{"n":1e2}}"#, r#"{"inner":{"n":1E0}}"#] {
        assert_eq!(error_summary(text), "inner.n: Unexpected");
    }
    assert_eq!(parse_outer(r#"{"inner":{"n":1,"f":2}}"#).map(|o| o.inner.map(|i| i.f)), Ok(Some(2.0)));
}

#[test]
fn depth_is_bounded_in_ignored_places_too() {
    let nested = |depth: usize| format!("{{\"a\":{}{}}}", "[".repeat(depth - 1), "]".repeat(depth - 1));
    assert!(parse_value(&nested(24)).is_ok());
    assert_eq!(parse_value(&nested(25)).unwrap_err().kind(), &JsonErrorKind::TooDeep { max_depth: 24 });
    assert_eq!(parse_value(&nested(129)).unwrap_err().kind(), &JsonErrorKind::TooDeep { max_depth: 24 });
    let objects = |depth: usize| format!("{}{{}}{}", "{\"a\":".repeat(depth - 1), "}".repeat(depth - 1));
    assert!(parse_value(&objects(24)).is_ok());
    assert_eq!(parse_value(&objects(25)).unwrap_err().kind(), &JsonErrorKind::TooDeep { max_depth: 24 });
    assert!(from_str::<Value>("{}", MAX, 1).is_ok());
    assert!(from_str::<Value>("{}", MAX, 0).is_err());
    // The stack is safe whatever the caller's limit, even in a skipped field.
    #[derive(Debug, Deserialize)]
    struct Lenient {}
    let error = from_str::<Lenient>(&nested(100_000), MAX, usize::MAX).unwrap_err();
    assert_eq!(error.kind(), &JsonErrorKind::TooDeep { max_depth: 128 });
    assert!(from_str::<Lenient>(&nested(128), MAX, usize::MAX).is_ok());
    assert!(from_str::<Lenient>(&format!("{{\"a\":{}", "[".repeat(100_000)), MAX, 24).is_err());
    let ignored = from_str::<Lenient>(r#"{"ignored":{"x":1,"x":2}}"#, MAX, 24).unwrap_err();
    assert_eq!(json_error_summary(&ignored), "ignored.x: DuplicateKey");
}

#[test]
fn ambiguous_text_is_refused() {
    for (bad, name) in [
        (&b"{\"a\":\"\xff\"}"[..], "not UTF-8"),
        (b"{\"a\":\"\xc0\xaf\"}", "overlong"),
        (b"{\"a\":\"\xe0\x80\xaf\"}", "overlong"),
        (b"{\"a\":\"\xed\xa0\x80\"}", "surrogate in UTF-8"),
        (b"{\"a\":\"\xf4\x90\x80\x80\"}", "beyond U+10FFFF"),
        (b"{\"a\":\"\xe2\x82", "cut"),
        (b"{\"\x80\":1}", "in a key"),
        (b"{}\xff", "after the object"),
    ] {
        assert_eq!(parse_bytes(bad).unwrap_err().kind(), &JsonErrorKind::NotUtf8, "{name}");
    }
    assert_refused(&[
        ("\u{feff}{}", JsonErrorKind::NotAnObject),
        (r#"{"a":"\u0000"}"#, JsonErrorKind::Character),
        (r#"{"a":"\u0007"}"#, JsonErrorKind::Character),
        (r#"{"a":"\u000d"}"#, JsonErrorKind::Character),
        (r#"{"a":"\r"}"#, JsonErrorKind::Character),
        (r#"{"a":"\b"}"#, JsonErrorKind::Character),
        (r#"{"a":"\f"}"#, JsonErrorKind::Character),
        (r#"{"a":"\u001b[31m"}"#, JsonErrorKind::Character),
        (r#"{"a":"\u007f"}"#, JsonErrorKind::Character),
        (r#"{"a":"\u0085"}"#, JsonErrorKind::Character),
        (r#"{"a":"\ufffe"}"#, JsonErrorKind::Character),
        (r#"{"a":"\uFFFF"}"#, JsonErrorKind::Character),
        (r#"{"a":"\ud83f\udfff"}"#, JsonErrorKind::Character),
        (r#"{"a":"\ud800"}"#, JsonErrorKind::Character),
        (r#"{"a":"\udc00"}"#, JsonErrorKind::Character),
        (r#"{"a":"\ud800x"}"#, JsonErrorKind::Character),
        (r#"{"a":"\ud800\n"}"#, JsonErrorKind::Character),
        (r#"{"a":"\ud800\ud800"}"#, JsonErrorKind::Character),
        (r#"{"a":"\udc00\ud800"}"#, JsonErrorKind::Character),
        (r#"{"a":"\ud800\u0041"}"#, JsonErrorKind::Character),
        (r#"{"\u0000":1}"#, JsonErrorKind::Character),
        (r#"{"ignored":{"x":["\u0000"]}}"#, JsonErrorKind::Character),
        ("{\"a\":\"\u{7f}\"}", JsonErrorKind::Character),
        ("{\"a\":\"\u{85}\"}", JsonErrorKind::Character),
        ("{\"a\":\"\u{9f}\"}", JsonErrorKind::Character),
        ("{\"a\":\"\u{fffe}\"}", JsonErrorKind::Character),
        ("{\"a\":\"\u{ffff}\"}", JsonErrorKind::Character),
        ("{\"a\":\"\u{1fffe}\"}", JsonErrorKind::Character),
        ("{\"a\":\"\u{10ffff}\"}", JsonErrorKind::Character),
        ("{\"a\":\"\0\"}", JsonErrorKind::Syntax),
        ("{\"a\":\"\n\"}", JsonErrorKind::Syntax),
        ("{\"a\":\"\t\"}", JsonErrorKind::Syntax),
        ("{\"a\":\"\u{1f}\"}", JsonErrorKind::Syntax),
        (r#"{"a":"\x41"}"#, JsonErrorKind::Syntax),
        (r#"{"a":"\'"}"#, JsonErrorKind::Syntax),
        (r#"{"a":"\U0041"}"#, JsonErrorKind::Syntax),
        (r#"{"a":"\u004"}"#, JsonErrorKind::Syntax),
        (r#"{"a":"\u+041"}"#, JsonErrorKind::Syntax),
        (r#"{"a":"\u00g0"}"#, JsonErrorKind::Syntax),
        (r#"{"a":"\ud83d\u+e00"}"#, JsonErrorKind::Syntax),
        (r#"{"a":"\"#, JsonErrorKind::Syntax),
        (r#"{"a":"\u"#, JsonErrorKind::Syntax),
        (r#"{"a":"\u00"#, JsonErrorKind::Syntax),
        (r#"{"a":"x"#, JsonErrorKind::Syntax),
        (r#"{"a":"\u00é"}"#, JsonErrorKind::Syntax),
    ]);
    assert_accepted(&[
        r#"{"a":"\n\t\"\\\/"}"#,
        r#"{"a":"\u0041\u00e9\u20ac\ud83d\ude00\uD83D\uDE00"}"#,
        r#"{"a":"\u000a\u0009"}"#,
        r#"{"é€😀":"é€😀"}"#,
        "{\"a\":\"\u{fffd}\u{2028}\u{a0}\u{1fffd}\"}",
        r#"{"a":"\u2028\ufdd0\ud800\udc00\udbff\udffd"}"#,
        r#"{"a":" ~"}"#,
        r#"{"a":"","":""}"#,
        r#"{"a":"\\u0000 \\n"}"#,
    ]);
}

#[test]
fn input_must_be_exactly_one_object() {
    assert_refused(&[
        ("{}x", JsonErrorKind::Trailing),
        ("{} {}", JsonErrorKind::Trailing),
        ("{}\n{}", JsonErrorKind::Trailing),
        ("{},", JsonErrorKind::Trailing),
        ("{}}", JsonErrorKind::Trailing),
        ("{}//", JsonErrorKind::Trailing),
        ("{}\0", JsonErrorKind::Trailing),
        ("{}\u{a0}", JsonErrorKind::Trailing),
        ("{}\u{feff}", JsonErrorKind::Trailing),
        ("/**/{}", JsonErrorKind::NotAnObject),
        ("\u{a0}{}", JsonErrorKind::NotAnObject),
        ("\u{c}{}", JsonErrorKind::NotAnObject),
        ("{\u{b}}", JsonErrorKind::Syntax),
        ("{/**/}", JsonErrorKind::Syntax),
        ("{#\n}", JsonErrorKind::Syntax),
        ("{", JsonErrorKind::Syntax),
        ("{\"a\"", JsonErrorKind::Syntax),
        ("{\"a\":", JsonErrorKind::Syntax),
        ("{\"a\":1,", JsonErrorKind::Syntax),
        ("{\"a\":1,}", JsonErrorKind::Syntax),
        ("{,}", JsonErrorKind::Syntax),
        ("{,\"a\":1}", JsonErrorKind::Syntax),
        ("{\"a\":1,,\"b\":1}", JsonErrorKind::Syntax),
        ("{\"a\" 1}", JsonErrorKind::Syntax),
        ("{\"a\"::1}", JsonErrorKind::Syntax),
        ("{\"a\":1 \"b\":2}", JsonErrorKind::Syntax),
        ("{\"a\":1;\"b\":2}", JsonErrorKind::Syntax),
        ("{a:1}", JsonErrorKind::Syntax),
        ("{'a':1}", JsonErrorKind::Syntax),
        ("{1:1}", JsonErrorKind::Syntax),
        ("{null:1}", JsonErrorKind::Syntax),
        ("{[]:1}", JsonErrorKind::Syntax),
        ("{\"a\"}", JsonErrorKind::Syntax),
        ("{\"a\":}", JsonErrorKind::Syntax),
        ("{\"a\":[1,]}", JsonErrorKind::Syntax),
        ("{\"a\":[,1]}", JsonErrorKind::Syntax),
        ("{\"a\":[,]}", JsonErrorKind::Syntax),
        ("{\"a\":[1 2]}", JsonErrorKind::Syntax),
        ("{\"a\":[1:2]}", JsonErrorKind::Syntax),
        ("{\"a\":[1}", JsonErrorKind::Syntax),
        ("{\"a\":[}", JsonErrorKind::Syntax),
        ("{\"a\":]}", JsonErrorKind::Syntax),
        ("{\"a\":{]}", JsonErrorKind::Syntax),
        ("{\"a\":tru}", JsonErrorKind::Syntax),
        ("{\"a\":True}", JsonErrorKind::Syntax),
        ("{\"a\":nul", JsonErrorKind::Syntax),
        ("{\"a\":falsee}", JsonErrorKind::Syntax),
        ("{\"a\":nulll}", JsonErrorKind::Syntax),
        ("{\"a\":undefined}", JsonErrorKind::Syntax),
        ("{\"a\":*}", JsonErrorKind::Syntax),
        ("{\"a\":\"b\"\"c\"}", JsonErrorKind::Syntax),
        ("{\"a\":é}", JsonErrorKind::Syntax),
        ("{\"a\":té}", JsonErrorKind::Syntax),
    ]);
    assert_accepted(&[
        "{}",
        " \t\r\n{ \t\r\n} \t\r\n",
        "{\"a\" : 1 , \"b\" : [ 1 , 2 ] , \"c\" : { } }",
        "{\"a\":[]}",
        "{\"a\":[[],[[]],{}]}",
        "{\"a\":true,\"b\":false,\"c\":null}",
        "{\"a\":[true,false,null,\"\",0]}",
    ]);
}

#[test]
fn plain_length_stops_at_first_special_byte() {
    use super::scan::plain_ascii_prefix_len;
    for other in (0..=255u8).filter(|byte| !(b' '..=b'~').contains(byte) || matches!(byte, b'"' | b'\\')) {
        for length in 0..20 {
            for after in [b' ', b'~', b'!', b'#', b'[', b']', 0, 0x7f, 0xff, b'"', b'\\'] {
                let mut text = vec![b' '; length];
                text.push(other);
                text.extend([after; 9]);
                assert_eq!(plain_ascii_prefix_len(&text), length, "{other} after {length}, then {after}");
            }
        }
    }
    for plain in (b' '..=b'~').filter(|byte| !matches!(byte, b'"' | b'\\')) {
        assert_eq!(plain_ascii_prefix_len(&[plain; 19]), 19, "{plain}");
    }
}

#[test]
fn size_is_checked_first() {
    assert!(from_str::<Value>("{}", 2, DEPTH).is_ok());
    assert_eq!(from_str::<Value>("{} ", 2, DEPTH).unwrap_err().kind(), &JsonErrorKind::TooLarge { max_bytes: 2 });
    assert!(from_slice::<Value>(b"{}", 2, DEPTH).is_ok());
    let error = from_slice::<Value>(b"\xff\xff\xff", 2, DEPTH).unwrap_err();
    assert_eq!(error.kind(), &JsonErrorKind::TooLarge { max_bytes: 2 });
}

#[test]
fn writer_emits_compact_json_or_fails() {
    let text = to_string(&BTreeMap::from([("a", 1)])).unwrap();
    assert_eq!(text, r#"{"a":1}"#);
    let unwritable = BTreeMap::from([(vec![1], 1)]);
    assert_eq!(to_string(&unwritable).unwrap_err().kind(), &JsonErrorKind::NotWritable);
}
