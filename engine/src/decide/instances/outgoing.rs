//! Actions of a turn that affect other instances: start a child, send an event, terminate (contract section 4.3).
//!
//! Messages of an instance to itself do not use the outbox. The command that commits the turn puts them into the inbox
//! (R4.24, R4.56).

use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self};

use super::children::answer;
use super::start::orchestration_instance;
use super::turn::TurnCommit;
use crate::command::Feature;
use crate::decide::Plan;
use crate::event::{NO_ID, failure, history};
use crate::state::message::{ChildRef, MessageBody, Parent, StartMessage, TerminateMessage};
use crate::state::{
    Ancestors, ChildRecord, FORMAT, HANDLER_TAG, InstanceKey, InstanceRecord, MessageRecord,
    is_entity,
};
use crate::work_class::inherit_tags;

impl TurnCommit {
    pub(crate) fn create_child(
        &mut self,
        plan: &mut Plan<'_>,
        id: i32,
        mut action: wire::CreateSubOrchestrationAction,
    ) {
        if self.inherits_tags {
            inherit_tags(&mut action.tags, self.record.tags());
        }
        let trace = action.parent_trace_context.or_else(|| self.record.parent_trace().cloned());
        let instance = match action.instance_id.is_empty() {
            // One SDK sends no instance id for a child and lets the server choose it (R4.36).
            true => format!("{}:{id:04x}", self.at.instance),
            false => action.instance_id,
        };
        let created = wire::SubOrchestrationInstanceCreatedEvent {
            instance_id: instance.clone(),
            name: action.name,
            version: action.version,
            input: action.input,
            parent_trace_context: trace,
            tags: action.tags,
        };
        plan.count_input(&mut self.record, created.input.as_ref());
        let event = EventType::SubOrchestrationInstanceCreated(created.clone());
        self.appended.push(history(id, self.now, event));
        if let Some(problem) = self.child_id_problem(&instance) {
            let details = failure("DurahubInvalidInstanceId", problem);
            self.results.push(history(NO_ID, self.now, answer(id, None, Some(details))));
            return;
        }
        let item = self.record.next_key(&self.at);
        let start = start_child(plan, &self.at, &self.record, id, ChildRef::of(&item), created);
        plan.send(self.at.hub, instance.clone(), MessageBody::Start(start));
        let child = ChildRecord { format: FORMAT, instance, task_id: id, ..Default::default() };
        self.children.push((item, child));
    }

    /// Returns the reason why a child cannot have the id `instance`. An invalid id fails only the start of the child,
    /// not the turn (R2.4).
    fn child_id_problem(&self, instance: &str) -> Option<String> {
        if let Some(excess) = self.id_limit.excess(instance) {
            return Some(format!(
                "instanceId: the length of the child's id is {excess}; choose a shorter id"
            ));
        }
        if is_entity(instance) {
            return Some(format!(
                "instanceId: {instance} names an entity; a sub-orchestration needs another id"
            ));
        }
        (instance == self.at.instance).then(|| {
            format!("instanceId: {instance} is the id of the parent; a child needs another id")
        })
    }

    pub(crate) fn send_event(
        &mut self,
        plan: &mut Plan<'_>,
        id: i32,
        action: wire::SendEventAction,
    ) {
        let instance = action.instance.map(|target| target.instance_id).unwrap_or_default();
        let wire::SendEventAction { name, data: input, .. } = action;
        let sent = wire::EventSentEvent {
            instance_id: instance.clone(),
            name: name.clone(),
            input: input.clone(),
        };
        self.appended.push(history(id, self.now, EventType::EventSent(sent)));
        let raised = wire::EventRaisedEvent { name, input };
        if instance == self.at.instance {
            self.to_self.push(history(NO_ID, self.now, EventType::EventRaised(raised)));
        } else {
            let (hub, body) = (self.at.hub, Some(MessageBody::Raise(raised)));
            let sender =
                if !plan.has(Feature::Families) { String::new() } else { self.at.instance.clone() };
            plan.post(MessageRecord { hub, instance, body, sender, ..Default::default() });
        }
    }

    pub(crate) fn terminate_other(
        &mut self,
        plan: &mut Plan<'_>,
        action: wire::TerminateOrchestrationAction,
    ) {
        let wire::TerminateOrchestrationAction { instance_id, reason, recurse } = action;
        if instance_id == self.at.instance {
            let event = wire::ExecutionTerminatedEvent { input: reason, recurse };
            self.to_self.push(history(NO_ID, self.now, EventType::ExecutionTerminated(event)));
            self.terminates_self = true;
        } else {
            let message = TerminateMessage { output: reason, recurse, ..Default::default() };
            plan.send(self.at.hub, instance_id, MessageBody::Terminate(message));
        }
    }
}

/// Creates the message that starts a child, including the details of its parent (R4.34). `at`, `record` and the history
/// event `created` all belong to the parent.
pub(crate) fn start_child(
    plan: &Plan<'_>,
    at: &InstanceKey,
    record: &InstanceRecord,
    task_id: i32,
    link: ChildRef,
    created: wire::SubOrchestrationInstanceCreatedEvent,
) -> StartMessage {
    let mut tags = created.tags;
    tags.extend(record.handler_of().map(|handled| (HANDLER_TAG.to_owned(), handled.to_owned())));
    let request = wire::CreateInstanceRequest {
        name: created.name,
        version: created.version,
        input: created.input,
        tags,
        parent_trace_context: created.parent_trace_context,
        ..Default::default()
    };
    let info = wire::ParentInstanceInfo {
        task_scheduled_id: task_id,
        name: Some(record.name().into()),
        version: record.version().cloned(),
        orchestration_instance: Some(orchestration_instance(at, record)),
    };
    let mut repaired_generations: Vec<_> =
        record.earlier().predecessors().iter().map(|it| it.generation).collect();
    if !plan.has(Feature::Families) {
        repaired_generations.clear();
    }
    let needs_ancestors = record.ancestors().is_some() || plan.has_compensation_rule(at);
    let ancestors = needs_ancestors.then(|| Box::new(Ancestors::below(record)));
    let first_generation =
        record.first_generation().filter(|_| plan.has(Feature::AwaitedCompensations));
    StartMessage {
        request,
        parent: Some(Parent { info, link }),
        repaired_generations,
        ancestors,
        first_generation: first_generation.unwrap_or(0),
        run_since: record.run_since(),
    }
}
