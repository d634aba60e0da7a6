//! Tells the orchestration of one start from later ones with the same id.
//!
//! A start waits for the price of one item, and another start replaces the instance with nine items. The first caller must not
//! get the price of nine. Continue-as-new and repairs change the execution id, but the run stays the same.

use durahub_engine::state::{EarlierExecution, InstanceRecord};
use durahub_proto::wire::OrchestrationStatus;

/// The orchestration that one start has created.
#[derive(Clone, Debug)]
pub struct StartedRun {
    mark: Mark,
    /// One execution of the run.
    execution_id: String,
}

/// What all executions of a run have in common.
#[derive(Clone, Debug, PartialEq)]
enum Mark {
    StartId(String),
    /// The time of the start. The SDKs, events and older versions give their starts no id.
    Created(i64),
}

impl Mark {
    fn of(record: &InstanceRecord) -> Mark {
        record
            .start_id()
            .map(str::to_owned)
            .map_or_else(|| Mark::Created(record.created()), Mark::StartId)
    }
}

impl StartedRun {
    /// The run of a repeatable start with this execution id (R10.6).
    pub(crate) fn new(execution_id: String) -> StartedRun {
        StartedRun { mark: Mark::StartId(execution_id.clone()), execution_id }
    }

    pub(crate) fn of(record: &InstanceRecord) -> StartedRun {
        StartedRun { mark: Mark::of(record), execution_id: record.execution_id().to_owned() }
    }

    pub(crate) fn is_current(&self, record: &InstanceRecord) -> bool {
        self.mark == Mark::of(record)
    }

    /// Returns the generation that has, or will have, the result of this run. `None` if the result is lost.
    pub(crate) fn generation_in(&self, record: &InstanceRecord) -> Option<u64> {
        if self.is_current(record) {
            return Some(record.generation());
        }
        // An event can start the next run in the command that completes this one.
        let own = record.earlier().predecessors().iter().rfind(|it| self.includes(it))?;
        (own.status() == OrchestrationStatus::Completed).then_some(own.generation)
    }

    fn includes(&self, execution: &EarlierExecution) -> bool {
        match (&self.mark, &execution.start_id) {
            (Mark::StartId(own), Some(other)) => own == other,
            _ => self.execution_id == execution.execution_id,
        }
    }
}
