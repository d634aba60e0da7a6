//! The options of a schedule in a file.

use std::collections::BTreeMap;
use std::time::Duration;

use durahub_base::input::time::TimeReader;
use durahub_base::input::{choice, duration, payload};
use durahub_proto::own::{Overlap, ScheduleSpec};
use toml::Value;

use super::values::{Shape, exact_text_of, one_or_list, text_of, texts_of, to_json};

pub(super) const OVERLAP: &str = "overlap";

pub(super) struct ScheduleOption {
    pub(super) key: &'static str,
    pub(super) help: &'static str,
    pub(super) shape: Shape,
    pub(super) get: fn(&ScheduleSpec) -> Option<Value>,
    pub(super) set: fn(&mut ScheduleSpec, &Value) -> Result<(), String>,
}

pub(super) const SCHEDULE_OPTIONS: &[ScheduleOption] = &[
    ScheduleOption {
        key: "cron",
        help: "Planned times as minute, hour, day, month and weekday, or a name such as @daily. Can be a list",
        shape: Shape::Texts,
        get: |spec| one_or_list(spec.cron.clone()),
        set: |spec, value| texts_of(value).map(|it| spec.cron = it),
    },
    ScheduleOption {
        key: "every",
        help: "Planned times as an interval, such as 90s or 6h. Can be a list",
        shape: Shape::Durations,
        get: |spec| one_or_list(spec.every_seconds.iter().copied().map(seconds_text).collect()),
        set: |spec, value| {
            for text in texts_of(value)? {
                spec.every_seconds.push(duration::parse_seconds(&text)?);
            }
            Ok(())
        },
    },
    ScheduleOption {
        key: "zone",
        help: "Time zone of cron, such as Europe/Berlin. Default: UTC",
        shape: Shape::Text,
        get: |spec| (!spec.zone.is_empty()).then(|| spec.zone.clone().into()),
        set: |spec, value| text_of(value).map(|it| spec.zone = it),
    },
    ScheduleOption {
        key: "start",
        help: "Name of the orchestration to start",
        shape: Shape::Text,
        get: |spec| Some(spec.orchestration.clone().into()),
        set: |spec, value| exact_text_of(value).map(|it| spec.orchestration = it),
    },
    ScheduleOption {
        key: "input",
        help: "Input of each run: a value such as { days = 1 }, or a text that contains JSON",
        shape: Shape::Payload,
        get: |spec| spec.input.clone().filter(|it| payload::is_json(it)).map(Value::String),
        set: |spec, value| json_text(value).map(|it| spec.input = Some(it)),
    },
    ScheduleOption {
        key: "raw_input",
        help: "An input that is not JSON. Most SDKs cannot read it",
        shape: Shape::Payload,
        get: |spec| spec.input.clone().filter(|it| !payload::is_json(it)).map(Value::String),
        set: |spec, value| match spec.input.replace(exact_text_of(value)?) {
            Some(_) => Err("the schedule also has an input; remove one of them".to_owned()),
            None => Ok(()),
        },
    },
    ScheduleOption {
        key: "version_name",
        help: "Version of the orchestration",
        shape: Shape::Text,
        get: |spec| spec.version.clone().map(Value::String),
        set: |spec, value| exact_text_of(value).map(|it| spec.version = Some(it)),
    },
    ScheduleOption {
        key: "tags",
        help: r#"Tags of each run, such as { team = "billing" }"#,
        shape: Shape::Tags,
        get: |spec| (!spec.tags.is_empty()).then(|| spec.tags.clone().into()),
        set: |spec, value| tags(value).map(|it| spec.tags = it),
    },
    ScheduleOption {
        key: OVERLAP,
        help: "The rule for a run whose previous run has not ended. Default: that of the stored schedule, or else wait",
        shape: Shape::Choice(&["skip", "wait", "allow", "terminate"]),
        get: |spec| Some(spec.overlap().name().into()),
        set: |spec, value| {
            choice::one_of(&text_of(value)?, &Overlap::ALL, Overlap::name)
                .map(|it| spec.set_overlap(it))
        },
    },
    ScheduleOption {
        key: "catch_up",
        help: "After an outage, make up for the planned times that are at most this old. Default: 1h",
        shape: Shape::Duration,
        get: |spec| spec.catch_up_seconds.map(|it| seconds_text(it).into()),
        set: |spec, value| seconds(value).map(|it| spec.catch_up_seconds = Some(it)),
    },
    ScheduleOption {
        key: "jitter",
        help: "Delay each run by a random time up to this one. Default: 0s",
        shape: Shape::Duration,
        get: |spec| (spec.jitter_seconds > 0).then(|| seconds_text(spec.jitter_seconds).into()),
        set: |spec, value| seconds(value).map(|it| spec.jitter_seconds = it),
    },
    ScheduleOption {
        key: "first",
        help: "Plan no time before this one, such as 2030-01-31T08:00:00Z",
        shape: Shape::Time,
        get: |spec| time_value(spec.first?),
        set: |spec, value| time(value).map(|it| spec.first = Some(it)),
    },
    ScheduleOption {
        key: "last",
        help: "Plan no time after this one",
        shape: Shape::Time,
        get: |spec| time_value(spec.last?),
        set: |spec, value| time(value).map(|it| spec.last = Some(it)),
    },
];

fn seconds(value: &Value) -> Result<u32, String> {
    Ok(duration::parse_seconds(&text_of(value)?)?)
}

fn seconds_text(seconds: u32) -> String {
    duration::format(Duration::from_secs(seconds.into()))
}

/// Refuses `1h` and `tomorrow`, because each apply would move the schedule.
fn time(value: &Value) -> Result<i64, String> {
    let text = text_of(value)?;
    match TimeReader::utc(0).absolute(&text) {
        Some(period) if text.trim().starts_with(|c: char| c.is_ascii_digit()) => Ok(period.start),
        _ => Err("write an absolute time such as 2030-01-31T08:00:00Z".to_owned()),
    }
}

fn time_value(nanos: i64) -> Option<Value> {
    Some(jiff::Timestamp::from_nanosecond(nanos.into()).ok()?.to_string().into())
}

fn json_text(value: &Value) -> Result<String, String> {
    match value {
        Value::String(text) if payload::is_json(text) => Ok(text.clone()),
        Value::String(_) => Err(
            r#"this text is not JSON; write a value such as { days = 1 }, or '"hello"' for a text"#
                .to_owned(),
        ),
        other => Ok(to_json(other)?.to_string()),
    }
}

fn tags(value: &Value) -> Result<BTreeMap<String, String>, String> {
    match value {
        Value::Table(tags) if !tags.values().any(Value::is_table) => {
            tags.iter().map(|(key, it)| Ok((key.clone(), exact_text_of(it)?))).collect()
        }
        _ => {
            Err(r#"write a table such as { team = "billing", "durahub.priority" = "1" }"#
                .to_owned())
        }
    }
}
