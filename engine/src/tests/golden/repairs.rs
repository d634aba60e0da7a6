//! Table of the encodings for repairs, holds and the index of children.

use durahub_proto::own;

use super::commands::{HUB, command, failure, turn};
use super::{Entry, TIME, record};
use crate::command::{AdvanceJob, ControlStep, HoldTurn, IndexChildren, Repair, Revision};
use crate::read::{
    ChildrenAnswer, CountsAnswer, EarlierGenerations, GetChildren, ListFilter, TextCondition,
    TextPattern, TreeNode, TreeNodeRef,
};
use crate::repair::{ChildCheck, GetRepair, RepairAnswer, StepGroup, StepRef};
use crate::state::message::{MessageBody, ParentRef, RewindMessage, TerminateChildrenMessage};
use crate::state::{
    ChildIndex, EarlierExecution, Hold, Intervention, JobSpec, MessageRecord, SkippedInstance,
    StoredInstance, WorkLimit,
};
use crate::{Command, InstanceKey};

fn step() -> StepRef {
    StepRef { number: Some(3), name: "A".into() }
}

const REVISION: Revision = Revision { generation: 1 << 40, history_events: 9 };

pub(super) fn commands() -> Vec<Entry> {
    let (hub, instance, text) = (HUB, || "o1".to_owned(), || Some("t".into()));
    let repair = Repair {
        hub,
        instance: instance(),
        step: Some(step()),
        reason: text(),
        revision: REVISION,
        options: None,
        completes: None,
    };
    let control = ControlStep {
        event_hash: 0,
        unawaited: None,
        hub,
        instance: instance(),
        generation: 5,
        step: 3,
        control: 2,
        result: text(),
        failure: Some(failure()),
    };
    vec![
        command(
            Command::Repair,
            repair,
            &["0801f2061d 0807 12026f31 1a050803120141 22030a0174 2a09088080808080201009"],
        ),
        command(
            Command::ControlStep,
            control,
            &["0801fa061d 0807 12026f31 1805 2003 2802 32030a0174 3a0a0a044f6f707312026e6f"],
        ),
        command(
            Command::HoldTurn,
            HoldTurn { turn: turn(), failure: failure(), is_bug: false },
            &[
                "0801820733 0a25080712026f311880808080802020ac0228808080808040300238959a97ece39fe7cb174003 120a0a044f6f707312026e6f",
            ],
        ),
        command(Command::IndexChildren, IndexChildren { partitions: 8 }, &["08018a0702 0808"]),
    ]
}

pub(super) fn records() -> Vec<Entry> {
    let (at, id) = (InstanceKey::new(HUB, "o1"), || "o1".to_owned());
    let earlier = EarlierExecution {
        generation: 5,
        execution_id: "e".into(),
        status: 3,
        ended: TIME,
        history_events: 9,
        history_bytes: 99,
        ..Default::default()
    };
    let (hold, intervention) = (
        Hold { since: TIME, failure: failure(), ..Default::default() },
        Intervention { step: 3, control: 1, time: TIME },
    );
    let instance = StoredInstance {
        earlier: vec![Default::default()],
        first_generation: Some(0),
        hold: Some(Box::default()),
        is_counted_as_held: true,
        interventions: vec![Default::default()],
        ..Default::default()
    };
    let parent = EarlierGenerations { instance: id(), first: 2, current: 5, created: TIME };
    let children = GetChildren { hub: HUB, parent: parent.clone(), after: "c".into() };
    let terminate = TerminateChildrenMessage {
        children: children.clone(),
        output: Some("t".into()),
        cancel: None,
        ..Default::default()
    };
    let body = Some(MessageBody::TerminateChildren(Default::default()));
    let query = GetRepair {
        at: at.clone(),
        step: Some(step()),
        parent: Some(ParentRef::default()),
        need: 2,
        ..Default::default()
    };
    let group = StepGroup {
        effect: 3,
        kind: 1,
        name: "A".into(),
        count: 2,
        instance: id(),
        number: 4,
        further_instances: 0,
    };
    let answer = RepairAnswer {
        revision: Some(REVISION),
        refusal: Some(5),
        steps: vec![Default::default()],
        children: vec![Default::default()],
        starts_again: true,
        step: Some(0),
        execution_id: "e".into(),
        ..Default::default()
    };
    let refused = vec![SkippedInstance { instance: id(), reason: 11 }];
    let pattern = TextPattern { parts: vec!["a".into()], ignores_case: true };
    let condition = TextCondition { field: 4, tag: "k".into(), patterns: vec![pattern.clone()] };
    vec![
        record(step(), &["0803 120141"]),
        record(REVISION, &["08808080808020 1009"]),
        record(earlier, &["0805 120165 1803 20959a97ece39fe7cb17 2809 3063"]),
        record(hold, &["08959a97ece39fe7cb17 120a0a044f6f707312026e6f"]),
        record(intervention, &["0803 1001 18959a97ece39fe7cb17"]),
        record(instance, &["820500 880500 9205021200 980501 a20500"]),
        record(ChildIndex { through: Some(at), partitions: 8 }, &["0a06080712026f31 1008"]),
        record(parent.clone(), &["0a026f31 1002 1805 20959a97ece39fe7cb17"]),
        record(children, &["0807 12120a026f311002180520959a97ece39fe7cb17 1a0163"]),
        record(
            ChildrenAnswer { children: vec![TreeNodeRef::root(id())], next: Some(id()) },
            &["0a060a026f311a00 12026f31"],
        ),
        record(
            TreeNode { earlier: Some(parent), ..Default::default() },
            &["0a00 32120a026f311002180520959a97ece39fe7cb17"],
        ),
        record(terminate, &["0a19080712120a026f311002180520959a97ece39fe7cb171a0163 12030a0174"]),
        record(
            MessageRecord { body, partition: 8, ..Default::default() },
            &["8202040a021200 c00208"],
        ),
        record(RewindMessage { need: Some(0), ..Default::default() }, &["0a020a00 1200 2000"]),
        record(query.clone(), &["0a06080712026f31 12050803120141 1a021200 2002"]),
        record(group.clone(), &["0803 1001 1a0141 2002 2a026f31 3004"]),
        record(
            ChildCheck { query, step: group },
            &["0a150a06080712026f31120508031201411a0212002002 120f080310011a014120022a026f313004"],
        ),
        record(answer, &["0a09088080808080201009 1005 1a00 22060a020a001200 2801 3000 3a0165"]),
        record(
            AdvanceJob { repairs: true, refused, ..Default::default() },
            &["12040a021001 4001 4a060a026f31100b"],
        ),
        record(
            JobSpec { action: 8, step: "A".into(), ..Default::default() },
            &["0a021001 1008 320141"],
        ),
        record(ListFilter { is_held: Some(true), ..Default::default() }, &["1001 880101"]),
        record(
            ListFilter { texts: vec![condition.clone()], jobs: vec![2], ..Default::default() },
            &["1001 92010c080412016b1a050a01611001 9a010102"],
        ),
        record(
            WorkLimit {
                id: 1,
                settings: own::Limit { resumes_with: Some(5), ..Default::default() },
            },
            &["0801 12024005"],
        ),
        record(condition, &["0804 12016b 1a050a01611001"]),
        record(pattern, &["0a0161 1001"]),
        record(AdvanceJob { marks_instances: true, ..Default::default() }, &["12040a021001 5001"]),
        record(StoredInstance { last_job: 2, ..Default::default() }, &["a80502"]),
        record(CountsAnswer { held: 3, ..Default::default() }, &["0a00 2003"]),
    ]
}
