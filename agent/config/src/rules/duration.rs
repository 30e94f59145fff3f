//! Parses durations in Go's syntax, such as `1h30m`.

use std::time::Duration;

const UNITS: [(&str, f64); 7] = [
    ("ns", 1e-9),
    ("us", 1e-6),
    ("µs", 1e-6),
    ("ms", 1e-3),
    ("s", 1.0),
    ("m", 60.0),
    ("h", 3600.0),
];

/// Parses a duration like Go's `time.ParseDuration`, but without a sign: numbers with units, or a
/// bare `0`.
pub fn parse(text: &str) -> Option<Duration> {
    let mut rest = text;
    let mut seconds = 0.0;
    while !rest.is_empty() && rest != "0" {
        let number = rest.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
        let digits = &rest[..rest.len() - number.len()];
        let matching = UNITS.iter().filter(|(unit, _)| number.starts_with(unit));
        let (unit, unit_seconds) = matching.max_by_key(|(unit, _)| unit.len())?;
        seconds += digits.parse::<f64>().ok()? * unit_seconds;
        rest = &number[unit.len()..];
    }
    if text.is_empty() {
        return None;
    }
    Duration::try_from_secs_f64(seconds).ok()
}

/// Like [`parse`], but also accepts whole days such as `7d`. Only for values that are never passed
/// to a Go program.
pub(super) fn parse_with_days(text: &str) -> Option<Duration> {
    let days = text.strip_suffix('d').and_then(|days| days.parse().ok());
    days.map_or_else(|| parse(text), |days: u32| Some(DAY * days))
}

const DAY: Duration = Duration::from_secs(24 * 3600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_go_style_durations_and_whole_days() {
        for (text, millis) in [
            ("0", 0),
            ("0s", 0),
            ("10s", 10_000),
            ("1h30m", 5_400_000),
            ("1.5h", 5_400_000),
            ("500ms", 500),
            ("4m0s", 240_000),
        ] {
            assert_eq!(parse(text), Some(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "10", "s", "10x", "1d", "-5s", "1h30", "..s"] {
            assert_eq!(parse(text), None, "{text}");
        }
        assert_eq!(parse_with_days("7d"), parse("168h"));
        assert_eq!(parse_with_days("6h"), parse("6h"));
        for text in ["d", "-1d", "1.5d", "4294967296d"] {
            assert_eq!(parse_with_days(text), None, "{text}");
        }
    }
}
