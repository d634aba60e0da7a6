//! What an orchestration has done so far, in all its generations.

use durahub_proto::{Text, wire};

use super::InstanceRecord;
use crate::state::{Deadline, EarlierChildren, Receipt, Unawaited};

/// Continue-as-new and a repair keep these fields. The methods of [`InstanceRecord`] with the same names explain them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Progress {
    pub(super) first_generation: Option<u64>,
    pub(super) has_run: bool,
    pub(super) clock: i64,
    pub(super) custom_status: Option<Text>,
    pub(super) reports_ends: bool,
    pub(super) earlier_children: Option<EarlierChildren>,
    pub(super) unawaited: Option<Box<Unawaited>>,
    pub(super) starts_no_handler: bool,
    pub(super) receipts: Vec<Receipt>,
    pub(super) last_job: u32,
    pub(super) last_repair: i64,
    pub(super) waived_handlers: Vec<String>,
    /// Not in the role of a handler, because a restart loses that role if continue-as-new has removed its tag.
    pub(super) is_outdated: bool,
}

/// Continue-as-new keeps these fields. A repair begins a new span (R6.8) and a new deadline.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Period {
    pub(super) span: Option<wire::OrchestrationTraceContext>,
    pub(super) deadline: Option<Deadline>,
}

/// Turns.
impl InstanceRecord {
    /// Whether a turn was committed since the start of the orchestration.
    pub fn has_run(&self) -> bool {
        self.progress.has_run
    }

    /// Time of the last `orchestratorStarted` event. The next one must have a later time (R3.27).
    pub fn clock(&self) -> i64 {
        self.progress.clock
    }

    /// Custom status that the last turn has returned (R4.86).
    pub fn custom_status(&self) -> Option<&Text> {
        self.progress.custom_status.as_ref()
    }

    /// The field `CompleteTurn::reports_ends` of the last turn.
    pub(crate) fn reports_ends(&self) -> bool {
        self.progress.reports_ends
    }

    /// Tracing span of the orchestration. Each turn continues it (R6.5).
    pub(crate) fn span(&self) -> Option<&wire::OrchestrationTraceContext> {
        self.period.span.as_ref()
    }

    /// The engine commits a turn whose `orchestratorStarted` has the time `clock`. That ends a hold.
    pub(crate) fn begin_turn(&mut self, clock: i64, now: i64) {
        self.progress.has_run = true;
        self.progress.clock = clock;
        self.touch(now);
        self.end_hold();
    }

    /// The next `orchestratorStarted` must be later than `time`.
    pub(crate) fn advance_clock(&mut self, time: i64) {
        self.progress.clock = self.progress.clock.max(time);
    }

    /// A worker has answered a turn. Returns whether the custom status has changed.
    pub(crate) fn report_custom_status(&mut self, reported: Option<Text>) -> bool {
        let inherited = self.round.next_custom_status.take();
        let status = reported.or(inherited).filter(|text| !text.is_empty());
        let is_new = status != self.progress.custom_status;
        self.progress.custom_status = status;
        is_new
    }

    /// A worker has answered a turn. The values are the fields of `CompleteTurn`.
    pub(crate) fn note_worker(&mut self, reports_ends: bool, keeps_activities: bool) {
        self.progress.reports_ends = reports_ends;
        self.generation.keeps_activities = keeps_activities;
    }

    pub(crate) fn continue_span(&mut self, span: wire::OrchestrationTraceContext) {
        self.period.span = Some(span);
    }
}

/// What earlier generations have left.
impl InstanceRecord {
    /// The generation with which the orchestration was created, if it is not the current one. 0 if it is unknown.
    pub fn first_generation(&self) -> Option<u64> {
        self.progress.first_generation
    }

    pub(crate) fn note_first_generation(&mut self, generation: Option<u64>) {
        self.progress.first_generation = generation;
    }

    /// Set if children had no result at the last continue-as-new.
    pub(crate) fn earlier_children(&self) -> Option<EarlierChildren> {
        self.progress.earlier_children
    }

    /// The orchestration continues as new, while `open` children of this generation have no result.
    pub(crate) fn carry_children(&mut self, open: u32) {
        let older = self.earlier_children().filter(|it| it.open > 0);
        let since = older.map_or_else(|| self.generation(), |it| it.since);
        let open = open.saturating_add(older.map_or(0, |it| it.open));
        self.progress.earlier_children =
            (open > 0).then_some(EarlierChildren { since, carried: open, open });
    }

    /// A child of another generation has ended. Returns whether [`InstanceRecord::earlier_children`] has counted it.
    pub(crate) fn close_earlier_child(&mut self, generation: u64) -> bool {
        let current = self.generation();
        match &mut self.progress.earlier_children {
            Some(children) if (children.since..current).contains(&generation) => {
                children.open = children.open.saturating_sub(1);
                true
            }
            _ => false,
        }
    }

    /// Set if an activity has outlasted a continue-as-new, or was dropped.
    pub fn unawaited(&self) -> Option<&Unawaited> {
        self.progress.unawaited.as_deref()
    }

    pub(crate) fn unawaited_mut(&mut self) -> &mut Unawaited {
        self.progress.unawaited.get_or_insert_default()
    }
}

/// Requests that concern the end.
impl InstanceRecord {
    /// Set if a rule of the task hub limits the time of the orchestration.
    pub(crate) fn deadline(&self) -> Option<Deadline> {
        self.period.deadline
    }

    pub(crate) fn limit_time(&mut self, deadline: Option<Deadline>) {
        if self.period.deadline.or(deadline).is_some() {
            self.invalidate_index();
        }
        self.period.deadline = deadline;
    }

    /// Whether an accepted termination has asked for no handler.
    pub(crate) fn starts_no_handler(&self) -> bool {
        self.progress.starts_no_handler
    }

    pub(crate) fn skip_handler(&mut self) {
        self.progress.starts_no_handler = true;
    }

    /// A cancelled ancestor waits for the end of this orchestration.
    pub(crate) fn keep_receipt(&mut self, receipt: Receipt) {
        self.progress.receipts.push(Receipt { was_kept: true, ..receipt });
    }

    pub(crate) fn take_receipts(&mut self) -> Vec<Receipt> {
        std::mem::take(&mut self.progress.receipts)
    }
}

/// Jobs and repairs.
impl InstanceRecord {
    /// Number of the last job that has changed the orchestration, or 0.
    pub(crate) fn last_job(&self) -> u32 {
        self.progress.last_job
    }

    pub(crate) fn note_job(&mut self, number: u32) {
        self.progress.last_job = number;
    }

    /// Time of the last repair of a family that has changed this orchestration, or 0. No attempt from before it tries again.
    pub(crate) fn last_repair(&self) -> i64 {
        self.progress.last_repair
    }

    pub(crate) fn note_repair(&mut self, time: i64) {
        self.progress.last_repair = time;
    }

    /// Whether a repair has continued the orchestration before this compensation handler had begun a step.
    pub fn has_waived(&self, handler: &str) -> bool {
        self.progress.waived_handlers.iter().any(|it| it == handler)
    }

    /// Only for a handler: whether a new start has taken the id of its instance, while its compensation was due.
    pub fn is_outdated(&self) -> bool {
        self.progress.is_outdated
    }

    pub(crate) fn outdate(&mut self) {
        self.progress.is_outdated = true;
    }
}
