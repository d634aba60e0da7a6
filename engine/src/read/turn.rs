//! Creates the next turn of an orchestration for a worker (contract section 3.4).

use std::ops::ControlFlow;

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType;
use durahub_proto::{Text, wire};

use super::history::last_row;
use super::inbox::{InboxEvents, before_backlog, inbox_through};
use super::instance::{active, head};
use super::speculation::{ExpectedEvent, hash_event};
use crate::command::{Command, CompleteTurn, ForceTerminate, TurnId};
use crate::event::{
    EventCategory, NO_ID, event_type, orchestrator_started, time_of, without_start,
};
use crate::state::keys::Raw;
use crate::state::{InstanceKey, InstanceRecord, Position, Request};
use crate::view::{View, continue_if};

/// A turn: the work item with which a worker continues an orchestration.
#[derive(Debug)]
pub struct Turn {
    /// Identifies the turn. The worker's completion must contain it.
    pub id: TurnId,
    /// Name of the orchestration.
    pub name: String,
    /// Execution id of the generation.
    pub execution_id: String,
    /// History events that the worker receives. Empty if the worker requests the history separately.
    pub history: Vec<Bytes>,
    /// Whether the history is too large for the turn, so that the worker must request it separately (R3.30).
    pub history_omitted: bool,
    /// The new history events: `orchestratorStarted` and events from the inbox.
    pub new_events: Vec<Bytes>,
    /// Tracing span of the orchestration (R6.5).
    pub span: Option<wire::OrchestrationTraceContext>,
    /// Whether all inbox events of the turn are results of the orchestration's own actions.
    pub has_only_results: bool,
}

/// The history and the first inbox event are too large for one message.
#[derive(Debug)]
pub struct TurnTooLarge {
    /// The turn that cannot be sent.
    pub id: TurnId,
    /// Size of the events in bytes.
    pub bytes: u64,
    /// Whether the turn would fit into a message without the history.
    pub fits_without_history: bool,
}

/// Maximum size of a turn.
#[derive(Clone, Copy, Debug)]
pub struct TurnBudget {
    /// Maximum size of the events in bytes.
    pub bytes: u64,
    /// Maximum size of the history in bytes. The worker must request a larger history separately (R3.30). `None`
    /// means that the turn always contains the history.
    pub history_bytes: Option<u64>,
}

/// Selects the new events of a turn. If the history has changed since `Again` or `Expected` was created, the turn gets the
/// events of the inbox.
#[derive(Clone, Copy, Debug)]
pub enum TurnEvents<'a> {
    /// The events of the inbox.
    Inbox,
    /// The events of an earlier turn.
    Again(&'a TurnId),
    /// An event that is not committed yet. The turn contains this event only if the inbox is empty.
    Expected(&'a ExpectedEvent),
}

/// Maximum protobuf overhead for each event in a work item, in bytes.
pub(crate) const EVENT_OVERHEAD: u64 = 6;

/// Maximum size in bytes of the inbox events in a turn that `termination` creates. A normal turn has a similar limit.
const TERMINATION_BYTES: u64 = 4 << 20;

/// Creates the next turn of an orchestration. The turn contains as many inbox events as fit into `budget`. `now` is the
/// current time in nanoseconds since the Unix epoch. Returns `None` if the orchestration has no turn to run.
///
/// # Errors
///
/// Returns an error if the history and the first inbox event do not fit into the budget.
pub fn turn(
    view: &dyn View,
    at: &InstanceKey,
    now: i64,
    budget: TurnBudget,
    events: TurnEvents<'_>,
) -> Option<Result<Turn, Box<TurnTooLarge>>> {
    Some(turn_without_history(view, at, now, budget, events)?.map(|(mut turn, record)| {
        if !turn.history_omitted {
            turn.history = super::events(view, at, record.generation(), record.history().events());
            hide_events(&mut turn.history, &record);
        }
        turn
    }))
}

/// Like [`turn`], but the caller loads the history. Also returns the record, without the fields that the turn has.
///
/// A turn takes the inbox from its beginning, as far as the message has room. For example, of 5,000 results the first 3,000 may fit,
/// and the next turn gets the others.
///
/// # Errors
///
/// Returns an error if the history and the first inbox event do not fit into the budget.
pub fn turn_without_history(
    view: &dyn View,
    at: &InstanceKey,
    now: i64,
    budget: TurnBudget,
    events: TurnEvents<'_>,
) -> Option<Result<(Turn, InstanceRecord), Box<TurnTooLarge>>> {
    let record = head(view, at).filter(|record| record.is_dispatchable())?;
    // A turn that is sent again gets the same events and the same time, unless another turn was committed since.
    let again = match events {
        TurnEvents::Again(again)
            if again.generation == record.generation()
                && again.history_events == record.history().events() =>
        {
            Some(again)
        }
        _ => None,
    };

    // The time of a turn must be later than the time of the previous turn (R3.27), and not earlier than any result in
    // the turn. So no timer seems to fire early, even if the clock of this leader is behind (R4.46).
    let mut clock = now.max(record.clock().saturating_add(1));
    let mut through = Position::default();
    let mut new = vec![Bytes::new()];
    let history_bytes =
        record.history().bytes() + u64::from(record.history().events()) * EVENT_OVERHEAD;
    let history_omitted = budget.history_bytes.is_some_and(|limit| history_bytes > limit);
    let mut bytes = if history_omitted { 0 } else { history_bytes };
    let (mut fits, mut taken, mut has_only_results) = (true, 0, true);
    let mut take = |position: Position, event: Bytes| {
        // A starting event comes first in its turn. Otherwise an earlier event could complete the orchestration, and the
        // event would count as seen. Only the first turn of a run has it after `executionStarted`, so each run takes one.
        let starting = without_start(&event);
        if starting.is_some() && taken > u32::from(!record.has_run()) && !record.is_terminating() {
            return ControlFlow::Break(());
        }
        let event = starting.unwrap_or(event);
        // The event of a repair causes the turn, but no worker sees it.
        let hidden = record.repair().is_rewinding() && is_rewound(&event);
        bytes += if hidden { 0 } else { event.len() as u64 + EVENT_OVERHEAD };
        fits = bytes <= budget.bytes;
        let is_newer_than_turn = again.is_some_and(|again| position > again.through());
        if taken > 0 && (!fits || is_newer_than_turn) {
            // The event waits for the next turn. Only a first event that does not fit is an error.
            fits = true;
            return ControlFlow::Break(());
        }
        (through, taken) = (position, taken + 1);
        match EventCategory::of(&event) {
            EventCategory::Answer => clock = clock.max(time_of(&event)),
            _ => has_only_results = false,
        }
        if !hidden {
            new.push(event);
        }
        continue_if(fits)
    };
    // A result that awaits its commit can make a turn, but only if no committed event comes before it.
    let mut expected =
        if let TurnEvents::Expected(expected) = events { Some(expected) } else { None };
    before_backlog(at, None).visit(view, |(_, position), Raw(event)| {
        expected = None;
        take(position, event)
    });
    let expected = expected.filter(|expected| expected.follows(&record));
    if let Some(expected) = expected {
        let _ = take(Position::default(), expected.event.clone());
    }
    if taken == 0 {
        return None;
    }
    if let Some(again) = again {
        clock = again.clock;
    }
    new[0] = orchestrator_started(clock);
    let id = TurnId {
        hub: at.hub,
        instance: at.instance.clone(),
        generation: record.generation(),
        history_events: record.history().events(),
        through_sequence: through.sequence,
        through_sub: through.sub,
        clock,
        inbox_events: taken,
        expected_event: expected
            .map(|expected| hash_event(&expected.event))
            .or_else(|| again?.expected_event),
    };
    if !fits {
        let fits_without_history = !history_omitted && bytes - history_bytes <= budget.bytes;
        return Some(Err(Box::new(TurnTooLarge { id, bytes, fits_without_history })));
    }
    let turn = Turn {
        id,
        name: record.name().to_owned(),
        execution_id: record.execution_id().to_owned(),
        history: Vec::new(),
        history_omitted,
        new_events: new,
        span: record.span().cloned(),
        has_only_results,
    };
    Some(Ok((turn, record)))
}

/// Returns a command that completes a requested termination without a worker. Inbox events ahead of the termination go
/// into the history unprocessed. `now` is the current time in nanoseconds since the Unix epoch.
///
/// Returns `None` if no termination was requested, or if too many events are ahead of it. A worker must process those
/// events first.
pub fn termination(view: &dyn View, at: &InstanceKey, now: i64) -> Option<Command> {
    let record = head(view, at).filter(InstanceRecord::is_terminating)?;
    // No worker will replay this turn, so do not load the history.
    let budget = TurnBudget { bytes: TERMINATION_BYTES, history_bytes: Some(0) };
    if let Some(Ok(Turn { id, new_events, .. })) = turn(view, at, now, budget, TurnEvents::Inbox)
        && let Some(result) = termination_output(new_events)
    {
        let end = wire::CompleteOrchestrationAction {
            orchestration_status: wire::OrchestrationStatus::Terminated.into(),
            result,
            ..Default::default()
        };
        let end = Some(OrchestratorActionType::CompleteOrchestration(end));
        let action = wire::OrchestratorAction { id: NO_ID, orchestrator_action_type: end };
        let custom_status = record.custom_status().cloned();
        let end =
            CompleteTurn { turn: id, actions: vec![action], custom_status, ..Default::default() };
        return Some(Command::CompleteTurn(end));
    }
    // The termination may already be in the history. While an orchestration is suspended, a Go worker consumes the
    // termination event but does not end the orchestration (R4.65).
    if !record.is_suspended() || record.steps().critical_section().is_some() {
        return None;
    }
    let reason = termination_output(last_row(view, at, &record))?;
    let instances = vec![at.instance.clone()];
    let generation = Some(record.generation());
    Some(Command::ForceTerminate(ForceTerminate { hub: at.hub, instances, reason, generation }))
}

/// Returns the output of the first `executionTerminated` in `events`. `None` if there is no such event.
fn termination_output(events: impl IntoIterator<Item = Bytes>) -> Option<Option<Text>> {
    events.into_iter().find_map(|event| match event_type(&event)? {
        EventType::ExecutionTerminated(terminated) => Some(terminated.input),
        _ => None,
    })
}

/// Whether the engine would accept the completion of this turn.
pub fn turn_is_current(view: &dyn View, id: &TurnId) -> bool {
    current_turn(view, id).is_some()
}

/// Returns the orchestration of a turn and the inbox events of the turn. Returns `None` if the history or these events
/// have changed since the turn was created, and after a cancel.
pub(crate) fn current_turn(view: &dyn View, id: &TurnId) -> Option<(InstanceRecord, InboxEvents)> {
    let record = active(view, &id.at(), id.generation).filter(|it| it.accepts(Request::Turn))?;
    #[cfg(feature = "testing")]
    if durahub_proto::mistakes::Mistake::AcceptStaleTurn.is_on()
        && record.history().events() != id.history_events
    {
        return Some((record, inbox_through(view, &id.at(), id.through())));
    }
    if record.history().events() != id.history_events || id.inbox_events == 0 {
        return None;
    }
    if let Some(expected) = id.expected_event {
        let ((_, position), Raw(event)) = before_backlog(&id.at(), None).first(view)?;
        return (hash_event(&event) == expected).then(|| (record, vec![(position, event)]));
    }
    let events = inbox_through(view, &id.at(), id.through());
    (events.len() == id.inbox_events as usize).then_some((record, events))
}

/// Removes the events that workers must not receive from a whole history (R4.82).
pub fn hide_events(history: &mut Vec<Bytes>, record: &InstanceRecord) {
    if !record.history().hidden().is_empty() {
        let mut index = 0..;
        history.retain(|_| {
            index.next().is_none_or(|index| !record.history().hidden().contains(&index))
        });
    }
}

/// Whether a history event is `executionRewound`. Workers do not receive this event. Therefore the turn after a rewind
/// can have `orchestratorStarted` as its only new event (R4.83).
pub(crate) fn is_rewound(event: &Bytes) -> bool {
    matches!(event_type(event), Some(EventType::ExecutionRewound(_)))
}
