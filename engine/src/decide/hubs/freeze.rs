//! A frozen task hub refuses the changes of clients, so that a last backup contains every acknowledged call.
//!
//! Each partition stores which task hubs are frozen. So no change can follow the freeze in the log, even if the node of the
//! client has not heard of it. Results of workers, timers, messages and schedules continue, because the cluster that
//! restores the backup can repeat them.

use crate::command::{
    AddRuns, AdvanceJob, CallEntity, ControlStep, DeleteSchedule, ForceTerminate, PauseSchedule,
    Purge, PurgeEntities, PutSchedule, RaiseEvent, Repair, Restart, Resume, Rewind, SendEvent,
    SetFrozen, SignalEntity, Start, Suspend, Terminate,
};
use crate::decide::Plan;
use crate::reply::{CommandResult, Reply};
use crate::state::tables::FROZEN_HUBS;
use crate::{Command, Effect, HubId, InstanceKey, View, read};

pub(crate) fn set_frozen(plan: &mut Plan<'_>, command: SetFrozen) -> CommandResult {
    plan.check_hub(command.hub)?;
    plan.set_frozen(command.hub, command.is_frozen);
    plan.emit(read::first_end_of(plan.view, command.hub).map(|due| Effect::TimerSet { due }));
    if read::periods_begin(plan.view, command.hub).is_none() {
        plan.emit(Effect::TimerSet { due: read::AT_ONCE });
    }
    Ok(Reply::Done)
}

/// Whether a command is a change that its frozen task hub refuses.
pub(crate) fn is_refused(view: &dyn View, command: &Command) -> bool {
    changed_hub(command).is_some_and(|hub| read::hub_frozen(view, hub))
        && !has_known_key(view, command)
}

/// A request with a known key changes nothing, and its client needs the first answer.
fn has_known_key(view: &dyn View, command: &Command) -> bool {
    match command {
        Command::SendEvent(SendEvent { hub, request, key: Some(key), .. }) => {
            key.find(view, &InstanceKey::new(*hub, &request.instance_id)).is_some()
        }
        Command::CallEntity(CallEntity { hub, instance, key, .. }) => {
            key.find(view, &InstanceKey::new(*hub, instance)).is_some()
        }
        Command::Keyed(keyed) => keyed.key.find(view, &keyed.at).is_some(),
        _ => false,
    }
}

/// Returns the task hub of a command that a freeze refuses.
fn changed_hub(command: &Command) -> Option<HubId> {
    match command {
        Command::Start(Start { hub, .. })
        | Command::RaiseEvent(RaiseEvent { hub, .. })
        | Command::SendEvent(SendEvent { hub, .. })
        | Command::CallEntity(CallEntity { hub, .. })
        | Command::Terminate(Terminate { hub, .. })
        | Command::ForceTerminate(ForceTerminate { hub, generation: None, .. })
        | Command::Suspend(Suspend { hub, .. })
        | Command::Resume(Resume { hub, .. })
        | Command::Rewind(Rewind { hub, .. })
        | Command::Restart(Restart { hub, .. })
        | Command::Repair(Repair { hub, .. })
        | Command::ControlStep(ControlStep { hub, .. })
        | Command::SignalEntity(SignalEntity { hub, .. })
        | Command::Purge(Purge { hub, .. })
        | Command::PurgeEntities(PurgeEntities { hub, .. })
        | Command::PutSchedule(PutSchedule { hub, .. }) => Some(*hub),
        Command::PauseSchedule(PauseSchedule { at, .. })
        | Command::DeleteSchedule(DeleteSchedule { at })
        | Command::AddRuns(AddRuns { at, .. }) => Some(at.hub),
        Command::Cancel(command) => Some(command.at.hub),
        Command::Waive(command) => Some(command.at.hub),
        Command::RepairFamily(command) => Some(command.at.hub),
        Command::EndBackoffs(command) => Some(command.hub),
        Command::DeleteEntity(command) => Some(command.at.hub),
        Command::ExpireEntities(command) => Some(command.hub),
        Command::ExpireRuns(command) => Some(command.hub),
        Command::Keyed(keyed) => Some(keyed.at.hub),
        Command::CreateJob(command) => Some(command.job.spec.filter.hub),
        Command::AdvanceJob(AdvanceJob { spec, .. }) => Some(spec.filter.hub),
        // With a generation, the leader ends an orchestration whose termination was accepted earlier.
        Command::ForceTerminate(_)
        | Command::CompleteTurn(_)
        | Command::FailTurn(_)
        | Command::WithdrawActivities(_)
        | Command::WithdrawAttempt(_)
        | Command::HoldTurn(_)
        | Command::CompleteActivity(_)
        | Command::RecordLostDelivery(_)
        | Command::CompleteBatch(_)
        | Command::FailBatch(_)
        | Command::FireTimers(_)
        | Command::Deliver(_)
        | Command::TruncateOutbox(_)
        | Command::AdvanceSchedule(_)
        | Command::ReplanSchedule(_)
        | Command::UpdatePermits(_)
        | Command::MarkDelivered(_)
        | Command::Sweep(_)
        | Command::CountInstances(_)
        | Command::IndexChildren(_)
        | Command::IndexTerms(_)
        | Command::ReadTime(_) => None,
        // An operator can prepare the end of the freeze, or delete a task hub that has moved to another cluster.
        Command::SetFrozen(_)
        | Command::SetRetention(_)
        | Command::SetHubSettings(_)
        | Command::SetLimit(_)
        | Command::CopyEndRules(_)
        | Command::SetJobState(_)
        | Command::CreateHub(_)
        | Command::DeleteHub(_)
        | Command::ClearHub(_)
        | Command::ForgetHub(_) => None,
    }
}

impl Plan<'_> {
    pub(super) fn set_frozen(&mut self, hub: HubId, is_frozen: bool) {
        match is_frozen {
            true => self.put(&FROZEN_HUBS, hub, &()),
            false => self.delete(&FROZEN_HUBS, hub),
        }
    }
}
