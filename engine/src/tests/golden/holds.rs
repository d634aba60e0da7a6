//! Table of the encodings for held bugs, kept generations and resets to the end.

use bytes::Bytes;

use super::cancels::set;
use super::{Entry, record};
use crate::command::{CompleteTurn, ControlStep, HoldTurn, RepairOptions};
use crate::read::{
    FindQueuedEvents, GetHeldTurn, GetHolds, HeldTurnAnswer, HoldGroup, HoldsAnswer, ListNotes,
    QueuedEvent, QueuedEventsAnswer, StateAnswer,
};
use crate::repair::Hazards;
use crate::state::{EarlierExecution, Hold, StoredInstance};

pub(super) fn records() -> Vec<Entry> {
    let group = HoldGroup {
        name: "n".into(),
        error_type: "t".into(),
        count: 3,
        instance: "i".into(),
        error_message: "m".into(),
        is_bug: true,
    };
    let turn = HeldTurnAnswer {
        new_events: vec![Bytes::new()],
        history_events: 2,
        execution_id: "e".into(),
    };
    let kept_generations = vec![EarlierExecution::default()];
    vec![
        record(HoldTurn { is_bug: true, ..Default::default() }, &["0a00 1200 1801"]),
        record(Hold { is_bug: true, is_indexed: true, ..Default::default() }, &["1200 1801 2001"]),
        record(StateAnswer { hold: set(), ..Default::default() }, &["2a021200"]),
        record(ListNotes { hold: set(), ..Default::default() }, &["22021200"]),
        record(
            Hazards {
                continued_children: vec!["a".into()],
                may_leave_descendants: true,
                dropped_activities: 1,
                ..Default::default()
            },
            &["620161 6801 7001"],
        ),
        record(GetHolds { hub: 1 }, &["0801"]),
        record(HoldsAnswer { groups: vec![HoldGroup::default()] }, &["0a00"]),
        record(group, &["0a016e 120174 1803 220169 2a016d 3001"]),
        record(GetHeldTurn { now: 2, ..Default::default() }, &["0a00 1002"]),
        record(turn, &["0a00 1002 1a0165"]),
        record(FindQueuedEvents::default(), &["0a00 1200"]),
        record(QueuedEventsAnswer { events: vec![QueuedEvent::default()] }, &["0a00"]),
        record(
            QueuedEvent { number: 1, hash: 2, is_in_backlog: true, ..Default::default() },
            &["0801 110200000000000000 1801"],
        ),
        record(
            ControlStep { control: 4, event_hash: 1, ..Default::default() },
            &["2804 490100000000000000"],
        ),
        record(
            CompleteTurn { kept_generations: Some(3), ..Default::default() },
            &["0a00 a201020803"],
        ),
        record(StoredInstance { kept_generations, ..Default::default() }, &["920800"]),
        record(RepairOptions { to_end: true, ..Default::default() }, &["4801"]),
    ]
}
