//! A random test of all the ways in which orchestrations end.
//!
//! Families of orchestrations run on two partitions. Meanwhile operators cancel, terminate, replace, repair and purge them,
//! deadlines pass, and handlers undo their steps. At the end the operators stop, and every orchestration must end.
//!
//! - [`workers`] and [`operators`] choose the commands.
//! - [`checks`] says what must hold after each command.
//! - [`hashes`] compares the results of the released command sets with recorded ones.
//!
//! The hashes depend on each random number. So a new kind of step may draw numbers only if the simulation has its feature.

mod checks;
mod hashes;
mod operators;
mod workers;

use std::collections::{BTreeMap, BTreeSet};

use super::builders::{key, raise_event, resume, start, start_request};
use super::seeds::{command_set_of, run_cases};
use super::simulation::Simulation;
use super::{HUB, SECOND};
use crate::command::{CopyEndRules, Feature, FireTimers, Sweep, TurnId};
use crate::state::EndRules;
use crate::state::tables::INSTANCES;
use crate::{ActionKey, Command, CommandResult, InstanceRecord, read};

const ROOTS: [&str; 3] = ["a", "b", "c"];
const ENTITY: &str = "@e@1";
const STEPS: u64 = 160;

#[test]
fn every_orchestration_ends_in_the_right_order() {
    let required = [
        ("cancel", 500),
        ("deadline", 50),
        ("handler", 500),
        ("undoing", 200),
        ("repair", 200),
        ("stale turn", 100),
        ("retry", 100),
        ("waiver", 10),
        ("family repair", 50),
        ("start over", 5),
        ("late stop", 20),
        ("waiting parent", 5),
        ("reset to the end", 20),
        ("dropped event", 20),
        ("kept generation", 50),
        ("replaced run", 20),
        ("retry of a child", 20),
        ("dropped stored event", 5),
    ];
    run_cases(800, &required, |seed| {
        let mut simulation = EndingSimulation::with_seed(seed, command_set_of(seed));
        simulation.run();
        simulation.counts
    });
}

type EndingSimulation = Simulation<Endings>;

#[derive(Default)]
struct Endings {
    /// The record of each orchestration after the last step.
    records: BTreeMap<String, InstanceRecord>,
    /// The ids whose orchestrations have ended at least once.
    have_ended: BTreeSet<String>,
    /// The turns that slow workers have not answered yet.
    turns: Vec<TurnId>,
    /// All activities that workers have received.
    activities: Vec<ActionKey>,
    task_ids: BTreeMap<ActionKey, i32>,
    rules: EndRules,
}

impl EndingSimulation {
    fn with_seed(seed: u64, command_set: u32) -> EndingSimulation {
        let mut simulation = Simulation::new(seed, 2, Endings::default(), |_, _| {});
        simulation.command_set = command_set;
        simulation
    }

    fn has(&self, feature: Feature) -> bool {
        self.command_set >= feature.command_set()
    }

    fn record(&self, instance: &str) -> Option<InstanceRecord> {
        read::head(self.rows_of(instance), &key(instance))
    }

    fn all_records(&self) -> BTreeMap<String, InstanceRecord> {
        let rows = self.partitions().flat_map(|it| INSTANCES.with(()).rows(self.rows(it)));
        rows.map(|(at, record)| (at.instance, record)).collect()
    }

    /// Prefers the roots. The id may be unused.
    fn random_instance(&mut self) -> String {
        let all: Vec<_> = self.state.records.keys().cloned().collect();
        if all.is_empty() || self.random.one_in(3) {
            return (*self.random.pick(&ROOTS)).to_owned();
        }
        self.random.pick(&all).clone()
    }

    fn request(&mut self, instance: &str, command: Command) -> CommandResult {
        let result = self.send(instance, command);
        self.check_changes();
        result
    }

    fn run(&mut self) {
        self.change_rules();
        for root in ROOTS {
            self.request(root, start(start_request(root))).expect("the root starts");
        }
        for _ in 0..STEPS {
            match self.random.below(100) {
                0..35 => self.run_worker(),
                35..60 => self.act_as_operator(),
                60..80 => self.random_delivery_step(20),
                80..92 => drop(self.deliver_all()),
                92..99 => {
                    let seconds = *self.random.pick(&[1, 20, 70, 400]);
                    self.wait(seconds);
                }
                _ => self.change_rules(),
            }
            self.check_changes();
        }
        self.finish_all_work();
        self.check_idle();
    }

    fn wait(&mut self, seconds: i64) {
        self.now += seconds * SECOND;
        for partition in self.partitions() {
            let fire = Command::FireTimers(FireTimers { up_to: self.now });
            self.apply(partition, fire).expect("the timers fire");
            self.apply(partition, Command::Sweep(Sweep {})).expect("a sweep is accepted");
        }
    }

    /// The roots have the name `N`, and their descendants the name `C`.
    fn change_rules(&mut self) {
        if !self.has(Feature::Cancels) {
            return;
        }
        let mut rules = EndRules { revision: self.state.rules.revision + 1, ..Default::default() };
        for name in ["n", "c"] {
            for prefix in [EndRules::ON_CANCEL, EndRules::ON_FAILURE] {
                if self.random.one_in(4) {
                    continue;
                }
                let is_cancel = prefix == EndRules::ON_CANCEL;
                let handlers = if is_cancel { &mut rules.on_cancel } else { &mut rules.on_failure };
                handlers.insert(name.into(), "Undo".into());
                if self.has(Feature::Compensations) && !self.random.one_in(3) {
                    rules.compensation.push(format!("{prefix}{name}"));
                }
            }
            if self.random.one_in(2) {
                rules.deadlines.insert(name.into(), *self.random.pick(&[50_000, 500_000]));
            }
            if self.has(Feature::Once) && self.random.one_in(4) {
                rules.once.insert(name.into(), true);
            }
        }
        for partition in self.partitions() {
            let copy = Command::CopyEndRules(CopyEndRules { hub: HUB, rules: rules.clone() });
            self.apply(partition, copy).expect("the rules are accepted");
        }
        self.state.rules = rules;
    }

    /// Nobody cancels or terminates any more, and each orchestrator completes in its next turn.
    fn finish_all_work(&mut self) {
        self.is_draining = true;
        for _ in 0..30 {
            let mut is_busy = self.deliver_all();
            is_busy |= self.run_batch();
            for item in self.open_activities() {
                self.complete_activity(&item);
                is_busy = true;
            }
            for (instance, _) in self.all_records().iter().filter(|(_, it)| !it.is_terminal()) {
                let _ = self.request(instance, resume(instance, None));
                let _ = self.request(instance, raise_event(instance, "wake", None));
                self.run_turn(instance);
                is_busy = true;
            }
            if !is_busy {
                return;
            }
            self.wait(100);
        }
        let mut active = self.all_records();
        active.retain(|_, record| !record.is_terminal());
        panic!("these orchestrations do not end (L1): {active:#?}");
    }
}
