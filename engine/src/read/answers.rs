//! Reads what a client waits for: the answer of an entity, or the result of a run that the next run has replaced.

use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self, OrchestrationStatus};

use super::{StateAnswer, first_events_in};
use crate::event::{event_type, time_of};
use crate::state::tables::{REQUEST_KEYS, RUNS_BY_END};
use crate::state::{EarlierExecution, InstanceKey, InstanceRecord, KeyRecord};
use crate::time::timestamp;
use crate::view::View;

/// Returns the record of an idempotency key.
pub(crate) fn request_key(view: &dyn View, at: &InstanceKey, id: &str) -> Option<KeyRecord> {
    REQUEST_KEYS.get(view, (at, id))
}

/// Requests the record of an idempotency key.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetRequestKey {
    /// The instance of the key.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// Id of the key.
    #[prost(string, tag = "2")]
    pub id: String,
}

/// Response to [`GetRequestKey`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct RequestKeyAnswer {
    /// Unset if the key is unknown or has expired, or if its task hub was deleted.
    #[prost(message, optional, tag = "1")]
    pub record: Option<KeyRecord>,
}

impl GetRequestKey {
    pub(super) fn answer(&self, view: &dyn View) -> RequestKeyAnswer {
        // The deletion of a task hub removes its keys later, and without an effect for each.
        if super::hub_closed(view, self.at.hub) {
            return RequestKeyAnswer { record: None };
        }
        RequestKeyAnswer { record: request_key(view, &self.at, &self.id) }
    }
}

/// Returns the end of the oldest run with this status that a next run has replaced, in nanoseconds since the Unix epoch.
pub fn oldest_run(view: &dyn View, hub: u32, status: OrchestrationStatus) -> Option<i64> {
    RUNS_BY_END.with((hub, status as u32)).first_key(view).map(|(_, _, cursor)| cursor.time)
}

/// Requests the number of the replaced runs that a retention would delete.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CountRuns {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// The status of the runs.
    #[prost(uint32, tag = "2")]
    pub status: u32,
    /// In nanoseconds since the Unix epoch.
    #[prost(int64, tag = "3")]
    pub ended_by: i64,
}

/// Response to [`CountRuns`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct CountRunsAnswer {
    /// At most [`CountRuns::MAX`].
    #[prost(uint64, tag = "1")]
    pub count: u64,
}

impl CountRuns {
    /// A partition stops counting at this number.
    pub(crate) const MAX: usize = 10_000;

    pub(super) fn answer(&self, view: &dyn View) -> CountRunsAnswer {
        let prefix = (self.hub, self.status);
        let rows = RUNS_BY_END.with(prefix).through((prefix, self.ended_by)).limit(Self::MAX);
        CountRunsAnswer { count: rows.keys(view).len() as u64 }
    }
}

impl InstanceRecord {
    /// Returns the first earlier execution that has completed, from the generation `since` on.
    pub fn completed_since(&self, since: u64) -> Option<&EarlierExecution> {
        let has_completed = |it: &&EarlierExecution| it.status() == OrchestrationStatus::Completed;
        self.earlier().predecessors().iter().filter(|it| it.generation >= since).find(has_completed)
    }
}

/// Requests the last state of the execution that [`InstanceRecord::completed_since`] returns. It has no custom status.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetCompletedRun {
    /// The orchestration, and the form of its state.
    #[prost(message, required, tag = "1")]
    pub state: super::GetState,
    /// The lowest generation.
    #[prost(uint64, tag = "2")]
    pub since: u64,
}

impl GetCompletedRun {
    pub(super) fn answer(&self, view: &dyn View) -> StateAnswer {
        StateAnswer::within(self.read(view), self.state.limit)
    }

    fn read(&self, view: &dyn View) -> Option<wire::OrchestrationState> {
        let super::GetState { at, payloads, .. } = &self.state;
        let record = super::head(view, at)?;
        let run = record.completed_since(self.since)?;
        let event = |index: u32| {
            first_events_in(view, at, run.generation, index..index + 1, u32::MAX).pop()
        };
        let (first, last) = (event(1)?, event(run.history_events.checked_sub(1)?)?);
        let (EventType::ExecutionStarted(started), EventType::ExecutionCompleted(end)) =
            (event_type(&first)?, event_type(&last)?)
        else {
            return None;
        };
        Some(wire::OrchestrationState {
            instance_id: at.instance.clone(),
            name: started.name,
            version: started.version,
            tags: started.tags,
            orchestration_status: run.status,
            execution_id: Some(run.execution_id.as_str().into()),
            created_timestamp: Some(timestamp(time_of(&first))),
            last_updated_timestamp: Some(timestamp(run.ended)),
            completed_timestamp: Some(timestamp(run.ended)),
            input: if *payloads { started.input } else { None },
            output: if *payloads { end.result } else { None },
            ..Default::default()
        })
    }
}
