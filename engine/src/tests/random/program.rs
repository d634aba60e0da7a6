//! Random commands for a partition, and the checks of their results.

use durahub_proto::wire::OrchestrationStatus as Status;

use super::super::seeds::{Counts, Random, command_set_of};
use super::super::*;
use super::model::{Instance, raised};
use crate::Rejection;
use crate::time::timestamp;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// One test case: a partition that receives random commands, and the models of its instances.
pub(super) struct Program {
    partition: TestPartition,
    random: Random,
    instances: BTreeMap<&'static str, Instance>,
    /// Turns that workers have received. Some of them are stale.
    turns: Vec<read::Turn>,
    /// All activities that were ready for a worker. The second value says whether the activity still needs a result.
    activities: Vec<(ActionKey, bool)>,
    /// All accepted completions of turns and activities. The engine must reject them if they are repeated.
    accepted: Vec<Command>,
    labels: u32,
    pub(super) counts: Counts,
}

impl Program {
    pub(super) fn new(seed: u64) -> Program {
        Program {
            partition: TestPartition { command_set: command_set_of(seed), ..Default::default() },
            random: Random(seed),
            instances: BTreeMap::new(),
            turns: Vec::new(),
            activities: Vec::new(),
            accepted: Vec::new(),
            labels: 0,
            counts: Counts::default(),
        }
    }

    /// Executes one random step and then compares all instances with their models.
    pub(super) fn step(&mut self) {
        // Some commands have the same time as the command before.
        self.partition.now += *self.random.pick(&[0, 0, 1, SECOND / 10, SECOND]);
        let name = *self.random.pick(&NAMES);
        match self.random.below(16) {
            0 | 1 => self.start(name),
            2..=4 => self.raise_event(name),
            5 => self.terminate_suspend_or_resume(name),
            6 | 7 => self.take_turn(name),
            8..=11 => {
                self.take_turn(name);
                let count = self.turns.len();
                let turn = if self.random.one_in(4) {
                    self.random.index(count.max(1))
                } else {
                    count.saturating_sub(1)
                };
                self.commit_turn(turn);
            }
            12 | 13 => self.complete_random_activity(),
            14 => self.fire_timers(),
            _ => self.repeat_accepted_command(),
        }
        self.check_instances();
    }

    fn check_instances(&mut self) {
        for (name, instance) in &mut self.instances {
            instance.check(&self.partition, name);
        }
    }

    /// Returns a text that no other event or result of this test case contains.
    fn next_label(&mut self) -> String {
        self.labels += 1;
        self.labels.to_string()
    }

    /// Stores the turns and activities that a command has made ready for a worker.
    fn note_effects(&mut self, outcome: &Outcome) {
        for effect in &outcome.effects {
            match effect {
                Effect::TurnReady { at, .. } => {
                    if let Some(instance) = self.instances.get_mut(at.instance.as_str()) {
                        instance.is_announced = true;
                    }
                }
                Effect::ActivityReady { item, .. } => self.activities.push((item.clone(), true)),
                _ => {}
            }
        }
        assert!(outcome.is_ok() || !outcome.has_changes(), "a rejected command changes nothing");
    }

    /// Returns the current generation of an instance. Returns 0 if the instance does not exist.
    fn generation(&self, name: &str) -> u64 {
        read::head(&self.partition.rows, &key(name)).map_or(0, |record| record.generation())
    }

    /// Records that the activities of an ended generation no longer need results. The last `new` activities are exempt:
    /// the final turn scheduled them, so they still run.
    fn close_activities(&mut self, name: &str, generation: u64, new: usize) {
        let old = self.activities.len() - new;
        for (item, is_open) in &mut self.activities[..old] {
            *is_open &= item.at.instance != name || item.generation != generation;
        }
    }

    fn start(&mut self, name: &'static str) {
        use Status::{Completed, Failed, Pending, Running, Suspended, Terminated};
        let terminal = [Completed, Failed, Terminated];
        let all = [Completed, Failed, Terminated, Pending, Running, Suspended];
        let choices: [Option<&[Status]>; 5] = [None, None, Some(&all), Some(&terminal), Some(&[])];
        let replaceable = *self.random.pick(&choices);
        let mut request = start_request(name);
        request.orchestration_id_reuse_policy =
            replaceable.map(|statuses| wire::OrchestrationIdReusePolicy {
                replaceable_status: statuses.iter().map(|status| (*status).into()).collect(),
                ..Default::default()
            });
        if self.random.one_in(4) {
            let due = self.partition.now + SECOND / 2;
            request.scheduled_start_timestamp = Some(timestamp(due));
        }
        let is_known = self.instances.contains_key(name);
        let has_ended = self.instances.get(name).is_some_and(Instance::has_ended);
        let is_accepted = !is_known
            || replaceable.map_or(has_ended, |statuses| {
                let status = self.partition.state(name).orchestration_status();
                statuses.contains(&status)
            });
        let old = self.generation(name);
        let was_terminating = is_known && !has_ended && self.instances[name].is_terminating;
        self.instances.entry(name).or_default();
        if is_accepted {
            self.close_activities(name, old, 0);
            if let Some(instance) = self.instances.get_mut(name) {
                instance.restart();
            }
        }
        let outcome = self.partition.start(request);
        self.note_effects(&outcome);
        assert_eq!(outcome.is_ok(), is_accepted, "S2: {:?}", outcome.result);
        let must_terminate = is_accepted
            && was_terminating
            && self.partition.command_set
                >= command::Feature::TerminationBeforeReplacement.command_set();
        let is_end = |it: &Effect| matches!(it, Effect::InstanceEnded { status: Terminated, .. });
        assert_eq!(outcome.effects.iter().any(is_end), must_terminate, "R2.18");
    }

    fn raise_event(&mut self, name: &'static str) {
        let label = self.next_label();
        let outcome = self.partition.raise_event(name, &label);
        self.note_effects(&outcome);
        match self.instances.get_mut(name) {
            None => assert!(matches!(outcome.result, Err(Rejection::NotFound { .. })), "R2.44"),
            Some(instance) if instance.has_ended() => {
                let feature = match self.partition.state(name).orchestration_status() {
                    Status::Completed => command::Feature::LateArrivals,
                    _ => command::Feature::LateRequests,
                };
                let is_kept = self.partition.command_set >= feature.command_set();
                assert!(outcome.is_ok() && outcome.has_changes() == is_kept, "R2.43");
            }
            Some(instance) => instance.raised.push_back(label),
        }
    }

    fn terminate_suspend_or_resume(&mut self, name: &'static str) {
        let command = match self.random.below(5) {
            0 => {
                if let Some(instance) = self.instances.get_mut(name) {
                    instance.is_terminating = !instance.has_ended();
                }
                let has_ended = self.instances.get(name).is_some_and(|it| it.has_ended());
                let drops =
                    self.partition.command_set >= command::Feature::UnawaitedSteps.command_set();
                for (item, is_open) in &mut self.activities {
                    *is_open &= !(has_ended && drops && item.at.instance == name);
                }
                terminate(name, None, false)
            }
            1 | 2 => suspend(name, None),
            _ => resume(name, None),
        };
        let outcome = self.partition.propose(command);
        self.note_effects(&outcome);
    }

    fn take_turn(&mut self, name: &'static str) {
        self.turns.extend(self.partition.next_turn(name));
    }

    /// Commits a turn that a worker has received. The turn may be stale. The worker may keep the turn and commit it a
    /// second time later.
    fn commit_turn(&mut self, index: usize) {
        if index >= self.turns.len() {
            return;
        }
        let turn = if self.random.one_in(3) {
            let read::Turn { id, history, new_events, .. } = &self.turns[index];
            TakenTurn { id: id.clone(), history: history.clone(), new_events: new_events.clone() }
        } else {
            TakenTurn::from(self.turns.remove(index))
        };
        let name = NAMES.into_iter().find(|name| *name == turn.id.instance).expect("a known name");
        let waiting = turn.new_events.len() - 1;
        let processed = self.random.one_in(5).then(|| 1 + self.random.index(waiting));
        let consumed = &turn.new_events[..=processed.unwrap_or(waiting)];
        let (actions, mut expected) = self.random_actions(consumed);
        let is_termination = |event| matches!(event_type(event), EventType::ExecutionTerminated(_));
        let inbox = read::inbox(&self.partition.rows, &key(name), None);
        let is_terminated = consumed.iter().any(is_termination)
            || (expected.fails && inbox.iter().any(|(_, event)| is_termination(event)));
        if is_terminated && self.partition.command_set > 0 {
            // R2.53
            expected = Expected { end: Some(-1), ..Default::default() };
        }
        let command = Command::CompleteTurn(command::CompleteTurn {
            turn: turn.id.clone(),
            actions,
            processed: processed.map(|count| count as u32),
            ..Default::default()
        });
        let before = encoded_history(&self.partition.rows, &key(name));
        let is_current = self.generation(name) == turn.id.generation
            && before == turn.history
            && !self.instances[name].has_ended();
        let instance = self.instances.get_mut(name).expect("the instance was started");
        let was_announced = std::mem::take(&mut instance.is_announced);
        let outcome = self.partition.propose(command.clone());
        if !outcome.is_ok() {
            self.counts.add("stale turn", 1);
            instance.is_announced = was_announced;
            self.note_effects(&outcome);
            let next = self.partition.next_turn(name);
            let is_same =
                next.is_some_and(|next| next.new_events[1..].starts_with(&turn.new_events[1..]));
            assert!(!is_current || !is_same, "a turn on the current history is accepted");
            return;
        }
        assert!(is_current, "S4: no two turns commit from the same history");
        self.counts.add("committed turn", 1);
        self.accepted.push(command);
        let activities = outcome.ready_activities().len();
        self.note_effects(&outcome);
        self.check_committed(name, &turn, consumed, &expected, activities);
    }

    /// Checks that an accepted turn has executed its actions. `activities` is the number of activities that the turn
    /// has scheduled.
    fn check_committed(
        &mut self,
        name: &'static str,
        turn: &TakenTurn,
        consumed: &[Bytes],
        expected: &Expected,
        activities: usize,
    ) {
        let instance = self.instances.get_mut(name).expect("the instance was started");
        for event in raised(&consumed.iter().map(decode_event).collect::<Vec<_>>()) {
            assert_eq!(instance.raised.pop_front(), Some(event), "S7: in order, once");
        }
        let scheduled = expected.events.iter().filter(|(_, is_activity)| *is_activity).count();
        assert_eq!(activities, scheduled, "R4.16, R4.26");
        if let Some(carried) = &expected.carried {
            self.counts.add("continue-as-new", 1);
            carried.iter().rev().for_each(|name| instance.raised.push_front(name.clone()));
            instance.continue_as_new();
            assert!(encoded_history(&self.partition.rows, &key(name)).is_empty(), "R4.10");
            self.close_activities(name, turn.id.generation, activities);
            return;
        }
        let after = encoded_history(&self.partition.rows, &key(name));
        let unchanged: Vec<_> = turn.history.iter().chain(consumed).cloned().collect();
        assert!(after.starts_with(&unchanged), "R3.24, R4.9");
        let ids: Vec<i32> =
            after[unchanged.len()..].iter().map(|event| decode_event(event).event_id).collect();
        let expected_ids = expected.events.iter().map(|(id, _)| *id).chain(expected.end);
        let expected_ids: Vec<i32> = expected_ids.collect();
        assert!(ids.starts_with(&expected_ids), "R4.5, R4.17: {ids:?} for {expected_ids:?}");
        // After the events of the actions, the history may contain `executionSuspended`, because a suspension waits for
        // the end of a turn (R4.67). No other events are allowed.
        assert!(ids[expected_ids.len()..].iter().all(|id| *id == -1), "{ids:?}");
        if expected.end.is_some() {
            self.counts.add("end", 1);
            self.close_activities(name, turn.id.generation, activities);
        } else {
            instance.timers.extend(&expected.timers);
        }
    }

    /// Creates random actions in random order. Also returns the changes that these actions must cause.
    fn random_actions(&mut self, consumed: &[Bytes]) -> (Vec<wire::OrchestratorAction>, Expected) {
        let (mut actions, mut expected) = (Vec::new(), Expected::default());
        for _ in 0..self.random.below(4) {
            // Several actions can have the same id, in one turn and in different turns (R4.18, R4.19).
            let id = 1 + self.random.below(6) as i32;
            if self.random.one_in(3) {
                let due = self.partition.now + *self.random.pick(&[-1, 0, SECOND / 4, SECOND]);
                let timer = wire::CreateTimerAction { fire_at: Some(timestamp(due)) };
                actions.push(action(id, Action::CreateTimer(timer)));
                expected.timers.push((id, due));
                expected.events.push((id, false));
            } else {
                actions.push(schedule_activity(id));
                expected.events.push((id, true));
            }
        }
        expected.events.sort_by_key(|(id, _)| *id);
        let ends = self.random.below(8);
        if ends < 2 {
            let status = *self.random.pick(&[Status::Completed, Status::Failed]);
            let id = 10 + self.random.below(3) as i32;
            actions.push(action(id, complete(status)));
            (expected.end, expected.fails) = (Some(id), status == Status::Failed);
        }
        if (1..=3).contains(&ends) {
            let mut next = completion(Status::ContinuedAsNew, None);
            let names = raised(&consumed.iter().map(decode_event).collect::<Vec<_>>());
            let keep = self.random.index(names.len() + 1);
            let carried = names[names.len() - keep..].to_vec();
            let is_carried = |event: &&Bytes| match event_type(event) {
                EventType::EventRaised(raised) => carried.contains(&raised.name),
                _ => false,
            };
            next.carryover_events = consumed.iter().filter(is_carried).cloned().collect();
            // The end of an orchestration has priority over continue-as-new, in any order of the two actions (R4.20).
            actions.insert(0, action(9, Action::CompleteOrchestration(next)));
            expected.carried = expected.end.is_none().then_some(carried);
        }
        // The test shuffles the actions but keeps the order of actions with the same id, as one SDK does (R4.17).
        let mut shuffled: Vec<wire::OrchestratorAction> = Vec::new();
        for action in actions {
            let after = shuffled.iter().rposition(|it| it.id == action.id).map_or(0, |at| at + 1);
            let position = after + self.random.index(shuffled.len() - after + 1);
            shuffled.insert(position, action);
        }
        (shuffled, expected)
    }

    fn complete_random_activity(&mut self) {
        if !self.activities.is_empty() {
            let index = self.random.index(self.activities.len());
            self.complete_activity(index);
        }
    }

    fn complete_activity(&mut self, index: usize) {
        let (label, (item, is_open)) = (self.next_label(), self.activities[index].clone());
        let outcome = self.partition.complete_activity(&item, &label);
        self.note_effects(&outcome);
        assert_eq!(outcome.is_ok(), is_open, "S5: {item:?} {:?}", outcome.result);
        self.activities[index].1 = false;
        if !is_open {
            self.counts.add("late result", 1);
            return;
        }
        self.counts.add("result", 1);
        let again = command::CompleteActivity {
            task: task_id(&item),
            result: None,
            failure: None,
            run_micros: None,
            time: None,
            retry_for: None,
            task_id: None,
        };
        self.accepted.push(Command::CompleteActivity(again));
        let is_current = self.generation(&item.at.instance) == item.generation;
        let instance = self.instances.get_mut(item.at.instance.as_str());
        let instance = instance.expect("the instance was started");
        if is_current && !instance.has_ended() {
            instance.results.push(label);
        }
    }

    fn fire_timers(&mut self) {
        let outcome = self.partition.fire_timers();
        self.counts.add("fired timer", u64::from(outcome.has_changes()));
        self.note_effects(&outcome);
        let again = self.partition.fire_timers();
        assert!(!again.has_changes(), "S6: a timer fires once");
    }

    fn repeat_accepted_command(&mut self) {
        if self.accepted.is_empty() {
            return;
        }
        let command = self.random.pick(&self.accepted).clone();
        let outcome = self.partition.propose(command);
        let is_ignored = !outcome.is_ok() && !outcome.has_changes();
        assert!(is_ignored, "R3.54: a repeated command changes nothing");
    }

    /// Finishes all remaining work and then repeats every accepted command.
    pub(super) fn finish(&mut self) {
        self.partition.now += 3_600 * SECOND;
        for _ in 0..3 {
            self.fire_timers();
            for index in 0..self.activities.len() {
                if self.activities[index].1 {
                    self.complete_activity(index);
                }
            }
            for name in self.instances.keys().copied().collect::<Vec<_>>() {
                let outcome = self.partition.propose(resume(name, None));
                self.note_effects(&outcome);
                if let Some(turn) = self.partition.next_turn(name) {
                    let turn = TakenTurn::from(turn);
                    let instance = self.instances.get_mut(name).expect("the instance was started");
                    instance.is_announced = false;
                    let outcome = self.partition.complete_turn(&turn.id, Vec::new());
                    assert!(outcome.is_ok(), "the turn is current");
                    self.note_effects(&outcome);
                    self.check_committed(name, &turn, &turn.new_events, &Expected::default(), 0);
                }
            }
            self.check_instances();
        }
        for (name, instance) in &self.instances {
            instance.check_finished(&self.partition, name);
            assert!(self.partition.next_turn(name).is_none(), "L1: all work is finished");
        }
        let rows = self.partition.rows.clone();
        for command in self.accepted.clone() {
            let outcome = self.partition.propose(command);
            let is_ignored = !outcome.is_ok() && !outcome.has_changes();
            assert!(is_ignored, "R3.54: a late command changes nothing");
        }
        assert_eq!(rows, self.partition.rows);
        assert_eq!(read::open_work(&self.partition.rows).len(), 0, "L1: all work is finished");
        self.partition.check_replay();
    }
}

/// A turn that a worker has received.
struct TakenTurn {
    id: TurnId,
    history: Vec<Bytes>,
    new_events: Vec<Bytes>,
}

impl From<read::Turn> for TakenTurn {
    fn from(read::Turn { id, history, new_events, .. }: read::Turn) -> TakenTurn {
        TakenTurn { id, history, new_events }
    }
}

/// The changes that the actions of a turn must cause.
#[derive(Default)]
struct Expected {
    /// For each new history event: the id of its action, and whether the action schedules an activity.
    events: Vec<(i32, bool)>,
    /// Ids and due times of the new timers.
    timers: Vec<(i32, i64)>,
    /// Id of the action that ends the orchestration.
    end: Option<i32>,
    fails: bool,
    /// Names of the external events that continue-as-new carries into the next generation. `None` without
    /// continue-as-new.
    carried: Option<Vec<String>>,
}
