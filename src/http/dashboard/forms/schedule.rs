//! The forms for the schedules that the server runs.

use durahub_api::model::{
    BackfillRequest, HubView, Overlap, SECOND, ScheduleSettings, ServerScheduleChange, Time,
};
use durahub_base::clock::exact_duration;
use durahub_base::input::duration;
use durahub_base::input::time::{Direction, TimeReader};
use maud::{Markup, html};
use tonic::Status;

use super::fields::{choice, json, optional, required, time_field, time_label};
use super::parse_tags;
use crate::dashboard::parts::text::count;
use crate::parameters::Parameters;

const OVERLAPS: [(&str, &str); 4] = [
    ("wait", "Start the new run afterwards"),
    ("skip", "Skip the new run"),
    ("allow", "Run both"),
    ("terminate", "Terminate the previous run"),
];

/// Returns the change of the form `schedule-{verb}`.
pub(super) fn change_of(
    verb: &str,
    values: &Parameters,
    times: &TimeReader,
) -> Result<ServerScheduleChange, Status> {
    let overlap = Overlap::ALL.into_iter().find(|it| it.name() == values.get("overlap"));
    Ok(match verb {
        "create" | "update" => ServerScheduleChange::Put {
            settings: Box::new(settings(values, overlap, times)?),
            revision: if verb == "create" { Some(0) } else { values.get("revision").parse().ok() },
            is_paused: false,
        },
        "pause" => ServerScheduleChange::Pause,
        "resume" => ServerScheduleChange::Resume,
        "delete" => ServerScheduleChange::Delete,
        "trigger" => ServerScheduleChange::Trigger(overlap),
        "backfill" => ServerScheduleChange::Backfill(BackfillRequest {
            from: time(values, "from", times, Direction::Past)?.unwrap_or_else(Time::now),
            to: time(values, "to", times, Direction::Past)?,
            at_once: values.get("order") == "at-once",
        }),
        _ => return Err(Status::not_found("this page does not exist")),
    })
}

fn settings(
    values: &Parameters,
    overlap: Option<Overlap>,
    times: &TimeReader,
) -> Result<ScheduleSettings, Status> {
    let text = |field| values.optional(field).map(str::to_owned);
    let lines = |field| values.get(field).lines().map(str::trim).filter(|line| !line.is_empty());
    let optional_seconds =
        |field| values.optional(field).map(|text| seconds(field, text)).transpose();
    Ok(ScheduleSettings {
        cron: lines("cron").map(str::to_owned).collect(),
        every_seconds: lines("every")
            .map(|line| seconds("every", line))
            .collect::<Result<_, _>>()?,
        zone: text("zone"),
        jitter_seconds: optional_seconds("jitter")?,
        first_at: time(values, "first", times, Direction::Future)?,
        last_at: time(values, "last", times, Direction::Future)?,
        overlap,
        catch_up_seconds: optional_seconds("catch-up")?,
        orchestration: values.get("name").to_owned(),
        version: text("version"),
        input: text("payload"),
        tags: parse_tags(values)?,
    })
}

fn seconds(field: &str, text: &str) -> Result<u32, Status> {
    duration::parse_seconds(text)
        .map_err(|remedy| Status::invalid_argument(format!("{field}: {remedy}")))
}

fn time(
    values: &Parameters,
    field: &str,
    times: &TimeReader,
    direction: Direction,
) -> Result<Option<Time>, Status> {
    // Intervals count from the first time, and a fraction of a second would appear in each instance id.
    let times = TimeReader { now: times.now / SECOND * SECOND, ..times.clone() };
    let time = values.optional(field).map(|text| times.time(text, direction).map(Time));
    time.transpose().map_err(|remedy| Status::invalid_argument(format!("{field}: {remedy}")))
}

/// Returns the verb and the content of a form. Adds the first values of its fields to `values`.
pub(super) async fn form(
    hub: &HubView,
    name: &str,
    change: &ServerScheduleChange,
    values: &mut Parameters,
    times: &TimeReader,
) -> Result<(&'static str, Markup), Status> {
    let effect = |text: &str| html! { p { (text) } };
    if let ServerScheduleChange::Put { revision: Some(0), .. } = change {
        return Ok((
            "Create",
            html! { (required(values, "schedule", "Name of the schedule", &[])) (fields(values, times)) },
        ));
    }
    let stored = hub.server_schedule(name).await?;
    let revision = values.get("revision").parse().unwrap_or(stored.revision);
    values.0.splice(0..0, values_of(stored.settings).0);
    Ok(match change {
        ServerScheduleChange::Put { .. } => (
            "Change",
            html! { input type="hidden" name="revision" value=(revision); (fields(values, times)) },
        ),
        ServerScheduleChange::Pause => (
            "Pause",
            html! {
                (effect("The schedule starts no planned run until you resume it."))
                @if stored.waiting > 0 {
                    p.harm { "The pause drops " (count(stored.waiting, "waiting run", "waiting runs")) ". Only a backfill starts them." }
                }
            },
        ),
        ServerScheduleChange::Resume => {
            ("Resume", effect("The schedule continues with its next planned time."))
        }
        ServerScheduleChange::Delete => {
            ("Delete", effect("Deletes the schedule. Its orchestrations remain."))
        }
        ServerScheduleChange::Trigger(_) => {
            ("Trigger", html! { (effect("Adds one run now.")) (overlap(values)) })
        }
        ServerScheduleChange::Backfill(_) => {
            let orders = [("in-turn", "One after the other"), ("at-once", "All at once")];
            (
                "Backfill",
                html! {
                    (effect("Adds a run for each planned time of a period. A time whose orchestration exists does not run again."))
                    div.columns {
                        (required(values, "from", &time_label("From: 7d, or a time", times), &[]))
                        (time_field(values, "to", "To", times, "now"))
                    }
                    (choice(values, "order", "Start the runs", &orders))
                },
            )
        }
    })
}

/// The fields cannot show each text exactly, such as a tag with outer spaces, or an input with CR LF.
pub(super) fn keep_exact_texts(typed: &mut ScheduleSettings, stored: ScheduleSettings) {
    let shown = values_of(stored.clone());
    if parse_tags(&shown).is_ok_and(|tags| tags == typed.tags) {
        typed.tags = stored.tags;
    }
    if shown.get("payload").replace("\r\n", "\n") == typed.input.as_deref().unwrap_or_default() {
        typed.input = stored.input;
    }
}

fn values_of(settings: ScheduleSettings) -> Parameters {
    let time = |time: Option<Time>| time.map(|time| time.to_string());
    let mut values = Parameters::default();
    for (field, value) in [
        ("cron", Some(settings.cron.join("\n"))),
        (
            "every",
            Some(settings.every_seconds.into_iter().map(|it| exact_duration(it) + "\n").collect()),
        ),
        ("zone", settings.zone),
        ("jitter", settings.jitter_seconds.map(exact_duration)),
        ("first", time(settings.first_at)),
        ("last", time(settings.last_at)),
        ("overlap", settings.overlap.map(|it| it.name().to_owned())),
        ("catch-up", settings.catch_up_seconds.map(exact_duration)),
        ("name", Some(settings.orchestration)),
        ("version", settings.version),
        ("payload", settings.input),
        (
            "tags",
            Some(settings.tags.iter().map(|(key, value)| format!("{key}={value}\n")).collect()),
        ),
    ] {
        values.set(field, value.unwrap_or_default());
    }
    values
}

fn fields(values: &mut Parameters, times: &TimeReader) -> Markup {
    let lines = |values: &Parameters, field: &str, label: &str, example: &str, rows: u8| {
        html! { label { (label) textarea name=(field) rows=(rows) placeholder=(example) { (values.get(field)) } } }
    };
    html! {
        div.columns.two {
            (required(values, "name", "Orchestrator", &[]))
            (optional(values, "version", "Version", "none"))
            div { (json(values, "Input")) }
            (lines(values, "tags", "Tags", "one KEY=VALUE per line", 4))
            (overlap(values))
            (optional(values, "catch-up", "After an outage, catch up for", "1h"))
            (lines(values, "cron", "Cron expressions", "0 3 * * mon-fri", 2))
            (lines(values, "every", "Intervals", "10m", 2))
            (optional(values, "zone", "Time zone of the cron expressions", "UTC"))
            (optional(values, "jitter", "Jitter", "0s"))
            (time_field(values, "first", "First time", times, "now; 10m; 2030-01-31 08:00"))
            (time_field(values, "last", "Last time", times, "none"))
        }
    }
}

fn overlap(values: &mut Parameters) -> Markup {
    choice(values, "overlap", "If the previous run has not ended", &OVERLAPS)
}
