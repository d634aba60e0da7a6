//! Reads an orchestration and its direct children, so that a caller can walk through a tree of orchestrations.

use std::ops::ControlFlow;

use durahub_proto::wire::OrchestrationStatus;
use durahub_proto::wire::history_event::EventType;
use prost::Message as _;

use super::history::last_row;
use super::{
    EarlierGenerations, due_handler, earlier_generations, end_rules_of, has_work_to_drop, head,
};
use crate::command::PurgeTarget;
use crate::event::event_type;
use crate::state::message::{ChildRef, ParentRef};
use crate::state::tables::CHILDREN;
use crate::state::{InstanceKey, InstanceRecord};
use crate::view::View;

/// Identifies an orchestration in a tree.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TreeNodeRef {
    /// Instance id of the orchestration.
    #[prost(string, tag = "1")]
    pub instance: String,
    /// Instance id of the parent. Unset for the root of the tree.
    #[prost(string, optional, tag = "2")]
    pub parent: Option<String>,
    /// Identifies the orchestration among the children of its parent. The record of the orchestration contains the same
    /// value, unless another orchestration now uses the instance id.
    #[prost(message, required, tag = "3")]
    pub link: ChildRef,
}

impl TreeNodeRef {
    /// Creates a reference to the root of a tree.
    pub fn root(instance: String) -> TreeNodeRef {
        TreeNodeRef { instance, parent: None, link: ChildRef::default() }
    }
}

/// An orchestration in a tree.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TreeNode {
    /// Id and current generation of the orchestration.
    #[prost(message, required, tag = "1")]
    pub target: PurgeTarget,
    /// Whether the orchestration has ended.
    #[prost(bool, tag = "2")]
    pub ended: bool,
    /// Children that the current generation has started. Some of them may no longer exist.
    #[prost(message, repeated, tag = "3")]
    pub children: Vec<TreeNodeRef>,
    /// Set if the list of children is truncated: the number of the first omitted child.
    #[prost(uint64, optional, tag = "4")]
    pub more: Option<u64>,
    /// True in two cases: the orchestration is active and its termination was requested, or a recursive termination has
    /// ended it. In the second case its descendants may still be running.
    #[prost(bool, tag = "5")]
    pub terminating: bool,
    /// Set if the orchestration has had earlier generations. [`GetChildren`](super::GetChildren) finds their children.
    #[prost(message, optional, tag = "6")]
    pub earlier: Option<EarlierGenerations>,
    /// The parent of the orchestration.
    #[prost(message, optional, tag = "7")]
    pub parent: Option<ParentRef>,
    /// Whether a termination would drop an activity that the orchestration has not awaited.
    #[prost(bool, tag = "8")]
    pub has_work_to_drop: bool,
    /// Set while a compensation is due: the id of its handler, which can be this orchestration.
    #[prost(string, optional, tag = "9")]
    pub due_handler: Option<String>,
    /// Whether the orchestration has failed.
    #[prost(bool, tag = "10")]
    pub has_failed: bool,
    /// Whether this is a descendant of a handler.
    #[prost(bool, tag = "11")]
    pub is_below_handler: bool,
    /// Whether this is a child that its parent must not start again: it has the rule `once`, or a client has stopped it.
    #[prost(bool, tag = "12")]
    pub is_final_child: bool,
    /// Whether a termination would keep repairs from continuing the orchestration.
    #[prost(bool, tag = "13")]
    pub takes_late_stop: bool,
    /// Whether the orchestration keeps runs that it has replaced.
    #[prost(bool, tag = "14")]
    pub has_replaced_runs: bool,
}

/// Returns an orchestration and its children, beginning with the child number `from`. The list of children ends when it
/// has reached `bytes` bytes. Returns `None` if the orchestration no longer exists or if another orchestration now uses
/// its id.
pub fn tree_node(
    view: &dyn View,
    hub: u32,
    known: &TreeNodeRef,
    from: u64,
    bytes: Option<usize>,
) -> Option<TreeNode> {
    let at = InstanceKey::new(hub, known.instance.clone());
    let record = head(view, &at)?;
    if let Some(parent) = &known.parent
        && !record.is_child(parent, known.link)
    {
        return None;
    }
    let generation = record.generation();
    let target = PurgeTarget { instance: at.instance.clone(), generation };
    let ended = record.is_terminal();
    let terminating = if ended {
        was_terminated_recursively(view, &at, &record)
    } else {
        record.is_being_terminated()
    };
    let earlier = earlier_generations(view, &at, &record);
    let mut seen = TreeNode {
        target,
        ended,
        children: Vec::new(),
        more: None,
        terminating,
        earlier,
        parent: record.parent_ref(),
        has_work_to_drop: has_work_to_drop(view, &at, &record),
        due_handler: due_handler(view, &at, &record).cloned(),
        has_failed: record.status() == OrchestrationStatus::Failed,
        takes_late_stop: record.takes_late_stop(false),
        has_replaced_runs: !record.earlier().replaced_runs().is_empty(),
        is_below_handler: record.parent().is_some() && record.handler_of().is_some(),
        is_final_child: record.parent().is_some()
            && (record.is_stopped_by_client()
                || end_rules_of(view, hub).is_some_and(|rules| rules.runs_once(&record))),
    };
    let mut size = 0;
    let children = CHILDREN.with((&at, generation)).from((&at, generation, from));
    children.visit(view, |item, child| {
        if bytes.is_some_and(|bytes| size >= bytes) {
            seen.more = Some(item.number);
            return ControlFlow::Break(());
        }
        let link = child.link(&item);
        let child = TreeNodeRef { instance: child.instance, parent: Some(item.at.instance), link };
        size += child.encoded_len();
        seen.children.push(child);
        ControlFlow::Continue(())
    });
    Some(seen)
}

/// Whether an ended orchestration was terminated together with its descendants. The events of the last turn tell this.
fn was_terminated_recursively(view: &dyn View, at: &InstanceKey, record: &InstanceRecord) -> bool {
    record.status() == OrchestrationStatus::Terminated
        && last_row(view, at, record).any(|event| match event_type(&event) {
            Some(EventType::ExecutionTerminated(terminated)) => terminated.recurse,
            _ => false,
        })
}
