//! Delivers the messages that were on their way at the time of the backup.
//!
//! A message does not name its sender, so it cannot move into the outbox of the sender's new partition. In any other
//! outbox, the next message of its sender could overtake it. Therefore the conversion applies each message itself. The
//! messages wait in the table `MOVED_MESSAGES` of their receivers until all rows are stored.

use prost::Message as _;

use super::{Repartition, Row};
use crate::command::{COMMAND_SET, Deliver, Delivery};
use crate::decide::deliver;
use crate::read::{self, Query as _};
use crate::state::message::{MessageBody, TerminateChildrenMessage};
use crate::state::tables::{DELIVERED, MOVED_MESSAGES, OUTBOX};
use crate::state::{DeliveredRecord, InstanceKey, MessageRecord, Position};
use crate::{Changes, Stamp, View};

/// No partition has this number.
const NO_SENDER: u32 = 0;

impl Repartition {
    pub(super) fn add_message(&mut self, row: Row) -> Option<()> {
        let key = MOVED_MESSAGES.key((row.group, OUTBOX.parse(&row.key)?));
        let message = MessageRecord::decode(row.value.clone()).ok()?;
        let receivers = match self.new_partition_of(&message.to()) {
            None => return Some(()),
            // The instances of the receiving partition can be in all new partitions.
            Some(_) if message.partition > 0 => self.new_partitions(),
            Some(partition) => partition..=partition,
        };
        let moved =
            receivers.map(|group| Row { group, key: key.clone(), value: row.value.clone() });
        self.converted.extend(moved);
        Some(())
    }

    pub(super) fn add_delivered(&mut self, row: Row) -> Option<()> {
        let last = DeliveredRecord::decode(&row.value[..]).ok()?.position();
        self.delivered.insert((DELIVERED.parse(&row.key)?, row.group), last);
        Some(())
    }

    /// Returns the changes that apply the next message of a new partition, or `None` after the last message. The caller
    /// must write them before the next call. Each stamp must follow all earlier commands of the old and the new cluster.
    pub fn deliver_next(
        &mut self,
        partition: u32,
        view: &dyn View,
        stamp: Stamp,
    ) -> Option<Changes> {
        let next = self.next_messages.entry(partition).or_default();
        let (key, message) = MOVED_MESSAGES.with(()).from(*next).first(view)?;
        *next = key;
        let (sender, position) = key;
        let receiver = match message.partition {
            0 => self.old_partition_of(&message.to()),
            whole => whole,
        };
        // An outbox keeps a message for a moment after its delivery.
        let is_applied =
            self.delivered.get(&(sender, receiver)).is_some_and(|last| position <= *last);
        let (messages, rest) = match &message.body {
            _ if is_applied => (Vec::new(), None),
            Some(MessageBody::TerminateChildren(it)) if read::children_are_indexed(view) => {
                self.terminations(view, it, receiver)
            }
            _ if message.partition > 0 => {
                (vec![MessageRecord { partition, ..message.clone() }], None)
            }
            _ => (vec![message.clone()], None),
        };
        let delivery = |(sub, message): (u32, MessageRecord)| {
            Delivery::new(
                Position { sequence: stamp.sequence, sub },
                message.encode_to_vec().into(),
            )
        };
        let messages = (0..).zip(messages).map(delivery).collect();
        let mut changes =
            deliver(view, stamp, stamp.now, COMMAND_SET, Deliver { from: NO_SENDER, messages })
                .changes;
        changes.remove(&DELIVERED.key(NO_SENDER));
        match rest {
            None => MOVED_MESSAGES.delete(&mut changes, key),
            body => MOVED_MESSAGES.put(&mut changes, key, &MessageRecord { body, ..message }),
        }
        Some(changes)
    }

    /// Returns the terminations for the next children that were in the old partition `receiver`, and the message for
    /// further children. The other old partitions had messages of their own.
    fn terminations(
        &self,
        view: &dyn View,
        message: &TerminateChildrenMessage,
        receiver: u32,
    ) -> (Vec<MessageRecord>, Option<MessageBody>) {
        let (hub, found) = (message.children.hub, message.children.run(view));
        let children = found.children.into_iter();
        let children = children
            .filter(|it| self.old_partition_of(&InstanceKey::new(hub, &it.instance)) == receiver);
        let terminations = children.map(|child| {
            // Each new partition has a copy of the receipt. So none returns it, and the cancel waits for its whole grace.
            let body = Some(MessageBody::Terminate(message.for_child(child.link, None)));
            MessageRecord { hub, instance: child.instance, body, ..Default::default() }
        });
        let rest = found.next.map(|after| {
            let mut rest = message.clone();
            rest.children.after = after;
            MessageBody::TerminateChildren(rest)
        });
        (terminations.collect(), rest)
    }
}
