//! Prints schedules.

use durahub_proto::own::{Schedule, ScheduleGap, ScheduleSpec};
use jiff::tz::TimeZone;
use serde_json::{Value, json};

use crate::cli::connect::Output;
use crate::cli::output::{self, escape_controls, status_name};
use crate::clock::exact_duration;
use crate::engine::time::timestamp;

pub(super) fn print_list(format: Output, schedules: &[Schedule]) -> anyhow::Result<()> {
    if format == Output::Json {
        return output::print_json(
            &json!({ "schedules": schedules.iter().map(to_json).collect::<Vec<_>>() }),
        );
    }
    let head = ["SCHEDULE", "STATE", "TIMES", "STARTS", "NEXT", "LAST RUN"];
    output::print(&output::list(head, schedules, |schedule| {
        let spec = schedule.spec.clone().unwrap_or_default();
        [
            schedule.name.clone(),
            state_with_gap(schedule),
            times(&spec),
            escape_controls(&spec.orchestration),
            optional_time(schedule.next_times.first().copied()),
            schedule.runs.first().map_or("-", |run| status_name(run.status())).to_owned(),
        ]
    }))
}

pub(super) fn print_schedule(format: Output, schedule: &Schedule) -> anyhow::Result<()> {
    if format == Output::Json {
        return output::print_json(&to_json(schedule));
    }
    let (spec, omitted) =
        (schedule.spec.clone().unwrap_or_default(), schedule.omitted.unwrap_or_default());
    let count = |count: u64, text| (count > 0).then(|| format!("{count} {text}"));
    let rows = [
        ("Schedule", Some(schedule.name.clone())),
        ("State", Some(state(schedule).to_owned())),
        ("Gap", schedule.gap.as_ref().map(gap_text)),
        ("Times", Some(times(&spec))),
        ("First", spec.first.map(utc)),
        ("Last", spec.last.map(utc)),
        ("Jitter", (spec.jitter_seconds > 0).then(|| exact_duration(spec.jitter_seconds))),
        ("Overlap", Some(spec.overlap().name().to_owned())),
        ("Catch up", Some(exact_duration(spec.catch_up()))),
        ("Starts", Some(spec.orchestration.clone())),
        ("Version", spec.version.clone()),
        ("Input", spec.input.clone()),
        ("Waiting", count(schedule.waiting.into(), "for the previous run")),
        ("Skipped", count(omitted.skipped, "because of an overlap or a pause")),
        ("Missed", count(omitted.missed, "during an outage")),
        ("Existing", count(omitted.existing, "not started, because the instance existed")),
    ];
    let rows = rows.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let tags = spec.tags.iter().map(|(key, value)| ("Tag", format!("{key}={value}")));
    let next = schedule.next_times.iter().map(|time| ("Next", with_local_time(*time, &spec)));
    let rows = rows.chain(tags).chain(next).map(|(name, value)| (name, escape_controls(&value)));
    let mut text = output::pairs(&rows.collect::<Vec<_>>());
    if !schedule.runs.is_empty() {
        text += "\n";
        text += &output::list(["RUN", "STATUS", "STARTED", "ENDED"], &schedule.runs, |run| {
            let status = status_name(run.status()).to_owned();
            [
                run.instance_id.clone(),
                status,
                optional_time(Some(run.started)),
                optional_time(run.ended),
            ]
        });
    }
    output::print(&text)
}

fn state(schedule: &Schedule) -> &'static str {
    match schedule.is_paused {
        true => "paused",
        false if schedule.next_times.is_empty() => "finished",
        false => "active",
    }
}

fn state_with_gap(schedule: &Schedule) -> String {
    match &schedule.gap {
        Some(gap) => format!("{}, {}", state(schedule), gap.summary()),
        None => state(schedule).to_owned(),
    }
}

fn gap_text(gap: &ScheduleGap) -> String {
    let reason = match gap.blocking_instance_id.as_str() {
        "" => "the server was down or late".to_owned(),
        run => format!("{run} had not ended"),
    };
    format!("{} since {}, because {reason}", gap.summary(), utc(gap.since))
}

fn times(spec: &ScheduleSpec) -> String {
    let crons =
        spec.cron.iter().map(|cron| format!("{} ({})", escape_controls(cron), spec.zone_name()));
    let intervals =
        spec.every_seconds.iter().map(|seconds| format!("every {}", exact_duration(*seconds)));
    crons.chain(intervals).collect::<Vec<_>>().join("; ")
}

fn utc(time: i64) -> String {
    timestamp(time).to_string()
}

fn optional_time(time: Option<i64>) -> String {
    output::time(time.map(timestamp).as_ref())
}

/// Formats a time in UTC, and in the time zone of the schedule with its weekday.
fn with_local_time(time: i64, spec: &ScheduleSpec) -> String {
    let (Ok(instant), Ok(zone)) =
        (jiff::Timestamp::from_nanosecond(time.into()), TimeZone::get(spec.zone_name()))
    else {
        return utc(time);
    };
    format!("{}  ({})", utc(time), instant.to_zoned_datetime(zone).strftime("%a %H:%M %Z"))
}

fn to_json(schedule: &Schedule) -> Value {
    let (spec, omitted) =
        (schedule.spec.clone().unwrap_or_default(), schedule.omitted.unwrap_or_default());
    let runs = schedule.runs.iter().map(|run| {
        json!({
            "instanceId": run.instance_id,
            "status": status_name(run.status()),
            "plannedAt": utc(run.planned),
            "startedAt": utc(run.started),
            "endedAt": run.ended.map(utc),
        })
    });
    let gap = schedule.gap.as_ref().map(|gap| {
        json!({
            "skipped": gap.skipped,
            "missed": gap.missed,
            "waiting": gap.waiting,
            "since": utc(gap.since),
            "lastAt": utc(gap.last),
            "isOpen": gap.is_open,
            "blockingInstanceId": Some(&gap.blocking_instance_id).filter(|id| !id.is_empty()),
        })
    });
    json!({
        "name": schedule.name,
        "state": state(schedule),
        "cron": spec.cron,
        "everySeconds": spec.every_seconds,
        "zone": spec.zone_name(),
        "firstAt": spec.first.map(utc),
        "lastAt": spec.last.map(utc),
        "jitterSeconds": spec.jitter_seconds,
        "overlap": spec.overlap().name(),
        "catchUpSeconds": spec.catch_up(),
        "orchestration": spec.orchestration,
        "version": spec.version,
        "input": spec.input,
        "tags": spec.tags,
        "createdAt": utc(schedule.created),
        "nextTimes": schedule.next_times.iter().copied().map(utc).collect::<Vec<_>>(),
        "runs": runs.collect::<Vec<_>>(),
        "waiting": schedule.waiting,
        "skipped": omitted.skipped,
        "missed": omitted.missed,
        "existing": omitted.existing,
        "gap": gap,
    })
}
