//! Divides a history into steps, and pairs each result with its request.
//!
//! The timeline and the repairs both use this module, so the step that one shows is the step that the other changes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use durahub_proto::wire::history_event::EventType;

/// Kind of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
#[allow(missing_docs, reason = "the names say everything")]
pub enum StepKind {
    Activity = 0,
    Child = 1,
    Timer = 2,
    EntityCall = 3,
    Lock = 4,
    Suspension = 5,
    EventReceived = 6,
    EventSent = 7,
    Signal = 8,
    Rewind = 9,
    Termination = 10,
}

impl StepKind {
    /// Returns the kind and the name of the step that an event begins.
    pub fn of(event: &EventType) -> Option<(StepKind, &str)> {
        Some(match event {
            EventType::TaskScheduled(it) => (StepKind::Activity, &it.name),
            EventType::SubOrchestrationInstanceCreated(it) => (StepKind::Child, &it.name),
            EventType::TimerCreated(_) => (StepKind::Timer, "Timer"),
            EventType::EntityOperationCalled(it) => (StepKind::EntityCall, &it.operation),
            EventType::EntityLockRequested(_) => (StepKind::Lock, "Lock"),
            EventType::ExecutionSuspended(_) => (StepKind::Suspension, "Suspension"),
            EventType::EventRaised(it) => (StepKind::EventReceived, &it.name),
            EventType::EventSent(it) => (StepKind::EventSent, &it.name),
            EventType::EntityOperationSignaled(it) => (StepKind::Signal, &it.operation),
            EventType::ExecutionRewound(it) if it.tags.contains_key(super::RESET_TAG) => {
                (StepKind::Rewind, "Reset")
            }
            EventType::ExecutionRewound(_) => (StepKind::Rewind, "Rewind"),
            EventType::ExecutionTerminated(_) => (StepKind::Termination, "Termination"),
            _ => return None,
        })
    }

    /// Whether the orchestrator begins such a step. The other steps come from outside.
    pub(crate) fn is_request(self) -> bool {
        use StepKind::{EventReceived, Rewind, Suspension, Termination};
        !matches!(self, Suspension | EventReceived | Rewind | Termination)
    }

    /// Whether such a step runs code of the user, or sends something.
    pub(crate) fn has_side_effects(self) -> bool {
        self.is_request() && !matches!(self, StepKind::Timer | StepKind::Lock)
    }
}

/// What an event does to a step. The steps are numbered from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepChange {
    /// The event begins the next step.
    Begins {
        /// Kind of the step.
        kind: StepKind,
        /// Whether a further event will answer the step.
        is_open: bool,
    },
    /// The event is the result of this step, the grant of this lock, or the end of this suspension.
    Answers(usize),
    /// The event releases the last entity of this lock.
    Unlocks(usize),
}

/// The id with which a result refers to its request.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum RequestId {
    Number(i32),
    Text(String),
}

/// Reads the events of one history in their order.
#[derive(Clone, Default)]
pub struct Pairing {
    steps: usize,
    /// The steps without an answer. Several requests can have the same id (R3.34).
    open: BTreeMap<(StepKind, RequestId), VecDeque<usize>>,
    /// The lock that is not released yet, and the number of its entities.
    section: Option<(usize, usize)>,
}

impl Pairing {
    /// Number of the steps that have begun.
    pub fn steps(&self) -> usize {
        self.steps
    }

    /// Reads the next event. Returns `None` if it belongs to no step.
    pub fn add(&mut self, event_id: i32, event: &EventType) -> Option<StepChange> {
        if let Some((kind, _)) = StepKind::of(event) {
            let id = request_id(event_id, event);
            let is_open = id.is_some();
            if let Some(id) = id {
                self.open.entry((kind, id)).or_default().push_back(self.steps);
            }
            if let EventType::EntityLockRequested(it) = event {
                let entities: BTreeSet<_> = it.lock_set.iter().collect();
                self.section = Some((self.steps, entities.len()));
            }
            self.steps += 1;
            return Some(StepChange::Begins { kind, is_open });
        }
        if let EventType::EntityUnlockSent(_) = event {
            let (lock, entities) = self.section?;
            self.section = (entities > 1).then(|| (lock, entities - 1));
            return self.section.is_none().then_some(StepChange::Unlocks(lock));
        }
        let request = answered_request(event)?;
        let waiting = self.open.get_mut(&request)?;
        let step = waiting.pop_front();
        if waiting.is_empty() {
            self.open.remove(&request);
        }
        step.map(StepChange::Answers)
    }
}

/// Returns `None` for a step that gets no answer.
fn request_id(event_id: i32, event: &EventType) -> Option<RequestId> {
    Some(match event {
        EventType::TaskScheduled(_)
        | EventType::SubOrchestrationInstanceCreated(_)
        | EventType::TimerCreated(_) => RequestId::Number(event_id),
        EventType::EntityOperationCalled(it) => RequestId::Text(it.request_id.clone()),
        EventType::EntityLockRequested(it) => RequestId::Text(it.critical_section_id.clone()),
        EventType::ExecutionSuspended(_) => RequestId::Text(String::new()),
        _ => return None,
    })
}

fn answered_request(event: &EventType) -> Option<(StepKind, RequestId)> {
    use RequestId::{Number, Text};
    use StepKind::{Activity, Child, EntityCall, Lock, Suspension, Timer};
    Some(match event {
        EventType::TaskCompleted(it) => (Activity, Number(it.task_scheduled_id)),
        EventType::TaskFailed(it) => (Activity, Number(it.task_scheduled_id)),
        EventType::SubOrchestrationInstanceCompleted(it) => (Child, Number(it.task_scheduled_id)),
        EventType::SubOrchestrationInstanceFailed(it) => (Child, Number(it.task_scheduled_id)),
        EventType::TimerFired(it) => (Timer, Number(it.timer_id)),
        EventType::EntityOperationCompleted(it) => (EntityCall, Text(it.request_id.clone())),
        EventType::EntityOperationFailed(it) => (EntityCall, Text(it.request_id.clone())),
        EventType::EntityLockGranted(it) => (Lock, Text(it.critical_section_id.clone())),
        EventType::ExecutionResumed(_) => (Suspension, Text(String::new())),
        _ => return None,
    })
}
