//! Assigns an admission class to each command that a client can request.
//!
//! The class decides whether a leader accepts the command while its node is short of disk space or memory. The leader
//! always accepts results of workers, and commands that end or suspend work.

use durahub_cluster::AdmissionClass;
use durahub_engine::Command;
use durahub_engine::state::JobAction;

/// Returns the admission class of a command.
pub(crate) fn admission_class(command: &Command) -> AdmissionClass {
    match command {
        Command::Keyed(keyed) => {
            keyed.change.as_ref().map_or(AdmissionClass::Growth, admission_class)
        }
        Command::Start(_)
        | Command::Restart(_)
        | Command::Rewind(_)
        | Command::Repair(_)
        | Command::RepairFamily(_)
        | Command::AddRuns(_)
        | Command::IndexTerms(_)
        | Command::PutSchedule(_) => AdmissionClass::NewWork,
        // With `recreate`, a `CreateHub` command first deletes the existing task hub, and so frees disk space.
        Command::CreateHub(create) if !create.recreate => AdmissionClass::NewWork,
        Command::SendEvent(event) if event.start.is_some() => AdmissionClass::NewWork,
        Command::RaiseEvent(_)
        | Command::SendEvent(_)
        | Command::CallEntity(_)
        | Command::SignalEntity(_)
        | Command::Resume(_)
        | Command::EndBackoffs(_)
        | Command::ControlStep(_) => AdmissionClass::Growth,
        Command::AdvanceJob(step) => match step.spec.action() {
            JobAction::Restart
            | JobAction::RestartWithNewId
            | JobAction::Repair
            | JobAction::Rewind
            | JobAction::Reset => AdmissionClass::NewWork,
            JobAction::RaiseEvent | JobAction::Resume => AdmissionClass::Growth,
            JobAction::Purge | JobAction::Terminate | JobAction::Cancel | JobAction::Suspend => {
                AdmissionClass::Always
            }
        },
        Command::Purge(_)
        | Command::PurgeEntities(_)
        | Command::DeleteEntity(_)
        | Command::ExpireEntities(_)
        | Command::ExpireRuns(_)
        | Command::MarkDelivered(_)
        | Command::Sweep(_)
        | Command::ClearHub(_)
        | Command::CreateHub(_)
        | Command::CountInstances(_)
        | Command::ReadTime(_)
        | Command::CreateJob(_)
        | Command::SetJobState(_)
        | Command::Terminate(_)
        | Command::Cancel(_)
        | Command::Waive(_)
        | Command::WithdrawActivities(_)
        | Command::WithdrawAttempt(_)
        | Command::CopyEndRules(_)
        | Command::ForceTerminate(_)
        | Command::Suspend(_)
        | Command::DeleteHub(_)
        | Command::ForgetHub(_)
        | Command::SetRetention(_)
        | Command::SetHubSettings(_)
        | Command::SetFrozen(_)
        | Command::SetLimit(_)
        | Command::PauseSchedule(_)
        | Command::DeleteSchedule(_)
        | Command::AdvanceSchedule(_)
        | Command::ReplanSchedule(_)
        | Command::UpdatePermits(_)
        | Command::CompleteTurn(_)
        | Command::FailTurn(_)
        | Command::HoldTurn(_)
        | Command::IndexChildren(_)
        | Command::CompleteActivity(_)
        | Command::RecordLostDelivery(_)
        | Command::CompleteBatch(_)
        | Command::FailBatch(_)
        | Command::FireTimers(_)
        | Command::Deliver(_)
        | Command::TruncateOutbox(_) => AdmissionClass::Always,
    }
}
