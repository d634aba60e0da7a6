//! Reads what the repair of a family must know about one of its members.

use std::collections::BTreeSet;

use durahub_proto::wire::history_event::EventType;

use crate::command::RepairOptions;
use crate::read::{self, ListFilter};
use crate::repair::preview::{group, merge, receivers_of_messages};
use crate::repair::take_back::last_reaction;
use crate::repair::{
    GetRepair, History, Rewrite, Step, StepEffect, StepGroup, StepKind, is_nondeterminism,
};
use crate::state::message::{ChildRef, ParentRef};
use crate::state::{InstanceKey, InstanceRecord, Phase, Rerun, SkipReason};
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
    /// See [`DiagnosedChild::earlier_link`].
    #[prost(message, optional, tag = "6")]
    pub earlier_link: Option<ChildRef>,
}

/// Response to [`GetDiagnosis`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Diagnosis {
    /// The record, without payloads and tags. Unset if the orchestration was purged or replaced, or has not started.
    #[prost(message, optional, boxed, tag = "1")]
    pub record: Option<Box<InstanceRecord>>,
    /// Whether the filter matches.
    #[prost(bool, tag = "2")]
    pub is_match: bool,
    /// Whether this is a handler that undoes.
    #[prost(bool, tag = "3")]
    pub is_undoing_handler: bool,
    /// The children that have not given it a result, or have failed.
    #[prost(message, repeated, tag = "4")]
    pub children: Vec<DiagnosedChild>,
    /// Whether a further child has given it a result.
    #[prost(bool, tag = "5")]
    pub has_completed_child: bool,
    /// Why it cannot continue, or take a failure back.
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
    /// The steps that may have taken effect, and that run again if it starts over.
    #[prost(message, repeated, tag = "10")]
    pub earlier_steps: Vec<StepGroup>,
}

/// A child, as its parent knows it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct DiagnosedChild {
    /// Id of the child.
    #[prost(string, tag = "1")]
    pub instance: String,
    /// See [`PlannedChild::number`](crate::command::PlannedChild::number).
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The reference that the child holds.
    #[prost(message, required, tag = "3")]
    pub link: ChildRef,
    /// The state of the parent's step.
    #[prost(enumeration = "ChildState", tag = "4")]
    pub state: i32,
    /// Whether a message to it may be on its way. Until it arrives, the child does not exist, or has another reference.
    #[prost(bool, tag = "5")]
    pub has_message: bool,
    /// The reference that it holds instead, if its start for this attempt was refused.
    #[prost(message, optional, tag = "6")]
    pub earlier_link: Option<ChildRef>,
}

/// The state of the step that has started a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum ChildState {
    /// It has no result.
    Open = 0,
    /// It has failed, and the parent has begun nothing since.
    Failed = 1,
    /// It has failed, and the parent has gone on.
    Handled = 2,
    /// It has failed, and the parent's code has tried again.
    Retried = 3,
    /// The child has not started, because another orchestration had its id.
    Refused = 4,
}

impl GetDiagnosis {
    pub(crate) fn answer(&self, view: &dyn View) -> Diagnosis {
        let is_meant = |record: &InstanceRecord| {
            self.parent.as_ref().is_none_or(|parent| {
                let mut links = self.earlier_link.into_iter().chain([parent.link]);
                links.any(|link| record.is_child(&parent.instance, link))
            })
        };
        let Some(mut record) = read::head(view, &self.at).filter(is_meant) else {
            return Diagnosis::default();
        };
        let rules = read::end_rules_of(view, self.at.hub).unwrap_or_default();
        let mut found = Diagnosis {
            is_match: self.filter.as_ref().is_some_and(|it| it.matches(view, &self.at, &record)),
            is_undoing_handler: record.is_handler() && rules.is_undoing(&record),
            runs_once: record.obstacle(Rerun::Restart, &rules) == Some(SkipReason::RunsOnce),
            ..Default::default()
        };
        // Whether an ancestor was undone is a question for that ancestor.
        record.undone_with.clear();
        let has_stopped = has_had_last_turn(&record);
        if has_stopped || !read::children(view, &self.at, record.generation).is_empty() {
            let history = History::read(view, &self.at, &record);
            self.examine(&history, &record, &mut found);
            let receivers = receivers_of_messages(view, &history);
            for child in found.children.iter_mut().filter(|it| it.state() == ChildState::Open) {
                child.has_message =
                    receivers.contains(&InstanceKey::new(self.at.hub, &child.instance));
            }
        }
        if let Some(obstacle) = record.obstacle(Rerun::Rewind, &rules) {
            found.refusal = Some(obstacle.into());
        }
        (record.custom_status, record.next_custom_status, record.tags) = Default::default();
        Diagnosis { record: Some(Box::new(record)), ..found }
    }

    fn examine(&self, history: &History, record: &InstanceRecord, found: &mut Diagnosis) {
        let repeats_failed = self.options.repeats_failed || found.is_undoing_handler;
        let options = RepairOptions { repeats_failed, ..self.options.clone() };
        let rewrite = Rewrite::of_parent(history, record, &options, &|_| false);
        found.refusal = rewrite.as_ref().err().map(|(reason, _)| (*reason).into());
        let rewrite = rewrite.unwrap_or_default();

        let failed =
            history.steps.iter().enumerate().filter(|(_, it)| is_final_failure(history, it));
        let failed: BTreeSet<_> = failed.map(|(number, _)| number).collect();
        let unhandled = unhandled_failures(history, record, &rewrite, &failed);
        found.has_handled_failure = failed != unhandled;
        // An error of the code's own after a compensation looks like a bug, and a rewind accepts it.
        if found.refusal.is_none()
            && record.is_terminal()
            && unhandled.is_empty()
            && !failed.is_empty()
            && !has_misfit_code(history)
        {
            found.refusal = Some(SkipReason::NewSteps.into());
        }
        found.children = children(history, &unhandled);
        found.has_completed_child = history.steps.iter().any(|step| {
            step.kind == StepKind::Child && step.last.is_some() && history.failure(step).is_none()
        });
        if !has_had_last_turn(record) {
            return;
        }
        let query = GetRepair { options: Some(options), now: self.now, ..Default::default() };
        let overdue = query.overdue_timers(history, record, &rewrite);
        let overdue = overdue.map(|number| (number, StepEffect::FiresAtOnce));
        let own = rewrite.effects.iter().filter(|(it, _)| history.steps[*it].child.is_none());
        found.steps = merge(own.copied().chain(overdue).map(|it| group(history, it)));
        // The failed step of a handler should run again. That of an order may have paid.
        let counts = |step: &Step| match found.is_undoing_handler {
            true => history.failure(step).is_none(),
            false => !step.is_retried,
        };
        let steps = history.steps.iter().enumerate();
        let earlier = steps.filter(|(_, step)| step.kind.has_side_effects() && counts(step));
        found.earlier_steps =
            merge(earlier.map(|(it, _)| group(history, (it, StepEffect::RunsAgain))));
    }
}

/// Whether an orchestration has stopped without completing, or is being undone.
fn has_had_last_turn(record: &InstanceRecord) -> bool {
    record.phase() > Phase::Completed || record.phase().is_being_undone()
}

fn is_final_failure(history: &History, step: &Step) -> bool {
    !step.is_retried && history.failure(step).is_some()
}

/// Returns those of the steps `failed` to which the orchestrator has not reacted with a new step.
fn unhandled_failures(
    history: &History,
    record: &InstanceRecord,
    rewrite: &Rewrite,
    failed: &BTreeSet<usize>,
) -> BTreeSet<usize> {
    if record.is_terminal() {
        return &rewrite.steps_with(StepEffect::Repeats)
            | &rewrite.steps_with(StepEffect::StaysFailed);
    }
    let last_reaction = Some(last_reaction(history));
    failed.iter().copied().filter(|it| history.steps[*it].last > last_reaction).collect()
}

/// Whether the orchestration has failed because the worker's code did not fit its history.
fn has_misfit_code(history: &History) -> bool {
    match history.event(history.stored.saturating_sub(1)) {
        Some(EventType::ExecutionCompleted(end)) => {
            end.failure_details.as_ref().is_some_and(is_nondeterminism)
        }
        _ => false,
    }
}

/// The last attempt for a child stands for the earlier ones whose place it would take.
fn children(history: &History, unhandled: &BTreeSet<usize>) -> Vec<DiagnosedChild> {
    let (mut children, mut represented) = (Vec::new(), BTreeSet::new());
    for (number, step) in history.steps.iter().enumerate().rev() {
        let Some((item, child)) = &step.child else { continue };
        let earlier = history.earlier_attempt(step);
        if !represented.insert(earlier.map_or(number, |(attempt, _)| attempt)) {
            continue;
        }
        let state = match step.last {
            None => ChildState::Open,
            Some(_) if history.failure(step).is_none() => continue,
            Some(_) if step.is_retried => ChildState::Retried,
            Some(_) if history.is_refused_start(step) && earlier.is_none() => ChildState::Refused,
            Some(_) if unhandled.contains(&number) => ChildState::Failed,
            Some(_) => ChildState::Handled,
        };
        children.push(DiagnosedChild {
            instance: child.instance.clone(),
            number: item.number,
            link: child.link(item),
            earlier_link: earlier.map(|(_, link)| link),
            state: state.into(),
            has_message: false,
        });
    }
    children.reverse();
    children
}
