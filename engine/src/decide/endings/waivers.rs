//! A compensation is due until it has completed, or is waived (invariant S24).
//!
//! An outage fails a payout, and then the handler that should reverse its payment. An operator reverses it by hand, and waives the
//! handler. Now the payout may be restarted, and the handler may not.
//!
//! The handler stores the waiver, because its instance can be purged or replaced. The instance has a copy, which arrives later
//! and can only make it refuse too much.

use durahub_proto::wire::OrchestrationStatus;

use crate::command::{Feature, Waive};
use crate::decide::Plan;
use crate::reply::{CommandResult, Rejection, Reply};
use crate::state::message::{HandlerMessage, MessageBody};
use crate::state::{HandlerRef, InstanceKey, InstanceRecord};
use crate::{Event, read};

pub(crate) fn waive(plan: &mut Plan<'_>, command: &Waive) -> CommandResult {
    let Waive { at, handled } = command;
    let status = match handler(plan, at, handled) {
        // Before `Feature::Waivers`, a purge has told the instance nothing.
        None => OrchestrationStatus::Failed,
        Some(record) if !record.is_terminal() => {
            return Err(Rejection::NotEnded { instance: at.instance.clone() });
        }
        Some(record) if record.status() == OrchestrationStatus::Completed => {
            return Ok(Reply::Done);
        }
        Some(record) => {
            receive_waiver(plan, at, handled);
            record.status()
        }
    };
    plan.report_waiver(at, handled, status);
    Ok(Reply::Done)
}

/// Marks a handler of the instance `handled` as waived.
pub(crate) fn receive_waiver(plan: &mut Plan<'_>, at: &InstanceKey, handled: &str) {
    if let Some(mut record) = handler(plan, at, handled).filter(|it| !it.is_waived())
        && let Some(role) = record.handler_role_mut()
    {
        role.waive();
        plan.push(Event::InstanceWritten { at: at.clone(), record: Box::new(record) });
    }
}

/// Marks a handler of the instance `handled` as outdated. The new run can be deleted long before the handler.
pub(crate) fn receive_replacement(plan: &mut Plan<'_>, at: &InstanceKey, handled: &str) {
    if let Some(mut record) = handler(plan, at, handled) {
        record.outdate();
        plan.push(Event::InstanceWritten { at: at.clone(), record: Box::new(record) });
    }
}

fn handler(plan: &Plan<'_>, at: &InstanceKey, handled: &str) -> Option<InstanceRecord> {
    let record = read::head(plan.view, at)?;
    (record.is_handler() && record.handler_of() == Some(handled)).then_some(record)
}

impl Plan<'_> {
    /// Tells a handler that its instance `at` has continued without it.
    pub(crate) fn waive_handler(&mut self, at: &InstanceKey, handler: &str) {
        if self.has(Feature::Waivers) {
            self.send(at.hub, handler, MessageBody::HandlerWaived(at.instance.clone()));
        }
    }

    /// Tells a handler that is due that a new start takes the id of its instance.
    pub(crate) fn outdate_handler(&mut self, at: &InstanceKey, replaced: &InstanceRecord) {
        if let Some(handler) = replaced.due_handler().filter(|_| self.has(Feature::Waivers)) {
            self.send(at.hub, handler, MessageBody::HandlerOutdated(at.instance.clone()));
        }
    }

    /// The purge of a handler counts as its waiver.
    pub(crate) fn waive_purged(&mut self, at: &InstanceKey, record: &InstanceRecord) {
        if let Some(handled) = record.handler_of()
            && self.has(Feature::Waivers)
            && read::due_handler(self.view, at, record).is_some()
        {
            self.report_waiver(at, handled, record.status());
        }
    }

    fn report_waiver(&mut self, at: &InstanceKey, handled: &str, status: OrchestrationStatus) {
        let handler = HandlerRef {
            instance: at.instance.clone(),
            status: status.into(),
            is_waived: true,
            ..Default::default()
        };
        let message = HandlerMessage { handler, ..Default::default() };
        self.send(at.hub, handled, MessageBody::HandlerChanged(message));
    }
}
