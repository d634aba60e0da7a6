//! Speculative turns: the leader sends the next turn while the result of an activity is not committed yet.
//!
//! A turn has no effects outside the server, so the engine can drop it if the result is lost. The result waits a moment
//! for the completion of the turn, and one commit then stores both. The worker of the activity gets its response only
//! after that commit. Activities and entity batches are never speculative.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use durahub_cluster::Error;
use durahub_engine::HubId;
use durahub_engine::command::CompleteActivity;
use durahub_engine::read::ExpectedEvent;

use crate::dispatch::dispatcher::Dispatcher;
use crate::dispatch::queue::{Assignment, WorkKey};
use crate::partition::state_machine::{EngineView, Partition};

/// The result of an activity waits this long for the completion of a speculative turn with a short history.
const LINGER: Duration = Duration::from_millis(2);
/// A worker replays the whole history, so the result waits this many nanoseconds longer for each byte.
const LINGER_PER_BYTE: u64 = 16;
const MAX_LINGER: Duration = Duration::from_millis(50);

/// A speculative turn that has a lease and is not sent yet.
#[must_use]
pub(super) struct SpeculativeTurn {
    hub: HubId,
    assignment: Assignment,
    expected: ExpectedEvent,
}

/// Leases the turn that follows the result of an activity, if a worker can run this turn now. Also sets the time of
/// the result, so that the engine will create exactly the expected event.
pub(super) fn lease_next_turn(
    dispatcher: &Dispatcher,
    partition: &Partition,
    result: &mut CompleteActivity,
) -> Option<Box<SpeculativeTurn>> {
    if dispatcher.is_paused() {
        return None;
    }
    let (hub, now, lease) = (result.task.hub, dispatcher.clock.now(), dispatcher.queues.next_id());
    let expected =
        partition.read_stale(|rows| ExpectedEvent::of(&EngineView(rows), result, now))?;
    let key = WorkKey::Turn { instance: result.task.instance.as_str().into() };
    let assignment = dispatcher.queues.with_hub(hub, |queue| {
        // This check needs the lock of the queue. Otherwise a leader that steps down could miss the new lease.
        dispatcher.terms.is_queue_complete(partition).then_some(())?;
        queue.assign_speculative(key, expected.class.clone(), lease)
    })?;
    result.time = Some(expected.time);
    Some(Box::new(SpeculativeTurn { hub, assignment, expected }))
}

/// Proposes the result of an activity, and sends the speculative turn during the commit.
pub(super) async fn propose_and_send(
    dispatcher: &Arc<Dispatcher>,
    partition: &Partition,
    result: Bytes,
    turn: Box<SpeculativeTurn>,
) -> Result<Bytes, Error> {
    let replay = Duration::from_nanos(turn.expected.history_bytes.saturating_mul(LINGER_PER_BYTE));
    let linger = MAX_LINGER.min(LINGER + replay);
    let send = async move { dispatcher.send_item(turn.hub, turn.assignment, Some(&turn.expected)) };
    // `join` polls the proposal first, so the completion of the turn follows the result in the log.
    futures::future::join(partition.propose_lingering(result, linger), send).await.0
}
