//! The state of one run, and the loop that advances the simulated time.
//!
//! Each process has its own tokio runtime with a paused clock. In each step, the loop delivers the packets that are due,
//! and then runs each runtime for the length of the step. All runtimes use the same thread.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures::FutureExt as _;
use parking_lot::{Mutex, MutexGuard};

use crate::machine::Machine;
use crate::network::Network;
use crate::process::{Process, RunningProcess};
use crate::scenario::{self, Layout};
use crate::slow_nodes::{self, Slowness};
use crate::time_bounds;

/// Simulated milliseconds since the beginning of the run.
pub(crate) type Millis = u64;

/// The wall-clock time at the beginning of each run, in nanoseconds since the Unix epoch.
pub(crate) const EPOCH: i64 = 1_800_000_000_000_000_000;
/// The machine number of the process that runs all clients, workers and faults.
pub(crate) const CLIENTS: u64 = 0;
/// Length of a step while no packet is on its way.
const LONGEST_STEP: Millis = 10;

#[derive(Clone, Copy)]
pub(crate) enum Scenario {
    RandomFaults,
    TimeBounds,
    SlowNode,
}

/// Everything that outlives a process. A program runs only one seed, so the world is a global value.
pub(crate) struct World {
    pub(crate) layout: Layout,
    /// The current number of partitions. A restore changes it.
    pub(crate) partitions: AtomicU32,
    /// Contains the data directories of all machines.
    pub(crate) directory: PathBuf,
    pub(crate) network: Mutex<Network>,
    pub(crate) machines: Mutex<BTreeMap<u64, Arc<Machine>>>,
    random: Mutex<fastrand::Rng>,
    now: AtomicU64,
    fingerprint: Mutex<DefaultHasher>,
    violations: Mutex<Vec<String>>,
}

static WORLD: OnceLock<World> = OnceLock::new();

pub(crate) fn world() -> &'static World {
    WORLD.get().expect("a run has begun")
}

pub(crate) fn now() -> Millis {
    world().now.load(Ordering::Relaxed)
}

pub(crate) fn partitions() -> u32 {
    world().partitions.load(Ordering::Relaxed)
}

pub(crate) fn random() -> MutexGuard<'static, fastrand::Rng> {
    world().random.lock()
}

pub(crate) fn between(range: Range<u64>) -> u64 {
    random().u64(range)
}

pub(crate) fn one_in(count: u64) -> bool {
    between(0..count) == 0
}

/// Ends the run after the current step, and makes it fail.
pub(crate) fn violation(text: String) {
    world().violations.lock().push(format!("at {} ms: {text}", now()));
}

/// Adds an event to the fingerprint. Two runs of the same seed must have the same fingerprint.
pub(crate) fn add_to_fingerprint(event: impl Hash) {
    (now(), event).hash(&mut *world().fingerprint.lock());
}

/// The machines that belong to the cluster.
pub(crate) fn machines() -> Vec<Arc<Machine>> {
    world().machines.lock().values().cloned().collect()
}

/// Runs one seed. Returns its fingerprint, or its violations.
pub(crate) fn run(scenario: Scenario, seed: u64, directory: PathBuf) -> Result<u64, Vec<String>> {
    let mut random = fastrand::Rng::with_seed(seed);
    let layout = match scenario {
        Scenario::RandomFaults => Layout::choose(&mut random),
        Scenario::TimeBounds => Layout::without_faults([1, 3, 5][seed as usize % 3]),
        Scenario::SlowNode => Layout::with_leaders_for_all([3, 5][seed as usize % 2]),
    };
    let world = WORLD.get_or_init(|| World {
        partitions: AtomicU32::new(layout.partitions),
        layout,
        directory,
        network: Mutex::default(),
        machines: Mutex::default(),
        random: Mutex::new(random),
        now: AtomicU64::new(0),
        fingerprint: Mutex::default(),
        violations: Mutex::default(),
    });
    let mut clients = Process::start(CLIENTS, None);
    let scenario = match scenario {
        Scenario::RandomFaults => scenario::run(Arc::clone(&clients.process)).boxed_local(),
        Scenario::TimeBounds => time_bounds::run(Arc::clone(&clients.process)).boxed_local(),
        Scenario::SlowNode => {
            let slowness = [Slowness::Link, Slowness::Cpu, Slowness::Disk][seed as usize % 3];
            slow_nodes::run(Arc::clone(&clients.process), slowness).boxed_local()
        }
    };
    let scenario = clients.local_tasks.insert(Default::default()).spawn_local(scenario);
    let mut processes = vec![clients];
    while !scenario.is_finished() && world.violations.lock().is_empty() {
        processes.extend(machines().iter().filter_map(Machine::restart_if_due));
        let next_packet = world.network.lock().deliver_packets();
        let step = next_packet.map_or(LONGEST_STEP, |due| (due - now()).min(LONGEST_STEP));
        self::random().shuffle(&mut processes);
        processes.iter_mut().for_each(|process| process.run_for(step));
        processes
            .extract_if(.., |it| it.process.end().is_some())
            .for_each(RunningProcess::clean_up);
        crate::command_sets::check_baseline();
        world.now.fetch_add(step, Ordering::Relaxed);
    }
    // The program ends now. Tasks that end in an arbitrary order would only cause misleading errors.
    std::mem::forget(processes);
    let violations = world.violations.lock().clone();
    if violations.is_empty() { Ok(world.fingerprint.lock().finish()) } else { Err(violations) }
}
