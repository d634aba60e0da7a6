//! A random test of entity locks over several partitions, with faulty deliveries, clients and workers.
//!
//! *Tellers* are orchestrations that lock *accounts* and move money between them. Accounts are entities. Tellers end in
//! every possible way: completed, failed, terminated, continued as new or replaced, before and after they get their
//! locks, with and without an unlock. Clients send signals to accounts. Some signals are repeated or delayed. Workers
//! commit some batches partly, late, twice or not at all.
//!
//! During the run, the test checks these rules:
//! - A teller whose lock request was granted owns all requested locks until it leaves the critical section (S10).
//! - While an account is locked, it executes only operations of the lock owner.
//! - Each operation is executed once, and operations from one sender are executed in the order of sending (S7).
//! - Each call has one result.
//!
//! At the end, no account is locked and no operation waits. The sum of all accounts is the amount that clients have
//! paid in. A replay of the log of each partition produces the same rows (S13).

mod actions;
mod ends;
mod orchestrator;
mod workers;

use std::collections::{BTreeMap, BTreeSet};

use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self, OrchestrationStatus};

use self::orchestrator::SectionView;
use super::HUB;
use super::builders::{
    complete, complete_turn, event_type, key, raise_event, start, start_request, terminate,
};
use super::index_checks::check_entity_index;
use super::partition::next_turn;
use super::seeds::run_cases;
use super::simulation::Simulation;
use crate::command::{BatchId, ExpireEntities, FireTimers, SignalEntity};
use crate::state::tables::TIMERS;
use crate::state::{GenerationRef, QueueLane, QueuedRequest};
use crate::{Command, Rejection, read, time};

const ACCOUNTS: u64 = 5;
const TELLERS: u64 = 6;
const STEPS: u64 = 500;

/// This test also checks R5.13: no operation is lost or runs twice, and each call has one result.
#[test]
fn locks_exclude_each_other_and_end_with_their_owner() {
    let required = [
        "lock granted",
        "transfer",
        "ended with locks",
        "ended while waiting",
        "left while waiting",
        "requested again",
        "continue-as-new with locks",
        "terminated",
        "replaced",
        "hub deleted",
        "repeated delivery",
        "lost acknowledgement",
        "new leader",
        "repartition",
        "stale batch",
        "partial batch",
        "failed batch",
        "repeated signal",
        "delayed signal",
        "expired account",
        "operation of the lock owner",
    ];
    run_cases(300, &required.map(|kind| (kind, 50)), |seed| {
        let mut simulation = LockSimulation::with_seed(seed);
        simulation.run();
        simulation.counts
    });
}

type LockSimulation = Simulation<Locks>;

#[derive(Default)]
struct Locks {
    /// Batches that workers received. A worker may commit a batch late or twice.
    batches: Vec<BatchId>,
    /// For each sender and entity: the number of the last operation that the sender has sent.
    sent: BTreeMap<(String, String), u64>,
    /// For each sender and entity: the number of the last operation that the entity has executed.
    ran: BTreeMap<(String, String), u64>,
    /// Delayed operations that were not executed yet. Entities may execute them in any order.
    delayed: BTreeSet<String>,
    /// Sum of all amounts that clients have sent, without the balances of expired accounts.
    paid_in: i64,
    requests: Vec<wire::SignalEntityRequest>,
    is_hub_deleted: bool,
}

fn accounts() -> impl Iterator<Item = String> {
    (0..ACCOUNTS).map(|n| format!("@account@{n}"))
}

fn tellers() -> impl Iterator<Item = String> {
    (0..TELLERS).map(|n| format!("teller{n}"))
}

impl LockSimulation {
    fn with_seed(seed: u64) -> LockSimulation {
        Simulation::new(seed, 4, Locks::default(), LockSimulation::check_queues)
    }

    fn run(&mut self) {
        for _ in 0..STEPS {
            if self.random.one_in(STEPS) {
                self.repartition();
            }
            if self.random.one_in(20) {
                self.expire_account();
            }
            match self.random.below(16) {
                0..4 => {
                    let teller = self.random_teller();
                    self.run_turn(&teller);
                }
                4..6 => {
                    let account = self.random_account();
                    self.take_batch(&account);
                    self.commit_random_batch();
                }
                6..10 => (0..4).for_each(|_| self.random_delivery_step(7)),
                10 => self.send_payment(),
                _ => self.disturb_teller(),
            }
        }
        match self.random.below(4) {
            0 => self.delete_hub(),
            _ => {
                self.finish_all_work();
                self.check_results();
            }
        }
    }

    fn random_teller(&mut self) -> String {
        format!("teller{}", self.random.below(TELLERS))
    }

    fn random_account(&mut self) -> String {
        format!("@account@{}", self.random.below(ACCOUNTS))
    }

    fn start(&mut self, teller: &str, replaces: bool) {
        use OrchestrationStatus::{Completed, Failed, Pending, Running, Terminated};
        let statuses = [Pending, Running, Completed, Failed, Terminated];
        let policy = wire::OrchestrationIdReusePolicy {
            replaceable_status: statuses.map(i32::from).to_vec(),
            ..Default::default()
        };
        let request = wire::CreateInstanceRequest {
            orchestration_id_reuse_policy: replaces.then_some(policy),
            ..start_request(teller)
        };
        match self.send(teller, start(request)) {
            Ok(_) if replaces => self.counts.add("replaced", 1),
            Ok(_) | Err(Rejection::AlreadyExists { .. }) => {}
            other => panic!("{other:?}"),
        }
    }

    /// Sends a signal from a client to a random entity. Some signals are delayed, some are repeated.
    fn send_payment(&mut self) {
        if self.random.one_in(3) && !self.state.requests.is_empty() {
            let request = self.random.pick(&self.state.requests).clone();
            self.counts.add("repeated signal", 1);
            return self.signal(request);
        }
        let account = self.random_account();
        let is_delayed = self.random.one_in(3);
        let amount = self.random.below(100) as i64;
        self.state.paid_in += amount;
        let input = match is_delayed {
            true => {
                let sender = format!("delayed{}", self.next_number);
                self.state.delayed.insert(sender.clone());
                self.counts.add("delayed signal", 1);
                format!("{sender} 0 {amount}")
            }
            false => self.operation_input("client", &account, amount),
        };
        self.next_number += 1;
        let due = self.now + self.random.below(100) as i64 * 1_000_000;
        let request = wire::SignalEntityRequest {
            instance_id: account,
            name: "add".into(),
            input: Some(input.into()),
            request_id: format!("request{}", self.next_number),
            scheduled_time: is_delayed.then(|| time::timestamp(due)),
            ..Default::default()
        };
        self.state.requests.push(request.clone());
        self.signal(request);
    }

    /// Retention chooses an account without looking at it. The engine must delete it only if it is old, and nothing needs it.
    fn expire_account(&mut self) {
        let account = self.random_account();
        let (at, rows) = (key(&account), self.rows_of(&account));
        let (Some(record), Some(state)) = (read::entity(rows, &at), read::entity_state(rows, &at))
        else {
            return;
        };
        let is_unused = record.lock.is_none()
            && read::queue(rows, &at).is_empty()
            && TIMERS.with(&at).is_empty(rows);
        let is_old = !self.random.one_in(4);
        let expire = ExpireEntities {
            hub: HUB,
            instances: vec![account.clone()],
            idle_since: record.modified + i64::from(is_old),
        };
        self.send(&account, Command::ExpireEntities(expire)).expect("the command is accepted");
        let has_expired = read::entity_state(self.rows_of(&account), &at).is_none();
        assert_eq!(has_expired, is_old && is_unused, "{record:?}");
        if has_expired {
            self.counts.add("expired account", 1);
            self.state.paid_in -= state.as_str().parse::<i64>().expect("a state is a balance");
        }
    }

    fn signal(&mut self, request: wire::SignalEntityRequest) {
        let account = request.instance_id.clone();
        let signal = Command::SignalEntity(SignalEntity { hub: HUB, request });
        self.send(&account, signal).expect("the signal is accepted");
    }

    /// Creates the input of an operation: the sender, the number of the operation among all operations from this sender
    /// to this entity, and the amount that the operation adds.
    fn operation_input(&mut self, sender: &str, account: &str, amount: i64) -> String {
        let sent = self.state.sent.entry((sender.into(), account.into())).or_default();
        *sent += 1;
        format!("{sender} {sent} {amount}")
    }

    /// Makes one random change to a random orchestration: starts, replaces, terminates, rewinds or wakes it, or fires
    /// timers.
    fn disturb_teller(&mut self) {
        let teller = self.random_teller();
        match self.random.below(12) {
            0 if self.random.one_in(2) => {
                let terminate = terminate(&teller, None, false);
                self.send(&teller, terminate).expect("the termination is accepted");
            }
            1 if self.random.one_in(2) => self.start(&teller, true),
            2 => {
                // The engine rejects a rewind unless the orchestration has failed, so the test ignores the result.
                let _ = self.send_rewind(&teller);
            }
            3 => self.fire_timers(),
            _ => {
                self.start(&teller, false);
                self.wake(&teller);
            }
        }
    }

    /// Raises an event for an orchestration, so that it has a turn. The engine rejects the event if the orchestration
    /// does not exist.
    fn wake(&mut self, teller: &str) {
        let _ = self.send(teller, raise_event(teller, "wake", None));
    }

    fn fire_timers(&mut self) {
        for partition in self.partitions() {
            let fire = Command::FireTimers(FireTimers { up_to: i64::MAX });
            self.apply(partition, fire).expect("the command is accepted");
        }
    }

    /// Runs the next turn of an orchestration. Returns whether it had a turn.
    fn run_turn(&mut self, teller: &str) -> bool {
        let Some(turn) = next_turn(self.rows_of(teller), teller, self.now) else { return false };
        let history: Vec<EventType> =
            turn.history.iter().chain(&turn.new_events).map(event_type).collect();
        let section = SectionView::read(&history);
        // During the deletion of a task hub, an entity can be deleted before the orchestration that has locked it.
        // Therefore the test does not check the locks then.
        if section.is_granted && !self.state.is_hub_deleted {
            self.counts.add("lock granted", 1);
            self.check_section(teller, turn.id.generation, &section);
        }
        let actions = match section.is_terminated {
            true => {
                self.counts.add("terminated", 1);
                vec![self.next_action(complete(OrchestrationStatus::Terminated))]
            }
            false => self.teller_actions(&format!("{teller}/{}", turn.id.generation), &section),
        };
        self.send(teller, complete_turn(turn.id, actions)).expect("the turn is current");
        true
    }

    /// Checks that an orchestration in a critical section owns the lock of each entity in the critical section (S10).
    fn check_section(&self, teller: &str, generation: u64, view: &SectionView) {
        let owner = GenerationRef { instance: teller.into(), generation };
        let teller = read::head(self.rows_of(teller), &key(teller)).expect("the teller exists");
        let section =
            teller.steps().critical_section().expect("the teller is in a critical section");
        assert_eq!(section.id, view.id);
        for account in &view.accounts {
            let entity = read::entity(self.rows_of(account), &key(account));
            let lock = entity.and_then(|entity| entity.lock).expect("the account is locked");
            assert_eq!(lock.owner, section.lock_owner(owner.clone()), "{account}");
        }
    }

    /// Checks all entities of a partition after each command. The counters of an entity must match its queue (R5.42).
    /// If an entity is not locked, the first request in its queue must not be a lock request, because this lock request
    /// would wait forever.
    fn check_queues(&self, partition: u32) {
        let rows = self.rows(partition);
        check_entity_index(rows);
        for account in accounts().filter(|account| self.partition_of(account) == partition) {
            let record = read::entity(rows, &key(&account)).unwrap_or_default();
            let (mut priority, mut main, mut lock_requests) = (0, 0, 0);
            let mut is_first = true;
            for (lane, request) in read::queue(rows, &key(&account)) {
                match (lane, request) {
                    (QueueLane::Priority, _) => priority += 1,
                    (QueueLane::Main, QueuedRequest::Operation(_)) => main += 1,
                    (QueueLane::Main, QueuedRequest::Lock(_)) => {
                        let is_free = record.lock.is_none() && record.priority_operations == 0;
                        assert!(!(is_first && is_free), "{account}: a lock request waits for ever");
                        lock_requests += 1;
                    }
                }
                is_first &= lane == QueueLane::Priority;
            }
            let counters =
                (record.priority_operations, record.main_operations, record.lock_requests);
            assert_eq!(counters, (priority, main, lock_requests), "{account}");
        }
    }
}
