//! `Terminate` requests the termination of an orchestration (contract section 2.5). `ForceTerminate` terminates
//! orchestrations immediately, without a worker (R2.98).
//!
//! If user code of the orchestration has already run, a worker receives the termination in the next turn and ends the
//! orchestration. Otherwise, and if the orchestration is held, `Terminate` ends it immediately (R2.48a).

use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self};

use super::Plan;
use super::turn::TurnCommit;
use crate::command::{ForceTerminate, Terminate};
use crate::read;
use crate::reply::{CommandResult, Reply};
use crate::state::message::TerminateMessage;
use crate::state::{InstanceKey, InstanceRecord, TerminationCascade};

pub(crate) fn terminate(plan: &mut Plan<'_>, command: Terminate) -> CommandResult {
    let wire::TerminateRequest { instance_id, output, recursive } = command.request;
    let at = InstanceKey::new(command.hub, instance_id);
    if let Some(record) = read::head(plan.view, &at).filter(|record| !record.is_terminal()) {
        request_termination(
            plan,
            &at,
            record,
            wire::ExecutionTerminatedEvent { input: output, recurse: recursive },
        );
    }
    Ok(Reply::Done)
}

/// Terminates all listed orchestrations that are active. The reply lists the instances that were not terminated.
///
/// An orchestration with a critical section is not terminated, because its worker may be using the locked entities.
pub(crate) fn force_terminate(plan: &mut Plan<'_>, command: ForceTerminate) -> CommandResult {
    let mut not_terminated = Vec::new();
    for instance in command.instances {
        let at = InstanceKey::new(command.hub, instance);
        let record = read::head(plan.view, &at).filter(|record| !record.is_terminal());
        let record =
            record.filter(|record| command.generation.is_none_or(|it| it == record.generation));
        let Some(record) =
            record.filter(|record| !at.is_entity() && record.critical_section.is_none())
        else {
            not_terminated.push(at.instance);
            continue;
        };
        let input = command.reason.clone();
        let event = wire::ExecutionTerminatedEvent { input, recurse: false };
        TurnCommit::terminate_without_worker(plan, at, record, event);
    }
    Ok(Reply::NotTerminated { instances: not_terminated })
}

/// Handles a message that terminates an orchestration. If the sender is a parent, the message applies only to its own
/// child. If this child has already ended, a recursive termination still reaches the children of the child (R2.51).
pub(crate) fn terminate_by_message(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    message: TerminateMessage,
) {
    let TerminateMessage { output, recurse, from } = message;
    let Some(record) = read::head(plan.view, at) else { return };
    if from.as_ref().is_some_and(|from| !record.is_child(&from.instance, from.link)) {
        return;
    }
    if !record.is_terminal() {
        request_termination(
            plan,
            at,
            record,
            wire::ExecutionTerminatedEvent { input: output, recurse },
        );
    } else if from.is_some() && recurse {
        let children = read::children(plan.view, at, record.generation);
        plan.terminate_children(at, &record, &children, &TerminationCascade { output });
    }
}

/// Requests the termination of an active orchestration.
fn request_termination(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    mut record: InstanceRecord,
    event: wire::ExecutionTerminatedEvent,
) {
    if record.hold.is_some() {
        record.termination_cascade =
            event.recurse.then(|| TerminationCascade { output: event.input.clone() });
    }
    if !record.has_run || record.hold.is_some() {
        return TurnCommit::terminate_without_worker(plan, at.clone(), record, event);
    }
    record.terminating = true;
    // The worker must receive the suspension before the termination. Otherwise the worker would process events that
    // have to wait for the resume (R4.70).
    if let Some(suspension) = record.suspension.as_mut().filter(|suspension| !suspension.recorded) {
        suspension.recorded = true;
        let (position, suspended) = (suspension.position(), suspension.event.clone());
        plan.insert_into_inbox(at, &mut record, position, suspended);
    }
    plan.add_event(at, &mut record, EventType::ExecutionTerminated(event));
    plan.write(at, record);
}
