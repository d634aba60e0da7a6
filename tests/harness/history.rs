//! Reads histories: as a short text for assertions, and with the questions that an orchestrator asks.

use std::collections::BTreeSet;
use std::time::SystemTime;

use bytes::Bytes;
use durahub_proto::wire;
use prost::Message;
use wire::HistoryEvent;
use wire::history_event::EventType;

/// Decodes encoded events.
pub fn decode(events: &[Bytes]) -> Vec<HistoryEvent> {
    let decode = |it: &Bytes| HistoryEvent::decode(it.clone()).expect("a history event decodes");
    events.iter().map(decode).collect()
}

/// Returns an encoded event as a later turn has it: the start of an activity or a child has no input (R3.24).
pub fn as_past_event(encoded: &Bytes) -> Bytes {
    let mut event = HistoryEvent::decode(encoded.clone()).unwrap_or_default();
    match &mut event.event_type {
        Some(EventType::TaskScheduled(it)) => it.input = None,
        Some(EventType::SubOrchestrationInstanceCreated(it)) => it.input = None,
        _ => return encoded.clone(),
    }
    event.encode_to_vec().into()
}

/// Returns a stored history as a turn has it.
pub fn as_past_events(stored: &[HistoryEvent]) -> Vec<HistoryEvent> {
    let encoded = stored.iter().map(|it| as_past_event(&it.encode_to_vec().into()));
    decode(&encoded.collect::<Vec<_>>())
}

/// A history as a short text, in the notation of appendix A of the contract: `OrchestratorStarted#-1,
/// ExecutionStarted#0, TaskScheduled#1, OrchestratorStarted#-1, TaskCompleted#-1(1)`.
///
/// The number after `#` is the id of the event. The number in parentheses is the id of the task or timer that the
/// event completes.
pub fn compact(events: &[HistoryEvent]) -> String {
    events.iter().map(compact_event).collect::<Vec<_>>().join(", ")
}

fn compact_event(event: &HistoryEvent) -> String {
    let id = event.event_id;
    let Some(event_type) = &event.event_type else { return format!("(none)#{id}") };
    // The debug text of an event begins with the name of its variant.
    let debug = format!("{event_type:?}");
    let name = debug.split('(').next().unwrap_or_default();
    match answered(event_type) {
        Some(task) => format!("{name}#{id}({task})"),
        None => format!("{name}#{id}"),
    }
}

/// The id of the task or timer that this event completes.
fn answered(event: &EventType) -> Option<i32> {
    Some(match event {
        EventType::TaskCompleted(it) => it.task_scheduled_id,
        EventType::TaskFailed(it) => it.task_scheduled_id,
        EventType::SubOrchestrationInstanceCompleted(it) => it.task_scheduled_id,
        EventType::SubOrchestrationInstanceFailed(it) => it.task_scheduled_id,
        EventType::TimerFired(it) => it.timer_id,
        _ => return None,
    })
}

/// The history that an orchestrator gets in one turn.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The instance.
    pub instance: String,
    /// Its generation.
    pub execution: String,
    /// Events of earlier turns.
    pub past: Vec<HistoryEvent>,
    /// Events of this turn.
    pub new: Vec<HistoryEvent>,
}

impl History {
    /// Decodes the events of a work item.
    pub fn of(request: &wire::OrchestratorRequest) -> Self {
        History {
            instance: request.instance_id.clone(),
            execution: request.execution_id.clone().map(String::from).unwrap_or_default(),
            past: decode(&request.past_events),
            new: decode(&request.new_events),
        }
    }

    /// Both parts in one text: `past | new`.
    pub fn compact(&self) -> String {
        format!("{} | {}", compact(&self.past), compact(&self.new))
    }

    /// All events in order.
    pub fn events(&self) -> impl Iterator<Item = &EventType> {
        self.past.iter().chain(&self.new).filter_map(|event| event.event_type.as_ref())
    }

    /// The `ExecutionStarted` event of the generation.
    pub fn started(&self) -> &wire::ExecutionStartedEvent {
        let mut started = self.events().filter_map(|event| match event {
            EventType::ExecutionStarted(started) => Some(started),
            _ => None,
        });
        let first = started.next().expect("a history has an ExecutionStarted (R3.25)");
        assert!(started.next().is_none(), "a history has one ExecutionStarted only (R3.25)");
        first
    }

    /// The orchestration's name.
    pub fn name(&self) -> &str {
        &self.started().name
    }

    /// The orchestration's input. Empty if unset.
    pub fn input(&self) -> &str {
        self.started().input.as_ref().map_or("", |input| input.as_str())
    }

    /// The orchestration's clock: the time of the last `OrchestratorStarted`.
    pub fn now(&self) -> SystemTime {
        let started = self
            .past
            .iter()
            .chain(&self.new)
            .rev()
            .find(|event| matches!(event.event_type, Some(EventType::OrchestratorStarted(_))));
        let timestamp = started.and_then(|event| event.timestamp);
        let timestamp = timestamp.expect("a turn begins with a timed OrchestratorStarted");
        timestamp.try_into().expect("a time that fits")
    }

    /// The result of an activity or a child, if there is one. An unset result is returned as an empty text.
    pub fn result(&self, id: i32) -> Option<Result<String, wire::TaskFailureDetails>> {
        let text =
            |it: &Option<durahub_proto::Text>| it.clone().map(String::from).unwrap_or_default();
        self.events().filter(|event| answered(event) == Some(id)).find_map(|event| match event {
            EventType::TaskCompleted(it) => Some(Ok(text(&it.result))),
            EventType::TaskFailed(it) => Some(Err(it.failure_details.clone().unwrap_or_default())),
            EventType::SubOrchestrationInstanceCompleted(it) => Some(Ok(text(&it.result))),
            EventType::SubOrchestrationInstanceFailed(it) => {
                Some(Err(it.failure_details.clone().unwrap_or_default()))
            }
            _ => None,
        })
    }

    /// Whether this timer has fired.
    pub fn fired(&self, id: i32) -> bool {
        self.events().any(|event| matches!(event, EventType::TimerFired(it) if it.timer_id == id))
    }

    /// The data of all events with this name, in the order of arrival.
    pub fn raised(&self, name: &str) -> Vec<String> {
        let data = self.events().filter_map(|event| match event {
            EventType::EventRaised(it) if it.name.eq_ignore_ascii_case(name) => {
                Some(it.input.clone().map(String::from).unwrap_or_default())
            }
            _ => None,
        });
        data.collect()
    }

    /// The output of a terminate call, if there was one.
    pub fn terminated(&self) -> Option<String> {
        self.events().find_map(|event| match event {
            EventType::ExecutionTerminated(it) => {
                Some(it.input.clone().map(String::from).unwrap_or_default())
            }
            _ => None,
        })
    }

    /// Whether the turn has no orchestration, and only asks for an answer (R3.77).
    pub fn is_probe(&self) -> bool {
        self.events().all(|it| matches!(it, EventType::OrchestratorStarted(_)))
    }

    /// Whether the instance was suspended and not resumed since.
    pub fn is_suspended(&self) -> bool {
        self.events().fold(false, |suspended, event| match event {
            EventType::ExecutionSuspended(_) => true,
            EventType::ExecutionResumed(_) => false,
            _ => suspended,
        })
    }

    /// The ids of all actions in the history.
    pub fn actions(&self) -> BTreeSet<i32> {
        let events = self.past.iter().chain(&self.new);
        let events = events
            .filter(|event| !matches!(event.event_type, Some(EventType::ExecutionStarted(_))));
        events.map(|event| event.event_id).collect()
    }

    /// The ids of all activities and children that completed successfully.
    pub fn succeeded(&self) -> BTreeSet<i32> {
        let ids = self.events().filter_map(|event| match event {
            EventType::TaskCompleted(it) => Some(it.task_scheduled_id),
            EventType::SubOrchestrationInstanceCompleted(it) => Some(it.task_scheduled_id),
            _ => None,
        });
        ids.collect()
    }
}
