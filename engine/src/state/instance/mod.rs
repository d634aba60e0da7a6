//! The record of an orchestration. Every turn writes it again. Inputs and outputs are in the history.
//!
//! A subscription continues as new each month, and an operator repairs it in March. Each of these steps begins a new *generation*,
//! with its own history and counters. But the subscription keeps its name and its parent. So the record has a group of fields
//! for each lifetime:
//!
//! | Group | Content | Outlasts a repair | Outlasts continue-as-new | Outlasts a new start |
//! | --- | --- | --- | --- | --- |
//! | [`EarlierExecutions`] | the histories that are still stored | yes | yes | partly |
//! | [`Identity`] | name, tags, parent, creation | yes | yes | |
//! | [`HandlerRole`] | for a handler: its instance and its waiver | yes | yes | |
//! | [`Progress`] | custom status, clock, work that earlier generations have left | yes | yes | |
//! | [`Period`] | span and deadline | | yes | |
//! | [`Round`] | the numbers of steps, the start timer | yes | | |
//! | [`Generation`] | history, inbox, open steps, retries, kept events | | | |
//! | [`Life`] | how far the generation is from its end | a suspension | a suspension | |
//!
//! [`life`] shows which states exist, and [`successors`] what each next generation takes over. [`stored`] converts the record
//! to the flat message of its row.

mod earlier;
mod external_events;
mod generation;
mod handler_role;
mod history_size;
mod identity;
mod interventions;
mod kept_events;
mod life;
mod pending_steps;
mod progress;
mod repair_state;
mod retries;
mod round;
mod stored;
mod successors;
mod suspension;

pub(crate) use earlier::EARLIER_EXECUTIONS_MAX;
pub use earlier::{EarlierExecution, EarlierExecutions, KEPT_GENERATIONS_MAX};
pub use external_events::ExternalEvents;
pub use handler_role::HandlerRole;
pub use history_size::HistorySize;
pub(crate) use identity::{Identity, Origin};
pub(crate) use interventions::NextAttempt;
pub use interventions::{Intervention, Interventions};
pub(crate) use kept_events::KeptEvents;
pub use life::Phase;
pub use pending_steps::PendingSteps;
pub use repair_state::RepairState;
pub use retries::Retries;
pub(crate) use round::TerminationCascade;
pub(crate) use stored::StoredInstance;
pub(crate) use successors::{NewGeneration, Successor};
pub use suspension::Suspension;

use self::generation::Generation;
use self::life::Life;
use self::progress::{Period, Progress};
use self::round::Round;

/// The record of an orchestration. Only its methods change it, and each of them says what has happened.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct InstanceRecord {
    earlier: EarlierExecutions,
    identity: Identity,
    /// Set for a handler and for its descendants.
    handler_role: Option<HandlerRole>,
    progress: Progress,
    period: Period,
    round: Round,
    generation: Generation,
    life: Life,
    indexed: Indexed,
}

/// What the indexes say about the orchestration. `evolve` writes their rows again if the record says something else.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Indexed {
    /// `None` in a new record, and if other index rows than those of the status have changed.
    status: Option<i32>,
    is_held: bool,
}

impl InstanceRecord {
    /// Whether the indexes have the current status, and no other change has made their rows stale.
    pub(crate) fn has_indexed_status(&self) -> bool {
        self.indexed.status == Some(self.status().into())
    }

    /// Whether no index row must change.
    pub(crate) fn is_indexed(&self) -> bool {
        self.has_indexed_status() && self.indexed.is_held == self.is_held()
    }

    /// A due time, an error type or an earlier run has changed. These have index rows too.
    pub(crate) fn invalidate_index(&mut self) {
        self.indexed.status = None;
    }

    /// Only `evolve` calls this, when it has written the index rows.
    pub(crate) fn mark_indexed(&mut self) {
        self.indexed = Indexed { status: Some(self.status().into()), is_held: self.is_held() };
    }
}
