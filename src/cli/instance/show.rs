//! Formats orchestrations: as tables for people, and as JSON for programs.

use durahub_api::model::{Ending, Failure, Instance, WaitingFor, WaitingReason};
use serde_json::{Value, json};

use crate::output::{self, age, escape_controls, first_line, status_name, time};

/// Formats a list of instances as a table. It has a column for errors only if an instance has one.
pub(super) fn table(instances: &[Instance]) -> String {
    let head = ["INSTANCE", "NAME", "STATUS", "AGE", "CREATED", "UPDATED"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    rows.extend(instances.iter().map(|instance| {
        vec![
            escape_controls(&instance.instance_id),
            escape_controls(&instance.name),
            status_name(instance.status),
            age(instance.created_at),
            time(instance.created_at),
            time(instance.last_updated_at),
        ]
    }));
    let mut add_column = |heading: &str, cell: fn(&Instance) -> Option<String>| {
        if instances.iter().any(|instance| cell(instance).is_some()) {
            let cells = instances.iter().map(|it| cell(it).unwrap_or_default());
            let cells = std::iter::once(heading.to_owned()).chain(cells);
            rows.iter_mut().zip(cells).for_each(|(row, cell)| row.push(cell));
        }
    };
    add_column("CAUSE", |it| {
        let reason = it.end_reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        Some(first_line(&(it.end_cause.clone()? + &reason)))
    });
    add_column("RETRYING", |it| Some(first_line(&it.retrying.as_ref()?.step)));
    add_column("HELD BY", |it| Some(first_line(&failure_text(&it.hold.as_ref()?.failure))));
    add_column("ERROR", |it| {
        let failure = it.retrying.as_ref().map(|it| &it.failure).or(it.failure.as_ref())?;
        Some(first_line(&failure_text(failure)))
    });
    // An excerpt would lack the next attempt.
    add_column("ATTEMPTS", |it| {
        Some(escape_controls(&it.retrying.as_ref()?.server_retries.as_ref()?.text))
    });
    output::table(&rows)
}

/// Formats all data of one instance for people. `waiting` contains what the instance waits for.
pub(super) fn details(instance: &Instance, waiting: &[WaitingReason]) -> String {
    let mut rows = vec![
        ("Instance", Some(instance.instance_id.clone())),
        ("Name", Some(instance.name.clone())),
        ("Status", Some(status_name(instance.status))),
    ];
    rows.extend(waiting.iter().map(|reason| ("Waiting", Some(reason.text.clone()))));
    rows.extend(instance.ending.iter().flat_map(|it| ending_rows(it)));
    rows.extend([
        ("Version", instance.version.clone()),
        ("Execution", Some(instance.execution_id.clone())),
        ("Parent", instance.parent_instance_id.clone()),
        ("Scheduled", instance.scheduled_start_at.map(time)),
        ("Created", Some(time(instance.created_at))),
        ("Updated", Some(time(instance.last_updated_at))),
        ("Ended", instance.completed_at.map(time)),
    ]);
    rows.extend(instance.tags.iter().map(|(key, value)| ("Tag", Some(format!("{key}={value}")))));
    rows.extend([
        ("Input", instance.input.clone()),
        ("Custom status", instance.custom_status.clone()),
        ("Output", instance.output.clone()),
        ("Failure", instance.failure.as_ref().map(failure_text)),
    ]);
    let failures =
        std::iter::successors(instance.failure.as_ref(), |it| it.inner_failure.as_deref());
    rows.extend(failures.skip(1).map(|cause| ("Cause", Some(failure_text(cause)))));
    let trace = instance.hold.as_ref().and_then(|it| it.failure.stack_trace.as_deref());
    output::facts(rows) + &trace.map(stack_trace).unwrap_or_default()
}

fn ending_rows(ending: &Ending) -> [(&'static str, Option<String>); 9] {
    let reason = ending.explanation().map(|it| format!(": {it}")).unwrap_or_default();
    let handler = ending.handler_instance_id.as_ref().zip(ending.handler_status);
    [
        ("Cancelled", ending.cancelled_at.map(|at| time(at) + &reason)),
        ("Stopped", ending.late_stop_text()),
        ("Deadline", ending.deadline_at.map(time)),
        ("Handler", handler.map(|(id, status)| format!("{id} ({})", status.name()))),
        ("Handler of", ending.handler_of.clone()),
        ("Waived", ending.is_waived.then(|| "yes".to_owned())),
        (
            "Earlier handlers",
            Some(ending.earlier_handler_instance_ids.join(", ")).filter(|it| !it.is_empty()),
        ),
        ("Undone with", ending.undone_with.clone()),
        ("Unawaited activities", ending.unawaited_text()),
    ]
}

fn stack_trace(trace: &str) -> String {
    let lines =
        trace.lines().map(|line| format!("  {}\n", escape_controls(&line.replace('\t', "  "))));
    format!("\nStack trace:\n{}", String::from_iter(lines))
}

/// Formats a failure as one line: the error type and the message.
pub(super) fn failure_text(failure: &Failure) -> String {
    format!("{}: {}", failure.error_type, failure.error_message.as_deref().unwrap_or_default())
}

/// The JSON of the REST API, but with the SDKs' names of the statuses, and without unset fields.
pub(super) fn to_json(instance: &Instance, waiting: &[WaitingReason]) -> Value {
    let mut json = json!(instance);
    json["status"] = status_name(instance.status).into();
    json["failure"] = json!(instance.failure.as_ref().map(failure_json));
    json["tags"] = json!(Some(&instance.tags).filter(|tags| !tags.is_empty()));
    if !waiting.is_empty() {
        json["waitingFor"] = waiting.iter().map(waiting_json).collect();
    }
    without_nulls(json)
}

pub(super) fn failure_json(failure: &Failure) -> Value {
    let mut json = json!(failure);
    json["innerFailure"] = json!(failure.inner_failure.as_deref().map(failure_json));
    without_nulls(json)
}

fn waiting_json(reason: &WaitingReason) -> Value {
    let mut json = json!(reason);
    match reason.kind {
        WaitingFor::StartTime => json["kind"] = "startTime".into(),
        WaitingFor::Unspecified => json["kind"] = "unknown".into(),
        _ => {}
    }
    without_nulls(json)
}

fn without_nulls(mut object: Value) -> Value {
    object.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, it| !it.is_null()));
    object
}
