//! Parses and evaluates maintenance windows (`--maintenance-window`): the times of the week at which a rollout
//! may start upgrading a machine.

mod error;
mod notation;

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub use error::ParseWindowError;

const WEEKDAY_NAMES: [&str; 7] = [
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
    "sunday",
];

const MINUTES_PER_DAY: i64 = 24 * 60;

/// The weekday of 1970-01-01, a Thursday, with Monday as 0.
const EPOCH_WEEKDAY: i64 = 3;

const MAX_WINDOW_BYTES: usize = 100;

/// A weekly maintenance window, written as `[DAYS] [HH:MM-HH:MM] [UTC|+HH:MM]`. A window that
/// crosses midnight belongs to the day on which it starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct MaintenanceWindow {
    text: String,
    days: [bool; 7],
    /// The start of the window, in minutes after midnight.
    begins: i64,
    /// The length of the window, in minutes.
    lasts: i64,
    /// The time zone offset, in minutes ahead of UTC.
    offset: i64,
}

impl MaintenanceWindow {
    /// Whether the window is open at `now`, in Unix seconds.
    pub fn is_open_at(&self, now: i64) -> bool {
        let since = now.div_euclid(60) + self.offset - self.begins;
        let day = (since.div_euclid(MINUTES_PER_DAY) + EPOCH_WEEKDAY).rem_euclid(7);
        usize::try_from(day).is_ok_and(|day| self.days[day])
            && since.rem_euclid(MINUTES_PER_DAY) < self.lasts
    }

    /// Returns the next time after `now` at which the window opens. Both are Unix seconds.
    pub fn next_opening(&self, now: i64) -> i64 {
        let today = (now.div_euclid(60) + self.offset - self.begins).div_euclid(MINUTES_PER_DAY);
        let opening = |day: i64| (day * MINUTES_PER_DAY + self.begins - self.offset) * 60;
        let mut openings = (today + 1..=today + 7).map(opening);
        openings.find(|time| self.is_open_at(*time)).unwrap_or(now)
    }

    /// Returns a warning if the time range was probably meant in another way: `1-5` as cron's
    /// weekdays, or `9-5` as office hours.
    pub fn ambiguity_warning(&self) -> Option<String> {
        let end = (self.begins + self.lasts) % MINUTES_PER_DAY;
        let (from, to) = (format_time(self.begins), format_time(end));
        let first = self.text.split(' ').next()?.split_once('-');
        if let Some((first, last)) =
            first.and_then(|(first, last)| cron_day(first).zip(cron_day(last)))
        {
            return Some(format!(
                "the maintenance window '{self}' means {from} to {to} every day. For days of the \
                 week, write '{first}-{last}'"
            ));
        }
        let times = self
            .text
            .split(' ')
            .find(|word| word.starts_with(|c: char| c.is_ascii_digit()))?;
        // Someone who uses the 24-hour clock writes 05:00.
        let is_twelve_hour = times.split_once('-')?.1.split(':').next()?.len() == 1;
        (is_twelve_hour && end > 0 && end < self.begins && self.begins < 13 * 60).then(|| {
            format!(
                "the maintenance window '{self}' means {from} to {to} on the next day. For the \
                 afternoon, write '{from}-{}'",
                format_time(end + 12 * 60)
            )
        })
    }
}

fn format_time(minutes: i64) -> String {
    format!("{:02}:{:02}", minutes / 60, minutes % 60)
}

fn cron_day(number: &str) -> Option<&'static str> {
    let names = ["Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];
    names.get(number.parse::<usize>().ok()?).copied()
}

/// Translates a weekly or daily cron schedule into a window of four hours.
fn from_cron(fields: &[&str]) -> Option<String> {
    let [minute, hour, "*", "*", weekdays] = fields else {
        return None;
    };
    let start =
        parse_minutes(&format!("{hour}:{minute:0>2}")).filter(|start| *start < MINUTES_PER_DAY)?;
    let mut days = String::new();
    for c in weekdays.chars().filter(|c| *c != '*') {
        days.push_str(cron_day(&c.to_string()).unwrap_or(&c.to_string()));
    }
    let window = format!(
        "{days} {}-{}",
        format_time(start),
        format_time((start + 4 * 60) % MINUTES_PER_DAY)
    );
    window
        .parse::<MaintenanceWindow>()
        .ok()
        .map(|_| window.trim().to_owned())
}

impl FromStr for MaintenanceWindow {
    type Err = ParseWindowError;

    fn from_str(text: &str) -> Result<Self, ParseWindowError> {
        if text.len() > MAX_WINDOW_BYTES {
            return Err(ParseWindowError::TooLong);
        }
        let plain = text
            .replace("..", "-")
            .replace('–', "-")
            .replace(" - ", "-")
            .replace(", ", ",");
        let fields: Vec<_> = plain.split_whitespace().collect();
        if fields.len() == 5 && fields.contains(&"*") {
            return Err(from_cron(&fields).map_or(ParseWindowError::Cron, |window| {
                ParseWindowError::ConvertibleCron { window }
            }));
        }
        let fields = notation::normalize(&fields);
        let mut words = fields.iter().map(String::as_str).peekable();
        let days_word = words.next_if(|word| word.starts_with(char::is_alphabetic));
        let days = days_word.map_or(Ok([true; 7]), |word| {
            parse_days(word).ok_or_else(|| ParseWindowError::InvalidDays(word.to_owned()))
        })?;
        let times_word = words.next_if(|word| word.starts_with(|c: char| c.is_ascii_digit()));
        let (start, length) = times_word.map_or(Ok((0, MINUTES_PER_DAY)), |word| {
            parse_time_range(word).ok_or_else(|| ParseWindowError::InvalidTimes(word.to_owned()))
        })?;
        if days_word.or(times_word).is_none() {
            return Err(ParseWindowError::Empty);
        }
        let zone = words.next().unwrap_or("UTC");
        let offset = parse_utc_offset(zone).ok_or_else(|| {
            // The suggested window would lack any words after the time zone.
            if !notation::is_time_zone_name(zone) || words.peek().is_some() {
                return ParseWindowError::InvalidOffset(zone.to_owned());
            }
            let window = days_word
                .into_iter()
                .chain(times_word)
                .collect::<Vec<_>>()
                .join(" ");
            ParseWindowError::NamedTimeZone {
                zone: zone.to_owned(),
                window,
            }
        })?;
        if let Some(word) = words.next() {
            return Err(ParseWindowError::TrailingWord(word.to_owned()));
        }
        let text = days_word
            .into_iter()
            .chain(times_word)
            .chain([zone])
            .collect::<Vec<_>>()
            .join(" ");
        Ok(Self {
            text,
            days,
            begins: start,
            lasts: length,
            offset,
        })
    }
}

fn parse_days(text: &str) -> Option<[bool; 7]> {
    let day = |name: &str| {
        WEEKDAY_NAMES
            .iter()
            .position(|day| name.len() >= 2 && day.starts_with(&name.to_ascii_lowercase()))
    };
    let mut days = [false; 7];
    for part in text.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last) = (day(first)?, day(last)?);
        for step in 0..=(last + 7 - first) % 7 {
            days[(first + step) % 7] = true;
        }
    }
    Some(days)
}

fn parse_minutes(text: &str) -> Option<i64> {
    let (hour, minute) = text.split_once(':').unwrap_or((text, "00"));
    let number = |text: &str| {
        text.parse::<u8>()
            .ok()
            .filter(|_| !text.starts_with('+'))
            .map(i64::from)
    };
    let minute = number(minute).filter(|number| *number < 60 && minute.len() == 2)?;
    Some(number(hour)? * 60 + minute).filter(|all| *all <= MINUTES_PER_DAY)
}

/// Parses a time range into its start and its length, both in minutes.
fn parse_time_range(text: &str) -> Option<(i64, i64)> {
    let (from, to) = text.split_once('-')?;
    let (from, to) = (
        parse_minutes(from).filter(|from| *from < MINUTES_PER_DAY)?,
        parse_minutes(to)?,
    );
    (from != to).then_some((
        from,
        if to > from {
            to - from
        } else {
            to + MINUTES_PER_DAY - from
        },
    ))
}

fn parse_utc_offset(text: &str) -> Option<i64> {
    let text = text
        .strip_prefix("UTC")
        .or_else(|| text.strip_prefix("utc"))
        .unwrap_or(text);
    let offset = match text.split_at_checked(1) {
        None if text.is_empty() => 0,
        Some(("+", time)) => parse_minutes(time)?,
        Some(("-", time)) => -parse_minutes(time)?,
        _ => return None,
    };
    (offset.abs() <= 14 * 60).then_some(offset)
}

impl fmt::Display for MaintenanceWindow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-12-21T00:00:00Z.
    const MONDAY: i64 = 1_797_811_200;

    #[test]
    fn maintenance_window_is_open_according_to_start_weekday_time_range_and_utc_offset() {
        for (text, day, hour, minute, inside) in [
            ("Mon-Fri 22:00-06:00", 0, 21, 59, false),
            ("Mon-Fri 22:00-06:00", 0, 22, 0, true),
            ("Mon-Fri 22:00-06:00", 0, 3, 0, false),
            ("Mon..Fri 22:00..06:00", 5, 5, 59, true),
            ("Mon-Fri 22:00 - 06:00", 5, 6, 0, false),
            ("Mon-Fri 22:00–06:00", 5, 23, 0, false),
            ("saturday, sunday", 6, 23, 59, true),
            ("Sat,Sun", 0, 0, 0, false),
            ("Fri-Mon 00:00-24:00", 0, 12, 0, true),
            ("Fri-Mon", 1, 12, 0, false),
            ("Tue 1-2 +02:00", 0, 23, 30, true),
            ("Tue 1-2 UTC+2", 1, 1, 30, false),
            ("20:00-21:00 -05:30", 3, 1, 30, true),
        ] {
            let hours: MaintenanceWindow = text.parse().unwrap();
            let now = MONDAY + ((day * 24 + hour) * 60 + minute) * 60;
            assert_eq!(
                hours.is_open_at(now),
                inside,
                "{text} on day {day} at {hour}:{minute}"
            );
            assert_eq!(hours.to_string().parse(), Ok(hours));
        }
        assert_eq!(
            "Sat".parse::<MaintenanceWindow>().unwrap().to_string(),
            "Sat UTC"
        );
    }

    #[test]
    fn am_pm_times_and_compact_utc_offsets_are_normalized_to_24_hour_hh_mm() {
        for (text, stored) in [
            ("sun,sat 2am-5am", "sun,sat 02:00-05:00 UTC"),
            ("10:30PM-12am", "22:30-00:00 UTC"),
            ("12pm-1pm -0530", "12:00-13:00 -05:30"),
            ("02:00-05:00 +0100", "02:00-05:00 +01:00"),
        ] {
            assert_eq!(
                text.parse::<MaintenanceWindow>().unwrap().to_string(),
                stored
            );
        }
    }

    #[test]
    fn ranges_that_could_be_cron_days_or_office_hours_get_a_warning() {
        let warning = |text: &str| {
            text.parse::<MaintenanceWindow>()
                .unwrap()
                .ambiguity_warning()
        };
        let cron = warning("1-5").unwrap();
        assert!(
            cron.contains("01:00 to 05:00") && cron.contains("'Mon-Fri'"),
            "{cron}"
        );
        assert_eq!(
            [warning("01:00-05:00"), warning("Sat 1-5"), warning("22-6")],
            [None, None, None]
        );
        for office in ["Mon-Fri 9-5", "9-5", "Sat 8:30-5:00 +01:00"] {
            assert!(warning(office).unwrap().contains("-17:00'"), "{office}");
        }
        assert_eq!(
            [warning("Mon 09:00-05:00"), warning("Mon 9am-5pm")],
            [None, None]
        );
    }

    #[test]
    fn maintenance_window_next_opens_on_the_next_listed_day() {
        for (text, now, hours_after_monday) in [
            ("Sun 02:00-04:00 +01:00", 0, 6 * 24 + 1),
            ("Mon 02:00-04:00", 1, 2),
            ("Mon 02:00-04:00", 3, 7 * 24 + 2),
            ("22:00-06:00 -05:00", 12, 27),
        ] {
            let opens = text
                .parse::<MaintenanceWindow>()
                .unwrap()
                .next_opening(MONDAY + now * 3600);
            assert_eq!(opens, MONDAY + hours_after_monday * 3600, "{text}");
        }
    }

    #[test]
    fn maintenance_window_parse_errors_name_the_problem() {
        for (text, expected) in [
            ("", "neither"),
            ("+01:00", "neither"),
            ("Mon-Fry", "not a valid list or range of weekdays"),
            ("S", "not a valid list or range of weekdays"),
            ("22:00", "not a valid time range"),
            ("22:00-22:00", "not a valid time range"),
            ("22:00-25:00", "not a valid time range"),
            ("1:5-2:00", "not a valid time range"),
            ("13pm-6am", "not a valid time range"),
            ("10-6am", "not a valid time range"),
            ("0 2 * * 0", "write 'Sun 02:00-06:00'"),
            ("30 22 * * 1-5", "write 'Mon-Fri 22:30-02:30'"),
            ("*/5 2 1 * *", "cron schedule"),
            (
                "sun,sat 02:00-05:00 Europe/Berlin",
                "\"sun,sat 02:00-05:00 $(TZ=Europe/Berlin date +%z)\"",
            ),
            (
                "22:00-06:00 Europe/Berlin",
                "time zone names are not supported",
            ),
            ("22:00-06:00 ä", "time zone names are not supported"),
            ("Sat 1-2 UTC Sun", "at the end of the maintenance window"),
        ] {
            let error = text.parse::<MaintenanceWindow>().unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
