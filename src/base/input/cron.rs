//! Cron expressions and time zones in the dialects of crontab, Kubernetes, Azure Functions and Windows.
//!
//! Each replica must compute the same times for ever. So a stored schedule has one strict dialect: five fields and an IANA zone.

use std::time::Duration;

use durahub_engine::calendar::Calendar;
use durahub_engine::read::excerpt;
use durahub_proto::own::ScheduleSpec;
use jiff::tz::TimeZone;
use windows_timezones::WindowsTimezone;

use super::{bare, choice, duration};

const EXPRESSIONS_MAX: usize = 20;
const TEXT_BYTES: usize = 200;
const EXAMPLE: &str =
    "write minute, hour, day, month and weekday, such as \"0 3 * * mon-fri\", or @daily";
const MONTHS: &[&str] = &[
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: &[&str] =
    &["sunday", "monday", "tuesday", "wednesday", "thursday", "friday", "saturday"];

/// A field of an expression.
struct Field {
    name: &'static str,
    first: usize,
    last: usize,
    /// The names of the values, from `first`.
    values: &'static [&'static str],
}

const FIELDS: [Field; 5] = [
    Field { name: "minute", first: 0, last: 59, values: &[] },
    Field { name: "hour", first: 0, last: 23, values: &[] },
    Field { name: "day", first: 1, last: 31, values: &[] },
    Field { name: "month", first: 1, last: 12, values: MONTHS },
    Field { name: "weekday", first: 0, last: 6, values: WEEKDAYS },
];

/// Returns the settings in the stored dialect. An error names the field.
pub fn normalize(mut spec: ScheduleSpec) -> Result<ScheduleSpec, String> {
    if spec.cron.len() > EXPRESSIONS_MAX
        || spec.cron.iter().chain([&spec.zone]).any(|it| it.len() > TEXT_BYTES)
    {
        return Err(format!(
            "cron: a schedule can have {EXPRESSIONS_MAX} expressions and one zone, of {TEXT_BYTES} bytes each"
        ));
    }
    let given_zone = zone(&spec.zone)?;
    let mut zones = Vec::new();
    for typed in std::mem::take(&mut spec.cron) {
        let invalid = |problem: &str| format!("cron: {:?} is invalid: {problem}", excerpt(&typed));
        let text = bare(&typed);
        let with_zone = text.strip_prefix("CRON_TZ=").or_else(|| text.strip_prefix("TZ="));
        let (own_zone, text) =
            with_zone.and_then(|it| it.split_once(char::is_whitespace)).unwrap_or(("", text));
        match text.trim().split_once(char::is_whitespace) {
            Some((every, interval)) if choice::is(every, "@every") => {
                spec.every_seconds.push(duration::parse_seconds(interval).map_err(invalid)?);
            }
            _ => {
                spec.cron.push(expression(text.trim()).map_err(|problem| invalid(&problem))?);
                zones.push(if own_zone.is_empty() { given_zone.clone() } else { zone(own_zone)? });
            }
        }
    }
    zones.extend(Some(given_zone).filter(|zone| !zone.is_empty()));
    spec.zone = zones.pop().unwrap_or_default();
    match zones.iter().all(|zone| zone.eq_ignore_ascii_case(&spec.zone)) {
        true => Ok(spec),
        false => {
            Err("zone: a schedule has only one; let CRON_TZ= and the zone name the same one"
                .to_owned())
        }
    }
}

/// Returns the IANA name of a zone. The empty text stays.
fn zone(text: &str) -> Result<String, String> {
    let text = bare(text);
    if text.is_empty() || TimeZone::get(text).is_ok_and(|zone| !zone.is_unknown()) {
        return Ok(text.to_owned());
    }
    text.parse().map(|zone: WindowsTimezone| zone.tzdb_id().to_owned()).map_err(|_| {
        let names: Vec<_> = jiff::tz::db().available().map(|name| name.to_string()).collect();
        let city = format!("/{}", text.replace(' ', "_").to_lowercase());
        let of_city =
            names.iter().map(String::as_str).find(|name| name.to_lowercase().ends_with(&city));
        match of_city.or_else(|| choice::most_similar(text, names.iter().map(String::as_str))) {
            Some(name) => format!("zone: {:?} is unknown; did you mean {name}?", excerpt(text)),
            None => {
                format!("zone: {:?} is unknown; use a name such as Europe/Berlin", excerpt(text))
            }
        }
    })
}

fn is_stored_dialect(expression: &str) -> bool {
    Calendar::new(&ScheduleSpec { cron: vec![expression.to_owned()], ..Default::default() }).is_ok()
}

fn expression(text: &str) -> Result<String, String> {
    if is_stored_dialect(text) {
        return Ok(text.to_owned());
    }
    if choice::is(text, "@midnight") {
        return Ok("@daily".to_owned());
    }
    let all: Vec<_> = text.split_whitespace().collect();
    let parts = match all[..] {
        [_, _, _, _, _] => &all[..],
        [_, _, _, "?", _, weekday] if weekday.contains(|c: char| c.is_ascii_digit()) => {
            return Err("Quartz numbers the weekdays differently than cron; write their names, such as mon-fri".to_owned());
        }
        [second, _, _, _, _, _] if second.parse() == Ok(0_u8) => &all[1..],
        [_, _, _, _, _, _] => {
            return Err("the first of six fields is the second, and it must be 0; for runs within a minute, use an interval such as 30s".to_owned());
        }
        [word] if word.starts_with('@') => {
            return Err("the names are @hourly, @daily, @weekly, @monthly and @yearly".to_owned());
        }
        _ => return Err(EXAMPLE.to_owned()),
    };
    let mut rewritten = Vec::new();
    for (index, (part, field)) in parts.iter().zip(&FIELDS).enumerate() {
        let items = part.split(',').map(|item| field.rewrite(item)).collect::<Vec<_>>().join(",");
        let mut alone = ["*"; 5];
        alone[index] = &items;
        if !is_stored_dialect(&alone.join(" ")) {
            let Field { name, first, last, values } = field;
            let names = values
                .get(1)
                .map(|name| format!(" or names such as {}", &name[..3]))
                .unwrap_or_default();
            return Err(format!(
                "the {name} cannot be {}; write * or {first} to {last}{names}, also as a list, a range or with a step",
                excerpt(part)
            ));
        }
        rewritten.push(items);
    }
    Ok(rewritten.join(" "))
}

impl Field {
    /// Rewrites `Monday`, `5/15` and `fri-mon`.
    fn rewrite(&self, item: &str) -> String {
        let (range, step) = item.split_at(item.find(['/', '#']).unwrap_or(item.len()));
        let ends: Vec<_> = range.split('-').map(|text| self.value(text)).collect();
        let (first, last) = (self.first, self.last);
        match &ends[..] {
            [_] if range.is_empty() && step.starts_with('/') => format!("*{step}"),
            [(start, Some(_))] if step.starts_with('/') => format!("{start}-{last}{step}"),
            // The library reads `sun` at the end of a range as 7, so these ranges have numbers.
            [(_, Some(from)), (_, Some(to))] if from > to && *from <= last && step.is_empty() => {
                let values = (*from..=last).chain(first..=*to).map(|value| value.to_string());
                values.collect::<Vec<_>>().join(",")
            }
            _ => ends.iter().map(|(text, _)| text.as_str()).collect::<Vec<_>>().join("-") + step,
        }
    }

    /// Returns a value in its short form, and its number.
    fn value(&self, text: &str) -> (String, Option<usize>) {
        let is_meant = |name: &&str| text.len() >= 3 && name.starts_with(&text.to_lowercase());
        match self.values.iter().position(is_meant) {
            Some(index) => (self.values[index][..3].to_owned(), Some(self.first + index)),
            None => (text.to_owned(), text.parse().ok()),
        }
    }
}

/// Says when a stored schedule runs, if its author has probably meant other times.
pub fn warnings(spec: &ScheduleSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    for cron in &spec.cron {
        let [minute, hour, day, _, weekday] = cron.split_whitespace().collect::<Vec<_>>()[..]
        else {
            continue;
        };
        for (part, field, period) in [(minute, &FIELDS[0], "hour"), (hour, &FIELDS[1], "day")] {
            let step = part.strip_prefix("*/").and_then(|step| step.parse::<usize>().ok());
            if let Some(step) = step.filter(|step| *step > 0 && (field.last + 1) % step != 0) {
                let values: Vec<_> =
                    (0..=field.last).step_by(step).map(|it| it.to_string()).collect();
                warnings.push(format!(
                    "{cron:?} runs at {} {} of each {period}, because a step begins again in each {period}; for equal gaps, use the interval {step}{}",
                    field.name,
                    values.join(", "),
                    &field.name[..1]
                ));
            }
        }
        let has_both = ![day, weekday].iter().any(|part| ["*", "?"].contains(part))
            && !weekday.starts_with('+');
        if has_both && (day.contains('/') || weekday.contains('/')) {
            warnings.push(format!(
                "{cron:?} runs on the days {day} of the month, and also on each weekday {weekday}; for the days that match both, write +{weekday}"
            ));
        }
    }
    for seconds in spec.every_seconds.iter().map(|it| u64::from(*it)) {
        if seconds > 0 && seconds % duration::MONTH == 0 {
            warnings.push(format!(
                "the schedule runs every {}, because a month counts as 30.44 days; for the first of each month, use the cron expression @monthly",
                duration::format(Duration::from_secs(seconds))
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(cron: &str, zone: &str) -> ScheduleSpec {
        ScheduleSpec { cron: vec![cron.into()], zone: zone.into(), ..Default::default() }
    }

    fn times(spec: &ScheduleSpec) -> Vec<i64> {
        Calendar::new(spec).unwrap().times_after(1_900_000_000_000_000_000).take(30).collect()
    }

    #[test]
    fn other_dialects_run_at_the_same_times_as_the_clean_form() {
        for (typed, zone, clean, clean_zone) in [
            ("0 30 9 * * 1-5", "", "30 9 * * mon-fri", ""),
            ("00 */5 * * * *", "", "*/5 * * * *", ""),
            ("0 0 12 ? * MON", "", "0 12 * * 1", ""),
            ("0 9 * * Monday,Thurs", "", "0 9 * * 1,4", ""),
            ("0 9 * January-March Friday#2", "", "0 9 * 1-3 5#2", ""),
            ("5/15 * * * *", "", "5,20,35,50 * * * *", ""),
            ("/20 * * * *", "", "0,20,40 * * * *", ""),
            ("0 22-1 * * fri-mon", "", "0 22,23,0,1 * * 5,6,0,1", ""),
            ("0 0 1 nov-feb sat-Sunday", "", "0 0 1 11,12,1,2 6,0", ""),
            (" '@midnight' ", "", "0 0 * * *", ""),
            ("@every 1H", "", "0 * * * *", ""),
            ("CRON_TZ=Asia/Tokyo 0 9 * * *", "", "0 9 * * *", "Asia/Tokyo"),
            ("TZ=Asia/Tokyo 0 0 9 * * *", "Tokyo Standard Time", "0 9 * * *", "Asia/Tokyo"),
            ("0 9 * * *", "W. Europe Standard Time", "0 9 * * *", "Europe/Berlin"),
            ("0 9 * * *", "europe/berlin ", "0 9 * * *", "Europe/Berlin"),
        ] {
            let stored = normalize(spec(typed, zone)).unwrap();
            assert_eq!(times(&stored), times(&spec(clean, clean_zone)), "{typed} is {stored:?}");
            assert_eq!(normalize(stored.clone()), Ok(stored));
        }
    }

    #[test]
    fn an_error_names_the_cause() {
        for (cron, zone, part) in [
            ("*/30 * * * * *", "", "the first of six fields is the second"),
            ("0 0 12 ? * 2", "", "Quartz numbers the weekdays differently"),
            ("0 12 * * ? *", "", "the month cannot be ?"),
            ("0 25 * * *", "", "the hour cannot be 25; write * or 0 to 23,"),
            ("*/0 * * * *", "", "the minute cannot be */0"),
            ("0 0 * * Mo", "", "the weekday cannot be Mo; write * or 0 to 6 or names such as mon"),
            ("0 3 * *", "", "write minute, hour, day, month and weekday"),
            ("@reboot", "", "the names are @hourly"),
            ("@every often", "", "write a duration"),
            ("@daily", "Berlin", "did you mean Europe/Berlin?"),
            ("@daily", "America/New York", "did you mean America/New_York?"),
            ("CRON_TZ=Asia/Tokyo @daily", "UTC", "zone: a schedule has only one"),
        ] {
            let error = normalize(spec(cron, zone)).unwrap_err();
            assert!(error.contains(part), "{cron}: {error}");
        }
    }

    #[test]
    fn a_warning_says_when_a_surprising_schedule_runs() {
        let months = ScheduleSpec {
            every_seconds: vec![duration::parse_seconds("5mo").unwrap()],
            ..Default::default()
        };
        for (spec, part) in [
            (spec("*/90 * * * *", ""), "runs at minute 0 of each hour"),
            (spec("0 */5 * * *", ""), "runs at hour 0, 5, 10, 15, 20 of each day"),
            (
                spec("0 0 */2 * mon", ""),
                "and also on each weekday mon; for the days that match both, write +mon",
            ),
            (spec("0 0 1-7 * */7", ""), "and also on each weekday */7"),
            (months, "runs every 152d 4h 48m, because a month counts as 30.44 days"),
        ] {
            assert!(warnings(&spec).concat().contains(part), "{:?}", warnings(&spec));
        }
        for cron in ["*/15 */6 * * *", "0 0 */2 * *", "0 0 */2 * +mon", "0 0 1 * mon", "@daily"] {
            assert_eq!(warnings(&spec(cron, "")), [""; 0]);
        }
        let gaps = times(&spec("*/90 * * * *", ""));
        assert_eq!(gaps[1] - gaps[0], 3_600_000_000_000);
        assert_eq!(times(&spec("0 0 1-7 * +mon", "")), times(&spec("0 0 * * mon#1", "")));
    }
}
