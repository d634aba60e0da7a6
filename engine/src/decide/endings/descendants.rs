//! Reaches the children of earlier generations (R2.51).
//!
//! A parent has records only for the children of its current generation, so that an eternal orchestration does not grow.
//! Instead, the partition of each child has an index by parent. `IndexChildren` builds this index. A partition has none
//! before the first of these commands, so replicas of older versions have the same rows until all nodes are upgraded.

use super::terminate::terminate_by_message;
use crate::Event;
use crate::command::{Feature, IndexChildren};
use crate::decide::Plan;
use crate::read::{self, GetChildren, Query as _};
use crate::reply::{CommandResult, Reply};
use crate::state::long_keys::child_key;
use crate::state::message::{ChildRef, MessageBody, TerminateChildrenMessage};
use crate::state::tables::{CHILD_INDEX, CHILDREN_BY_PARENT, INSTANCES};
use crate::state::{ChildIndex, InstanceKey, InstanceRecord, Receipt, TerminationCascade};
use crate::view::{MeteredView, continue_if};

/// Maximum number of records that one command reads.
const RECORDS: usize = 128;

pub(crate) fn index_children(plan: &mut Plan<'_>, command: IndexChildren) -> CommandResult {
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
    for (at, mut record) in records {
        children.extend(record.parent_instance().map(|parent| (parent.to_owned(), at.clone())));
        if record.first_generation().is_none()
            && read::has_earlier_generations(&metered, &at, &record)
        {
            record.note_first_generation(Some(0));
            plan.push(Event::InstanceWritten { at: at.clone(), record: Box::new(record) });
        }
        if metered.is_exhausted() {
            through = Some(at);
            break;
        }
    }
    for (parent, at) in &children {
        plan.put(&CHILDREN_BY_PARENT, child_key(parent, at), &());
    }
    let done = through.is_none();
    plan.put(&CHILD_INDEX, (), &ChildIndex { through, partitions: command.partitions });
    Ok(Reply::Progress { done })
}

/// Terminates the first matching children in this partition, and leaves the others to a further message.
pub(crate) fn terminate_children(
    plan: &mut Plan<'_>,
    partition: u32,
    mut message: TerminateChildrenMessage,
) {
    let (hub, found) = (message.children.hub, message.children.run(plan.view));
    for child in found.children {
        let share = plan.split_receipt(&mut message.receipt);
        let at = InstanceKey::new(hub, child.instance);
        let unused = terminate_by_message(plan, &at, message.for_child(child.link, share));
        if let (Some(receipt), Some(unused)) = (&mut message.receipt, unused) {
            receipt.share ^= unused.share;
        }
    }
    if let Some(after) = found.next {
        message.children.after = after;
        plan.send_to_partition(hub, partition, MessageBody::TerminateChildren(message));
    } else {
        plan.return_receipts(hub, message.receipt);
    }
}

impl Plan<'_> {
    /// Terminates the children that the earlier generations of an orchestration have started.
    pub(crate) fn terminate_earlier_children(
        &mut self,
        at: &InstanceKey,
        record: &InstanceRecord,
        cascade: &TerminationCascade,
        receipt: &mut Option<Receipt>,
    ) {
        let Some(parent) = read::earlier_generations(self.view, at, record) else { return };
        for partition in 1..=CHILD_INDEX.get(self.view, ()).map_or(0, |index| index.partitions) {
            let message = TerminateChildrenMessage {
                children: GetChildren { hub: at.hub, parent: parent.clone(), after: String::new() },
                output: cascade.output.clone(),
                cancel: cascade.cancel.clone(),
                receipt: self.split_receipt(receipt),
                no_handler: record.starts_no_handler(),
            };
            self.send_to_partition(at.hub, partition, MessageBody::TerminateChildren(message));
        }
    }

    /// Counts the children that outlast a continue-as-new. `of_last_turn` of them have no rows.
    pub(crate) fn carry_children(
        &self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        of_last_turn: usize,
    ) {
        if !self.has(Feature::AllDescendants) && record.earlier_children().is_none() {
            return;
        }
        let mut open = of_last_turn as u32;
        if record.steps().pending() > 0 {
            let children = read::children(self.view, at, record.generation());
            open += children.iter().filter(|(_, it)| !it.has_result).count() as u32;
        }
        record.carry_children(open);
    }

    /// Counts the result of a child that has outlasted a continue-as-new.
    pub(crate) fn close_earlier_child(&mut self, at: &InstanceKey, link: ChildRef) {
        let Some(mut record) = read::head(self.view, at) else { return };
        if record.close_earlier_child(link.generation) {
            self.push(Event::InstanceWritten { at: at.clone(), record: Box::new(record) });
        }
    }
}
