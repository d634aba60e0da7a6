//! The requests that clients and workers sent, and the acknowledgements that they received. The checker compares the
//! servers with this history.
//!
//! The history counts the runs of the server process. A worker stream belongs to the run in which the worker began to
//! open it. An acknowledgement belongs to the run in which it arrives. If both are the same, one process has sent the
//! activity and accepted its result. After a crash, a completion token may be invalid and the server still answers OK
//! (R3.48, R3.55). When the run is uncertain, both numbers are chosen so that they differ.
//!
//! In a cluster the runs do not matter: a token stays valid as long as its task is open, even if the leader changes
//! (R3.48).

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use durahub_base::clock::Clock;
use parking_lot::Mutex;

use super::transfer_model::TransferModel;

/// A step of an orchestration. Step `n` uses the action id `n + 1`, as the Python and JavaScript SDKs do.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Step {
    /// Run an activity.
    Activity,
    /// Wait for this duration.
    Timer(Duration),
    /// Wait until this many different events have arrived.
    Events(usize),
    /// Run a child of the kind [`Kind::Sequence`], and wait for its result.
    Child,
}

/// An orchestration of the load. Its name is the name of the orchestrator.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Kind {
    Sequence,
    Timed,
    Eventful,
    Family,
}

impl Kind {
    pub const ALL: [Kind; 4] = [Kind::Sequence, Kind::Timed, Kind::Eventful, Kind::Family];

    pub fn name(self) -> &'static str {
        match self {
            Kind::Sequence => "Sequence",
            Kind::Timed => "Timed",
            Kind::Eventful => "Eventful",
            Kind::Family => "Family",
        }
    }

    pub fn named(name: &str) -> Option<Kind> {
        Kind::ALL.into_iter().find(|kind| kind.name() == name)
    }

    pub fn steps(self) -> &'static [Step] {
        use Step::{Activity, Child, Events, Timer};
        match self {
            Kind::Sequence => &[Activity, Activity, Activity],
            Kind::Timed => const { &[Activity, Timer(Duration::from_millis(150)), Activity] },
            Kind::Eventful => &[Events(3), Activity],
            Kind::Family => &[Activity, Child],
        }
    }

    /// The number of events for which the steps wait.
    pub fn events(self) -> usize {
        self.steps()
            .iter()
            .map(|step| if let Step::Events(count) = step { *count } else { 0 })
            .sum()
    }
}

/// Id and input of a child.
pub fn child(instance: &str, task: i32) -> (String, String) {
    (format!("{instance}.{task}"), format!("\"child of {instance}/{task}\""))
}

/// The input of an activity. Both the worker and the checker compare it.
pub fn activity_input(instance: &str, task: i32) -> String {
    format!("\"input of {instance}/{task}\"")
}

/// The name of every event in the load.
pub const EVENT: &str = "News";

/// The orchestration of a register. It does nothing.
pub const REGISTER: &str = "Register";

/// The orchestration that moves money between two accounts. The ids of its instances begin with this name.
pub const TRANSFER: &str = "Transfer";

/// The servers that receive the calls.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Servers {
    /// One process, which is killed and restarted.
    #[default]
    One,
    /// A cluster.
    Many,
}

/// An instance whose start was sent.
#[derive(Clone, Debug)]
pub struct Record {
    pub kind: Kind,
    pub input: String,
    pub servers: Servers,
    /// Time between the acknowledgement of the start and the report of the end.
    pub took: Option<Duration>,
    pub acknowledged: Option<Instant>,
    /// Acknowledged events, in the order in which they were sent.
    pub events: Vec<SentEvent>,
    /// Attempts of each activity by task id, in the order in which they arrived at workers.
    pub tasks: BTreeMap<i32, Vec<Attempt>>,
    /// The longest history of earlier turns that a worker has received.
    pub past: Vec<Bytes>,
    /// The server has confirmed a purge of this instance or of its parent.
    pub purged: bool,
}

/// An event whose last attempt was acknowledged.
#[derive(Clone, Debug)]
pub struct SentEvent {
    pub payload: String,
    /// Number of attempts. If it is above 1, it is unknown whether the earlier attempts succeeded (R2.46).
    pub sends: u32,
}

/// One delivery of an activity to a worker.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// The result that the worker returns. It is different for each attempt.
    pub result: String,
    /// The run of the server that sent the activity.
    pub server_run: u64,
    /// Logical time at which the activity arrived.
    pub dispatched: u64,
    /// Logical time and run of the server at which the completion was acknowledged.
    pub acknowledged: Option<(u64, u64)>,
}

impl Attempt {
    /// The logical time of the acknowledgement, if the process that sent the activity has also acknowledged its
    /// result.
    pub fn surely_acknowledged(&self) -> Option<u64> {
        self.acknowledged.filter(|(_, server_run)| *server_run == self.server_run).map(|(at, _)| at)
    }
}

impl Record {
    /// A record of an instance for which only the start was sent.
    pub fn new(kind: Kind, input: &str, servers: Servers) -> Record {
        Record {
            kind,
            input: input.to_owned(),
            servers,
            took: None,
            acknowledged: None,
            events: Vec::new(),
            tasks: BTreeMap::new(),
            past: Vec::new(),
            purged: false,
        }
    }
}

#[derive(Default)]
pub struct RecordedHistory {
    /// Payments and transfers.
    pub transfer_model: TransferModel,
    servers: Servers,
    wall_clock: Clock,
    /// True if the test fills disks, so that a server may refuse new work.
    pub expects_full_disks: bool,
    failed: Mutex<Vec<String>>,
    instances: Mutex<BTreeMap<String, Record>>,
    violations: Mutex<Vec<String>>,
    server_run: AtomicU64,
    clock: AtomicU64,
    starts: AtomicU64,
    over: AtomicBool,
}

impl RecordedHistory {
    /// A recorded history of calls to a cluster.
    pub fn for_cluster() -> RecordedHistory {
        RecordedHistory { servers: Servers::Many, ..RecordedHistory::default() }
    }

    /// A recorded history of calls to a simulated cluster.
    pub fn for_simulation(wall_clock: Clock) -> RecordedHistory {
        RecordedHistory { wall_clock, expects_full_disks: true, ..RecordedHistory::for_cluster() }
    }

    pub fn wall_time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_nanos(self.wall_clock.now() as u64)
    }

    /// Records a call that failed although it was repeated as an SDK does.
    pub fn record_failed_call(&self, what: String) {
        self.failed.lock().push(what);
    }

    /// All calls that failed for their callers.
    pub fn failed_calls(&self) -> Vec<String> {
        self.failed.lock().clone()
    }

    /// The number of the current run of the server, from 0. Between two runs it is the number of the next one.
    pub fn server_run(&self) -> u64 {
        self.server_run.load(Ordering::SeqCst)
    }

    /// Call this when the old process has ended and before the next one starts.
    pub fn begin_next_run(&self) {
        self.server_run.fetch_add(1, Ordering::SeqCst);
    }

    pub fn end_load(&self) {
        self.over.store(true, Ordering::SeqCst);
    }

    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::SeqCst)
    }

    /// Records a violation that was found while the load ran.
    #[allow(clippy::print_stderr)] // the run may last minutes, so the reason of its failure is printed at once
    pub fn violation(&self, what: String) {
        eprintln!("violation: {what}");
        self.violations.lock().push(what);
    }

    pub fn violations(&self) -> Vec<String> {
        self.violations.lock().clone()
    }

    pub fn acknowledged_starts(&self) -> u64 {
        self.starts.load(Ordering::SeqCst)
    }

    /// Records a start before it is sent, because a worker may get the instance before the client gets the response.
    pub fn record_start_request(&self, instance: &str, kind: Kind, input: &str) {
        let record = Record::new(kind, input, self.servers);
        let mut instances = self.instances.lock();
        // The old record of a purged instance with this id is no longer needed.
        instances.retain(|id, _| !is_of(id, instance));
        instances.insert(instance.to_owned(), record);
    }

    /// Records that the server has confirmed the purge of an instance and its children.
    pub fn record_purge(&self, instance: &str) {
        let mut instances = self.instances.lock();
        let all = instances.iter_mut().filter(|(id, _)| is_of(id, instance));
        all.for_each(|(_, record)| record.purged = true);
    }

    pub fn record_start(&self, instance: &str) {
        self.starts.fetch_add(1, Ordering::SeqCst);
        self.with(instance, |record| record.acknowledged = Some(super::now()));
    }

    /// Records that the server has reported the end of an instance to a client.
    pub fn record_end(&self, instance: &str) {
        self.with(instance, |record| {
            record.took = record.acknowledged.map(|begun| super::now() - begun);
        });
    }

    /// Durations of all instances whose end was reported, shortest first.
    pub fn durations(&self) -> Vec<Duration> {
        let instances = self.instances.lock();
        let mut took: Vec<_> = instances.values().filter_map(|record| record.took).collect();
        took.sort_unstable();
        took
    }

    /// Records a child when its first turn arrives, because no client has started it.
    pub fn record_child(&self, instance: &str) {
        let mut instances = self.instances.lock();
        let Some((parent, task)) = instance.rsplit_once('.') else { return };
        if instances.contains_key(instance) || !instances.contains_key(parent) {
            return;
        }
        let task = task.parse().unwrap_or_default();
        let record = Record::new(Kind::Sequence, &child(parent, task).1, self.servers);
        instances.insert(instance.to_owned(), record);
    }

    pub fn record_event(&self, instance: &str, payload: String, sends: u32) {
        self.with(instance, |record| record.events.push(SentEvent { payload, sends }));
    }

    /// Records a new attempt. Returns its number and the result that the worker must return.
    pub fn record_dispatch(
        &self,
        instance: &str,
        task: i32,
        server_run: u64,
    ) -> Option<(usize, String)> {
        let dispatched = self.tick();
        self.with(instance, |record| {
            let attempts = record.tasks.entry(task).or_default();
            let result = format!("\"{instance}/{task} attempt {}\"", attempts.len() + 1);
            attempts.push(Attempt {
                result: result.clone(),
                server_run,
                dispatched,
                acknowledged: None,
            });
            (attempts.len() - 1, result)
        })
    }

    pub fn record_completion(&self, instance: &str, task: i32, attempt: usize) {
        let (at, server_run) = (self.tick(), self.server_run());
        self.with(instance, |record| {
            if let Some(attempt) =
                record.tasks.get_mut(&task).and_then(|attempts| attempts.get_mut(attempt))
            {
                attempt.acknowledged = Some((at, server_run));
            }
        });
    }

    /// Records the history of earlier turns that a worker received. It may only grow at its end (S3, R4.9).
    pub fn record_history(&self, instance: &str, past: &[Bytes]) {
        // A leader of the previous release still sends the inputs.
        let past: Vec<_> = past.iter().map(crate::history::as_past_event).collect();
        let changed = self.with(instance, |record| {
            let common = record.past.len().min(past.len());
            let changed = record.past[..common] != past[..common];
            if past.len() > record.past.len() {
                record.past = past;
            }
            changed
        });
        if changed == Some(true) {
            self.violation(format!("{instance}: committed history changed between two turns (S3)"));
        }
    }

    pub fn instances(&self) -> BTreeMap<String, Record> {
        self.instances.lock().clone()
    }

    pub fn summary(&self) -> Summary {
        let instances = self.instances.lock();
        let attempts = || instances.values().flat_map(|record| record.tasks.values());
        let (payments, transfers) = self.transfer_model.count();
        Summary {
            purged: instances.values().filter(|record| record.purged).count() as u64,
            payments: payments as u64,
            transfers: transfers as u64,
            starts: self.acknowledged_starts(),
            events: instances.values().map(|record| record.events.len() as u64).sum(),
            attempts: attempts().map(|attempts| attempts.len() as u64).sum(),
            repeated: attempts().filter(|attempts| attempts.len() > 1).count() as u64,
        }
    }

    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }

    fn with<T>(&self, instance: &str, change: impl FnOnce(&mut Record) -> T) -> Option<T> {
        let changed = self.instances.lock().get_mut(instance).map(change);
        if changed.is_none() {
            self.violation(format!("{instance}: no client started it"));
        }
        changed
    }
}

/// Whether `id` is the id of the instance or of one of its children.
fn is_of(id: &str, instance: &str) -> bool {
    id.strip_prefix(instance).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Number of operations in the load.
pub struct Summary {
    pub starts: u64,
    pub purged: u64,
    pub payments: u64,
    pub transfers: u64,
    pub events: u64,
    pub attempts: u64,
    /// Activities that were sent to workers more than once.
    pub repeated: u64,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Summary { starts, purged, payments, transfers, events, attempts, repeated } = self;
        write!(
            f,
            "{starts} starts, {purged} purged, {events} events, {attempts} activity attempts ({repeated} activities \
             repeated), {payments} payments, {transfers} transfers"
        )
    }
}
