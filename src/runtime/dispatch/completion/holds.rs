//! Holds an orchestration whose worker has met a bug, or has stopped during the replay of the history (R4.27).

use durahub_engine::command::{HoldTurn, TurnId};
use durahub_engine::repair::{FilteredTurn, filter_last_turn, listed_error, misplaced_action};
use durahub_engine::state::HubRecord;
use durahub_engine::{Command, HubId, read};
use durahub_proto::wire;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;

use super::CompletionHandler;
use crate::partition::state_machine::{EngineView, LocalRows};
use crate::policy::hold_on::HoldOn;
use crate::policy::{failures, hub_settings};

/// Maximum length of a worker's text in a log line or in the error of a held orchestration, in characters. Every read of the
/// record loads this error.
const TEXT_LENGTH: usize = 2000;

impl CompletionHandler {
    /// Removes the actions that must not run from a turn that ends its generation. Returns the command that replaces the
    /// turn, if the task hub holds the orchestration.
    pub(super) fn check_last_turn(
        &self,
        hub: Option<&HubRecord>,
        turn: &TurnId,
        actions: &mut Vec<wire::OrchestratorAction>,
    ) -> Option<Command> {
        let partition = self.of(turn.hub, &turn.instance);
        // Holding loses nothing, so it is the right answer if this node does not know the task hub yet.
        let holds = hub.is_none_or(|it| hub_settings::holds_nondeterminism(it, &self.policy.get()));
        let hold_on = hub.map_or(HoldOn::ONLY_BUGS, hub_settings::hold_on);
        let rows = &LocalRows(partition);
        if let Some(bug) = listed_error(rows, turn, actions, |it| hold_on.lists(it)) {
            return Some(self.hold(turn, &bug, true));
        }
        let misplaced = holds.then(|| misplaced_action(rows, turn, actions)).flatten();
        let filtered = filter_last_turn(rows, turn, actions);
        let replay_error = filtered.as_ref().and_then(|it| it.replay_error.as_ref());
        if holds && let Some(error) = replay_error.or(misplaced.as_ref()) {
            return Some(self.hold(turn, error, false));
        }
        self.report_dropped(turn, &filtered?);
        None
    }

    fn hold(&self, turn: &TurnId, error: &wire::TaskFailureDetails, is_bug: bool) -> Command {
        let record = read::head(&LocalRows(self.of(turn.hub, &turn.instance)), &turn.at());
        if record.is_some_and(|it| !it.is_held()) {
            tracing::warn!(
                hub = %self.dispatcher.metrics.hub_name(turn.hub),
                instance = %turn.instance,
                error_type = read::excerpt(&error.error_type),
                "holding an instance; see docs/holds.md"
            );
        }
        // Python puts the line of the error last, and the other SDKs put it first.
        let trace =
            error.stack_trace.as_ref().map(|it| failures::shortened(it.as_str(), TEXT_LENGTH));
        let failure = wire::TaskFailureDetails {
            error_type: shorten(&error.error_type),
            error_message: shorten(&error.error_message),
            stack_trace: trace.map(Into::into),
            ..Default::default()
        };
        Command::HoldTurn(HoldTurn { turn: turn.clone(), failure, is_bug })
    }

    /// Runs before the commit, because a leader that loses its role does not learn the outcome.
    fn report_dropped(&self, turn: &TurnId, filtered: &FilteredTurn) {
        let metrics = &self.dispatcher.metrics;
        let reason = match filtered.replay_error {
            Some(_) => "the orchestrator has failed during its replay",
            None => "the history already has this step",
        };
        for (id, kind, name) in filtered.dropped() {
            metrics.for_hub(turn.hub).dropped_actions.increment(1);
            tracing::warn!(
                hub = %metrics.hub_name(turn.hub),
                instance = %turn.instance,
                id,
                ?kind,
                name = shorten(name),
                reason,
                "dropped an action of an orchestrator; see docs/deploys.md#dropped-actions"
            );
        }
    }

    /// Reads a task hub as the cluster has it now. A hold that an operator has just turned on must also count on a node whose
    /// copy lags, because a failure is final. Without a quorum for the metadata, the copy is all that there is.
    pub(super) async fn current_hub_record(&self, hub: HubId) -> Option<HubRecord> {
        let name = self.dispatcher.metrics.hub_name(hub);
        let current =
            self.dispatcher.limiter.metadata()?.read(|rows| read::hub(&EngineView(rows), &name));
        current.await.unwrap_or_else(|_| self.hub_record(hub))
    }

    /// Reads a task hub from this node's copy of the metadata.
    pub(super) fn hub_record(&self, hub: HubId) -> Option<HubRecord> {
        let name = self.dispatcher.metrics.hub_name(hub);
        self.dispatcher
            .limiter
            .metadata()?
            .try_read_stale(|rows| read::hub(&EngineView(rows), &name))?
    }
}

pub(super) fn has_failure(actions: &[wire::OrchestratorAction]) -> bool {
    actions.iter().any(|action| match &action.orchestrator_action_type {
        Some(Action::CompleteOrchestration(end)) => end.failure_details.is_some(),
        _ => false,
    })
}

fn shorten(text: &str) -> String {
    text.chars().take(TEXT_LENGTH).collect()
}
