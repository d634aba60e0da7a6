//! Times: `2030-01-31T08:00:00Z`, `2030-01-31 08:00`, `today`, and durations from now. All times are in nanoseconds since
//! the Unix epoch.

use std::ops::Range;

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::fmt::temporal::Pieces;
use jiff::tz::TimeZone;

use super::duration;

/// The remedy for a text that is no time.
const FORMS: &str = "write a time such as 2030-01-31T08:00:00Z or 2030-01-31 08:00, a day, or a duration such as 10m";

/// The side of now to which a duration without a sign leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Past = -1,
    Future = 1,
}

/// What a reader of times needs to know about the user.
#[derive(Clone, Debug)]
pub struct TimeReader {
    pub now: i64,
    /// The zone of times that name none.
    pub zone: TimeZone,
}

impl TimeReader {
    pub fn utc(now: i64) -> TimeReader {
        TimeReader { now, zone: TimeZone::UTC }
    }

    /// Reads a time. A day means its beginning.
    pub fn time(&self, text: &str, direction: Direction) -> Result<i64, &'static str> {
        self.period(text, direction).map(|period| period.start)
    }

    /// Reads a day, or a time as an empty period.
    pub fn period(&self, text: &str, direction: Direction) -> Result<Range<i64>, &'static str> {
        let text = super::bare(text);
        if let Some(period) = self.absolute(text) {
            return Ok(period);
        }
        // `08:00:00` would be a duration here, but people mean a time of day.
        if text.contains(':') {
            return Err(FORMS);
        }
        let (sign, text) = without_sign(text, direction);
        let nanos = i64::try_from(duration::parse_or(text, FORMS)?.as_nanos()).unwrap_or(i64::MAX);
        let time = self.now.saturating_add(sign * nanos);
        Ok(time..time)
    }

    /// Like [`TimeReader::period`], but refuses durations.
    pub fn absolute(&self, text: &str) -> Option<Range<i64>> {
        let text = super::bare(text);
        let lower = text.to_ascii_lowercase();
        let (text, zone) = match lower.rsplit_once(' ') {
            Some((rest, "utc")) => (&text[..rest.len()], &TimeZone::UTC),
            // The dashboard prints this word after local times.
            Some((rest, "local")) if self.zone != TimeZone::UTC => {
                (&text[..rest.len()], &self.zone)
            }
            _ => (text, &self.zone),
        };
        let today = || {
            Some(
                Timestamp::from_nanosecond(self.now.into())
                    .ok()?
                    .to_zoned_datetime(zone.clone())
                    .date(),
            )
        };
        let day = match text.to_ascii_lowercase().as_str() {
            "now" => return Some(self.now..self.now),
            "today" => today()?,
            "yesterday" => today()?.yesterday().ok()?,
            "tomorrow" => today()?.tomorrow().ok()?,
            _ if text.len() == "2030-01-31".len() => text.parse().ok()?,
            _ => return instant(text, zone).map(|time| time..time),
        };
        let start = |day: Date| Some(nanos(day.to_zoned_datetime(zone.clone()).ok()?.timestamp()));
        Some(
            start(day).unwrap_or(i64::MAX)..day.tomorrow().ok().and_then(start).unwrap_or(i64::MAX),
        )
    }
}

/// Reads a time that does not depend on now, such as that of a setting. Without a zone, it is in UTC.
pub fn fixed(text: &str) -> Option<i64> {
    let period = TimeReader::utc(0).absolute(text)?;
    text.contains(|it: char| it.is_ascii_digit()).then_some(period.start)
}

/// A boundary of a schedule is read in UTC, and a day means its beginning. If the user probably means another time, returns
/// that time and words for it.
pub fn meant_boundary(
    text: &str,
    is_end: bool,
    zone_name: &str,
    now: i64,
) -> Option<(i64, &'static str)> {
    let zone = TimeZone::get(zone_name).unwrap_or(TimeZone::UTC);
    let period = TimeReader { now, zone }.absolute(text)?;
    let (meant, what) = match (period.is_empty(), is_end) {
        (false, true) => (period.end.saturating_sub(1_000_000_000), "to include that whole day"),
        (false, false) => (period.start, "for the beginning of that day"),
        (true, _) => (period.start, "for that time"),
    };
    (meant != TimeReader::utc(now).absolute(text)?.start).then_some((meant, what))
}

/// Splits `-1h`, `1h ago`, `+1h` and `in 1h` into a sign and a duration.
fn without_sign(text: &str, direction: Direction) -> (i64, &str) {
    let past = text.strip_prefix('-').or_else(|| text.strip_suffix(" ago")).map(|text| (-1, text));
    let future = text.strip_prefix('+').or_else(|| text.strip_prefix("in ")).map(|text| (1, text));
    past.or(future).unwrap_or((direction as i64, text))
}

/// `zone` applies if the text has neither an offset nor a zone.
fn instant(text: &str, zone: &TimeZone) -> Option<i64> {
    // Git and SQL Server write a space before the offset.
    let text = text.replace(" +", "+").replace(" -", "-");
    let pieces = Pieces::parse(&text).ok()?;
    let (offset, named) = (pieces.to_numeric_offset(), pieces.to_time_zone().ok()?);
    let zone =
        offset.map(TimeZone::fixed).unwrap_or_else(|| named.as_ref().unwrap_or(zone).clone());
    let Ok(time) = pieces.date().to_datetime(pieces.time()?).to_zoned_datetime(zone) else {
        // The largest time of .NET is beyond the range of the library.
        return Some(if pieces.date().year() < 0 { i64::MIN } else { i64::MAX });
    };
    let is_consistent = named.is_none_or(|it| it.to_offset(time.timestamp()) == time.offset());
    is_consistent.then(|| nanos(time.timestamp()))
}

fn nanos(time: Timestamp) -> i64 {
    time.as_nanosecond().clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

#[cfg(test)]
mod tests {
    use super::Direction::{Future, Past};
    use super::*;

    const HOUR: i64 = 3_600_000_000_000;

    fn at(text: &str) -> i64 {
        nanos(text.parse().unwrap())
    }

    fn reader(zone: &str) -> TimeReader {
        TimeReader { now: at("2030-03-31T09:00:00Z"), zone: TimeZone::get(zone).unwrap() }
    }

    #[test]
    fn a_time_without_a_zone_is_in_the_zone_of_the_user() {
        for (zone, text, expected) in [
            ("UTC", "2030-01-31T08:00:00Z", "2030-01-31T08:00:00Z"),
            ("UTC", "2030-01-31 08:00", "2030-01-31T08:00:00Z"),
            ("UTC", " 2030-01-31T08:00 ", "2030-01-31T08:00:00Z"),
            ("UTC", "2030-01-31T08:00Z", "2030-01-31T08:00:00Z"),
            ("UTC", "2030-01-31 08:00:00.250 UTC", "2030-01-31T08:00:00.25Z"),
            ("UTC", "2030-01-31 09:00:00 +01:00", "2030-01-31T08:00:00Z"),
            ("UTC", "2030-01-31 03:00:00 -0500", "2030-01-31T08:00:00Z"),
            ("UTC", "2030-01-31 08:00:00 +0000 UTC", "2030-01-31T08:00:00Z"),
            ("UTC", "2030-01-31T09:00+01:00[Europe/Berlin]", "2030-01-31T08:00:00Z"),
            ("UTC", "2030-01-31T09:00[Europe/Berlin]", "2030-01-31T08:00:00Z"),
            ("UTC", "2030-01-31", "2030-01-31T00:00:00Z"),
            ("UTC", "NOW", "2030-03-31T09:00:00Z"),
            ("Europe/Berlin", "2030-01-31 09:00:00", "2030-01-31T08:00:00Z"),
            ("Europe/Berlin", "2030-07-31 10:00:00.000 local", "2030-07-31T08:00:00Z"),
            ("Europe/Berlin", "2030-01-31 08:00 utc", "2030-01-31T08:00:00Z"),
            ("Europe/Berlin", "2030-01-31T03:00:00-05:00", "2030-01-31T08:00:00Z"),
            ("Europe/Berlin", "Tomorrow", "2030-03-31T22:00:00Z"),
        ] {
            assert_eq!(reader(zone).time(text, Future), Ok(at(expected)), "{text} in {zone}");
        }
    }

    #[test]
    fn a_sign_overrides_the_direction_of_the_field() {
        let reader = reader("UTC");
        for (text, past, future) in [
            ("1h", -1, 1),
            ("PT1H", -1, 1),
            ("-1h", -1, -1),
            ("1H ago", -1, -1),
            ("+1h", 1, 1),
            ("in 1 hour", 1, 1),
        ] {
            let hours =
                [Past, Future].map(|it| (reader.time(text, it).unwrap() - reader.now) / HOUR);
            assert_eq!(hours, [past, future], "{text}");
        }
        assert_eq!(reader.time("-10M", Past), Err(duration::AMBIGUOUS));
    }

    #[test]
    fn a_day_is_as_long_as_the_clocks_of_its_zone_say() {
        let hours =
            |zone, text| reader(zone).absolute(text).map(|day| (day.end - day.start) / HOUR);
        assert_eq!([hours("UTC", "today"), hours("Europe/Berlin", "today")], [Some(24), Some(23)]);
        assert_eq!([hours("UTC", "2030-01-31 08:00"), hours("UTC", "1h")], [Some(0), None]);
    }

    #[test]
    fn an_ambiguous_or_invalid_form_is_refused() {
        for text in [
            "",
            "5",
            "soon",
            "08:00",
            "08:00:00",
            "01/02/2030",
            "2030-02-30",
            "2030-01-31 08:00 local",
            "2030-01-31 08:00 CET",
            "2030-07-31T09:00+01:00[Europe/Berlin]",
            "ééééééé 1:",
        ] {
            assert_eq!(reader("UTC").time(text, Past), Err(FORMS), "{text}");
        }
    }

    #[test]
    fn a_time_outside_the_range_becomes_its_limit() {
        for text in ["9999-12-31T23:59:59Z", "9999-12-31 23:59:59", "9999-12-31", "1000years"] {
            assert_eq!(reader("UTC").time(text, Future), Ok(i64::MAX), "{text}");
        }
    }
}
