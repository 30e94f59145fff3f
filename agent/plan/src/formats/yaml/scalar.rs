//! Converts YAML scalars to JSON values according to YAML 1.1.

use granit_parser::Tag;
use serde_json::{Number, Value};

use super::InvalidYaml;

/// Converts a YAML scalar to a JSON value. An explicit tag determines the type. Otherwise quoted
/// text is a string, and the type of plain text is inferred.
pub(super) fn parse_scalar(
    text: &str,
    plain: bool,
    tag: Option<&Tag>,
) -> Result<Value, InvalidYaml> {
    let tag = tag.and_then(|tag| tag.suffix_in_namespace("tag:yaml.org,2002:"));
    match tag.as_deref() {
        Some("str") => Ok(Value::from(text)),
        Some("null") => Ok(Value::Null),
        Some("bool") => parse_bool(text).map(Value::from).ok_or(InvalidYaml),
        Some("int") => parse_integer(text).map(Value::from).ok_or(InvalidYaml),
        Some("float") => parse_float(text)?.map(Value::from).ok_or(InvalidYaml),
        Some("binary") => parse_binary(text),
        _ if plain => infer_type(text),
        _ => Ok(Value::from(text)),
    }
}

fn infer_type(text: &str) -> Result<Value, InvalidYaml> {
    if matches!(text, "" | "~") || text.eq_ignore_ascii_case("null") {
        return Ok(Value::Null);
    }
    if let Some(yes) = parse_bool(text) {
        return Ok(Value::from(yes));
    }
    if let Some(number) = parse_integer(text) {
        return Ok(Value::from(number));
    }
    Ok(parse_float(text)?.map_or_else(|| Value::from(text), Value::from))
}

fn parse_bool(text: &str) -> Option<bool> {
    const YES: [&str; 4] = ["true", "yes", "y", "on"];
    const NO: [&str; 4] = ["false", "no", "n", "off"];
    let one_of = |words: [&str; 4]| words.iter().any(|word| text.eq_ignore_ascii_case(word));
    if one_of(YES) {
        return Some(true);
    }
    one_of(NO).then_some(false)
}

/// Parses a YAML 1.1 integer. A leading zero means octal, as in file modes.
fn parse_integer(text: &str) -> Option<Number> {
    let (negative, digits) = match text.as_bytes().first()? {
        b'-' => (true, &text[1..]),
        b'+' => (false, &text[1..]),
        _ => (false, text),
    };
    let prefix = digits.get(..2).unwrap_or_default();
    let (radix, digits) = match prefix {
        "0x" | "0X" => (16, &digits[2..]),
        "0o" | "0O" => (8, &digits[2..]),
        "0b" | "0B" => (2, &digits[2..]),
        _ if digits.len() > 1 && digits.starts_with('0') => (8, &digits[1..]),
        _ => (10, digits),
    };
    // Underscores are allowed only between digits and after a radix prefix, and a second sign is
    // not allowed.
    let digits = match radix {
        10 => digits,
        _ => digits.strip_prefix('_').unwrap_or(digits),
    };
    let well_formed = !digits.starts_with(['_', '+', '-']) && !digits.ends_with('_');
    if !well_formed || digits.contains("__") {
        return None;
    }
    let magnitude = u64::from_str_radix(&digits.replace('_', ""), radix).ok()?;
    if negative {
        0_i64.checked_sub_unsigned(magnitude).map(Number::from)
    } else {
        Some(magnitude.into())
    }
}

/// Parses a YAML float. Infinity and NaN are errors, because JSON cannot represent them.
fn parse_float(text: &str) -> Result<Option<Number>, InvalidYaml> {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    if [".inf", ".nan"]
        .iter()
        .any(|word| unsigned.eq_ignore_ascii_case(word))
    {
        return Err(InvalidYaml);
    }
    // Rust's parser also accepts `inf` and `nan`, which are strings in YAML.
    if !unsigned.starts_with(|first: char| first.is_ascii_digit() || first == '.') {
        return Ok(None);
    }
    match text.parse::<f64>() {
        Ok(number) => Number::from_f64(number).map(Some).ok_or(InvalidYaml),
        Err(_) => Ok(None),
    }
}

fn parse_binary(text: &str) -> Result<Value, InvalidYaml> {
    let text: String = text.split_ascii_whitespace().collect();
    let bytes = data_encoding::BASE64.decode(text.as_bytes());
    let text = bytes.ok().and_then(|bytes| String::from_utf8(bytes).ok());
    text.map(Value::from).ok_or(InvalidYaml)
}
