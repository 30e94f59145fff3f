//! Tests the YAML reader, including a comparison with an independent parser.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::*;

fn read_single(text: &str) -> Value {
    let mut all = parse_documents(text).unwrap_or_else(|_| panic!("cannot parse: {text}"));
    assert_eq!(all.len(), 1, "{text}");
    all.remove(0)
}

#[test]
fn scalars_parse_with_yaml_1_1_booleans_and_octals_but_dates_stay_strings() {
    for (text, value) in [
        ("", json!(null)),
        ("~", json!(null)),
        ("Null", json!(null)),
        ("yes", json!(true)),
        ("Off", json!(false)),
        ("yesterday", json!("yesterday")),
        ("0", json!(0)),
        ("-0", json!(0)),
        ("+12", json!(12)),
        ("1_000", json!(1000)),
        ("_1", json!("_1")),
        ("1__0", json!("1__0")),
        ("0644", json!(420)),
        ("0o644", json!(420)),
        ("0x1F", json!(31)),
        ("-0b11", json!(-3)),
        ("18446744073709551615", json!(u64::MAX)),
        ("-9223372036854775808", json!(i64::MIN)),
        ("1.5", json!(1.5)),
        (".5", json!(0.5)),
        ("1e3", json!(1000.0)),
        ("1.20.2", json!("1.20.2")),
        ("12:30", json!("12:30")),
        ("2026-01-01", json!("2026-01-01")),
        ("inf", json!("inf")),
        ("100m", json!("100m")),
        ("\"no\"", json!("no")),
        ("'0644'", json!("0644")),
        ("!!str 12", json!("12")),
        ("!!int '12'", json!(12)),
        ("!!binary aGk=", json!("hi")),
        ("|\n  a\n  b\n", json!("a\nb\n")),
        (">-\n  a\n  b\n", json!("a b")),
    ] {
        assert_eq!(
            read_single(&format!("a: {text}\n")),
            json!({ "a": value }),
            "{text}"
        );
    }
}

#[test]
fn rejects_invalid_yaml_and_values_that_json_cannot_represent() {
    for text in [
        "a: 1\na: 2\n",
        "a: .inf\n",
        "a: -.NaN\n",
        "a: 1e999\n",
        "? [a]\n: b\n",
        "? {a: b}\n: c\n",
        "a: *gone\n",
        "a: &x [*x]\n",
        "a: [\n",
        "a: b: c\n",
        "<<: text\n",
        "!!int a\n",
    ] {
        assert_eq!(parse_documents(text), Err(InvalidYaml), "{text}");
    }
}

#[test]
fn every_document_of_a_stream_is_read() {
    assert_eq!(parse_documents("").unwrap(), Vec::<Value>::new());
    let all = parse_documents("# nothing\n---\na: 1\n---\n---\n- b\n...\n").unwrap();
    assert_eq!(all, [json!({ "a": 1 }), json!(null), json!(["b"])]);
}

#[test]
fn aliases_and_merge_keys_are_expanded() {
    let text = "base: &base {a: 1, b: 1}\nmore: &more {b: 2, c: 2}\n\
        own:\n  <<: [*base, *more]\n  a: 0\nsame: *base\n";
    let expected = json!({ "a": 0, "b": 1, "c": 2 });
    let read = read_single(text);
    assert_eq!(read["own"], expected);
    assert_eq!(read["same"], json!({ "a": 1, "b": 1 }));
    assert_eq!(read_single("\"<<\": a\n"), json!({ "<<": "a" }));
}

#[test]
fn rejects_alias_bombs_and_excessive_nesting() {
    let mut text = "a0: &a0 [x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..12 {
        let inner = format!("*a{}, ", level - 1).repeat(9);
        text += &format!("a{level}: &a{level} [{inner}]\n");
    }
    assert_eq!(parse_documents(&text), Err(InvalidYaml));
    assert_eq!(parse_documents(&"[".repeat(200)), Err(InvalidYaml));
    let deep = "[".repeat(60) + &"]".repeat(60);
    assert!(parse_documents(&deep).is_ok());
}

/// Parses the text with an independent parser that also accepts legacy octal numbers.
fn read_with_reference_parser(text: &str) -> Option<Vec<Value>> {
    let options = serde_saphyr::options! { legacy_octal_numbers: true };
    let all = serde_saphyr::from_multiple_with_options::<Value>(text, options).ok()?;
    Some(all.into_iter().filter(|value| !value.is_null()).collect())
}

fn read_with_our_parser(text: &str) -> Option<Vec<Value>> {
    let all = parse_documents(text).ok()?;
    Some(all.into_iter().filter(|value| !value.is_null()).collect())
}

proptest! {
    #[test]
    fn scalars_parse_as_in_reference_parser(word in "[-+0-9a-fA-Fnoxy._:~]{1,8}|(true|Yes|NO|null|0x|0b)[0-9_]{0,3}") {
        let text = format!("a: {word}\n");
        prop_assert_eq!(read_with_our_parser(&text), read_with_reference_parser(&text), "{}", text);
    }

    #[test]
    fn structures_parse_as_in_reference_parser(
        lines in prop::collection::vec("( {0,2}|  - |- )[ab](: ?([bc]|[|>]|&a x|\\*a|\\[a, b\\]|\\{a: b\\}|'a'|\"a\")?)?", 1..6)
    ) {
        let text = lines.join("\n") + "\n";
        prop_assert_eq!(read_with_our_parser(&text), read_with_reference_parser(&text), "{}", text);
    }
}
