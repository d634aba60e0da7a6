//! `Deliver` applies messages from an outbox. `TruncateOutbox` deletes delivered messages from the outbox.
//!
//! Each message is applied exactly once (invariant S7), as if it were a separate command. No caller waits for a
//! response to a message, so a message is never rejected. The receiver applies the message, answers with another
//! message, or drops the message.

use prost::Message as _;

use super::endings::{descendants, handlers, receipts, terminate, waiting_parent, waivers};
use super::entities::{entity_calls, entity_queue};
use super::instances::{children, raise_event, start};
use super::repairs::{family, repair, repaired_handlers, take_back};
use super::{Plan, legacy, schedules};
use crate::apply::Applied;
use crate::command::{Deliver, TruncateOutbox};
use crate::reply::{self, CommandResult, Reply};
use crate::state::keys::Value as _;
use crate::state::message::MessageBody;
use crate::state::tables::{DELIVERED, OUTBOX};
use crate::state::{DeliveredRecord, FORMAT, MessageRecord};
use crate::view::{Changes, Overlay, View};
use crate::{Event, Stamp, evolve, read};

/// Applies the messages that this partition has not applied yet, one after the other. Each message sees the row changes
/// of the previous messages.
pub(crate) fn deliver(
    view: &dyn View,
    stamp: Stamp,
    clock: i64,
    command_set: u32,
    command: Deliver,
) -> Applied {
    let before = read::delivered(view, command.from);
    #[cfg(feature = "testing")]
    let before =
        if durahub_proto::mistakes::Mistake::DeliverMessageTwice.is_on() { None } else { before };
    let fresh = command.messages.into_iter().filter(|message| Some(message.position()) > before);
    let reply = reply::encode(&Ok(Reply::Done));
    let mut done =
        Applied { events: Vec::new(), changes: Changes::new(), reply, effects: Vec::new() };
    let (mut through, mut positions) = (None, 0);
    for (index, delivery) in (0_u64..).zip(fresh) {
        through = through.max(Some(delivery.position()));
        let rows = Overlay::new(view, &done.changes);
        // The engine derives ids from the seed, so each message needs a different seed.
        let seed = stamp.seed.wrapping_add(index.wrapping_mul(0xd1b5_4a32_d192_ed03));
        let mut plan = Plan::new(&rows, Stamp { seed, ..stamp });
        (plan.positions, plan.command_set, plan.clock) = (positions, command_set, clock);
        // An invalid message is dropped, so that it does not block later messages.
        if let Ok(message) = MessageRecord::decode(delivery.message) {
            apply_message(&mut plan, message);
        }
        let (events, effects) = plan.finish();
        positions = plan.positions;
        let mut changes = Changes::new();
        events.iter().for_each(|event| evolve::evolve(&rows, event, &mut changes));
        done.changes.extend(changes);
        done.events.extend(events);
        done.effects.extend(effects);
    }
    if let Some(through) = through {
        let record =
            DeliveredRecord { format: FORMAT, sequence: through.sequence, sub: through.sub };
        let taken =
            Event::RowWritten { key: DELIVERED.key(command.from), row: Some(record.to_row()) };
        evolve::evolve(view, &taken, &mut done.changes);
        done.events.push(taken);
    }
    done
}

fn apply_message(plan: &mut Plan<'_>, message: MessageRecord) {
    let at = message.to();
    // A deleted task hub must not get new instances. Therefore messages that can create an orchestration or an entity
    // are dropped after the deletion of their task hub.
    let starts = matches!(
        message.body,
        Some(
            MessageBody::Start(_)
                | MessageBody::Rewind(_)
                | MessageBody::StartRun(_)
                | MessageBody::Operation(_)
                | MessageBody::Lock(_)
        )
    );
    if starts && read::hub_closed(plan.view, at.hub) {
        return;
    }
    match message.body {
        Some(MessageBody::Start(message)) => start::start_by_message(plan, &at, message),
        Some(MessageBody::ChildEnded(ended)) => children::receive_child_result(plan, &at, ended),
        Some(MessageBody::Raise(raised)) => {
            raise_event::raise_by_message(plan, &at, raised, message.sender)
        }
        Some(MessageBody::Terminate(message)) => {
            let receipt = terminate::terminate_by_message(plan, &at, message);
            plan.return_receipts(at.hub, receipt);
        }
        Some(MessageBody::TerminateChildren(it)) => {
            descendants::terminate_children(plan, message.partition, it)
        }
        Some(MessageBody::Rewind(message)) if message.plan.is_some() => {
            family::follow_parent(plan, &at, message)
        }
        Some(MessageBody::Rewind(message)) if message.need.is_some() => {
            repair::repair_by_parent(plan, &at, message)
        }
        Some(MessageBody::Rewind(message)) => legacy::rewind_by_parent(plan, &at, message),
        Some(MessageBody::Operation(message)) => {
            entity_queue::receive_operation(plan, &at, message)
        }
        Some(MessageBody::OperationEnded(ended)) => {
            entity_calls::receive_operation_result(plan, &at, ended)
        }
        Some(MessageBody::Lock(request)) => entity_queue::receive_lock_request(plan, &at, request),
        Some(MessageBody::LockGranted(owner)) => entity_calls::receive_lock_grant(plan, &at, owner),
        Some(MessageBody::Release(release)) => entity_queue::receive_release(plan, &at, release),
        Some(MessageBody::StartRun(message)) => start::start_run(plan, &at, message),
        Some(MessageBody::RunEnded(message)) => schedules::receive_run_end(plan, at, &message),
        Some(MessageBody::HandlerChanged(message)) => {
            handlers::receive_handler_status(plan, &at, message)
        }
        Some(MessageBody::ReceiptReturned(it)) => receipts::receive_receipt(plan, &at, &it),
        Some(MessageBody::HandlerAsks(handler)) => {
            repaired_handlers::answer_handler(plan, &at, handler)
        }
        Some(MessageBody::HandlerMayRun(())) => repaired_handlers::receive_consent(plan, &at),
        Some(MessageBody::HandlerWaived(handled)) => waivers::receive_waiver(plan, &at, &handled),
        Some(MessageBody::HandlerOutdated(handled)) => {
            waivers::receive_replacement(plan, &at, &handled)
        }
        Some(MessageBody::ChildContinues(link)) => waiting_parent::reopen_child(plan, &at, link),
        Some(MessageBody::TakeBack(message)) => take_back::receive_take_back(plan, &at, message),
        None => {}
    }
}

/// Deletes delivered messages from the outbox. Messages that are already deleted are ignored, because the leader can
/// repeat the command.
pub(crate) fn truncate_outbox(plan: &mut Plan<'_>, command: &TruncateOutbox) -> CommandResult {
    for position in command.positions() {
        plan.delete(&OUTBOX, position);
    }
    Ok(Reply::Done)
}
