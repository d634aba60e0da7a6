//! Handles a turn whose worker has stopped during the replay of the history (R4.27).

use durahub_proto::wire;

use super::CompletionHandler;
use crate::engine::command::{Feature, HoldTurn, TurnId};
use crate::engine::repair::{FilteredTurn, filter_last_turn};
use crate::engine::{Command, HubId, read};
use crate::partition::state_machine::{EngineView, LocalRows, VersionGate as _};
use crate::policy::hub_settings::holds_nondeterminism;

/// Maximum length of a worker's text in a log line or in the error of a held orchestration, in characters. Every read of the
/// record loads this error.
const TEXT_LENGTH: usize = 2000;

impl CompletionHandler {
    /// Removes the actions that must not run from a turn that ends its generation. Returns the command that replaces the
    /// turn, if the task hub holds the orchestration.
    pub(super) fn check_determinism(
        &self,
        turn: &TurnId,
        actions: &mut Vec<wire::OrchestratorAction>,
    ) -> Option<Command> {
        let partition = self.of(turn.hub, &turn.instance);
        let filtered = filter_last_turn(&LocalRows(partition), turn, actions)?;
        if let Some(error) = &filtered.replay_error
            && partition.supports(Feature::Hold)
            && self.holds(turn.hub)
        {
            let failure = wire::TaskFailureDetails {
                error_type: shorten(&error.error_type),
                error_message: shorten(&error.error_message),
                ..Default::default()
            };
            return Some(Command::HoldTurn(HoldTurn { turn: turn.clone(), failure }));
        }
        self.report_dropped(turn, &filtered);
        None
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

    fn holds(&self, hub: HubId) -> bool {
        let name = self.dispatcher.metrics.hub_name(hub);
        let metadata = self.dispatcher.limiter.metadata();
        let record =
            metadata.and_then(|it| it.try_read_stale(|rows| read::hub(&EngineView(rows), &name)));
        // Holding loses nothing, so it is the right answer if this node does not know the task hub yet.
        record.flatten().is_none_or(|record| holds_nondeterminism(&record, &self.policy.get()))
    }
}

fn shorten(text: &str) -> String {
    text.chars().take(TEXT_LENGTH).collect()
}
