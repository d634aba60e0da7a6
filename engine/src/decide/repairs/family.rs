//! `RepairFamily` follows a plan for an orchestration and its descendants (invariant S26).
//!
//! A run has 200 payouts. 70 were refunded, and one was terminated. The plan names the 70. The run takes their failures back, and
//! sends each its part of the plan. The terminated payout is in no plan, so the run keeps its failure.
//!
//! A plan can be outdated when it arrives. So each orchestration checks it again, and otherwise gives its parent its old end.

use durahub_proto::Text;

use super::repair::{self, Goal, RepairRequest};
use crate::command::{RepairFamily, RepairOptions, RepairPlan, RepairWay};
use crate::decide::Plan;
use crate::decide::endings::generation_end::Ending;
use crate::decide::instances::start::execution_started;
use crate::event::failure;
use crate::read;
use crate::reply::{CommandResult, Rejection, Reply};
use crate::rerun::{Clearance, Rerun};
use crate::state::message::RewindMessage;
use crate::state::{InstanceKey, InstanceRecord, Phase};

pub(crate) fn repair_family(plan: &mut Plan<'_>, command: RepairFamily) -> CommandResult {
    let RepairFamily { at, plan: own, options, reason } = command;
    let record = plan.existing(&at)?;
    let is_done = follow(plan, &at, record, own, &options, reason);
    is_done.then_some(Reply::Done).ok_or(Rejection::InstanceChanged { instance: at.instance })
}

/// Handles the message of a parent that has followed its plan.
pub(crate) fn follow_parent(plan: &mut Plan<'_>, at: &InstanceKey, message: RewindMessage) {
    let RewindMessage { start, reason, options, plan: own, failure: known, .. } = message;
    let (Some(parent), Some(own)) = (start.parent, own) else { return };
    let mut links = message.earlier_link.into_iter().chain([message.previous_link]);
    let old = read::head(plan.view, at)
        .filter(|it| links.any(|link| it.is_child(parent.instance(), link)));
    let Some(mut record) = old else {
        // Unlike a rewind, this repair starts no child of which it knows nothing.
        let text = format!(
            "sub-orchestration {} was purged or replaced, so a repair cannot tell what it has done",
            at.instance
        );
        let details = known.map_or_else(|| failure("SubOrchestrationLost", text), |it| *it);
        return plan.fail_child(at.hub, &parent, details);
    };
    // The ancestors continue, so they were not undone.
    record.follow_parent(parent);
    record.leave_compensation();
    if !follow(plan, at, record.clone(), *own, &options.unwrap_or_default(), reason) {
        repair::report_to_parent(plan, at, record);
    }
}

/// Returns whether the orchestration goes on. Otherwise `plan` is unchanged.
fn follow(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    mut record: InstanceRecord,
    own: RepairPlan,
    options: &RepairOptions,
    reason: Option<Text>,
) -> bool {
    if record.generation() != own.generation {
        return false;
    }
    record.note_repair(own.time);
    if own.job > 0 {
        record.note_job(own.job);
    }
    match (own.way(), record.phase()) {
        (RepairWay::Continue, Phase::Failed) | (RepairWay::TakeBack, Phase::Active) => {
            let goal = Goal::Family(own.children.into_iter().map(|it| (it.number, it)).collect());
            let request = RepairRequest { goal, reason, options: Some(options), completes: None };
            repair::apply(plan, at, record, request).is_ok()
        }
        (RepairWay::StartOver, Phase::Failed | Phase::Cancelled)
            if record.has_completed_compensation() || record.is_handler() =>
        {
            let is_requested = own.is_requested || !record.is_handler();
            let rerun = if is_requested { Rerun::StartOver } else { Rerun::HandlerAgain };
            let clearance = plan.gate(at).pass(&record, rerun);
            clearance.map(|clearance| start_over(plan, at, record, options, clearance)).is_ok()
        }
        (RepairWay::AwaitStartOver, Phase::Active) => {
            plan.await_start_over(at, &record, own.children);
            true
        }
        _ => false,
    }
}

/// Gives an orchestration a new first turn. Unlike a restart, this keeps its parent and its old history.
///
/// The input is that of the last generation, because a handler undoes no step from before continue-as-new.
fn start_over(
    plan: &mut Plan<'_>,
    at: &InstanceKey,
    mut old: InstanceRecord,
    options: &RepairOptions,
    clearance: Clearance,
) {
    let unseen = if options.has_repair_turn { plan.unseen_events(at, &old) } else { Vec::new() };
    let (input, now) = (read::input(plan.view, at, &old), plan.stamp.now);
    plan.end_generation(at, &mut old, &Ending::Repair);
    plan.note_run(&mut old, Rerun::StartOver);
    let mut record = old.started_over(plan.next_generation(now), clearance);
    plan.ask_handled_instance(at, &mut record);
    let started = execution_started(at, &record, now, input);
    plan.add_to_inbox(at, &mut record, started);
    unseen.into_iter().for_each(|event| plan.add_to_inbox(at, &mut record, event));
    record.limit_time(plan.new_deadline(at, &record, plan.clock));
    plan.write(at, record);
}
