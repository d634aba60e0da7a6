//! Table of the encodings for the options of repairs, kept events, and the next attempts of activities.

use super::commands::{HUB, failure};
use super::{Entry, TIME, record};
use crate::InstanceKey;
use crate::command::{Repair, RepairOptions, StepResult};
use crate::event::SenderExtension;
use crate::read::{GetParent, ListFilter, ParentAnswer, TreeNode};
use crate::repair::{
    Compensation, GetNextAttempts, GetRepair, Hazards, NextAttemptsAnswer, RepairAnswer, StepGroup,
};
use crate::state::message::{ParentRef, RewindMessage, StartMessage};
use crate::state::{ChildRecord, JobSpec, MessageRecord, NextAttempt, StoredInstance};

pub(super) fn renewals_and_hazards() -> Vec<Entry> {
    let steps = || vec![Default::default()];
    vec![
        record(RepairOptions { renews_timers: true, ..Default::default() }, &["3801"]),
        record(
            StoredInstance { renewed_timers: [(1, 2)].into(), ..Default::default() },
            &["9a060408011002"],
        ),
        record(
            Hazards {
                kept_events: steps(),
                kept_failures: steps(),
                timed_out: steps(),
                forgotten_timers: steps(),
                earlier_repairs: steps(),
                ..Default::default()
            },
            &["0a00 1200 1a00 2200 2a00"],
        ),
        record(
            RepairAnswer {
                hazards: Some(Default::default()),
                keeps_failure: true,
                ..Default::default()
            },
            &["6200 6801"],
        ),
    ]
}

pub(super) fn records() -> Vec<Entry> {
    let (at, text) = (|| InstanceKey::new(HUB, "o1"), || Some("t".into()));
    let parent = || ParentRef { instance: "p".into(), ..Default::default() };
    let some_options = || Some(RepairOptions { shifts_timers: true, ..Default::default() });
    let options = RepairOptions {
        repeats_failed: true,
        shifts_timers: true,
        dropped_events: vec![Default::default()],
        forgotten_senders: vec!["c".into()],
        defers_children: true,
        deferred_at: Some(5),
        ..Default::default()
    };
    let completes = StepResult { step: 3, result: text() };
    let repair = Repair {
        options: some_options(),
        completes: Some(completes.clone()),
        ..Default::default()
    };
    let attempt = NextAttempt {
        name: "A".into(),
        input_hash: 5,
        result: text(),
        failure: Some(failure()),
        timer_id: Some(6),
        task_id: 7,
    };
    let instance = StoredInstance {
        kept_events: 2,
        keeps_results: true,
        kept_bytes: 9,
        dropped_events: 3,
        calls_since: Some(5),
        has_deferred_children: true,
        next_attempts: vec![Default::default()],
        ..Default::default()
    };
    let query = GetRepair {
        options: some_options(),
        now: TIME,
        since: 5,
        has_message: true,
        ..Default::default()
    };
    let group = StepGroup { further_instances: 4, ..Default::default() };
    let compensation =
        Compensation { before: vec![group.clone()], after: vec![Default::default()] };
    let answer = RepairAnswer {
        further_children: Some(Default::default()),
        senders: vec!["c".into()],
        parent: Some(parent()),
        compensation: Some(Default::default()),
        ..Default::default()
    };
    vec![
        record(options, &["0801 1001 1a00 220163 2801 3005"]),
        record(completes, &["0803 12030a0174"]),
        record(repair, &["2a00 32021001 3a07080312030a0174"]),
        record(
            attempt,
            &["0a0141 110500000000000000 1a030a0174 220a0a044f6f707312026e6f 2806 3007"],
        ),
        record(instance, &["b80502 c00501 c80505 d00501 da0500 e00509 e80503"]),
        record(query, &["0a00 2a021001 30959a97ece39fe7cb17 3805 4001"]),
        record(group, &["3804"]),
        record(compensation, &["0a023804 1200"]),
        record(answer, &["4200 4a0163 52050a01701200 5a00"]),
        record(JobSpec { options: some_options(), ..Default::default() }, &["0a021001 3a021001"]),
        record(
            RewindMessage { options: some_options(), ..Default::default() },
            &["0a020a00 1200 2a021001"],
        ),
        record(
            StartMessage { repaired_generations: vec![5], ..Default::default() },
            &["0a00 1a0105"],
        ),
        record(MessageRecord { sender: "c".into(), ..Default::default() }, &["ca020163"]),
        record(SenderExtension { sender: "c".into() }, &["8ab5180163"]),
        record(
            ChildRecord { deferred: Some(Box::default()), ..Default::default() },
            &["32060a020a001200"],
        ),
        record(TreeNode { parent: Some(parent()), ..Default::default() }, &["0a00 3a050a01701200"]),
        record(ListFilter { is_retrying: Some(true), ..Default::default() }, &["1001 a00101"]),
        record(GetParent { child: at(), parent: parent() }, &["0a06080712026f31 12050a01701200"]),
        record(ParentAnswer { status: Some(3), has_result: true }, &["0803 1001"]),
        record(GetNextAttempts { at: at() }, &["0a06080712026f31"]),
        record(
            NextAttemptsAnswer { steps: vec![3], timers: [(3, 4)].into() },
            &["0a0103 120408031004"],
        ),
    ]
}
