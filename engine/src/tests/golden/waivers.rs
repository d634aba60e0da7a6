//! Table of the encodings for waivers, the rule `once`, and the control of unawaited activities.

use super::cancels::set;
use super::commands::command;
use super::{Entry, record};
use crate::Command;
use crate::command::{ControlStep, Waive};
use crate::read::{DetailsAnswer, EndState, ListFilter, TreeNode, UnawaitedActivity};
use crate::repair::{GetRepair, RepairAnswer};
use crate::state::message::MessageBody;
use crate::state::{EndRules, HandlerRef, MessageRecord, StoredInstance};

pub(super) fn commands() -> Vec<Entry> {
    let waive = Waive { handled: "a".into(), ..Default::default() };
    vec![command(Command::Waive, waive, &["0801c20905 0a00 120161"])]
}

pub(super) fn records() -> Vec<Entry> {
    let text = || Some("a".to_owned());
    vec![
        record(
            StoredInstance { is_waived: true, hears_of_waiver: true, ..Default::default() },
            &["b00701 b80701"],
        ),
        record(StoredInstance { is_outdated: true, ..Default::default() }, &["c80701"]),
        record(
            MessageRecord { body: text().map(MessageBody::HandlerOutdated), ..Default::default() },
            &["b2020161"],
        ),
        record(HandlerRef { is_waived: true, ..Default::default() }, &["2801"]),
        record(
            MessageRecord { body: text().map(MessageBody::HandlerWaived), ..Default::default() },
            &["aa020161"],
        ),
        record(
            EndRules { once: [("a".into(), true)].into(), ..Default::default() },
            &["3a05 0a0161 1001"],
        ),
        record(
            EndState {
                is_waived: true,
                is_compensation: true,
                needs_person: true,
                ..Default::default()
            },
            &["5001 5801 6001"],
        ),
        record(ListFilter { is_due: Some(true), ..Default::default() }, &["1001 c201020801"]),
        record(
            TreeNode { has_work_to_drop: true, due_handler: text(), ..Default::default() },
            &["0a00 4001 4a0161"],
        ),
        record(
            GetRepair {
                has_obstacles: true,
                is_restart: true,
                is_copy: true,
                due_handler: text(),
                ..Default::default()
            },
            &["0a00 4801 5001 5801 620161"],
        ),
        record(RepairAnswer { lost_handler: text(), ..Default::default() }, &["7a0161"]),
        record(ControlStep { unawaited: set(), ..Default::default() }, &["4200"]),
        record(
            UnawaitedActivity { task_id: 2, name: "a".into(), scheduled: 4, ..Default::default() },
            &["0a00 1002 1a0161 2004"],
        ),
        record(
            DetailsAnswer { unawaited: vec![UnawaitedActivity::default()], ..Default::default() },
            &["32020a00"],
        ),
    ]
}
