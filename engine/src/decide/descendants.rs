//! Reaches the children of earlier generations (R2.51).
//!
//! A parent has records only for the children of its current generation, so that an eternal orchestration does not grow.
//! Instead, the partition of each child has an index by parent. `IndexChildren` builds this index. A partition has none
//! before the first of these commands, so replicas of older versions have the same rows until all nodes are upgraded.

use super::Plan;
use super::terminate::terminate_by_message;
use crate::Event;
use crate::command::IndexChildren;
use crate::read::{self, GetChildren, Query as _};
use crate::reply::{CommandResult, Reply};
use crate::state::message::{MessageBody, ParentRef, TerminateChildrenMessage, TerminateMessage};
use crate::state::tables::{CHILD_INDEX, INSTANCES};
use crate::state::{ChildIndex, InstanceKey, InstanceRecord, TerminationCascade};
use crate::view::{MeteredView, continue_if};

/// Maximum number of records that one command reads.
const RECORDS: usize = 128;

pub(super) fn index_children(plan: &mut Plan<'_>, command: IndexChildren) -> CommandResult {
    let after = match CHILD_INDEX.get(plan.view, ()) {
        Some(ChildIndex { through: None, .. }) => return Ok(Reply::Progress { done: true }),
        index => index.and_then(|index| index.through),
    };
    let mut records = Vec::new();
    INSTANCES.with(()).after(after).visit(plan.view, |at, record| {
        records.push((at, record));
        continue_if(records.len() < RECORDS)
    });
    let mut through = records.get(RECORDS - 1).map(|(at, _)| at.clone());
    let (mut children, metered) = (Vec::new(), MeteredView::new(plan.view));
    for (at, record) in records {
        children.extend(record.parent_instance().map(|parent| (parent.to_owned(), at.clone())));
        if record.first_generation.is_none()
            && read::has_earlier_generations(&metered, &at, &record)
        {
            let record = Box::new(InstanceRecord { first_generation: Some(0), ..record });
            plan.push(Event::InstanceWritten { at: at.clone(), record });
        }
        if metered.is_exhausted() {
            through = Some(at);
            break;
        }
    }
    let done = through.is_none();
    let index = ChildIndex { through, partitions: command.partitions };
    plan.push(Event::ChildrenIndexed { children, index });
    Ok(Reply::Progress { done })
}

/// Terminates the first matching children in this partition, and leaves the others to a further message.
pub(super) fn terminate_children(
    plan: &mut Plan<'_>,
    partition: u32,
    message: TerminateChildrenMessage,
) {
    let TerminateChildrenMessage { children, output, cancel } = message;
    let (hub, found) = (children.hub, children.run(plan.view));
    for child in found.children {
        let from = Some(ParentRef { instance: children.parent.instance.clone(), link: child.link });
        let message = TerminateMessage {
            output: output.clone(),
            recurse: true,
            from,
            cancel: cancel.clone(),
        };
        terminate_by_message(plan, &InstanceKey::new(hub, child.instance), message);
    }
    if let Some(after) = found.next {
        let message = TerminateChildrenMessage {
            children: GetChildren { after, ..children },
            output,
            cancel,
        };
        plan.send_to_partition(hub, partition, MessageBody::TerminateChildren(message));
    }
}

impl Plan<'_> {
    /// Terminates the children that the earlier generations of an orchestration have started.
    pub(super) fn terminate_earlier_children(
        &mut self,
        at: &InstanceKey,
        record: &InstanceRecord,
        cascade: &TerminationCascade,
    ) {
        let Some(parent) = read::earlier_generations(self.view, at, record) else { return };
        let message = TerminateChildrenMessage {
            children: GetChildren { hub: at.hub, parent, after: String::new() },
            output: cascade.output.clone(),
            cancel: cascade.cancel.clone(),
        };
        for partition in 1..=CHILD_INDEX.get(self.view, ()).map_or(0, |index| index.partitions) {
            self.send_to_partition(
                at.hub,
                partition,
                MessageBody::TerminateChildren(message.clone()),
            );
        }
    }
}
