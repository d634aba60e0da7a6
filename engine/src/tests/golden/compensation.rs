//! Table of the encodings for compensations, the receipts of cancels, and unawaited activities.

use super::cancels::set;
use super::{Entry, record};
use crate::TaskRecord;
use crate::command::{CompleteTurn, CreateHub};
use crate::read::EndState;
use crate::repair::{Hazards, RepairAnswer, UndoneBy};
use crate::state::message::{
    MessageBody, StartMessage, TerminateChildrenMessage, TerminateMessage,
};
use crate::state::{
    Ancestors, CancelRecord, CancelRequest, EarlierChildren, EndRules, HandlerRef, JobSpec,
    MessageRecord, PostponedEnd, Receipt, StoredInstance, Unawaited,
};

pub(super) fn records() -> Vec<Entry> {
    let texts = || vec!["a".to_owned()];
    vec![
        record(
            PostponedEnd { event_id: 2, since: 3, is_cancelled: true, ..Default::default() },
            &["0a00 1002 1803 2001"],
        ),
        record(Ancestors { names: texts(), await_compensation: true }, &["0a0161 1001"]),
        record(
            Receipt {
                instance: "a".into(),
                generation: 2,
                share: 3,
                is_for_open_child: true,
                was_kept: true,
            },
            &["0a0161 1002 190300000000000000 2001 2801"],
        ),
        record(EarlierChildren { since: 1, carried: 2, open: 3 }, &["0801 1002 1803"]),
        record(
            Unawaited { carried: 1, since: 2, dropped: vec![3], dropped_count: 4 },
            &["0801 1002 1a0103 2004"],
        ),
        record(UndoneBy { instance: "a".into(), is_complete: true }, &["0a0161 1001"]),
        record(
            CancelRequest { follows_failure: true, undone_with: "a".into(), ..Default::default() },
            &["2001 2a0161"],
        ),
        record(
            CancelRecord {
                open_receipts: 8,
                unreported: 9,
                has_no_time_limit: true,
                ..Default::default()
            },
            &["0a00 410800000000000000 4809 5001"],
        ),
        record(
            HandlerRef { undoes: true, has_begun_step: true, ..Default::default() },
            &["1801 2001"],
        ),
        record(
            EndRules { compensation: texts(), former_handlers: texts(), ..Default::default() },
            &["2a0161 320161"],
        ),
        record(
            EndState {
                compensation_since: Some(5),
                earlier_handlers: texts(),
                undone_with: "a".into(),
                has_unawaited_activities: true,
                dropped_activities: 9,
                ..Default::default()
            },
            &["2805 320161 3a0161 4001 4809"],
        ),
        record(
            StoredInstance {
                compensation: set(),
                undone_with: "a".into(),
                ancestors: set(),
                has_begun_step: true,
                starts_no_handler: true,
                receipts: vec![Receipt::default()],
                earlier_children: set(),
                keeps_activities: true,
                unawaited: set(),
                waived_handlers: texts(),
                awaits_consent: true,
                ..Default::default()
            },
            &[
                "d206020a00 da060161 e20600 e80601 f00601 fa0600 820700 880701 920700 9a070161 a00701",
            ],
        ),
        record(
            MessageRecord { body: set().map(MessageBody::ReceiptReturned), ..Default::default() },
            &["920200"],
        ),
        record(
            MessageRecord { body: set().map(MessageBody::HandlerAsks), ..Default::default() },
            &["9a0200"],
        ),
        record(
            MessageRecord { body: set().map(MessageBody::HandlerMayRun), ..Default::default() },
            &["a20200"],
        ),
        record(StartMessage { ancestors: set(), ..Default::default() }, &["0a00 2200"]),
        record(
            TerminateMessage { receipt: set(), no_handler: true, ..Default::default() },
            &["2a00 3001"],
        ),
        record(
            TerminateChildrenMessage { receipt: set(), no_handler: true, ..Default::default() },
            &["0a021200 2200 2801"],
        ),
        record(TaskRecord { is_carried: true, ..Default::default() }, &["c00401"]),
        record(JobSpec { no_handler: true, ..Default::default() }, &["0a021001 4801"]),
        record(CompleteTurn { keeps_activities: true, ..Default::default() }, &["0a00 880101"]),
        record(
            CreateHub { settings: [("a".into(), "b".into())].into(), ..Default::default() },
            &["aa01060a0161120162"],
        ),
        record(
            Hazards {
                old_keys: vec![Default::default()],
                undone_with: "a".into(),
                ..Default::default()
            },
            &["4200 4a0161"],
        ),
        record(RepairAnswer { undone: set(), ..Default::default() }, &["7200"]),
    ]
}
