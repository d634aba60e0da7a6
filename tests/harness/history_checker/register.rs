//! Registers: single values that clients write and read, to detect lost writes, stale reads and a split brain.
//!
//! A register is an instance that clients start again and again with a reuse policy that replaces any instance
//! (R2.16). The value of the register is the input of the instance. Each register has some writers, each with its own
//! server, so that an isolated server blocks only its own writer. Its readers use all servers in turn. A call that
//! was refused as `UNAVAILABLE` has changed nothing (R1.32), so its value must never be read.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use durahub_proto::wire::{
    CreateInstanceRequest, GetInstanceRequest, OrchestrationIdReusePolicy, OrchestrationStatus,
};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tonic::Code;

use super::calls::{Gateways, within};
use super::linearizability::{self, Operation, OperationKind};
use super::pace::Pace;
use super::recorded_history::REGISTER;

/// Writers of each register.
const WRITERS: usize = 3;
/// Time limit of a call, in seconds. A write that takes longer has an unknown outcome.
const CALL_TIMEOUT: u64 = 10;

/// The operations on one register.
#[derive(Default)]
pub struct Register {
    pub id: String,
    operations: Mutex<Vec<Operation>>,
    /// The times of all acknowledged writes.
    acknowledged: Mutex<Vec<Instant>>,
}

impl Register {
    /// The time of the last acknowledged write.
    pub fn last_acknowledged(&self) -> Option<Instant> {
        self.acknowledged.lock().last().copied()
    }

    /// The number of successful reads.
    pub fn reads(&self) -> usize {
        self.operations.lock().iter().filter(|it| matches!(it.kind, OperationKind::Read(_))).count()
    }

    /// The longest time without an acknowledged write between `from` and `to`.
    pub fn longest_gap_between(&self, from: Instant, to: Instant) -> Duration {
        let times = self.acknowledged.lock();
        let within = times.iter().copied().filter(|time| from < *time && *time < to);
        let marks: Vec<_> = std::iter::once(from).chain(within).chain([to]).collect();
        marks.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
    }
}

/// The registers of a test, with the clients that write and read them.
pub struct Registers {
    pub all: Vec<Arc<Register>>,
    stop: Arc<AtomicBool>,
    clients: JoinSet<()>,
}

impl Registers {
    /// Starts clients that write and read registers with these ids. Each register has `readers` readers. Each
    /// client waits for `pause` between two calls.
    pub fn begin(
        gateways: &Arc<Gateways>,
        ids: &[String],
        readers: usize,
        pause: Duration,
        pace: &Pace,
    ) -> Self {
        let (stop, clock) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let mut clients = JoinSet::new();
        let mut all = Vec::new();
        for id in ids {
            let register = Arc::new(Register { id: id.clone(), ..Register::default() });
            let client = |register: &Arc<Register>| RegisterClient {
                gateways: Arc::clone(gateways),
                register: Arc::clone(register),
                clock: Arc::clone(&clock),
                stop: Arc::clone(&stop),
                pause,
                pace: pace.clone(),
            };
            for writer in 0..WRITERS {
                clients.spawn(client(&register).write_repeatedly(writer));
            }
            for _ in 0..readers {
                clients.spawn(client(&register).read_repeatedly());
            }
            all.push(register);
        }
        Registers { all, stop, clients }
    }

    /// Stops the clients, and returns all violations.
    pub async fn end(mut self) -> Vec<String> {
        self.stop.store(true, Ordering::SeqCst);
        while let Some(ended) = self.clients.join_next().await {
            ended.expect("a client of a register");
        }
        let mut found = Vec::new();
        for register in &self.all {
            let operations = register.operations.lock();
            let writes =
                operations.iter().filter(|it| matches!(it.kind, OperationKind::Write(_))).count();
            if writes == 0 || writes == operations.len() {
                found.push(format!("register {}: it has no writes or no reads", register.id));
            }
            let wrong = linearizability::violation(&operations);
            found.extend(wrong.map(|wrong| format!("register {}: {wrong}", register.id)));
        }
        found
    }

    /// The number of recorded operations.
    pub fn operations(&self) -> usize {
        self.all.iter().map(|register| register.operations.lock().len()).sum()
    }
}

/// A client of one register.
struct RegisterClient {
    gateways: Arc<Gateways>,
    register: Arc<Register>,
    clock: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    pause: Duration,
    pace: Pace,
}

impl RegisterClient {
    fn now(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst)
    }

    fn record_operation(&self, begin: u64, end: Option<u64>, kind: OperationKind, through: u64) {
        self.register.operations.lock().push(Operation { begin, end, kind, through });
    }

    async fn write_repeatedly(self, writer: usize) {
        // Every written value is different.
        let mut value = writer as u64 + 1;
        while !self.stop.load(Ordering::SeqCst) {
            let request = CreateInstanceRequest {
                instance_id: self.register.id.clone(),
                name: REGISTER.to_owned(),
                input: Some(value.to_string().into()),
                orchestration_id_reuse_policy: Some(replace_anything()),
                ..Default::default()
            };
            let (through, mut client) = self.gateways.at(writer);
            let begin = self.now();
            match client.start_instance(within(CALL_TIMEOUT, request)).await {
                Ok(_) => {
                    self.record_operation(
                        begin,
                        Some(self.now()),
                        OperationKind::Write(value),
                        through,
                    );
                    self.register.acknowledged.lock().push(super::now());
                }
                // The contract says that the call has changed nothing. A read of this value would therefore be a
                // violation.
                Err(status)
                    if status.code() == Code::Unavailable && !is_connection_lost(&status) => {}
                Err(_) => self.record_operation(begin, None, OperationKind::Write(value), through),
            }
            value += WRITERS as u64;
            self.pace.pause(self.pause).await;
        }
    }

    async fn read_repeatedly(self) {
        while !self.stop.load(Ordering::SeqCst) {
            let request = GetInstanceRequest {
                instance_id: self.register.id.clone(),
                get_inputs_and_outputs: true,
            };
            let (through, mut client) = self.gateways.next();
            let begin = self.now();
            if let Ok(answer) = client.get_instance(within(CALL_TIMEOUT, request)).await {
                let state = answer.into_inner().orchestration_state;
                let value = state.and_then(|state| state.input?.as_str().parse().ok());
                self.record_operation(
                    begin,
                    Some(self.now()),
                    OperationKind::Read(value.unwrap_or(0)),
                    through,
                );
            }
            self.pace.pause(self.pause).await;
        }
    }
}

/// Whether the client created this status because the connection broke. Then it is unknown whether the server has
/// processed the call. A server that refused the connection has not processed it.
fn is_connection_lost(status: &tonic::Status) -> bool {
    let mut cause = std::error::Error::source(status);
    let broken = cause.is_some();
    while let Some(inner) = cause {
        let io = inner.downcast_ref::<std::io::Error>();
        if io.is_some_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused) {
            return false;
        }
        cause = inner.source();
    }
    broken
}

fn replace_anything() -> OrchestrationIdReusePolicy {
    use OrchestrationStatus::{
        Canceled, Completed, Failed, Pending, Running, Suspended, Terminated,
    };
    let all = [Pending, Running, Suspended, Completed, Failed, Canceled, Terminated];
    OrchestrationIdReusePolicy {
        replaceable_status: all.map(i32::from).to_vec(),
        ..Default::default()
    }
}
