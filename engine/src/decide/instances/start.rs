//! `Start` creates an orchestration. It can replace an existing one with the same id (contract section 2.1). `Restart`
//! starts an ended orchestration again, with the same id and input (contract section 2.8).

use bytes::Bytes;
use durahub_proto::Text;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self, OrchestrationStatus};

use crate::command::{Feature, Restart, Start};
use crate::decide::Plan;
use crate::decide::refusals::refusal;
use crate::event::{START_ID, failure, history};
use crate::reply::{CommandResult, Rejection, Reply};
use crate::rerun::{Clearance, Rerun};
use crate::state::message::{Parent, StartMessage, StartRunMessage};
use crate::state::tables::CHILDREN;
use crate::state::{
    EarlierExecutions, Identity, InstanceKey, InstanceRecord, NewGeneration, Origin, Phase,
    Position, Request, SkipReason, Successor, TimerKind, TimerRecord,
};
use crate::time::nanos;
use crate::{Effect, read};

/// gRPC repeats a call within this time, in nanoseconds.
const RETRY_TIME: i64 = 60_000_000_000;

/// Starts an orchestration, whose id may be in use.
///
/// For example, a client sends the start of `order-7` again, because the answer was lost. That must neither fail nor replace the
/// order. For any other start of this id, the reuse policy of the request decides.
pub(crate) fn start(plan: &mut Plan<'_>, command: Start) -> CommandResult {
    let request = command.request;
    let at = InstanceKey::new(command.hub, request.instance_id.clone());
    plan.check_hub(at.hub)?;
    let existing = read::head(plan.view, &at);
    let start_id =
        request.execution_id.clone().filter(|id| command.is_repeatable && !id.is_empty());
    let start_id = start_id.map(String::from);
    // The client has given its start an id, so a repetition is certain.
    if start_id.is_some()
        && existing.as_ref().is_some_and(|it| it.start_id() == start_id.as_deref())
    {
        return Ok(Reply::Started { instance: at.instance });
    }
    // Without such an id, equal values are taken for a repetition, but only where the start would be refused.
    let start_hash = command.value_hash;
    let is_repeated = !start_hash.is_empty()
        && existing.as_ref().is_some_and(|it| *it.start_hash() == start_hash);
    let clearance = plan.gate(&at).pass(existing.as_ref(), Rerun::NewStart);
    let runs_once = matches!(clearance, Err(SkipReason::RunsOnce));
    let may_be_own = command.is_retry && existing.as_ref().is_some_and(|it| is_new(plan, it));
    match decide_reuse(request.orchestration_id_reuse_policy.as_ref(), existing.as_ref())? {
        ReuseDecision::Keep => return Ok(Reply::Started { instance: at.instance }),
        ReuseDecision::Create if !runs_once && !may_be_own => {}
        ReuseDecision::Reject if is_repeated => return Ok(Reply::Repeated { id: at.instance }),
        _ if runs_once => return Err(Rejection::RunsOnce { instance: at.instance }),
        _ => return Err(Rejection::AlreadyExists { instance: at.instance }),
    }
    // A replacement would cut a cancel short, or run beside the compensation of the old orchestration.
    match &existing {
        Some(old) if !old.accepts(Request::Replace) => return Err(refusal(&at, old.phase())),
        Some(old) if old.is_terminating() && plan.needs_compensation(&at, old) => {
            return Err(Rejection::Compensating { instance: at.instance });
        }
        _ => {}
    }
    // A restart from a Functions app is such a start.
    let Ok(clearance) = clearance else {
        return Err(Rejection::UnfinishedCompensation { instance: at.instance });
    };
    if command.checks_family && existing.as_ref().is_some_and(|old| has_family(plan, &at, old)) {
        return Err(Rejection::UncheckedFamily { instance: at.instance });
    }
    plan.after_accepted_termination(&at, existing, |plan, existing| {
        let origin = Origin { start_id, start_hash, ..Default::default() };
        let earlier = plan.make_way_for(&at, existing, Successor::Replacement, clearance);
        let mut record = new_record(plan, &at, request, origin, earlier);
        plan.ask_handled_instance(&at, &mut record);
        plan.write(&at, record);
    });
    Ok(Reply::Started { instance: at.instance })
}

/// Whether a compensation of a relative can include the steps of an orchestration, or belongs to them.
pub(super) fn has_family(plan: &Plan<'_>, at: &InstanceKey, record: &InstanceRecord) -> bool {
    !record.undone_with().is_empty()
        || !CHILDREN.with((at, record.generation())).is_empty(plan.view)
}

pub(crate) fn restart(plan: &mut Plan<'_>, command: Restart) -> CommandResult {
    let at = InstanceKey::new(command.hub, command.instance);
    let record = plan.existing(&at)?;
    if command.is_retry && is_new(plan, &record) {
        return Err(Rejection::AlreadyExists { instance: at.instance });
    }
    if !record.accepts(Request::Restart) {
        return Err(Rejection::NotEnded { instance: at.instance });
    }
    // The sender has checked the whole family, and explains each obstacle that it finds.
    let Ok(clearance) = plan.gate(&at).pass(&record, Rerun::Restart) else {
        return Err(Rejection::InstanceChanged { instance: at.instance });
    };
    let request = restart_request(plan, &at, &record);
    create(plan, &at, &record, request, None, clearance);
    Ok(Reply::Started { instance: at.instance })
}

/// Whether an earlier attempt of a call can have created the orchestration.
///
/// The answer to a start is lost, and the order has completed before gRPC repeats the call. A replacement would charge twice.
fn is_new(plan: &Plan<'_>, record: &InstanceRecord) -> bool {
    plan.stamp.now.saturating_sub(record.created()) < RETRY_TIME
}

/// Returns the request that starts an orchestration again. Only clients and their jobs restart orchestrations, so the
/// new generation has no parent and no trace context (R4.44, R6.8).
pub(crate) fn restart_request(
    plan: &Plan<'_>,
    at: &InstanceKey,
    record: &InstanceRecord,
) -> wire::CreateInstanceRequest {
    wire::CreateInstanceRequest {
        name: record.name().to_owned(),
        version: record.version().cloned(),
        input: read::input(plan.view, at, record),
        tags: record.tags().clone(),
        ..Default::default()
    }
}

/// Handles a message that starts an orchestration. The sender is an orchestration (the parent) or an entity. If an
/// active orchestration has the same id, the parent receives a failure (R4.38). An ended orchestration is replaced
/// (R4.37), and so is one that is being terminated: the next run of a terminated parent often uses the same ids for its children.
pub(crate) fn start_by_message(plan: &mut Plan<'_>, at: &InstanceKey, message: StartMessage) {
    plan.after_accepted_termination(at, read::head(plan.view, at), |plan, existing| {
        start_unless_active(plan, at, existing, message);
    });
}

fn start_unless_active(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    existing: Option<InstanceRecord>,
    message: StartMessage,
) {
    let rerun = existing.as_ref().map_or(Rerun::NewStart, |old| way_of_start(&message, old));
    let clearance = match (plan.gate(at).pass(existing.as_ref(), rerun), &existing) {
        (Ok(clearance), old) if old.as_ref().is_none_or(InstanceRecord::is_terminal) => clearance,
        (answer, old) => {
            if let Some((parent, old)) = message.parent.as_ref().zip(old.as_ref()) {
                plan.fail_child(at.hub, parent, refusal_of_child(at, old, answer.err()));
            }
            return;
        }
    };
    let is_repeated = existing.as_ref().and_then(|old| generation_of_parent(&message, old));
    let successor = match is_repeated.is_some_and(|it| message.repaired_generations.contains(&it)) {
        true => Successor::RepeatedChild,
        false => Successor::Replacement,
    };
    let is_retry = matches!(rerun, Rerun::ParentRetry | Rerun::AncestorRetry);
    let is_same_run = is_retry || (rerun == Rerun::AfterReset && message.run_since > 0);
    let last_attempt = existing.as_ref().filter(|_| is_same_run && plan.has(Feature::LateArrivals));
    // The input does not count, because a handwritten retry often puts a new key into it.
    let retried = last_attempt
        .filter(|old| old.phase() != Phase::Completed && old.name() == message.request.name);
    let unseen = retried.map(|old| plan.unseen_events(at, old)).unwrap_or_default();
    // The next attempt must not start the stopped children of the last one.
    let repeated = last_attempt.filter(|_| successor == Successor::RepeatedChild);
    let run_since = retried.or(repeated).map(|old| match is_retry {
        true => old.first_generation_of_run(),
        false => plan.new_generation(),
    });

    let StartMessage { request, parent, ancestors, .. } = message;
    let earlier = plan.make_way_for(at, existing, successor, clearance);
    let origin = Origin { parent, ancestors, ..Default::default() };
    let mut record = new_record(plan, at, request, origin, earlier);
    record.continue_run_since(run_since.unwrap_or(0));
    unseen.into_iter().for_each(|event| plan.add_to_inbox(at, &mut record, event));
    plan.write(at, record);
}

/// If the sender of a start is the parent of `old`: the generation to which `old` has last belonged.
fn generation_of_parent(message: &StartMessage, old: &InstanceRecord) -> Option<u64> {
    let (sender, parent) = (message.parent.as_ref()?, old.parent()?);
    (parent.instance() == sender.instance()).then_some(parent.link.generation)
}

/// Says in which way a start would run the steps of `old` a second time.
fn way_of_start(message: &StartMessage, old: &InstanceRecord) -> Rerun {
    let Some(sender) = &message.parent else { return Rerun::NewStart };
    let Some(generation) = generation_of_parent(message, old) else { return Rerun::OtherParent };
    let is_same_run = (1..=generation).contains(&message.run_since);
    let is_repaired = message.repaired_generations.contains(&generation);
    if generation == sender.link.generation || (is_same_run && is_repaired) {
        Rerun::ParentRetry
    } else if is_same_run {
        Rerun::AncestorRetry
    } else if is_repaired {
        Rerun::AfterReset
    } else if (1..=generation).contains(&message.first_generation) {
        Rerun::NextRound
    } else {
        Rerun::OtherParent
    }
}

/// Returns the failure for a parent whose child cannot replace `old`. Without an obstacle, `old` is still active.
fn refusal_of_child(
    at: &InstanceKey,
    old: &InstanceRecord,
    obstacle: Option<SkipReason>,
) -> wire::TaskFailureDetails {
    const EXISTS: &str = "SubOrchestrationAlreadyExists";
    // A retry can succeed once the orchestration that occupies the child's id has ended, or was undone.
    let (error_type, is_non_retriable, problem) = match obstacle {
        Some(SkipReason::Stopped) => (
            "SubOrchestrationStopped",
            true,
            "it was cancelled or terminated, so its parent cannot start it again; if this child is new work, give it an id of \
             its own",
        ),
        Some(SkipReason::RunsOnce) => (
            "SubOrchestrationRunsOnlyOnce",
            old.is_terminal(),
            "its name has the rule once, so no child replaces it; if this child is new work, give it an id of its own, because \
             the SDKs for Python and Go generate the same ids after each continue-as-new",
        ),
        _ if !old.is_terminal() => (EXISTS, false, "it has not ended, so no child can have its id"),
        _ => (EXISTS, false, "its undoing has not completed; repair its handler, or waive it"),
    };
    let text = format!("orchestration instance already exists: {}; {problem}", at.instance);
    wire::TaskFailureDetails { is_non_retriable, ..failure(error_type, text) }
}

/// Begins the run of a starting event, with `executionStarted` at `position`. The caller must write the returned record.
pub(crate) fn next_run(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    ended: Option<InstanceRecord>,
    request: wire::CreateInstanceRequest,
    origin: Origin,
    position: Position,
    clearance: Clearance,
) -> InstanceRecord {
    let earlier = plan.make_way_for(at, ended, Successor::NextRun, clearance);
    new_record_at(plan, at, request, origin, earlier, position)
}

/// Starts the orchestration of a schedule's run. The run replaces no instance, so that a planned time runs only once.
pub(crate) fn start_run(plan: &mut Plan<'_>, at: &InstanceKey, message: StartRunMessage) {
    if read::head(plan.view, at).is_some() {
        return plan.report_run_end(at.hub, Some(&message.run), None);
    }
    let origin = Origin { run: Some(Box::new(message.run)), ..Default::default() };
    let record = new_record(plan, at, message.request, origin, EarlierExecutions::default());
    plan.write(at, record);
}

/// Creates an orchestration that replaces `old`.
pub(crate) fn create(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    old: &InstanceRecord,
    request: wire::CreateInstanceRequest,
    parent: Option<Parent>,
    clearance: Clearance,
) {
    // The ancestors mark it as a part of a compensation. A child leaves its handler, so no waiver would reach it.
    let compensation = Some(old).filter(|it| plan.is_compensation(at, it));
    let ancestors = compensation.and_then(InstanceRecord::ancestors).cloned().map(Box::new);
    let origin = Origin { parent, ancestors, ..Default::default() };
    let earlier = plan.make_way_for(at, Some(old.clone()), Successor::Replacement, clearance);
    let mut record = new_record(plan, at, request, origin, earlier);
    if compensation.is_some_and(|old| old.is_outdated() || !old.is_handler()) {
        record.outdate();
    }
    plan.ask_handled_instance(at, &mut record);
    plan.write(at, record);
}

/// Fills the inbox of a new orchestration, and returns its record. The caller must write the record.
fn new_record(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    request: wire::CreateInstanceRequest,
    origin: Origin,
    earlier: EarlierExecutions,
) -> InstanceRecord {
    let position = plan.next_position();
    new_record_at(plan, at, request, origin, earlier, position)
}

fn new_record_at(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    request: wire::CreateInstanceRequest,
    origin: Origin,
    earlier: EarlierExecutions,
    position: Position,
) -> InstanceRecord {
    let now = plan.stamp.now;
    let execution_id = match request.execution_id {
        Some(id) if !id.is_empty() => id.into(),
        _ => new_execution_id(plan.stamp.seed),
    };
    // One SDK sends the Unix epoch as start time if the client has not requested a start time (R2.5).
    let requested = request.scheduled_start_timestamp.filter(|start| nanos(start) != 0);
    let due = requested.as_ref().map(nanos).filter(|due| *due > plan.clock);

    let handler_of = plan.handled_instance(at, &request.tags);
    let identity = Identity {
        name: request.name,
        version: request.version,
        tags: request.tags,
        created: now,
        scheduled_start: requested,
        parent_trace: request.parent_trace_context,
        origin,
    };
    let first = NewGeneration { number: plan.new_generation(), execution_id, now };
    let mut record = InstanceRecord::new(identity, handler_of, earlier, first);
    record.limit_time(plan.new_deadline(at, &record, due.unwrap_or(plan.clock)));
    plan.report_handler_status(at, &record, OrchestrationStatus::Running);
    if let Some(due) = due {
        plan.store_timer(record.await_start_time(at), TimerRecord::new(TimerKind::Start, due));
    }
    let started = execution_started(at, &record, now, request.input);
    plan.insert_into_inbox(at, &mut record, position, started);
    plan.emit(Effect::InstanceStarted { hub: at.hub });
    record
}

/// Encodes `executionStarted`. Each generation begins with this event.
pub(crate) fn execution_started(
    at: &InstanceKey,
    record: &InstanceRecord,
    now: i64,
    input: Option<Text>,
) -> Bytes {
    let started = wire::ExecutionStartedEvent {
        name: record.name().to_owned(),
        version: record.version().cloned(),
        input,
        orchestration_instance: Some(orchestration_instance(at, record)),
        parent_instance: record.parent().map(|it| it.info.clone()),
        scheduled_start_timestamp: record.scheduled_start(),
        parent_trace_context: record.parent_trace().cloned(),
        tags: record.tags().clone(),
        ..Default::default()
    };
    history(START_ID, now, EventType::ExecutionStarted(started))
}

pub(crate) fn orchestration_instance(
    at: &InstanceKey,
    record: &InstanceRecord,
) -> wire::OrchestrationInstance {
    wire::OrchestrationInstance {
        instance_id: at.instance.clone(),
        execution_id: Some(record.execution_id().into()),
    }
}

enum ReuseDecision {
    Create,
    Keep,
    Reject,
}

/// Decides whether a start request creates an orchestration, keeps the existing one or is rejected (R2.14 to R2.21).
fn decide_reuse(
    policy: Option<&wire::OrchestrationIdReusePolicy>,
    existing: Option<&InstanceRecord>,
) -> Result<ReuseDecision, Rejection> {
    use OrchestrationStatus::{Pending, Running, Suspended, Terminated};
    const IGNORE: i32 = 1;

    if let Some(policy) = policy {
        let allows = |status| policy.replaceable_status().any(|allowed| allowed == status);
        let allows_live = [Pending, Running, Suspended].into_iter().any(allows);
        // A reuse policy that lists an active status must also list `Terminated` (R2.19). Policies of older SDKs, which
        // set `legacy_action`, are exempt.
        if policy.legacy_action == 0 && allows_live && !allows(Terminated) {
            return Err(Rejection::InvalidReusePolicy);
        }
    }
    let Some(existing) = existing else { return Ok(ReuseDecision::Create) };
    Ok(match policy {
        None if existing.is_terminal() => ReuseDecision::Create,
        None => ReuseDecision::Reject,
        Some(policy) => {
            let listed = policy.replaceable_status().any(|status| status == existing.status());
            match (listed, policy.legacy_action) {
                (true, IGNORE) => ReuseDecision::Keep,
                (true, _) => ReuseDecision::Create,
                (false, _) => ReuseDecision::Reject,
            }
        }
    })
}

/// Creates an execution id of 32 hex digits (R2.11, R2.12).
pub(crate) fn new_execution_id(seed: u64) -> String {
    format!("{:016x}{:016x}", hash_seed(seed), hash_seed(seed ^ 0x9e37_79b9_7f4a_7c15))
}

/// Hashes a seed, so that similar seeds result in different ids.
pub(crate) fn hash_seed(seed: u64) -> u64 {
    let mut bits = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}
