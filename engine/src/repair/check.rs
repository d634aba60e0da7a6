//! Says what a rewind, a reset or a restart would do to one orchestration. [`FamilyCheck`](super::FamilyCheck) asks a whole family.

use std::collections::BTreeSet;

use super::hazards::{Hazards, compensation};
use super::preview::{group, groups, merge};
use super::renewal::overdue_timers;
use super::rewind::check_wrapped_cause;
use super::{
    ChildNeed, History, Rewrite, Step, StepEffect, StepGroup, StepKind, Subject,
    needs_of_failed_parent,
};
use crate::command::{Feature, RepairOptions, Revision};
use crate::event::time_of;
use crate::read::{self, EarlierGenerations};
use crate::rerun::{Gate, Rerun};
use crate::state::message::ParentRef;
use crate::state::{InstanceKey, InstanceRecord, Phase, RepeatedStep, SkipReason};
use crate::view::View;

/// A preview searches the start of a child among this many messages. Beyond them, it takes a missing child for a purged one.
const MESSAGES_MAX: usize = 4096;

/// Identifies the step of a reset.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StepRef {
    /// Number of the step, from 0.
    #[prost(uint32, optional, tag = "1")]
    pub number: Option<u32>,
    /// Without a number: the last step with this name. If that step was retried, its first attempt.
    #[prost(string, tag = "2")]
    pub name: String,
}

/// Asks what a repair would do to one orchestration.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetRepair {
    /// The orchestration.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// The step of a reset. Unset for a rewind.
    #[prost(message, optional, tag = "2")]
    pub step: Option<StepRef>,
    /// Set if the repair of this parent reaches the orchestration.
    #[prost(message, optional, tag = "3")]
    pub parent: Option<ParentRef>,
    /// What the parent needs.
    #[prost(enumeration = "ChildNeed", tag = "4")]
    pub need: i32,
    /// The options of the repair.
    #[prost(message, optional, tag = "5")]
    pub options: Option<RepairOptions>,
    /// The current time, in nanoseconds since the Unix epoch.
    #[prost(int64, tag = "6")]
    pub now: i64,
    /// Time at which the parent has begun the step of this child.
    #[prost(int64, tag = "7")]
    pub since: i64,
    /// Whether the parent's outbox has a message to this child, which may be its start.
    #[prost(bool, tag = "8")]
    pub has_message: bool,
    /// Always set, because the last release asks the gate only then.
    #[prost(bool, tag = "9")]
    pub has_obstacles: bool,
    /// Whether the repair is a restart. Only an obstacle refuses it.
    #[prost(bool, tag = "10")]
    pub is_restart: bool,
    /// Whether this restart has a new id.
    #[prost(bool, tag = "11")]
    pub is_copy: bool,
    /// The handler of this child, if the parent has last heard that its compensation is due.
    #[prost(string, optional, tag = "12")]
    pub due_handler: Option<String>,
    /// The command set that all nodes know, and that the command will state.
    #[prost(uint32, tag = "13")]
    pub command_set: u32,
    /// Whether the repair is a reset to a step, of this orchestration or of an ancestor.
    #[prost(bool, tag = "14")]
    pub is_reset: bool,
}

/// Response to [`GetRepair`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct RepairAnswer {
    /// The state to which the answer applies. Unset if the orchestration does not exist.
    #[prost(message, optional, tag = "1")]
    pub revision: Option<Revision>,
    /// Set if the repair is not safe.
    #[prost(enumeration = "SkipReason", optional, tag = "2")]
    pub refusal: Option<i32>,
    /// The affected steps. For a refusal, the steps that are its cause.
    #[prost(message, repeated, tag = "3")]
    pub steps: Vec<StepGroup>,
    /// The children that the caller must ask too.
    #[prost(message, repeated, tag = "4")]
    pub children: Vec<ChildCheck>,
    /// Whether this child starts from its beginning.
    #[prost(bool, tag = "5")]
    pub starts_again: bool,
    /// Number of the step of a reset.
    #[prost(uint32, optional, tag = "6")]
    pub step: Option<u32>,
    /// Execution id of the orchestration.
    #[prost(string, tag = "7")]
    pub execution_id: String,
    /// Set if this child may have further children, which only the index by parent finds. They must have ended.
    #[prost(message, optional, tag = "8")]
    pub further_children: Option<EarlierGenerations>,
    /// The orchestrations whose events would arrive again.
    #[prost(string, repeated, tag = "9")]
    pub senders: Vec<String>,
    /// The parent of the repaired orchestration.
    #[prost(message, optional, tag = "10")]
    pub parent: Option<ParentRef>,
    /// Set if later steps may have undone steps that the repair takes as done.
    #[prost(message, optional, tag = "11")]
    pub compensation: Option<Compensation>,
    /// The steps that can spoil the result of the repair.
    #[prost(message, optional, tag = "12")]
    pub hazards: Option<Hazards>,
    /// Whether this child has failed or was terminated, and gives this end to its repaired parent.
    #[prost(bool, tag = "13")]
    pub keeps_failure: bool,
    /// Set if the repair is refused because a handler has undone the orchestration.
    #[prost(message, optional, tag = "14")]
    pub undone: Option<UndoneBy>,
    /// If this child no longer exists: [`GetRepair::due_handler`]. Only that handler knows whether it is still due.
    #[prost(string, optional, tag = "15")]
    pub lost_handler: Option<String>,
}

/// The handler or the ancestor that has undone an orchestration. The error of a refused repair names it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct UndoneBy {
    /// Id of the ancestor whose compensation includes the orchestration, or else of its own handler.
    #[prost(string, tag = "1")]
    pub instance: String,
    /// Whether the own handler has completed, or is waived.
    #[prost(bool, tag = "2")]
    pub is_complete: bool,
}

/// The steps that a repair takes as done, and the later ones that may have undone them.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Compensation {
    /// The completed steps that would not run again, such as a charge.
    #[prost(message, repeated, tag = "1")]
    pub before: Vec<StepGroup>,
    /// The later steps, such as a refund. No repair undoes them.
    #[prost(message, repeated, tag = "2")]
    pub after: Vec<StepGroup>,
}

/// A child whose state decides what the repair of its parent does.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChildCheck {
    /// The query for the child.
    #[prost(message, required, tag = "1")]
    pub(crate) query: GetRepair,
    /// The step of the parent that has started the child.
    #[prost(message, required, tag = "2")]
    pub(crate) step: StepGroup,
}

impl GetRepair {
    pub(crate) fn answer(&self, view: &dyn View) -> RepairAnswer {
        let mut record = match read::head(view, &self.at) {
            Some(record) if record.fits_parent(self.parent.as_ref()) => record,
            other => return self.answer_without_child(view, other.as_ref()),
        };
        if self.parent.is_some() {
            // The ancestors have answered for themselves.
            record.leave_compensation();
        }
        let history = History::read(view, &self.at, &record);
        let (gate, options, now) = (self.gate(view), self.options.as_ref(), self.now);
        let subject = Subject { gate, history: &history, record: &record, options, now };
        RepairAnswer {
            revision: Some(Revision::of(&record)),
            execution_id: record.execution_id().to_owned(),
            parent: record.parent_ref(),
            ..self.answer_for(subject)
        }
    }

    /// Chooses what its own repair, or that of an ancestor, does with an orchestration.
    fn answer_for(&self, subject: Subject<'_>) -> RepairAnswer {
        use ChildNeed::{AnyResult, Continuation, ContinuationIfSafe, Ended, NewResult, NoStop};
        use Phase::{Active, Cancelled, Completed, Failed, Terminated};
        let Subject { gate, record, options, .. } = subject;
        let takes_back = options.is_some_and(|it| it.to_end) && gate.has(Feature::FinalStops);
        let (is_root, unchanged) = (self.parent.is_none(), RepairAnswer::default());
        match (self.need(), record.phase()) {
            // The command itself refuses an orchestration that has not ended.
            _ if is_root && self.is_restart && !self.is_copy && !record.is_terminal() => unchanged,
            _ if self.is_restart => self.forget(subject),
            _ if is_root && takes_back && record.has_late_termination() => self.release(subject),
            _ if is_root => self.rewrite(subject),
            (Continuation | ContinuationIfSafe | NoStop, _)
                if takes_back && record.has_late_termination_of_ancestor() =>
            {
                self.release(subject)
            }
            (NewResult, Failed) => self.rewrite(subject),
            (Continuation | ContinuationIfSafe, Terminated | Cancelled) => self.rewrite(subject),
            (NewResult, Terminated | Cancelled) => self.forget(subject),
            (Ended, Completed | Failed | Terminated | Cancelled) => self.forget(subject),
            (Ended, _) => refusal(SkipReason::RunningChild),
            // A parent waits for an unfinished compensation.
            (AnyResult | Continuation, Failed | Terminated | Cancelled) => {
                RepairAnswer { keeps_failure: record.due_handler().is_none(), ..unchanged }
            }
            (Continuation, Completed) => unchanged,
            // Its termination would reach the parent after the reset.
            (Continuation, phase) if self.has_message || phase != Active => {
                refusal(SkipReason::Terminating)
            }
            _ => unchanged,
        }
    }

    fn gate<'a>(&'a self, view: &'a dyn View) -> Gate<'a> {
        Gate::of_query(view, &self.at, self.command_set)
    }

    /// The orchestration forgets a termination that has come after its failure.
    fn release(&self, subject: Subject<'_>) -> RepairAnswer {
        let released = vec![self.at.instance.clone()];
        let children = needs_of_failed_parent(subject.history);
        let is_awaited = self.need() == ChildNeed::Continuation;
        RepairAnswer {
            keeps_failure: is_awaited && subject.record.due_handler().is_none(),
            hazards: Some(Hazards { released, ..Default::default() }),
            children: self.child_checks(subject, &Rewrite { children, ..Default::default() }),
            ..Default::default()
        }
    }

    /// The orchestration may start from its beginning.
    fn forget(&self, subject: Subject<'_>) -> RepairAnswer {
        let Subject { gate, history, record, .. } = subject;
        let way = match () {
            () if self.is_copy => Rerun::Copy,
            () if self.is_restart => Rerun::Restart,
            () if self.is_reset => Rerun::ChildOfReset,
            () => Rerun::ChildOfRewind,
        };
        if let Err(reason) = gate.pass(record, way) {
            return refusal_of(record, reason);
        }
        let earlier = read::earlier_generations(gate.view, &self.at, record);
        RepairAnswer {
            starts_again: self.need() == ChildNeed::NewResult,
            // A restart repeats only the last generation of its root.
            further_children: earlier.filter(|_| self.parent.is_some()),
            ..self.describe(subject, &Rewrite::of_forgotten(history))
        }
    }

    /// The orchestration gets a new history.
    fn rewrite(&self, subject: Subject<'_>) -> RepairAnswer {
        let Subject { history, record, .. } = subject;
        let check = || self.step.as_ref().map_or_else(|| check_wrapped_cause(subject), |_| Ok(()));
        match subject.reset_or_rewind(self.step.as_ref()).and_then(|it| check().map(|()| it)) {
            Ok((rewrite, ..)) => {
                let mut answer = self.describe(subject, &rewrite);
                answer.steps.extend(unlisted_steps(subject, &rewrite));
                answer
            }
            Err((reason, steps)) => {
                // The first step has another meaning than the others.
                let (first, others) = steps.split_at(steps.len().min(1));
                let failed = first.first().filter(|_| reason == SkipReason::NewSteps);
                RepairAnswer {
                    steps: [first, others].map(|it| groups(history, it.iter().copied())).concat(),
                    compensation: failed.and_then(|step| compensation(history, *step)),
                    ..refusal_of(record, reason)
                }
            }
        }
    }

    /// Says what a safe rewrite does.
    fn describe(&self, subject: Subject<'_>, rewrite: &Rewrite) -> RepairAnswer {
        let Subject { gate: Gate { view, .. }, history, record, .. } = subject;
        let mut steps = merge(rewrite.effects.iter().map(|it| group(history, *it)));
        let timers = overdue_timers(subject, rewrite).into_iter();
        steps.extend(timers.map(|it| group(history, (it, StepEffect::FiresAtOnce))));

        let rules = read::end_rules_of(view, self.at.hub).unwrap_or_default();
        let has_ended_child =
            |step: &Step| step.child.is_some() && step.last.is_some_and(|end| rewrite.keeps(end));
        let is_to_end = rewrite.mode.is_to_end();
        let continued = (is_to_end && self.parent.is_some()).then(|| self.at.instance.clone());
        let hazards = Hazards {
            has_deadline: rules.deadline_for(record, self.now).is_some(),
            continued_children: Vec::from_iter(continued),
            may_leave_descendants: is_to_end
                && (history.steps.iter().any(has_ended_child)
                    || read::earlier_generations(view, &self.at, record).is_some()),
            ..Hazards::of(subject, rewrite)
        };
        let arriving = rewrite.steps_with(StepEffect::ArrivesAgain);
        let senders: BTreeSet<_> =
            arriving.iter().map(|it| history.sender(&history.steps[*it])).collect();
        RepairAnswer {
            steps,
            step: rewrite.mode.reset_step().map(|step| step as u32),
            compensation: rewrite.mode.reset_step().and_then(|step| compensation(history, step)),
            hazards: Some(hazards),
            children: self.child_checks(subject, rewrite),
            senders: senders.into_iter().collect(),
            ..Default::default()
        }
    }

    /// Answers for a child that was purged or replaced, or that has not started yet. `other` has its id now.
    fn answer_without_child(
        &self,
        view: &dyn View,
        other: Option<&InstanceRecord>,
    ) -> RepairAnswer {
        use ChildNeed::{Continuation, ContinuationIfSafe, Ended, NoStop};
        let starts_again = self.need() != Ended;
        let is_replaced = self.options.is_some()
            && other.is_some_and(|it| it.parent().is_none() && it.created() >= self.since);
        match self.need() {
            NoStop | ContinuationIfSafe => return RepairAnswer::default(),
            // A termination may follow the message that the child still lacks.
            Continuation if self.has_message => return refusal(SkipReason::Terminating),
            Ended if self.has_message && !self.is_restart => {
                return refusal(SkipReason::RunningChild);
            }
            _ if self.has_message => return RepairAnswer::default(),
            _ if starts_again && is_replaced => return refusal(SkipReason::ChildReplaced),
            Continuation => return refusal(SkipReason::ChildPurged),
            _ => {}
        }
        let way = if self.is_copy { Rerun::Copy } else { Rerun::Restart };
        if let Some(other) = other.filter(|_| starts_again)
            && let Err(reason) = self.gate(view).pass(other, way)
        {
            return refusal_of(other, reason);
        }
        let first_of_other = other.map(|it| {
            it.first_generation().filter(|first| *first > 0).unwrap_or_else(|| it.generation())
        });
        let further_children = Some(EarlierGenerations {
            instance: self.at.instance.clone(),
            first: 0,
            current: first_of_other.unwrap_or(u64::MAX),
            created: self.since,
        });
        let lost_handler = self.due_handler.clone();
        RepairAnswer { starts_again, further_children, lost_handler, ..Default::default() }
    }

    fn child_checks(&self, subject: Subject<'_>, rewrite: &Rewrite) -> Vec<ChildCheck> {
        let history = subject.history;
        let receivers = receivers_of_messages(subject.gate.view, history);
        let check = |(number, need): &(usize, ChildNeed)| {
            let step = &history.steps[*number];
            let (item, child) = step.child.as_ref()?;
            let at = InstanceKey::new(self.at.hub, child.instance.clone());
            let handler = child.report.as_ref().and_then(|it| it.handler.as_ref());
            let parent = ParentRef { instance: self.at.instance.clone(), link: child.link(item) };
            let query = GetRepair {
                has_message: step.last.is_none() && receivers.contains(&at),
                at,
                step: matches!(need, ChildNeed::Continuation | ChildNeed::ContinuationIfSafe)
                    .then(StepRef::default),
                parent: Some(parent),
                need: rewrite.need_of(child, *need).into(),
                options: self.options.as_ref().map(RepairOptions::of_child),
                now: self.now,
                since: time_of(&history.encoded[step.first]),
                due_handler: handler.filter(|it| it.is_due()).map(|it| it.instance.clone()),
                ..Default::default()
            };
            Some(ChildCheck { query, step: group(history, (*number, StepEffect::StartsAgain)) })
        };
        rewrite.children.iter().chain(&rewrite.failed_children).filter_map(check).collect()
    }
}

/// Returns the instances to which the outbox has a message, if a child of the history has no result.
pub(super) fn receivers_of_messages(view: &dyn View, history: &History) -> BTreeSet<InstanceKey> {
    if !history.steps.iter().any(|it| it.child.is_some() && it.last.is_none()) {
        return BTreeSet::new();
    }
    read::outbox_after(view, None, MESSAGES_MAX).into_iter().map(|(_, receiver)| receiver).collect()
}

fn refusal(reason: SkipReason) -> RepairAnswer {
    RepairAnswer { refusal: Some(reason.into()), ..Default::default() }
}

/// Also names the handler or the ancestor that is the cause.
fn refusal_of(record: &InstanceRecord, reason: SkipReason) -> RepairAnswer {
    let due = record.due_handler().filter(|_| reason == SkipReason::DueCompensation);
    let handler = record.handler().filter(|_| record.is_undone());
    let ancestor = Some(record.undone_with()).filter(|it| !it.is_empty());
    let cause = due.map(String::as_str).or(ancestor).or_else(|| Some(&handler?.instance));
    let is_complete = handler.is_some_and(|it| !it.is_due());
    let undone = cause.map(|it| UndoneBy { instance: it.to_owned(), is_complete });
    RepairAnswer { undone, ..refusal(reason) }
}

/// Returns what a repair does with things that are no steps of the history: lost events, and the steps of an earlier repair.
fn unlisted_steps(
    Subject { history, record, .. }: Subject<'_>,
    rewrite: &Rewrite,
) -> Vec<StepGroup> {
    let group = |effect: StepEffect, kind: StepKind, name: &str, count| StepGroup {
        effect: effect.into(),
        kind: kind.into(),
        name: name.to_owned(),
        count,
        instance: history.instance.clone(),
        number: history.steps.len() as u32,
        further_instances: 0,
    };
    let (name, count) = ("An event beyond the limits of a history", record.kept().dropped());
    let lost =
        (count > 0).then(|| group(StepEffect::Dropped, StepKind::EventReceived, name, count));
    let repeated =
        rewrite.due_turn.iter().flat_map(|turn| &turn.steps).filter(|it| it.failure.is_some());
    let repeated = repeated.map(|RepeatedStep { name, .. }| {
        let name = if name.is_empty() { "A step of the last repair" } else { name };
        group(StepEffect::RepeatsUnknown, StepKind::Activity, name, 1)
    });
    merge(lost.into_iter().chain(repeated))
}
