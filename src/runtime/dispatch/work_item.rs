//! Builds the message that a worker receives for a work item (contract sections 3.4 to 3.6).

use std::time::Duration;

use durahub_cluster::Rows;
use durahub_engine::command::{CompleteActivity, FailBatch, FailTurn, TaskId, WithdrawAttempt};
use durahub_engine::functions::{ACTIVITY_OF_HTTP_CHILD, HTTP_ACTIVITY, HTTP_CHILD};
use durahub_engine::state::entity_name;
use durahub_engine::{ActionKey, Command, HubId, InstanceKey, InstanceRecord, read};
use durahub_proto::wire;
use durahub_proto::wire::work_item::Request;
use prost::Message as _;

use crate::dispatch::gathering::Gathering;
use crate::dispatch::history_cache::{HistoryCache, Loaded, PastEvents, Progress};
use crate::dispatch::history_size::largest_part;
use crate::dispatch::outgoing_item::{OutgoingItem, encoded_events_len};
use crate::dispatch::queue::token::{LeasedActivity, LeasedWork};
use crate::dispatch::queue::{Assignment, KeptTurn, WorkKey};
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

/// The activity of a cancelled orchestration stays in the queue, which knows whether it was sent. The dispatcher reads it
/// again after this time.
const CANCELLED_PAUSE: Duration = Duration::from_secs(60);

/// What the leader does with a work item.
pub(crate) enum ReadItem {
    /// It sends this item.
    Ready(ReadyItem),
    /// It lets the item wait for this time.
    Postponed(Duration),
    TooLarge(TooLargeItem),
    /// It releases the rows, and then reads the item again, to load the rest of a large history.
    Unfinished,
    /// It proposes this command instead, because the orchestration may no longer want the item.
    Withdrawn(Box<Command>),
}

/// A work item that lacks only its completion token.
pub(crate) struct ReadyItem {
    pub(crate) work: LeasedWork,
    pub(crate) item: OutgoingItem,
    /// If the item belongs to an HTTP call of Durable Functions: the name of the orchestrator that has made the call (R10.19).
    pub(crate) http_caller: Option<String>,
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
    pub(crate) to: &'a Assignment,
    /// Current time in nanoseconds since the Unix epoch.
    pub(crate) now: i64,
    /// Maximum size of the message in bytes.
    pub(crate) limit: usize,
    /// Maximum size of the history in the message, in bytes. The worker requests a larger history separately. `None` if
    /// the worker does not support this.
    pub(crate) stream_history_above: Option<usize>,
    pub(crate) turn: read::TurnEvents<'a>,
    pub(crate) histories: &'a HistoryCache,
    pub(crate) progress: &'a Progress,
    /// The value of `limits.max_history_events`.
    pub(crate) history_limit: u32,
}

/// Reads the rows of a work item and builds its message. `None` if the item no longer needs a worker.
pub(crate) fn read_work_item(
    rows: &dyn Rows,
    hub: HubId,
    options: ItemOptions<'_>,
) -> Option<ReadItem> {
    let key = &options.to.key;
    let (view, at) = (EngineView(rows), InstanceKey::new(hub, &**key.instance()));
    match *key {
        WorkKey::Turn { .. } => read_turn(&view, at, options),
        WorkKey::Activity { generation, number, .. } => {
            read_activity(&view, ActionKey { at, generation, number }, options)
        }
        WorkKey::Entity { .. } => read_batch(&view, at, options),
    }
}

/// The size of a history without its inputs is known only once it is loaded. So the turn first takes all new events that would fit
/// without the history, and is read again in the rare case that it must take fewer.
fn read_turn(view: &EngineView<'_>, at: InstanceKey, options: ItemOptions<'_>) -> Option<ReadItem> {
    let room = options.limit.saturating_sub(TURN_OVERHEAD);
    let Ok((turn, record)) = read_new_events(view, &at, options, room)? else {
        return too_large_turn(view, &at, options, false);
    };
    let session = options.to.session.as_deref().filter(|it| it.is_last_of(&record));
    if let Some(pause) = pause_of(&turn, &record, session, options) {
        return Some(ReadItem::Postponed(pause));
    }
    if let Some(session) = session {
        return Some(ready_turn(at, turn, &record, History::Kept(session)));
    }
    let threshold = options.stream_history_above.filter(|_| !options.to.format.prefers_whole_turns);
    let history_limit = threshold.map_or(room, |it| it.min(room));
    match options.histories.load(view, &at, &record, history_limit, options.progress) {
        Loaded::Whole(past) => {
            let rest = room - past.encoded_len();
            if encoded_events_len(&turn.new_events) <= rest {
                return Some(ready_turn(at, turn, &record, History::Included(past)));
            }
            if let Ok((shorter, _)) = read_new_events(view, &at, options, rest)? {
                return Some(ready_turn(at, shorter, &record, History::Included(past)));
            }
        }
        Loaded::TooLarge => {}
        Loaded::Unfinished => return Some(ReadItem::Unfinished),
    }
    match options.stream_history_above {
        Some(_) => Some(ready_turn(at, turn, &record, History::Streamed)),
        None => too_large_turn(view, &at, options, true),
    }
}

/// Reads a turn without its history, whose new events take at most `bytes` bytes.
fn read_new_events(
    view: &EngineView<'_>,
    at: &InstanceKey,
    options: ItemOptions<'_>,
    bytes: usize,
) -> Option<Result<(read::Turn, InstanceRecord), Box<read::TurnTooLarge>>> {
    let budget = read::TurnBudget { bytes: bytes as u64, history_bytes: Some(0) };
    read::turn_without_history(view, at, options.now, budget, options.turn)
}

/// Returns for how long a turn waits for further results. A repeated or speculative turn cannot take any.
fn pause_of(
    turn: &read::Turn,
    record: &InstanceRecord,
    session: Option<&KeptTurn>,
    options: ItemOptions<'_>,
) -> Option<Duration> {
    let gathering = matches!(options.turn, read::TurnEvents::Inbox).then(|| Gathering {
        waited: options.now.saturating_sub(options.to.since.0),
        history_limit: options.history_limit,
        message_bytes: options.limit,
    })?;
    match session {
        Some(session) => gathering.pause_in_session(turn, record, session),
        None => gathering.pause(turn, record),
    }
}

/// Returns the failure of a turn whose history and first new event do not fit into a message.
fn too_large_turn(
    view: &EngineView<'_>,
    at: &InstanceKey,
    options: ItemOptions<'_>,
    fits_without_history: bool,
) -> Option<ReadItem> {
    // The failure takes only that event from the inbox, so that the instance keeps the others for a repair.
    let first_bytes = read_new_events(view, at, options, 0)?.err().map_or(0, |first| first.bytes);
    let (turn, record) = read_new_events(view, at, options, first_bytes as usize)?.ok()?;
    let loaded = options.histories.load(view, at, &record, usize::MAX, options.progress);
    let Loaded::Whole(past) = loaded else { return Some(ReadItem::Unfinished) };
    let bytes = past.encoded_len() + encoded_events_len(&turn.new_events) + TURN_OVERHEAD;
    let limit = options.limit;
    let reason = format!(
        "the history of this orchestration makes a message of {bytes} bytes, more than the {limit} that a worker accepts; {}; \
         keep large values in a bucket and pass their keys, split the work over several instances, or begin anew with \
         continue-as-new; {LARGER_MESSAGES}",
        largest_part(past.into_events().iter().chain(&turn.new_events))
    );
    let command = Box::new(Command::FailTurn(FailTurn { turn: turn.id, reason: reason.clone() }));
    Some(ReadItem::TooLarge(TooLargeItem { command, reason, fits_without_history }))
}

/// How a worker gets the history of a turn.
enum History<'a> {
    Included(PastEvents),
    /// The worker requests it separately (R3.30).
    Streamed,
    /// The worker still has the state after this turn (R10.18).
    Kept(&'a KeptTurn),
}

fn ready_turn(
    at: InstanceKey,
    turn: read::Turn,
    record: &InstanceRecord,
    history: History<'_>,
) -> ReadItem {
    let requires_history_streaming = !matches!(history, History::Included(_));
    let (past, previous_token) = match history {
        History::Included(past) => (past, String::new()),
        History::Streamed => Default::default(),
        History::Kept(session) => (PastEvents::default(), session.token.clone()),
    };
    let request = Request::OrchestratorRequest(wire::OrchestratorRequest {
        instance_id: at.instance,
        execution_id: Some(turn.execution_id.into()),
        past_events: past.events,
        previous_token,
        new_events: turn.new_events,
        requires_history_streaming,
        orchestration_trace_context: turn.span,
        ..wire::OrchestratorRequest::for_worker()
    });
    ReadItem::Ready(ReadyItem {
        work: LeasedWork::Turn(turn.id),
        item: OutgoingItem { blocks: past.blocks, ..outgoing(request) },
        http_caller: parent_of_http_child(&turn.name, record),
    })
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
    let has_tags = options.to.format.has_orchestration_tags;
    let orchestration = has_tags.then(|| read_caller(view, &at, generation)).flatten();
    let http_caller = read_http_caller(view, &at, generation, &task.name);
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
        orchestration_tags: orchestration.map(|it| it.tags().clone()).unwrap_or_default(),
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
    let item = outgoing(Request::ActivityRequest(request));
    Some(ReadItem::Ready(ReadyItem { work, item, http_caller }))
}

/// An activity can outlive its orchestration, and another orchestration can have its id by now.
fn read_caller(view: &EngineView<'_>, at: &InstanceKey, generation: u64) -> Option<InstanceRecord> {
    read::head(view, at)
        .filter(|it| it.first_generation().unwrap_or_else(|| it.generation()) <= generation)
}

/// Returns [`ReadyItem::http_caller`] for an activity.
fn read_http_caller(
    view: &EngineView<'_>,
    at: &InstanceKey,
    generation: u64,
    activity: &str,
) -> Option<String> {
    if ![HTTP_ACTIVITY, ACTIVITY_OF_HTTP_CHILD].iter().any(|it| it.eq_ignore_ascii_case(activity)) {
        return None;
    }
    let caller = read_caller(view, at, generation)?;
    Some(parent_of_http_child(caller.name(), &caller).unwrap_or_else(|| caller.name().to_owned()))
}

/// Each app has the child that makes HTTP calls, so only the name of its parent tells the apps apart.
fn parent_of_http_child(name: &str, record: &InstanceRecord) -> Option<String> {
    let parent = record.parent().filter(|_| name.eq_ignore_ascii_case(HTTP_CHILD))?;
    parent.info.name.clone().map(String::from)
}

fn read_batch(
    view: &EngineView<'_>,
    at: InstanceKey,
    options: ItemOptions<'_>,
) -> Option<ReadItem> {
    let limit = options.limit;
    let budget = read::BatchBudget {
        operations: options.to.operations,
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
    let work = LeasedWork::Entity(batch.id);
    Some(ReadItem::Ready(ReadyItem { work, item: outgoing(request), http_caller: None }))
}

/// Reads the name of a work item from its rows. The queues contain names only in lower case.
pub(crate) fn read_name(partitions: &Partitions, hub: HubId, key: &WorkKey) -> Option<String> {
    let at = InstanceKey::new(hub, &**key.instance());
    partitions.of(hub, key.instance()).read_stale(|rows| match *key {
        WorkKey::Turn { .. } => Some(read::head(&EngineView(rows), &at)?.name().to_owned()),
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
