//! Durations: `90s`, `1h 30m`, `2 Hours`, `PT5M`, and `1.00:05:00` as .NET writes them.

use std::time::Duration;

const DAY: u64 = 86_400;
/// Seconds of the month and of the year that a duration can contain.
pub(super) const MONTH: u64 = 2_630_016;
const YEAR: u64 = 31_557_600;

/// The remedy for a text that is no duration.
pub(crate) const FORMS: &str = "write a duration with its unit, such as 30s, 10m, 12h or 7d";

pub(crate) fn parse(text: &str) -> Result<Duration, &'static str> {
    let text = with_plain_units(super::bare(text)).ok_or(FORMS)?;
    // humantime 2.4 panics if the parts add up to exactly 2^64 seconds. A text within these limits cannot reach that sum.
    let is_long = |(number, unit): (&str, &str)| {
        let digits = number.bytes().take_while(|byte| *byte != b'.').filter(u8::is_ascii_digit);
        digits.count() > if unit.ends_with('s') && unit.len() == 2 { 18 } else { 10 }
    };
    if text.len() > 100 || parts(&text).any(is_long) {
        return Err("the duration is too long; use a smaller number");
    }
    humantime::parse_duration(&text).map_err(|_| FORMS)
}

/// Like [`parse`], for settings that have no fractions of a second.
pub(crate) fn parse_seconds(text: &str) -> Result<u32, &'static str> {
    let duration = Some(parse(text)?).filter(|it| it.subsec_nanos() == 0);
    let seconds = duration.and_then(|it| it.as_secs().try_into().ok());
    seconds.ok_or("write a duration in whole seconds, from 0s to 100years")
}

/// Returns a warning if a valid duration contains the unit `M`, with which people often mean minutes.
pub(crate) fn warning(text: &str) -> Option<String> {
    let (text, duration) = (super::bare(text), parse(text).ok()?);
    parts(&with_plain_units(text)?).any(|(_, unit)| unit == "M").then(|| {
        let days = duration.as_secs() / DAY;
        format!("{text} is about {days} days, because M means months and m means minutes")
    })
}

/// Formats a duration so that [`parse`] reads it: `90d` or `1h 30m`.
pub(crate) fn format(duration: Duration) -> String {
    let (seconds, days) = (duration.as_secs(), duration.as_secs() / DAY);
    let rest = duration - Duration::from_secs(days * DAY);
    match days {
        0 => humantime::format_duration(rest).to_string(),
        _ if rest.is_zero() && seconds % (4 * YEAR) != 0 => format!("{days}d"),
        _ if seconds % YEAR == 0 => humantime::format_duration(duration).to_string(),
        _ => format!("{days}d {}", humantime::format_duration(rest)),
    }
}

/// Splits a text into numbers, each with the letters that follow it.
fn parts(mut text: &str) -> impl Iterator<Item = (&str, &str)> {
    std::iter::from_fn(move || {
        let (number, rest) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
        let unit;
        (unit, text) = rest.split_at(rest.find(|c: char| !c.is_alphabetic()).unwrap_or(rest.len()));
        (!number.is_empty() || !unit.is_empty()).then_some((number, unit))
    })
}

/// Rewrites a duration in the units of humantime.
fn with_plain_units(text: &str) -> Option<String> {
    if let Some(iso) = text.strip_prefix(['P', 'p']) {
        let iso = iso.to_lowercase();
        let (date, time) = iso.split_once('t').unwrap_or((&iso, ""));
        let has_only = |text, units: &[&str]| parts(text).all(|(_, unit)| units.contains(&unit));
        let is_valid = has_only(date, &["y", "m", "w", "d"]) && has_only(time, &["h", "m", "s"]);
        return is_valid.then(|| date.replace('m', "M") + time);
    }
    if text.contains(':') {
        // `05:00` can mean five hours or five minutes, so all three parts are necessary.
        let [hours, minutes, seconds] = text.split(':').collect::<Vec<_>>().try_into().ok()?;
        let (days, hours) = hours.split_once('.').unwrap_or(("0", hours));
        let is_number = text.chars().all(|c| c.is_ascii_digit() || ":.".contains(c));
        return is_number.then(|| format!("{days}d {hours}h {minutes}m {seconds}s"));
    }
    let plain = |(number, unit): (&str, &str)| match unit.to_lowercase() {
        _ if unit == "M" => format!("{number}M"),
        unit if unit == "mo" => format!("{number}months"),
        unit => format!("{number}{unit}"),
    };
    Some(parts(text).map(plain).collect())
}

/// A longer time than fits becomes the largest number, which every check of a range refuses.
pub(crate) fn milliseconds(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_forms_mean_the_same_as_the_clean_one() {
        for (seconds, forms) in [
            (300, &["5m", " 5 min ", "5MIN", "PT5M", "pt5m", "00:05:00", "0:5:0", "\"5m\""][..]),
            (3600, &["1h", "1H", "PT1H", "01:00:00", "300000ms 55m"]),
            (7200, &["2 Hours", "2HRS"]),
            (5400, &["1h30m", "1H 30m", "1.5h", "PT1H30M"]),
            (30, &["30S", "30 Seconds", "00:00:30.0000000"]),
            (86_700, &["1D 5m", "P1DT5M", "1.00:05:00"]),
            (3 * MONTH, &["3M", "3mo", "3 Months", "P3M"]),
            (10 * YEAR, &["10years", "315576000000ms"]),
            (0, &["0", "0s", "PT0S"]),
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
            "", "5", "05:00", "1:2:3:4", "1h:2:3", "P", "P5H", "PT5D", "-5m", "1,5h", "m", overflow,
        ] {
            assert!(parse(form).is_err(), "{form}");
        }
        assert!(parse_seconds("1500ms").is_err() && parse_seconds("200years").is_err());
    }

    #[test]
    fn only_the_unit_of_months_that_looks_like_minutes_gets_a_warning() {
        let warned =
            ["5M", "1H 30M", "P5M", "5m", "PT5M", "5months", "5mo", "5MS", "M"].map(warning);
        assert!(warned[0].as_ref().unwrap().starts_with("5M is about 152 days, because M means"));
        assert_eq!(warned.iter().map_while(Option::as_ref).count(), 3);
        assert_eq!(warned.iter().flatten().count(), 3);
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
