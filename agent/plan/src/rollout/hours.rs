//! Hours of the week in which machines may begin.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

const DAYS: [&str; 7] = [
    "monday",
    "tuesday",
    "wednesday",
    "thursday",
    "friday",
    "saturday",
    "sunday",
];

/// In minutes.
const DAY: i64 = 24 * 60;

/// Of 1970-01-01, from Monday on.
const THURSDAY: i64 = 3;

const LONGEST: usize = 100;

/// `[DAYS] [HH:MM-HH:MM] [UTC|+HH:MM]`. Hours that go over midnight belong to the day on which they begin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Hours {
    text: String,
    days: [bool; 7],
    /// Minutes after midnight.
    begins: i64,
    lasts: i64,
    /// Minutes ahead of UTC.
    offset: i64,
}

impl Hours {
    /// Whether this moment, in Unix seconds, is in them.
    pub fn has(&self, now: i64) -> bool {
        let since = now.div_euclid(60) + self.offset - self.begins;
        let day = (since.div_euclid(DAY) + THURSDAY).rem_euclid(7);
        usize::try_from(day).is_ok_and(|day| self.days[day]) && since.rem_euclid(DAY) < self.lasts
    }
}

impl FromStr for Hours {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = |why: &str| {
            format!(
                "{why}: write them like 'Mon-Fri 22:00-06:00 +01:00', 'Sat,Sun' or '01:00-05:00'"
            )
        };
        if text.len() > LONGEST {
            return Err(wrong("these hours are too long"));
        }
        let plain = text
            .replace("..", "-")
            .replace('–', "-")
            .replace(" - ", "-")
            .replace(", ", ",");
        let mut words = plain.split_whitespace().peekable();
        let named = words.next_if(|word| word.starts_with(char::is_alphabetic));
        let days = named.map_or(Ok([true; 7]), |word| {
            days(word).ok_or_else(|| wrong(&format!("{word:?} are no days of the week")))
        })?;
        let timed = words.next_if(|word| word.starts_with(|c: char| c.is_ascii_digit()));
        let (begins, lasts) = timed.map_or(Ok((0, DAY)), |word| {
            span(word).ok_or_else(|| {
                wrong(&format!(
                    "{word:?} is not from one time of the day to another"
                ))
            })
        })?;
        if named.or(timed).is_none() {
            return Err(wrong("these hours have neither days nor times"));
        }
        let zone = words.next().unwrap_or("UTC");
        let offset = offset(zone).ok_or_else(|| {
            wrong(&format!(
                "{zone:?} is no offset from UTC, and machines know no time zones"
            ))
        })?;
        if let Some(word) = words.next() {
            return Err(wrong(&format!("{word:?} is one word too many")));
        }
        let text = named
            .into_iter()
            .chain(timed)
            .chain([zone])
            .collect::<Vec<_>>()
            .join(" ");
        Ok(Self {
            text,
            days,
            begins,
            lasts,
            offset,
        })
    }
}

fn days(text: &str) -> Option<[bool; 7]> {
    let day = |name: &str| {
        DAYS.iter()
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

fn minutes(text: &str) -> Option<i64> {
    let (hour, minute) = text.split_once(':').unwrap_or((text, "00"));
    let number = |text: &str| {
        text.parse::<u8>()
            .ok()
            .filter(|_| !text.starts_with('+'))
            .map(i64::from)
    };
    let minute = number(minute).filter(|number| *number < 60 && minute.len() == 2)?;
    Some(number(hour)? * 60 + minute).filter(|all| *all <= DAY)
}

/// When it begins, and how long it lasts.
fn span(text: &str) -> Option<(i64, i64)> {
    let (from, to) = text.split_once('-')?;
    let (from, to) = (minutes(from).filter(|from| *from < DAY)?, minutes(to)?);
    (from != to).then_some((
        from,
        if to > from {
            to - from
        } else {
            to + DAY - from
        },
    ))
}

fn offset(text: &str) -> Option<i64> {
    let text = text
        .strip_prefix("UTC")
        .or_else(|| text.strip_prefix("utc"))
        .unwrap_or(text);
    let offset = match text.split_at_checked(1) {
        None if text.is_empty() => 0,
        Some(("+", time)) => minutes(time)?,
        Some(("-", time)) => -minutes(time)?,
        _ => return None,
    };
    (offset.abs() <= 14 * 60).then_some(offset)
}

impl fmt::Display for Hours {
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
    fn a_night_belongs_to_the_day_on_which_it_begins() {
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
            let hours: Hours = text.parse().unwrap();
            let now = MONDAY + ((day * 24 + hour) * 60 + minute) * 60;
            assert_eq!(
                hours.has(now),
                inside,
                "{text} on day {day} at {hour}:{minute}"
            );
            assert_eq!(hours.to_string().parse(), Ok(hours));
        }
        assert_eq!("Sat".parse::<Hours>().unwrap().to_string(), "Sat UTC");
    }

    #[test]
    fn what_is_wrong_with_hours_is_named() {
        for (text, why) in [
            ("", "neither"),
            ("+01:00", "neither"),
            ("Mon-Fry", "no days"),
            ("S", "no days"),
            ("22:00", "to another"),
            ("22:00-22:00", "to another"),
            ("22:00-25:00", "to another"),
            ("1:5-2:00", "to another"),
            ("10pm-6am", "to another"),
            ("22:00-06:00 Europe/Berlin", "no time zones"),
            ("22:00-06:00 ä", "no time zones"),
            ("Sat 1-2 UTC Sun", "too many"),
        ] {
            let told = text.parse::<Hours>().unwrap_err();
            assert!(told.contains(why), "{text}: {told}");
        }
    }
}
