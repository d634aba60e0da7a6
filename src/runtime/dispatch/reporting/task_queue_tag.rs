//! Warns about the tag with which Microsoft's scheduler selects a task queue.
//!
//! The tag has no effect here, so an app that has moved would lose the rate of that queue without a word.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use durahub_engine::{Command, HubId};
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use parking_lot::Mutex;

use super::hub_metrics::HubMetrics;

const TAG: &str = "DTS_TaskQueue";

pub struct TaskQueueTag {
    pub(crate) warned_hubs: Mutex<BTreeSet<HubId>>,
    pub(crate) metrics: Arc<HubMetrics>,
}

impl TaskQueueTag {
    pub fn check(&self, hub: HubId, tags: &BTreeMap<String, String>) {
        if tags.contains_key(TAG) && self.warned_hubs.lock().insert(hub) {
            tracing::warn!(
                hub = %self.metrics.hub_name(hub),
                "the tag {TAG} has no effect, because Durahub has no task queues; set the rate of the queue with \
                 `durahub hub rule --per-second` (docs/migration.md)"
            );
        }
    }

    /// Checks the activities and the children that a turn starts.
    pub(crate) fn check_completion(&self, hub: HubId, completion: &Command) {
        let Command::CompleteTurn(turn) = completion else { return };
        for action in &turn.actions {
            match &action.orchestrator_action_type {
                Some(Action::ScheduleTask(activity)) => self.check(hub, &activity.tags),
                Some(Action::CreateSubOrchestration(child)) => self.check(hub, &child.tags),
                _ => {}
            }
        }
    }
}
