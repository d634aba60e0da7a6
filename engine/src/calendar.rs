//! Computes the planned times of a schedule. All times are in nanoseconds since the Unix epoch.
//!
//! Only the leader uses this module, to create its commands. [`apply`](crate::apply()) must not, because time zones change
//! between versions.
//!
//! **When clocks change**, a cron expression with fixed minutes and hours, such as `30 2 * * *`, keeps one run per day. It
//! runs at the end of a skipped hour, and only in the first pass of a repeated hour. An expression with `*` or `/` in its
//! minutes or hours follows the clock: it omits the skipped hour, and runs in both passes. Intervals ignore time zones.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use durahub_proto::own::ScheduleSpec;
use jiff::Timestamp;
use jiff::tz::TimeZone;

use crate::command::AdvanceSchedule;
use crate::read::excerpt;
use crate::state::{InstanceKey, ScheduleRecord};

const SECOND: i64 = 1_000_000_000;
/// Maximum number of cron expressions and intervals of a schedule.
const RULES_MAX: usize = 20;
/// Maximum length of a cron expression, in bytes.
const CRON_BYTES: usize = 200;
/// Maximum number of missed times that one command skips.
const MISSED_AT_ONCE: u32 = 1000;

/// The parsed rules of a schedule.
pub struct Calendar {
    crons: Vec<Cron>,
    zone: TimeZone,
    intervals: Vec<i64>,
    first: Option<i64>,
    last: Option<i64>,
}

impl Calendar {
    /// # Errors
    /// The error names the field and the remedy.
    pub fn new(spec: &ScheduleSpec) -> Result<Calendar, String> {
        if !(1..=RULES_MAX).contains(&(spec.cron.len() + spec.every_seconds.len())) {
            return Err(format!(
                "cron, every: a schedule needs 1 to {RULES_MAX} cron expressions or intervals"
            ));
        }
        if spec.every_seconds.contains(&0) {
            return Err("every: the interval is 0; use at least one second".to_owned());
        }
        if spec.first.zip(spec.last).is_some_and(|(first, last)| first > last) {
            return Err("last: is before the first time; choose a later time".to_owned());
        }
        let zone = TimeZone::get(spec.zone_name())
            .ok()
            .filter(|zone| !zone.is_unknown())
            .ok_or_else(|| {
                format!(
                    "zone: {:?} is unknown; use a name such as Europe/Berlin",
                    excerpt(&spec.zone)
                )
            })?;
        Ok(Calendar {
            crons: spec.cron.iter().map(|text| parse_cron(text)).collect::<Result<_, _>>()?,
            zone,
            intervals: spec
                .every_seconds
                .iter()
                .map(|seconds| i64::from(*seconds) * SECOND)
                .collect(),
            first: spec.first,
            last: spec.last,
        })
    }

    /// Fails if a cron expression matches no date, such as February 30. This search is slow, so only a change of the
    /// settings makes it.
    pub fn check_dates(&self, now: i64) -> Result<(), String> {
        match self.crons.iter().find(|cron| self.next_of(cron, now).is_none()) {
            Some(cron) => Err(format!(
                "cron: {:?} matches no date; check its day and its month",
                cron.as_str()
            )),
            None => Ok(()),
        }
    }

    /// Returns the planned times after `time`, in ascending order.
    pub fn times_after(&self, time: i64) -> impl Iterator<Item = i64> {
        let mut last = Some(self.first.map_or(time, |first| time.max(first.saturating_sub(1))));
        // The search for a rare date is slow, so each expression keeps its next time.
        let mut of_crons = vec![last; self.crons.len()];
        std::iter::from_fn(move || {
            let time = last?;
            for (cron, next) in
                self.crons.iter().zip(&mut of_crons).filter(|(_, next)| **next == last)
            {
                *next = self.next_of(cron, time);
            }
            let next = of_crons.iter().flatten().copied().chain(self.next_of_intervals(time)).min();
            last = next.filter(|next| self.last.is_none_or(|last| *next <= last));
            last
        })
    }

    fn next_of_intervals(&self, time: i64) -> Option<i64> {
        let origin = i128::from(self.first.unwrap_or(0));
        let next = |interval: i128| {
            let passed = (i128::from(time) - origin).div_euclid(interval);
            i64::try_from(origin + (passed + 1) * interval).ok()
        };
        self.intervals.iter().map(|it| i128::from(*it)).filter_map(next).min()
    }

    fn next_of(&self, cron: &Cron, time: i64) -> Option<i64> {
        let start = Timestamp::from_second(time.div_euclid(SECOND))
            .ok()?
            .to_zoned_datetime(self.zone.clone());
        cron.find_next_occurrence(&start, false).ok()?.timestamp().as_second().checked_mul(SECOND)
    }
}

fn parse_cron(text: &str) -> Result<Cron, String> {
    let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed);
    let parser = parser.fixed_time_rule(FixedTimeRule::NoWildcard).build();
    let parsed = match text.len() <= CRON_BYTES && text.is_ascii() {
        true => parser.parse(text).map_err(|error| error.to_string()),
        false => Err(format!("it needs at most {CRON_BYTES} ASCII characters")),
    };
    parsed.map_err(|problem| {
        format!(
            "cron: {:?} is invalid ({}); write minute, hour, day, month and weekday, such as \"0 3 * * mon-fri\", or \
             @daily",
            excerpt(text),
            problem.trim_end_matches('.')
        )
    })
}

/// Returns the command that moves a due schedule to its next time.
///
/// # Errors
/// If this version cannot read the settings of the schedule.
pub fn advance(
    at: InstanceKey,
    record: &ScheduleRecord,
    now: i64,
) -> Result<AdvanceSchedule, String> {
    let (spec, calendar) = (&record.spec, Calendar::new(&record.spec)?);
    let oldest =
        now.saturating_sub((i64::from(spec.catch_up()) + i64::from(spec.jitter_seconds)) * SECOND);
    let mut times = calendar
        .times_after(record.next.map_or(record.cursor, |it| it.max(record.cursor)))
        .peekable();
    let mut missed = 0;
    while missed < MISSED_AT_ONCE && times.next_if(|time| *time < oldest).is_some() {
        missed += 1;
    }
    Ok(AdvanceSchedule {
        at,
        revision: record.revision,
        planned: record.next,
        missed,
        next: times.next(),
    })
}

/// Whether a schedule has passed times that have not come yet, because a clock was ahead.
pub fn is_ahead(record: &ScheduleRecord, now: i64) -> bool {
    let latest = now.saturating_add(crate::time::CLOCK_TOLERANCE);
    let skips_a_time = || {
        let Ok(calendar) = Calendar::new(&record.spec) else { return false };
        let first = calendar.times_after(record.cursor.max(now)).next();
        first.is_some_and(|first| record.next.is_none_or(|next| first < next))
    };
    match (record.next, record.due) {
        _ if record.cursor > latest => true,
        _ if record.is_paused => false,
        (None, Some(changed)) => changed > latest,
        _ => skips_a_time(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::{nanos, timestamp};

    fn time(text: &str) -> i64 {
        nanos(&text.parse().unwrap())
    }

    fn cron(expression: &str) -> ScheduleSpec {
        ScheduleSpec { cron: vec![expression.into()], ..Default::default() }
    }

    fn first_times(spec: &ScheduleSpec, after: &str) -> String {
        let calendar = Calendar::new(spec).unwrap();
        let times = calendar
            .times_after(time(after))
            .take(3)
            .map(|it| timestamp(it).to_string()[5..16].to_owned());
        times.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn cron_has_names_of_weekdays_months_and_periods() {
        let friday = "2030-02-01T03:00:00Z";
        for (expression, expected) in [
            ("0 3 * * mon-fri", "02-04T03:00 02-05T03:00 02-06T03:00"),
            ("15 0 1 mar,JUN *", "03-01T00:15 06-01T00:15 03-01T00:15"),
            ("@daily", "02-02T00:00 02-03T00:00 02-04T00:00"),
            ("*/20 * * * *", "02-01T03:20 02-01T03:40 02-01T04:00"),
            ("0 0 5 * 0", "02-03T00:00 02-05T00:00 02-10T00:00"),
        ] {
            assert_eq!(first_times(&cron(expression), friday), expected, "{expression}");
        }
    }

    #[test]
    fn several_rules_share_their_common_times_and_keep_to_the_first_and_the_last_time() {
        let both = ScheduleSpec { every_seconds: vec![1800], ..cron("0,10 * * * *") };
        assert_eq!(
            first_times(&both, "2030-02-01T02:59:59.5Z"),
            "02-01T03:00 02-01T03:10 02-01T03:30"
        );
        let (first, last) =
            (Some(time("2030-02-01T03:05:00Z")), Some(time("2030-02-01T03:10:00Z")));
        let bounded = ScheduleSpec { first, last, ..both };
        assert_eq!(first_times(&bounded, "2020-01-01T00:00:00Z"), "02-01T03:05 02-01T03:10");
    }

    #[test]
    fn invalid_settings_name_their_field() {
        for (spec, field) in [
            (ScheduleSpec::default(), "cron, every:"),
            (cron("0 0 3 * * *"), "cron:"),
            (cron("61 * * * *"), "cron:"),
            (cron("*/0 * * * *"), "cron:"),
            (cron("0 0 30 feb *"), "cron:"),
            (ScheduleSpec { zone: "Berlin".into(), ..cron("@daily") }, "zone:"),
            (ScheduleSpec { every_seconds: vec![0], ..Default::default() }, "every:"),
            (ScheduleSpec { first: Some(2), last: Some(1), ..cron("@daily") }, "last:"),
        ] {
            let error = Calendar::new(&spec).and_then(|it| it.check_dates(0)).unwrap_err();
            assert!(error.starts_with(field), "{error}");
        }
    }

    #[test]
    fn the_limits_of_the_time_range_cause_no_overflow() {
        let spec = ScheduleSpec {
            every_seconds: vec![u32::MAX],
            first: Some(i64::MIN),
            ..cron("@yearly")
        };
        let calendar = Calendar::new(&spec).unwrap();
        assert!(calendar.times_after(i64::MIN).count() > 500);
        assert_eq!(calendar.times_after(i64::MAX).next(), None);
    }
}
