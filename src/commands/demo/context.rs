//! The little of an SDK that the shop needs. Each turn runs an orchestrator from its beginning. A call returns its result
//! from the history, or else ends the turn with [`Stop::Waits`].

use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType;
use durahub_proto::wire::{self, OrchestrationStatus};
use serde_json::Value;

pub(super) enum Stop {
    Waits,
    Failed(Box<wire::TaskFailureDetails>),
}

pub(super) type Outcome = Result<Value, Stop>;

pub(super) struct Context<'a> {
    pub(super) instance: &'a str,
    pub(super) custom_status: Option<Value>,
    history: &'a [EventType],
    /// Number of the steps in the history, and of those that this turn has reached. A step's number is also its id.
    stored_steps: i32,
    reached_steps: i32,
    actions: Vec<wire::OrchestratorAction>,
}

/// Runs a turn, and returns its actions and its custom status.
pub(super) fn run_turn(
    instance: &str,
    history: &[EventType],
    orchestrator: impl FnOnce(&mut Context<'_>) -> Outcome,
) -> (Vec<wire::OrchestratorAction>, Option<Text>) {
    let stored_steps = history.iter().filter(|it| begins_step(it)).count() as i32;
    let mut context = Context {
        instance,
        custom_status: None,
        history,
        stored_steps,
        reached_steps: 0,
        actions: Vec::new(),
    };
    let termination = history.iter().find_map(|event| match event {
        EventType::ExecutionTerminated(it) => Some(it.input.clone()),
        _ => None,
    });
    let end = match (orchestrator(&mut context), termination) {
        (_, Some(output)) => Some((OrchestrationStatus::Terminated, output, None)),
        (Ok(output), _) => Some((OrchestrationStatus::Completed, payload(&output), None)),
        (Err(Stop::Failed(failure)), _) => {
            Some((OrchestrationStatus::Failed, None, Some(*failure)))
        }
        (Err(Stop::Waits), _) => None,
    };
    if let Some((status, result, failure_details)) = end {
        let end = wire::CompleteOrchestrationAction {
            orchestration_status: status.into(),
            result,
            failure_details,
            ..Default::default()
        };
        context.reached_steps = context.reached_steps.max(stored_steps);
        context.begin(Action::CompleteOrchestration(end));
    }
    (context.actions, context.custom_status.as_ref().and_then(payload))
}

impl Context<'_> {
    pub(super) fn call(&mut self, activity: &str, input: &Value) -> Outcome {
        let task = wire::ScheduleTaskAction {
            name: activity.to_owned(),
            input: payload(input),
            ..Default::default()
        };
        self.await_step(Action::ScheduleTask(task))
    }

    /// Calls an activity for all inputs at the same time.
    pub(super) fn call_all(&mut self, activity: &str, inputs: &[Value]) -> Outcome {
        let outcomes = Vec::from_iter(inputs.iter().map(|input| self.call(activity, input)));
        outcomes.into_iter().collect()
    }

    pub(super) fn call_child(
        &mut self,
        orchestrator: &str,
        instance_id: String,
        input: &Value,
    ) -> Outcome {
        let child = wire::CreateSubOrchestrationAction {
            instance_id,
            name: orchestrator.to_owned(),
            input: payload(input),
            ..Default::default()
        };
        self.await_step(Action::CreateSubOrchestration(child))
    }

    pub(super) fn signal(&mut self, entity: &str, operation: &str) {
        let signal = wire::EntityOperationSignaledEvent {
            request_id: format!("{}:{}", self.instance, self.reached_steps),
            operation: operation.to_owned(),
            target_instance_id: Some(entity.into()),
            ..Default::default()
        };
        let entity_message_type = Some(EntityMessageType::EntityOperationSignaled(signal));
        self.begin(Action::SendEntityMessage(wire::SendEntityMessageAction {
            entity_message_type,
        }));
    }

    pub(super) fn wait_for_event(&self, name: &str) -> Outcome {
        let input = self.history.iter().find_map(|event| match event {
            EventType::EventRaised(it) if it.name.eq_ignore_ascii_case(name) => {
                Some(value_of(&it.input))
            }
            _ => None,
        });
        input.ok_or(Stop::Waits)
    }

    fn await_step(&mut self, action: Action) -> Outcome {
        let id = self.begin(action);
        let mut results = self.history.iter().filter_map(result_of);
        results.find(|(own, _)| *own == id).map_or(Err(Stop::Waits), |(_, outcome)| outcome)
    }

    /// Returns the id of the step, and requests it unless an earlier turn has.
    fn begin(&mut self, action: Action) -> i32 {
        let id = self.reached_steps;
        self.reached_steps += 1;
        if id >= self.stored_steps {
            self.actions
                .push(wire::OrchestratorAction { id, orchestrator_action_type: Some(action) });
        }
        id
    }
}

fn begins_step(event: &EventType) -> bool {
    matches!(
        event,
        EventType::TaskScheduled(_)
            | EventType::SubOrchestrationInstanceCreated(_)
            | EventType::EntityOperationSignaled(_)
    )
}

/// Returns the id of the step that an event ends, and its outcome.
fn result_of(event: &EventType) -> Option<(i32, Outcome)> {
    let failed =
        |details: &Option<_>| Err(Stop::Failed(Box::new(details.clone().unwrap_or_default())));
    Some(match event {
        EventType::TaskCompleted(it) => (it.task_scheduled_id, Ok(value_of(&it.result))),
        EventType::TaskFailed(it) => (it.task_scheduled_id, failed(&it.failure_details)),
        EventType::SubOrchestrationInstanceCompleted(it) => {
            (it.task_scheduled_id, Ok(value_of(&it.result)))
        }
        EventType::SubOrchestrationInstanceFailed(it) => {
            (it.task_scheduled_id, failed(&it.failure_details))
        }
        _ => return None,
    })
}

pub(super) fn payload(value: &Value) -> Option<Text> {
    (!value.is_null()).then(|| value.to_string().into())
}

/// A visitor can start an order with any input, so a payload that is not JSON counts as null.
pub(super) fn value_of(payload: &Option<Text>) -> Value {
    payload.as_ref().and_then(|it| serde_json::from_str(it.as_str()).ok()).unwrap_or_default()
}
