//! Deploys of workers that state the names which they know (R10.17).

use durahub_proto::wire;

use super::*;
use crate::dispatch::queue::WorkItemFilter;

fn activities(names: &[&str]) -> Option<wire::WorkItemFilters> {
    let filter =
        |name: &&str| wire::ActivityFilter { name: name.to_string(), versions: Vec::new() };
    Some(wire::WorkItemFilters {
        activities: names.iter().map(filter).collect(),
        ..Default::default()
    })
}

impl World {
    fn start_old_worker(&mut self) -> u64 {
        self.start_worker_with(
            WorkItemFilter::default().with_known_names(activities(&["Charge"])),
            300,
        )
    }

    /// The worker is full most of the time.
    fn start_new_worker(&mut self) -> u64 {
        let names = activities(&["Charge", "Insure"]);
        let filter = match self.random.bool() {
            true => WorkItemFilter::new(names),
            false => WorkItemFilter::default().with_known_names(names),
        };
        self.start_worker_with(filter, 1)
    }

    fn run_for_less_than(&mut self, time: i64) {
        let time = self.random.i64(0..time);
        self.run_for(time);
    }
}

#[test]
fn an_old_worker_never_gets_the_new_name_during_restarts() {
    run_cases(20, |world| {
        let mut old = vec![world.start_old_worker()];
        let mut new = world.start_new_worker();
        for _ in 0..8 {
            (0..5).for_each(|_| _ = world.add_activity("insure", 2 * SECOND));
            world.run_for_less_than(20 * SECOND);
            world.kill_worker(new);
            if world.random.bool() {
                world.run_for_less_than(MINUTE);
            } else if world.random.bool() {
                world.kill_worker(*old.last().unwrap());
                world.restart_nodes();
                old.push(world.start_old_worker());
                world.run_for_less_than(MINUTE);
            } else {
                world.kill_worker(*old.last().unwrap());
                if world.random.bool() {
                    world.restart_nodes();
                }
                world.run_for(10 * SECOND);
                world.run_for_less_than(MINUTE);
                old.push(world.start_old_worker());
                world.run_for_less_than(10 * SECOND);
            }
            new = world.start_new_worker();
        }
        world.run_until("all items end", 20 * MINUTE, World::are_healthy_jobs_done);
        for job in &world.jobs {
            assert!(job.deliveries.iter().all(|(_, worker)| !old.contains(worker)), "{job:?}");
        }
    });
}

#[test]
fn a_name_that_nobody_states_waits_only_for_a_while() {
    run_cases(4, |world| {
        let waiting_time = |world: &mut World, name: &str| {
            let (start, job) = (world.now, world.add_activity(name, 0));
            world.run_until("a worker gets it", 2 * MINUTE, |it| it.jobs[job].done.is_some());
            world.now - start
        };
        world.start_old_worker();
        assert_eq!(waiting_time(world, "charge"), STEP);
        assert_eq!(waiting_time(world, "insrue"), 10 * SECOND - STEP);
        let new = world.start_new_worker();
        assert_eq!(waiting_time(world, "insrue"), STEP);
        world.kill_worker(new);
        assert_eq!(waiting_time(world, "insure"), MINUTE);

        world.restart_nodes();
        world.start_old_worker();
        assert_eq!(waiting_time(world, "insrue"), MINUTE);

        let new = world.start_new_worker();
        world.kill_worker(new);
        world.start_worker();
        assert_eq!(waiting_time(world, "insure"), STEP, "a worker without names accepts all");
    });
}
