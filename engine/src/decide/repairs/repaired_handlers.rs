//! Keeps a repaired handler from compensating an orchestration that has continued without it.
//!
//! A bad deploy fails an order, and then its handler before the first step. A job rewinds both. Each rewind is right alone, but
//! together they would ship and refund. So the handler gets no turn until the order has answered. If the order hears of the
//! handler first, it refuses its own rewind. Otherwise it terminates the handler.

use crate::decide::Plan;
use crate::state::message::{MessageBody, TerminateMessage};
use crate::state::{InstanceKey, InstanceRecord};
use crate::{Effect, read};

impl Plan<'_> {
    /// If a client starts or repairs a handler, asks its instance. The handler must have reported that it runs.
    pub(crate) fn ask_handled_instance(&mut self, at: &InstanceKey, record: &mut InstanceRecord) {
        let Some(handled) = record.handler_of().filter(|_| record.is_handler()) else { return };
        if self.has_compensation_rule(at) {
            self.send(at.hub, handled, MessageBody::HandlerAsks(at.instance.clone()));
            if let Some(role) = record.handler_role_mut() {
                role.consent_asked();
            }
        }
    }
}

pub(crate) fn answer_handler(plan: &mut Plan<'_>, at: &InstanceKey, handler: String) {
    if !read::head(plan.view, at).is_some_and(|it| it.has_waived(&handler)) {
        return plan.send(at.hub, handler, MessageBody::HandlerMayRun(()));
    }
    plan.waive_handler(at, &handler);
    let output = Some("\"its instance has continued, so nothing may be undone\"".into());
    let termination = TerminateMessage { output, ..Default::default() };
    plan.send(at.hub, handler, MessageBody::Terminate(termination));
}

pub(crate) fn receive_consent(plan: &mut Plan<'_>, at: &InstanceKey) {
    if let Some(mut record) = read::head(plan.view, at).filter(InstanceRecord::awaits_consent)
        && let Some(role) = record.handler_role_mut()
    {
        role.consent_given();
        plan.emit(Effect::turn_ready(at, &record));
        plan.write(at, record);
    }
}
