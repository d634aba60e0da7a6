//! Reads one instance together with the events that wait for it, for the dashboard.

use bytes::Bytes;
use durahub_proto::wire;

use super::retries::{RetriedActivity, visit_retried};
use super::{entity, head, metadata};
use crate::state::keys::Raw;
use crate::state::tables::{ENTITY_QUEUES, INBOX, KEPT_EVENTS, TIMERS};
use crate::state::{FailedSignals, InstanceKey, InstanceRecord, QueueLane, QueuedRequest};
use crate::view::{View, continue_if};

/// Maximum number of inbox events in a response.
const EVENTS_MAX: usize = 250;

/// Maximum number of rows that a query reads from each lane of an entity, and from its timers.
const OPERATIONS_MAX: usize = 50;

/// A query reads no further rows after this number of bytes.
const BYTES: usize = 256 << 10;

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
    pub record: Option<InstanceRecord>,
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
    #[doc(hidden)]
    #[prost(message, repeated, tag = "5")]
    pub retries: Vec<RetriedActivity>,
}

impl DetailsAnswer {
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
            return DetailsAnswer { record, waiting, retries, ..Default::default() };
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
        DetailsAnswer { record: None, entity, waiting, failed_signals, retries: Vec::new() }
    }
}
