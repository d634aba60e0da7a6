//! The model of an instance: the accepted commands, and what clients and workers must see because of them.

use std::collections::VecDeque;

use durahub_proto::wire::OrchestrationStatus as Status;

use super::super::*;
use crate::state::is_terminal;
use crate::time::nanos;

/// Model of one instance.
#[derive(Default)]
pub(super) struct Instance {
    /// Accepted external events that no turn has processed yet, in order.
    pub(super) raised: VecDeque<String>,
    /// Accepted activity results of the current generation, in order.
    pub(super) results: Vec<String>,
    /// Timers of the current generation, each with its id and due time.
    pub(super) timers: Vec<(i32, i64)>,
    /// Execution id of the current generation.
    execution_id: String,
    /// History of the current generation after the last step.
    past: Vec<Bytes>,
    /// State of the instance at its end. `None` if the instance has not ended.
    ended: Option<wire::OrchestrationState>,
    /// Whether the engine has emitted `Effect::TurnReady` for the waiting turn.
    pub(super) is_announced: bool,
    /// Whether the instance has accepted a termination. Such an instance has a turn even while it is suspended.
    pub(super) is_terminating: bool,
}

impl Instance {
    /// Resets the model, because a start request has replaced the instance.
    pub(super) fn restart(&mut self) {
        *self = Instance { is_announced: self.is_announced, ..Instance::default() };
    }

    /// Updates the model after continue-as-new. The instance keeps external events, but no results and timers.
    pub(super) fn continue_as_new(&mut self) {
        self.results.clear();
        self.timers.clear();
        self.past.clear();
        self.execution_id.clear();
    }

    pub(super) fn has_ended(&self) -> bool {
        self.ended.is_some()
    }

    /// Compares everything that clients and workers can see of an instance with the model.
    pub(super) fn check(&mut self, partition: &TestPartition, name: &str) {
        let state = partition.state(name);
        let past = encoded_history(&partition.rows, &key(name));
        let execution_id = state.execution_id.clone().map(String::from).unwrap_or_default();
        assert!(!execution_id.is_empty(), "R2.12");
        if self.execution_id.is_empty() {
            self.execution_id = execution_id;
        } else {
            assert_eq!(self.execution_id, execution_id, "a generation keeps its execution id");
        }
        assert!(past.starts_with(&self.past), "S3: a history is append-only");
        self.past = past;
        let events: Vec<_> = self.past.iter().map(decode_event).collect();
        check_history(&events, partition.now);
        self.check_results(&events);

        let status = state.orchestration_status();
        if let Some(ended) = &self.ended {
            assert_eq!(*ended, state, "S8: a terminal status is final");
        } else if is_terminal(status) {
            self.ended = Some(state.clone());
            self.raised.clear();
        }
        let last = events.last().and_then(|event| event.event_type.clone());
        let completed = matches!(last, Some(EventType::ExecutionCompleted(_)));
        assert_eq!(completed, is_terminal(status), "R4.1");
        assert_eq!(state.completed_timestamp.is_some(), completed, "R2.30");
        assert!(!matches!(status, Status::ContinuedAsNew | Status::Canceled), "R2.31");
        self.check_next_turn(partition, name, status);
    }

    fn check_next_turn(&mut self, partition: &TestPartition, name: &str, status: Status) {
        let Some(turn) = partition.next_turn(name) else {
            // No turn is waiting now, so the next turn needs a new `Effect::TurnReady`.
            self.is_announced = false;
            return;
        };
        assert!(!is_terminal(status), "R4.52");
        assert!(status != Status::Suspended || self.is_terminating, "R4.64");
        assert!(self.is_announced, "no effect has announced this turn, so no worker would get it");
        assert_eq!(turn.history, self.past, "R3.24");
        assert!(turn.new_events.len() > 1, "R3.19");
        let history: Vec<_> =
            turn.history.iter().chain(&turn.new_events).map(decode_event).collect();
        check_history(&history, i64::MAX);
        let starts = history
            .iter()
            .filter(|it| matches!(it.event_type, Some(EventType::ExecutionStarted(_))))
            .count();
        assert_eq!(starts, 1, "R3.25");
        let waiting = raised(&history[turn.history.len()..]);
        let expected: Vec<_> = self.raised.iter().take(waiting.len()).cloned().collect();
        assert_eq!(waiting, expected, "S7: events arrive in order");
    }

    /// Checks that the history contains the accepted results once and in order, and that each fired timer was created
    /// before.
    fn check_results(&self, events: &[wire::HistoryEvent]) {
        let found = results(events);
        let expected: Vec<_> = self.results.iter().take(found.len()).cloned().collect();
        assert_eq!(found, expected, "S5, R4.29");
        for (id, due) in fired_timers(events) {
            assert!(self.timers.contains(&(id, due)), "S6: only a created timer fires");
        }
        assert!(fired_timers(events).len() <= self.timers.len(), "S6: a timer fires once");
    }

    /// Checks that the history contains all accepted events, results and timers. All work must have finished before.
    pub(super) fn check_finished(&self, partition: &TestPartition, name: &str) {
        if self.has_ended() {
            return;
        }
        let events = partition.history(name);
        assert_eq!(self.raised, VecDeque::<String>::new(), "S7: every accepted event arrives");
        assert_eq!(results(&events), self.results, "S5: every accepted result arrives");
        let (mut fired, mut expected) = (fired_timers(&events), self.timers.clone());
        fired.sort_unstable();
        expected.sort_unstable();
        assert_eq!(fired, expected, "S6: every timer fires once");
    }
}

/// Checks the rules that apply to every history (R4.1, R4.3, R4.5, R4.6).
fn check_history(events: &[wire::HistoryEvent], now: i64) {
    let mut clock = i64::MIN;
    let mut open: BTreeMap<(bool, i32), i32> = BTreeMap::new();
    for (index, event) in events.iter().enumerate() {
        let time = event.timestamp.as_ref().map(nanos).expect("R4.6");
        let id = event.event_id;
        let mut close = |is_timer: bool, action: i32| {
            assert_eq!(id, -1, "R4.3");
            let count = open.entry((is_timer, action)).or_default();
            *count -= 1;
            assert!(*count >= 0, "S5: a result without a task, or a second one");
        };
        match event.event_type.as_ref().expect("R3.26") {
            EventType::OrchestratorStarted(_) => {
                assert!(time > clock, "R3.27: each turn is later than the one before");
                assert_eq!(id, -1, "R4.3");
                clock = time;
            }
            EventType::ExecutionStarted(_) => assert_eq!((index, id), (1, 0), "R4.1, R4.3"),
            EventType::TaskScheduled(_) => *open.entry((false, id)).or_default() += 1,
            EventType::TimerCreated(_) => *open.entry((true, id)).or_default() += 1,
            EventType::TaskCompleted(it) => close(false, it.task_scheduled_id),
            EventType::TaskFailed(it) => close(false, it.task_scheduled_id),
            EventType::TimerFired(it) => {
                close(true, it.timer_id);
                let due = it.fire_at.as_ref().map(nanos).expect("R4.6");
                assert!(due <= now && due <= clock, "R4.46: no timer fires early");
            }
            EventType::ExecutionCompleted(_) => assert_eq!(index, events.len() - 1, "R4.52"),
            EventType::EventRaised(_)
            | EventType::ExecutionSuspended(_)
            | EventType::ExecutionResumed(_)
            | EventType::ExecutionTerminated(_) => assert_eq!(id, -1, "R4.3"),
            other => panic!("R3.26: {other:?}"),
        }
        assert!(index > 0 || clock == time, "R4.1: orchestratorStarted comes first");
    }
}

/// Returns the names of the external events in a list of history events.
pub(super) fn raised(events: &[wire::HistoryEvent]) -> Vec<String> {
    let names = events.iter().filter_map(|event| match &event.event_type {
        Some(EventType::EventRaised(it)) => Some(it.name.clone()),
        _ => None,
    });
    names.collect()
}

fn results(events: &[wire::HistoryEvent]) -> Vec<String> {
    let results = events.iter().filter_map(|event| match &event.event_type {
        Some(EventType::TaskCompleted(it)) => it.result.clone().map(String::from),
        _ => None,
    });
    results.collect()
}

/// Returns the ids and due times of the fired timers in a history.
fn fired_timers(events: &[wire::HistoryEvent]) -> Vec<(i32, i64)> {
    let fired = events.iter().filter_map(|event| match &event.event_type {
        Some(EventType::TimerFired(it)) => {
            Some((it.timer_id, it.fire_at.as_ref().map_or(0, nanos)))
        }
        _ => None,
    });
    fired.collect()
}
