//! Reads one instance together with the events that wait for it, for the dashboard.

use bytes::Bytes;
use durahub_proto::wire;

use super::retries::{RetriedActivity, visit_retried};
use super::{entity, excerpt, head, metadata};
use crate::command::TaskId;
use crate::state::keys::Raw;
use crate::state::tables::{ENTITY_QUEUES, INBOX, KEPT_EVENTS, TASKS, TIMERS};
use crate::state::{
    FailedSignals, InstanceKey, InstanceRecord, QueueLane, QueuedRequest, StoredInstance,
};
use crate::view::{View, continue_if};

/// Maximum number of inbox events in a response.
const EVENTS_MAX: usize = 250;

/// Maximum number of rows that a query reads from each lane of an entity, and from its timers.
const OPERATIONS_MAX: usize = 50;

/// A query reads no further rows after this number of bytes.
const BYTES: usize = 256 << 10;

/// A query reads this many unawaited activities, and stops earlier when their inputs have reached this size in bytes.
const UNAWAITED_MAX: usize = 1000;
const UNAWAITED_BYTES: usize = 8 << 20;

/// Requests an orchestration or an entity, and the first events that wait for it.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetDetails {
    /// The instance.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
}

/// Response to [`GetDetails`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct DetailsAnswer {
    /// Record of the orchestration. Unset for an entity, and if the orchestration does not exist.
    #[prost(message, optional, tag = "1")]
    pub(crate) record: Option<StoredInstance>,
    /// The entity with its state. Also set for an entity that has only a lock or waiting operations.
    #[prost(message, optional, tag = "2")]
    pub entity: Option<wire::EntityMetadata>,
    /// Encoded history events: the inbox of an orchestration, or the queued and delayed operations of an entity.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub waiting: Vec<Bytes>,
    /// The failed signals of the entity.
    #[prost(message, optional, boxed, tag = "4")]
    pub failed_signals: Option<Box<FailedSignals>>,
    /// The activities of the orchestration that the server retries, up to a limit.
    #[prost(message, repeated, tag = "5")]
    pub retries: Vec<RetriedActivity>,
    /// The oldest open activities whose generations have ended.
    #[prost(message, repeated, tag = "6")]
    pub unawaited: Vec<UnawaitedActivity>,
}

/// An activity that still waits or runs, although its generation has ended.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct UnawaitedActivity {
    /// Its key.
    #[prost(message, required, tag = "1")]
    pub key: TaskId,
    /// Id of its event in the history of that generation.
    #[prost(int32, tag = "2")]
    pub task_id: i32,
    /// Beginning of its name.
    #[prost(string, tag = "3")]
    pub name: String,
    /// Time at which it was scheduled, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "4")]
    pub scheduled: i64,
}

fn unawaited_activities(
    view: &dyn View,
    at: &InstanceKey,
    record: &InstanceRecord,
) -> Vec<UnawaitedActivity> {
    let (mut found, mut bytes) = (Vec::new(), 0);
    // The rows are sorted by generation.
    TASKS.with(at).visit(view, |item, task| {
        if item.generation == record.generation() && !record.is_terminal() {
            return continue_if(false);
        }
        bytes += task.input.as_ref().map_or(0, |it| it.len());
        let (generation, number) = (item.generation, item.number);
        found.push(UnawaitedActivity {
            key: TaskId { hub: at.hub, instance: at.instance.clone(), generation, number },
            task_id: task.task_id,
            name: excerpt(&task.name).to_owned(),
            scheduled: task.scheduled,
        });
        continue_if(found.len() < UNAWAITED_MAX && bytes < UNAWAITED_BYTES)
    });
    found
}

impl DetailsAnswer {
    /// Takes the record out of the answer.
    pub fn take_record(&mut self) -> Option<InstanceRecord> {
        self.record.take().map(InstanceRecord::from)
    }

    /// Whether the inbox of the orchestration may contain further events.
    pub fn is_truncated(&self) -> bool {
        self.waiting.len() >= EVENTS_MAX
            || self.waiting.iter().map(Bytes::len).sum::<usize>() >= BYTES
    }
}

impl GetDetails {
    pub(super) fn answer(&self, view: &dyn View) -> DetailsAnswer {
        let (at, mut waiting, mut bytes) = (&self.at, Vec::new(), 0);
        let mut add = |event: Option<Bytes>, rows_left: &mut usize| {
            bytes += event.as_ref().map_or(0, Bytes::len);
            waiting.extend(event);
            *rows_left -= 1;
            continue_if(*rows_left > 0 && bytes < BYTES)
        };
        if !at.is_entity() {
            let mut rows_left = EVENTS_MAX;
            INBOX.with(at).visit(view, |_, Raw(event)| add(Some(event), &mut rows_left));
            KEPT_EVENTS.with(at).visit(view, |_, Raw(event)| add(Some(event), &mut rows_left));
            let (record, mut retries) = (head(view, at), Vec::new());
            if let Some(record) = &record {
                visit_retried(view, at, record, |item, task| {
                    retries.extend(RetriedActivity::of(view, &item, &task));
                    true
                });
            }
            let unawaited =
                record.iter().flat_map(|it| unawaited_activities(view, at, it)).collect();
            let record = record.map(StoredInstance::from);
            return DetailsAnswer { record, waiting, retries, unawaited, ..Default::default() };
        }
        for lane in [QueueLane::Priority, QueueLane::Main] {
            let mut rows_left = OPERATIONS_MAX;
            ENTITY_QUEUES.with((at, lane)).visit(view, |_, row| match row.request {
                Some(QueuedRequest::Operation(operation)) => {
                    add(Some(operation.event), &mut rows_left)
                }
                _ => add(None, &mut rows_left),
            });
        }
        let mut rows_left = OPERATIONS_MAX;
        TIMERS
            .with(at)
            .visit(view, |_, timer| add(timer.operation.map(|it| it.event), &mut rows_left));
        let record = entity(view, at);
        let entity = record.as_ref().map(|record| metadata(view, at, record, true));
        let failed_signals = record.and_then(|record| record.failed_signals);
        DetailsAnswer { entity, waiting, failed_signals, ..Default::default() }
    }
}
