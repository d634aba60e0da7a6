//! Completion tokens for SDKs that return none: Go up to version 0.6, and Java 1.5.0 (R3.44).
//!
//! A late completion could count for the next work item of the same instance. So the server also puts the token into data
//! that these SDKs return unchanged and do not show to user code ([`add_token`]). The gateway that receives the completion
//! moves the token to its field ([`restore_turn_token`], [`restore_activity_token`]).

use durahub_proto::wire;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::work_item::Request;
use prost::Message as _;

use crate::dispatch::queue::token::CompletionToken;

/// Hides the completion token in data that the SDK echoes back.
///
/// For an activity, the token replaces the instance id.
///
/// For a turn, the token is the input of an extra `executionTerminated` event. The Go SDK runs the turn normally and
/// echoes the input in a completion action. The event comes last, so the ids of the other actions do not change.
/// The SDK omits the action if the orchestration is unknown or suspended. In that case, the leader finds the lease
/// by instance id.
pub(crate) fn add_token(item: &mut wire::WorkItem) {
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
    use durahub_engine::command::{TaskId, TurnId};

    fn token(work: LeasedWork) -> String {
        CompletionToken::new(1, 2, work).to_text()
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
        add_token(&mut item);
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
        add_token(&mut item);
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
