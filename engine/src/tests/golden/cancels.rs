//! Table of the encodings for cancels, deadlines and handlers.

use super::commands::{HUB, command};
use super::{Entry, record};
use crate::command::{Cancel, CopyEndRules, WithdrawActivities};
use crate::read::{EndState, StateAnswer};
use crate::repair::Hazards;
use crate::report::{Report, ReportEntry, ReportPayload};
use crate::state::message::{
    ChildResultMessage, HandlerMessage, MessageBody, TerminateChildrenMessage, TerminateMessage,
};
use crate::state::{
    CancelRecord, CancelRequest, ChildRecord, Deadline, EndRules, HandlerRef, JobSpec,
    MessageRecord, StoredInstance, TerminationCascade,
};
use crate::{Command, InstanceKey, TaskRecord};

/// A field that is set to a message with an entry of its own.
pub(super) fn set<T: Default>() -> Option<T> {
    Some(T::default())
}

pub(super) fn commands() -> Vec<Entry> {
    let at = || InstanceKey::new(HUB, "o1");
    vec![
        command(
            Command::Cancel,
            Cancel { at: at(), reason: Some("r".into()), grace: 3 },
            &["0801e2080d 0a06080712026f31 120172 1803"],
        ),
        command(
            Command::WithdrawActivities,
            WithdrawActivities { at: at(), generation: 2, activities: vec![3] },
            &["0801ea080d 0a06080712026f31 1002 1a0103"],
        ),
        command(
            Command::CopyEndRules,
            CopyEndRules { hub: HUB, rules: EndRules::default() },
            &["0801f20804 0807 1200"],
        ),
    ]
}

pub(super) fn records() -> Vec<Entry> {
    let request = CancelRequest {
        reason: Some("r".into()),
        is_deadline: true,
        until: 3,
        ..Default::default()
    };
    let entries = || vec![ReportEntry::default()];
    vec![
        record(request.clone(), &["0a0172 1001 1803"]),
        record(
            CancelRecord {
                request,
                since: 2,
                open_children: 3,
                open_handlers: 4,
                open_calls: 5,
                children_until: Some(6),
                unsent: vec![7],
                ..Default::default()
            },
            &["0a070a017210011803 1002 1803 2004 2805 3006 3a0107"],
        ),
        record(Deadline { since: 1, due: 2 }, &["0801 1002"]),
        record(
            HandlerRef { instance: "h".into(), status: 1, ..Default::default() },
            &["0a0168 1001"],
        ),
        record(
            HandlerMessage { handler: HandlerRef::default(), child: set(), is_stopped: false },
            &["0a00 1200"],
        ),
        record(
            EndRules {
                revision: 1,
                on_cancel: [("a".into(), "b".into())].into(),
                on_failure: [("c".into(), "d".into())].into(),
                deadlines: [("e".into(), 4)].into(),
                ..Default::default()
            },
            &["0801 12060a0161120162 1a060a0163120164 22050a01651004"],
        ),
        record(
            EndState {
                cancel: set(),
                deadline: set(),
                handler: set(),
                handler_of: set(),
                ..Default::default()
            },
            &["0a020a00 1200 1a00 2200"],
        ),
        record(
            Report {
                steps: entries(),
                events: entries(),
                omitted_steps: 3,
                omitted_events: 4,
                was_repaired: true,
                handler: set(),
            },
            &["0a00 1200 1803 2004 2a00 3001"],
        ),
        record(
            ReportEntry {
                depth: 1,
                members: "m".into(),
                payloads: vec![ReportPayload::default()],
                has_steps: true,
            },
            &["0801 12016d 1a00 2001"],
        ),
        record(ReportPayload { name: "n".into(), json: Some("1".into()) }, &["0a016e 120131"]),
        record(
            StoredInstance {
                cancel: set(),
                deadline: set(),
                handler: set(),
                handler_of: set(),
                earlier_handlers: vec!["h".into()],
                report_bytes: 6,
                ..Default::default()
            },
            &["a206020a00 aa0600 b20600 ba0600 c2060168 c80606"],
        ),
        record(
            MessageRecord { body: set().map(MessageBody::HandlerChanged), ..Default::default() },
            &["8a02020a00"],
        ),
        record(TerminationCascade { cancel: set(), ..Default::default() }, &["1200"]),
        record(TerminateMessage { cancel: set(), ..Default::default() }, &["2200"]),
        record(
            TerminateChildrenMessage { cancel: set(), ..Default::default() },
            &["0a021200 1a00"],
        ),
        record(ChildResultMessage { report: set(), ..Default::default() }, &["0a00 2200"]),
        record(ChildRecord { report: set(), ..Default::default() }, &["3a00"]),
        record(TaskRecord { is_cancelled: true, ..Default::default() }, &["b80401"]),
        record(JobSpec { grace: 8, ..Default::default() }, &["0a021001 4008"]),
        record(StateAnswer { end: set(), ..Default::default() }, &["1a00"]),
        record(
            Hazards { handlers: vec!["h".into()], has_deadline: true, ..Default::default() },
            &["320168 3801"],
        ),
    ]
}
