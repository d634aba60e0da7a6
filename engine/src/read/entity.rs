//! Reads an entity and creates its next batch for a worker (contract section 3.6).

use std::ops::ControlFlow;

use bytes::Bytes;
use durahub_proto::Text;

use crate::command::BatchId;
use crate::state::keys::Raw;
use crate::state::long_keys::with_hashed_id;
use crate::state::tables::{ENTITIES, ENTITY_QUEUES, ENTITY_STATES, LOCK_REQUEST, LOCK_REQUESTS};
use crate::state::{
    EntityRecord, GenerationRef, InstanceKey, LockRequest, Operation, Position, QueueLane,
    QueuePosition, QueuedRequest,
};
use crate::view::{View, continue_if};

/// Maximum size of an entity batch (R3.42).
#[derive(Clone, Copy, Debug)]
pub struct BatchBudget {
    /// Maximum number of operations.
    pub operations: usize,
    /// Maximum size of all operations in bytes. A batch with only one operation may be larger.
    pub operation_bytes: usize,
    /// Maximum size of the state and all operations in bytes.
    pub bytes: usize,
}

/// An entity batch for a worker.
#[derive(Debug)]
pub struct Batch {
    /// Identifies the batch. The worker's completion must contain it.
    pub id: BatchId,
    /// State of the entity. `None` if it has no state.
    pub state: Option<Text>,
    /// The operations, as encoded history events.
    pub operations: Vec<Bytes>,
}

/// The state and the first operation of an entity are too large for one message.
#[derive(Debug)]
pub struct BatchTooLarge {
    /// A batch that contains only the first operation.
    pub id: BatchId,
    /// Size of the state and the operation in bytes.
    pub bytes: usize,
}

/// Maximum protobuf overhead for each operation in a work item, in bytes.
const OPERATION_OVERHEAD: usize = 6;

/// Returns the record of an entity.
pub fn entity(view: &dyn View, at: &InstanceKey) -> Option<EntityRecord> {
    ENTITIES.get(view, at)
}

/// Returns the state of an entity. `None` if it has no state.
///
/// # Panics
///
/// If the row is not valid UTF-8, because the storage is damaged.
pub fn entity_state(view: &dyn View, at: &InstanceKey) -> Option<Text> {
    let Raw(row) = ENTITY_STATES.get(view, at)?;
    Some(Text::from_utf8(row).expect("a stored entity state is valid UTF-8"))
}

/// Creates the next batch of an entity. The operations in the priority lane come first. If the entity is not locked,
/// operations from the main lane follow, up to the first lock request (R5.44). Returns `None` if no operation can be
/// executed.
///
/// # Errors
///
/// Returns an error if the state and the first operation exceed the `budget`.
pub fn batch(
    view: &dyn View,
    at: &InstanceKey,
    budget: BatchBudget,
) -> Option<Result<Batch, Box<BatchTooLarge>>> {
    let record = entity(view, at).filter(EntityRecord::is_runnable)?;
    let state = if record.has_state { entity_state(view, at) } else { None };
    let state_bytes = state.as_ref().map_or(0, Text::len);
    let (mut operations, mut bytes, mut last) = (Vec::new(), 0, Position::default());
    visit_runnable(view, at, &record, &mut |(_, position), operation| {
        let more = operation.event.len() + OPERATION_OVERHEAD;
        let is_full = operations.len() >= budget.operations
            || bytes + more > budget.operation_bytes
            || state_bytes + bytes + more > budget.bytes;
        if is_full && !operations.is_empty() {
            return ControlFlow::Break(());
        }
        (bytes, last) = (bytes + more, position);
        operations.push(operation.event);
        ControlFlow::Continue(())
    });
    if operations.is_empty() {
        return None;
    }
    let id = BatchId {
        hub: at.hub,
        instance: at.instance.clone(),
        version: record.version,
        count: operations.len() as u32,
        through_sequence: last.sequence,
        through_sub: last.sub,
    };
    let bytes = state_bytes + bytes;
    if bytes > budget.bytes {
        return Some(Err(Box::new(BatchTooLarge { id, bytes })));
    }
    Some(Ok(Batch { id, state, operations }))
}

/// Whether the engine would accept the completion of this batch.
pub fn batch_is_current(view: &dyn View, id: &BatchId) -> bool {
    entity(view, &id.at()).is_some_and(|record| operations_of(view, &record, id).is_some())
}

/// Says for each operation of a batch whether a caller gets its result. `None` if the batch is not current.
pub fn calls_in(view: &dyn View, id: &BatchId) -> Option<Vec<bool>> {
    let operations = operations_of(view, &entity(view, &id.at())?, id)?;
    Some(operations.iter().map(|(_, operation)| operation.is_call).collect())
}

/// Returns the operations of a batch. Returns `None` if the state or the first operations in the queue have changed
/// since the batch was created.
pub(crate) fn operations_of(
    view: &dyn View,
    record: &EntityRecord,
    id: &BatchId,
) -> Option<Vec<(QueuePosition, Operation)>> {
    if record.version != id.version || id.count == 0 {
        return None;
    }
    // Do not preallocate `count` elements: the number comes from a worker and could be huge.
    let mut operations = Vec::new();
    visit_runnable(view, &id.at(), record, &mut |queue_position, operation| {
        operations.push((queue_position, operation));
        continue_if(operations.len() < id.count as usize)
    });
    let is_current = operations.len() == id.count as usize
        && operations.last().is_some_and(|((_, position), _)| *position == id.through());
    is_current.then_some(operations)
}

/// Returns the first operation that can be executed.
pub(crate) fn first_operation(
    view: &dyn View,
    at: &InstanceKey,
    record: &EntityRecord,
) -> Option<Bytes> {
    let mut first = None;
    visit_runnable(view, at, record, &mut |_, operation| {
        first = Some(operation.event);
        ControlFlow::Break(())
    });
    first
}

fn visit_runnable(
    view: &dyn View,
    at: &InstanceKey,
    record: &EntityRecord,
    visit: &mut dyn FnMut(QueuePosition, Operation) -> ControlFlow<()>,
) {
    let lanes = [
        (QueueLane::Priority, record.priority_operations > 0),
        (QueueLane::Main, record.lock.is_none()),
    ];
    let mut flow = ControlFlow::Continue(());
    for (lane, _) in lanes.into_iter().filter(|(_, may_run)| *may_run) {
        if flow.is_break() {
            return;
        }
        ENTITY_QUEUES.with((at, lane)).visit(view, |(_, queue_position), row| {
            flow = match row.request {
                Some(QueuedRequest::Operation(operation)) => visit(queue_position, operation),
                Some(QueuedRequest::Lock(_)) | None => ControlFlow::Break(()),
            };
            flow
        });
    }
}

/// Returns all requests in the queue of an entity, in order.
#[cfg(test)]
pub(crate) fn queue(view: &dyn View, at: &InstanceKey) -> Vec<(QueueLane, QueuedRequest)> {
    let lanes = [QueueLane::Priority, QueueLane::Main];
    let rows = lanes.into_iter().flat_map(|lane| ENTITY_QUEUES.with((at, lane)).rows(view));
    rows.filter_map(|((_, (lane, _)), row)| Some((lane, row.request?))).collect()
}

/// Returns the first request in the main lane of an entity's queue.
pub(crate) fn first_in_main(
    view: &dyn View,
    at: &InstanceKey,
) -> Option<(Position, QueuedRequest)> {
    let ((_, (_, position)), row) = ENTITY_QUEUES.with((at, QueueLane::Main)).first(view)?;
    Some((position, row.request?))
}

/// Returns the lock request at a position in the main lane of an entity's queue.
pub(super) fn lock_request_at(
    view: &dyn View,
    at: &InstanceKey,
    position: Position,
) -> Option<LockRequest> {
    match ENTITY_QUEUES.get(view, (at, QueueLane::Main, position))?.request? {
        QueuedRequest::Lock(request) => Some(request),
        QueuedRequest::Operation(_) => None,
    }
}

/// Returns the request of an orchestration for the lock of an entity. An orchestration has at most one such request.
pub(crate) fn lock_request_of(
    view: &dyn View,
    at: &InstanceKey,
    owner: &GenerationRef,
) -> Option<(Position, LockRequest)> {
    [owner, &with_hashed_id(owner)].into_iter().find_map(|in_key| {
        let rows = LOCK_REQUESTS.with((at, LOCK_REQUEST, in_key));
        let position = rows.limit(1).values(view).pop()?;
        let request = lock_request_at(view, at, position)?;
        (request.owner.orchestration == *owner).then_some((position, request))
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::command::{CompleteBatch, SignalEntity};
    use crate::tests::counting_partition::CountedRows;
    use crate::{Command, Stamp, apply};

    /// Applies a command. Returns the number of rows that it read and wrote.
    fn run(rows: &mut BTreeMap<Vec<u8>, Bytes>, command: Command, sequence: u64) -> (usize, usize) {
        let stamp = Stamp { now: sequence as i64, seed: sequence, sequence: sequence << 16 };
        let counted = CountedRows::new(rows);
        let changes = apply(
            &counted,
            stamp,
            stamp.now,
            &command.into_bytes(0, &crate::InstanceSizes::DEFAULT),
        )
        .unwrap()
        .changes;
        let (reads, written) = (counted.reads(), changes.len());
        for (key, value) in changes {
            match value {
                Some(value) => rows.insert(key, value),
                None => rows.remove(&key),
            };
        }
        (reads, written)
    }

    /// Number of operations in the queue.
    const WAITING: u64 = 100_000;

    /// The cost of a command or a batch does not depend on the length of the queue.
    #[test]
    #[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
    fn a_long_queue_costs_no_more_than_a_short_one() {
        let mut rows: BTreeMap<Vec<u8>, Bytes> = BTreeMap::new();
        let at = InstanceKey::new(1, "@a@1");
        for number in 1..=WAITING {
            let request = durahub_proto::wire::SignalEntityRequest {
                instance_id: "@a@1".into(),
                name: "add".into(),
                request_id: number.to_string(),
                ..Default::default()
            };
            let signal = Command::SignalEntity(SignalEntity { hub: 1, request });
            let cost = run(&mut rows, signal, number);
            // Each signal reads six rows: the marks of a frozen and a deleted task hub, the request id in two time periods, the
            // timer that deletes the request id, and the entity. It writes the request id, the operation and the entity
            // record. The first signal also stores the timer and the index row.
            let first = number == 1;
            assert_eq!(cost, if first { (6, 6) } else { (6, 3) }, "signal {number}");
        }

        let budget = BatchBudget { operations: 100, operation_bytes: 1 << 20, bytes: 1 << 20 };
        let counted = CountedRows::new(&rows);
        let batch = batch(&counted, &at, budget).expect("runnable").expect("fits");
        assert_eq!(batch.operations.len(), 100);
        assert!(counted.reads() < 110, "{}", counted.reads());
        let results = vec![durahub_proto::wire::OperationResult::default(); 100];
        let complete = CompleteBatch { batch: batch.id, results, ..Default::default() };
        let (reads, written) =
            run(&mut rows, Command::CompleteBatch(complete), 1_000_000_000 + WAITING);
        assert!(reads < 110, "{reads}");
        // The command changes 100 operation rows, the state and the entity record. It also moves the entity in
        // `ENTITIES_BY_CHANGE`, which takes one delete and one write.
        assert_eq!(written, 100 + 1 + 1 + 2);
        assert_eq!(u64::from(entity(&rows, &at).expect("is there").main_operations), WAITING - 100);

        let counted = CountedRows::new(&rows);
        assert_eq!(crate::read::open_work(&counted).len(), 1, "a new leader finds it");
        assert!(counted.reads() < 10, "{}", counted.reads());
    }
}
