//! `durahub instance history`: prints the history events of an instance.
//!
//! The protobuf descriptors determine the JSON form of each event. So new event types need no code here.

use std::io::IsTerminal as _;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use durahub_api::model::{InstanceStatus, Time};
use durahub_engine::repair::{Pairing, StepChange};
use durahub_proto::wire;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use serde_json::{Value, json};

use super::read;
use crate::connect::{MAX_MESSAGE, Output, Rpc};
use crate::failure::Failure;
use crate::output;

/// Event fields that the table shows, in this order.
const DETAIL_FIELDS: &[&str] = &[
    "name",
    "taskScheduledId",
    "timerId",
    "fireAt",
    "instanceId",
    "targetInstanceId",
    "operation",
    "lockSet",
    "requestId",
    "orchestrationStatus",
    "input",
    "result",
    "output",
    "reason",
];
/// Events that only mark the beginning and the end of a turn.
const TURN_EVENTS: [&str; 2] = ["orchestratorStarted", "orchestratorCompleted"];
/// Maximum number of characters that the table shows of each value, unless the user wants complete texts.
const MAX_VALUE_CHARS: usize = 60;
/// With `--follow`, the command looks for new events after this time.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `durahub instance history`.
#[derive(Args, Debug)]
pub struct HistoryArgs {
    /// Id of the instance.
    id: String,
    /// Execution id of the history. Default: the current execution.
    #[arg(long, value_name = "ID")]
    execution: Option<String>,
    /// Show all events and complete texts. Otherwise the table omits the events that only mark a turn, and shortens
    /// texts on a terminal.
    #[arg(long)]
    full: bool,
    /// Print new events until the instance ends.
    #[arg(long, conflicts_with = "execution")]
    follow: bool,
}

pub(super) async fn show(mut rpc: Rpc, output: Output, args: HistoryArgs) -> anyhow::Result<()> {
    let max_chars = (!args.full && std::io::stdout().is_terminal()).then_some(MAX_VALUE_CHARS);
    let (mut execution, mut printed, mut has_head) = (args.execution, 0, false);
    loop {
        // The server returns an empty history for an unknown instance (R2.93). The user probably mistyped the id.
        let state = read::get_state(&mut rpc, &args.id, false).await?;
        let current = state.execution_id.clone().map(String::from);
        if args.follow && execution != current {
            (execution, printed) = (current, 0);
        }
        let (events, steps) = read_events(&mut rpc, &args.id, execution.clone()).await?;
        let new = events.iter().enumerate().skip(printed);
        match output {
            Output::Table => {
                let mut rows: Vec<_> =
                    new.map(|(index, event)| row(index, steps[index], event, max_chars)).collect();
                rows.retain(|[.., event, _, _]| {
                    args.full || !TURN_EVENTS.contains(&event.as_str())
                });
                if !std::mem::replace(&mut has_head, true) {
                    rows.insert(
                        0,
                        ["#", "TIME", "ID", "EVENT", "STEP", "DETAILS"].map(str::to_owned),
                    );
                }
                output::print(&output::table(&rows))?;
            }
            Output::Json if args.follow => {
                for (_, event) in new {
                    output::print(&format!("{event}\n"))?;
                }
            }
            Output::Json => {
                output::print_json(&json!({ "instanceId": args.id, "events": events }))?;
            }
        }
        if !args.follow || InstanceStatus::from(state.orchestration_status()).has_ended() {
            return Ok(());
        }
        printed = events.len();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Reads all events of a history as JSON. Also returns the number of each event's step, which repairs use.
async fn read_events(
    rpc: &mut Rpc,
    id: &str,
    execution: Option<String>,
) -> anyhow::Result<(Vec<Value>, Vec<Option<usize>>)> {
    let pool = DescriptorPool::decode(durahub_proto::DESCRIPTORS)
        .context("read the protobuf descriptors")?;
    let kind = pool.get_message_by_name("HistoryEvent").context("read the protobuf descriptors")?;
    let request = wire::StreamInstanceHistoryRequest {
        instance_id: id.to_owned(),
        execution_id: execution.map(Into::into),
        max_receive_bytes: MAX_MESSAGE as u64,
        ..Default::default()
    };
    let mut chunks =
        rpc.stream_instance_history(request).await.map_err(Failure::from)?.into_inner();
    let (mut events, mut steps, mut pairing) = (Vec::new(), Vec::new(), Pairing::default());
    while let Some(chunk) = chunks.message().await.map_err(Failure::from)? {
        for event in chunk.events {
            let wire::HistoryEvent { event_id, event_type, .. } =
                prost::Message::decode(event.clone()).unwrap_or_default();
            steps.push(event_type.and_then(|it| pairing.add(event_id, &it)).map(|change| {
                match change {
                    StepChange::Begins { .. } => pairing.steps() - 1,
                    StepChange::Answers(step) | StepChange::Unlocks(step) => step,
                }
            }));
            events.push(as_json(&kind, event)?);
        }
    }
    Ok((events, steps))
}

fn as_json(kind: &MessageDescriptor, event: bytes::Bytes) -> anyhow::Result<Value> {
    let event = DynamicMessage::decode(kind.clone(), event).context("decode a history event")?;
    serde_json::to_value(&event).context("convert a history event to JSON")
}

/// Formats an event as a row of the table. `max_chars` limits the length of each value.
fn row(index: usize, step: Option<usize>, event: &Value, max_chars: Option<usize>) -> [String; 6] {
    let (name, body) = event
        .as_object()
        .and_then(|fields| fields.iter().find(|(_, value)| value.is_object()))
        .map_or(("?", &Value::Null), |(name, body)| (name.as_str(), body));
    let mut details: Vec<_> = DETAIL_FIELDS
        .iter()
        .filter_map(|field| Some(format!("{field}={}", format_value(body.get(field)?, max_chars))))
        .collect();
    if let Some(failure) = body.get("failureDetails") {
        let text = |field: &str| failure[field].as_str().unwrap_or_default();
        let failure = format!("{}: {}", text("errorType"), text("errorMessage"));
        details.push(format!("failure={}", shorten(&failure, max_chars)));
    }
    let time = event["timestamp"].as_str().and_then(Time::parse);
    [
        (index + 1).to_string(),
        output::time(time),
        // Only events that an action has caused have an id. The others have the id -1.
        match event["eventId"].as_i64().unwrap_or(0) {
            -1 => "-".to_owned(),
            id => id.to_string(),
        },
        name.to_owned(),
        step.map_or_else(|| "-".to_owned(), |step| step.to_string()),
        details.join(" "),
    ]
}

fn format_value(value: &Value, max_chars: Option<usize>) -> String {
    let text = match value {
        Value::String(text) => {
            text.strip_prefix("ORCHESTRATION_STATUS_").unwrap_or(text).to_owned()
        }
        Value::Array(items) => {
            let items: Vec<_> = items.iter().map(|item| item.as_str().unwrap_or("?")).collect();
            items.join(",")
        }
        other => other.to_string(),
    };
    shorten(&text, max_chars)
}

/// Shortens a text to `max_chars` characters. `None` means no limit.
fn shorten(text: &str, max_chars: Option<usize>) -> String {
    let mut shortened: String = text.chars().take(max_chars.unwrap_or(usize::MAX)).collect();
    if shortened.len() < text.len() {
        shortened.push('…');
    }
    output::escape_controls(&shortened)
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use wire::history_event::EventType;

    use super::*;

    /// Returns the row of an event in the table.
    fn row_of(event: EventType, max_chars: Option<usize>) -> [String; 6] {
        let pool = DescriptorPool::decode(durahub_proto::DESCRIPTORS).unwrap();
        let kind = pool.get_message_by_name("HistoryEvent").unwrap();
        let event = wire::HistoryEvent {
            event_id: 3,
            timestamp: Some("2030-01-31T08:00:00Z".parse().unwrap()),
            event_type: Some(event),
        };
        let json = as_json(&kind, event.encode_to_vec().into()).unwrap();
        row(0, Some(2), &json, max_chars)
    }

    #[test]
    fn table_row_shows_a_shortened_event() {
        let scheduled = wire::TaskScheduledEvent {
            name: "Hel\u{7}lo".into(),
            input: Some("x".repeat(100).into()),
            ..Default::default()
        };
        let event = EventType::TaskScheduled(scheduled);
        let line = row_of(event.clone(), Some(60));
        assert_eq!(line[..5], ["1", "2030-01-31T08:00:00Z", "3", "taskScheduled", "2"]);
        assert_eq!(line[5], format!("name=Hel\\u{{7}}lo input={}…", "x".repeat(60)));
        assert!(row_of(event, None)[5].ends_with(&"x".repeat(100)), "the complete text");
    }

    #[test]
    fn rows_name_entities_operations_and_error_types() {
        let called = wire::EntityOperationCalledEvent {
            operation: "add".into(),
            target_instance_id: Some("@counter@a".into()),
            input: Some("1".into()),
            ..Default::default()
        };
        let called = row_of(EventType::EntityOperationCalled(called), None);
        assert!(called[5].starts_with("targetInstanceId=@counter@a operation=add "), "{called:?}");
        let requested = wire::EntityLockRequestedEvent {
            lock_set: vec!["@a@1".into(), "@b@2".into()],
            ..Default::default()
        };
        let requested = row_of(EventType::EntityLockRequested(requested), None);
        assert_eq!(requested[5], "lockSet=@a@1,@b@2");
        let details = wire::TaskFailureDetails {
            error_type: "KeyError".into(),
            error_message: "'items'".into(),
            ..Default::default()
        };
        let failed = wire::TaskFailedEvent { task_scheduled_id: 1, failure_details: Some(details) };
        let failed = row_of(EventType::TaskFailed(failed), None);
        assert_eq!(failed[5], "taskScheduledId=1 failure=KeyError: 'items'");
    }
}
