//! A simulated process: a runtime with its own clock, which can drift, pause and end at any moment.
//!
//! Other processes see only the syncs and the packets of a process. So a crash before any sync or packet covers all
//! await points. After the crash, syncs fail and packets are lost, until the step ends and the runtime is dropped.

use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use durahub::node::in_process::InProcessNode;
use durahub_base::clock::Clock;
use durahub_cluster::testing::{SimulatedHost, set_simulated_host};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::{JoinHandle, LocalSet};
use tokio::time::{self, Instant};
use tonic::service::Routes;

use crate::machine::Machine;
use crate::world::{EPOCH, Millis, between, now, world};

/// A process spins if it reads the same uptime this often.
const SPIN_LIMIT: u32 = 1000;

/// The way in which a process ends.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum End {
    /// The operating system keeps all written data, and resets the connections.
    Killed,
    /// Data without a sync may be lost. The connections become silent.
    PowerLost,
}

pub(crate) struct Process {
    /// The number of the machine, which is also the node id.
    pub(crate) id: u64,
    pub(crate) wall_clock: Clock,
    pub(crate) paused_until: AtomicU64,
    pub(crate) is_stopping: AtomicBool,
    /// The node, once its peer port is open.
    pub(crate) node: Mutex<Option<Arc<InProcessNode>>>,
    /// The last log index of each group at the start of the node.
    pub(crate) first_indexes: OnceLock<Vec<u64>>,
    /// The services of the gRPC port, once the node accepts clients.
    pub(crate) services: Mutex<Option<Routes>>,
    /// `None` for the process of the clients.
    machine: Option<Arc<Machine>>,
    handle: Handle,
    started: Instant,
    /// The last result of `uptime`, and how often it was repeated.
    last_uptime: Mutex<(Duration, u32)>,
    /// The number of syncs and packets until a planned crash.
    crash: Mutex<Option<(u64, End)>>,
    end: OnceLock<End>,
}

/// A process and its runtime.
pub(crate) struct RunningProcess {
    pub(crate) process: Arc<Process>,
    runtime: Runtime,
    /// Tasks that are not `Send`.
    pub(crate) local_tasks: Option<LocalSet>,
    /// Microseconds of the own clock per simulated millisecond.
    speed: u64,
    /// Time that the own clock has not shown yet.
    lag: Duration,
    /// Time that the own clock has shown too early. A sleep of tokio can last a millisecond longer than requested.
    lead: Duration,
    was_paused: bool,
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<Process>>> = const { RefCell::new(None) };
}

/// The process whose code is running.
pub(crate) fn current() -> Option<Arc<Process>> {
    CURRENT.with_borrow(Clone::clone)
}

impl Process {
    pub(crate) fn start(id: u64, machine: Option<Arc<Machine>>) -> RunningProcess {
        let mut builder = Builder::new_current_thread();
        // This interval changes the order in which tasks run that other processes have woken.
        builder.enable_time().start_paused(true).global_queue_interval(between(1..32) as u32);
        let runtime = builder.build().unwrap();
        let drift = world().layout.clock_drift;
        let speed = if machine.is_some() { between(1000 - drift..1001 + drift) } else { 1000 };
        let entered = runtime.enter();
        let process = Arc::new(Process {
            id,
            wall_clock: Clock::running_from(EPOCH + now() as i64 * 1_000_000),
            paused_until: AtomicU64::new(0),
            is_stopping: AtomicBool::new(false),
            node: Mutex::default(),
            first_indexes: OnceLock::new(),
            services: Mutex::default(),
            machine,
            handle: runtime.handle().clone(),
            started: Instant::now(),
            last_uptime: Mutex::default(),
            crash: Mutex::default(),
            end: OnceLock::new(),
        });
        drop(entered);
        RunningProcess {
            process,
            runtime,
            local_tasks: None,
            speed,
            lag: Duration::ZERO,
            lead: Duration::ZERO,
            was_paused: false,
        }
    }

    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.handle.spawn(task)
    }

    pub(crate) fn task_count(&self) -> usize {
        self.handle.metrics().num_alive_tasks()
    }

    pub(crate) fn end(&self) -> Option<End> {
        self.end.get().copied()
    }

    pub(crate) fn end_now(&self, end: End) {
        if self.end.set(end).is_ok() {
            tracing::info!(node = self.id, ?end, "the process ends");
        }
    }

    /// Ends the process after some more syncs and packets. `None` cancels the plan.
    pub(crate) fn plan_crash(&self, crash: Option<(u64, End)>) {
        *self.crash.lock() = crash;
    }

    /// Counts a sync or a packet. Returns false if the process has ended before it.
    pub(crate) fn survives_operation(&self) -> bool {
        match &mut *self.crash.lock() {
            Some((0, end)) => self.end_now(*end),
            Some((operations, _)) => *operations -= 1,
            None => {}
        }
        self.end().is_none()
    }

    pub(crate) fn is_paused(&self) -> bool {
        now() < self.paused_until.load(Ordering::Relaxed)
    }

    fn machine(&self) -> &Machine {
        self.machine.as_ref().expect("the clients have no disk")
    }
}

impl SimulatedHost for Process {
    fn wait_for_disk(&self) -> BoxFuture<'static, ()> {
        match self.machine().disk.lock().delay() {
            0 => tokio::task::yield_now().boxed(),
            delay => time::sleep(Duration::from_millis(delay)).boxed(),
        }
    }

    fn sync(&self, file: &File) -> io::Result<()> {
        if !self.survives_operation() {
            return Err(io::Error::other("the process has ended"));
        }
        self.machine().disk.lock().sync(file)
    }

    fn uptime(&self) -> Duration {
        // openraft asks for the uptime before each sleep. A real clock passes a deadline that is a microsecond away while
        // openraft spins. A paused clock needs help.
        let (uptime, mut last) = (self.started.elapsed(), self.last_uptime.lock());
        *last = (uptime, if last.0 == uptime { last.1 + 1 } else { 0 });
        if last.1 == SPIN_LIMIT {
            tokio::spawn(time::advance(Duration::from_micros(3)));
        }
        uptime
    }
}

impl RunningProcess {
    fn make_current(&self) {
        CURRENT.set(Some(Arc::clone(&self.process)));
        set_simulated_host(Some(Arc::clone(&self.process) as Arc<dyn SimulatedHost>));
    }

    pub(crate) fn run_for(&mut self, step: Millis) {
        self.lag += Duration::from_micros(step * self.speed);
        let settled = self.lag.min(self.lead);
        (self.lag, self.lead) = (self.lag - settled, self.lead - settled);
        // tokio's timers count whole milliseconds.
        let time = Duration::from_millis(self.lag.as_millis() as u64);
        self.was_paused |= self.process.is_paused();
        if self.process.is_paused() || self.process.end().is_some() || time.is_zero() {
            return;
        }
        self.lag -= time;
        self.make_current();
        let was_paused = std::mem::take(&mut self.was_paused);
        let step = async {
            let began = time::Instant::now();
            if was_paused {
                time::advance(time).await
            } else {
                time::sleep(time).await
            }
            began.elapsed().saturating_sub(time)
        };
        self.lead += match &self.local_tasks {
            Some(tasks) => tasks.block_on(&self.runtime, step),
            None => self.runtime.block_on(step),
        };
    }

    /// Drops all tasks of a process that has ended.
    pub(crate) fn clean_up(self) {
        self.make_current();
        let Self { process, runtime, .. } = self;
        let (node, services) = (process.node.lock().take(), process.services.lock().take());
        let entered = runtime.enter();
        drop((node, services));
        drop(entered);
        drop(runtime);
        process.machine().process_has_ended(process.end() == Some(End::PowerLost));
    }
}
