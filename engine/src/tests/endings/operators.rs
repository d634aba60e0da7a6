//! The requests of operators. Each goes to a random orchestration, whatever its state.

use durahub_proto::wire::{self, OrchestrationStatus};

use super::{EndingSimulation, HUB, SECOND};
use crate::Command;
use crate::command::{
    AdvanceJob, Cancel, ControlStep, Feature, ForceTerminate, PlannedChild, Purge, PurgeTarget,
    Repair, RepairFamily, RepairOptions, RepairPlan, RepairWay, Restart, Revision, SendEvent,
    StepControl, Terminate, Waive,
};
use crate::event::failure;
use crate::read::{self, FindQueuedEvents, ListFilter, ListOrder, Query as _};
use crate::repair::{FamilyRequest, StepRef};
use crate::state::{JobAction, JobSpec};
use crate::tests::builders::{
    key, raise_event, resume, rewind, start, start_request, suspend, task_id,
};
use crate::tests::cancels::families::plan_family;

impl EndingSimulation {
    pub(super) fn act_as_operator(&mut self) {
        if self.has(Feature::Waivers) && self.random.one_in(6) {
            self.waive_a_handler();
        }
        if self.has(Feature::FamilyRepairs) && self.random.one_in(2) {
            // The planner makes only commands that have a turn after the repair.
            let is_old = self.hashes.is_some() || !self.has(Feature::RepairTurns);
            match is_old || self.random.one_in(4) {
                true => self.follow_any_plan(),
                false => self.repair_a_family(),
            }
        }
        if self.has(Feature::ResetsToEnd) && self.random.one_in(3) {
            self.take_a_termination_back();
        }
        if self.has(Feature::HeldBugs) && self.random.one_in(3) {
            self.drop_an_event();
        }
        let instance = self.random_instance();
        let command = self.random_request(&instance);
        let _ = self.request(&instance, command);
    }

    /// Nobody checks the descendants.
    fn take_a_termination_back(&mut self) {
        let instance = self.random_instance();
        let old = self.record(&instance).unwrap_or_default();
        let defers_children = self.random.one_in(2);
        let reset = Repair {
            hub: HUB,
            instance: instance.clone(),
            step: Some(StepRef::default()),
            revision: Revision::of(&old),
            options: Some(RepairOptions { to_end: true, defers_children, ..Default::default() }),
            ..Default::default()
        };
        if self.request(&instance, Command::Repair(reset)).is_ok() {
            self.counts.add("reset to the end", 1);
            // After a failure, the reset only removes the stored termination.
            if let Some(stop) = old.late_stop() {
                let new = self.record(&instance).unwrap();
                assert!(!stop.is_cancellation, "{instance} has lost its cancellation");
                assert_eq!((new.phase(), new.late_stop()), (old.phase(), None), "{instance}");
                return;
            }
            assert!(old.requested_cancel().is_none(), "the cancelled {instance} goes on");
            assert!(
                !old.handler().is_some_and(|it| it.has_begun_step),
                "{instance} goes on after its handler"
            );
        }
    }

    fn drop_an_event(&mut self) {
        let instance = self.random_instance();
        let wanted = StepRef { number: None, name: (*self.random.pick(&["note", "add"])).into() };
        let found = FindQueuedEvents {
            at: key(&instance),
            wanted,
            includes_stored: self.has(Feature::DroppedEvents),
        }
        .run(self.rows_of(&instance));
        let Some(event) = found.events.last() else { return };
        let command = ControlStep {
            hub: HUB,
            instance: instance.clone(),
            generation: self.record(&instance).unwrap_or_default().generation(),
            control: StepControl::Drop.into(),
            event_hash: event.hash,
            step: if event.is_stored { event.number } else { 0 },
            ..Default::default()
        };
        let is_dropped = self.request(&instance, Command::ControlStep(command)).is_ok();
        self.counts.add(
            if event.is_stored { "dropped stored event" } else { "dropped event" },
            u64::from(is_dropped),
        );
    }

    /// The engine must accept each command of a fresh plan, or a repair would repeat its pass for ever.
    fn repair_a_family(&mut self) {
        let request = FamilyRequest {
            hub: HUB,
            line: vec![self.random_instance()],
            options: RepairOptions {
                defers_children: self.random.one_in(2),
                has_repair_turn: true,
                ..Default::default()
            },
            starts_over: !self.random.one_in(4),
            attempt: self.now + *self.random.pick(&[1, 1, 1, -30 * SECOND]),
            now: self.now,
            command_set: self.command_set,
            ..Default::default()
        };
        let plan = plan_family(request, |instance| self.rows_of(instance));
        let is_fresh = self.random.one_in(2);
        for command in plan.announcements.into_iter().chain(plan.commands) {
            if !is_fresh {
                self.run_worker();
                self.random_delivery_step(20);
                self.check_changes();
            }
            let instance = command.at.instance.clone();
            let result = self.request(&instance, Command::RepairFamily(command.clone()));
            assert!(result.is_ok() || !is_fresh, "{command:?} is refused: {result:?}");
        }
    }

    /// The rules of the planner may change, so the hashes must not depend on them. Any plan can also be an outdated one.
    fn follow_any_plan(&mut self) {
        let instance = self.random_instance();
        let options = RepairOptions {
            repeats_failed: self.random.one_in(2),
            defers_children: self.random.one_in(2),
            has_repair_turn: self.has(Feature::RepairTurns),
            ..Default::default()
        };
        let (at, plan) = (key(&instance), self.random_plan(&instance, 3));
        let command = RepairFamily { at, plan, options, reason: None };
        let _ = self.request(&instance, Command::RepairFamily(command));
    }

    fn random_plan(&mut self, instance: &str, levels: u32) -> RepairPlan {
        let record = self.record(instance).unwrap_or_default();
        let way = match record.is_terminal() {
            false if !record.has_run() => RepairWay::Report,
            false => RepairWay::TakeBack,
            true if self.random.one_in(3) => RepairWay::StartOver,
            true => RepairWay::Continue,
        };
        let mut children = Vec::new();
        let known = read::children(self.rows_of(instance), &key(instance), record.generation());
        for (item, child) in known {
            if levels > 0 && !self.random.one_in(3) {
                let plan = self.random_plan(&child.instance, levels - 1);
                children.push(PlannedChild { number: item.number, plan });
            }
        }
        let generation = record.generation();
        RepairPlan { way: way.into(), generation, children, time: self.now, ..Default::default() }
    }

    fn waive_a_handler(&mut self) {
        let handlers = self.state.records.iter().filter(|(_, it)| it.is_handler());
        let handlers: Vec<_> =
            handlers.map(|(id, it)| (id.clone(), it.handler_of().map(str::to_owned))).collect();
        if !handlers.is_empty() {
            let (handler, handled) = self.random.pick(&handlers).clone();
            let waive = Waive { at: key(&handler), handled: handled.unwrap_or_default() };
            let _ = self.request(&handler, Command::Waive(waive));
        }
    }

    fn random_request(&mut self, instance: &str) -> Command {
        match self.random.below(32) {
            0..4 if self.has(Feature::Cancels) => {
                let grace = *self.random.pick(&[0, 30, 300]) * SECOND;
                Command::Cancel(Cancel { at: key(instance), reason: None, grace })
            }
            4..7 => self.termination(instance),
            7 => Command::ForceTerminate(ForceTerminate {
                hub: HUB,
                instances: vec![instance.into()],
                ..Default::default()
            }),
            8..10 => suspend(instance, None),
            10..13 => resume(instance, None),
            13..15 => start(self.start_with_policy(instance)),
            15 => {
                Command::Restart(Restart { hub: HUB, instance: instance.into(), is_retry: false })
            }
            16..19 => self.repair(instance, None),
            19..21 if self.has(Feature::Repairs) => {
                let step = self.random.below(3) as u32;
                self.repair(instance, Some(step))
            }
            21..23 if self.has(Feature::Repairs) => self.step_control(instance),
            23 => {
                let targets = vec![PurgeTarget { instance: instance.into(), generation: 0 }];
                let ended_before = self.random.one_in(2).then_some(self.now);
                Command::Purge(Purge { hub: HUB, targets, ended_before, ..Default::default() })
            }
            24..28 if self.has(Feature::RequestKeys) => self.event_with_start(instance),
            28 if self.has(Feature::Jobs) => self.job(instance),
            _ => raise_event(instance, "note", None),
        }
    }

    fn termination(&mut self, instance: &str) -> Command {
        let request = wire::TerminateRequest {
            instance_id: instance.into(),
            output: None,
            recursive: self.random.one_in(2),
            no_handler: self.has(Feature::Compensations) && self.random.one_in(5),
        };
        Command::Terminate(Terminate { hub: HUB, request })
    }

    /// Half of the starts may replace an orchestration with any status.
    fn start_with_policy(&mut self, instance: &str) -> wire::CreateInstanceRequest {
        use OrchestrationStatus::{Completed, Failed, Pending, Running, Suspended, Terminated};
        let statuses = [Pending, Running, Suspended, Completed, Failed, Terminated];
        let policy = wire::OrchestrationIdReusePolicy {
            replaceable_status: statuses.map(i32::from).into(),
            ..Default::default()
        };
        wire::CreateInstanceRequest {
            orchestration_id_reuse_policy: self.random.one_in(2).then_some(policy),
            ..start_request(instance)
        }
    }

    /// A reset to `step`, or without it a rewind. Nobody checks the descendants.
    fn repair(&mut self, instance: &str, step: Option<u32>) -> Command {
        if !self.has(Feature::Repairs) {
            return rewind(instance, None);
        }
        Command::Repair(Repair {
            hub: HUB,
            instance: instance.into(),
            step: step.map(|number| StepRef { number: Some(number), ..Default::default() }),
            revision: Revision::of(&self.record(instance).unwrap_or_default()),
            options: Some(RepairOptions {
                repeats_failed: self.random.one_in(2),
                defers_children: self.random.one_in(2),
                ..Default::default()
            }),
            ..Default::default()
        })
    }

    fn step_control(&mut self, instance: &str) -> Command {
        let mut command = ControlStep {
            hub: HUB,
            instance: instance.into(),
            generation: self.record(instance).unwrap_or_default().generation(),
            step: self.random.below(3) as u32,
            control: self.random.below(4) as i32,
            ..Default::default()
        };
        if command.control() == StepControl::Fail {
            command.failure = Some(failure("Oops", "an operator has failed the step"));
        }
        if self.has(Feature::UnawaitedSteps) && self.random.one_in(2) {
            let open = self.open_activities();
            command.unawaited = open.iter().find(|it| it.at.instance == instance).map(task_id);
        }
        Command::ControlStep(command)
    }

    fn event_with_start(&mut self, instance: &str) -> Command {
        let request = wire::RaiseEventRequest {
            instance_id: instance.into(),
            name: "add".into(),
            input: None,
        };
        let start = (!self.random.one_in(3)).then(|| Box::new(self.start_with_policy(instance)));
        let only_if_missing = self.has(Feature::SeparateRuns) && self.random.one_in(4);
        Command::SendEvent(SendEvent {
            hub: HUB,
            request,
            start,
            only_if_missing,
            is_kept_after_end: self.has(Feature::LateRequests) && self.random.one_in(2),
            ..Default::default()
        })
    }

    /// A job for the first orchestrations in the partition of `instance`.
    fn job(&mut self, instance: &str) -> Command {
        let mut actions = vec![
            JobAction::Suspend,
            JobAction::Resume,
            JobAction::Terminate,
            JobAction::RaiseEvent,
            JobAction::Rewind,
            JobAction::Reset,
            JobAction::Restart,
            JobAction::Purge,
        ];
        actions.extend(self.has(Feature::Cancels).then_some(JobAction::Cancel));
        let filter = ListFilter {
            hub: HUB,
            order: ListOrder::Created.into(),
            as_of: Some(self.now),
            ..Default::default()
        };
        let targets = read::list(self.rows_of(instance), &filter, None, 4).cursors;
        let action = *self.random.pick(&actions);
        let spec = JobSpec {
            filter,
            action: action.into(),
            event: "note".into(),
            step: "A".into(),
            grace: 30 * SECOND,
            options: Some(RepairOptions::default()),
            ..Default::default()
        };
        self.next_number += 1;
        Command::AdvanceJob(AdvanceJob {
            number: self.next_number as u32,
            spec,
            targets,
            repairs: true,
            marks_instances: true,
            ..Default::default()
        })
    }
}
