//! Finds the steps that a repair leaves as they are, and that can spoil its result. Only previews use them.

use prost::Message as _;

use super::preview::groups;
use super::{Compensation, History, Mode, Rewrite, Step, StepGroup, StepKind, Subject};

/// The field `effect` of these steps has no meaning.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Hazards {
    /// The external events before the step of a reset, such as a payment that a later step has refunded.
    #[prost(message, repeated, tag = "1")]
    pub kept_events: Vec<StepGroup>,
    /// The steps whose failure the orchestrator gets after a reset, such as a terminated child.
    #[prost(message, repeated, tag = "2")]
    pub kept_failures: Vec<StepGroup>,
    /// The steps that are sent again, although a timer of their turn has fired. It was probably their timeout.
    #[prost(message, repeated, tag = "3")]
    pub timed_out: Vec<StepGroup>,
    /// The fired timers that a reset forgets without renewing them. Only the code knows their next due time.
    #[prost(message, repeated, tag = "4")]
    pub forgotten_timers: Vec<StepGroup>,
    /// The repairs before a reset. They may have removed a refund from the history.
    #[prost(message, repeated, tag = "5")]
    pub earlier_repairs: Vec<StepGroup>,
    /// Instance ids of the handlers that earlier ends have started. They may have undone steps.
    #[prost(string, repeated, tag = "6")]
    pub handlers: Vec<String>,
    /// Whether the repair begins a new deadline.
    #[prost(bool, tag = "7")]
    pub has_deadline: bool,
    /// The steps that a reset after a handler begins again in their old turn. The SDKs derive generated ids from the time of the turn.
    #[prost(message, repeated, tag = "8")]
    pub old_keys: Vec<StepGroup>,
    /// The ancestor whose compensation has included the repaired child. Empty if there is none.
    #[prost(string, tag = "9")]
    pub undone_with: String,
    /// An orchestration that goes on, although it was cancelled or terminated after its failure. Empty if there is none.
    #[prost(string, tag = "10")]
    pub late_stop: String,
    /// The external events that no turn has got, and that arrive after a rewind.
    #[prost(message, repeated, tag = "11")]
    pub late_events: Vec<StepGroup>,
    /// The terminated descendants that a reset to the end continues.
    #[prost(string, repeated, tag = "12")]
    pub continued_children: Vec<String>,
    /// Whether a reset to the end may leave descendants terminated, because nothing awaits them.
    #[prost(bool, tag = "13")]
    pub may_leave_descendants: bool,
    /// Number of the dropped activities of earlier generations. A reset to the end does not run them.
    #[prost(uint64, tag = "14")]
    pub dropped_activities: u64,
    /// The failed orchestrations whose stored termination a reset to the end removes.
    #[prost(string, repeated, tag = "15")]
    pub released: Vec<String>,
}

impl Hazards {
    /// For example, an order has received the event `paid`, has refunded it, and is reset to `ship`. The event stays in the history,
    /// so the order would ship without money. The engine cannot know that, but it can show the event to the operator.
    pub(super) fn of(Subject { history, record, .. }: Subject<'_>, rewrite: &Rewrite) -> Hazards {
        let before_reset = |number| rewrite.mode.reset_step().is_some_and(|target| number < target);
        // A reset to the end forgets nothing that the code has done.
        let forgets = matches!(rewrite.mode, Mode::Reset { .. });
        let arrives = |event: usize| rewrite.inbox.binary_search(&event).is_ok();
        // A step and its timeout begin in the same turn.
        let fired_timers = history.steps.iter().filter(|it| {
            it.kind == StepKind::Timer && it.last.is_some_and(|fired| rewrite.keeps(fired))
        });
        let turns_with_timeout: Vec<_> = fired_timers.map(|it| history.turns[it.first]).collect();
        let last_handler = record.handler().map(|it| &it.instance);
        let turn_of_reset =
            rewrite.mode.reset_step().map(|it| history.turns[history.steps[it].first]);
        let may_be_undone = last_handler.is_some()
            || !record.earlier_handlers().is_empty()
            || !record.undone_with().is_empty();
        Hazards {
            old_keys: steps(history, |number, step| {
                let begins_in_old_turn =
                    !before_reset(number) && Some(history.turns[step.first]) == turn_of_reset;
                may_be_undone && step.kind.has_side_effects() && begins_in_old_turn
            }),
            handlers: last_handler.into_iter().chain(record.earlier_handlers()).cloned().collect(),
            dropped_activities: (record.unawaited().filter(|_| rewrite.mode.is_to_end()))
                .map_or(0, |it| it.dropped_count.saturating_sub(it.dropped.len() as u64)),
            late_stop: record.late_stop().map(|_| history.instance.clone()).unwrap_or_default(),
            undone_with: record.undone_with().to_owned(),
            kept_events: steps(history, |number, step| {
                let is_event = step.kind == StepKind::EventReceived && !history.is_dropped(step);
                forgets && before_reset(number) && is_event
            }),
            late_events: steps(history, |_, step| {
                let is_event = step.kind == StepKind::EventReceived;
                rewrite.mode.reset_step().is_none() && is_event && arrives(step.first)
            }),
            kept_failures: steps(history, |number, step| {
                let has_finally_failed = !step.is_retried && history.has_failed(step);
                before_reset(number) && has_finally_failed && step.last.is_some_and(arrives)
            }),
            timed_out: steps(history, |_, step| {
                let is_sent_again = step.last.is_none() && rewrite.removed.contains(&step.first);
                let had_timeout =
                    turns_with_timeout.binary_search(&history.turns[step.first]).is_ok();
                step.kind.has_side_effects() && is_sent_again && had_timeout
            }),
            forgotten_timers: steps(history, |number, step| {
                let is_forgotten = rewrite.mode.reset_step().is_some_and(|target| number >= target);
                let has_fired = step.kind == StepKind::Timer && step.last.is_some();
                is_forgotten && has_fired && !rewrite.renewed_timers.contains_key(&number)
            }),
            earlier_repairs: steps(history, |_, step| forgets && step.kind == StepKind::Rewind),
            ..Default::default()
        }
    }

    /// Adds those of another orchestration. The lists can then have several entries with one name.
    pub(super) fn include(&mut self, other: &Hazards) {
        let dropped_activities = self.dropped_activities + other.dropped_activities;
        self.merge(&other.encode_to_vec()[..]).expect("a message decodes its own encoding");
        self.dropped_activities = dropped_activities;
    }
}

/// Returns `None` unless work from the step `target` on may have undone work before it.
///
/// If work has followed a failure, only this work counts. But a refund can also follow an event or a timer.
pub(super) fn compensation(history: &History, target: usize) -> Option<Compensation> {
    let is_work = |step: &Step| step.kind.has_side_effects() && history.failure(step).is_none();
    let failed =
        history.steps[target..].iter().filter(|it| !it.is_retried && history.has_failed(it));
    let failure = failed.filter_map(|step| step.last).min().unwrap_or(usize::MAX);
    let before = steps(history, |number, step| is_work(step) && number < target);
    let mut after =
        steps(history, |_, step| is_work(step) && step.first > failure && step.retries.is_none());
    if after.is_empty() {
        after = steps(history, |number, step| is_work(step) && number >= target);
    }
    (!before.is_empty() && !after.is_empty()).then_some(Compensation { before, after })
}

fn steps(history: &History, is_wanted: impl Fn(usize, &Step) -> bool) -> Vec<StepGroup> {
    groups(history, history.select(is_wanted))
}
