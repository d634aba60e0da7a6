//! Table of the encodings for repair turns, deferred attempts, waiting parents and late requests.

use super::cancels::set;
use super::{Entry, record};
use crate::EventExtension;
use crate::command::{CompleteTurn, RepairOptions, SendEvent};
use crate::read::{EndState, OpenSteps, RetryProgress, TreeNode};
use crate::repair::{DiagnosedChild, Diagnosis, Hazards, StepGroup};
use crate::state::message::{ChildRef, MessageBody, StartMessage};
use crate::state::{
    ChildRecord, HandlerRef, LateStop, MessageRecord, RepairTurn, RepeatedStep, Retry,
    StoredInstance, TimerRecord,
};

pub(super) fn records() -> Vec<Entry> {
    let groups = || vec![StepGroup::default()];
    let turn = RepairTurn {
        steps: vec![RepeatedStep::default()],
        sequence: 2,
        is_after_bug: true,
        needs_reported_end: true,
        is_overtaken: true,
        ..Default::default()
    };
    let step = RepeatedStep {
        id: 1,
        name_hash: 2,
        input_hash: 3,
        turn: 4,
        failure: set(),
        attempts: 6,
        name: String::new(),
    };
    let instance = StoredInstance {
        reports_ends: true,
        unanswered_timer: Some(1),
        overtaken_below: 2,
        repair_turn: set(),
        ..Default::default()
    };
    let diagnosis = Diagnosis {
        causes: groups(),
        refusal_with_children: Some(1),
        handled_failures: groups(),
        later_steps: groups(),
        arrivals: groups(),
        events: groups(),
        ..Default::default()
    };
    let child = DiagnosedChild {
        has_delayed_failure: true,
        is_earlier: true,
        may_be_retried: true,
        ..Default::default()
    };
    let continues = Some(MessageBody::ChildContinues(ChildRef::default()));
    let compensations = [("a".into(), HandlerRef::default())].into();
    vec![
        record(turn, &["0a00 1002 1801 2001 2801"]),
        record(step, &["0801 110200000000000000 190300000000000000 2004 2a00 3006"]),
        record(instance, &["e80701 f207020801 f80702 820800"]),
        record(StoredInstance { lacks_requests: true, ..Default::default() }, &["880801"]),
        record(diagnosis, &["5a00 6001 6a00 7200 7a00 820100"]),
        record(child, &["1a00 3801 4001 4801"]),
        record(CompleteTurn { reports_ends: true, ..Default::default() }, &["0a00 980101"]),
        record(RepairOptions { has_repair_turn: true, ..Default::default() }, &["4001"]),
        record(
            EventExtension { early_end: 1, turn: 2, ..Default::default() },
            &["a0b51801 a8b51802"],
        ),
        record(Retry { is_held: true, ..Default::default() }, &["1a00 2801"]),
        record(RetryProgress { is_held: true, ..Default::default() }, &["2001"]),
        record(TimerRecord { later_steps: 1, ..Default::default() }, &["4001"]),
        record(ChildRecord { delayed_failure: set(), ..Default::default() }, &["4200"]),
        record(MessageRecord { body: continues, ..Default::default() }, &["ba0200"]),
        record(StartMessage { first_generation: 1, ..Default::default() }, &["0a00 2801"]),
        record(OpenSteps { compensations, ..Default::default() }, &["62030a0161"]),
    ]
}

pub(super) fn late_requests() -> Vec<Entry> {
    let instance =
        StoredInstance { late_stop: set(), events_of_handler: Some(1), ..Default::default() };
    let node = TreeNode {
        has_failed: true,
        is_below_handler: true,
        is_final_child: true,
        takes_late_stop: true,
        ..Default::default()
    };
    vec![
        record(LateStop { time: 1, is_cancellation: true, ..Default::default() }, &["0801 1001"]),
        record(instance, &["da0700 e207020801"]),
        record(
            Hazards {
                late_stop: "a".into(),
                late_events: vec![StepGroup::default()],
                ..Default::default()
            },
            &["520161 5a00"],
        ),
        record(node, &["0a00 5001 5801 6001 6801"]),
        record(EndState { late_stop: set(), ..Default::default() }, &["6a00"]),
        record(SendEvent { is_kept_after_end: true, ..Default::default() }, &["1200 3801"]),
    ]
}
