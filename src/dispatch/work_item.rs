//! Builds the message that a worker receives for a work item (contract sections 3.4 to 3.6).

use std::time::Duration;

use bytes::Bytes;
use durahub_cluster::Rows;
use durahub_proto::wire;
use durahub_proto::wire::work_item::Request;
use prost::Message as _;

use crate::dispatch::gathering::Gathering;
use crate::dispatch::history_cache::HistoryCache;
use crate::dispatch::outgoing_item::OutgoingItem;
use crate::dispatch::queue::token::{LeasedActivity, LeasedWork};
use crate::dispatch::queue::{KeptTurn, WorkKey};
use crate::engine::command::{CompleteActivity, FailBatch, FailTurn, TaskId, WithdrawAttempt};
use crate::engine::state::entity_name;
use crate::engine::{ActionKey, Command, HubId, InstanceKey, InstanceRecord, read};
use crate::partition::Partitions;
use crate::partition::state_machine::EngineView;
use crate::policy::message_sizes::too_large;

/// Number of bytes in a message that are reserved for ids, the completion token and parameters.
const TURN_OVERHEAD: usize = 4 * 1024;

/// Maximum size of the operations in an entity batch, in bytes. A batch with a single operation may be larger.
const BATCH_BYTES: usize = 1 << 20;

/// The remedy for every work item that is too large.
const LARGER_MESSAGES: &str = "to allow larger messages, raise limits.worker_message_bytes and the gRPC option \
                               max_receive_message_length of all workers";

/// Durable Functions runs `callHttp` as this activity, so each app has its name (R10.19).
const HTTP_ACTIVITY: &str = "BuiltIn::HttpActivity";

/// The activity of a cancelled orchestration stays in the queue, which knows whether it was sent. The dispatcher reads it
/// again after this time.
const CANCELLED_PAUSE: Duration = Duration::from_secs(60);

/// What the leader does with a work item.
pub(crate) enum ReadItem {
    /// It sends this item, which lacks only its completion token.
    Ready(LeasedWork, OutgoingItem),
    /// It lets the item wait for this time.
    Postponed(Duration),
    TooLarge(TooLargeItem),
    /// It proposes this command instead, because the orchestration may no longer want the item.
    Withdrawn(Box<Command>),
}

/// A work item that does not fit into a message (R1.27).
pub(crate) struct TooLargeItem {
    /// The command that makes the work item fail.
    pub(crate) command: Box<Command>,
    pub(crate) reason: String,
    /// Whether the item can still go to a worker that requests the history separately.
    pub(crate) fits_without_history: bool,
}

/// Options for the message of a work item.
#[derive(Clone, Copy)]
pub(crate) struct ItemOptions<'a> {
    /// Current time in nanoseconds since the Unix epoch.
    pub(crate) now: i64,
    /// Maximum size of the message in bytes.
    pub(crate) limit: usize,
    /// Maximum size of the history in the message, in bytes. The worker requests a larger history separately. `None` if
    /// the worker does not support this.
    pub(crate) stream_history_above: Option<usize>,
    /// Whether a history above that size still comes with its turn, if it fits.
    pub(crate) prefers_whole_turns: bool,
    pub(crate) turn: read::TurnEvents<'a>,
    /// Time at which the item became ready, in nanoseconds since the Unix epoch.
    pub(crate) since: i64,
    pub(crate) histories: &'a HistoryCache,
    /// The last turn of the orchestration that the worker has in memory.
    pub(crate) session: Option<&'a KeptTurn>,
    /// The value of `limits.max_history_events`.
    pub(crate) history_limit: u32,
    /// Maximum number of operations in an entity batch.
    pub(crate) operations: usize,
    /// Whether an activity comes with the tags of its orchestration (R10.4).
    pub(crate) has_orchestration_tags: bool,
}

/// Reads the rows of a work item and builds its message. `None` if the item no longer needs a worker.
pub(crate) fn read_work_item(
    rows: &dyn Rows,
    hub: HubId,
    key: &WorkKey,
    options: ItemOptions<'_>,
) -> Option<ReadItem> {
    let (view, at) = (EngineView(rows), InstanceKey::new(hub, &**key.instance()));
    match *key {
        WorkKey::Turn { .. } => read_turn(&view, at, options),
        WorkKey::Activity { generation, number, .. } => {
            read_activity(&view, ActionKey { at, generation, number }, options)
        }
        WorkKey::Entity { .. } => read_batch(&view, at, options),
    }
}

fn read_turn(view: &EngineView<'_>, at: InstanceKey, options: ItemOptions<'_>) -> Option<ReadItem> {
    let limit = options.limit;
    let read_with = |history_bytes: Option<u64>| {
        let bytes = limit.saturating_sub(TURN_OVERHEAD) as u64;
        let budget = read::TurnBudget { bytes, history_bytes };
        read::turn_without_history(view, &at, options.now, budget, options.turn)
    };
    // A repeated or speculative turn cannot take further results.
    let gathering = matches!(options.turn, read::TurnEvents::Inbox).then(|| Gathering {
        waited: options.now.saturating_sub(options.since),
        history_limit: options.history_limit,
        message_bytes: limit,
    });
    if let Some(session) = options.session
        && let Ok((turn, record)) = read_with(Some(0))?
        && session.is_last_of(&record)
    {
        if let Some(pause) = gathering.and_then(|it| it.pause_in_session(&turn, &record, session)) {
            return Some(ReadItem::Postponed(pause));
        }
        return Some(ready_turn(
            at,
            turn,
            PastEvents { previous_token: session.token.clone(), ..Default::default() },
        ));
    }
    let found = match options.stream_history_above {
        Some(_) if options.prefers_whole_turns => match read_with(None)? {
            Ok(whole) => Ok(whole),
            Err(_) => read_with(Some(0))?,
        },
        above => read_with(above.map(|bytes| bytes as u64))?,
    };
    let (turn, record) = match found {
        Ok(turn) => turn,
        Err(too_large) => {
            let reason = format!(
                "the history of this orchestration takes {} bytes, more than the {limit} that a worker accepts; \
                 split the work over several instances, or begin anew with continue-as-new; {LARGER_MESSAGES}",
                too_large.bytes
            );
            let command = FailTurn { turn: too_large.id, reason: reason.clone() };
            let command = Box::new(Command::FailTurn(command));
            let fits_without_history = too_large.fits_without_history;
            return Some(ReadItem::TooLarge(TooLargeItem {
                command,
                reason,
                fits_without_history,
            }));
        }
    };
    if let Some(pause) = gathering.and_then(|it| it.pause(&turn, &record)) {
        return Some(ReadItem::Postponed(pause));
    }
    let mut past = PastEvents::default();
    if !turn.history_omitted {
        (past.blocks, past.events) = options.histories.load(view, &at, &record);
    }
    Some(ready_turn(at, turn, past))
}

/// What a turn contains of its history.
#[derive(Default)]
struct PastEvents {
    /// See [`OutgoingItem::blocks`].
    blocks: Vec<Bytes>,
    events: Vec<Bytes>,
    /// Replaces the events, for a worker with a session (R10.18).
    previous_token: String,
}

fn ready_turn(at: InstanceKey, turn: read::Turn, past: PastEvents) -> ReadItem {
    let request = Request::OrchestratorRequest(wire::OrchestratorRequest {
        instance_id: at.instance,
        execution_id: Some(turn.execution_id.into()),
        past_events: past.events,
        previous_token: past.previous_token,
        new_events: turn.new_events,
        requires_history_streaming: turn.history_omitted,
        orchestration_trace_context: turn.span,
        ..wire::OrchestratorRequest::for_worker()
    });
    ReadItem::Ready(
        LeasedWork::Turn(turn.id),
        OutgoingItem { blocks: past.blocks, ..outgoing(request) },
    )
}

fn outgoing(request: Request) -> OutgoingItem {
    wire::WorkItem { request: Some(request), ..Default::default() }.into()
}

fn read_activity(
    view: &EngineView<'_>,
    item: ActionKey,
    options: ItemOptions<'_>,
) -> Option<ReadItem> {
    let limit = options.limit;
    let task = read::task(view, &item)?;
    if task.is_cancelled {
        return Some(ReadItem::Postponed(CANCELLED_PAUSE));
    }
    let is_unwanted = read::is_attempt_unwanted(view, &item, &task);
    let ActionKey { at, generation, number } = item;
    let orchestration =
        options.has_orchestration_tags.then(|| read_caller(view, &at, generation)).flatten();
    let id = TaskId { hub: at.hub, instance: at.instance.clone(), generation, number };
    if is_unwanted {
        let command = Command::WithdrawAttempt(WithdrawAttempt { task: id });
        return Some(ReadItem::Withdrawn(Box::new(command)));
    }
    let request = wire::ActivityRequest {
        name: task.name,
        version: task.version,
        input: task.input,
        orchestration_instance: Some(wire::OrchestrationInstance {
            instance_id: at.instance,
            execution_id: Some(task.execution_id.into()),
        }),
        task_id: task.task_id,
        parent_trace_context: task.trace,
        tags: task.tags,
        orchestration_tags: orchestration.map(|it| it.tags).unwrap_or_default(),
    };
    let bytes = request.encoded_len();
    if bytes + TURN_OVERHEAD > limit {
        let reason = format!(
            "the input of activity {} makes a message of {bytes} bytes, more than the {limit} that a worker accepts; \
             {LARGER_MESSAGES}",
            request.name
        );
        let failure = Some(too_large(reason.clone()));
        let command = CompleteActivity { task: id, failure, ..Default::default() };
        let command = Box::new(Command::CompleteActivity(command));
        return Some(ReadItem::TooLarge(TooLargeItem {
            command,
            reason,
            fits_without_history: false,
        }));
    }
    let work = LeasedWork::Activity(LeasedActivity { task: id, task_id: request.task_id });
    Some(ReadItem::Ready(work, outgoing(Request::ActivityRequest(request))))
}

/// An activity can outlive its orchestration, and another orchestration can have its id by now.
fn read_caller(view: &EngineView<'_>, at: &InstanceKey, generation: u64) -> Option<InstanceRecord> {
    read::head(view, at).filter(|it| it.first_generation.unwrap_or(it.generation) <= generation)
}

/// Returns the name of the orchestrator, if the item is an HTTP call of Durable Functions.
pub(crate) fn read_http_caller(rows: &dyn Rows, item: &ReadItem) -> Option<String> {
    let ReadItem::Ready(LeasedWork::Activity(activity), item) = item else { return None };
    let Some(Request::ActivityRequest(request)) = &item.message.request else { return None };
    if !request.name.eq_ignore_ascii_case(HTTP_ACTIVITY) {
        return None;
    }
    let at = InstanceKey::new(activity.task.hub, activity.task.instance.clone());
    Some(read_caller(&EngineView(rows), &at, activity.task.generation)?.name)
}

fn read_batch(
    view: &EngineView<'_>,
    at: InstanceKey,
    options: ItemOptions<'_>,
) -> Option<ReadItem> {
    let limit = options.limit;
    let budget = read::BatchBudget {
        operations: options.operations,
        operation_bytes: BATCH_BYTES,
        bytes: limit.saturating_sub(TURN_OVERHEAD),
    };
    let batch = match read::batch(view, &at, budget)? {
        Ok(batch) => batch,
        Err(too_large) => {
            let reason = format!(
                "the operation and the state of {} take {} bytes together, more than the {limit} that a worker \
                 accepts; send less at once, or keep less in one entity; {LARGER_MESSAGES}",
                at.instance, too_large.bytes
            );
            let command = FailBatch {
                batch: too_large.id,
                reason: reason.clone(),
                records_failed_signals: true,
            };
            let command = Box::new(Command::FailBatch(command));
            return Some(ReadItem::TooLarge(TooLargeItem {
                command,
                reason,
                fits_without_history: false,
            }));
        }
    };
    // The server sends version 2 of the entity request, which all workers accept. With version 1, .NET workers would
    // lose the completion token (R3.36).
    let request = Request::EntityRequestV2(wire::EntityRequest {
        execution_id: at.instance.clone(),
        instance_id: at.instance,
        entity_state: batch.state,
        operation_requests: batch.operations,
    });
    Some(ReadItem::Ready(LeasedWork::Entity(batch.id), outgoing(request)))
}

/// Reads the name of a work item from its rows. The queues contain names only in lower case.
pub(crate) fn read_name(partitions: &Partitions, hub: HubId, key: &WorkKey) -> Option<String> {
    let at = InstanceKey::new(hub, &**key.instance());
    partitions.of(hub, key.instance()).read_stale(|rows| match *key {
        WorkKey::Turn { .. } => Some(read::head(&EngineView(rows), &at)?.name),
        WorkKey::Activity { generation, number, .. } => {
            Some(read::task(&EngineView(rows), &ActionKey { at, generation, number })?.name)
        }
        WorkKey::Entity { .. } => entity_name(&at.instance).map(str::to_owned),
    })
}

/// Whether the engine would accept a completion of this work.
pub(super) fn is_current(view: &EngineView<'_>, work: &LeasedWork) -> bool {
    match work {
        LeasedWork::Turn(turn) => read::turn_is_current(view, turn),
        LeasedWork::Activity(LeasedActivity { task, .. }) => {
            let at = InstanceKey::new(task.hub, task.instance.clone());
            let item = ActionKey { at, generation: task.generation, number: task.number };
            read::task(view, &item).is_some()
        }
        LeasedWork::Entity(batch) => read::batch_is_current(view, batch),
    }
}
