//! Terminates random programs at random points, and takes each termination back. No completed step may run again, and each
//! program must complete.

use durahub_proto::wire::{self, OrchestrationStatus};

use super::program::Programs;
use super::{World, prepare};
use crate::Command;
use crate::command::{COMMAND_SET, RepairOptions};
use crate::read;
use crate::repair::{GetRepair, StepRef};
use crate::state::SkipReason;
use crate::tests::builders::{key, start, start_request, terminate};
use crate::tests::seeds::{Counts, run_cases};
use crate::tests::simulation::Simulation;

impl Simulation<World> {
    fn status_of_root(&self) -> OrchestrationStatus {
        read::head(self.rows_of("root"), &key("root")).unwrap().status()
    }

    /// Unlike [`Simulation::repair`], this allows no step to run a second time, whatever the preview names.
    fn take_termination_back(&mut self) {
        let options = RepairOptions {
            to_end: true,
            shifts_timers: self.random.one_in(2),
            defers_children: self.random.one_in(2),
            ..Default::default()
        };
        let (step, options) = (Some(StepRef::default()), Some(options));
        let query = GetRepair {
            at: key("root"),
            step,
            options,
            now: self.now,
            command_set: self.command_set,
            ..Default::default()
        };
        let partitions: Vec<_> = self.partitions().map(|it| self.rows(it)).collect();
        let (preview, repair) = prepare(&partitions, |it| self.rows_of(it), query);
        if let Some(refusal) = preview.refusal {
            assert_eq!(refusal.reason, SkipReason::Terminating, "{refusal:?}");
            return self.counts.add("too early", 1);
        }
        let terminated = self
            .instances()
            .into_iter()
            .filter(|(_, it)| it.status() == OrchestrationStatus::Terminated);
        self.counts.add("terminated child", terminated.count() as u64 - 1);
        self.counts.add("reset", 1);
        self.send("root", Command::Repair(repair)).unwrap();
    }
}

fn run_case(seed: u64) -> Counts {
    let mut world = Simulation::new(seed, 3, World::default(), |_, _| {});
    world.command_set = COMMAND_SET;
    world.state.programs = Programs::generate(&mut world.random, true);
    world.state.programs.has_bugs = false;
    let request = wire::CreateInstanceRequest { name: "root".into(), ..start_request("root") };
    world.send("root", start(request)).unwrap();
    for _ in 0..400 {
        world.random_step();
        match world.status_of_root() {
            OrchestrationStatus::Terminated if world.random.one_in(10) => {
                world.take_termination_back()
            }
            OrchestrationStatus::Pending | OrchestrationStatus::Running
                if world.random.one_in(25) =>
            {
                let is_recursive = !world.random.one_in(3);
                world.send("root", terminate("root", None, is_recursive)).unwrap();
            }
            _ => {}
        }
    }
    world.finish();
    if world.status_of_root() == OrchestrationStatus::Terminated {
        world.take_termination_back();
        world.finish();
    }
    assert_eq!(
        world.status_of_root(),
        OrchestrationStatus::Completed,
        "{:?}",
        world.state.programs
    );
    world.check_idle();
    world.counts
}

#[test]
fn a_reset_to_the_end_repeats_no_completed_step() {
    let required = [("reset", 500), ("terminated child", 100), ("too early", 10)];
    run_cases(400, &required, run_case);
}
