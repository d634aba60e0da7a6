//! Deterministic simulation: a cluster, its clients and its faults run in one thread, and a seed determines everything.
//!
//! ```text
//! TEST_SEEDS=17 cargo test -p durahub-simulation --test simulation one_seed -- --ignored --nocapture
//! TEST_SEEDS=0..5000 cargo test -p durahub-simulation --profile simulation --test simulation random_faults
//! ```
//!
//! The first command repeats one seed, and the second one runs the seeds 0 to 4999. `DURAHUB_LOG=info` prints the
//! faults and the logs of one seed. `DURAHUB_MISTAKE` turns on a known mistake, and `DURAHUB_TIME_BOUNDS=1`
//! or `DURAHUB_SLOW_NODE=1` selects another scenario.
//! docs/internals/simulation.md says which code runs and which code is replaced.
//!
//! - [`scenario`]: the course of a run; [`faults`], [`load`] and [`checks`] are its parts;
//! - [`time_bounds`]: the course of a run that measures how long calls and timers take;
//! - [`slow_nodes`]: the course of a run in which one node becomes slow;
//! - [`cancels`], [`subscription`], [`limited_work`], [`live_worker`], [`restore`]: further parts of some runs;
//! - [`world`], [`process`], [`machine`]: simulated time, processes and their supervisors;
//! - [`disk`], [`network`], [`peers`], [`clients`]: the simulated disk and connections;
//! - [`logs`]: finds panics and logged errors.
//!
//! The simulation needs `/proc` and replaces a function of the C library, so it runs only on Linux.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod cancels;
mod checks;
mod clients;
mod command_sets;
mod disk;
mod faults;
mod limited_work;
mod live_worker;
mod load;
mod logs;
mod machine;
mod network;
mod peers;
mod process;
mod restore;
mod scenario;
mod slow_nodes;
mod subscription;
mod time_bounds;
mod world;

use std::env;
use std::ops::Range;
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use durahub_cluster::testing::Mistake;
use parking_lot::Mutex;
use world::Scenario;

/// The seeds without `TEST_SEEDS`.
const DEFAULT_SEEDS: Range<u64> = 0..30;
/// The simulation must find each known mistake within these seeds.
const SEEDS_PER_MISTAKE: Range<u64> = 0..500;
/// A seed that needs more real time is in an endless loop.
const SEED_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs the seed `TEST_SEEDS`. The other tests start this test as a new process, because libraries keep global state.
#[test]
#[ignore = "needs TEST_SEEDS"]
fn one_seed() {
    let seed = test_seeds::one().expect("TEST_SEEDS is set");
    if let Ok(name) = env::var("DURAHUB_MISTAKE") {
        let mistake = Mistake::ALL.into_iter().find(|mistake| format!("{mistake:?}") == name);
        mistake
            .unwrap_or_else(|| panic!("DURAHUB_MISTAKE must be one of {:?}", Mistake::ALL))
            .turn_on();
    }
    let scenario = match env::var_os("DURAHUB_TIME_BOUNDS") {
        Some(_) => Scenario::TimeBounds,
        None if env::var_os("DURAHUB_SLOW_NODE").is_some() => Scenario::SlowNode,
        None => Scenario::RandomFaults,
    };
    let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
    let (path, (finished, result)) = (directory.path().to_owned(), std::sync::mpsc::channel());
    logs::install(env::var("DURAHUB_LOG").ok());
    seeded_random::set_seed(seed);
    let thread = std::thread::Builder::new().stack_size(64 << 20);
    thread.spawn(move || finished.send(world::run(scenario, seed, path))).unwrap();
    match result.recv_timeout(SEED_TIMEOUT).expect("the simulation ends") {
        Ok(fingerprint) => println!("fingerprint {fingerprint:016x}"),
        Err(violations) => panic!("violations:\n{}", violations.join("\n")),
    }
}

/// A run that has not passed.
#[derive(Debug)]
struct Failure {
    /// False if the process has crashed or run out of time, so that no check has given a result.
    is_violation: bool,
    /// The error message of the run, with the command that repeats the run.
    text: String,
}

/// Runs a seed in a new process, optionally with one more variable. Returns its fingerprint.
fn run_seed(seed: u64, variable: Option<(&str, String)>) -> Result<String, Failure> {
    let mut variables = vec![(test_seeds::VARIABLE, seed.to_string())];
    variables.extend(variable);
    let mut command = Command::new(env::current_exe().unwrap());
    command.args(["one_seed", "--exact", "--ignored", "--nocapture"]).envs(variables.clone());
    let output = command.env("RUST_BACKTRACE", "0").output().unwrap();
    let (stdout, stderr) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    if let Some((_, fingerprint)) = stdout.split_once("fingerprint ") {
        return Ok(fingerprint[..16].to_owned());
    }
    let violations = stderr.split_once("violations:\n").map(|(_, it)| it);
    let reason = violations.unwrap_or(&stderr);
    let variables: String =
        variables.iter().map(|(name, value)| format!("{name}={value} ")).collect();
    let profile = if cfg!(debug_assertions) { "" } else { " --profile simulation" };
    let text = format!(
        "seed {seed} fails {reason}Repeat it with:\n  {variables}DURAHUB_LOG=info cargo test -p durahub-simulation{profile} \
         --test simulation one_seed -- --ignored --nocapture\n"
    );
    Err(Failure { is_violation: violations.is_some(), text })
}

/// Calls `work` for each item, on all processor cores.
fn on_all_cores<T>(items: impl Iterator<Item = T> + Send, work: impl Fn(T) + Sync) {
    let items = Mutex::new(items);
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().unwrap().get() {
            scope.spawn(|| std::iter::from_fn(|| items.lock().next()).for_each(&work));
        }
    });
}

fn expect_all_to_pass(seeds: Range<u64>, variable: Option<(&str, String)>) {
    let failed = Mutex::new(Vec::new());
    on_all_cores(seeds.clone(), |seed| {
        if let Err(failure) = run_seed(seed, variable.clone()) {
            println!("{}", failure.text);
            failed.lock().push(seed);
        }
    });
    let failed = failed.into_inner();
    assert!(failed.is_empty(), "of the seeds {seeds:?}, {failed:?} have failed");
}

#[test]
fn random_faults_violate_no_invariant() {
    expect_all_to_pass(test_seeds::or(DEFAULT_SEEDS), None);
}

/// R2.5, R2.34, R2.36, R5.16, R7.3. The three seeds have one, three and five nodes.
#[test]
fn calls_and_timers_keep_their_time_bounds() {
    expect_all_to_pass(0..3, Some(("DURAHUB_TIME_BOUNDS", "1".into())));
}

/// The seeds have each kind of slowness with three and with five nodes.
#[test]
fn a_slow_node_loses_its_leaders_and_gets_them_back() {
    expect_all_to_pass(0..6, Some(("DURAHUB_SLOW_NODE", "1".into())));
}

#[test]
fn a_seed_repeats_its_run_exactly() {
    let fingerprints = Mutex::new(std::collections::BTreeSet::new());
    on_all_cores(0..4, |seed| {
        let first = run_seed(seed, None).unwrap();
        assert_eq!(first, run_seed(seed, None).unwrap(), "seed {seed} is not deterministic");
        assert!(fingerprints.lock().insert(first), "two seeds have the same run");
    });
}

/// A seed that finds a mistake. Most changes of the server change the course of all runs, so it may be outdated.
fn stored_seed(mistake: Mistake) -> u64 {
    match mistake {
        Mistake::AcknowledgeBeforeSync => 6,
        Mistake::ForgetVote => 2,
        Mistake::ForgetLease => 1,
        Mistake::PurgeLogBeforeRowSync => 0,
        Mistake::SkipDirectorySync => 1,
        Mistake::ApplyProposalTwice => 16,
        Mistake::ReadStaleRows => 3,
        Mistake::UseOwnClock => 0,
        Mistake::AcceptStaleTurn => 14,
        Mistake::DeliverMessageTwice => 0,
        Mistake::ReleaseNoLock => 0,
        Mistake::FireTimerEarly => 25,
        Mistake::ForgetOpenWork => 0,
        Mistake::SkipColdFileSync => 0,
        Mistake::SkipTombstone => 0,
    }
}

/// Whether a check of a seed fails because of a mistake.
fn finds(seed: u64, mistake: Mistake) -> bool {
    let result = run_seed(seed, Some(("DURAHUB_MISTAKE", format!("{mistake:?}"))));
    let is_found = result.is_err_and(|failure| failure.is_violation);
    if is_found {
        run_seed(seed, None).expect("the seed passes without the mistake");
    }
    is_found
}

#[test]
fn each_known_mistake_is_found() {
    for mistake in Mistake::ALL.into_iter().filter(|it| !finds(stored_seed(*it), *it)) {
        // One mistake can need more seeds than all others together, so the cores share the seeds of each mistake.
        let found = OnceLock::new();
        on_all_cores(SEEDS_PER_MISTAKE.take_while(|_| found.get().is_none()), |seed| {
            if finds(seed, mistake) {
                found.get_or_init(|| seed);
            }
        });
        let seed = found.get().unwrap_or_else(|| panic!("no seed finds {mistake:?}"));
        println!("to save this search, write into `stored_seed`: Mistake::{mistake:?} => {seed},");
    }
}
