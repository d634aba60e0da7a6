//! Tells each new cancel which of its activities this leader has never sent. Otherwise it would wait for them.

use std::sync::Arc;
use std::time::Duration;

use durahub_engine::command::WithdrawActivities;
use durahub_engine::{Command, InstanceSizes};

use crate::dispatch::dispatcher::Dispatcher;
use crate::dispatch::queue::WorkKey;
use crate::partition::state_machine::{Partition, VersionGate as _};

/// Pause while another thread builds the message of an activity.
const DISPATCH_PAUSE: Duration = Duration::from_millis(2);
/// Pause after an error.
const REPEAT_PAUSE: Duration = Duration::from_millis(500);

/// Withdraws those of the `open` activities that were never sent. The cancel is applied, so none can be sent later.
pub(super) async fn withdraw_unsent(
    dispatcher: Arc<Dispatcher>,
    partition: Partition,
    open: WithdrawActivities,
) {
    let WithdrawActivities { at, generation, activities } = open;
    let (instance, mut unsent) = (Arc::<str>::from(at.instance.as_str()), Vec::new());
    for number in activities {
        let key = WorkKey::Activity { instance: instance.clone(), generation, number };
        let is_unsent = loop {
            match dispatcher.queues.with_hub(at.hub, |queue| queue.is_unsent(&key)) {
                Some(is_unsent) => break is_unsent,
                None => tokio::time::sleep(DISPATCH_PAUSE).await,
            }
        };
        unsent.extend(is_unsent.then_some(number));
    }
    if unsent.is_empty() {
        return;
    }
    let command =
        Command::WithdrawActivities(WithdrawActivities { at, generation, activities: unsent });
    let command = partition.encode(command, &InstanceSizes::DEFAULT);
    // After this term, another leader may have sent the activities before the cancel.
    while dispatcher.terms.is_queue_complete(&partition)
        && partition.propose_as_leader(command.clone()).await.is_err()
    {
        tokio::time::sleep(REPEAT_PAUSE).await;
    }
}
