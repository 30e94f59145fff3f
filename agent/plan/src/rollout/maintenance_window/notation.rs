//! Converts other tools' notations for maintenance windows to the syntax that every agent version
//! can parse. Text with more than one meaning stays unchanged, so that the parser refuses it.

use super::{MINUTES_PER_DAY, format_time, parse_days, parse_minutes, parse_time_range};

/// The first parts of the tz database's names.
const TIME_ZONE_AREAS: [&str; 12] = [
    "Africa",
    "America",
    "Antarctica",
    "Arctic",
    "Asia",
    "Atlantic",
    "Australia",
    "Canada",
    "Europe",
    "Indian",
    "Pacific",
    "US",
];

/// Returns one word each for the days, the times and the UTC offset, as far as they are given.
pub(super) fn normalize(fields: &[&str]) -> Vec<String> {
    let mut text = fields.join(" ").replace(" to ", "-").replace(" for ", " ");
    for suffix in ["am", "pm", "AM", "PM"] {
        text = text.replace(&format!(" {suffix}"), suffix);
    }
    let mut words: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        if let Some(last) = words.last_mut()
            && let Some(joined) = join_words(last, word)
        {
            *last = joined;
        } else {
            words.push(normalize_word(word));
        }
    }
    if let [day, middle, end, ..] = words.as_slice()
        && let Some(range) = range_with_end_day(day, middle, end)
    {
        words[1] = range;
        words.remove(2);
    }
    if let [times, days, ..] = words.as_mut_slice()
        && parse_time_range(times).is_some()
        && parse_days(days).is_some()
    {
        std::mem::swap(times, days);
    }
    words
}

/// Whether a word looks like `Europe/Berlin`. `date` takes an unknown word, such as `PST`, for UTC.
pub(super) fn is_time_zone_name(word: &str) -> bool {
    word.split_once('/')
        .is_some_and(|(area, _)| TIME_ZONE_AREAS.contains(&area))
        && word
            .chars()
            .all(|c| c.is_ascii_alphabetic() || "/_-".contains(c))
}

/// Converts the three words of `Sat 23:00-Sun 03:00` to a time range, if that lasts less than a day.
fn range_with_end_day(day: &str, middle: &str, end: &str) -> Option<String> {
    let index = |name: &str| {
        let days = parse_days(name).filter(|_| !name.contains([',', '-']))?;
        days.iter().position(|is_set| *is_set)
    };
    let (start, end_day) = middle.split_once('-')?;
    let (start, end) = (parse_clock(start)?, parse_clock(end)?);
    let expected_day = (index(day)? + usize::from(end < start)) % 7;
    (index(end_day)? == expected_day)
        .then(|| format!("{}-{}", format_time(start), format_time(end)))
}

fn join_words(first: &str, second: &str) -> Option<String> {
    let days = format!("{first},{second}");
    if parse_days(&days).is_some() {
        return Some(days);
    }
    range_from_length(first, second)
}

fn normalize_word(word: &str) -> String {
    if ["Z", "GMT", "Etc/UTC"].contains(&word) {
        return "UTC".to_owned();
    }
    if let Some(digits) = word.strip_prefix(['+', '-'])
        && digits.len() == 4
        && digits.bytes().all(|b| b.is_ascii_digit())
    {
        return format!("{}:{}", &word[..3], &word[3..]);
    }
    let range = match word.split_once(['/', '+']) {
        Some((start, length)) => range_from_length(start, length),
        None => normalize_range(word),
    };
    range.unwrap_or_else(|| word.to_owned())
}

fn normalize_range(word: &str) -> Option<String> {
    if parse_time_range(word).is_some() {
        return None;
    }
    let (from, to) = word.split_once('-')?;
    let has_suffix = parse_twelve_hour(from).or(parse_twelve_hour(to)).is_some();
    // In `10:00-6am`, the start could be in the morning or in the evening.
    let time = |text: &str| {
        parse_twelve_hour(text)
            .or(parse_clock(text).filter(|time| !has_suffix || !(60..13 * 60).contains(time)))
    };
    Some(format!(
        "{}-{}",
        format_time(time(from)?),
        format_time(time(to)?)
    ))
}

/// Converts a start and a length of less than a day, such as `04:00` and `1h30m`, to a time range.
fn range_from_length(start: &str, length: &str) -> Option<String> {
    let start = parse_twelve_hour(start).or(parse_clock(start))?;
    let (hours, rest) = length.split_once('h').unwrap_or(("0", length));
    let minutes = match rest {
        "" => "0",
        _ => rest.strip_suffix("min").or(rest.strip_suffix('m'))?,
    };
    // A signed number could be a UTC offset.
    let number = |text: &str| text.parse::<u16>().ok().filter(|_| !text.starts_with('+'));
    let length = i64::from(number(hours)?) * 60 + i64::from(number(minutes)?);
    let end = (start + length) % MINUTES_PER_DAY;
    (1..MINUTES_PER_DAY)
        .contains(&length)
        .then(|| format!("{}-{}", format_time(start), format_time(end)))
}

/// Parses `HH:MM`, `HH:MM:00` or `HH:MM:59`, which counts as the next minute.
fn parse_clock(text: &str) -> Option<i64> {
    match text.rsplit_once(':')? {
        (time, "00") if time.contains(':') => parse_minutes(time),
        (time, "59") if time.contains(':') => Some(parse_minutes(time)? + 1),
        _ => parse_minutes(text),
    }
}

fn parse_twelve_hour(text: &str) -> Option<i64> {
    let text = text.to_ascii_lowercase();
    let (time, noon) = match text.strip_suffix("am") {
        Some(time) => (time, 0),
        None => (text.strip_suffix("pm")?, MINUTES_PER_DAY / 2),
    };
    let time = parse_minutes(time).filter(|time| (60..13 * 60).contains(time))?;
    Some(time % (MINUTES_PER_DAY / 2) + noon)
}

#[cfg(test)]
mod tests {
    use super::super::MaintenanceWindow;

    #[test]
    fn notations_with_one_meaning_are_stored_in_the_basic_syntax() {
        for (text, stored) in [
            ("Sat Sun 02:00-05:00", "Sat,Sun 02:00-05:00 UTC"),
            ("02:00-05:00 Sat Sun GMT", "Sat,Sun 02:00-05:00 UTC"),
            ("Mon to Fri 9 am to 17:00", "Mon-Fri 09:00-17:00 UTC"),
            ("su,mo 0:00-23:59:59", "su,mo 00:00-24:00 UTC"),
            ("Thu 23:00 1h30m +0100", "Thu 23:00-00:30 +01:00"),
            ("Sat 23:00-Sun 03:00", "Sat 23:00-03:00 UTC"),
            ("Sun 23:00 to Mon 03:00 +0100", "Sun 23:00-03:00 +01:00"),
            ("Sat 01:00-Sat 03:00", "Sat 01:00-03:00 UTC"),
            ("Thu 04:00/1h", "Thu 04:00-05:00 UTC"),
            ("Sat Sun 22:30 for 60min", "Sat,Sun 22:30-23:30 UTC"),
        ] {
            let window: MaintenanceWindow = text.parse().unwrap();
            assert_eq!(window.to_string(), stored);
            assert_eq!(stored.parse(), Ok(window));
        }
    }

    #[test]
    fn unclear_window_is_refused_without_a_command_that_changes_its_meaning() {
        for text in [
            "Sat Snu 02:00-05:00",
            "Sat 02:00-05:00 Sun",
            "Sat night",
            "Sat 01:00-Sun 03:00",
            "Fri 23:00-Sun 03:00",
            "Sat,Sun 23:00-Sun 03:00",
            "Sat 02:00-05:00 PST",
            "Sat Europe/Berlin 02:00-05:00",
            "Sat 02:00 5",
            "Sat 02:00 +1h",
            "Sat 02:00 25h",
            "10:00-6am",
        ] {
            let error = text.parse::<MaintenanceWindow>().unwrap_err().to_string();
            assert!(!error.contains("TZ="), "{text}: {error}");
        }
    }
}
