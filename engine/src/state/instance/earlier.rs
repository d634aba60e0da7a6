//! The earlier generations of an instance id whose histories are still stored.

use durahub_proto::wire::OrchestrationStatus;

use super::InstanceRecord;

/// Maximum number of earlier executions that an orchestration keeps.
pub(crate) const EARLIER_EXECUTIONS_MAX: usize = 20;

/// Maximum number of histories that an orchestration keeps from before a continue-as-new.
pub const KEPT_GENERATIONS_MAX: u32 = 20;

/// Each list has its oldest execution first.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EarlierExecutions {
    pub(super) predecessors: Vec<EarlierExecution>,
    pub(super) kept_generations: Vec<EarlierExecution>,
    pub(super) replaced_runs: Vec<EarlierExecution>,
}

/// A generation that a rewind, a reset, a new start, the next run or a continue-as-new has replaced.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct EarlierExecution {
    /// Number of the generation.
    #[prost(uint64, tag = "1")]
    pub generation: u64,
    /// Execution id that clients have seen.
    #[prost(string, tag = "2")]
    pub execution_id: String,
    /// The last status.
    #[prost(enumeration = "OrchestrationStatus", tag = "3")]
    pub status: i32,
    /// Time of the end or of the reset, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "4")]
    pub ended: i64,
    /// Number of events in the history.
    #[prost(uint32, tag = "5")]
    pub history_events: u32,
    /// Size of the history in bytes.
    #[prost(uint64, tag = "6")]
    pub history_bytes: u64,
    /// Whether a new start or a next run has replaced it. Retention then deletes it like an instance.
    #[prost(bool, tag = "7")]
    pub is_run: bool,
    /// Whether a repair has replaced it. Older versions have set neither this field nor `is_run`.
    #[prost(bool, tag = "8")]
    pub is_repaired: bool,
    /// [`InstanceRecord::start_id`] of a run. With it, a waiting start finds its own result.
    #[prost(string, optional, tag = "9")]
    pub start_id: Option<String>,
}

impl EarlierExecutions {
    /// All lists together, the oldest first.
    pub fn all(&self) -> Vec<&EarlierExecution> {
        let lists = [&self.predecessors, &self.kept_generations, &self.replaced_runs];
        let mut all: Vec<_> = lists.into_iter().flatten().collect();
        all.sort_by_key(|it| it.generation);
        all
    }

    /// The generations that a rewind, a reset or a starting event has replaced.
    pub fn predecessors(&self) -> &[EarlierExecution] {
        &self.predecessors
    }

    /// The generations that have continued as new. They are no predecessors, because no child or message of theirs belongs to the
    /// current generation.
    pub(crate) fn kept_generations(&self) -> &[EarlierExecution] {
        &self.kept_generations
    }

    /// The failed and terminated runs whose id a new start has taken. Like kept generations, they are only read.
    pub fn replaced_runs(&self) -> &[EarlierExecution] {
        &self.replaced_runs
    }

    /// The executions that have a retention time of their own.
    pub(crate) fn runs(&self) -> impl Iterator<Item = &EarlierExecution> {
        self.predecessors.iter().filter(|it| it.is_run).chain(&self.replaced_runs)
    }
}

impl InstanceRecord {
    /// The generations whose histories are stored beside the current one.
    pub fn earlier(&self) -> &EarlierExecutions {
        &self.earlier
    }

    /// The generations whose histories are stored, the oldest first.
    pub(crate) fn stored_generations(&self) -> impl Iterator<Item = u64> {
        self.earlier.all().into_iter().map(|it| it.generation).chain([self.generation()])
    }

    /// Describes the current generation. If it has not ended, it is replaced `now`.
    pub fn execution(&self, now: i64) -> EarlierExecution {
        EarlierExecution {
            generation: self.generation(),
            execution_id: self.execution_id().to_owned(),
            status: self.status().into(),
            ended: self.completed().unwrap_or(now),
            history_events: self.history().events(),
            history_bytes: self.history().bytes(),
            ..Default::default()
        }
    }

    /// Adds a predecessor. A full list loses its oldest run, or else its second execution, because the first one contains the
    /// original error. The caller must delete that history.
    pub(crate) fn remember_predecessor(&mut self, execution: EarlierExecution) {
        let list = &mut self.earlier.predecessors;
        let is_full = list.len() >= EARLIER_EXECUTIONS_MAX;
        let forgotten = is_full.then(|| list.iter().position(|it| it.is_run).unwrap_or(1));
        let has_lost_run = forgotten.is_some_and(|index| list.remove(index).is_run);
        list.push(execution);
        if has_lost_run {
            self.invalidate_index();
        }
    }

    /// Older versions have stored no cause. Their completed executions from before the current run count as runs.
    pub(crate) fn classify_predecessors(&mut self) {
        let current_run = self.first_generation().unwrap_or_else(|| self.generation());
        for earlier in self.earlier.predecessors.iter_mut().filter(|it| !it.is_repaired) {
            earlier.is_run |= earlier.generation < current_run
                && earlier.status() == OrchestrationStatus::Completed;
        }
    }

    /// A new start takes the id from these runs. The first run always stays, because it has the original error.
    pub(crate) fn remember_replaced_runs(&mut self, runs: Vec<EarlierExecution>) {
        let list = &mut self.earlier.replaced_runs;
        list.extend(runs);
        while list.len() > EARLIER_EXECUTIONS_MAX {
            list.remove(1);
        }
    }

    /// Removes the runs whose retention has ended, and returns their generations. The caller must delete their histories.
    pub(crate) fn forget_runs(
        &mut self,
        has_expired: impl Fn(&EarlierExecution) -> bool,
    ) -> Vec<u64> {
        let EarlierExecutions { predecessors, replaced_runs, .. } = &mut self.earlier;
        let mut generations = Vec::new();
        for list in [predecessors, replaced_runs] {
            let expired = list.extract_if(.., |it| it.is_run && has_expired(it));
            generations.extend(expired.map(|it| it.generation));
        }
        if !generations.is_empty() {
            self.invalidate_index();
        }
        generations
    }

    /// The current generation continues as new, and its history stays.
    pub(crate) fn keep_generation(&mut self, now: i64) {
        let status = OrchestrationStatus::ContinuedAsNew.into();
        let execution = EarlierExecution { status, ..self.execution(now) };
        self.earlier.kept_generations.push(execution);
    }

    /// Removes and returns all kept generations but the `count` newest ones. The caller must delete their histories.
    pub(crate) fn trim_kept_generations(&mut self, count: usize) -> Vec<EarlierExecution> {
        let list = &mut self.earlier.kept_generations;
        list.drain(..list.len().saturating_sub(count)).collect()
    }
}
