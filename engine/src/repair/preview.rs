//! Shows what a repair would do to one orchestration. [`Preview`](super::Preview) collects the answers of a family.

use std::collections::{BTreeMap, BTreeSet};

use durahub_proto::wire::OrchestrationStatus;

use super::hazards::{Hazards, compensation};
use super::renewal::is_created_with_old_clock;
use super::rewind::check_wrapped_cause;
use super::{ChildNeed, History, Rewrite, StepEffect, StepKind, timer_shift};
use crate::command::{RepairOptions, Revision};
use crate::event::time_of;
use crate::read::{self, EarlierGenerations, excerpt};
use crate::state::message::ParentRef;
use crate::state::{InstanceKey, InstanceRecord, Phase, Rerun, SkipReason};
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
    /// Whether the command will follow the table of obstacles, because all nodes know it.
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
    /// The parent of the orchestration. Empty if it has none.
    #[prost(string, tag = "3")]
    pub parent: String,
}

impl UndoneBy {
    fn of(record: &InstanceRecord) -> Option<UndoneBy> {
        let handler = if record.is_undone() { record.handler() } else { None };
        let ancestor = Some(record.undone_with()).filter(|it| !it.is_empty());
        Some(UndoneBy {
            instance: ancestor.or_else(|| handler.map(|it| it.instance.as_str()))?.to_owned(),
            is_complete: handler.is_some_and(|it| !it.is_due()),
            parent: record.parent_instance().unwrap_or_default().to_owned(),
        })
    }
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

/// Steps with the same kind and name, on which a repair has the same effect.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct StepGroup {
    /// The effect. It has no meaning in a refusal.
    #[prost(enumeration = "StepEffect", tag = "1")]
    pub effect: i32,
    /// Kind of the steps.
    #[prost(enumeration = "StepKind", tag = "2")]
    pub kind: i32,
    /// Beginning of the name.
    #[prost(string, tag = "3")]
    pub name: String,
    /// Number of steps.
    #[prost(uint32, tag = "4")]
    pub count: u32,
    /// Id of the orchestration that has the first of the steps.
    #[prost(string, tag = "5")]
    pub instance: String,
    /// Number of that step.
    #[prost(uint32, tag = "6")]
    pub number: u32,
    /// Number of further orchestrations that have such steps.
    #[prost(uint32, tag = "7")]
    pub further_instances: u32,
}

/// A child whose state decides what the repair of its parent does.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChildCheck {
    /// The query for the child.
    #[prost(message, required, tag = "1")]
    pub query: GetRepair,
    /// The step of the parent that has started the child.
    #[prost(message, required, tag = "2")]
    pub step: StepGroup,
}

impl GetRepair {
    pub(crate) fn answer(&self, view: &dyn View) -> RepairAnswer {
        use OrchestrationStatus::{Canceled, Failed, Terminated};
        let is_meant = |record: &InstanceRecord| {
            self.parent.as_ref().is_none_or(|it| record.is_child(&it.instance, it.link))
        };
        let mut record = match read::head(view, &self.at) {
            Some(record) if is_meant(&record) => record,
            other => return self.answer_without_child(view, other.as_ref()),
        };
        if self.parent.is_some() {
            // The ancestors have answered for themselves.
            record.leave_compensation();
        }
        let mut answer =
            RepairAnswer { revision: Some(Revision::of(&record)), ..Default::default() };
        let is_forgotten = match (self.need(), record.status()) {
            // The command itself refuses an orchestration that has not ended.
            _ if self.is_restart
                && !self.is_copy
                && self.parent.is_none()
                && !record.is_terminal() =>
            {
                return answer;
            }
            _ if self.is_restart => true,
            _ if self.parent.is_none() => false,
            (ChildNeed::NewResult, Failed) => false,
            (ChildNeed::NewResult, Terminated | Canceled) => true,
            (ChildNeed::Ended, _) if record.is_terminal() => true,
            (ChildNeed::Ended, _) => return refusal(SkipReason::RunningChild),
            (ChildNeed::Continuation, Terminated | Canceled) => false,
            // Its termination would reach the parent after the reset.
            (ChildNeed::Continuation, _)
                if !record.is_terminal()
                    && (self.has_message || record.phase() != Phase::Active) =>
            {
                return refusal(SkipReason::Terminating);
            }
            (ChildNeed::AnyResult | ChildNeed::Continuation, Failed | Terminated | Canceled) => {
                return RepairAnswer { keeps_failure: true, ..answer };
            }
            _ => return answer,
        };
        if is_forgotten && record.has_running_handler() && !self.is_restart {
            return RepairAnswer { refusal: Some(SkipReason::RunningHandler.into()), ..answer };
        }
        answer.execution_id = record.execution_id().to_owned();
        answer.parent = record.parent_ref();
        let history = History::read(view, &self.at, &record);
        let rewrite = if is_forgotten {
            answer.starts_again = self.need() == ChildNeed::NewResult;
            // A restart repeats only the last generation of its root.
            answer.further_children = read::earlier_generations(view, &self.at, &record)
                .filter(|_| self.parent.is_some());
            Ok(Rewrite::of_forgotten(&history))
        } else {
            let (step, options) = (self.step.as_ref(), self.options.as_ref());
            Rewrite::of(&history, &record, step, options).and_then(|rewrite| match step {
                Some(_) => Ok(rewrite),
                None => check_wrapped_cause(&history, options).map(|()| rewrite),
            })
        };
        if let Ok(rewrite) = &rewrite
            && let rerun = if is_forgotten { Rerun::Restart } else { rewrite.rerun() }
            && let Some(refused) = self.answer_with_obstacle(view, &record, rerun)
        {
            return RepairAnswer { refusal: refused.refusal, undone: refused.undone, ..answer };
        }
        let groups =
            |steps: &[(usize, StepEffect)]| merge(steps.iter().map(|it| group(&history, *it)));
        match rewrite {
            Err((reason, steps)) => {
                answer.refusal = Some(reason.into());
                let steps: Vec<_> =
                    steps.into_iter().map(|it| (it, StepEffect::Forgotten)).collect();
                // The first step has another meaning than the others.
                let (first, others) = steps.split_at(steps.len().min(1));
                answer.steps = [groups(first), groups(others)].concat();
                answer.undone = UndoneBy::of(&record);
                if reason == SkipReason::NewSteps {
                    answer.compensation = compensation(&history, steps[0].0);
                }
            }
            Ok(rewrite) => {
                let timers = self.overdue_timers(&history, &record, &rewrite);
                answer.steps = groups(&rewrite.effects);
                answer
                    .steps
                    .extend(timers.map(|it| group(&history, (it, StepEffect::FiresAtOnce))));
                answer.steps.extend((record.kept().dropped() > 0 && !is_forgotten).then(|| {
                    StepGroup {
                        effect: StepEffect::Dropped.into(),
                        kind: StepKind::EventReceived.into(),
                        name: "An event beyond the limits of a history".to_owned(),
                        count: record.kept().dropped(),
                        instance: history.instance.clone(),
                        number: history.steps.len() as u32,
                        further_instances: 0,
                    }
                }));
                answer.step = rewrite.mode.reset_step().map(|step| step as u32);
                answer.compensation =
                    rewrite.mode.reset_step().and_then(|step| compensation(&history, step));
                let rules = read::end_rules_of(view, self.at.hub).unwrap_or_default();
                let has_ended_child = history
                    .steps
                    .iter()
                    .any(|it| it.child.is_some() && it.last.is_some_and(|end| rewrite.keeps(end)));
                let is_continued_child = rewrite.mode.is_to_end() && self.parent.is_some();
                answer.hazards = Some(Hazards {
                    has_deadline: rules.deadline_for(&record, self.now).is_some(),
                    continued_children: Vec::from_iter(
                        is_continued_child.then(|| self.at.instance.clone()),
                    ),
                    may_leave_descendants: rewrite.mode.is_to_end()
                        && (has_ended_child
                            || read::earlier_generations(view, &self.at, &record).is_some()),
                    ..Hazards::of(&history, &record, &rewrite)
                });
                answer.children = self.child_checks(view, &history, &rewrite);
                let arriving =
                    rewrite.effects.iter().filter(|(_, it)| *it == StepEffect::ArrivesAgain);
                let senders: BTreeSet<_> =
                    arriving.map(|(it, _)| history.sender(&history.steps[*it])).collect();
                answer.senders = senders.into_iter().collect();
            }
        }
        answer
    }

    /// Returns the refusal, if the repair would run the steps of `record` again and must not.
    fn answer_with_obstacle(
        &self,
        view: &dyn View,
        record: &InstanceRecord,
        rerun: Rerun,
    ) -> Option<RepairAnswer> {
        let rerun = if self.is_copy { Rerun::Copy } else { rerun };
        let rules = read::end_rules_of(view, self.at.hub).filter(|_| self.has_obstacles)?;
        let reason = record.obstacle(rerun, &rules)?;
        let handler = record.due_handler().cloned();
        let undone = handler.map(|instance| UndoneBy { instance, ..Default::default() });
        Some(RepairAnswer { undone, ..refusal(reason) })
    }

    /// Answers for a child that was purged or replaced, or that has not started yet. `other` has its id now.
    fn answer_without_child(
        &self,
        view: &dyn View,
        other: Option<&InstanceRecord>,
    ) -> RepairAnswer {
        let starts_again = self.need() != ChildNeed::Ended;
        let is_replaced =
            other.is_some_and(|it| it.parent().is_none() && it.created() >= self.since);
        if self.has_message && self.need() == ChildNeed::Continuation {
            // A termination may follow the message that the child still lacks.
            return refusal(SkipReason::Terminating);
        }
        if self.has_message {
            return if starts_again || self.is_restart {
                RepairAnswer::default()
            } else {
                refusal(SkipReason::RunningChild)
            };
        }
        if starts_again && is_replaced && self.options.is_some() {
            return refusal(SkipReason::ChildReplaced);
        }
        if self.need() == ChildNeed::Continuation {
            return refusal(SkipReason::ChildPurged);
        }
        if let Some(other) = other.filter(|_| starts_again)
            && let Some(refused) = self.answer_with_obstacle(view, other, Rerun::Restart)
        {
            return refused;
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
        let lost_handler = self.due_handler.clone().filter(|_| self.has_obstacles);
        RepairAnswer { starts_again, further_children, lost_handler, ..Default::default() }
    }

    /// Returns the timers that fire at once after the repair.
    pub(super) fn overdue_timers(
        &self,
        history: &History,
        record: &InstanceRecord,
        rewrite: &Rewrite,
    ) -> impl Iterator<Item = usize> {
        let shift = timer_shift(record, self.options.as_ref(), self.now);
        let is_overdue = move |number: &usize| {
            let step = &history.steps[*number];
            let Some(due) = history.due(step) else { return false };
            if rewrite.renewed_timers.contains_key(number) {
                return false;
            }
            if !rewrite.keeps(step.first) {
                return due <= self.now
                    && rewrite
                        .mode
                        .reset_step()
                        .is_some_and(|target| is_created_with_old_clock(history, target, *number));
            }
            match step.last {
                Some(fired) => rewrite.inbox.binary_search(&fired).is_ok(),
                None => due.saturating_add(shift) <= self.now,
            }
        };
        (0..history.steps.len()).filter(is_overdue)
    }

    fn child_checks(
        &self,
        view: &dyn View,
        history: &History,
        rewrite: &Rewrite,
    ) -> Vec<ChildCheck> {
        let receivers = receivers_of_messages(view, history);
        let check = |(number, need): &(usize, ChildNeed)| {
            let step = &history.steps[*number];
            let (item, child) = step.child.as_ref()?;
            let at = InstanceKey::new(self.at.hub, child.instance.clone());
            let handler = child.report.as_ref().and_then(|it| it.handler.as_ref());
            let query = GetRepair {
                has_message: step.last.is_none() && receivers.contains(&at),
                at,
                step: (*need == ChildNeed::Continuation).then(StepRef::default),
                parent: Some(ParentRef {
                    instance: self.at.instance.clone(),
                    link: child.link(item),
                }),
                need: child.need(*need).into(),
                options: self.options.as_ref().map(RepairOptions::of_child),
                now: self.now,
                since: time_of(&history.encoded[step.first]),
                due_handler: handler.filter(|it| it.is_due()).map(|it| it.instance.clone()),
                ..Default::default()
            };
            Some(ChildCheck { query, step: group(history, (*number, StepEffect::StartsAgain)) })
        };
        rewrite.children.iter().filter_map(check).collect()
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

pub(super) fn group(history: &History, (number, effect): (usize, StepEffect)) -> StepGroup {
    StepGroup {
        effect: effect.into(),
        kind: history.steps[number].kind.into(),
        name: excerpt(history.name(&history.steps[number])).to_owned(),
        count: 1,
        instance: history.instance.clone(),
        number: number as u32,
        further_instances: 0,
    }
}

/// Joins the groups with the same effect, kind and name. The order is that of their first steps.
pub(super) fn merge(groups: impl IntoIterator<Item = StepGroup>) -> Vec<StepGroup> {
    let (mut merged, mut places) = (Vec::<StepGroup>::new(), BTreeMap::new());
    for group in groups {
        let place =
            *places.entry((group.effect, group.kind, group.name.clone())).or_insert(merged.len());
        match merged.get_mut(place) {
            Some(known) => {
                known.count += group.count;
                known.further_instances +=
                    group.further_instances + u32::from(group.instance != known.instance);
            }
            None => merged.push(group),
        }
    }
    merged
}
