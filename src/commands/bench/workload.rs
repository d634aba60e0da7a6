//! Defines the workloads: the orchestrators, the activity, and the correct result of each instance. This module
//! performs no I/O.
//!
//! | Workload | Orchestrator | What an instance does | Result |
//! | --- | --- | --- | --- |
//! | `sequence` | `BenchSequence` | runs activities one after the other, each with the previous output | last output |
//! | `fanout` | `BenchFanout` | runs activities at the same time; the input of activity k is `seed + k` | output hash |
//! | `events` | `BenchEvents` | waits for events `BenchEvent`; event k contains `seed + k` | event hash |
//!
//! The output hash is computed from the outputs, in the order in which the activities were scheduled. The event hash is
//! computed from the events, in the order of their arrival.
//!
//! Another worker, in any language, can replace the built-in one if it implements these orchestrators and the activity
//! `BenchStep`:
//!
//! - The input of an instance is `{"seed":S,"count":N,"payload":BYTES}`, where N is the number of activities or events.
//! - A payload is a JSON string with a number and padding, such as `"17xxxx"`.
//! - `BenchStep` returns its input plus one, as a payload of the same length.
//! - A hash starts at 0. For each value, it becomes `(31 * hash + value) mod 1000000007`.
//! - The result of an instance is a number without quotation marks.
//!
//! A wrong result means that the server lost, repeated, reordered or changed a message. The orchestrators also fail if
//! a task has two results, or if a result belongs to no task. If the call that sends an event fails, the generator
//! sends the event again, with a `+` after its number. An event may arrive a second time only with this `+`.

use clap::ValueEnum;
use durahub_proto::{Text, wire};
use serde::{Deserialize, Serialize};
use wire::history_event::EventType;
use wire::orchestrator_action::OrchestratorActionType;

/// Name of the activity.
pub(super) const ACTIVITY: &str = "BenchStep";
/// Name of the external event.
pub(super) const EVENT: &str = "BenchEvent";

/// Workload of a benchmark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Workload {
    /// Each instance runs activities one after the other.
    Sequence,
    /// Each instance runs activities at the same time.
    Fanout,
    /// Each instance waits for a series of external events from the load generator.
    Events,
    /// The benchmark measures entities in five parts: signals to one entity, signals to 1,000 entities, calls, and two parts
    /// with locks.
    Entities,
    /// Each instance has data like that of an application: a random id, three tags, a custom status, one activity and
    /// 10 kB of JSON. On purpose, 3 % fail and 15 % sleep for 30 days.
    Orders,
}

impl Workload {
    /// All workloads that this module implements. The others have their own modules.
    pub(super) const ALL: [Workload; 3] = [Workload::Sequence, Workload::Fanout, Workload::Events];

    /// Returns the name of the orchestrator.
    pub(super) fn orchestration(self) -> &'static str {
        match self {
            Workload::Sequence => "BenchSequence",
            Workload::Fanout => "BenchFanout",
            Workload::Events => "BenchEvents",
            // These workloads have several orchestrators.
            Workload::Entities | Workload::Orders => "",
        }
    }

    /// Returns the number of activities or events per instance if `--activities` is not set.
    pub(super) fn default_count(self) -> u32 {
        match self {
            Workload::Fanout => 20,
            Workload::Orders => 1,
            _ => 5,
        }
    }
}

/// Parameters that are the same for all instances of a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) kind: Workload,
    /// Number of activities or events per instance.
    pub(super) count: u32,
    /// Size of each payload in bytes.
    pub(super) payload: u32,
}

/// Input of an instance.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct Input {
    seed: u64,
    count: u32,
    payload: u32,
}

impl Plan {
    /// Returns the input of the instance with this seed.
    pub(super) fn input(&self, seed: u64) -> Text {
        let Plan { count, payload, .. } = self;
        Text::from(format!(r#"{{"seed":{seed},"count":{count},"payload":{payload}}}"#))
    }

    /// Returns the correct result of the instance with this seed.
    pub(super) fn expected(&self, seed: u64) -> String {
        let values = 1..=u64::from(self.count);
        match self.kind {
            Workload::Sequence => (seed + u64::from(self.count)).to_string(),
            Workload::Fanout => hash(values.map(|k| seed + k + 1)).to_string(),
            Workload::Events => hash(values.map(|k| seed + k)).to_string(),
            Workload::Entities | Workload::Orders => String::new(),
        }
    }

    /// Returns the number of events that the generator raises for each instance.
    pub(super) fn events(&self) -> u32 {
        if self.kind == Workload::Events { self.count } else { 0 }
    }

    /// Returns the number of billable actions of one instance, as Microsoft's Durable Task Scheduler counts them: 1 for
    /// the start, 2 for an activity, 1 for an event.
    pub(super) fn actions(&self) -> u64 {
        let each = if self.kind == Workload::Events { 1 } else { 2 };
        1 + each * u64::from(self.count)
    }
}

/// Computes a hash that depends on the order of the values.
fn hash(values: impl Iterator<Item = u64>) -> u64 {
    values.fold(0, |hash, value| (hash * 31 + value) % 1_000_000_007)
}

/// Creates a payload of `size` bytes that contains a number. The payload is longer if the number needs more bytes.
pub(super) fn payload(value: u64, repeated: bool, size: usize) -> Text {
    let mut text = format!("\"{value}{}", if repeated { "+" } else { "" });
    let padding = size.saturating_sub(text.len() + 1);
    text.extend(std::iter::repeat_n('x', padding));
    text.push('"');
    Text::from(text)
}

/// Parses the number at the beginning of a payload. Also returns whether a `+` follows the number. This sign marks an
/// event that the client has sent again.
fn number(payload: &Option<Text>) -> Option<(u64, bool)> {
    let text = payload.as_ref()?.as_str().strip_prefix('"')?;
    let end = text.find(|c: char| !c.is_ascii_digit())?;
    Some((text[..end].parse().ok()?, text[end..].starts_with('+')))
}

/// Runs the activity and returns its output. `None` if the input is not a payload of the benchmark.
pub(super) fn run_activity(input: &Option<Text>) -> Option<Text> {
    let (value, _) = number(input)?;
    Some(payload(value + 1, false, input.as_ref()?.len()))
}

/// Runs one orchestrator turn and returns its actions. If the history is wrong, returns a description of the error
/// instead.
pub(super) fn run_turn(
    kind: Workload,
    input: Input,
    history: &[EventType],
) -> Result<Vec<wire::OrchestratorAction>, &'static str> {
    let Input { seed, count, payload: size } = input;
    let (count, size) = (count as usize, size as usize);
    // Results of the activities. The activity with task id `n` is at index `n - 1`.
    let mut results = Vec::new();
    // Numbers of the received events, in order of arrival.
    let mut events = Vec::new();
    for event in history {
        match event {
            EventType::TaskScheduled(_) => results.push(None),
            EventType::TaskCompleted(completed) => {
                let id = completed.task_scheduled_id;
                let slot = results.get_mut(id.wrapping_sub(1) as usize);
                let slot = slot.ok_or("a result belongs to a task that was not scheduled")?;
                // The input of the activity with task id `n` is `seed + n - 1` in a sequence and `seed + n` in a
                // fan-out. Its output is its input plus 1.
                let output = seed + id as u64 + u64::from(kind == Workload::Fanout);
                if slot.replace(output).is_some() {
                    return Err("a task got two results");
                }
                if number(&completed.result) != Some((output, false)) {
                    return Err("a task got the wrong result");
                }
            }
            EventType::TaskFailed(_) => return Err("an activity failed"),
            EventType::EventRaised(raised) => {
                let (value, is_repeated) = number(&raised.input)
                    .ok_or("the data of an event is not a payload of the benchmark")?;
                if events.last() != Some(&value) {
                    events.push(value);
                } else if !is_repeated {
                    return Err("an event arrived twice");
                }
            }
            EventType::ExecutionTerminated(terminated) => {
                let output = terminated.input.clone();
                return Ok(vec![complete(wire::OrchestrationStatus::Terminated, output, None)]);
            }
            _ => {}
        }
    }
    let scheduled = results.len();
    let outputs: Vec<u64> = results.into_iter().flatten().collect();
    let last_output = outputs.last().copied().unwrap_or(seed);
    let has_finished = outputs.len().max(events.len()) >= count;
    let result = match kind {
        Workload::Sequence if has_finished => last_output,
        Workload::Fanout if has_finished => hash(outputs.into_iter()),
        Workload::Events if has_finished => hash(events.into_iter()),
        Workload::Sequence if scheduled == outputs.len() => {
            return Ok(vec![schedule(scheduled + 1, payload(last_output, false, size))]);
        }
        Workload::Fanout if scheduled == 0 => {
            let input = |id: usize| payload(seed + id as u64, false, size);
            return Ok((1..=count).map(|id| schedule(id, input(id))).collect());
        }
        _ => return Ok(Vec::new()),
    };
    let result = Some(result.to_string().into());
    Ok(vec![complete(wire::OrchestrationStatus::Completed, result, None)])
}

fn schedule(id: usize, input: Text) -> wire::OrchestratorAction {
    let task = wire::ScheduleTaskAction {
        name: ACTIVITY.into(),
        input: Some(input),
        ..Default::default()
    };
    // Task ids always fit into 32 bits, because `--activities` is at most 100,000.
    action(id as i32, OrchestratorActionType::ScheduleTask(task))
}

/// Creates the action that completes an instance with status `Failed`.
pub(super) fn fail(reason: &str) -> wire::OrchestratorAction {
    let details = wire::TaskFailureDetails {
        error_type: "BenchCheckFailed".into(),
        error_message: reason.into(),
        is_non_retriable: true,
        ..Default::default()
    };
    complete(wire::OrchestrationStatus::Failed, None, Some(details))
}

/// Creates the action that completes an instance.
pub(super) fn complete(
    status: wire::OrchestrationStatus,
    result: Option<Text>,
    failure_details: Option<wire::TaskFailureDetails>,
) -> wire::OrchestratorAction {
    let complete = wire::CompleteOrchestrationAction {
        orchestration_status: status.into(),
        result,
        failure_details,
        ..Default::default()
    };
    // The last action of an orchestration needs an id that is larger than all its task ids.
    action(1_000_000, OrchestratorActionType::CompleteOrchestration(complete))
}

pub(super) fn action(id: i32, action: OrchestratorActionType) -> wire::OrchestratorAction {
    wire::OrchestratorAction { id, orchestrator_action_type: Some(action) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INPUT: Input = Input { seed: 7, count: 3, payload: 10 };

    fn completed(task_scheduled_id: i32, value: u64) -> EventType {
        let result = Some(payload(value, false, 10));
        EventType::TaskCompleted(wire::TaskCompletedEvent { task_scheduled_id, result })
    }

    fn raised(value: u64, is_repeated: bool) -> EventType {
        let (name, input) = (EVENT.into(), Some(payload(value, is_repeated, 10)));
        EventType::EventRaised(wire::EventRaisedEvent { name, input })
    }

    #[test]
    fn payloads_have_the_requested_size() {
        for (value, size, text) in [(17, 8, "\"17xxxx\""), (17, 0, "\"17\""), (17, 5, "\"17x\"")] {
            let payload = payload(value, false, size);
            assert_eq!(payload.as_str(), text);
            assert_eq!(number(&Some(payload)), Some((value, false)));
        }
        assert_eq!(number(&Some(payload(5, true, 9))), Some((5, true)));
        assert_eq!(run_activity(&Some("\"9xxx\"".into())).unwrap().as_str(), "\"10xx\"");
        assert!(run_activity(&Some("{}".into())).is_none());
    }

    #[test]
    fn next_activity_gets_the_previous_output() {
        let history = [EventType::TaskScheduled(Default::default()), completed(1, 8)];
        let actions = run_turn(Workload::Sequence, INPUT, &history).unwrap();
        assert_eq!(actions, [schedule(2, payload(8, false, 10))]);
    }

    #[test]
    fn errors_in_the_history_are_detected() {
        let scheduled = || EventType::TaskScheduled(Default::default());
        for (kind, history, error) in [
            (
                Workload::Sequence,
                vec![scheduled(), completed(1, 8), completed(1, 8)],
                "a task got two results",
            ),
            (Workload::Sequence, vec![scheduled(), completed(1, 0)], "a task got the wrong result"),
            (Workload::Fanout, vec![scheduled(), completed(1, 8)], "a task got the wrong result"),
            (
                Workload::Fanout,
                vec![completed(1, 9)],
                "a result belongs to a task that was not scheduled",
            ),
            (Workload::Events, vec![raised(8, false), raised(8, false)], "an event arrived twice"),
        ] {
            assert_eq!(run_turn(kind, INPUT, &history), Err(error));
        }
        // If the generator repeats a call, the event may arrive twice.
        let history = [raised(8, false), raised(8, true)];
        assert_eq!(run_turn(Workload::Events, INPUT, &history), Ok(Vec::new()));
    }
}
