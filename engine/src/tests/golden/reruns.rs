//! Table of the encodings for final stops, start-overs after a compensation, late results, lost steps and dropped events.

use super::cancels::set;
use super::{Entry, record};
use crate::EventExtension;
use crate::command::{CompleteActivity, CompleteTurn, RepairPlan, SendEvent, Start};
use crate::read::{FindQueuedEvents, QueuedEvent};
use crate::repair::{DiagnosedChild, Diagnosis, GetDiagnosis, GetRepair, Hazards};
use crate::state::message::{HandlerMessage, MessageBody, StartMessage, TakeBackMessage};
use crate::state::{
    ChildRecord, LateStop, MessageRecord, RepairTurn, RepeatedStep, StoredInstance, TimerRecord,
};

pub(super) fn records() -> Vec<Entry> {
    let instance = StoredInstance {
        run_since: 1,
        postponed_turn: set(),
        is_ended_by_event: true,
        omitted_bytes: 2,
        message_bytes: 3,
        dropped_from_history: vec![4],
        status_before_failure: Some(5),
        ..Default::default()
    };
    let take_back = TakeBackMessage { need: 4, reason: set(), ..Default::default() };
    let body = Some(MessageBody::TakeBack(TakeBackMessage::default()));
    let extension =
        EventExtension { has_changed_status: true, may_be_timer_part: true, ..Default::default() };
    vec![
        record(instance, &["a00801 aa0800 b00801 b80802 c00803 ca080104 d1080500000000000000"]),
        record(take_back, &["0a021200 1004 1a00 2200"]),
        record(MessageRecord { body, ..Default::default() }, &["d202060a0212001a00"]),
        record(extension, &["b0b51801 b8b51801"]),
        record(Start { checks_family: true, ..Default::default() }, &["1200 3001"]),
        record(CompleteTurn { message_bytes: 1, ..Default::default() }, &["0a00 a80101"]),
        record(CompleteActivity { task_id: Some(0), ..Default::default() }, &["0a00 3800"]),
        record(RepairPlan { is_requested: true, ..Default::default() }, &["3001"]),
        record(ChildRecord { start_over: set(), ..Default::default() }, &["4a00"]),
        record(
            LateStop { is_from_ancestor: true, is_deadline: true, ..Default::default() },
            &["1801 2001"],
        ),
        record(SendEvent { checks_family: true, ..Default::default() }, &["1200 4001"]),
        record(TimerRecord { may_be_part: true, ..Default::default() }, &["4801"]),
        record(
            RepairTurn { timeouts: vec![1], backoffs: vec![2], ..Default::default() },
            &["320101 3a0102"],
        ),
        record(RepeatedStep { name: "a".into(), ..Default::default() }, &["3a0161"]),
        record(StartMessage { run_since: 1, ..Default::default() }, &["0a00 3001"]),
        record(HandlerMessage { is_stopped: true, ..Default::default() }, &["0a00 1801"]),
        record(
            GetRepair { command_set: 15, is_reset: true, ..Default::default() },
            &["0a00 680f 7001"],
        ),
        record(Hazards { released: vec!["a".into()], ..Default::default() }, &["7a0161"]),
        record(GetDiagnosis { command_set: 15, ..Default::default() }, &["0a00 1a00 380f"]),
        record(Diagnosis { needs_request: true, ..Default::default() }, &["880101"]),
        record(DiagnosedChild { awaits_start_over: true, ..Default::default() }, &["1a00 5001"]),
        record(
            FindQueuedEvents { includes_stored: true, ..Default::default() },
            &["0a00 1200 1801"],
        ),
        record(
            QueuedEvent { is_stored: true, is_answered: true, ..Default::default() },
            &["2001 2801"],
        ),
    ]
}
