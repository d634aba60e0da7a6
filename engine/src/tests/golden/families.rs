//! Table of the encodings for the repair of families.

use super::cancels::set;
use super::commands::command;
use super::{Entry, record};
use crate::Command;
use crate::command::{AdvanceJob, PlannedChild, RepairFamily, RepairPlan};
use crate::repair::{DiagnosedChild, Diagnosis, GetDiagnosis, StepGroup};
use crate::state::message::RewindMessage;
use crate::state::{JobSpec, StoredInstance};

pub(super) fn commands() -> Vec<Entry> {
    let repair = RepairFamily { reason: Some("a".into()), ..Default::default() };
    vec![command(Command::RepairFamily, repair, &["0801ca090b 0a00 1200 1a00 22030a0161"])]
}

pub(super) fn records() -> Vec<Entry> {
    let children = vec![PlannedChild::default()];
    let diagnosis = Diagnosis {
        record: set(),
        is_match: true,
        is_compensation_handler: true,
        children: vec![DiagnosedChild::default()],
        has_completed_child: true,
        refusal: Some(1),
        runs_once: true,
        has_handled_failure: true,
        steps: vec![StepGroup::default()],
        earlier_steps: vec![StepGroup::default()],
        ..Default::default()
    };
    let child = DiagnosedChild {
        instance: "a".into(),
        number: 2,
        state: 1,
        has_message: true,
        ..Default::default()
    };
    vec![
        record(
            RepairPlan { way: 1, generation: 2, children, time: 3, job: 4, is_requested: false },
            &["0801 1002 1a021200 2003 2804"],
        ),
        record(PlannedChild { number: 1, ..Default::default() }, &["0801 1200"]),
        record(StoredInstance { last_repair: 1, ..Default::default() }, &["d00701"]),
        record(
            RewindMessage {
                plan: set(),
                failure: set(),
                earlier_link: set(),
                ..Default::default()
            },
            &["0a020a00 1200 3200 3a00 4200"],
        ),
        record(AdvanceJob { repaired: 1, ..Default::default() }, &["12040a021001 5801"]),
        record(JobSpec { starts_over: true, ..Default::default() }, &["0a021001 5001"]),
        record(
            GetDiagnosis { parent: set(), now: 4, filter: set(), ..Default::default() },
            &["0a00 12021200 1a00 2004 2a021001"],
        ),
        record(diagnosis, &["0a00 1001 1801 22021a00 2801 3001 3801 4001 4a00 5200"]),
        record(child, &["0a0161 1002 1a00 2001 2801"]),
    ]
}
