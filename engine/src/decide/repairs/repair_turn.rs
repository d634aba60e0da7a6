//! The turn after the repair of a family, in which the code decides whether the repeated steps run (invariant S26).
//!
//! `pay` has failed an order, and then its customer has cancelled. The repair removes `pay` from the history, and gives the code the
//! event. The code requests `pay` again, as it did before, and then `release`. So it no longer waits for `pay`.
//!
//! The steps run only if the turn has nothing but their requests. Otherwise they get their old failures, and the children their
//! old ends. A custom status counts only beside an event, because the removal of a failure can change it too.
//!
//! Days can pass until this turn, so the verdict uses all that has arrived until then (`lost_steps.rs`). If a stop takes the place of
//! the turn, the verdict stays due, and the turn after a reset gives it.

use std::collections::BTreeMap;

use durahub_proto::Text;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType as Message;
use durahub_proto::wire::{OrchestratorAction, TaskFailureDetails};
use prost::Message as _;

use crate::command::{CompleteActivity, Feature};
use crate::decide::Plan;
use crate::decide::instances::actions::SortedActions;
use crate::decide::instances::lost_steps::Reaction;
use crate::decide::instances::turn::TurnCommit;
use crate::event::{EarlyEnd, EventExtension, extended, failure, is_fired_timer};
use crate::read;
use crate::repair::{ExpectedTurn, History, Step, StepKind, request_of};
use crate::state::{InstanceRecord, RepairTurn, RepeatedStep};

/// The record stores the old failures up to this size in bytes. Beyond its share, a failure keeps only its beginning.
const FAILURE_BYTES: usize = 1 << 20;

/// What the turn means for the repair. The default is that of any other turn.
#[derive(Default)]
pub(crate) struct RepairVerdict {
    /// The repeated steps that the code has requested, by the ids of these requests.
    requested: BTreeMap<i32, RepeatedStep>,
    /// Whether the code has done something else, so that the steps do not run.
    is_stopped: bool,
    /// Whether the code has requested all repeated steps, or goes on without them. Broken code can fail before it reaches them.
    is_settled: bool,
    /// See [`RepairTurn::is_overtaken`].
    pub(crate) is_overtaken: bool,
}

impl Plan<'_> {
    /// Describes the turn that a repair expects. The steps of `past` must have their new ids.
    pub(super) fn repair_turn(&self, past: &History, expected: &ExpectedTurn) -> RepairTurn {
        let room = FAILURE_BYTES / expected.repeated.len().max(1);
        let knows_rivals = self.has(Feature::LostSteps);
        let ids = |timers: &[usize]| {
            let known = timers.iter().filter(|_| knows_rivals);
            known.map(|it| past.events[past.steps[*it].first].event_id).collect()
        };
        let name = |step| if knows_rivals { read::excerpt(past.name(step)) } else { "" };
        let repeated = expected.repeated.iter().map(|it| &past.steps[*it]);
        let repeated = repeated.map(|step| RepeatedStep {
            turn: step.turn,
            failure: Some(old_failure(past, step, room)),
            attempts: past.attempts(step),
            name: name(step).to_owned(),
            ..request_of_step(past, step)
        });
        let harmless = expected.harmless.iter().map(|it| request_of_step(past, &past.steps[*it]));
        RepairTurn {
            steps: repeated.chain(harmless).collect(),
            sequence: self.stamp.sequence,
            timeouts: ids(&expected.timeouts),
            backoffs: ids(&expected.backoffs),
            ..expected.flags
        }
    }

    /// A stop takes the place of the next turn. The caller must write `record`.
    pub(crate) fn postpone_verdict(&self, record: &mut InstanceRecord) {
        if self.has(Feature::LostSteps) {
            record.postpone_repair_turn();
        }
    }
}

impl RepairTurn {
    /// Whether an action requests a step that the repair has removed. In a turn that ends the code, such a step does not run.
    pub(crate) fn repeats(&self, action: &OrchestratorAction) -> bool {
        let kind = action.orchestrator_action_type.as_ref();
        let Some(request) = kind.and_then(|it| request_of_action(action.id, it)) else {
            return false;
        };
        let mut removed = self.steps.iter().filter(|step| step.failure.is_some());
        removed.any(|step| (step.id, step.name_hash) == (request.id, request.name_hash))
    }
}

fn old_failure(past: &History, step: &Step, room: usize) -> TaskFailureDetails {
    match past.failure(step) {
        Some(Some(old)) if old.encoded_len() <= room => old.clone(),
        Some(Some(old)) => read::beginning_of(old),
        Some(None) => TaskFailureDetails::default(),
        None => failure(
            "DurahubStepNotRepeated",
            "the repair has not sent this step again, because the orchestrator has gone on without it; an earlier attempt may \
             have taken effect",
        ),
    }
}

impl TurnCommit {
    /// If this is the turn after a repair, decides whether its steps run. Returns the actions to execute.
    pub(crate) fn judge_repair(
        &mut self,
        plan: &Plan<'_>,
        mut sorted: SortedActions,
    ) -> SortedActions {
        let Some(mut expected) = self.record.take_repair_turn() else { return sorted };
        if self.record.is_terminating() && plan.has(Feature::LostSteps) {
            self.record.repair_mut().postpone_turn(Some(expected.clone()));
        }
        let timers = || self.rivals.timers.iter();
        if self.rivals.has_event() || timers().any(|id| !expected.backoffs.contains(id)) {
            (expected.is_after_bug, expected.needs_reported_end) = (false, true);
        }
        let has_lost = self.rivals.has_event_with_status()
            || timers().any(|id| expected.timeouts.contains(id));
        let requested = find_requests(&expected.steps, &sorted);
        let ends = sorted.outcome.is_some();
        let has_acted = ends || sorted.actions.iter().any(|(id, _)| !requested.contains_key(id));
        let may_have_ended = expected.needs_reported_end && !self.record.reports_ends();
        let is_stopped =
            ends || has_lost || may_have_ended || (has_acted && !expected.is_after_bug);
        self.reaction = if has_acted { Reaction::NewAction } else { Reaction::None };

        let next_event = read::first_position(plan.view, &self.at, self.processed);
        let lacks_events = next_event.is_some_and(|it| it.sequence == expected.sequence);
        if lacks_events && !has_acted && !has_lost && self.record.reports_ends() {
            // The history does not get the requests, so the code makes them again in the turn with the other events.
            sorted.actions.clear();
            expected.is_overtaken |= self.appended.iter().any(|event| is_fired_timer(event));
            self.record.expect_repair_turn(expected);
        } else {
            let is_repeated = |it: &&RepeatedStep| it.failure.is_some();
            let has_all = requested.values().filter(is_repeated).count()
                == expected.steps.iter().filter(is_repeated).count();
            let (is_settled, is_overtaken) = (has_all || !ends, expected.is_overtaken);
            self.repair = RepairVerdict { requested, is_stopped, is_settled, is_overtaken };
        }
        sorted
    }

    /// Lets a request that the turn has just appended count for the turn in which the code made it first.
    pub(crate) fn mark_repeated_request(&mut self, id: i32) {
        if let Some(step) = self.repair.requested.get(&id).filter(|it| it.turn > 0)
            && let Some(event) = self.appended.last_mut()
        {
            *event = extended(event, EventExtension { turn: step.turn, ..Default::default() });
        }
    }

    /// Returns the failure for a request that must not run.
    pub(crate) fn withheld_failure(&self, id: i32) -> Option<TaskFailureDetails> {
        self.repair.requested.get(&id).filter(|_| self.repair.is_stopped)?.failure.clone()
    }

    /// Answers the request of an activity that must not run. Returns whether it did.
    pub(crate) fn withhold_activity(&mut self, id: i32) -> bool {
        let Some(failure) = self.withheld_failure(id) else { return false };
        let attempts = self.repair.requested.get(&id).map_or(0, |it| it.attempts);
        let result = CompleteActivity { failure: Some(failure), ..Default::default() };
        let cause = EventExtension { early_end: EarlyEnd::Repair.into(), ..Default::default() };
        self.results.push(extended(&result.event(id, attempts, self.now), cause));
        true
    }

    /// Follows the actions of a turn. Asks the children for their old ends, if the code has given them up.
    pub(crate) fn finish_repair(&mut self, plan: &mut Plan<'_>) {
        if self.repair.is_settled {
            self.record.repair_mut().requests_settled();
        }
        // A termination finds the children by their old references.
        if self.repair.is_stopped && !self.record.is_terminating() {
            plan.send_deferred_messages(&self.at, &mut self.record, true);
        }
    }
}

/// Finds the repeated steps among the actions. New code can give a request another input, and a retry policy another id.
fn find_requests(steps: &[RepeatedStep], sorted: &SortedActions) -> BTreeMap<i32, RepeatedStep> {
    let requests: Vec<_> =
        sorted.actions.iter().filter_map(|(id, action)| request_of_action(*id, action)).collect();
    let mut by_id: BTreeMap<_, _> = steps.iter().map(|it| ((it.name_hash, it.id), it)).collect();
    let mut found = BTreeMap::new();
    for request in &requests {
        let step = by_id.remove(&(request.name_hash, request.id));
        found.extend(step.map(|it| (request.id, it.clone())));
    }
    let mut by_input: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for step in by_id.into_values().rev() {
        by_input.entry((step.name_hash, step.input_hash)).or_default().push(step);
    }
    for request in &requests {
        if !found.contains_key(&request.id)
            && let Some(step) =
                by_input.get_mut(&(request.name_hash, request.input_hash)).and_then(Vec::pop)
        {
            found.insert(request.id, step.clone());
        }
    }
    found
}

fn request_of_step(past: &History, step: &Step) -> RepeatedStep {
    let input = past.call(step).map_or("", |(_, _, input, _)| input);
    request(past.events[step.first].event_id, step.kind, past.name(step), input)
}

fn request_of_action(id: i32, action: &Action) -> Option<RepeatedStep> {
    let input = match action {
        Action::ScheduleTask(it) => it.input.as_ref(),
        Action::CreateSubOrchestration(it) => it.input.as_ref(),
        Action::SendEntityMessage(it) => match it.entity_message_type.as_ref()? {
            Message::EntityOperationCalled(it) => it.input.as_ref(),
            Message::EntityLockRequested(_) => None,
            _ => return None,
        },
        _ => return None,
    };
    let (kind, name) = request_of(action)?;
    Some(request(id, kind, name, input.map_or("", Text::as_str)))
}

fn request(id: i32, kind: StepKind, name: &str, input: &str) -> RepeatedStep {
    let [name_hash, input_hash] = [name, input].map(|it| read::hash_event(it.as_bytes()));
    RepeatedStep { id, name_hash: name_hash ^ kind as u64, input_hash, ..Default::default() }
}
