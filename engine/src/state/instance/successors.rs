//! The ways in which a generation begins, and what it takes over from the last one.
//!
//! Each function names the groups of the record that stay. So a new field needs only the right group. A successor that runs
//! steps a second time needs a [`Clearance`] from the gate.

use std::collections::BTreeMap;

use durahub_proto::Text;

use super::generation::Generation;
use super::life::{Code, Life, Standing};
use super::progress::{Period, Progress};
use super::round::Round;
use super::{
    EARLIER_EXECUTIONS_MAX, EarlierExecutions, HandlerRole, HistorySize, Identity, Indexed,
    InstanceRecord, Phase,
};
use crate::rerun::Clearance;

/// What tells a generation from all others.
pub(crate) struct NewGeneration {
    /// See [`InstanceRecord::generation`].
    pub(crate) number: u64,
    pub(crate) execution_id: String,
    pub(crate) now: i64,
}

/// A new orchestration that takes the id of another one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Successor {
    /// A new start has the same id.
    Replacement,
    /// A starting event begins the next run.
    NextRun,
    /// A repaired parent starts its child from the beginning.
    RepeatedChild,
}

impl InstanceRecord {
    /// Begins an orchestration. `handler_of` is set for a handler and its descendants.
    pub(crate) fn new(
        identity: Identity,
        handler_of: Option<String>,
        earlier: EarlierExecutions,
        first: NewGeneration,
    ) -> InstanceRecord {
        InstanceRecord {
            earlier,
            identity,
            handler_role: handler_of.map(|instance| HandlerRole { instance, ..Default::default() }),
            generation: Generation::new(first),
            life: Life::with(Standing::Pending),
            ..Default::default()
        }
    }

    /// Returns the executions that a new orchestration with the same id lists. It takes over nothing else.
    pub(crate) fn into_executions_for(
        self,
        successor: Successor,
        _: Clearance,
    ) -> EarlierExecutions {
        let EarlierExecutions { predecessors, kept_generations, replaced_runs } = self.earlier;
        match successor {
            Successor::Replacement => EarlierExecutions { replaced_runs, ..Default::default() },
            // The kept generations belong to another orchestration.
            Successor::NextRun => {
                EarlierExecutions { predecessors, replaced_runs, ..Default::default() }
            }
            Successor::RepeatedChild => {
                EarlierExecutions { predecessors, kept_generations, replaced_runs }
            }
        }
    }

    /// Begins the next round. The code can choose another version, other tags, and the first custom status.
    pub(crate) fn continued_as_new(
        self,
        next: NewGeneration,
        version: Option<Text>,
        tags: BTreeMap<String, String>,
        next_custom_status: Option<Text>,
    ) -> InstanceRecord {
        let standing = self.next_standing();
        let mut identity = self.identity;
        identity.version = version.or(identity.version);
        if !tags.is_empty() {
            identity.tags = tags;
        }
        InstanceRecord {
            earlier: self.earlier,
            identity,
            handler_role: self.handler_role.map(HandlerRole::in_next_generation),
            progress: self.progress.in_next_generation(),
            period: self.period,
            round: Round { next_custom_status, ..Default::default() },
            generation: Generation::new(next),
            life: Life::with(standing),
            indexed: Indexed::default(),
        }
    }

    /// Begins the generation of a repair, a rewind or a reset. The caller must give it its history.
    pub(crate) fn repaired(mut self, next: NewGeneration, _: Clearance) -> InstanceRecord {
        if let Some(handler) = self.handler().cloned() {
            if handler.undoes && !handler.has_begun_step {
                remember(&mut self.progress.waived_handlers, handler.instance.clone());
            }
            remember(&mut self.round.earlier_handlers, handler.instance);
        }
        self.limit_time(None);
        let code = Code { standing: self.next_standing(), ..Default::default() };
        let is_terminating = self.phase() == Phase::Terminating;
        InstanceRecord {
            earlier: self.earlier,
            identity: self.identity,
            handler_role: self.handler_role.map(HandlerRole::in_next_generation),
            progress: self.progress.in_next_generation(),
            period: Period::default(),
            round: self.round,
            generation: Generation::new(next),
            life: if is_terminating { Life::Terminating(code) } else { Life::Active(code) },
            indexed: self.indexed,
        }
    }

    /// Like [`InstanceRecord::repaired`], for a generation that begins with its first turn, and so has no custom status and no children.
    pub(crate) fn started_over(self, next: NewGeneration, clearance: Clearance) -> InstanceRecord {
        let mut record = self.repaired(next, clearance);
        record.progress.custom_status = None;
        record.round.next_custom_status = None;
        record.round.report_bytes = 0;
        record
    }

    /// The rewind in the logs of old releases. It renews only the fields that these releases had. They had no handlers.
    pub(crate) fn rewound_by_old_command(
        mut self,
        next: NewGeneration,
        hidden: Vec<u32>,
        pending: u32,
    ) -> InstanceRecord {
        let generation = &mut self.generation;
        generation.number = next.number;
        generation.execution_id = next.execution_id;
        generation.updated = next.now;
        generation.history = HistorySize { hidden, ..Default::default() };
        generation.events.unprocessed = 0;
        generation.steps.pending = pending;
        generation.repair.end_rewinding();
        self.period.span = None;
        self.life = Life::with(Standing::Running);
        self
    }

    /// A suspension outlasts its generation.
    fn next_standing(&self) -> Standing {
        self.suspension().cloned().map_or(Standing::Running, Standing::Suspended)
    }
}

impl Progress {
    fn in_next_generation(mut self) -> Progress {
        if let Some(unawaited) = &mut self.unawaited {
            unawaited.dropped.clear();
        }
        self
    }
}

/// Adds a handler to a list that has the newest one first.
fn remember(handlers: &mut Vec<String>, handler: String) {
    handlers.insert(0, handler);
    handlers.truncate(EARLIER_EXECUTIONS_MAX);
}
