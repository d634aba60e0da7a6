//! Ends orchestrations that were terminated, if no worker ends them in time (R2.54a).
//!
//! Normally a worker receives the termination in the next turn and ends the orchestration. But all workers can be busy,
//! or no connected worker may accept the orchestration. So after [`WORKER_TIME`], the leader commits the end itself. If
//! a worker completes its turn at the same time, the engine accepts only one of the two.

use std::time::Duration;

use durahub_base::clock::Clock;
use durahub_engine::{Effect, InstanceKey, InstanceSizes, Rejection, decode_answer, read};
use futures::{StreamExt as _, stream};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::partition::state_machine::{EngineView, Partition, VersionGate as _};

/// Time in which a worker can end an orchestration after its termination was requested.
const WORKER_TIME: Duration = Duration::from_secs(2);
/// Maximum number of terminations that are handled concurrently. The others wait in order.
const ENDS_AT_ONCE: usize = 64;
/// Pause after an error.
const PAUSE: Duration = Duration::from_millis(500);

/// An orchestration that a worker should end, and the time at which the leader noticed the termination.
pub(crate) type Terminated = (InstanceKey, Instant);

/// If `effect` reports a turn with a pending termination, sends the orchestration to the `run` task.
pub(crate) fn watch(terminated: &mpsc::UnboundedSender<Terminated>, effect: &Effect) {
    if let Effect::TurnReady { at, terminating: true, .. } = effect {
        // Sending fails only if the task has panicked.
        let _ = terminated.send((at.clone(), Instant::now()));
    }
}

/// Executes the termination requests that no worker handles in time. Runs until the future is dropped.
pub(crate) async fn run(
    partition: Partition,
    clock: Clock,
    mut terminated: mpsc::UnboundedReceiver<Terminated>,
) {
    let (partition, clock) = (&partition, &clock);
    let terminated = stream::poll_fn(move |context| terminated.poll_recv(context));
    let ends = terminated.for_each_concurrent(ENDS_AT_ONCE, |(at, noticed)| async move {
        tokio::time::sleep_until(noticed + WORKER_TIME).await;
        end_instance(partition, clock, &at).await;
    });
    ends.await;
}

/// Ends an orchestration if no worker has ended it since its termination was requested.
async fn end_instance(partition: &Partition, clock: &Clock, at: &InstanceKey) {
    let termination =
        || partition.read_stale(|rows| read::termination(&EngineView(rows), at, clock.now()));
    // The engine rejects the command if a worker has completed a turn in the meantime. Then the loop reads again.
    while let Some(end) = termination() {
        match partition.propose_as_leader(partition.encode(end, &InstanceSizes::DEFAULT)).await {
            Ok(reply) => {
                let answer = decode_answer(reply);
                if answer == Some(Err(Rejection::HubFrozen)) {
                    tokio::time::sleep(PAUSE).await;
                }
                if answer.is_some_and(|answer| answer.is_ok()) {
                    tracing::info!(
                        partition = %partition.id(),
                        instance = at.instance,
                        "instance terminated without a worker, because no worker ended it in time"
                    );
                    return;
                }
            }
            // If the partition has lost its quorum, `node/readiness.rs` reports that.
            Err(error) => {
                tracing::debug!(
                    partition = %partition.id(),
                    instance = at.instance,
                    %error,
                    "cannot end the terminated instance now; the leader will try again"
                );
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}
