//! The outbox delivery sends the messages of a partition to the partitions of their receivers.
//!
//! It runs on the leader of the sending partition. Each receiving partition has its own queue, so a slow partition does
//! not delay the others. A queue sends one delivery at a time, in the order of the outbox, and repeats it until the
//! receiving partition has committed it. Therefore the receiving partition stores only the position of the last
//! message, and ignores messages up to this position (invariant S7). A separate command deletes delivered messages from
//! the outbox, many at a time.
//!
//! All state of the delivery is in the rows of the partition, so a new leader starts at the first message of the
//! outbox. If the delivery stops at any point, no message is lost: the receiver ignores a repeated message, and a
//! message can be deleted twice without harm. In memory, the delivery keeps only the positions of the messages. It
//! reads the content of a message only when it sends the message.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use durahub_cluster::{Error, GroupId, Rows, placement};
use durahub_engine::command::{Deliver, Delivery, TruncateOutbox};
use durahub_engine::state::Position;
use durahub_engine::{Command, InstanceSizes, read};
use futures::StreamExt as _;
use futures::future::{BoxFuture, FutureExt as _};
use futures::stream::FuturesUnordered;
use tokio::sync::Notify;

use crate::partition::Partitions;
use crate::partition::state_machine::{EngineView, Partition, VersionGate as _};

/// Maximum number of messages whose positions are read from the outbox at once. The partition applies no commands
/// during such a read.
const READ_LIMIT: usize = 1024;
/// Maximum number of messages in one delivery.
const BATCH_MESSAGES: usize = 256;
/// Maximum size of one delivery, in bytes. A larger message is delivered alone.
const BATCH_BYTES: usize = 1 << 20;
/// Maximum number of delivered messages that one command deletes from the outbox.
const TRUNCATE_LIMIT: usize = 4096;
/// Pause after the first of several failures in a row. The pause doubles with each further failure.
const PAUSE_FIRST: Duration = Duration::from_millis(20);
/// Maximum pause after a failure.
const PAUSE_LAST: Duration = Duration::from_millis(500);

/// The outbox delivery of one partition.
struct OutboxDelivery {
    partitions: Partitions,
    source: Partition,
    new_message: Arc<Notify>,
    /// Position of the last message that was read from the outbox.
    last_read: Option<Position>,
    /// One queue for each receiving partition.
    queues: BTreeMap<GroupId, DeliveryQueue>,
    /// Positions of delivered messages that are still in the outbox.
    delivered: Vec<Position>,
    /// Whether a command that deletes delivered messages is in flight.
    is_truncating: bool,
    in_flight: FuturesUnordered<BoxFuture<'static, Committed>>,
}

/// Messages for one partition.
#[derive(Default)]
struct DeliveryQueue {
    /// Positions of the messages, in the order of the outbox.
    waiting: VecDeque<Position>,
    /// Whether a delivery is in flight.
    is_busy: bool,
}

/// A command that was committed. It has delivered messages, or has deleted delivered messages from the outbox.
enum Committed {
    Delivery { to: GroupId, positions: Vec<Position> },
    Truncation,
}

/// Delivers the messages in the outbox of `source` until the future is dropped. `new_message` is notified when the
/// outbox contains a new message.
pub(crate) async fn run(partitions: Partitions, source: Partition, new_message: Arc<Notify>) {
    let mut delivery = OutboxDelivery {
        partitions,
        source,
        new_message,
        last_read: None,
        queues: BTreeMap::new(),
        delivered: Vec::new(),
        is_truncating: false,
        in_flight: FuturesUnordered::new(),
    };
    loop {
        delivery.read_outbox();
        delivery.deliver();
        delivery.truncate();
        tokio::select! {
            () = delivery.new_message.notified() => {}
            Some(committed) = delivery.in_flight.next() => match committed {
                Committed::Delivery { to, positions } => {
                    delivery.delivered.extend(positions);
                    delivery.queues.entry(to).or_default().is_busy = false;
                }
                Committed::Truncation => delivery.is_truncating = false,
            },
        }
    }
}

impl OutboxDelivery {
    /// Reads the positions of the next messages in the outbox. If there are more than `READ_LIMIT`, the next call reads
    /// the others.
    fn read_outbox(&mut self) {
        let partitions = self.partitions.all().len() as u32;
        let after = self.last_read;
        let new = self
            .source
            .read_stale(|rows| read::outbox_receivers(&EngineView(rows), after, READ_LIMIT));
        if new.len() == READ_LIMIT {
            self.new_message.notify_one();
        }
        for (position, to, whole) in new {
            let to = whole
                .map_or_else(|| placement::partition_of(to.hub, &to.instance, partitions), GroupId);
            self.queues.entry(to).or_default().waiting.push_back(position);
            self.last_read = Some(position);
        }
    }

    /// Sends the next messages of each queue that has no delivery in flight.
    fn deliver(&mut self) {
        for (to, queue) in &mut self.queues {
            if queue.is_busy || queue.waiting.is_empty() {
                continue;
            }
            let (positions, messages) =
                self.source.read_stale(|rows| take_messages(rows, &mut queue.waiting));
            if messages.is_empty() {
                continue;
            }
            queue.is_busy = true;
            let (from, to) = (self.source.id(), *to);
            let receiver = self.partitions.all()[to.0 as usize - 1].clone();
            let command = Command::Deliver(Deliver { from: from.0, messages });
            let commit = commit(from, receiver, command);
            self.in_flight
                .push(commit.map(move |()| Committed::Delivery { to, positions }).boxed());
        }
    }

    /// Proposes a command that deletes delivered messages from the outbox. Does nothing if such a command is already in
    /// flight.
    fn truncate(&mut self) {
        if self.is_truncating || self.delivered.is_empty() {
            return;
        }
        self.is_truncating = true;
        let positions = self.delivered.drain(..self.delivered.len().min(TRUNCATE_LIMIT));
        let command = Command::TruncateOutbox(TruncateOutbox::new(positions));
        let commit = commit(self.source.id(), self.source.clone(), command);
        self.in_flight.push(commit.map(|()| Committed::Truncation).boxed());
    }
}

/// Removes the first messages from a queue, as many as fit into one delivery. Skips messages that the outbox no longer
/// contains, because an earlier leader has delivered and deleted them.
fn take_messages(
    rows: &dyn Rows,
    waiting: &mut VecDeque<Position>,
) -> (Vec<Position>, Vec<Delivery>) {
    let (mut bytes, mut positions, mut messages) = (0, Vec::new(), Vec::new());
    while messages.len() < BATCH_MESSAGES
        && let Some(position) = waiting.front().copied()
    {
        if let Some(message) = read::message(&EngineView(rows), position) {
            bytes += message.len();
            if !messages.is_empty() && bytes > BATCH_BYTES {
                break;
            }
            positions.push(position);
            messages.push(Delivery::new(position, message));
        }
        waiting.pop_front();
    }
    (positions, messages)
}

/// Proposes a command, and repeats the proposal until the command is committed. The reply is ignored, because the
/// engine never rejects `Deliver` or `TruncateOutbox`.
async fn commit(from: GroupId, to: Partition, command: Command) {
    let command = to.encode(command, &InstanceSizes::DEFAULT);
    let mut pause = PAUSE_FIRST;
    while let Err(error) = to.propose(command.clone()).await {
        let to = to.id();
        if let Error::TooLarge { .. } = error {
            // The size limit was lowered after the message was accepted. The message is dropped, because it would block
            // all messages behind it.
            tracing::error!(%from, %to, %error, "message dropped, because it exceeds the size limit");
            return;
        }
        tracing::debug!(%from, %to, %error, "delivery failed; the node will try again");
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_LAST);
    }
}
