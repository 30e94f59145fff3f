//! Parses durations and times from the command line, and formats them for output.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

/// The longest accepted duration (100 years). Anything longer is assumed to be a typo.
const MAX_DURATION: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// A duration or time on the command line is rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseTimeError {
    #[error("`{text}` is not a duration such as 90s, 5m or 1h30m")]
    InvalidDuration { text: String },
    #[error("the timeout must be longer than zero")]
    ZeroTimeout,
    #[error("the certificate lifetime `{text}` is shorter than the minimum of one minute")]
    LifetimeTooShort { text: String },
    #[error("the --since time `{text}` is neither a duration such as 10m nor an RFC 3339 time")]
    InvalidSince { text: String },
    #[error("the --since time `{text}` is too long ago")]
    SinceTooLongAgo { text: String },
}

/// Parses a duration such as `90s`, `5m`, `1h30m` or `7d`, or a bare number of seconds.
pub fn parse_duration(text: &str) -> Result<Duration, ParseTimeError> {
    let read = || -> Option<Duration> {
        if let Ok(seconds) = text.parse::<u64>() {
            return Some(Duration::from_secs(seconds));
        }
        if let Some(Ok(days)) = text.strip_suffix('d').map(str::parse::<u64>) {
            return days.checked_mul(24 * 3600).map(Duration::from_secs);
        }
        let signed: SignedDuration = text.parse().ok()?;
        Duration::try_from(signed).ok()
    };
    let invalid = || ParseTimeError::InvalidDuration {
        text: text.to_owned(),
    };
    read()
        .filter(|read| *read <= MAX_DURATION)
        .ok_or_else(invalid)
}

/// Parses a timeout, which must be longer than zero.
pub fn parse_timeout(text: &str) -> Result<Duration, ParseTimeError> {
    match parse_duration(text)? {
        Duration::ZERO => Err(ParseTimeError::ZeroTimeout),
        read => Ok(read),
    }
}

/// Parses a certificate lifetime. It must be at least a minute, or the certificate would expire
/// before it is used.
pub fn parse_certificate_lifetime(text: &str) -> Result<Duration, ParseTimeError> {
    let read = parse_duration(text)?;
    if read < Duration::from_secs(60) {
        Err(ParseTimeError::LifetimeTooShort {
            text: text.to_owned(),
        })
    } else {
        Ok(read)
    }
}

/// Parses an RFC 3339 time, or a duration before `now`, into milliseconds since the epoch.
pub fn parse_since_to_epoch_ms(text: &str, now: Timestamp) -> Result<i64, ParseTimeError> {
    if let Ok(timestamp) = text.parse::<Timestamp>() {
        return Ok(timestamp.as_millisecond());
    }
    let ago = parse_duration(text).map_err(|_| ParseTimeError::InvalidSince {
        text: text.to_owned(),
    })?;
    let ago = SignedDuration::try_from(ago).map_err(|_| ParseTimeError::SinceTooLongAgo {
        text: text.to_owned(),
    })?;
    let timestamp = now
        .checked_sub(ago)
        .map_err(|_| ParseTimeError::SinceTooLongAgo {
            text: text.to_owned(),
        })?;
    Ok(timestamp.as_millisecond().max(1))
}

/// Formats milliseconds since the epoch as a UTC time in whole seconds. Returns an empty string for
/// 0, which means unset.
pub fn format_timestamp(millis: i64) -> String {
    if millis == 0 {
        return String::new();
    }
    match Timestamp::from_millisecond(millis) {
        Ok(timestamp) => timestamp.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        Err(_) => "unknown".into(),
    }
}

/// Formats a duration compactly, such as `42s`, `3m05s` or `1h20m`.
pub fn format_duration(length: Duration) -> String {
    let seconds = length.as_secs();
    match (seconds / 3600, seconds / 60 % 60, seconds % 60) {
        (0, 0, s) => format!("{s}s"),
        (0, m, s) => format!("{m}m{s:02}s"),
        (h, m, _) => format!("{h}h{m:02}m"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_and_invalid_values_rejected() {
        for (text, seconds) in [
            ("90", 90),
            ("90s", 90),
            ("5m", 300),
            ("1h30m", 5400),
            ("7d", 604_800),
            ("0", 0),
        ] {
            assert_eq!(
                parse_duration(text),
                Ok(Duration::from_secs(seconds)),
                "{text}"
            );
        }
        for text in [
            "",
            "five",
            "-5m",
            "5 parsecs",
            "99999999999999999999",
            "9999999999999999d",
        ] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
        assert!(
            parse_certificate_lifetime("0s").is_err() && parse_certificate_lifetime("59").is_err()
        );
        assert_eq!(
            parse_certificate_lifetime("1m"),
            Ok(Duration::from_secs(60))
        );
    }

    #[test]
    fn since_accepts_a_duration_or_timestamp_and_both_types_are_formatted() {
        let now: Timestamp = "2026-01-01T00:10:00Z".parse().unwrap();
        assert_eq!(
            parse_since_to_epoch_ms("10m", now),
            parse_since_to_epoch_ms("2026-01-01T00:00:00Z", now)
        );
        assert!(parse_since_to_epoch_ms("yesterday-ish", now).is_err());
        assert_eq!(
            format_timestamp(now.as_millisecond()),
            "2026-01-01T00:10:00Z"
        );
        assert_eq!(format_timestamp(0), "");
        assert_eq!(format_duration(Duration::from_secs(3700)), "1h01m");
    }
}
