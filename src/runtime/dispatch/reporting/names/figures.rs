//! Records the runs of one name, and adds up the figures of several nodes or names.

use std::cmp::Reverse;

use durahub_engine::EndedRuns;
use durahub_proto::peer::{ErrorGroup, NameFigures, RunSample};

use crate::dispatch::reporting::time_series::{MINUTE, SAMPLES, add_counts, bucket_of, grow_to};

/// The samples of this minute and the previous one have this length, so that an outage stands out after seconds.
pub const SHORT_PERIOD: i64 = MINUTE / 30;

/// A name keeps the causes that have occurred last.
const CAUSES_MAX: usize = 10;

pub fn record(figures: &mut NameFigures, runs: &EndedRuns, now: i64) {
    let sample = sample_at(&mut figures.samples, now - now % SHORT_PERIOD);
    sample.runs += runs.count as u64;
    sample.failed += runs.errors.len() as u64;
    if let Some(nanos) = runs.nanos {
        *grow_to(&mut sample.durations, bucket_of(nanos)) += 1;
    }
    if runs.count > runs.errors.len() {
        figures.last_success = now;
    }
    for (error_type, message) in &runs.errors {
        let group = ErrorGroup {
            error_type: error_type.clone(),
            pattern: pattern_of(message),
            message: message.clone(),
            count: 1,
            first: now,
            last: now,
            instance: runs.at.instance.clone(),
        };
        add_error(&mut figures.errors, group);
    }
}

pub fn add(sum: &mut NameFigures, part: NameFigures) {
    for sample in &part.samples {
        add_runs(sample_at(&mut sum.samples, sample.start), sample);
    }
    part.errors.into_iter().for_each(|group| add_error(&mut sum.errors, group));
    sum.last_success = sum.last_success.max(part.last_success);
    sum.running += part.running;
    sum.waiting += part.waiting;
}

pub fn add_runs(sum: &mut RunSample, part: &RunSample) {
    sum.runs += part.runs;
    sum.failed += part.failed;
    add_counts(&mut sum.durations, &part.durations);
}

pub fn add_error(groups: &mut Vec<ErrorGroup>, new: ErrorGroup) {
    match groups
        .iter_mut()
        .find(|it| (&it.error_type, &it.pattern) == (&new.error_type, &new.pattern))
    {
        Some(group) => {
            let (count, first) = (group.count + new.count, group.first.min(new.first));
            if new.last >= group.last {
                *group = new;
            }
            (group.count, group.first) = (count, first);
        }
        None => groups.insert(0, new),
    }
    groups.sort_by_key(|it| Reverse(it.last));
    groups.truncate(CAUSES_MAX);
}

/// Beginning of the first minute that the figures cover.
pub fn first_minute(now: i64) -> i64 {
    (now / MINUTE + 1 - SAMPLES as i64) * MINUTE
}

/// Joins the samples of earlier minutes, and removes what is older than an hour. After a clock was set back, it also removes
/// what is in the future.
pub fn expire(figures: &mut NameFigures, now: i64) {
    let kept = first_minute(now)..now.saturating_add(MINUTE);
    figures.errors.retain(|it| kept.contains(&it.last));
    figures.samples.retain(|it| kept.contains(&it.start));
    // The failures of an outage must not vanish among the successes of its first minute.
    let outage = figures.samples.iter().map(|it| it.start).find(|it| *it > figures.last_success);
    for sample in figures.samples.iter_mut().filter(|it| it.start / MINUTE + 1 < now / MINUTE) {
        let minute = sample.start - sample.start % MINUTE;
        sample.start = outage.filter(|it| (minute..=sample.start).contains(it)).unwrap_or(minute);
        sample.durations.shrink_to_fit();
    }
    figures.samples.dedup_by(|later, earlier| {
        if later.start == earlier.start {
            add_runs(earlier, later);
        }
        later.start == earlier.start
    });
}

pub(super) fn last_run(figures: &NameFigures) -> i64 {
    figures.errors.first().map_or(0, |it| it.last).max(figures.last_success)
}

fn sample_at(samples: &mut Vec<RunSample>, start: i64) -> &mut RunSample {
    let index = samples.binary_search_by_key(&start, |it| it.start).unwrap_or_else(|index| {
        samples.insert(index, RunSample { start, ..Default::default() });
        index
    });
    &mut samples[index]
}

/// `no room for trip-17` and `no room for trip-18` have the same cause. So each word with a digit or an `@` becomes `*`.
/// The status of an HTTP answer stays, because 401 and 503 are different causes.
pub fn pattern_of(message: &str) -> String {
    let (mut words, mut follows_status) = (Vec::new(), false);
    for word in message.split_whitespace() {
        let bare = word.trim_matches(|c: char| !c.is_alphanumeric());
        let is_status = follows_status && bare.len() == 3;
        let varies = !is_status && word.contains(|c: char| c.is_ascii_digit() || c == '@');
        words.push(if varies { "*" } else { word });
        follows_status =
            ["http", "status", "code", "error"].iter().any(|it| bare.eq_ignore_ascii_case(it));
    }
    words.join(" ")
}
