//! What belongs to one generation. Each start, continue-as-new and repair begins all of it afresh.

use super::{
    ExternalEvents, HistorySize, InstanceRecord, Interventions, KeptEvents, NewGeneration,
    PendingSteps, RepairState, Retries,
};

/// The methods of [`InstanceRecord`] with the same names explain the fields.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Generation {
    pub(super) number: u64,
    pub(super) execution_id: String,
    pub(super) updated: i64,
    pub(super) history: HistorySize,
    pub(super) events: ExternalEvents,
    pub(super) steps: PendingSteps,
    pub(super) retries: Retries,
    pub(super) repair: RepairState,
    pub(super) interventions: Interventions,
    pub(super) kept: KeptEvents,
    pub(super) keeps_activities: bool,
    pub(super) message_bytes: u64,
    pub(super) undone_with: String,
}

impl Generation {
    pub(super) fn new(new: NewGeneration) -> Generation {
        let NewGeneration { number, execution_id, now } = new;
        Generation { number, execution_id, updated: now, ..Default::default() }
    }
}

impl InstanceRecord {
    /// Number of the current generation: the sequence number of the command that started the generation, and one bit
    /// for the layout of its history. The keys of the generation's rows contain this number.
    pub fn generation(&self) -> u64 {
        self.generation.number
    }

    /// Execution id that clients see. It consists of 32 hex digits unless the client has chosen it (R2.12).
    pub fn execution_id(&self) -> &str {
        &self.generation.execution_id
    }

    /// Time of the last turn, suspension or resume, in nanoseconds since the Unix epoch. It does not change after the
    /// end of the orchestration (R2.29).
    pub(crate) fn updated(&self) -> i64 {
        self.generation.updated
    }

    /// Clients see a change at this time.
    pub(crate) fn touch(&mut self, now: i64) {
        self.generation.updated = now;
    }

    /// The field `CompleteTurn::keeps_activities` of the last turn.
    pub(crate) fn keeps_activities(&self) -> bool {
        self.generation.keeps_activities
    }

    /// The field `CompleteTurn::message_bytes` of the last turn that has begun a timer.
    pub(crate) fn message_bytes(&self) -> u64 {
        self.generation.message_bytes
    }

    pub(crate) fn note_message_bytes(&mut self, bytes: u64) {
        self.generation.message_bytes = bytes;
    }

    /// Id of the ancestor whose compensation includes the steps of this generation. Empty if there is none.
    pub(crate) fn undone_with(&self) -> &str {
        &self.generation.undone_with
    }

    /// The compensation of this ancestor will include the steps.
    pub(crate) fn join_compensation_of(&mut self, ancestor: &str) {
        ancestor.clone_into(&mut self.generation.undone_with);
    }

    /// The ancestors continue, so no compensation of theirs includes the steps.
    pub(crate) fn leave_compensation(&mut self) {
        self.generation.undone_with.clear();
    }

    /// The size of the history.
    pub fn history(&self) -> &HistorySize {
        &self.generation.history
    }

    pub(crate) fn history_mut(&mut self) -> &mut HistorySize {
        &mut self.generation.history
    }

    /// The external events in the inbox and its backlog.
    pub fn events(&self) -> &ExternalEvents {
        &self.generation.events
    }

    pub(crate) fn events_mut(&mut self) -> &mut ExternalEvents {
        &mut self.generation.events
    }

    /// The steps whose results the code has not seen.
    pub fn steps(&self) -> &PendingSteps {
        &self.generation.steps
    }

    pub(crate) fn steps_mut(&mut self) -> &mut PendingSteps {
        &mut self.generation.steps
    }

    /// Which activities the server may still retry.
    pub fn retries(&self) -> &Retries {
        &self.generation.retries
    }

    pub(crate) fn retries_mut(&mut self) -> &mut Retries {
        &mut self.generation.retries
    }

    /// What the repair that has begun this generation has left for its next turns.
    pub fn repair(&self) -> &RepairState {
        &self.generation.repair
    }

    pub(crate) fn repair_mut(&mut self) -> &mut RepairState {
        &mut self.generation.repair
    }

    /// The changes that operators have made to steps.
    pub fn interventions(&self) -> &Interventions {
        &self.generation.interventions
    }

    pub(crate) fn interventions_mut(&mut self) -> &mut Interventions {
        &mut self.generation.interventions
    }

    /// The events that the generation keeps for a repair, once its inbox is closed.
    pub(crate) fn kept(&self) -> &KeptEvents {
        &self.generation.kept
    }

    pub(crate) fn kept_mut(&mut self) -> &mut KeptEvents {
        &mut self.generation.kept
    }

    /// Whether a rewind has begun the current generation.
    pub(crate) fn is_rewound(&self) -> bool {
        self.repair().is_rewinding()
            || self.history().hidden().len() > self.history().dropped().len()
    }
}
