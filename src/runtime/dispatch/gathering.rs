//! Lets the turn of a wide fan-out wait for more results.
//!
//! Each turn costs a replay of the whole history, and adds an event to it. So 4,000 results should not get 4,000 turns. A turn
//! in an extended session has no replay, during which results would gather, so it may have to wait longer.

use std::time::Duration;

use bytes::Bytes;
use durahub_engine::InstanceRecord;
use durahub_engine::read::Turn;
use durahub_proto::wire;
use durahub_proto::wire::history_event::EventType;
use prost::Message as _;

use crate::dispatch::queue::KeptTurn;
use crate::dispatch::queue::time::duration;

/// While at least this many results are missing, a turn waits for more of them.
const FAN_OUT: u32 = 16;
/// The turn waits at most this many nanoseconds for each byte of its history.
const WAIT_PER_BYTE: i64 = 64;
/// The shortest and the longest pause, in nanoseconds. An event or a termination ends the wait after the current pause.
const SHORTEST_PAUSE: i64 = 4_000_000;
const LONGEST_PAUSE: i64 = 250_000_000;
/// Near the limit of its history, a turn in a session waits at most this many nanoseconds for each event. A slow replay takes
/// about as long.
const WAIT_PER_EVENT: i64 = 100_000;
const LONGEST_WAIT: i64 = 10_000_000_000;

/// The circumstances of a turn that could take further results.
#[derive(Clone, Copy)]
pub(super) struct Gathering {
    /// For how long the turn has been ready, in nanoseconds.
    pub(super) waited: i64,
    /// The value of `limits.max_history_events`. 0 means no limit.
    pub(super) history_limit: u32,
    /// Maximum size of the turn's message.
    pub(super) message_bytes: usize,
}

impl Gathering {
    /// Returns when the turn is read again. `None` if it is sent now.
    pub(super) fn pause(self, turn: &Turn, record: &InstanceRecord) -> Option<Duration> {
        self.pause_within(usual_wait(record)).filter(|_| is_in_fan_out(turn, record))
    }

    /// Like [`Gathering::pause`], for the turn that follows `last` in a session.
    pub(super) fn pause_in_session(
        self,
        turn: &Turn,
        record: &InstanceRecord,
        last: &KeptTurn,
    ) -> Option<Duration> {
        // A sequence can have many open timers or children beside its steps.
        if !is_in_fan_out(turn, record) || answers_any(turn, &last.steps) {
            return None;
        }
        let mut wait = usual_wait(record);
        if self.wastes_history(turn, record) {
            let replay = i64::from(record.history().events()) * WAIT_PER_EVENT;
            wait = wait.max(replay.min(LONGEST_WAIT));
        }
        self.pause_within(wait)
    }

    /// Whether the fan-out will fill half of the history, and the turn should take more results. If each turn has a
    /// sixteenth of the open results, 48,000 results need about 140 turns.
    fn wastes_history(self, turn: &Turn, record: &InstanceRecord) -> bool {
        let expected_events =
            u64::from(record.history().events()) + u64::from(record.steps().pending());
        let has_room = || {
            let bytes: usize = turn.new_events.iter().map(Bytes::len).sum();
            bytes < self.message_bytes / 2
        };
        self.history_limit > 0
            && 2 * expected_events > u64::from(self.history_limit)
            && turn.id.inbox_events < record.steps().pending() / FAN_OUT
            && has_room()
    }

    /// The pauses double, so that the turn does not wait long after the last result has arrived.
    fn pause_within(self, wait: i64) -> Option<Duration> {
        if wait < SHORTEST_PAUSE || !(0..wait).contains(&self.waited) {
            return None;
        }
        let pause = self.waited.clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
        Some(duration(pause.min(wait - self.waited)))
    }
}

/// Returns the value of [`KeptTurn::steps`].
pub(super) fn steps_of_sequence(actions: &[wire::OrchestratorAction]) -> Vec<i32> {
    if actions.len() >= FAN_OUT as usize {
        return Vec::new();
    }
    actions.iter().map(|action| action.id).collect()
}

fn usual_wait(record: &InstanceRecord) -> i64 {
    (record.history().sent_bytes() as i64).saturating_mul(WAIT_PER_BYTE).min(LONGEST_PAUSE)
}

/// A turn with an event or a termination must not wait.
fn is_in_fan_out(turn: &Turn, record: &InstanceRecord) -> bool {
    turn.has_only_results
        && record.steps().pending().saturating_sub(turn.id.inbox_events) >= FAN_OUT
}

fn answers_any(turn: &Turn, steps: &[i32]) -> bool {
    let mut answered = turn.new_events.iter().filter_map(answered_step);
    !steps.is_empty() && answered.any(|id| steps.contains(&id))
}

fn answered_step(event: &Bytes) -> Option<i32> {
    match wire::HistoryEvent::decode(event.clone()).ok()?.event_type? {
        EventType::TaskCompleted(it) => Some(it.task_scheduled_id),
        EventType::TaskFailed(it) => Some(it.task_scheduled_id),
        EventType::SubOrchestrationInstanceCompleted(it) => Some(it.task_scheduled_id),
        EventType::SubOrchestrationInstanceFailed(it) => Some(it.task_scheduled_id),
        EventType::TimerFired(it) => Some(it.timer_id),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use durahub_engine::command::TurnId;

    const MILLISECOND: i64 = 1_000_000;

    fn turn_with_results(first: i32, count: u32) -> Turn {
        let result = wire::TaskCompletedEvent { task_scheduled_id: first, result: None };
        let event_type = Some(EventType::TaskCompleted(result));
        let event = wire::HistoryEvent { event_type, ..Default::default() };
        Turn {
            id: TurnId { inbox_events: count, ..Default::default() },
            name: String::new(),
            execution_id: String::new(),
            history: Vec::new(),
            history_omitted: true,
            new_events: vec![event.encode_to_vec().into()],
            span: None,
            has_only_results: true,
        }
    }

    fn record(history_events: u32, pending: u32) -> InstanceRecord {
        let history_bytes = 40 * u64::from(history_events);
        InstanceRecord::with_history(history_events, history_bytes, pending)
    }

    fn after(steps: &[i32]) -> KeptTurn {
        let steps = steps.to_vec();
        KeptTurn { id: TurnId::default(), token: String::new(), timeout: Duration::MAX, steps }
    }

    fn waited(waited: i64, history_limit: u32) -> Gathering {
        Gathering { waited, history_limit, message_bytes: 4 << 20 }
    }

    /// Counts the turns of a fan-out in a session that gets a result every ten milliseconds.
    fn turns_of_fan_out(activities: u32, history_limit: u32) -> u32 {
        let mut turns = 0;
        let mut pending = activities;
        while pending > 0 {
            let record = record(2 * activities - pending + turns, pending);
            let mut time = 0;
            loop {
                let results = pending.min(1 + (time / (10 * MILLISECOND)) as u32);
                let turn = turn_with_results(1, results);
                match waited(time, history_limit).pause_in_session(&turn, &record, &after(&[])) {
                    Some(pause) => time += pause.as_nanos() as i64,
                    None => break pending -= results,
                }
            }
            turns += 1;
        }
        turns
    }

    #[test]
    fn a_fan_out_that_nearly_fills_its_history_needs_few_turns_in_a_session() {
        for (activities, limit) in [(4_000, 10_000), (4_900, 10_000), (49_900, 100_000)] {
            let turns = turns_of_fan_out(activities, limit);
            assert!(turns < 150, "{turns} turns for {activities} activities");
        }
    }

    #[test]
    fn a_sequence_never_waits_in_a_session_even_beside_many_open_timers() {
        let turn = turn_with_results(7, 1);
        let pause = |pending, steps| {
            waited(0, 100_000).pause_in_session(&turn, &record(90_000, pending), &after(steps))
        };
        assert_eq!(pause(1, &[7]), None);
        assert_eq!(pause(5_000, &[7, 8]), None);
        assert!(pause(5_000, &[5_007]).is_some(), "a window of activities is a fan-out");
    }

    #[test]
    fn a_long_wait_has_short_pauses_and_ends_for_a_full_message() {
        let record = record(90_000, 5_000);
        let mut turn = turn_with_results(1, 1);
        let pause = |turn: &Turn, time| {
            waited(time * MILLISECOND, 100_000).pause_in_session(turn, &record, &after(&[]))
        };
        assert_eq!(pause(&turn, 4_000), Some(Duration::from_millis(250)));
        assert_eq!(pause(&turn, 9_000), None);
        turn.new_events.push(vec![0; 3 << 20].into());
        assert_eq!(pause(&turn, 4_000), None);
    }
}
