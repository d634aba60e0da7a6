//! A random test of the messages between partitions. Each message must arrive once and in order, even if deliveries are
//! repeated, delayed or lost, or if the partitions change.
//!
//! *Talkers* are orchestrations that send each other numbered events and sometimes continue as new. *Parents* are
//! orchestrations that start children, fail, and are rewound. At the end, all work finishes. Then the test checks that
//! - every event has arrived once, and the events of a sender in the order of sending (S7);
//! - every child has one result (S9);
//! - no message or work waits;
//! - a replay of the log of each partition produces the same rows (S13).

use std::collections::{BTreeMap, BTreeSet};

use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::{self, OrchestrationStatus};

use super::HUB;
use super::builders::{
    complete, complete_turn, event_type, key, raise_event, start, start_request,
};
use super::partition::{encoded_history, next_turn};
use super::seeds::run_cases;
use super::simulation::Simulation;
use crate::command::{Purge, PurgeTarget};
use crate::{Command, Rejection, Reply, read};

const TALKERS: u64 = 4;
const PARENTS: u64 = 3;
const STEPS: u64 = 150;

#[test]
fn messages_arrive_once_and_in_order() {
    let required = [
        ("event", 1000),
        ("child result", 1000),
        ("repeated delivery", 1000),
        ("lost acknowledgement", 1000),
        ("new leader", 1000),
        ("repartition", 100),
        ("rewind", 100),
        ("continue-as-new", 100),
    ];
    run_cases(500, &required, |seed| {
        let mut simulation = MessageSimulation::with_seed(seed);
        simulation.run();
        simulation.counts
    });
}

type MessageSimulation = Simulation<Messages>;

#[derive(Default)]
struct Messages {
    children: Vec<String>,
    /// For each sender and receiver: the number of the last event that the sender has sent.
    sent: BTreeMap<(String, String), u64>,
    /// For each sender and receiver: the number of the last event that has arrived.
    received: BTreeMap<(String, String), u64>,
}

fn talkers() -> impl Iterator<Item = String> {
    (0..TALKERS).map(|n| format!("talker{n}"))
}

fn parents() -> impl Iterator<Item = String> {
    (0..PARENTS).map(|n| format!("parent{n}"))
}

impl MessageSimulation {
    fn with_seed(seed: u64) -> MessageSimulation {
        let mut simulation = Simulation::new(seed, 3, Messages::default(), |_, _| {});
        // These parents begin new steps after a failure, which only the old rewind accepts.
        simulation.command_set = 0;
        simulation
    }

    fn run(&mut self) {
        let roots: Vec<String> = talkers().chain(parents()).collect();
        for instance in &roots {
            self.send(instance, start(start_request(instance))).expect("the instance starts");
        }
        for _ in 0..STEPS {
            if self.random.one_in(STEPS) {
                self.repartition();
            }
            match self.random.below(10) {
                0..5 => {
                    let all = [&roots[..], &self.state.children[..]].concat();
                    let instance = self.random.pick(&all).clone();
                    self.run_turn(&instance);
                }
                5..9 => self.random_delivery_step(5),
                _ => {
                    let instance = self.random.pick(&roots).clone();
                    self.wake(&instance);
                }
            }
        }
        self.finish_all_work();
        self.check_results();
    }

    /// Raises an external event for an instance and rewinds it if it has failed, so that the instance gets a new turn.
    /// Also rewinds a random child if it has failed.
    fn wake(&mut self, instance: &str) {
        self.send(instance, raise_event(instance, "wake", None)).expect("the event is accepted");
        self.rewind(instance);
        // A child that a client has rewound ends a second time, but its parent must not get a second result.
        if !self.state.children.is_empty() {
            let child = self.random.pick(&self.state.children).clone();
            self.rewind(&child);
        }
    }

    /// Rewinds an instance if it has failed. Returns whether it had failed.
    fn rewind(&mut self, instance: &str) -> bool {
        match self.send_rewind(instance) {
            Ok(_) => self.counts.add("rewind", 1),
            Err(Rejection::NotFailed { .. } | Rejection::NotFound { .. }) => return false,
            other => panic!("{other:?}"),
        }
        true
    }

    /// Runs the next turn of an instance. Returns whether the instance had a turn.
    fn run_turn(&mut self, instance: &str) -> bool {
        let Some(turn) = next_turn(self.rows_of(instance), instance, self.now) else {
            return false;
        };
        let new: Vec<EventType> = turn.new_events.iter().map(event_type).collect();
        for event in &new {
            if let EventType::EventRaised(raised) = event {
                self.receive(instance, raised);
            }
        }
        let past = turn.history.iter().map(event_type);
        let history: Vec<EventType> = past.chain(new).collect();
        let starts = |it: &&EventType| matches!(it, EventType::ExecutionStarted(_));
        assert_eq!(history.iter().filter(starts).count(), 1, "R3.25");
        let actions = match instance {
            _ if instance.starts_with("talker") => self.talker_actions(instance),
            _ if instance.starts_with("parent") => self.parent_actions(&history),
            _ => self.child_actions(&history),
        };
        self.send(instance, complete_turn(turn.id, actions)).expect("the turn is current");
        true
    }

    /// Checks that an event is the next one from its sender. The name of the event is the id of the sender.
    fn receive(&mut self, receiver: &str, event: &wire::EventRaisedEvent) {
        let Some(number) = &event.input else { return };
        let sender = &event.name;
        let last = self.state.received.entry((sender.clone(), receiver.into())).or_default();
        assert_eq!(
            number.as_str().parse(),
            Ok(*last + 1),
            "an event from {sender} to {receiver} is repeated or out of order (S7)"
        );
        *last += 1;
        self.counts.add("event", 1);
    }

    fn talker_actions(&mut self, sender: &str) -> Vec<wire::OrchestratorAction> {
        let mut actions = Vec::new();
        let count = if self.is_draining { 0 } else { self.random.below(4) };
        for _ in 0..count {
            let receiver = format!("talker{}", self.random.below(TALKERS));
            let sent = self.state.sent.entry((sender.into(), receiver.clone())).or_default();
            *sent += 1;
            let data = Some(sent.to_string().into());
            actions.push(self.next_action(send_event(&receiver, sender, data)));
        }
        if self.random.one_in(8) {
            actions.push(self.next_action(send_event("missing", sender, None)));
        }
        if self.random.one_in(5) {
            self.counts.add("continue-as-new", 1);
            actions.push(self.next_action(complete(OrchestrationStatus::ContinuedAsNew)));
        }
        actions
    }

    /// Random actions of a parent. The parent starts children and sometimes fails, most often after the failure of a
    /// child.
    fn parent_actions(&mut self, history: &[EventType]) -> Vec<wire::OrchestratorAction> {
        check_child_results(history);
        let failed = |it: &EventType| matches!(it, EventType::SubOrchestrationInstanceFailed(_));
        let fails = match history.iter().any(failed) {
            true => self.is_draining || self.random.one_in(2),
            false => !self.is_draining && self.random.one_in(20),
        };
        let mut actions = Vec::new();
        let count = if self.is_draining { 0 } else { self.random.below(3) };
        for _ in 0..count {
            let child = format!("child{}", self.state.children.len());
            self.state.children.push(child.clone());
            actions.push(self.next_action(start_child(&child)));
        }
        if fails {
            actions.push(self.next_action(complete(OrchestrationStatus::Failed)));
        }
        actions
    }

    fn child_actions(&mut self, history: &[EventType]) -> Vec<wire::OrchestratorAction> {
        check_child_results(history);
        let status = match self.random.below(6) {
            0 => OrchestrationStatus::ContinuedAsNew,
            1 | 2 if !self.is_draining => OrchestrationStatus::Failed,
            _ => OrchestrationStatus::Completed,
        };
        vec![self.next_action(complete(status))]
    }

    fn finish_all_work(&mut self) {
        self.is_draining = true;
        for _ in 0..1000 {
            let mut is_busy = self.deliver_all();
            let children = self.state.children.clone();
            for instance in talkers().chain(parents()).chain(children) {
                while self.run_turn(&instance) {
                    is_busy = true;
                }
            }
            for parent in parents() {
                is_busy |= self.rewind(&parent);
            }
            if !is_busy {
                return;
            }
        }
        panic!("the work does not end (L1)");
    }

    fn check_results(&mut self) {
        assert_eq!(self.state.sent, self.state.received, "events that were sent and received (S7)");
        for parent in parents() {
            let history = encoded_history(self.rows_of(&parent), &key(&parent));
            let history: Vec<EventType> = history.iter().map(event_type).collect();
            let (children, results) = check_child_results(&history);
            assert_eq!(children, results, "children of {parent} and their results (S9)");
            self.counts.add("child result", results as u64);
        }
        self.check_idle();
    }
}

/// R2.64: If a child was purged, a rewind of its parent starts the child again, with the same id and input.
#[test]
fn a_rewind_starts_a_purged_child_again() {
    let mut simulation = MessageSimulation::with_seed(1);
    let run = |simulation: &mut MessageSimulation, instance: &str, of: Action| {
        let turn = next_turn(simulation.rows_of(instance), instance, simulation.now);
        let turn = turn.expect("the instance has a turn").id;
        let actions = vec![simulation.next_action(of)];
        simulation.send(instance, complete_turn(turn, actions)).expect("the turn is current");
        simulation.deliver_all();
    };
    let failed = || complete(OrchestrationStatus::Failed);
    simulation.send("p", start(start_request("p"))).expect("the parent starts");
    run(&mut simulation, "p", start_child("c"));
    run(&mut simulation, "c", failed());
    run(&mut simulation, "p", failed());

    let targets = vec![PurgeTarget { instance: "c".into(), generation: 0 }];
    let purge = Command::Purge(Purge { hub: HUB, targets, ..Default::default() });
    assert_eq!(simulation.send("c", purge), Ok(Reply::Purged { count: 1 }));
    assert!(simulation.rewind("p"));
    simulation.deliver_all();
    let state = read::state(simulation.rows_of("c"), &key("c"), true).expect("the child exists");
    assert_eq!((state.name.as_str(), state.input), ("Child", Some("in".into())));
    assert_eq!(state.orchestration_status, i32::from(OrchestrationStatus::Pending));
    run(&mut simulation, "c", complete(OrchestrationStatus::Completed));
    let inbox = read::inbox(simulation.rows_of("p"), &key("p"), None);
    let results: Vec<EventType> = inbox.iter().map(|(_, event)| event_type(event)).collect();
    assert!(
        matches!(results.as_slice(), [EventType::SubOrchestrationInstanceCompleted(_)]),
        "{results:?}"
    );
}

/// Counts the children and the child results in a history. Checks that no child has two results and that each result
/// belongs to a child (S9).
fn check_child_results(history: &[EventType]) -> (usize, usize) {
    let created = |it: &&EventType| matches!(it, EventType::SubOrchestrationInstanceCreated(_));
    let children = history.iter().filter(created).count();
    let mut results = BTreeSet::new();
    for event in history {
        let child = match event {
            EventType::SubOrchestrationInstanceCompleted(it) => it.task_scheduled_id,
            EventType::SubOrchestrationInstanceFailed(it) => it.task_scheduled_id,
            _ => continue,
        };
        assert!(results.insert(child), "child {child} has two results (S9)");
    }
    assert!(results.len() <= children, "there are more results than children (S9)");
    (children, results.len())
}

fn start_child(instance: &str) -> Action {
    Action::CreateSubOrchestration(wire::CreateSubOrchestrationAction {
        instance_id: instance.into(),
        name: "Child".into(),
        input: Some("in".into()),
        ..Default::default()
    })
}

fn send_event(to: &str, name: &str, data: Option<durahub_proto::Text>) -> Action {
    let instance = Some(wire::OrchestrationInstance { instance_id: to.into(), execution_id: None });
    Action::SendEvent(wire::SendEventAction { instance, name: name.into(), data })
}
