//! Formats the responses of a server: as tables for people and as JSON for programs.
//!
//! Texts from clients and workers can contain control characters, which could change the screen of a terminal. Tables
//! therefore show control characters as escapes. In JSON output, each payload is a string, because the command line
//! does not parse payloads.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::time::Duration;

use anyhow::Context as _;
use durahub_proto::own::{Failure, Instance, InstanceStatus, WaitingFor, WaitingReason};
use prost_types::Timestamp;
use serde::Serialize;
use serde_json::{Value, json};

use crate::api::model::Ending;
use crate::clock;
use crate::input::controls::escape_in_json;

pub(crate) use crate::input::controls::escape_controls;

const NANOS_PER_MS: i32 = 1_000_000;
/// A list shows this many characters of an error.
const ERROR_LENGTH: usize = 80;

/// Writes text to standard output. It is not an error if the reader has closed the pipe, as `| head` does.
pub(crate) fn print(text: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result.context("write to standard output"),
    }
}

/// Writes a line to standard error about a problem that does not end the command.
pub(crate) fn note(text: &str) {
    let _ = writeln!(io::stderr(), "warning: {}", escape_controls(text));
}

/// Writes a line to standard error about the progress of a long command.
pub(crate) fn progress(text: &str) {
    let _ = writeln!(io::stderr(), "{}", escape_controls(text));
}

/// Prints JSON with line breaks and indentation.
pub(crate) fn print_json(value: &impl Serialize) -> anyhow::Result<()> {
    let text = serde_json::to_string_pretty(value).context("convert the output to JSON")?;
    print(&escape_in_json(&(text + "\n")))
}

/// Formats items as a table with one row for each item. `head` contains the column names.
pub(crate) fn list<T, const COLUMNS: usize>(
    head: [&str; COLUMNS],
    items: &[T],
    row: impl Fn(&T) -> [String; COLUMNS],
) -> String {
    let head = std::iter::once(head.map(str::to_owned));
    table(&head.chain(items.iter().map(row)).collect::<Vec<_>>())
}

/// Formats rows as a table with aligned columns.
pub(crate) fn table(rows: &[impl AsRef<[String]>]) -> String {
    let columns = rows.first().map_or(0, |row| row.as_ref().len());
    let length = |cell: &String| cell.chars().count();
    let width =
        |column: usize| rows.iter().map(|row| length(&row.as_ref()[column])).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let mut text = String::new();
    for row in rows {
        // `format!` panics at a width above 65,535, and a payload can be longer.
        let pad =
            |(cell, width): (&String, &usize)| cell.clone() + &" ".repeat(width - length(cell));
        let cells = row.as_ref().iter().zip(&widths).map(pad);
        let line = cells.collect::<Vec<_>>().join("  ");
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "{}", line.trim_end());
    }
    text
}

/// Formats names and values, with one pair per line.
pub(crate) fn pairs(pairs: &[(&str, String)]) -> String {
    let rows = pairs.iter().map(|(name, value)| [(*name).to_owned(), value.clone()]);
    table(&rows.collect::<Vec<_>>())
}

/// Formats a number of instances. One that is not exact is a lower bound.
pub(super) fn instances_count(count: u64, is_exact: bool) -> String {
    format!(
        "{}{count} instance{}",
        if is_exact { "" } else { "at least " },
        if count == 1 { "" } else { "s" }
    )
}

/// The name of an orchestration status in the SDKs.
pub(crate) fn status_name(status: InstanceStatus) -> &'static str {
    match status {
        InstanceStatus::Running => "Running",
        InstanceStatus::Completed => "Completed",
        InstanceStatus::ContinuedAsNew => "ContinuedAsNew",
        InstanceStatus::Failed => "Failed",
        InstanceStatus::Canceled => "Canceled",
        InstanceStatus::Terminated => "Terminated",
        InstanceStatus::Pending => "Pending",
        InstanceStatus::Suspended => "Suspended",
    }
}

/// Formats a time in UTC, with milliseconds. A missing time becomes a dash.
pub(crate) fn time(time: Option<&Timestamp>) -> String {
    let rounded =
        |time: &Timestamp| Timestamp { nanos: time.nanos / NANOS_PER_MS * NANOS_PER_MS, ..*time };
    time.map_or_else(|| "-".to_owned(), |time| rounded(time).to_string())
}

/// Formats the time since `time`, such as `14m`. A missing time becomes a dash.
pub(crate) fn age(time: Option<&Timestamp>) -> String {
    let age = |time: &Timestamp| {
        let seconds = clock::now() / 1_000_000_000 - time.seconds;
        clock::approximate(Duration::from_secs(seconds.max(0).unsigned_abs()))
    };
    time.map_or_else(|| "-".to_owned(), age)
}

/// Formats a list of instances as a table. It has a column for errors only if an instance has one.
pub(crate) fn instances(instances: &[Instance]) -> String {
    let head = ["INSTANCE", "NAME", "STATUS", "AGE", "CREATED", "UPDATED"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    rows.extend(instances.iter().map(|instance| {
        vec![
            escape_controls(&instance.instance_id),
            escape_controls(&instance.name),
            status_name(instance.status()).to_owned(),
            age(instance.created.as_ref()),
            time(instance.created.as_ref()),
            time(instance.last_updated.as_ref()),
        ]
    }));
    let mut add_column = |heading: &str, text: fn(&Instance) -> Option<String>| {
        if instances.iter().any(|instance| text(instance).is_some()) {
            let cells = instances.iter().map(|it| first_line(&text(it).unwrap_or_default()));
            let cells = std::iter::once(heading.to_owned()).chain(cells);
            rows.iter_mut().zip(cells).for_each(|(row, cell)| row.push(cell));
        }
    };
    add_column("CAUSE", |it| match (it.end_cause.clone()?, &it.end_reason) {
        (cause, Some(reason)) => Some(format!("{cause}: {reason}")),
        (cause, None) => Some(cause),
    });
    add_column("RETRYING", |it| it.retried_step.clone());
    add_column("HELD BY", |it| it.held_by.as_ref().map(failure_text));
    add_column("ERROR", |it| it.retried_failure.as_ref().or(it.failure.as_ref()).map(failure_text));
    if instances.iter().any(|it| it.server_retries.is_some()) {
        // An excerpt would lack the next attempt.
        let texts = instances.iter().map(|it| it.server_retries.as_ref().map_or("", |it| &it.text));
        let cells = std::iter::once("ATTEMPTS").chain(texts).map(escape_controls);
        rows.iter_mut().zip(cells).for_each(|(row, cell)| row.push(cell));
    }
    table(&rows)
}

/// Formats the beginning of a long text as the cell of a table.
pub(crate) fn first_line(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    match line.char_indices().nth(ERROR_LENGTH) {
        Some((end, _)) => escape_controls(&line[..end]) + "…",
        None => escape_controls(line),
    }
}

/// Formats all data of one instance for people. `waiting` contains what the instance waits for.
pub(crate) fn instance(instance: &Instance, waiting: &[WaitingReason], ending: &Ending) -> String {
    let mut rows = vec![
        ("Instance", escape_controls(&instance.instance_id)),
        ("Name", escape_controls(&instance.name)),
        ("Status", status_name(instance.status()).to_owned()),
    ];
    rows.extend(waiting.iter().map(|reason| ("Waiting", escape_controls(&reason.text))));
    rows.extend(ending_rows(ending));
    let mut text = |name, value: Option<&String>| {
        rows.extend(value.map(|value| (name, escape_controls(value))));
    };
    text("Version", instance.version.as_ref());
    text("Execution", instance.execution_id.as_ref());
    text("Parent", instance.parent_instance_id.as_ref());
    let times = [
        ("Scheduled", &instance.scheduled_start),
        ("Created", &instance.created),
        ("Updated", &instance.last_updated),
        ("Ended", &instance.ended),
    ];
    rows.extend(times.iter().filter(|(_, at)| at.is_some()).map(|(n, at)| (*n, time(at.as_ref()))));
    rows.extend(instance.tags.iter().map(|(key, value)| {
        ("Tag", format!("{}={}", escape_controls(key), escape_controls(value)))
    }));
    let mut text = |name, value: Option<&String>| {
        rows.extend(value.map(|value| (name, escape_controls(value))));
    };
    text("Input", instance.input.as_ref());
    text("Custom status", instance.custom_status.as_ref());
    text("Output", instance.output.as_ref());
    if let Some(failure) = &instance.failure {
        rows.push(("Failure", escape_controls(&failure_text(failure))));
        let causes = std::iter::successors(failure.inner_failure.as_deref(), |it| {
            it.inner_failure.as_deref()
        });
        rows.extend(causes.map(|cause| ("Cause", escape_controls(&failure_text(cause)))));
    }
    pairs(&rows)
}

fn ending_rows(ending: &Ending) -> impl Iterator<Item = (&'static str, String)> {
    let reason = ending.explanation().map(|it| format!(": {it}")).unwrap_or_default();
    let handler = ending.handler_instance_id.as_ref().zip(ending.handler_status);
    let rows = [
        ("Cancelled", ending.cancelled_at.map(|at| time(Some(&at.into())) + &reason)),
        ("Stopped", ending.late_stop_text()),
        ("Deadline", ending.deadline_at.map(|at| time(Some(&at.into())))),
        ("Handler", handler.map(|(id, status)| format!("{id} ({})", status.name()))),
        ("Handler of", ending.handler_of.clone()),
        ("Waived", ending.is_waived.then(|| "yes".to_owned())),
        (
            "Earlier handlers",
            Some(ending.earlier_handler_instance_ids.join(", ")).filter(|it| !it.is_empty()),
        ),
        ("Undone with", ending.undone_with.clone()),
        ("Unawaited activities", ending.unawaited_text()),
    ];
    rows.into_iter().filter_map(|(name, text)| Some((name, escape_controls(&text?))))
}

/// Formats a failure as one line: the error type and the message.
pub(crate) fn failure_text(failure: &Failure) -> String {
    format!("{}: {}", failure.error_type, failure.error_message)
}

/// Converts what an instance waits for to JSON. Unset fields are omitted.
pub(crate) fn waiting_json(reason: &WaitingReason) -> Value {
    let kind = match reason.kind() {
        WaitingFor::Unspecified => "unknown",
        WaitingFor::StartTime => "startTime",
        WaitingFor::Resume => "resume",
        WaitingFor::Lock => "lock",
        WaitingFor::Worker => "worker",
        WaitingFor::Result => "result",
        WaitingFor::Child => "child",
        WaitingFor::Timer => "timer",
        WaitingFor::Event => "event",
        WaitingFor::Limit => "limit",
        WaitingFor::Rollback => "rollback",
        WaitingFor::Cancel => "cancel",
        WaitingFor::Retry => "retry",
        WaitingFor::Unfreeze => "unfreeze",
    };
    let mut json = json!({ "kind": kind, "text": reason.text });
    let texts =
        [("name", &reason.name), ("instanceId", &reason.instance_id), ("worker", &reason.worker)];
    for (name, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
        json[name] = text.as_str().into();
    }
    for (name, at) in [("since", &reason.since), ("until", &reason.until)] {
        if let Some(at) = at {
            json[name] = at.to_string().into();
        }
    }
    json
}

/// Converts all data of one instance to JSON. Unset fields are omitted.
pub(crate) fn instance_json(instance: &Instance) -> Value {
    let mut json = json!({
        "instanceId": instance.instance_id,
        "name": instance.name,
        "status": status_name(instance.status()),
    });
    let texts = [
        ("version", &instance.version),
        ("executionId", &instance.execution_id),
        ("parentInstanceId", &instance.parent_instance_id),
        ("input", &instance.input),
        ("customStatus", &instance.custom_status),
        ("output", &instance.output),
        ("endCause", &instance.end_cause),
        ("endReason", &instance.end_reason),
    ];
    for (name, text) in texts {
        if let Some(text) = text {
            json[name] = text.as_str().into();
        }
    }
    let times = [
        ("scheduledStartAt", &instance.scheduled_start),
        ("createdAt", &instance.created),
        ("lastUpdatedAt", &instance.last_updated),
        ("completedAt", &instance.ended),
    ];
    for (name, at) in times {
        if let Some(at) = at {
            json[name] = at.to_string().into();
        }
    }
    if let Some(failure) = &instance.failure {
        json["failure"] = failure_json(failure);
    }
    if let Some(failure) = &instance.held_by {
        json["hold"] = json!({ "failure": failure_json(failure) });
    }
    if let (Some(step), Some(failure)) = (&instance.retried_step, &instance.retried_failure) {
        json["retrying"] = json!({ "step": step, "failure": failure_json(failure) });
        if let Some(retries) = &instance.server_retries {
            json["retrying"]["serverRetries"] = json!({
                "failures": retries.failures,
                "since": retries.since.map(|it| it.to_string()),
                "nextAttemptAt": retries.next_attempt.map(|it| it.to_string()),
                "errorType": failure.error_type,
                "text": retries.text,
            });
        }
    }
    if !instance.tags.is_empty() {
        json["tags"] = json!(instance.tags);
    }
    json
}

pub(super) fn failure_json(failure: &Failure) -> Value {
    let mut json = json!({
        "errorType": failure.error_type,
        "errorMessage": failure.error_message,
        "isNonRetriable": failure.is_non_retriable,
    });
    if let Some(trace) = &failure.stack_trace {
        json["stackTrace"] = trace.as_str().into();
    }
    if let Some(inner) = &failure.inner_failure {
        json["innerFailure"] = failure_json(inner);
    }
    json
}

/// Formats a size such as `1.5 MiB`.
pub(super) fn size(bytes: u64) -> String {
    bytesize::ByteSize(bytes).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [["A", "B"], ["grün", "x"], ["y", ""]];
        let rows: Vec<_> = rows.map(|row| row.map(str::to_owned).to_vec()).to_vec();
        assert_eq!(table(&rows), "A     B\ngrün  x\ny\n");
    }

    #[test]
    fn a_cell_can_be_as_long_as_a_payload() {
        let payload = "x".repeat(100_000);
        assert_eq!(table(&[[payload.clone()], ["y".to_owned()]]), payload + "\ny\n");
    }

    #[test]
    fn tables_show_times_with_milliseconds() {
        let at = Timestamp { seconds: 0, nanos: 123_456_789 };
        assert_eq!(time(Some(&at)), "1970-01-01T00:00:00.123Z");
        assert_eq!((time(None), age(None)), ("-".to_owned(), "-".to_owned()));
    }

    #[test]
    fn json_distinguishes_unset_fields_from_empty_fields() {
        let instance = Instance { input: Some("".into()), ..Default::default() };
        let json = instance_json(&instance);
        assert_eq!(json["input"], "");
        assert!(json.get("output").is_none(), "{json}");
    }
}
