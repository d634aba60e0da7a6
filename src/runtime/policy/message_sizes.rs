//! Size limits that a node can check with the message alone: payloads, names, tags and custom status.
//!
//! The node that receives a message checks it before it proposes a command. If a client exceeds a limit, the call
//! fails. If the result of a work item exceeds a limit, the instance or the activity fails with the reason. The worker
//! itself receives no error, because some SDKs close their worker stream after an error (R3.55). Payloads are measured
//! but not parsed.

use std::collections::BTreeMap;

use durahub_engine as engine;
use durahub_proto::wire::operation_action::OperationActionType;
use durahub_proto::wire::operation_result::ResultType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::{Text, wire};
use prost::Message as _;

use super::failures;

/// The type of a failure because of a size limit.
pub const TOO_LARGE: &str = "DurahubTooLarge";
/// The type of a failure because the server cannot decode a result.
pub const UNREADABLE: &str = "DurahubUnreadable";
/// Bytes of a message that are reserved for framing.
pub const FRAMING_BYTES: usize = 64 * 1024;
/// A message that contains a payload may be this many bytes larger than the payload.
const AROUND_PAYLOAD: usize = 4 << 10;

/// Size limits of one instance and its messages.
#[derive(Clone, Copy, Debug)]
pub struct MessageSizes {
    /// Limits that depend on the stored rows of the instance. The engine checks them, so each command contains them.
    pub engine: engine::InstanceSizes,
    /// Maximum size of a payload, in bytes (R1.26).
    pub payload_bytes: usize,
    /// Maximum size of the state of an entity, in bytes. The size of a work item limits it too.
    pub entity_state_bytes: usize,
    /// Maximum size of a custom status, in bytes.
    pub custom_status_bytes: usize,
    /// Maximum length of a name or version, in characters.
    pub name_length: usize,
    /// Maximum size of the tags of an instance or activity, in bytes. It counts all keys and values.
    pub tags_bytes: usize,
    /// Maximum size of the result of a turn, in bytes. It counts all parts of the result (R3.66).
    pub completion_bytes: usize,
}

impl MessageSizes {
    /// Checks the length of a name or version.
    ///
    /// # Errors
    /// The error names the field, the limit and what to do.
    pub fn check_name(&self, field: &str, name: &str) -> Result<(), String> {
        // A text never has more characters than bytes. So the characters of most names need not be counted.
        let (length, limit) = (name.len(), self.name_length);
        if length <= limit || name.chars().count() <= limit {
            return Ok(());
        }
        Err(format!(
            "{field}: its length is {} characters, the limit is {limit} (limits.max_name_length); \
             choose a shorter one",
            name.chars().count()
        ))
    }

    /// Checks the size of a payload.
    ///
    /// # Errors
    /// The error names the field, the limit and what to do.
    pub fn check_payload(&self, field: &str, payload: Option<&Text>) -> Result<(), String> {
        self.check_payload_bytes(field, payload.map_or(0, Text::len))
    }

    fn check_payload_bytes(&self, field: &str, bytes: usize) -> Result<(), String> {
        check_bytes(field, bytes, self.payload_bytes, "limits.max_payload_bytes")
    }

    /// Maximum size of a message for a worker, in bytes. A limit that the worker has `stated` replaces the `default`, up to
    /// the size of the messages that this node accepts itself (R10.3). 0 means that it has stated none.
    pub fn send_limit(&self, stated: usize, default: usize) -> usize {
        let largest = self.completion_bytes.saturating_sub(FRAMING_BYTES).max(default);
        if stated == 0 { default } else { stated.saturating_sub(FRAMING_BYTES).min(largest) }
    }

    /// Checks the size of the note of a signal. A client's signal then has the same limit as that of a worker.
    pub fn check_note(&self, note: &str) -> Result<(), String> {
        match note.len() {
            ..=AROUND_PAYLOAD => Ok(()),
            bytes => Err(format!(
                "note: takes {bytes} bytes, the limit is {AROUND_PAYLOAD}; put the data into the input"
            )),
        }
    }

    /// Checks the size of tags.
    ///
    /// # Errors
    /// The error names the field, the limit and what to do.
    pub(crate) fn check_tags(
        &self,
        field: &str,
        tags: &BTreeMap<String, String>,
    ) -> Result<(), String> {
        let bytes = tags.iter().map(|(key, value)| key.len() + value.len()).sum();
        check_bytes(field, bytes, self.tags_bytes, "limits.max_tags_bytes")
    }

    /// Checks a request to start an orchestration.
    ///
    /// # Errors
    /// The error names the field, the limit and what to do.
    pub fn check_start(&self, request: &wire::CreateInstanceRequest) -> Result<(), String> {
        self.check_name("executionId", text(&request.execution_id))?;
        self.check_call(&request.name, &request.version, &request.input, &request.tags)
    }

    /// Checks the name, version, input and tags of an orchestration or activity that is about to start.
    fn check_call(
        &self,
        name: &str,
        version: &Option<Text>,
        input: &Option<Text>,
        tags: &BTreeMap<String, String>,
    ) -> Result<(), String> {
        self.check_name("name", name)?;
        self.check_name("version", text(version))?;
        self.check_payload("input", input.as_ref())?;
        self.check_tags("tags", tags)?;
        match tags.get(engine::PRIORITY_TAG).map(|text| engine::parse_priority(text)) {
            Some(None) => Err(format!(
                "tags: the value of {} is not a priority; use 1 (first) to 5 (last)",
                engine::PRIORITY_TAG
            )),
            _ => Ok(()),
        }
    }

    /// Shortens the failure with which a turn ends its orchestration.
    pub(crate) fn shorten_failures(&self, response: &mut wire::OrchestratorResponse) {
        for action in &mut response.actions {
            if let Some(Action::CompleteOrchestration(end)) = &mut action.orchestrator_action_type {
                self.shorten(&mut end.failure_details);
            }
        }
    }

    /// Checks the custom status and the actions in the result of a turn.
    pub(crate) fn check_turn(&self, response: &wire::OrchestratorResponse) -> Result<(), String> {
        let status = response.custom_status.as_ref().map_or(0, Text::len);
        let limit = self.custom_status_bytes;
        check_bytes("customStatus", status, limit, "limits.max_custom_status_bytes")?;
        response.actions.iter().try_for_each(|action| {
            self.check_action(action).map_err(|problem| format!("action {}, {problem}", action.id))
        })
    }

    fn check_action(&self, action: &wire::OrchestratorAction) -> Result<(), String> {
        match &action.orchestrator_action_type {
            Some(Action::ScheduleTask(it)) => {
                self.check_call(&it.name, &it.version, &it.input, &it.tags)
            }
            Some(Action::CreateSubOrchestration(it)) => {
                self.check_call(&it.name, &it.version, &it.input, &it.tags)
            }
            Some(Action::SendEvent(it)) => {
                check_event_target(it)?;
                self.check_name("name", &it.name)?;
                self.check_payload("data", it.data.as_ref())
            }
            Some(Action::CompleteOrchestration(it)) => {
                self.check_name("newVersion", text(&it.new_version))?;
                self.check_payload("result", it.result.as_ref())?;
                self.check_tags("tags", &it.tags)
            }
            Some(Action::TerminateOrchestration(it)) => {
                self.check_payload("reason", it.reason.as_ref())
            }
            Some(Action::SendEntityMessage(it)) => self.check_message("message", it.encoded_len()),
            Some(Action::CreateTimer(_) | Action::RewindOrchestration(_)) | None => Ok(()),
        }
    }

    /// Returns the result of an activity in the form that may be stored. If the result is too large, the activity fails
    /// with the reason.
    pub(crate) fn limit_result(
        &self,
        result: Option<Text>,
        mut failure: Option<wire::TaskFailureDetails>,
    ) -> (Option<Text>, Option<wire::TaskFailureDetails>) {
        self.shorten(&mut failure);
        match self.check_payload("result", result.as_ref()) {
            Ok(()) => (result, failure),
            Err(problem) => (None, Some(too_large(problem))),
        }
    }

    /// Brings the result of an entity batch into the form that may be stored. The new state must fit into a work item
    /// of `item_bytes` bytes, with room for operations.
    ///
    /// # Errors
    /// The batch must not be committed, because of its state, a result or an action, or because the gateway could not read it.
    pub(crate) fn limit_batch(
        &self,
        result: &mut wire::EntityBatchResult,
        item_bytes: usize,
    ) -> Result<(), String> {
        const FOR_OPERATIONS: usize = 256 << 10;
        if let Some(failure) = &result.failure_details
            && result.results.is_empty()
            && [TOO_LARGE, UNREADABLE].contains(&failure.error_type.as_str())
        {
            return Err(failure.error_message.chars().take(AROUND_PAYLOAD).collect());
        }
        let state = result.entity_state.as_ref().map_or(0, Text::len);
        check_bytes(
            "entityState",
            state,
            self.entity_state_bytes,
            "limits.max_entity_state_bytes",
        )?;
        let carried = item_bytes.saturating_sub(FOR_OPERATIONS);
        check_bytes("entityState", state, carried, "limits.worker_message_bytes")?;
        for outcome in &mut result.results {
            self.check_result(outcome)?;
            if let Some(ResultType::Failure(failed)) = &mut outcome.result_type {
                self.shorten(&mut failed.failure_details);
            }
        }
        for (index, action) in result.actions.iter().enumerate() {
            self.check_message(&format!("action {index}"), action.encoded_len())?;
            if let Some(OperationActionType::StartNewOrchestration(start)) =
                &action.operation_action_type
            {
                self.check_tags(&format!("action {index}, tags"), &start.tags)?;
            }
        }
        self.shorten(&mut result.failure_details);
        Ok(())
    }

    /// Checks the size of the result of an entity operation.
    pub(crate) fn check_result(&self, result: &wire::OperationResult) -> Result<(), String> {
        match &result.result_type {
            Some(ResultType::Success(success)) => {
                self.check_message("result", success.encoded_len())
            }
            _ => Ok(()),
        }
    }

    fn shorten(&self, failure: &mut Option<wire::TaskFailureDetails>) {
        if let Some(failure) = failure {
            failures::shorten(failure, self.payload_bytes + AROUND_PAYLOAD);
        }
    }

    /// Checks a message that contains a payload. The message may be slightly larger than the payload limit.
    fn check_message(&self, field: &str, bytes: usize) -> Result<(), String> {
        self.check_payload_bytes(field, bytes.saturating_sub(AROUND_PAYLOAD))
    }
}

/// Creates the failure of an activity whose input or result is too large.
pub(crate) fn too_large(error_message: String) -> wire::TaskFailureDetails {
    wire::TaskFailureDetails {
        error_type: TOO_LARGE.to_owned(),
        error_message,
        is_non_retriable: true,
        ..Default::default()
    }
}

fn check_bytes(field: &str, bytes: usize, limit: usize, key: &str) -> Result<(), String> {
    if bytes <= limit {
        return Ok(());
    }
    Err(format!(
        "{field}: takes {bytes} bytes, the limit is {limit} ({key}); raise this limit, send less, or keep the data elsewhere \
         and send a reference"
    ))
}

/// Refuses an event for an entity. A worker that sends such events uses an older form of entity operations, which this
/// server does not support (R5.35).
fn check_event_target(event: &wire::SendEventAction) -> Result<(), String> {
    let target = event.instance.as_ref().map_or("", |target| target.instance_id.as_str());
    if !engine::is_entity(target) {
        return Ok(());
    }
    Err(format!(
        "sendEvent to the entity {target}: an id of the form @name@key belongs to an entity, which accepts no events, so \
         give an orchestration another id; if the code calls an entity, its worker uses an older form that this server \
         does not support; with the portable .NET SDK, configure the worker with UseDurableTaskScheduler of the package \
         Microsoft.DurableTask.Worker.AzureManaged instead of UseGrpc"
    ))
}

fn text(text: &Option<Text>) -> &str {
    text.as_ref().map_or("", Text::as_str)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits() -> MessageSizes {
        MessageSizes {
            engine: engine::InstanceSizes::DEFAULT,
            payload_bytes: 8,
            entity_state_bytes: 8,
            custom_status_bytes: 4,
            name_length: 5,
            tags_bytes: 6,
            completion_bytes: 100,
        }
    }

    fn response(action: Action) -> wire::OrchestratorResponse {
        let orchestrator_action_type = Some(action);
        wire::OrchestratorResponse {
            actions: vec![wire::OrchestratorAction { id: 3, orchestrator_action_type }],
            ..Default::default()
        }
    }

    #[test]
    fn names_are_counted_in_characters_and_payloads_in_bytes() {
        let limits = limits();
        assert!(limits.check_name("name", "übers").is_ok());
        let refused = limits.check_name("name", "übersx").expect_err("6 characters");
        assert!(refused.starts_with("name: its length is 6") && refused.contains("limit is 5"));
        assert!(limits.check_payload("input", Some(&"12345678".into())).is_ok());
        assert!(limits.check_payload("input", Some(&"123456ü8".into())).is_err());
        let tags = |value: &str| BTreeMap::from([("key".to_owned(), value.to_owned())]);
        assert!(limits.check_tags("tags", &tags("val")).is_ok());
        assert!(limits.check_tags("tags", &tags("valu")).is_err());
    }

    #[test]
    fn every_action_that_carries_a_payload_is_measured() {
        let large = || Some(Text::from("123456789"));
        let actions = [
            Action::ScheduleTask(wire::ScheduleTaskAction { input: large(), ..Default::default() }),
            Action::CreateSubOrchestration(wire::CreateSubOrchestrationAction {
                input: large(),
                ..Default::default()
            }),
            Action::SendEvent(wire::SendEventAction { data: large(), ..Default::default() }),
            Action::CompleteOrchestration(wire::CompleteOrchestrationAction {
                result: large(),
                ..Default::default()
            }),
            Action::TerminateOrchestration(wire::TerminateOrchestrationAction {
                reason: large(),
                ..Default::default()
            }),
        ];
        for action in actions {
            let refused = limits().check_turn(&response(action.clone())).expect_err("too large");
            assert!(refused.starts_with("action 3, "), "{refused}: {action:?}");
        }
        let timer = Action::CreateTimer(wire::CreateTimerAction::default());
        assert_eq!(limits().check_turn(&response(timer.clone())), Ok(()));
        let custom_status = Some("12345".into());
        let status = wire::OrchestratorResponse { custom_status, ..response(timer) };
        assert!(limits().check_turn(&status).is_err_and(|text| text.starts_with("customStatus")));
    }

    /// R5.35: a worker that sends entity operations as events learns how to send them in the supported form.
    #[test]
    fn an_event_for_an_entity_is_refused_with_the_remedy() {
        let send = |instance_id: &str| {
            let instance_id = instance_id.to_owned();
            let instance = Some(wire::OrchestrationInstance { instance_id, execution_id: None });
            let event = wire::SendEventAction { instance, name: "op".into(), data: None };
            limits().check_turn(&response(Action::SendEvent(event)))
        };
        assert_eq!(send("o1"), Ok(()));
        let refused = send("@counter@a").expect_err("the older form");
        assert!(refused.starts_with("action 3, sendEvent to the entity @counter@a"), "{refused}");
        assert!(refused.contains("UseDurableTaskScheduler"), "{refused}");
    }

    #[test]
    fn a_result_that_is_too_large_becomes_a_failure() {
        let (result, failure) = limits().limit_result(Some("123456789".into()), None);
        assert_eq!(result, None);
        assert!(
            failure.is_some_and(|it| it.is_non_retriable && it.error_message.contains("result"))
        );
        let (result, failure) = limits().limit_result(Some("".into()), None);
        assert_eq!((result, failure), (Some("".into()), None), "R3.59");
    }
}
