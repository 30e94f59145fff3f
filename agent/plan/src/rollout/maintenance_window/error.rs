//! The errors of parsing a maintenance window.

const EXAMPLES: &str =
    "a maintenance window looks like 'Mon-Fri 22:00-06:00 +01:00', 'Sat,Sun' or '01:00-05:00'";
const CRON_UNSUPPORTED: &str =
    "a cron schedule cannot be used as a maintenance window because it has no end time";
const NOT_AN_OFFSET: &str = "is not a UTC offset, and time zone names are not supported";

/// The text is not a maintenance window. The message ends with a correction or with examples.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseWindowError {
    #[error("the text of the maintenance window is too long: {EXAMPLES}")]
    TooLong,
    #[error("{CRON_UNSUPPORTED}: {EXAMPLES}")]
    Cron,
    #[error("{CRON_UNSUPPORTED}: for a four-hour window, write '{window}'")]
    ConvertibleCron { window: String },
    #[error("{0:?} is not a valid list or range of weekdays: {EXAMPLES}")]
    InvalidDays(String),
    #[error("{0:?} is not a valid time range (HH:MM-HH:MM): {EXAMPLES}")]
    InvalidTimes(String),
    #[error("the maintenance window has neither days nor times: {EXAMPLES}")]
    Empty,
    #[error("{0:?} {NOT_AN_OFFSET}: {EXAMPLES}")]
    InvalidOffset(String),
    #[error(
        "{zone:?} {NOT_AN_OFFSET}: to give the maintenance window that time zone's current UTC \
         offset, write \"{window} $(TZ={zone} date +%z)\" (check the spelling, because date takes \
         an unknown name for UTC)"
    )]
    NamedTimeZone { zone: String, window: String },
    #[error("unexpected {0:?} at the end of the maintenance window: {EXAMPLES}")]
    TrailingWord(String),
}
