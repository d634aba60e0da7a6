//! The parts of an instance record that holds and repairs leave behind.

use durahub_proto::Text;
use durahub_proto::wire::{self, OrchestrationStatus};

use super::InstanceRecord;
use crate::command::StepControl;

/// Maximum number of earlier executions that an orchestration keeps.
pub const EARLIER_EXECUTIONS_MAX: usize = 20;

/// Maximum number of histories that an orchestration keeps from before a continue-as-new.
pub const KEPT_GENERATIONS_MAX: u32 = 20;

/// Maximum number of interventions that a generation remembers.
pub const INTERVENTIONS_MAX: usize = 100;

/// A generation that a rewind, a reset, a new start, the next run or a continue-as-new has replaced.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct EarlierExecution {
    /// Number of the generation.
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    /// Execution id that clients have seen.
    #[prost(string, tag = "2")]
    pub execution_id: String,
    /// The last status.
    #[prost(enumeration = "OrchestrationStatus", tag = "3")]
    pub status: i32,
    /// Time of the end or of the reset, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "4")]
    pub ended: i64,
    /// Number of events in the history.
    #[prost(uint32, tag = "5")]
    pub history_events: u32,
    /// Size of the history in bytes.
    #[prost(uint64, tag = "6")]
    pub history_bytes: u64,
    /// Whether a new start or a next run has replaced it. Retention then deletes it like an instance.
    #[prost(bool, tag = "7")]
    pub is_run: bool,
    /// Whether a repair has replaced it. Older versions have set neither this field nor `is_run`.
    #[prost(bool, tag = "8")]
    pub is_repaired: bool,
    /// [`InstanceRecord::start_id`] of a run. With it, a waiting start finds its own result.
    #[prost(string, optional, tag = "9")]
    pub start_id: Option<String>,
}

impl EarlierExecution {
    pub(crate) fn of(record: &InstanceRecord, now: i64) -> EarlierExecution {
        EarlierExecution {
            generation: record.generation,
            execution_id: record.execution_id.clone(),
            status: record.status,
            ended: record.completed.unwrap_or(now),
            history_events: record.history_events,
            history_bytes: record.history_bytes,
            ..Default::default()
        }
    }
}

/// The state of an orchestration whose last turn has failed during the replay of its history, or because of a bug.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Hold {
    /// Time of the first such turn, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "1")]
    pub since: i64,
    /// The last error.
    #[prost(message, required, tag = "2")]
    pub failure: wire::TaskFailureDetails,
    /// The field `HoldTurn::is_bug` of the last turn.
    #[prost(bool, tag = "3")]
    pub is_bug: bool,
    /// Whether the index of held orchestrations has this one. Version 0.1.2 has no such index.
    #[prost(bool, tag = "4")]
    pub is_indexed: bool,
}

impl Hold {
    /// See [`type_name`].
    pub fn error_name(&self) -> &str {
        type_name(&self.failure.error_type)
    }
}

/// Removes the module and the outer class from the type of an error, so that `com.shop.Order$MissingRate` becomes `MissingRate`.
///
/// The index of held orchestrations depends on the result, so it must not change.
pub fn type_name(error_type: &str) -> &str {
    error_type.rsplit(['.', '$', '+']).next().unwrap_or_default()
}

/// A change that an operator has made to a step.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Intervention {
    /// Number of the step.
    #[prost(uint32, tag = "1")]
    pub step: u32,
    /// The change.
    #[prost(enumeration = "StepControl", tag = "2")]
    pub control: i32,
    /// Time of the change, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "3")]
    pub time: i64,
}

/// The result of an activity's next attempt. When the orchestrator requests this attempt, no worker runs it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct NextAttempt {
    /// Name of the activity.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Hash of its input.
    #[prost(fixed64, tag = "2")]
    pub input_hash: u64,
    /// The result.
    #[prost(message, optional, tag = "3")]
    pub result: Option<Text>,
    /// Set if the attempt fails.
    #[prost(message, optional, tag = "4")]
    pub failure: Option<wire::TaskFailureDetails>,
    /// Id of the timer of the retry. Only the turn in which it fires can use the result. Without a timer, only the next turn.
    #[prost(int32, optional, tag = "5")]
    pub timer_id: Option<i32>,
    /// Id of the failed attempt. New code can give the next attempt another input, but a rewind and Python keep the id.
    #[prost(int32, tag = "6")]
    pub task_id: i32,
}

impl InstanceRecord {
    /// The generations whose histories are stored beside the current one, the oldest first.
    pub fn replaced_executions(&self) -> Vec<&EarlierExecution> {
        let lists = [&self.earlier, &self.kept_generations, &self.replaced_runs];
        let mut all: Vec<_> = lists.into_iter().flatten().collect();
        all.sort_by_key(|it| it.generation);
        all
    }

    /// The earlier executions that have a retention time of their own.
    pub(crate) fn earlier_runs(&self) -> impl Iterator<Item = &EarlierExecution> {
        self.earlier.iter().filter(|it| it.is_run).chain(&self.replaced_runs)
    }

    /// Adds an earlier execution. A full list loses its oldest run, or else its second execution, because the first one
    /// contains the original error.
    pub(crate) fn remember_execution(&mut self, execution: EarlierExecution) {
        if self.earlier.len() >= EARLIER_EXECUTIONS_MAX {
            let index = self.earlier.iter().position(|it| it.is_run).unwrap_or(1);
            self.forget_execution(index);
        }
        self.earlier.push(execution);
    }

    /// Removes an earlier execution from the list. The caller must delete its history.
    pub(crate) fn forget_execution(&mut self, index: usize) -> EarlierExecution {
        let execution = self.earlier.remove(index);
        if execution.is_run {
            // Lets `evolve` write the index rows again.
            self.indexed_status = None;
        }
        execution
    }

    pub(crate) fn remember_intervention(&mut self, intervention: Intervention) {
        if self.interventions.len() >= INTERVENTIONS_MAX {
            self.interventions.remove(0);
        }
        self.interventions.push(intervention);
    }
}
