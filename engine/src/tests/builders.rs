//! Functions that create the commands, requests and worker actions of the engine tests.

use bytes::Bytes;
use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::{self, CreateInstanceRequest, OrchestrationStatus};
use prost::Message as _;

use super::HUB;
use crate::command::{self, TaskId, TurnId};
use crate::{ActionKey, Command, InstanceKey};

pub(crate) fn key(instance: &str) -> InstanceKey {
    InstanceKey::new(HUB, instance)
}

pub(crate) fn start(request: CreateInstanceRequest) -> Command {
    Command::Start(command::Start { hub: HUB, request, ..Default::default() })
}

pub(crate) fn start_request(instance: &str) -> CreateInstanceRequest {
    CreateInstanceRequest { instance_id: instance.into(), name: "N".into(), ..Default::default() }
}

pub(crate) fn raise_event(instance: &str, name: &str, input: Option<Text>) -> Command {
    let request =
        wire::RaiseEventRequest { instance_id: instance.into(), name: name.into(), input };
    Command::RaiseEvent(command::RaiseEvent { hub: HUB, request })
}

pub(crate) fn suspend(instance: &str, reason: Option<Text>) -> Command {
    let request = wire::SuspendRequest { instance_id: instance.into(), reason };
    Command::Suspend(command::Suspend { hub: HUB, request })
}

pub(crate) fn resume(instance: &str, reason: Option<Text>) -> Command {
    let request = wire::ResumeRequest { instance_id: instance.into(), reason };
    Command::Resume(command::Resume { hub: HUB, request })
}

pub(crate) fn terminate(instance: &str, output: Option<Text>, recursive: bool) -> Command {
    let request = wire::TerminateRequest {
        instance_id: instance.into(),
        output,
        recursive,
        ..Default::default()
    };
    Command::Terminate(command::Terminate { hub: HUB, request })
}

pub(crate) fn rewind(instance: &str, reason: Option<Text>) -> Command {
    let request =
        wire::RewindInstanceRequest { instance_id: instance.into(), reason, ..Default::default() };
    Command::Rewind(command::Rewind { hub: HUB, request })
}

pub(crate) fn complete_turn(turn: TurnId, actions: Vec<wire::OrchestratorAction>) -> Command {
    Command::CompleteTurn(command::CompleteTurn {
        turn,
        actions,
        merges_history: true,
        ..Default::default()
    })
}

pub(crate) fn task_id(item: &ActionKey) -> TaskId {
    TaskId {
        hub: HUB,
        instance: item.at.instance.clone(),
        generation: item.generation,
        number: item.number,
    }
}

pub(crate) fn action(id: i32, action: Action) -> wire::OrchestratorAction {
    wire::OrchestratorAction { id, orchestrator_action_type: Some(action) }
}

/// Creates an action that schedules the activity `A`.
pub(crate) fn schedule_activity(id: i32) -> wire::OrchestratorAction {
    let activity = wire::ScheduleTaskAction { name: "A".into(), ..Default::default() };
    action(id, Action::ScheduleTask(activity))
}

/// Creates an action that ends a generation. Tests can set further fields of the returned value.
pub(crate) fn completion(
    status: OrchestrationStatus,
    result: Option<&str>,
) -> wire::CompleteOrchestrationAction {
    wire::CompleteOrchestrationAction {
        orchestration_status: status.into(),
        result: result.map(Into::into),
        ..Default::default()
    }
}

pub(crate) fn complete(status: OrchestrationStatus) -> Action {
    Action::CompleteOrchestration(completion(status, None))
}

pub(crate) fn decode_event(event: &Bytes) -> wire::HistoryEvent {
    wire::HistoryEvent::decode(event.clone()).expect("a history event decodes")
}

pub(crate) fn event_type(event: &Bytes) -> EventType {
    decode_event(event).event_type.expect("a history event has a type")
}
