//! Applies an action to one instance, for a person. Unlike the calls of the SDKs, it says when nothing has changed.

use futures::FutureExt as _;
use tonic::Status;

use super::{
    Action, ActionRequest, LATE_STOP_NOTE, NoEffect, SUSPENSION_NOTE, TerminateOptions,
    no_effect_with,
};
use crate::Call;
use crate::changes::{Actor, Done, Operation, input_warnings};
use crate::model::{Ending, HubView, Instance, InstanceStatus};

#[derive(Clone, Debug)]
pub struct InstanceAction {
    pub id: String,
    pub request: ActionRequest,
}

impl Operation for InstanceAction {
    /// The id of the instance. It differs from the requested id after a restart with a new id.
    type Output = String;

    fn call(&self) -> (Call, String) {
        (self.request.action().info().call, self.id.clone())
    }

    fn warnings(&self) -> Vec<String> {
        match &self.request {
            ActionRequest::Raise(options) => input_warnings(&options.input),
            _ => Vec::new(),
        }
    }

    fn final_subject(id: &Self::Output) -> &str {
        id
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<String>, Status> {
        let hub = actor.view().await?;
        let found = hub.find_instance(&self.id).await?;
        let Instance { status, ending, .. } = found.ok_or_else(|| hub.no_instance(&self.id))?;
        let ending = ending.unwrap_or_default();
        let mut done = Done::new(self.id.clone());
        let is_late_stop =
            actor.api.takes_late_stop(hub.id, &self.id, self.request.action()).await?;
        if is_late_stop {
            done.warnings.push(LATE_STOP_NOTE.to_owned());
        } else {
            done.no_effect = self.check_effect(&hub, status, &ending).await?;
        }

        let (api, id) = (actor.api, self.id);
        match self.request {
            ActionRequest::Raise(options) => api.raise(hub.id, options.into_wire(id)).await?,
            ActionRequest::Suspend(options) => {
                done.warnings.extend(hub.has_retry_rule().then(|| SUSPENSION_NOTE.to_owned()));
                api.suspend(hub.id, options.into_wire(id), None).await?
            }
            ActionRequest::Resume(options) => {
                if done.no_effect.is_none() {
                    done.warnings.extend(ending.resume_warning().map(str::to_owned));
                }
                api.resume(hub.id, options.into_wire(id), None).await?;
            }
            ActionRequest::Cancel(options) => {
                done.warnings.extend(api.cancel(&hub, &id, options).boxed().await?);
                if status.has_ended() && ending.has_unawaited_activities && !is_late_stop {
                    let text = "the instance has ended, so the cancellation only drops its unawaited activities";
                    done.warnings.push(text.to_owned());
                }
            }
            // A command would still store its options, and a frozen task hub would refuse it.
            ActionRequest::Terminate(_) if done.no_effect.is_some() => {}
            ActionRequest::Terminate(options) => {
                if !options.no_handler {
                    done.warnings.extend(hub.coming_handler(&id, Action::Terminate).boxed().await?);
                }
                api.terminate(hub.id, options.into_wire(id), None).await?;
            }
            ActionRequest::Rewind(options) => {
                done.warnings = api.rewind(hub.id, options.into_wire(id)).await?
            }
            ActionRequest::Repair(options) => {
                done.warnings = api.repair_family(&hub, &id, &options).boxed().await?.warnings
            }
            ActionRequest::Reset(options) => done.warnings = api.reset(&hub, id, options).await?,
            ActionRequest::Restart(options) => {
                done.output = api.restart(hub.id, options.into_wire(id), false).await?.instance_id;
            }
            ActionRequest::Purge(options) => {
                api.purge(hub.id, options.into_wire(id), None).boxed().await?;
            }
        }
        Ok(done)
    }
}

impl InstanceAction {
    /// Returns a sentence if the action will change nothing, such as the suspension of a completed instance.
    async fn check_effect(
        &self,
        hub: &HubView,
        status: InstanceStatus,
        ending: &Ending,
    ) -> Result<Option<String>, Status> {
        let action = self.request.action();
        let Some(NoEffect { reason, error_reason, .. }) = no_effect_with(action, status, ending)
        else {
            return Ok(None);
        };
        // An instance that has ended can still have running children, or their unawaited activities.
        if let ActionRequest::Terminate(TerminateOptions { recursive: true, .. }) = self.request
            && status.has_ended()
            && hub.api.terminates_descendants(hub.id, &self.id).boxed().await?
        {
            return Ok(None);
        }
        let text = format!("nothing has changed: instance {} {reason}", self.id);
        match action {
            Action::Raise | Action::Purge => Err(error_reason.error(text)),
            // Version 1 of the REST API answers the other actions with success.
            _ => Ok(Some(text)),
        }
    }
}
