//! Fails random programs at random points, and rewinds or resets them. No replay may diverge, and no completed step may
//! run again unless the preview has named it. The other modules have the situations that these programs do not create.

mod cases;
mod ends;
mod families;
mod last_turn;
mod next_attempts;
pub(super) mod partition;
mod program;
mod terminations;

use std::collections::BTreeSet;

use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::{self, OrchestrationStatus};

use self::program::Programs;
use super::builders::{complete_turn, key, raise_event, start, start_request, task_id};
use super::partition::{Rows, next_turn};
use super::seeds::{Counts, run_cases};
use super::simulation::Simulation;
use super::{HUB, SECOND};
use crate::command::{CompleteActivity, FireTimers, Repair, RepairOptions, Sweep};
use crate::read::{self, GetChildren, Query as _};
use crate::repair::{FamilyCheck, GetRepair, Preview, PreviewRefusal, StepRef};
use crate::state::SkipReason;
use crate::state::tables::{INSTANCES, TASKS};
use crate::tests::index_checks::stored_histories;
use crate::{Command, InstanceRecord};

/// Returns the preview of a repair, and its command. `partitions` are the rows of all partitions.
pub(super) fn prepare<'a>(
    partitions: &[&Rows],
    rows_of: impl Fn(&str) -> &'a Rows,
    query: GetRepair,
) -> (Preview, Repair) {
    let ask = |query: &GetRepair| query.run(rows_of(&query.at.instance));
    let mut family = FamilyCheck::new(query);
    while let queries = family.queries()
        && !queries.is_empty()
    {
        queries.iter().for_each(|query| family.add(ask(query)));
        for parent in family.take_searches() {
            let search = GetChildren { hub: HUB, parent, after: String::new() };
            partitions.iter().for_each(|rows| family.add_found(search.run(*rows).children));
        }
    }
    (family.preview(), family.command().expect("the instance exists"))
}

fn number(number: u32) -> Option<StepRef> {
    Some(StepRef { number: Some(number), name: String::new() })
}

#[derive(Default)]
struct World {
    programs: Programs,
    activities_fail: bool,
    /// Name of each completed step, and the time of creation of its orchestration.
    completed: BTreeSet<(String, i64)>,
}

impl Simulation<World> {
    fn instances(&self) -> Vec<(String, InstanceRecord)> {
        let rows = self.partitions().flat_map(|it| INSTANCES.with(()).rows(self.rows(it)));
        rows.map(|(at, record)| (at.instance, record)).collect()
    }

    fn run_turn(&mut self, instance: &str, created: i64) -> bool {
        if let Some(termination) =
            read::termination(self.rows_of(instance), &key(instance), self.now)
        {
            return self.send(instance, termination).is_ok();
        }
        let Some(turn) = next_turn(self.rows_of(instance), instance, self.now) else {
            return false;
        };
        let (actions, children) =
            self.state.programs.run(&turn.name, &[turn.history, turn.new_events].concat());
        for action in &actions {
            if let Some(Action::CreateSubOrchestration(child)) = &action.orchestrator_action_type {
                assert!(
                    !self.state.completed.contains(&(child.name.clone(), created)),
                    "{} runs again",
                    child.name
                );
            }
        }
        self.state.completed.extend(children.into_iter().map(|name| (name, created)));
        self.send(instance, complete_turn(turn.id, actions)).unwrap();
        true
    }

    fn run_activity(&mut self, instance: &str, created: i64) -> bool {
        let tasks = TASKS.with(key(instance)).rows(self.rows_of(instance));
        if tasks.is_empty() {
            return false;
        }
        let (item, task) = self.random.pick(&tasks);
        let step = (task.name.clone(), created);
        assert!(!self.state.completed.contains(&step), "{} runs again", task.name);
        let fails = self.state.activities_fail && self.random.below(5) < 2;
        let error_message = format!("<{}> is down", task.name);
        let failure =
            fails.then(|| wire::TaskFailureDetails { error_message, ..Default::default() });
        self.state.completed.extend((!fails).then_some(step));
        let result = CompleteActivity { task: task_id(item), failure, ..Default::default() };
        self.send(instance, Command::CompleteActivity(result)).unwrap();
        true
    }

    fn fire_timers(&mut self) {
        self.now += SECOND;
        for partition in self.partitions() {
            self.apply(partition, Command::FireTimers(FireTimers { up_to: self.now })).unwrap();
        }
    }

    fn random_step(&mut self) {
        let (instance, record) = self.random.pick(&self.instances()).clone();
        match self.random.below(16) {
            0..=4 => drop(self.run_turn(&instance, record.created())),
            5..=9 => drop(self.run_activity(&instance, record.created())),
            10..=13 => self.random_delivery_step(20),
            14 => self.fire_timers(),
            _ => drop(self.send(&instance, raise_event(&instance, "go", None))),
        }
    }

    /// Runs all orchestrations to their ends.
    fn finish(&mut self) {
        for _ in 0..1000 {
            let mut has_work = self.deliver_all();
            self.fire_timers();
            for (instance, record) in self.instances() {
                let has_run = self.run_turn(&instance, record.created())
                    | self.run_activity(&instance, record.created());
                if !has_run && !record.is_terminal() && record.steps().pending() == 0 {
                    self.send(&instance, raise_event(&instance, "go", None)).unwrap();
                }
                has_work |= has_run || !record.is_terminal();
            }
            if !has_work {
                return;
            }
        }
        panic!("an orchestration waits for ever: {:#?}", self.instances());
    }

    fn repair(&mut self, instance: &str, step: Option<StepRef>) -> Result<(), PreviewRefusal> {
        let kind = if step.is_some() { "reset" } else { "rewind" };
        let options = (self.command_set > 0).then(|| RepairOptions {
            repeats_failed: step.is_none() && self.random.one_in(2),
            shifts_timers: self.random.one_in(2),
            renews_timers: self.random.one_in(2),
            defers_children: self.random.one_in(2),
            ..Default::default()
        });
        let query = GetRepair {
            at: key(instance),
            step,
            options,
            now: self.now,
            command_set: self.command_set,
            ..Default::default()
        };
        let partitions: Vec<_> = self.partitions().map(|it| self.rows(it)).collect();
        let (preview, repair) = prepare(&partitions, |it| self.rows_of(it), query);
        if let Some(refusal) = preview.refusal {
            self.counts.add(
                if refusal.instance == instance { "refusal" } else { "refusal by a child" },
                1,
            );
            return Err(refusal);
        }
        let named: BTreeSet<_> = preview.steps.into_iter().map(|group| group.name).collect();
        self.state.completed.retain(|(name, _)| !named.contains(name));
        self.counts.add(kind, 1);
        self.send(instance, Command::Repair(repair))
            .expect("the engine accepts what the preview has accepted");
        Ok(())
    }
}

fn run_case(seed: u64) -> Counts {
    let mut world = Simulation::new(seed, 3, World::default(), |_, _| {});
    (world.state.programs, world.state.activities_fail) =
        (Programs::generate(&mut world.random, world.command_set > 0), true);
    world
        .send(
            "root",
            start(wire::CreateInstanceRequest { name: "root".into(), ..start_request("root") }),
        )
        .unwrap();
    let status = |world: &Simulation<World>| {
        read::head(world.rows_of("root"), &key("root")).unwrap().status()
    };
    for _ in 0..600 {
        world.random_step();
        let step = match status(&world) {
            _ if world.random.one_in(80) => number(world.random.below(12) as u32),
            OrchestrationStatus::Failed if world.random.one_in(10) => None,
            _ => continue,
        };
        world.state.programs.has_bugs &= step.is_some() || world.random.one_in(2);
        let _ = world.repair("root", step);
    }

    // Once the causes are gone, rewinds and the resets that their refusals name complete every program.
    (world.state.activities_fail, world.state.programs.has_bugs) = (false, false);
    for _ in 0..20 {
        world.finish();
        if status(&world) == OrchestrationStatus::Completed {
            break;
        }
        if let Err(refusal) = world.repair("root", None) {
            assert_eq!(refusal.reason, SkipReason::NewSteps);
            world.repair(&refusal.instance, number(refusal.steps[0].number)).unwrap();
        }
    }
    assert_eq!(status(&world), OrchestrationStatus::Completed, "{:?}", world.state.programs);

    for partition in world.partitions() {
        while read::sweep_due(world.rows(partition)) {
            world.apply(partition, Command::Sweep(Sweep {})).unwrap();
        }
    }
    for (instance, record) in world.instances() {
        let all = stored_histories(world.rows_of(&instance)).into_iter();
        let stored: BTreeSet<_> =
            all.filter(|(at, _)| at.instance == instance).map(|it| it.1).collect();
        let earlier =
            record.earlier().predecessors().iter().chain(record.earlier().replaced_runs());
        let listed = earlier.map(|it| it.generation).chain([record.generation()]);
        assert_eq!(
            stored,
            listed.collect(),
            "exactly the listed executions of {instance} are stored"
        );
    }
    world.check_idle();
    world.counts
}

#[test]
fn random_repairs_never_break_a_replay_or_repeat_an_unnamed_step() {
    let required =
        [("rewind", 1000), ("reset", 1000), ("refusal", 500), ("refusal by a child", 50)];
    run_cases(1000, &required, run_case);
}
