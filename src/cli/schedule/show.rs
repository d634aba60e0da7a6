//! Prints schedules.

use durahub_api::model::{ScheduleGap, ScheduleSettings, ServerSchedule, Time};
use durahub_base::clock::exact_duration;
use jiff::tz::TimeZone;
use serde_json::{Value, json};

use crate::connect::Output;
use crate::output::{self, escape_controls, status_name};

pub(super) fn print_list(format: Output, schedules: &[ServerSchedule]) -> anyhow::Result<()> {
    if format == Output::Json {
        return output::print_json(
            &json!({ "schedules": schedules.iter().map(to_json).collect::<Vec<_>>() }),
        );
    }
    let head = ["SCHEDULE", "STATE", "TIMES", "STARTS", "NEXT", "LAST RUN"];
    output::print(&output::list(head, schedules, |schedule| {
        let settings = &schedule.settings;
        [
            schedule.name.clone(),
            state_with_gap(schedule),
            escape_controls(&settings.times()),
            escape_controls(&settings.orchestration),
            output::time(schedule.next_times.first().copied()),
            schedule.runs.first().map_or_else(|| "-".to_owned(), |run| status_name(run.status)),
        ]
    }))
}

pub(super) fn print_schedule(format: Output, schedule: &ServerSchedule) -> anyhow::Result<()> {
    if format == Output::Json {
        return output::print_json(&to_json(schedule));
    }
    let settings = &schedule.settings;
    let count = |count: u64, text| (count > 0).then(|| format!("{count} {text}"));
    let rows = [
        ("Schedule", Some(schedule.name.clone())),
        ("State", Some(state(schedule).to_owned())),
        ("Gap", schedule.gap.as_ref().map(gap_text)),
        ("Times", Some(settings.times())),
        ("First", settings.first_at.map(|it| it.to_string())),
        ("Last", settings.last_at.map(|it| it.to_string())),
        ("Jitter", settings.jitter_seconds.filter(|it| *it > 0).map(exact_duration)),
        ("Overlap", settings.overlap.map(|it| it.name().to_owned())),
        ("Catch up", settings.catch_up_seconds.map(exact_duration)),
        ("Starts", Some(settings.orchestration.clone())),
        ("Version", settings.version.clone()),
        ("Input", settings.input.clone()),
        ("Waiting", count(schedule.waiting.into(), "for the previous run")),
        ("Skipped", count(schedule.skipped, "because of an overlap or a pause")),
        ("Missed", count(schedule.missed, "during an outage")),
        ("Existing", count(schedule.existing, "not started, because the instance existed")),
    ];
    let tags = settings.tags.iter().map(|(key, value)| ("Tag", Some(format!("{key}={value}"))));
    let next = schedule.next_times.iter().map(|it| ("Next", Some(with_local_time(*it, settings))));
    let runs = output::further_list(["RUN", "STATUS", "STARTED", "ENDED"], &schedule.runs, |run| {
        [
            run.instance_id.clone(),
            status_name(run.status),
            output::time(run.started_at),
            output::time(run.ended_at),
        ]
    });
    output::print(&(output::facts(rows.into_iter().chain(tags).chain(next)) + &runs))
}

fn state(schedule: &ServerSchedule) -> &'static str {
    match schedule.is_paused {
        true => "paused",
        false if schedule.next_times.is_empty() => "finished",
        false => "active",
    }
}

fn state_with_gap(schedule: &ServerSchedule) -> String {
    match &schedule.gap {
        Some(gap) => format!("{}, {}", state(schedule), gap.summary),
        None => state(schedule).to_owned(),
    }
}

fn gap_text(gap: &ScheduleGap) -> String {
    let reason = match &gap.blocking_instance_id {
        None => "the server was down or late".to_owned(),
        Some(run) => format!("{run} had not ended"),
    };
    format!("{} since {}, because {reason}", gap.summary, gap.since)
}

/// Formats a time in UTC, and in the time zone of the schedule with its weekday.
fn with_local_time(time: Time, settings: &ScheduleSettings) -> String {
    let (Ok(instant), Ok(zone)) = (
        jiff::Timestamp::from_nanosecond(time.0.into()),
        TimeZone::get(settings.zone.as_deref().unwrap_or_default()),
    ) else {
        return time.to_string();
    };
    format!("{time}  ({})", instant.to_zoned_datetime(zone).strftime("%a %H:%M %Z"))
}

/// The JSON of the REST API, but with the settings beside the other fields, and with the SDKs' names of the statuses.
fn to_json(schedule: &ServerSchedule) -> Value {
    let mut json = json!(schedule.settings);
    json["name"] = json!(schedule.name);
    json["state"] = json!(state(schedule));
    json["createdAt"] = json!(schedule.created_at);
    json["nextTimes"] = json!(schedule.next_times);
    json["waiting"] = json!(schedule.waiting);
    json["skipped"] = json!(schedule.skipped);
    json["missed"] = json!(schedule.missed);
    json["existing"] = json!(schedule.existing);
    json["gap"] = json!(schedule.gap);
    json["runs"] = json!(schedule.runs);
    for (index, run) in schedule.runs.iter().enumerate() {
        json["runs"][index]["status"] = json!(status_name(run.status));
    }
    json
}
