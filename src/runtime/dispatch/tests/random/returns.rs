//! Workers that refuse a name without having stated theirs (R4.31), and activities that come back (R3.62).

use durahub_engine::state::NamePattern;

use super::*;
use crate::dispatch::queue::WorkItemFilter;

impl World {
    fn start_worker_without(&mut self, unknown: &'static [&'static str], credit: usize) -> u64 {
        let id = self.start_worker_with(WorkItemFilter::default(), credit);
        self.workers.get_mut(&id).unwrap().unknown = unknown;
        id
    }

    fn add_any_job(&mut self, name: &str) -> usize {
        let (kind, time) = (WorkKind::ALL[self.random.usize(..3)], self.random.i64(0..SECOND));
        self.add_job(kind, name, time)
    }
}

#[test]
fn only_a_name_that_no_worker_knows_fails_during_a_deploy() {
    run_cases(30, |world| {
        let count = world.random.usize(1..=12);
        let mut old: Vec<_> =
            (0..count).map(|_| world.start_worker_without(&["insure", "insrue"], 1)).collect();
        // The new worker is full most of the time.
        world.start_worker_without(&["insrue"], 1);
        let mut misspelt = Vec::new();
        for _ in 0..60 {
            match world.random.u32(..10) {
                0 => misspelt.push(world.add_any_job("insrue")),
                1 if !old.is_empty() && world.random.u32(..4) == 0 => {
                    world.kill_worker(old.swap_remove(0));
                    world.start_worker_without(&["insrue"], 1);
                }
                2 => world.run_for(SECOND),
                3 => _ = world.add_any_job("charge"),
                _ => _ = world.add_any_job("insure"),
            }
        }
        world.run_until("all items end", 10 * MINUTE, World::are_healthy_jobs_done);
        let refused = (0..world.jobs.len()).filter(|it| world.jobs[*it].is_refused);
        assert_eq!(Vec::from_iter(refused), misspelt);
    });
}

#[test]
fn a_name_waits_a_minute_for_its_only_worker_to_return() {
    run_cases(10, |world| {
        let mut old = world.start_worker_without(&["insure"], 300);
        for _ in 0..6 {
            let new = world.start_worker();
            // Only one leader sees this result.
            world.add_activity("insure", 0);
            world.run_until("the new worker has run it", MINUTE, World::are_healthy_jobs_done);
            world.kill_worker(new);
            if world.random.bool() {
                world.kill_worker(old);
                world.restart_nodes();
                old = world.start_worker_without(&["insure"], 300);
            }
            (0..10).for_each(|_| _ = world.add_activity("insure", 0));
            let absence = world.random.i64(0..MINUTE);
            world.run_for(absence);
        }
        assert!(world.jobs.iter().all(|it| !it.is_refused));
        world.run_until("the rest fails", MINUTE + SECOND, World::are_healthy_jobs_done);
        assert_eq!(world.jobs.iter().filter(|it| it.is_refused).count(), 10);
    });
}

#[test]
fn many_old_workers_refuse_a_new_name_once_for_each_leader() {
    run_cases(6, |world| {
        (0..100).for_each(|_| _ = world.start_worker_without(&["insure"], 1));
        world.start_worker();
        (0..200).for_each(|_| _ = world.add_activity("insure", 0));
        world.run_until("all items end", MINUTE, World::are_healthy_jobs_done);
        let deliveries: usize = world.jobs.iter().map(|it| it.deliveries.len()).sum();
        assert!(deliveries <= 200 + 100 * world.nodes.len(), "{deliveries}");
        assert!(world.jobs.iter().all(|it| it.starts.len() == 1));
    });
}

#[test]
fn an_activity_that_comes_back_runs_three_times_in_each_worker_until_a_resend() {
    run_cases(10, |world| {
        let mut workers = world.start_workers(1..=3);
        world.start_worker_without(&["mail"], 300);
        let mail = world.add_activity("mail", SECOND);
        world.jobs[mail].comes_back = true;
        for _ in 0..2 {
            world.run_until("it is named", 10 * MINUTE, |it| it.harmful_instances() == [mail]);
            let healthy = world.add_activity("mail", SECOND);
            world.run_for(3 * MINUTE);
            assert_eq!(world.jobs[mail].starts.len(), 3 * workers.len());
            assert_eq!((world.jobs[mail].done, world.jobs[healthy].starts.len()), (None, 1));
            workers.push(world.start_worker());
        }
        world.run_until("it is named", 10 * MINUTE, |it| it.harmful_instances() == [mail]);
        world.jobs[mail].comes_back = false;
        let resent = world.nodes.iter_mut().map(|it| it.resend_returned(NamePattern("m*")));
        assert_eq!(resent.sum::<u64>(), 1);
        world.run_until("it ends", 5 * SECOND, |it| it.jobs[mail].done.is_some());
        assert!(!world.jobs[mail].is_refused);
    });
}
