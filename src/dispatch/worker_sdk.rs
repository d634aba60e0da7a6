//! Special treatment of SDKs whose workers do not tell the server what it must know.
//!
//! The gRPC library of a worker sends its name in the header `user-agent`. The name shows which SDK the worker uses:
//!
//! - **Java** handles one work item at a time, of whatever kind (R1.43). But its workers state no limits (R3.2), so
//!   they would receive many items in advance, while other workers are idle.
//! - **Go**, up to version 0.6, returns no completion tokens (R3.44). A late completion could therefore count for the
//!   next work item of the same instance. So the gateway also puts the token into data that this SDK returns unchanged
//!   and does not show to user code ([`WorkerSdk::add_token`]). The gateway that receives the completion moves the
//!   token to its field ([`restore_turn_token`], [`restore_activity_token`]).
//!
//! Workers of both SDKs drop entity batches, unless they state a limit for them (R3.2). So they get none
//! ([`WorkerSdk::accepts_entities`]). Otherwise each batch would wait until its lease expires.
//!
//! The SDKs also differ in what they do when a stream ends ([`StreamHabits`]), and in how they answer a turn
//! ([`TurnHabits`]).

use durahub_proto::wire;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::work_item::Request;
use prost::Message as _;

use crate::dispatch::queue::StreamOrigin;
use crate::dispatch::queue::token::CompletionToken;
use crate::dispatch::registry::{StreamTraits, WorkerInfo};

/// The SDK of a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkerSdk {
    Java,
    Go,
    /// Any other SDK.
    Other,
}

impl WorkerSdk {
    /// Finds the SDK of a worker. `user_agent` is the value of the header `user-agent`. A worker that states limits
    /// needs no special treatment, because its SDK is newer or not one of the public SDKs.
    pub(crate) fn detect(user_agent: &str, request: &wire::GetWorkItemsRequest) -> WorkerSdk {
        let states_limits = request.max_concurrent_orchestration_work_items > 0
            || request.max_concurrent_activity_work_items > 0;
        match user_agent {
            _ if states_limits => WorkerSdk::Other,
            _ if user_agent.contains("grpc-java") => WorkerSdk::Java,
            _ if user_agent.contains("grpc-go/") => WorkerSdk::Go,
            _ => WorkerSdk::Other,
        }
    }

    /// Whether the worker handles entity batches.
    pub(crate) fn accepts_entities(self, request: &wire::GetWorkItemsRequest) -> bool {
        self == WorkerSdk::Other || request.max_concurrent_entity_work_items > 0
    }

    /// Hides the completion token in data that the Go SDK echoes back. Does nothing for other SDKs.
    ///
    /// For an activity, the token replaces the instance id.
    ///
    /// For a turn, the token is the input of an extra `executionTerminated` event. The SDK runs the turn normally and
    /// echoes the input in a completion action. The event comes last, so the ids of the other actions do not change.
    /// The SDK omits the action if the orchestration is unknown or suspended. In that case, the leader finds the lease
    /// by instance id.
    pub(crate) fn add_token(self, item: &mut wire::WorkItem) {
        if self != WorkerSdk::Go {
            return;
        }
        let token = item.completion_token.as_str();
        match &mut item.request {
            Some(Request::OrchestratorRequest(turn)) => {
                let input = Some(token.into());
                let event = wire::ExecutionTerminatedEvent { input, recurse: false };
                let event = wire::HistoryEvent {
                    event_id: -1,
                    timestamp: None,
                    event_type: Some(EventType::ExecutionTerminated(event)),
                };
                turn.new_events.push(event.encode_to_vec().into());
            }
            Some(Request::ActivityRequest(activity)) => {
                let instance = activity.orchestration_instance.get_or_insert_default();
                token.clone_into(&mut instance.instance_id);
            }
            _ => {}
        }
    }
}

/// What a worker does when its stream ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamHabits {
    /// A worker that cancels its stream also cancels its running items, while its program may keep the connection for a
    /// client. Go 0.6 and .NET do this. The provider uses the same gRPC library as .NET, but lists and finishes its items.
    pub(crate) cancels_items: bool,
    /// A JavaScript worker drops the results of its running items when it connects again.
    pub(crate) drops_results: bool,
}

impl StreamHabits {
    pub(crate) fn detect(user_agent: &str, request: &wire::GetWorkItemsRequest) -> StreamHabits {
        let is_dotnet_sdk = user_agent.contains("grpc-dotnet") && request.stream_number == 0;
        StreamHabits {
            cancels_items: is_dotnet_sdk || WorkerSdk::detect(user_agent, request) == WorkerSdk::Go,
            drops_results: user_agent.contains("grpc-node"),
        }
    }
}

/// How a worker answers a turn.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TurnHabits {
    /// Java stops its replay at continue-as-new. After a change of the code, it can then repeat requests of the history.
    stops_at_continue_as_new: bool,
}

impl TurnHabits {
    /// `user_agent` is the header of the completion, because its lease and its stream may have ended.
    pub(crate) fn detect(user_agent: Option<&str>) -> TurnHabits {
        TurnHabits {
            stops_at_continue_as_new: user_agent.is_some_and(|it| it.contains("grpc-java")),
        }
    }

    /// Makes the leader look for repeated requests. It does not if a turn continues as new with the ids 0 to n (R4.26), so
    /// this method leaves a gap before the last id. No history contains that id.
    pub(crate) fn mark_possible_repetitions(self, response: &mut wire::OrchestratorResponse) {
        if self.stops_at_continue_as_new
            && let Some(last) = response.actions.last_mut()
            && let Some(Action::CompleteOrchestration(end)) = &last.orchestrator_action_type
            && end.orchestration_status() == wire::OrchestrationStatus::ContinuedAsNew
        {
            last.id = last.id.saturating_add(1);
        }
    }
}

/// Describes a stream for the leaders.
pub(crate) fn stream_traits(
    user_agent: &str,
    worker: &WorkerInfo,
    forwarded_for: String,
    opened: i64,
) -> StreamTraits {
    let is_java = user_agent.contains("grpc-java");
    // A Java worker finishes its item before it connects again, so a remaining item has never reached it.
    let can_resume = !is_java && !user_agent.contains("grpc-node");
    let id = (!worker.name.is_empty()).then(|| format!("{}\n{}", worker.identity, worker.name));
    // Behind a proxy, each stream may have its own connection.
    let clients = [id.clone().unwrap_or_default(), forwarded_for, worker.address.clone()];
    let client = clients.into_iter().find(|it| is_java && !it.is_empty());
    StreamTraits {
        worker_id: id.filter(|_| can_resume).unwrap_or_default(),
        origin: client.map(|client| StreamOrigin { client, opened }),
        empty_filters_accept_all: user_agent.contains("grpc-go/"),
    }
}

/// Removes the action that contains the completion token of a turn, and moves the token to its field. Does nothing if
/// there is no such action.
pub(crate) fn restore_turn_token(response: &mut wire::OrchestratorResponse) {
    let token_in = |action: &wire::OrchestratorAction| match &action.orchestrator_action_type {
        Some(Action::CompleteOrchestration(end))
            if end.orchestration_status() == wire::OrchestrationStatus::Terminated =>
        {
            let token = end.result.as_ref()?.as_str();
            let work = CompletionToken::from_text(token)?.work?;
            (**work.key().instance() == *response.instance_id).then(|| token.to_owned())
        }
        _ => None,
    };
    let mut actions = response.actions.iter().enumerate();
    if let Some((index, token)) = actions.find_map(|(at, action)| Some((at, token_in(action)?))) {
        response.actions.remove(index);
        response.completion_token = token;
    }
}

/// Moves the completion token of an activity from the instance id to its field. Does nothing if the instance id is not
/// a token.
pub(crate) fn restore_activity_token(response: &mut wire::ActivityResponse) {
    let wire::ActivityResponse { instance_id, completion_token, .. } = response;
    if completion_token.is_empty() && CompletionToken::from_text(instance_id).is_some() {
        std::mem::swap(instance_id, completion_token);
    } else if instance_id == completion_token {
        instance_id.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dispatch::queue::token::{LeasedActivity, LeasedWork};
    use crate::engine::command::{TaskId, TurnId};

    fn token(work: LeasedWork) -> String {
        CompletionToken::new(1, 2, work).to_text()
    }

    #[test]
    fn sdks_are_recognized_by_their_grpc_library() {
        let request = wire::GetWorkItemsRequest::default();
        let limited = wire::GetWorkItemsRequest {
            max_concurrent_activity_work_items: 5,
            ..Default::default()
        };
        for (user_agent, sdk) in [
            ("grpc-java-netty/1.59.0", WorkerSdk::Java),
            ("shop/2 grpc-go/1.60.1", WorkerSdk::Go),
            ("grpc-node-js/1.14.0", WorkerSdk::Other),
            ("", WorkerSdk::Other),
        ] {
            assert_eq!(WorkerSdk::detect(user_agent, &request), sdk, "{user_agent}");
            assert_eq!(WorkerSdk::detect(user_agent, &limited), WorkerSdk::Other, "{user_agent}");
            assert_eq!(sdk.accepts_entities(&request), sdk == WorkerSdk::Other, "{user_agent}");
        }
    }

    /// R3.44: the SDK returns the last event of the turn as an action.
    #[test]
    fn the_token_of_a_turn_returns_in_an_action() {
        let turn = TurnId { hub: 1, instance: "a".into(), ..Default::default() };
        let token = token(LeasedWork::Turn(turn));
        let request = wire::OrchestratorRequest { instance_id: "a".into(), ..Default::default() };
        let mut item = wire::WorkItem {
            request: Some(Request::OrchestratorRequest(request)),
            completion_token: token.clone(),
        };
        let unchanged = item.clone();
        WorkerSdk::Other.add_token(&mut item);
        assert_eq!(item, unchanged);
        WorkerSdk::Go.add_token(&mut item);
        let Some(Request::OrchestratorRequest(turn)) = item.request else { panic!("a turn") };
        let event = wire::HistoryEvent::decode(turn.new_events[0].clone()).expect("an event");
        let Some(EventType::ExecutionTerminated(event)) = event.event_type else {
            panic!("{event:?}")
        };

        let terminated = |id, result| {
            let action = wire::CompleteOrchestrationAction {
                orchestration_status: wire::OrchestrationStatus::Terminated.into(),
                result,
                ..Default::default()
            };
            let action = Some(Action::CompleteOrchestration(action));
            wire::OrchestratorAction { id, orchestrator_action_type: action }
        };
        let real = terminated(0, Some("stopped by an operator".into()));
        let mut response = wire::OrchestratorResponse {
            instance_id: "a".into(),
            actions: vec![terminated(1, event.input), real.clone()],
            ..Default::default()
        };
        restore_turn_token(&mut response);
        assert_eq!(response.actions, std::slice::from_ref(&real), "a real termination remains");
        assert_eq!(response.completion_token, token);
        restore_turn_token(&mut response);
        assert_eq!((response.actions, response.completion_token), (vec![real], token));
    }

    #[test]
    fn the_token_of_an_activity_returns_as_its_instance_id() {
        let task = TaskId { hub: 1, instance: "a".into(), generation: 2, number: 3 };
        let token = token(LeasedWork::Activity(LeasedActivity { task, task_id: 4 }));
        let mut item = wire::WorkItem {
            request: Some(Request::ActivityRequest(wire::ActivityRequest::default())),
            completion_token: token.clone(),
        };
        WorkerSdk::Go.add_token(&mut item);
        let Some(Request::ActivityRequest(activity)) = item.request else { panic!("an activity") };
        let returned = activity.orchestration_instance.expect("an instance").instance_id;
        // Some versions of the SDK also set the field `completion_token`.
        for completion_token in [String::new(), token.clone()] {
            let instance_id = returned.clone();
            let mut response =
                wire::ActivityResponse { instance_id, completion_token, ..Default::default() };
            restore_activity_token(&mut response);
            assert_eq!((response.instance_id.as_str(), &response.completion_token), ("", &token));
        }
        let plain = wire::ActivityResponse { instance_id: "a".into(), ..Default::default() };
        let mut response = plain.clone();
        restore_activity_token(&mut response);
        assert_eq!(response, plain);
    }
}
