//! Infers the type of an unquoted YAML scalar, for fields that accept any value.

use serde_json::{Number, Value};

/// Parses an unquoted scalar with YAML 1.2's core schema. Returns `None` for a number that JSON
/// cannot represent.
pub(crate) fn parse_yaml12_scalar(text: &str) -> Option<Value> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Some(Value::Null),
        "true" | "True" | "TRUE" => return Some(Value::Bool(true)),
        "false" | "False" | "FALSE" => return Some(Value::Bool(false)),
        _ => {}
    }
    if matches!(unsigned, ".inf" | ".Inf" | ".INF") || matches!(text, ".nan" | ".NaN" | ".NAN") {
        return None;
    }
    let parse_radix = |prefix, base| {
        text.strip_prefix(prefix)
            .and_then(|digits| u64::from_str_radix(digits, base).ok())
    };
    if let Some(number) = parse_radix("0x", 16).or_else(|| parse_radix("0o", 8)) {
        return Some(Value::from(number));
    }
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if digits(unsigned) {
        let text = text.strip_prefix('+').unwrap_or(text);
        if let Ok(number) = text.parse::<i64>() {
            return Some(Value::from(number));
        }
        if let Ok(number) = text.parse::<u64>() {
            return Some(Value::from(number));
        }
        return None;
    }
    let (mantissa, exponent) = match unsigned.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (
            mantissa,
            Some(exponent.strip_prefix(['-', '+']).unwrap_or(exponent)),
        ),
        None => (unsigned, None),
    };
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let float = (digits(whole) || (whole.is_empty() && digits(fraction)))
        && (fraction.is_empty() || digits(fraction))
        && exponent.is_none_or(digits);
    if float {
        return text
            .parse::<f64>()
            .ok()
            .and_then(Number::from_f64)
            .map(Value::Number);
    }
    Some(Value::String(text.to_owned()))
}

/// Parses an unquoted scalar with YAML 1.1 rules, as kubeadm and kubelet do: `yes` and `off` are
/// booleans, a leading 0 means octal, and numbers may contain underscores.
pub fn parse_yaml11_scalar(text: &str) -> Option<Value> {
    match text {
        "yes" | "Yes" | "YES" | "on" | "On" | "ON" => return Some(Value::Bool(true)),
        "no" | "No" | "NO" | "off" | "Off" | "OFF" => return Some(Value::Bool(false)),
        _ => {}
    }
    let joined = text.replace('_', "");
    let (sign, digits) = match joined.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, joined.strip_prefix('+').unwrap_or(&joined)),
    };
    let number = match digits.as_bytes() {
        [b'0', b'b' | b'B', ..] => i64::from_str_radix(&digits[2..], 2).ok(),
        [b'0', b'0'..=b'7', ..] => i64::from_str_radix(digits, 8).ok(),
        [b'0'..=b'9', ..] if joined != text => digits.parse::<i64>().ok(),
        _ => None,
    };
    match number {
        Some(number) => Some(Value::from(sign * number)),
        None => parse_yaml12_scalar(text),
    }
}

/// Parses an unquoted scalar other than null as Helm does. Infinity and NaN stay text.
pub fn parse_helm_scalar(text: &str) -> Value {
    match text {
        "y" | "Y" => Some(Value::Bool(true)),
        "n" | "N" => Some(Value::Bool(false)),
        _ if matches!(text.as_bytes(), [b'0'..=b'9' | b'+' | b'-' | b'.', ..]) => {
            parse_helm_number(&text.replace('_', "").to_ascii_lowercase())
        }
        _ => parse_yaml11_scalar(text).filter(Value::is_boolean),
    }
    .unwrap_or_else(|| text.into())
}

fn parse_helm_number(text: &str) -> Option<Value> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (digits, base) = match unsigned.as_bytes() {
        [b'0', b'x', ..] => (&unsigned[2..], 16),
        [b'0', b'o', ..] => (&unsigned[2..], 8),
        [b'0', b'b', ..] => (&unsigned[2..], 2),
        [b'0', ..] => (unsigned, 8),
        _ => (unsigned, 10),
    };
    let integer = match u64::from_str_radix(digits, base) {
        Ok(_) if digits.starts_with('+') => None,
        Ok(number) if text.starts_with('-') => 0_i64.checked_sub_unsigned(number).map(Value::from),
        result => result.ok().map(Value::from),
    };
    integer.or_else(|| Number::from_f64(text.parse().ok()?).map(Value::Number))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn yaml_1_1_mode_parses_yes_no_octal_and_underscored_numbers() {
        for (text, value) in [
            ("yes", json!(true)),
            ("Off", json!(false)),
            ("0226", json!(150)),
            ("-010", json!(-8)),
            ("089", json!(89)),
            ("0b101", json!(5)),
            ("1_000", json!(1000)),
            ("0x1f", json!(31)),
            ("a_b", json!("a_b")),
            ("1_2_x", json!("1_2_x")),
            ("y", json!("y")),
            ("1.5", json!(1.5)),
        ] {
            assert_eq!(parse_yaml11_scalar(text), Some(value), "{text:?}");
        }
    }

    #[test]
    fn plain_scalars_follow_the_yaml_1_2_core_schema() {
        let cases = [
            ("", json!(null)),
            ("~", json!(null)),
            ("true", json!(true)),
            ("FALSE", json!(false)),
            ("yes", json!("yes")),
            ("off", json!("off")),
            ("0", json!(0)),
            ("-17", json!(-17)),
            ("+5", json!(5)),
            ("010", json!(10)),
            ("0o10", json!(8)),
            ("0xff", json!(255)),
            ("0x", json!("0x")),
            ("18446744073709551615", json!(u64::MAX)),
            ("1.5", json!(1.5)),
            (".5", json!(0.5)),
            ("1.", json!(1.0)),
            ("-1e3", json!(-1000.0)),
            ("1_000", json!("1_000")),
            ("12:30:45", json!("12:30:45")),
            ("1.2.3", json!("1.2.3")),
            ("5%", json!("5%")),
            (".", json!(".")),
            ("-", json!("-")),
            ("2026-11-21", json!("2026-11-21")),
        ];
        for (text, value) in cases {
            assert_eq!(parse_yaml12_scalar(text), Some(value), "{text:?}");
        }
        for text in [".inf", "-.inf", ".nan", "1e999", "18446744073709551616"] {
            assert_eq!(parse_yaml12_scalar(text), None, "{text:?}");
        }
    }
}
