//! Random items end or block their workers, and workers freeze. The tests check the bounds of `docs/internals/dispatch.md`, on one node
//! and on three. `TEST_SEEDS=0..500` runs more cases than usual.

mod names;
mod returns;
mod world;

use durahub_proto::own;

use self::world::{FOR_EVER, STEP, World};
use super::*;

const MINUTE: i64 = 60 * SECOND;

fn run_cases(usual: u64, case: impl Fn(&mut World)) {
    for seed in test_seeds::or(0..usual) {
        println!("seed {seed}");
        case(&mut World::new(seed));
    }
}

impl World {
    fn start_workers(&mut self, counts: std::ops::RangeInclusive<usize>) -> Vec<u64> {
        (0..self.random.usize(counts)).map(|_| self.start_worker()).collect()
    }

    /// Adds an activity with a random time of at most `longest`.
    fn add_activity(&mut self, name: &str, longest: i64) -> usize {
        let time = self.random.i64(0..=longest);
        self.add_job(WorkKind::Activity, name, time)
    }

    /// Adds an item of any kind that ends its worker within ten seconds.
    fn add_killer(&mut self) -> usize {
        let (kind, time) =
            (WorkKind::ALL[self.random.usize(..3)], self.random.i64(0..=10 * SECOND));
        let job = self.add_job(kind, "killer", time);
        self.jobs[job].kills = true;
        job
    }

    fn are_healthy_jobs_done(&self) -> bool {
        self.jobs.iter().all(|it| it.done.is_some() || it.kills || it.time == FOR_EVER)
    }

    fn harmful_instances(&self) -> Vec<usize> {
        let groups = self.nodes.iter().flat_map(HubQueue::harmful_items);
        groups.map(|it| it.instance.parse().unwrap()).collect()
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn ten_healthy_items_run_at_most_four_times_beside_a_killer() {
    run_cases(60, |world| {
        world.start_workers(1..=3);
        let (place, longest) = (world.random.usize(..=10), world.random.i64(2..60) * SECOND);
        (0..place).for_each(|_| _ = world.add_activity("healthy", longest));
        let head_start = world.random.choice([0, 0, 20 * SECOND]).unwrap();
        world.run_for(head_start);
        let killer = world.add_killer();
        (place..10).for_each(|_| _ = world.add_activity("healthy", longest));

        world.run_until("the healthy items end", 15 * MINUTE, World::are_healthy_jobs_done);
        for job in world.jobs.iter().filter(|it| !it.kills) {
            assert!(job.starts.len() <= 4, "{job:?} beside {:?}", world.jobs[killer]);
            assert!(job.counted < 2, "a limit of two deliveries would fail {:?}", job.key);
        }
        world.run_until("only the killer is named", 2 * MINUTE, |it| {
            it.harmful_instances() == [killer]
        });
        world.run_until("three losses count", 2 * MINUTE, |it| it.jobs[killer].counted >= 3);
        let killer = &world.jobs[killer];
        assert!(killer.starts.len() <= 3 + killer.counted as usize, "{:?}", killer.starts);
    });
}

#[test]
fn a_killer_that_waits_for_a_thread_is_a_suspect_after_two_losses() {
    run_cases(10, |world| {
        (world.threads, world.restart_time) = (Some(1), SECOND);
        world.start_worker();
        let killer = world.add_job(WorkKind::Entity, "killer", SECOND);
        world.jobs[killer].kills = true;
        world.run_until("the worker ends", MINUTE, |it| it.workers.is_empty());
        world.add_job(WorkKind::Activity, "healthy", 40 * SECOND);
        world.run_until("the killer is named", MINUTE, |it| it.harmful_instances() == [killer]);
        assert_eq!(world.jobs[killer].starts.len(), 3);
    });
}

/// Kubernetes waits up to five minutes before it restarts a container.
#[test]
fn new_work_flows_while_the_pauses_of_a_killer_grow() {
    run_cases(4, |world| {
        world.restart_time = world.random.choice([SECOND, 5 * MINUTE]).unwrap();
        world.start_worker();
        let killer = world.add_killer();
        while world.jobs[killer].starts.len() < 9 {
            assert!(world.now < 90 * MINUTE, "the killer gets no further trial");
            if !world.workers.is_empty() {
                let job = world.add_activity("healthy", SECOND);
                world.run_for(STEP);
                assert_eq!(world.jobs[job].deliveries.len(), 1, "new work waits");
            }
            world.run_for(5 * SECOND);
        }
        let starts = &world.jobs[killer].starts;
        assert!(starts[8] - starts[7] > world.restart_time + 5 * MINUTE, "{starts:?}");
        world.run_until("the healthy items end", 6 * MINUTE, World::are_healthy_jobs_done);
    });
}

#[test]
fn a_rolling_update_that_kills_all_workers_delays_no_item() {
    run_cases(30, |world| {
        let old = world.start_workers(1..=6);
        (0..40).for_each(|_| _ = world.add_activity("healthy", 5 * MINUTE));
        let (starts_first, mut ends) = (world.random.bool(), std::collections::BTreeMap::new());
        for worker in old {
            let pause = world.random.i64(1..8) * SECOND;
            if starts_first {
                world.start_worker();
            }
            world.run_for(pause);
            world.kill_worker(worker);
            ends.insert(worker, world.now);
            if !starts_first {
                world.run_for(2 * SECOND);
                world.start_worker();
            }
        }
        world.run_for(3 * SECOND);
        for job in world.jobs.iter().filter(|it| it.done.is_none()) {
            let expected = job
                .deliveries
                .iter()
                .filter_map(|(_, worker)| Some(ends.get(worker)? + 3 * SECOND));
            assert!(expected.eq(job.deliveries[1..].iter().map(|it| it.0)), "{:?}", job.deliveries);
        }
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn two_hundred_suspects_run_within_five_minutes_after_a_rollback() {
    run_cases(4, |world| {
        let (crash, bad_time) =
            (world.random.i64(0..=10 * SECOND), world.random.i64(1..15) * MINUTE);
        world.start_workers(1..=3);
        (0..200).for_each(|_| _ = world.add_job(WorkKind::Activity, "charge", crash));
        world.jobs.iter_mut().for_each(|it| it.kills = true);
        world.run_for(bad_time);
        assert_ne!(world.harmful_instances(), [0; 0]);

        // Six threads cannot begin 200 long activities.
        let (rollback, time) =
            (world.now, if world.threads.is_some() { 2 * SECOND } else { FOR_EVER });
        world.jobs.iter_mut().for_each(|it| (it.kills, it.time) = (false, time));
        for worker in Vec::from_iter(world.workers.keys().copied()) {
            world.kill_worker(worker);
            world.start_worker();
        }
        let all_run = |it: &World| it.jobs.iter().all(|job| job.starts.last() > Some(&rollback));
        world.run_until("all items run", 5 * MINUTE, all_run);
    });
}

#[test]
fn a_frozen_worker_keeps_its_activity_and_gets_no_work_until_it_answers() {
    run_cases(20, |world| {
        let frozen = world.start_worker();
        let kept = world.add_job(WorkKind::Activity, "healthy", 2 * SECOND);
        world.run_for(SECOND);
        world.workers.get_mut(&frozen).unwrap().is_frozen = true;
        let turn = world.add_job(WorkKind::Turn, "healthy", 0);
        world.run_for(SECOND);
        world.start_workers(1..=2);
        world.run_until("the turn moves", 15 * SECOND, |it| it.jobs[turn].done.is_some());

        let gets_work = |world: &mut World| {
            world.run_for(SECOND);
            let jobs: Vec<_> = (0..20).map(|_| world.add_activity("healthy", SECOND)).collect();
            world.run_for(10 * SECOND);
            jobs.iter().any(|it| world.jobs[*it].deliveries[0].1 == frozen)
        };
        assert!(!gets_work(world) && !gets_work(world));
        world.workers.get_mut(&frozen).unwrap().is_frozen = false;
        assert!(gets_work(world));
        assert!(world.are_healthy_jobs_done() && world.jobs[kept].deliveries.len() == 1);
    });
}

#[test]
fn an_activity_that_hangs_takes_three_threads_of_each_worker() {
    run_cases(10, |world| {
        world.set_limit(own::Limit { lease_milliseconds: Some(1000), ..Default::default() });
        let mut workers = world.start_workers(1..=2);
        let bad = world.add_job(WorkKind::Activity, "limited", FOR_EVER);
        for _ in 0..2 {
            world.run_until("the activity is named", 10 * MINUTE, |it| {
                it.harmful_instances() == [bad]
            });
            (0..10).for_each(|_| _ = world.add_activity("healthy", SECOND));
            world.run_for(MINUTE);
            let mut copies = Vec::from_iter(world.jobs[bad].deliveries.iter().map(|it| it.1));
            copies.sort_unstable();
            assert_eq!(copies, Vec::from_iter(workers.iter().flat_map(|it| [*it; 3])));
            assert_eq!(world.jobs[bad].counted as usize, copies.len());
            assert!(world.are_healthy_jobs_done());
            assert!(
                world.nodes.iter().all(|it| it.streams.local_silent() == 0),
                "the probes have answers"
            );
            workers.push(world.start_worker());
        }
        world.run_until("it hangs again", 20 * MINUTE, |it| !it.harmful_instances().is_empty());
        world.set_limit(own::Limit { timeout_milliseconds: Some(2000), ..Default::default() });
        world.run_until("a new timeout ends it", SECOND, |it| it.jobs[bad].timed_out.is_some());
    });
}

/// Each step checks that no finished activity waits.
#[test]
fn activities_that_are_slower_than_their_leases_leave_the_queue_with_their_first_result() {
    run_cases(20, |world| {
        world.set_limit(own::Limit { lease_milliseconds: Some(1000), ..Default::default() });
        let workers = world.start_workers(1..=2);
        (0..10).for_each(|_| _ = world.add_activity("limited", 30 * SECOND));
        let time = world.random.i64(0..30 * SECOND);
        world.run_for(time);
        if world.random.bool() {
            world.kill_worker(workers[0]);
            world.start_worker();
        }
        world.run_until("all have a result", 10 * MINUTE, World::are_healthy_jobs_done);
        assert!(world.jobs.iter().any(|it| it.deliveries.len() > 1));
        let are_empty =
            |it: &World| it.nodes.iter().all(|node| node.counts(WorkKind::Activity) == (0, 0));
        world.run_until("the last copies end", 10 * MINUTE, are_empty);
        assert_eq!(world.harmful_instances(), [0; 0]);
    });
}

const TIMEOUT: i64 = 2 * SECOND;

#[test]
fn only_activities_that_run_too_long_time_out_in_a_busy_worker() {
    run_cases(20, |world| {
        world.set_limit(own::Limit { timeout_milliseconds: Some(2000), ..Default::default() });
        world.threads = world.random.choice([None, Some(3), Some(6)]).unwrap();
        world.start_workers(1..=2);
        let mut hanging = Vec::new();
        for _ in 0..80 {
            match world.random.u32(..20) {
                0 if hanging.len() < 2 => {
                    hanging.push(world.add_job(WorkKind::Activity, "limited", FOR_EVER))
                }
                1 => _ = world.add_activity("healthy", MINUTE),
                2..5 => world.run_for(STEP),
                _ => _ = world.add_activity("limited", TIMEOUT - STEP),
            }
        }
        let have_ended =
            |it: &World| it.jobs.iter().all(|job| job.done.or(job.timed_out).is_some());
        world.run_until("all activities end", 10 * MINUTE, have_ended);
        for (number, job) in world.jobs.iter().enumerate() {
            assert_eq!(
                (job.timed_out.is_some(), job.deliveries.len()),
                (hanging.contains(&number), 1),
                "job {number}"
            );
            let latest = if world.threads.is_some() { FOR_EVER } else { TIMEOUT + 2 * SECOND };
            assert!(
                job.timed_out.is_none_or(|it| (TIMEOUT..=latest).contains(&(it - job.starts[0])))
            );
        }
    });
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn all_activities_of_a_frozen_worker_time_out() {
    run_cases(10, |world| {
        world.set_limit(own::Limit { timeout_milliseconds: Some(2000), ..Default::default() });
        let worker = world.start_worker();
        world.workers.get_mut(&worker).unwrap().is_frozen = true;
        let mut limit = 2 * TIMEOUT + 21 * SECOND;
        if world.random.bool() {
            world.add_activity("healthy", SECOND);
            limit += 10 * MINUTE;
        }
        let jobs: Vec<_> = (0..20).map(|_| world.add_activity("limited", SECOND)).collect();
        world.run_until("all time out", limit, |it| {
            jobs.iter().all(|job| it.jobs[*job].timed_out.is_some())
        });
    });
}

#[test]
fn an_activity_does_not_time_out_behind_runs_that_the_leaders_have_forgotten() {
    run_cases(30, |world| {
        world.set_limit(own::Limit { timeout_milliseconds: Some(2000), ..Default::default() });
        let threads = world.random.usize(1..=3);
        world.threads = Some(threads);
        let worker = world.start_worker();
        let export_time = world.random.i64(10..200) * SECOND;
        let exports: Vec<_> = (0..threads)
            .map(|_| world.add_job(WorkKind::Activity, "export", export_time))
            .collect();
        world.run_for(2 * SECOND);
        if world.random.bool() {
            world.restart_nodes();
            // A limit, or another worker, keeps the copies away from this worker.
            for export in exports {
                let key = &world.jobs[export].key;
                world.nodes.iter_mut().for_each(|it| it.remove_obsolete(key));
            }
        }
        world.break_connection(worker);
        let charge = world.add_activity("limited", SECOND);
        world.run_until("the charge succeeds", export_time + SECOND, |it| {
            it.jobs[charge].done.is_some()
        });
    });
}

#[test]
fn forgotten_runs_delay_no_timeout_in_a_worker_with_a_free_thread() {
    run_cases(10, |world| {
        world.set_limit(own::Limit { timeout_milliseconds: Some(2000), ..Default::default() });
        world.add_job(WorkKind::Activity, "export", FOR_EVER);
        let bad = world.add_job(WorkKind::Activity, "limited", FOR_EVER);
        world.restart_nodes();
        world.start_worker();
        world
            .run_until("it times out", TIMEOUT + 2 * SECOND, |it| it.jobs[bad].timed_out.is_some());
    });
}

#[test]
fn an_activity_of_a_stopping_worker_times_out_after_its_start() {
    run_cases(30, |world| {
        world.set_limit(own::Limit { timeout_milliseconds: Some(2000), ..Default::default() });
        world.threads = Some(1);
        let worker = world.start_worker();
        if world.random.bool() {
            world.add_activity("healthy", 30 * SECOND);
            world.run_for(STEP);
        }
        let bad = world.add_job(WorkKind::Activity, "limited", FOR_EVER);
        let until_stop = world.random.i64(1..8) * STEP;
        world.run_for(until_stop);
        world.begin_stop(worker);
        world.run_until("it times out", MINUTE, |it| it.jobs[bad].timed_out.is_some());
        let job = &world.jobs[bad];
        assert!(
            (TIMEOUT..=TIMEOUT + SECOND).contains(&(job.timed_out.unwrap() - job.starts[0])),
            "{job:?}"
        );
    });
}
