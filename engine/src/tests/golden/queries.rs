//! Table of the encodings of queries and their responses. Nodes with different versions exchange them during an
//! upgrade.

use durahub_proto::wire;

use super::commands::target;
use super::{Entry, record};
use crate::read::query::{
    EntityAnswer, GetEntity, GetHead, GetHistoryPart, GetHubUsage, GetListedStates, GetState,
    GetTreeNodes, HeadAnswer, HistoryPartAnswer, HubUsage, ListEntities, ListInstances, ListLocks,
    ListedStates, LocksAnswer, StateAnswer, TreeNodesAnswer,
};
use crate::read::{
    EntityListFilter, EntityLock, EntitySlice, HistoryPart, ListFilter, ListOrder, ListSlice,
    ListedEntity, LockParty, OpenActivity, OpenCall, OpenSteps, RepeatedFailure, TreeNode,
    TreeNodeRef,
};
use crate::state::StoredInstance;
use crate::state::message::ChildRef;
use crate::{InstanceKey, ListCursor};

fn at() -> InstanceKey {
    InstanceKey::new(1, "o1")
}

fn cursor() -> ListCursor {
    ListCursor { time: -5, instance: "o1".into() }
}

fn list() -> ListFilter {
    let statuses = [wire::OrchestrationStatus::Completed, wire::OrchestrationStatus::Failed];
    ListFilter {
        hub: 1,
        order: ListOrder::Ended.into(),
        statuses: statuses.map(i32::from).to_vec(),
        from: Some(2),
        before: Some(3),
        prefix: "o".into(),
        name: "O".into(),
        tags: [("t".to_owned(), "v".to_owned())].into(),
        parent: "p".into(),
        updated_before: Some(4),
        ..Default::default()
    }
}

fn open_activity() -> OpenActivity {
    OpenActivity { number: 1, name: "A".into(), since: 2, task_id: None }
}

fn open_call() -> OpenCall {
    OpenCall { request_id: "r".into(), entity: "@a@1".into(), operation: "add".into(), since: 2 }
}

fn repeated_failure() -> RepeatedFailure {
    let (error_type, error_message) = ("E".into(), "m".into());
    RepeatedFailure { name: "A".into(), count: 2, error_type, error_message }
}

fn open_steps() -> OpenSteps {
    OpenSteps {
        activities: vec![open_activity()],
        timers: vec![3],
        children: vec!["c".into()],
        calls: vec![open_call()],
        turn_since: Some(4),
        suspended_since: Some(5),
        suspension_reason: "s".into(),
        failures: Some(repeated_failure()),
        ..Default::default()
    }
}

fn entity_list() -> EntityListFilter {
    EntityListFilter {
        hub: 1,
        prefix: "@a@".into(),
        from: Some(2),
        to: Some(3),
        include_stateless: true,
        include_states: true,
    }
}

fn metadata() -> wire::EntityMetadata {
    wire::EntityMetadata { instance_id: "@a@1".into(), ..Default::default() }
}

fn state() -> StateAnswer {
    let state = wire::OrchestrationState { instance_id: "o1".into(), ..Default::default() };
    StateAnswer { state: Some(state), ..Default::default() }
}

fn party() -> LockParty {
    LockParty { instance: "o1".into(), section: "s".into(), since: 4 }
}

fn lock() -> EntityLock {
    EntityLock {
        entity: "@a@1".into(),
        owner: Some(party()),
        waiting: 1,
        first: vec![party()],
        operations: 2,
    }
}

fn tree_node_ref() -> TreeNodeRef {
    let link = ChildRef { generation: 1, number: 2 };
    TreeNodeRef { instance: "o1".into(), parent: Some("p".into()), link }
}

fn tree_node() -> TreeNode {
    TreeNode {
        target: target(),
        ended: true,
        children: vec![tree_node_ref()],
        more: Some(5),
        terminating: true,
        ..Default::default()
    }
}

fn part() -> HistoryPart {
    HistoryPart { events: vec![vec![8, 1].into(), vec![8, 2].into()], next: 7 }
}

fn listed() -> ListedEntity {
    ListedEntity { cursor: cursor(), entity: metadata() }
}

/// Returns the table entries for all queries and responses.
pub(crate) fn table() -> Vec<Entry> {
    let instance = StoredInstance { name: "N".into(), ..Default::default() };
    vec![
        record(at(), &["0801 12026f31"]),
        record(cursor(), &["08fbffffffffffffffff01 12026f31"]),
        record(GetHead { at: at(), steps: true }, &["0a06080112026f31", "0a06080112026f31 1001"]),
        record(
            HeadAnswer { record: Some(instance), steps: Some(open_steps()) },
            &[
                "0a0312014e",
                "0a0312014e 12350a07080112014118021201031a016322100a01721204406140311a036164642002280430053a0173420b0a014110021a014522016d",
            ],
        ),
        record(
            open_steps(),
            &[
                "0a0708011201411802 120103 1a0163 22100a01721204406140311a036164642002 2804 3005 3a0173 420b0a014110021a014522016d",
            ],
        ),
        record(
            OpenSteps { newest_timer: 9, event_without_step: "e".into(), ..Default::default() },
            &["4809 520165"],
        ),
        record(open_activity(), &["0801 120141 1802"]),
        record(open_call(), &["0a0172 120440614031 1a03616464 2002"]),
        record(repeated_failure(), &["0a0141 1002 1a0145 22016d"]),
        record(
            GetState { at: at(), payloads: true, limit: 9 },
            &["0a06080112026f31 1001", "0a06080112026f31 1001 1809"],
        ),
        record(
            StateAnswer { too_large: Some(9), ..state() },
            &["0a040a026f31", "0a040a026f31 1009"],
        ),
        record(
            list(),
            &[
                "0801 1002 1a020103 2002 2803 32016f",
                "0801 1002 1a020103 2002 2803 32016f 3a014f",
                "0801 1002 1a020103 2002 2803 32016f 3a014f 42060a0174120176",
                "0801 1002 1a020103 2002 2803 32016f 3a014f 42060a0174120176 4a0170",
                "0801 1002 1a020103 2002 2803 32016f 3a014f 42060a0174120176 4a0170 5004",
            ],
        ),
        record(
            ListInstances { list: list(), after: Some(cursor()), limit: 9, newest_first: true },
            &[
                "0a0f080110021a0201032002280332016f 120f08fbffffffffffffffff0112026f31 1809",
                "0a12080110021a0201032002280332016f3a014f 120f08fbffffffffffffffff0112026f31 1809",
                "0a1a080110021a0201032002280332016f3a014f42060a0174120176 120f08fbffffffffffffffff0112026f31 1809",
                "0a1d080110021a0201032002280332016f3a014f42060a01741201764a0170 120f08fbffffffffffffffff0112026f31 1809",
                "0a1f080110021a0201032002280332016f3a014f42060a01741201764a01705004 120f08fbffffffffffffffff0112026f31 1809 2001",
            ],
        ),
        record(
            ListSlice {
                cursors: vec![cursor()],
                reached: Some(cursor()),
                rows: 3,
                newest_first: true,
            },
            &[
                "0a0f08fbffffffffffffffff0112026f31 120f08fbffffffffffffffff0112026f31 1803",
                "0a0f08fbffffffffffffffff0112026f31 120f08fbffffffffffffffff0112026f31 1803 2001",
            ],
        ),
        record(
            GetListedStates {
                list: list(),
                cursors: vec![cursor()],
                payloads: true,
                excerpts: false,
            },
            &[
                "0a0f080110021a0201032002280332016f 120f08fbffffffffffffffff0112026f31 1801",
                "0a12080110021a0201032002280332016f3a014f 120f08fbffffffffffffffff0112026f31 1801",
                "0a1a080110021a0201032002280332016f3a014f42060a0174120176 120f08fbffffffffffffffff0112026f31 1801",
                "0a1d080110021a0201032002280332016f3a014f42060a01741201764a0170 120f08fbffffffffffffffff0112026f31 1801",
                "0a1f080110021a0201032002280332016f3a014f42060a01741201764a01705004 120f08fbffffffffffffffff0112026f31 1801",
            ],
        ),
        record(
            ListedStates { states: vec![state(), StateAnswer::default()] },
            &["0a060a040a026f31 0a00"],
        ),
        record(
            GetHistoryPart { at: at(), generation: 1, from: 2, end: 3, bytes: 300 },
            &["0a06080112026f31 1001 1802 2003 28ac02"],
        ),
        record(part(), &["0a020801 0a020802 1007"]),
        record(HistoryPartAnswer { part: Some(part()) }, &["0a0a0a0208010a0208021007"]),
        record(GetEntity { at: at(), state: true }, &["0a06080112026f31 1001"]),
        record(EntityAnswer { entity: Some(metadata()) }, &["0a060a0440614031"]),
        record(entity_list(), &["0801 1203406140 1802 2003 2801 3001"]),
        record(
            ListEntities { list: entity_list(), after: Some(cursor()), limit: 9 },
            &["0a0f080112034061401802200328013001 120f08fbffffffffffffffff0112026f31 1809"],
        ),
        record(listed(), &["0a0f08fbffffffffffffffff0112026f31 12060a0440614031"]),
        record(
            EntitySlice { entities: vec![listed()], reached: Some(cursor()), rows: 3 },
            &[
                "0a190a0f08fbffffffffffffffff0112026f3112060a0440614031 120f08fbffffffffffffffff0112026f31 1803",
            ],
        ),
        record(
            ListLocks { hub: 1, prefix: "@a@".into(), after: "@a@1".into(), limit: 9 },
            &["0801 1203406140 1a0440614031 2009"],
        ),
        record(party(), &["0a026f31 120173 1804"]),
        record(lock(), &["0a0440614031 12090a026f311201731804 1801 22090a026f311201731804 2802"]),
        record(
            LocksAnswer { locks: vec![lock()] },
            &["0a200a044061403112090a026f311201731804180122090a026f3112017318042802"],
        ),
        record(
            GetTreeNodes { hub: 1, known: vec![tree_node_ref()], from: 3, in_parts: true },
            &[
                "0801 120d0a026f311201701a0408011002",
                "0801 120d0a026f311201701a0408011002 1803 2001",
            ],
        ),
        record(tree_node_ref(), &["0a026f31 120170 1a0408011002"]),
        record(
            tree_node(),
            &[
                "0a0b0a026f3110808080808020 1001 1a0d0a026f311201701a0408011002",
                "0a0b0a026f3110808080808020 1001 1a0d0a026f311201701a0408011002 2005",
                "0a0b0a026f3110808080808020 1001 1a0d0a026f311201701a0408011002 2005 2801",
            ],
        ),
        record(
            TreeNodesAnswer { seen: vec![tree_node()], covered: Some(1) },
            &[
                "0a1e0a0b0a026f311080808080802010011a0d0a026f311201701a0408011002",
                "0a200a0b0a026f311080808080802010011a0d0a026f311201701a04080110022005 1001",
                "0a220a0b0a026f311080808080802010011a0d0a026f311201701a040801100220052801 1001",
            ],
        ),
        record(GetHubUsage { hub: 1 }, &["0801"]),
        record(HubUsage { has_instances: true }, &["0801"]),
    ]
}
