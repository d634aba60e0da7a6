//! A reset to the end takes a termination back in the orchestrations that had failed before it.
//!
//! A run was terminated by mistake, with its descendants. One payout had failed before, so it has only stored the termination, which
//! keeps each repair away. The reset removes that stop. The payout stays failed, and the children that it still awaited continue.
//!
//! If a client has stopped the payout itself, that stop stays, and its descendants stay stopped too.

use durahub_proto::Text;

use super::repair::{self, Goal, RepairRequest};
use crate::command::RepairOptions;
use crate::decide::Plan;
use crate::read;
use crate::repair::{ChildNeed, History, StepRef, needs_of_failed_parent};
use crate::state::message::{MessageBody, ParentRef, TakeBackMessage};
use crate::state::{InstanceKey, InstanceRecord, Phase};

pub(crate) fn receive_take_back(plan: &mut Plan<'_>, at: &InstanceKey, message: TakeBackMessage) {
    let need = message.need();
    let TakeBackMessage { from, options, reason, .. } = message;
    let record = read::head(plan.view, at).filter(|it| it.fits_parent(Some(&from)));
    let Some(mut record) = record else { return };
    if record.has_late_termination_of_ancestor() {
        plan.remove_late_termination(at, &mut record, &options, reason.as_ref());
        plan.write(at, record);
    } else if need == ChildNeed::ContinuationIfSafe && record.phase() == Phase::Terminated {
        let step = StepRef::default();
        let goal = Goal::ResetOrRewind(Some(&step));
        let request = RepairRequest { goal, reason, options: Some(&options), completes: None };
        // After a refusal, it stays terminated, as the preview has shown.
        let _ = repair::apply(plan, at, record, request);
    }
}

impl Plan<'_> {
    /// Removes the termination that a failed orchestration has stored, and asks its children. The caller must write `record`.
    pub(super) fn remove_late_termination(
        &mut self,
        at: &InstanceKey,
        record: &mut InstanceRecord,
        options: &RepairOptions,
        reason: Option<&Text>,
    ) {
        record.take_late_stop_back();
        let history = History::read(self.view, at, record);
        self.send_take_backs(at, &history, &needs_of_failed_parent(&history), options, reason);
    }

    /// `needs` has the steps of the children.
    pub(super) fn send_take_backs(
        &mut self,
        at: &InstanceKey,
        history: &History,
        needs: &[(usize, ChildNeed)],
        options: &RepairOptions,
        reason: Option<&Text>,
    ) {
        for &(step, need) in needs {
            let Some((item, child)) = &history.steps[step].child else { continue };
            let message = TakeBackMessage {
                from: ParentRef { instance: at.instance.clone(), link: child.link(item) },
                need: need.into(),
                options: options.of_child(),
                reason: reason.cloned(),
            };
            self.send(at.hub, &child.instance, MessageBody::TakeBack(message));
        }
    }
}
