//! Handles a turn whose worker reports that its code does not fit the history (R4.27).

use durahub_proto::wire;

use super::CompletionHandler;
use crate::engine::command::{Feature, HoldTurn, TurnId};
use crate::engine::repair::nondeterminism_in;
use crate::engine::{Command, HubId, read};
use crate::partition::state_machine::{EngineView, VersionGate as _};
use crate::policy::hub_settings::holds_nondeterminism;

/// Maximum length of each text in the error of a held orchestration, in characters. Every read of the record loads them.
const TEXT_LENGTH: usize = 2000;

impl CompletionHandler {
    /// Removes all other actions from such a turn, because they come from the wrong code. Returns the command that
    /// replaces the turn, if the task hub holds the orchestration.
    pub(super) fn check_determinism(
        &self,
        turn: &TurnId,
        actions: &mut Vec<wire::OrchestratorAction>,
    ) -> Option<Command> {
        let error = actions.iter().find_map(nondeterminism_in)?;
        let shorten = |text: &str| text.chars().take(TEXT_LENGTH).collect();
        let failure = wire::TaskFailureDetails {
            error_type: shorten(&error.error_type),
            error_message: shorten(&error.error_message),
            ..Default::default()
        };
        actions.retain(|action| nondeterminism_in(action).is_some());
        let holds =
            self.of(turn.hub, &turn.instance).supports(Feature::Hold) && self.holds(turn.hub);
        holds.then(|| Command::HoldTurn(HoldTurn { turn: turn.clone(), failure }))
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
