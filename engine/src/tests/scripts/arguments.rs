//! Parses the arguments of commands in test scripts.

use std::collections::BTreeMap;
use std::num::ParseIntError;
use std::str::FromStr;

use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::{self, OrchestrationStatus};
use goldenscript::Argument;

use super::entities::parse_entity_action;
use super::{SECOND, ScriptResult};
use crate::command::{CompleteTurn, RetentionTime};
use crate::tests::builders::{action, completion};
use crate::{event, time};

/// The arguments of one script command. The format is `id id key=value key=value`.
pub(crate) struct Arguments {
    positional: std::vec::IntoIter<String>,
    pub(crate) values: Vec<(String, String)>,
}

impl Arguments {
    pub(crate) fn new(command: &goldenscript::Command) -> Arguments {
        let (mut positional, mut values) = (Vec::new(), Vec::new());
        for argument in command.args.iter().cloned() {
            match argument {
                Argument::KeyValue(key, value) => values.push((key, value)),
                Argument::Positional(value) => positional.push(value),
                other => panic!("unknown kind of argument {other}"),
            }
        }
        Arguments { positional: positional.into_iter(), values }
    }

    /// Returns the next argument that has no key.
    pub(crate) fn next(&mut self) -> ScriptResult<String> {
        self.positional.next().ok_or_else(|| "an argument is missing".into())
    }

    pub(crate) fn rest(&mut self) -> Vec<String> {
        self.positional.by_ref().collect()
    }

    pub(crate) fn value(&self, key: &str) -> Option<String> {
        let found = self.values.iter().find(|(name, _)| name == key);
        found.map(|(_, value)| value.clone())
    }

    pub(crate) fn text(&self, key: &str) -> Option<Text> {
        self.value(key).map(Into::into)
    }

    pub(crate) fn number<N>(&self, key: &str) -> ScriptResult<Option<N>>
    where
        N: FromStr<Err = ParseIntError>,
    {
        Ok(self.value(key).map(|value| value.parse()).transpose()?)
    }

    /// Returns the value of an argument that contains a time in seconds.
    pub(crate) fn time(&self, key: &str) -> ScriptResult<Option<prost_types::Timestamp>> {
        self.value(key).map(|value| parse_time(&value)).transpose()
    }

    /// Returns the value of an argument that contains a retention time: milliseconds, or `default` for the time in the
    /// server's configuration.
    pub(crate) fn retention(&self, key: &str) -> ScriptResult<Option<RetentionTime>> {
        let Some(value) = self.value(key) else { return Ok(None) };
        let milliseconds = if value == "default" { None } else { Some(value.parse()?) };
        Ok(Some(RetentionTime { milliseconds }))
    }
}

pub(crate) fn parse_time(seconds: &str) -> ScriptResult<prost_types::Timestamp> {
    Ok(time::timestamp((seconds.parse::<f64>()? * SECOND as f64) as i64))
}

/// Parses tags such as `a=1,b=2`. A tag without `=` has its name as its value.
/// Reads the number of a step. `0.2` is the second attempt of the activity `0`.
pub(crate) fn parse_attempt(text: &str) -> ScriptResult<u64> {
    let (number, attempt) = text.split_once('.').unwrap_or((text, "1"));
    Ok(number.parse::<u64>()? + (attempt.parse::<u64>()? - 1) * crate::ActionKey::ATTEMPT)
}

pub(crate) fn parse_tags(list: &str) -> BTreeMap<String, String> {
    let tags = list.split(',').map(|tag| tag.split_once('=').unwrap_or((tag, tag)));
    tags.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Parses a list of statuses such as `running.failed`. The prefixes `ignore-` and `terminate-` set the action field
/// that older SDKs send.
pub(crate) fn parse_statuses(list: &str) -> wire::OrchestrationIdReusePolicy {
    let (legacy_action, list) = match list.split_once('-') {
        Some(("ignore", list)) => (1, list),
        Some(("terminate", list)) => (2, list),
        _ => (0, list),
    };
    let statuses = list.split('.').filter(|name| !name.is_empty()).map(|name| {
        let name = format!("ORCHESTRATION_STATUS_{}", name.to_uppercase());
        OrchestrationStatus::from_str_name(&name).expect("a status") as i32
    });
    wire::OrchestrationIdReusePolicy { replaceable_status: statuses.collect(), legacy_action }
}

/// Parses the response of a worker to a turn. Each action has the format `kind=id/field/field`:
///
/// ```text
/// task=1/Name/input  timer=2/seconds  child=3/Name/instance/input/version  send=4/instance/event/input
/// terminate=5/instance/reason/recursive
/// complete=6/result  failed=6/message  terminated=6/result  continue-as-new=6/input
/// ```
///
/// `carry=event/input` adds an external event for the next generation. `status=text` sets the custom status. `processed=1`
/// sets the number of new events that the worker has processed. `tags="a=1"` sets the tags of the following actions.
/// `inherit=no` commits the turn as in a cluster with an older node. `resends=yes` says that the SDK is that of .NET.
pub(crate) fn parse_response(values: &[(String, String)]) -> ScriptResult<CompleteTurn> {
    let mut response = CompleteTurn { inherits_tags: true, ..Default::default() };
    let (mut carried, mut tags) = (Vec::new(), BTreeMap::new());
    for (kind, value) in values {
        let mut parts = value.split('/').map(str::to_owned);
        let mut next = || parts.next();
        match kind.as_str() {
            "ends" => {
                response.reports_ends = value == "reported";
                continue;
            }
            "status" => {
                response.custom_status = Some(value.clone().into());
                continue;
            }
            "carry" => {
                let name = next().ok_or("no event name")?;
                let raised = wire::EventRaisedEvent { name, input: next().map(Into::into) };
                carried.push(event::history(-1, 0, EventType::EventRaised(raised)));
                continue;
            }
            "tags" => {
                tags = parse_tags(value);
                continue;
            }
            "inherit" => {
                response.inherits_tags = value != "no";
                continue;
            }
            "resends" => {
                response.resends_events = value == "yes";
                continue;
            }
            "processed" => {
                response.processed = Some(value.parse()?);
                continue;
            }
            _ => {}
        }
        let id = next().ok_or("no id")?.parse()?;
        let end = |status, result: Option<String>| completion(status, result.as_deref());
        let of = match kind.as_str() {
            "task" => Action::ScheduleTask(wire::ScheduleTaskAction {
                name: next().ok_or("no name")?,
                input: next().map(Into::into),
                tags: tags.clone(),
                ..Default::default()
            }),
            "timer" => Action::CreateTimer(wire::CreateTimerAction {
                fire_at: Some(parse_time(&next().ok_or("no time")?)?),
            }),
            "complete" => {
                Action::CompleteOrchestration(end(OrchestrationStatus::Completed, next()))
            }
            "terminated" => {
                Action::CompleteOrchestration(end(OrchestrationStatus::Terminated, next()))
            }
            "failed" => Action::CompleteOrchestration(wire::CompleteOrchestrationAction {
                failure_details: Some(event::failure("Oops", next().unwrap_or_default())),
                ..end(OrchestrationStatus::Failed, None)
            }),
            "continue-as-new" => Action::CompleteOrchestration(wire::CompleteOrchestrationAction {
                carryover_events: std::mem::take(&mut carried),
                tags: tags.clone(),
                ..end(OrchestrationStatus::ContinuedAsNew, next())
            }),
            "child" => Action::CreateSubOrchestration(wire::CreateSubOrchestrationAction {
                name: next().ok_or("no name")?,
                instance_id: next().unwrap_or_default(),
                input: next().map(Into::into),
                version: next().map(Into::into),
                tags: tags.clone(),
                ..Default::default()
            }),
            "send" => Action::SendEvent(wire::SendEventAction {
                instance: Some(wire::OrchestrationInstance {
                    instance_id: next().ok_or("no receiver")?,
                    execution_id: None,
                }),
                name: next().ok_or("no event name")?,
                data: next().map(Into::into),
            }),
            "terminate" => Action::TerminateOrchestration(wire::TerminateOrchestrationAction {
                instance_id: next().ok_or("no instance")?,
                reason: next().map(Into::into),
                recurse: next().is_some(),
            }),
            other => parse_entity_action(other, &mut next)?,
        };
        response.actions.push(action(id, of));
    }
    Ok(response)
}
