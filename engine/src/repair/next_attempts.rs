//! Finds the failed activities whose next attempt an operator can control.

use std::collections::BTreeMap;

use super::{History, StepEffect, StepKind, Subject};
use crate::command::{BASELINE_COMMAND_SET, RepairOptions};
use crate::read;
use crate::rerun::Gate;
use crate::state::InstanceKey;
use crate::view::View;

/// Asks which activities of an orchestration wait for their retry. For a failed orchestration, asks which ones a rewind can
/// repeat.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetNextAttempts {
    /// The orchestration.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
}

/// Response to [`GetNextAttempts`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct NextAttemptsAnswer {
    /// Numbers of the failed steps.
    #[prost(uint32, repeated, tag = "1")]
    pub steps: Vec<u32>,
    /// For each step that waits for its retry, the number of its timer.
    #[prost(btree_map = "uint32, uint32", tag = "2")]
    pub timers: BTreeMap<u32, u32>,
}

impl GetNextAttempts {
    pub(crate) fn answer(&self, view: &dyn View) -> NextAttemptsAnswer {
        let Some(record) = read::head(view, &self.at) else { return NextAttemptsAnswer::default() };
        let history = History::read(view, &self.at, &record);
        let waiting = history.waiting_retries();
        let mut steps: Vec<_> = waiting.keys().copied().collect();
        if record.is_terminal() {
            let options = RepairOptions { repeats_failed: true, ..Default::default() };
            // A stopped orchestration has these steps too, so that its refusal names the stop.
            let gate = Gate::of_query(view, &self.at, BASELINE_COMMAND_SET);
            let (history, record, options) = (&history, &record, Some(&options));
            let subject = Subject { gate, history, record, options, now: 0 };
            let rewind = subject.reset_or_rewind(None).map(|(it, ..)| it).unwrap_or_default();
            steps = Vec::from_iter(rewind.steps_with(StepEffect::Repeats));
        }
        steps.retain(|number| history.steps[*number].kind == StepKind::Activity);
        NextAttemptsAnswer {
            steps: steps.into_iter().map(|number| number as u32).collect(),
            timers: waiting.into_iter().map(|(step, timer)| (step as u32, timer as u32)).collect(),
        }
    }
}
