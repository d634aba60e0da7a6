//! Reads what the repair of a family must know about one of its members.

use std::collections::{BTreeMap, BTreeSet};

use crate::command::RepairOptions;
use crate::read::{self, ListFilter};
use crate::repair::check::receivers_of_messages;
use crate::repair::failures::{is_step_error, names_failed_step, quotes_a_step};
use crate::repair::last_steps::LastSteps;
use crate::repair::preview::{group, groups, merge};
use crate::repair::renewal::overdue_timers;
use crate::repair::{History, Refusal, Rewrite, Step, StepEffect, StepGroup, StepKind, Subject};
use crate::rerun::{Gate, Rerun};
use crate::state::message::{ChildRef, ParentRef};
use crate::state::{
    ActionKey, ChildRecord, InstanceKey, InstanceRecord, Phase, SkipReason, StoredInstance,
};
use crate::view::View;

/// Asks how one orchestration could go on.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetDiagnosis {
    /// The orchestration.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// If it is set, only the child of this parent counts.
    #[prost(message, optional, tag = "2")]
    pub parent: Option<ParentRef>,
    /// The options of the repair.
    #[prost(message, required, tag = "3")]
    pub options: RepairOptions,
    /// The current time, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "4")]
    pub now: i64,
    /// The filter of a job.
    #[prost(message, optional, tag = "5")]
    pub filter: Option<ListFilter>,
    /// The command set that all nodes know, and that the commands will state.
    #[prost(uint32, tag = "7")]
    pub command_set: u32,
}

/// Response to [`GetDiagnosis`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Diagnosis {
    /// The record, without payloads and tags. Unset if the orchestration was purged or replaced, or has not started.
    #[prost(message, optional, boxed, tag = "1")]
    pub(crate) record: Option<Box<StoredInstance>>,
    /// Whether the filter matches.
    #[prost(bool, tag = "2")]
    pub is_match: bool,
    /// Whether this is a handler that undoes.
    #[prost(bool, tag = "3")]
    pub is_compensation_handler: bool,
    /// The children that have not given it a result, or have failed.
    #[prost(message, repeated, tag = "4")]
    pub children: Vec<DiagnosedChild>,
    /// Whether a further child has given it a result.
    #[prost(bool, tag = "5")]
    pub has_completed_child: bool,
    /// Why it cannot continue, even if no child goes on.
    #[prost(enumeration = "SkipReason", optional, tag = "6")]
    pub refusal: Option<i32>,
    /// Whether the rule `once` forbids that it starts over.
    #[prost(bool, tag = "7")]
    pub runs_once: bool,
    /// Whether it has a failed step that does not run again if it continues.
    #[prost(bool, tag = "8")]
    pub has_handled_failure: bool,
    /// What happens to its own steps if it continues.
    #[prost(message, repeated, tag = "9")]
    pub steps: Vec<StepGroup>,
    /// The steps that run again if it starts over.
    #[prost(message, repeated, tag = "10")]
    pub earlier_steps: Vec<StepGroup>,
    /// The steps that are the cause of `refusal`, or else of `refusal_with_children`.
    #[prost(message, repeated, tag = "11")]
    pub causes: Vec<StepGroup>,
    /// Why it cannot continue if a child goes on, although `refusal` is unset.
    #[prost(enumeration = "SkipReason", optional, tag = "12")]
    pub refusal_with_children: Option<i32>,
    /// Its own failed steps that do not run again, because it has begun `later_steps`.
    #[prost(message, repeated, tag = "13")]
    pub handled_failures: Vec<StepGroup>,
    /// The steps that it has begun after the first step that the repair leaves behind.
    #[prost(message, repeated, tag = "14")]
    pub later_steps: Vec<StepGroup>,
    /// The timers and events since its last steps began.
    #[prost(message, repeated, tag = "15")]
    pub arrivals: Vec<StepGroup>,
    /// What happens to its external events if it starts over.
    #[prost(message, repeated, tag = "16")]
    pub events: Vec<StepGroup>,
    /// Whether this handler starts over only on request, because it has a completed step.
    #[prost(bool, tag = "17")]
    pub needs_request: bool,
}

/// A child, as its parent knows it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DiagnosedChild {
    /// Id of the child.
    #[prost(string, tag = "1")]
    pub(crate) instance: String,
    /// See [`PlannedChild::number`](crate::command::PlannedChild::number).
    #[prost(uint64, tag = "2")]
    pub(crate) number: u64,
    /// The reference that the child holds.
    #[prost(message, required, tag = "3")]
    pub(crate) link: ChildRef,
    /// The state of the parent's step.
    #[prost(enumeration = "ChildState", tag = "4")]
    pub(crate) state: i32,
    /// Whether a message to it may be on its way. Until it arrives, the child does not exist, or has another reference.
    #[prost(bool, tag = "5")]
    pub(crate) has_message: bool,
    /// Whether the parent delays its failure until its compensation has finished. The step is still open.
    #[prost(bool, tag = "7")]
    pub(crate) has_delayed_failure: bool,
    /// Whether the parent has begun further steps since it started this child, so that it may have given the child up.
    #[prost(bool, tag = "8")]
    pub(crate) is_earlier: bool,
    /// Whether a later child has the same name and input, but another id.
    #[prost(bool, tag = "9")]
    pub(crate) may_be_retried: bool,
    /// Whether an earlier repair has asked that it starts over after its compensation.
    #[prost(bool, tag = "10")]
    pub(crate) awaits_start_over: bool,
}

/// The state of the step that has started a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum ChildState {
    /// It has no result.
    Open = 0,
    /// It has failed, and is among the last steps of the parent.
    Failed = 1,
    /// It has failed, and the parent has gone on.
    Handled = 2,
    /// It has failed, and the parent's code has used its id again, or is about to.
    Retried = 3,
    /// The child has not started, because another orchestration had its id.
    Refused = 4,
}

impl GetDiagnosis {
    pub(crate) fn answer(&self, view: &dyn View) -> Diagnosis {
        let is_meant = |record: &InstanceRecord| record.fits_parent(self.parent.as_ref());
        let Some(mut record) = read::head(view, &self.at).filter(is_meant) else {
            return Diagnosis::default();
        };
        let rules = read::end_rules_of(view, self.at.hub).unwrap_or_default();
        let gate = Gate::of_query(view, &self.at, self.command_set);
        let is_refused = |rerun, reason| gate.pass(&record, rerun).is_err_and(|it| it == reason);
        let mut found = Diagnosis {
            is_match: self.filter.as_ref().is_some_and(|it| it.matches(view, &self.at, &record)),
            is_compensation_handler: record.is_handler() && rules.is_compensation(&record),
            runs_once: is_refused(Rerun::Restart, SkipReason::RunsOnce),
            needs_request: record.is_handler()
                && is_refused(Rerun::HandlerAgain, SkipReason::NeedsStartOver),
            ..Default::default()
        };
        // Whether an ancestor was undone is a question for that ancestor.
        record.leave_compensation();
        let has_stopped = has_had_last_turn(&record);
        if has_stopped || !read::children(view, &self.at, record.generation()).is_empty() {
            let history = History::read(view, &self.at, &record);
            let repeats_failed = self.options.repeats_failed || rules.is_compensation(&record);
            let options =
                RepairOptions { repeats_failed, has_repair_turn: true, ..self.options.clone() };
            let (history, options) = (&history, Some(&options));
            found.examine(Subject { gate, history, record: &record, options, now: self.now });
            let receivers = receivers_of_messages(view, history);
            for child in found.children.iter_mut().filter(|it| it.state() == ChildState::Open) {
                child.has_message =
                    receivers.contains(&InstanceKey::new(self.at.hub, &child.instance));
            }
        }
        if record.is_waived() {
            found.refusal = Some(SkipReason::Waived.into());
        }
        let mut record = StoredInstance::from(record);
        (record.custom_status, record.next_custom_status, record.tags) = Default::default();
        Diagnosis { record: Some(Box::new(record)), ..found }
    }
}

impl Diagnosis {
    /// Takes the record out of the answer.
    pub fn take_record(&mut self) -> Option<InstanceRecord> {
        self.record.take().map(|it| InstanceRecord::from(*it))
    }

    fn examine(&mut self, subject: Subject<'_>) {
        let Subject { history, record, .. } = subject;
        let last = LastSteps::of(history);
        let own = subject.go_on(&|_| false).and_then(|(own, ..)| check_use(history, &last, own));
        let refusal = match &own {
            Ok(_) => subject.go_on(&|_| true).err(),
            Err(refusal) => Some(refusal.clone()),
        };
        if let Some((reason, causes)) = refusal {
            let field =
                if own.is_ok() { &mut self.refusal_with_children } else { &mut self.refusal };
            (*field, self.causes) = (Some(reason.into()), groups(history, causes));
        }
        let rewrite = own.unwrap_or_default();

        let retried = rewrite.steps_with(StepEffect::BeginsNextAttempt);
        let is_handled = |it: &usize| !last.steps.contains(it) && !retried.contains(it);
        let handled: Vec<_> = last.failed.values().copied().filter(is_handled).collect();
        let own_handled = handled.iter().copied().filter(|it| history.steps[*it].child.is_none());
        self.has_handled_failure = !handled.is_empty();
        self.handled_failures = groups(history, own_handled);
        self.later_steps = groups(history, later_steps(history, &last, &handled));
        self.children = children(history, &last.steps, &retried);
        let is_completed_child =
            |it: &Step| it.kind == StepKind::Child && history.has_succeeded(it);
        self.has_completed_child = history.steps.iter().any(is_completed_child);
        if let Some(turn) = rewrite.mode.expected_turn() {
            self.arrivals = groups(history, turn.arrivals.iter().copied());
        }
        if has_had_last_turn(record) {
            self.steps = effects(subject, &rewrite);
            self.earlier_steps = earlier_steps(history, self.is_compensation_handler);
            self.events = events_at_start_over(history, record);
        }
    }
}

/// What happens to the own steps and events of an orchestration that continues.
fn effects(subject: Subject<'_>, rewrite: &Rewrite) -> Vec<StepGroup> {
    let history = subject.history;
    let own = rewrite.effects.iter().filter(|(it, _)| history.steps[*it].child.is_none());
    let own = own.map(|&(number, effect)| match effect {
        StepEffect::Repeats if may_have_taken_effect(history, &history.steps[number]) => {
            (number, StepEffect::RepeatsUnknown)
        }
        _ => (number, effect),
    });
    let overdue = overdue_timers(subject, rewrite).into_iter();
    let overdue = overdue.filter(|it| history.is_unanswered(&history.steps[*it]));
    let overdue = overdue.map(|number| (number, StepEffect::FiresAtOnce));
    let kept = events(history).filter(|(_, step)| step.first >= history.stored);
    let kept = kept.map(|(number, _)| (number, StepEffect::Arrives));
    merge(own.chain(overdue).chain(kept).map(|it| group(history, it)))
}

/// Whether an orchestration has stopped without completing, or is being undone.
fn has_had_last_turn(record: &InstanceRecord) -> bool {
    record.phase() > Phase::Completed || record.phase().is_being_undone()
}

/// Refuses a repair that cannot help: the orchestration has failed with the error of a step, and no step can run again.
fn check_use(
    history: &History,
    last: &LastSteps<'_>,
    rewrite: Rewrite,
) -> Result<Rewrite, Refusal> {
    let awaits_child = rewrite.children.iter().any(|(number, _)| last.steps.contains(number));
    let has_step_error = history.error().is_some_and(|error| {
        is_step_error(error) || names_failed_step(error) || quotes_a_step(error, history)
    });
    if !has_step_error || awaits_child || !rewrite.effects.is_empty() || last.failed.is_empty() {
        return Ok(rewrite);
    }
    let failed: Vec<_> = last.failed.values().copied().collect();
    Err((SkipReason::NewSteps, later_steps(history, last, &failed)))
}

/// Returns the steps after the first of the `failed` ones, or of those that still lack their result.
fn later_steps(history: &History, last: &LastSteps<'_>, failed: &[usize]) -> Vec<usize> {
    let open =
        history.select(|_, it| it.last.is_none() && (it.child.is_some() || it.is_open_work()));
    let turns = failed.iter().chain(&open).map(|it| history.steps[*it].turn);
    turns.min().map_or_else(Vec::new, |turn| last.steps_after(turn))
}

/// Whether an attempt of a failed step has an unknown outcome.
fn may_have_taken_effect(history: &History, step: &Step) -> bool {
    let mut attempts = std::iter::successors(Some(step), |it| Some(&history.steps[it.retries?]));
    attempts.any(|it| history.has_unknown_outcome(it))
}

/// A step of a handler that has clearly failed has the effect `Repeats`, because it should run again. That of an order may have paid.
fn earlier_steps(history: &History, is_handler: bool) -> Vec<StepGroup> {
    let effect = |step: &Step| {
        let has_clearly_failed = history.has_failed(step) && !may_have_taken_effect(history, step);
        if is_handler && has_clearly_failed { StepEffect::Repeats } else { StepEffect::RunsAgain }
    };
    let steps = history.steps.iter().enumerate();
    let steps = steps.filter(|(_, it)| it.kind.has_side_effects() && !it.is_retried);
    merge(steps.map(|(number, step)| group(history, (number, effect(step)))))
}

fn events_at_start_over(history: &History, record: &InstanceRecord) -> Vec<StepGroup> {
    let first_unseen = history.stored + record.events_seen_by_handler();
    let effect = |step: &Step| match step.first >= first_unseen {
        true => StepEffect::Arrives,
        false => StepEffect::Dropped,
    };
    merge(events(history).map(|(number, step)| group(history, (number, effect(step)))))
}

fn events(history: &History) -> impl Iterator<Item = (usize, &Step)> {
    let steps = history.steps.iter().enumerate();
    steps.filter(|(_, step)| step.kind == StepKind::EventReceived && !history.is_dropped(step))
}

/// `retried` are the steps whose retry policy will make a further attempt.
fn children(
    history: &History,
    last_steps: &BTreeSet<usize>,
    retried: &BTreeSet<usize>,
) -> Vec<DiagnosedChild> {
    let steps = history.steps.iter().enumerate();
    let children: Vec<_> =
        steps.filter_map(|(number, step)| Some((number, step, step.child.as_ref()?))).collect();
    let last_uses: BTreeMap<_, _> =
        children.iter().map(|(number, _, (_, child))| (&child.instance, *number)).collect();
    let describe = |&(number, step, (item, child)): &(usize, &Step, &(ActionKey, ChildRecord))| {
        let state = match step.last {
            None => ChildState::Open,
            Some(_) if history.has_succeeded(step) => return None,
            Some(_) if last_uses[&child.instance] > number || retried.contains(&number) => {
                ChildState::Retried
            }
            Some(_) if history.is_refused_start(step) => ChildState::Refused,
            Some(_) if last_steps.contains(&number) => ChildState::Failed,
            Some(_) => ChildState::Handled,
        };
        Some(DiagnosedChild {
            instance: child.instance.clone(),
            number: item.number,
            link: child.link(item),
            state: state.into(),
            has_delayed_failure: child.delayed_failure.is_some(),
            awaits_start_over: child.start_over.is_some(),
            is_earlier: state == ChildState::Open && !last_steps.contains(&number),
            may_be_retried: state == ChildState::Handled && step.is_retried,
            has_message: false,
        })
    };
    children.iter().filter_map(describe).collect()
}
