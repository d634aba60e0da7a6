//! Keeps a repaired handler from undoing an orchestration that has continued without it.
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
        if let Some(handled) = &record.handler_of
            && record.parent.is_none()
            && self.has_undoing_rule(at)
        {
            self.send(at.hub, handled, MessageBody::HandlerAsks(at.instance.clone()));
            record.awaits_consent = true;
        }
    }
}

pub(crate) fn answer_handler(plan: &mut Plan<'_>, at: &InstanceKey, handler: String) {
    if !read::head(plan.view, at).is_some_and(|it| it.waived_handlers.contains(&handler)) {
        return plan.send(at.hub, handler, MessageBody::HandlerMayRun(()));
    }
    plan.waive_handler(at, &handler);
    let output = Some("\"its instance has continued, so nothing may be undone\"".into());
    plan.send(
        at.hub,
        handler,
        MessageBody::Terminate(TerminateMessage { output, ..Default::default() }),
    );
}

pub(crate) fn receive_consent(plan: &mut Plan<'_>, at: &InstanceKey) {
    if let Some(mut record) = read::head(plan.view, at).filter(|it| it.awaits_consent) {
        record.awaits_consent = false;
        plan.emit(Effect::turn_ready(at, &record));
        plan.write(at, record);
    }
}
