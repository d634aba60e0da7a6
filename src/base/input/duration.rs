//! Durations: `90s`, `1h 30m`, `2 Hours`, `PT5M`, and `1.00:05:00` as .NET writes them.

use std::time::Duration;

use jiff::{Span, SpanRelativeTo};

const DAY: u64 = 86_400;
/// Seconds of the month and of the year that a duration can contain.
pub(super) const MONTH: u64 = 2_630_016;
const YEAR: u64 = 31_557_600;

/// The remedy for a text that is no duration.
pub(crate) const FORMS: &str = "write a duration with its unit, such as 30s, 1h 30m or 7d; larger units come first, and days have no fraction";

/// Upper and lower case mean the same here, but some tools write `M` for a month. A retention must not become a minute.
pub const AMBIGUOUS: &str = "has the unit M, which can mean months or minutes; write mo or m";

pub fn parse(text: &str) -> Result<Duration, &'static str> {
    parse_or(text, FORMS)
}

/// Like [`parse`], for a field that has further forms. `forms` is its remedy for a text that is no duration.
pub fn parse_or(text: &str, forms: &'static str) -> Result<Duration, &'static str> {
    let text = super::bare(text);
    let mut units = text.split(|it: char| !it.is_alphabetic());
    if !text.starts_with(['P', 'p']) && units.any(|it| it == "M") {
        return Err(AMBIGUOUS);
    }
    read(&text.to_lowercase()).ok_or(forms)
}

fn read(text: &str) -> Option<Duration> {
    // The library would read `1,000s` as one second.
    if text.contains(',') {
        return None;
    }
    let span: Span = match text.split_once('.') {
        // .NET writes the days before a dot.
        Some((days, time)) if time.contains(':') => format!("{days}d {time}").parse().ok()?,
        _ => text.parse().ok()?,
    };
    let years = YEAR * u64::try_from(span.get_years()).ok()?;
    let months = MONTH * u64::try_from(span.get_months()).ok()?;
    let rest = span.years(0).months(0).to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    Some(Duration::from_secs(years + months) + Duration::try_from(rest).ok()?)
}

/// Like [`parse`], for settings that have no fractions of a second.
pub fn parse_seconds(text: &str) -> Result<u32, &'static str> {
    let duration = Some(parse(text)?).filter(|it| it.subsec_nanos() == 0);
    let seconds = duration.and_then(|it| it.as_secs().try_into().ok());
    seconds.ok_or("write a duration in whole seconds, from 0s to 100years")
}

/// Formats a duration so that [`parse`] reads it: `90d` or `1h 30m`.
pub fn format(duration: Duration) -> String {
    let (seconds, days) = (duration.as_secs(), duration.as_secs() / DAY);
    let rest = duration - Duration::from_secs(days * DAY);
    match days {
        0 => humantime::format_duration(rest).to_string(),
        _ if rest.is_zero() && seconds % (4 * YEAR) != 0 => format!("{days}d"),
        _ if seconds % YEAR == 0 => humantime::format_duration(duration).to_string(),
        _ => format!("{days}d {}", humantime::format_duration(rest)),
    }
}

/// A longer time than fits becomes the largest number, which every check of a range refuses.
pub fn milliseconds(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_forms_mean_the_same_as_the_clean_one() {
        for (seconds, forms) in [
            (300, &["5m", " 5 min ", "5MIN", "PT5M", "pt5m", "00:05:00", "0:5:0", "\"5m\""][..]),
            (3600, &["1h", "1H", "PT1H", "01:00:00", "55m 300000ms"]),
            (7200, &["2 Hours", "2HRS"]),
            (5400, &["1h30m", "1H 30m", "1.5h", "PT1H30M"]),
            (30, &["30S", "30 Seconds", "00:00:30.0000000"]),
            (86_700, &["1D 5m", "P1DT5M", "1.00:05:00"]),
            (3 * MONTH, &["3mo", "3 Months", "P3M"]),
            (10 * YEAR, &["10years", "315576000000ms"]),
            (0, &["0s", "PT0S"]),
        ] {
            for form in forms {
                assert_eq!(parse(form), Ok(Duration::from_secs(seconds)), "{form}");
            }
        }
    }

    #[test]
    fn an_ambiguous_or_invalid_form_is_refused() {
        let overflow = "18446744073709551615s 999999999ns 1ns";
        for form in [
            "", "5", "05:00", "1:2:3:4", "1h:2:3", "P", "P5H", "PT5D", "-5m", "1,5h", "1,000s",
            "5m ago", "-1y", "m", overflow,
        ] {
            assert!(parse(form).is_err(), "{form}");
        }
        assert!(parse_seconds("1500ms").is_err() && parse_seconds("200years").is_err());
    }

    #[test]
    fn the_unit_that_can_mean_months_or_minutes_is_refused() {
        for form in ["1M", "1 M", "1H 30M", "1y 2M 3d"] {
            assert_eq!(parse_or(form, "other forms"), Err(AMBIGUOUS), "{form}");
        }
        assert_eq!(parse("5MS"), Ok(Duration::from_millis(5)));
    }

    /// The idle times of entities are stored as text, and one that is not read would let a shorter time apply.
    #[test]
    fn each_printed_duration_is_read_again() {
        let parts = [0, 1, 999, 1000, 61_000, 3_600_000].into_iter();
        for milliseconds in parts.flat_map(|it| {
            [0, DAY, MONTH, YEAR, 4 * YEAR, 10 * YEAR, 100 * YEAR].map(|long| long * 1000 + it)
        }) {
            let duration = Duration::from_millis(milliseconds);
            for text in [format(duration), humantime::format_duration(duration).to_string()] {
                assert_eq!(parse(&text), Ok(duration), "{text}");
            }
        }
    }

    #[test]
    fn long_durations_are_printed_in_days() {
        for text in
            ["90d", "366d", "1d 1h 1s", "1year", "4years", "10years", "1h 30m", "250ms", "0s"]
        {
            assert_eq!(format(parse(text).unwrap()), text);
        }
        assert_eq!(format(parse("1month").unwrap()), "30d 10h 33m 36s");
    }
}
