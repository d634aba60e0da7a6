//! What must hold between two states of an orchestration.

use std::collections::BTreeSet;

use durahub_proto::wire::OrchestrationStatus;

use super::EndingSimulation;
use crate::command::Feature;
use crate::state::{EarlierExecution, Phase};
use crate::tests::builders::key;
use crate::tests::index_checks::check_retries;
use crate::tests::partition::next_turn;
use crate::{InstanceRecord, read};

impl EndingSimulation {
    /// Compares each record with that of the last check.
    pub(super) fn check_changes(&mut self) {
        if self.has(Feature::ServerRetries) {
            self.partitions().for_each(|it| check_retries(self.rows(it)));
        }
        let records = self.all_records();
        for (instance, record) in
            records.iter().filter(|(_, it)| it.is_held() && it.is_dispatchable())
        {
            let has_turn = next_turn(self.rows_of(instance), instance, self.now).is_some();
            assert!(has_turn, "no turn can end the hold of {instance}: {record:?}");
        }
        let earlier = std::mem::take(&mut self.state.records);
        for (instance, new) in &records {
            let is_replaced =
                earlier.get(instance).is_some_and(|old| old.created() != new.created());
            if new.is_terminal() || is_replaced {
                self.state.have_ended.insert(instance.clone());
            }
        }
        for (instance, new) in &records {
            let Some(old) = earlier.get(instance).filter(|old| *old != new) else { continue };
            let is_kept = new
                .earlier()
                .kept_generations()
                .last()
                .is_some_and(|it| it.generation == old.generation());
            self.counts.add("kept generation", u64::from(is_kept));
            if self.has(Feature::Waivers) {
                self.check_rerun(instance, old, new);
            }
            if self.has(Feature::ReplacedRuns) {
                self.check_replacement(instance, old, new);
            }
            if self.has(Feature::FinalStops) {
                self.check_retry(instance, old, new);
            }
            if old.generation() == new.generation() {
                check_generation(instance, old, new, &self.state.have_ended);
                self.count_changes(old, new);
                self.check_delayed_failures(instance, new);
            } else if new.is_rewound() {
                self.counts.add("repair", 1);
            }
        }
        self.state.records = records;
    }

    /// A step can deliver several messages, so only a state that no message leaves proves a fault.
    fn check_rerun(&mut self, instance: &str, old: &InstanceRecord, new: &InstanceRecord) {
        self.counts.add("waiver", u64::from(new.is_waived() && !old.is_waived()));
        if old.generation() == new.generation() {
            return;
        }
        if old.last_repair() != new.last_repair() && new.last_repair() != 0 {
            self.counts.add("family repair", 1);
            self.counts.add("start over", u64::from(!new.is_rewound() && !new.is_handler()));
            let is_wanted_end = matches!(old.phase(), Phase::Completed | Phase::Terminated);
            assert!(!is_wanted_end, "a repair has changed {instance} after its end (S26)");
            assert_eq!(
                old.late_stop(),
                None,
                "a repair has continued the stopped {instance} (S27)"
            );
        }
        assert!(!(old.is_waived() && new.is_handler()), "the waived {instance} runs again (S24)");
        // A reset continues the orchestration, and keeps its time of creation.
        let is_replaced = old.created() != new.created();
        let runs_once = self.state.rules.runs_once(old) && old.phase() == Phase::Completed;
        assert!(!(runs_once && is_replaced), "{instance} has run twice (S25)");
    }

    /// One generation of a parent never replaces a child that a client has stopped.
    fn check_retry(&mut self, instance: &str, old: &InstanceRecord, new: &InstanceRecord) {
        let parent = |it: &InstanceRecord| {
            it.parent_ref().map(|parent| (parent.instance, parent.link.generation))
        };
        if old.created() != new.created() && parent(old).is_some() && parent(old) == parent(new) {
            self.counts.add("retry of a child", 1);
            assert!(!old.is_stopped_by_client(), "the stopped {instance} runs again (S27)");
        }
    }

    /// No retention runs here, so the history of a failed run outlasts each start that takes its id.
    fn check_replacement(&mut self, instance: &str, old: &InstanceRecord, new: &InstanceRecord) {
        let is_replaced = old.phase() == Phase::Failed && old.created() != new.created();
        if is_replaced && old.history().events() > 0 {
            self.counts.add("replaced run", 1);
            let listed =
                new.earlier().all().into_iter().any(|it| it.generation == old.generation());
            assert!(listed, "a start has erased the failed run of {instance}: {new:?}");
        }
        let has_failed = |it: &&EarlierExecution| it.status() == OrchestrationStatus::Failed;
        for run in old
            .earlier()
            .predecessors()
            .iter()
            .filter(has_failed)
            .filter(|_| old.created() != new.created())
        {
            let listed = new.earlier().all().iter().any(|it| it.generation == run.generation);
            assert!(listed, "a start has erased an earlier failure of {instance}: {new:?}");
        }
        for run in new.earlier().replaced_runs() {
            let rows = self.rows_of(instance);
            let events = read::events(rows, &key(instance), run.generation, run.history_events);
            assert_eq!(events.len() as u32, run.history_events, "{instance} has lost a history");
        }
    }

    /// Only a parent whose code can still retry a child waits for its compensation.
    fn check_delayed_failures(&mut self, instance: &str, record: &InstanceRecord) {
        let children = read::children(self.rows_of(instance), &key(instance), record.generation());
        let is_waiting = children.iter().any(|(_, it)| it.delayed_failure.is_some());
        self.counts.add("waiting parent", u64::from(is_waiting));
        let is_stopping = matches!(record.phase(), Phase::Cancelling | Phase::Stopping);
        assert!(!(is_waiting && is_stopping), "the stopped {instance} waits for a child (S28)");
    }

    fn count_changes(&mut self, old: &InstanceRecord, new: &InstanceRecord) {
        self.counts.add("late stop", u64::from(old.late_stop() != new.late_stop()));
        if let (None, Some(cancel)) = (old.cancel(), new.requested_cancel()) {
            self.counts.add(if cancel.request.is_deadline { "deadline" } else { "cancel" }, 1);
        }
        if let (None, Some(handler)) = (old.handler(), new.handler()) {
            self.counts.add(if handler.undoes { "undoing" } else { "handler" }, 1);
        }
    }
}

fn check_generation(
    instance: &str,
    old: &InstanceRecord,
    new: &InstanceRecord,
    have_ended: &BTreeSet<String>,
) {
    assert!(old.phase() <= new.phase(), "{instance} is {:?} after {:?}", new.phase(), old.phase());
    if let Some(handler) = old.handler() {
        let now = new.handler().map(|it| &it.instance);
        assert_eq!(now, Some(&handler.instance), "{instance} has started a second handler");
    }
    if old.cancel().is_some() {
        assert_eq!(
            old.next_number(),
            new.next_number(),
            "{instance} has begun a step after its cancel"
        );
    }
    if let Some(handler) = new.handler().filter(|it| it.undoes && new.is_terminal()) {
        let is_undone = have_ended.contains(&handler.instance);
        assert!(is_undone, "{instance} has ended before its undoing (S21)");
    }
}
