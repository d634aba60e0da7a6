//! Waives handlers, and says when a handler must not be repaired.

use std::time::Duration;

use durahub_engine::command::Waive;
use durahub_engine::read::{self, GetHead};
use durahub_engine::state::{EndRules, HandlerRef, SkipReason, is_terminal};
use durahub_engine::{Command, HubId, InstanceKey, InstanceRecord};
use durahub_proto::ErrorReason;
use durahub_proto::wire::OrchestrationStatus;
use durahub_runtime::partition::state_machine::LocalRows;
use tonic::Status;

use crate::model::HubView;
use crate::repairs::step_control::RETRIES_ANYWAY;
use crate::{Api, read_partition};

/// An instance hears of its handler through a message. A repair looks for this message so often, with this pause.
const NEWS_POLLS: u32 = 25;
const NEWS_PAUSE: Duration = Duration::from_millis(20);

/// The result of a waiver.
pub struct Waiver {
    /// Instance id of the handler.
    pub handler: String,
    /// Whether an earlier waiver has done all.
    pub was_waived: bool,
    pub warning: Option<String>,
}

impl Api {
    /// Waives a handler. `id` is that of the handler, or of its instance.
    pub async fn waive(&self, hub: &HubView, id: &str) -> Result<Waiver, Status> {
        let (handled, known) = self.find_handler(hub, id).await?;
        let (status, HandlerRef { instance: handler, is_waived, .. }) = (known.status(), known);
        if !is_terminal(status) {
            return Err(ErrorReason::InstanceNotEnded.error(format!(
                "the handler {handler} has not ended; wait for it, or terminate it with its descendants"
            )));
        }
        if status == OrchestrationStatus::Completed {
            return Err(ErrorReason::WrongState
                .error(format!("the handler {handler} has completed, so it needs no waiver")));
        }
        Box::pin(self.check_handler_rests(hub.id, &handler)).await?;
        let warning = self.continuing_parent(hub.id, &handled).await?;
        let waive = Waive { at: InstanceKey::new(hub.id, &handler), handled: handled.clone() };
        self.change(hub.id, &handler, Command::Waive(waive), "handler waived").await?;
        self.wait_until_waiver_arrives(hub.id, &handled, &handler).await?;
        Ok(Waiver { handler, was_waived: is_waived, warning })
    }

    /// Returns what the user of [`Api::waive`] should know first.
    pub async fn waiver_warning(&self, hub: &HubView, id: &str) -> Result<Option<String>, Status> {
        let (handled, _) = self.find_handler(hub, id).await?;
        self.continuing_parent(hub.id, &handled).await
    }

    /// Returns a sentence if a parent waits for the compensation of `child`.
    async fn continuing_parent(&self, hub: HubId, child: &str) -> Result<Option<String>, Status> {
        let record = self.record(hub, child).await?;
        let record = record.filter(|it| it.handler().is_some_and(|it| it.is_due()));
        let Some(parent) = record.and_then(|it| it.parent_ref()) else { return Ok(None) };
        let answer = self.ask_parent(hub, child, &parent).await?;
        let is_waiting =
            answer.status.is_some() && !is_terminal(answer.status()) && !answer.has_result;
        Ok(is_waiting.then(|| {
            format!(
                "the parent {} continues, and gets the failure of {child} as not retriable; {RETRIES_ANYWAY} still start the \
                 child again, and repeat its steps, unless its name has the rule once",
                parent.instance
            )
        }))
    }

    /// Fails while a descendant of a handler runs. Its refund could come after the one that a person has made instead.
    pub(super) async fn check_handler_rests(
        &self,
        hub: HubId,
        handler: &str,
    ) -> Result<(), Status> {
        let (running, _) = self.count_descendants(hub, handler, usize::MAX).await?;
        if running > 0 {
            return Err(ErrorReason::DescendantNotEnded.error(format!(
                "a descendant of the handler {handler} has not ended, and can still compensate a step; wait for it, or run \
                 `durahub instance terminate {handler} --recursive`"
            )));
        }
        Ok(())
    }

    /// Returns the handler that `id` means, and before it the id of its instance.
    async fn find_handler(&self, hub: &HubView, id: &str) -> Result<(String, HandlerRef), Status> {
        let Some(record) = self.record(hub.id, id).await? else {
            // Version 0.1.1 has deleted handlers without telling their instances. The id of a handler begins with a short id of its instance.
            let handled = id.rsplit_once(":handler:").map_or(id, |(start, _)| start);
            let known = self.record(hub.id, handled).await?.and_then(|it| it.handler().cloned());
            let known = known.filter(|it| it.instance == id).ok_or_else(|| hub.no_instance(id))?;
            return Ok((handled.to_owned(), known));
        };
        match (record.handler_of(), record.handler()) {
            (Some(handled), _) if record.is_handler() => {
                let (status, is_waived) = (record.status().into(), record.is_waived());
                let instance = id.to_owned();
                Ok((handled.to_owned(), HandlerRef { instance, status, is_waived, ..Default::default() }))
            }
            (_, Some(known)) => Ok((id.to_owned(), known.clone())),
            _ => Err(ErrorReason::WrongState.error(format!(
                "{id} is no handler, and has started none; the filter due:yes lists the handlers that need a repair or a waiver"
            ))),
        }
    }

    /// Waits a moment until an instance knows that its compensation is no longer unfinished. Returns whether it does.
    pub(crate) async fn wait_until_waiver_arrives(
        &self,
        hub: HubId,
        instance: &str,
        handler: &str,
    ) -> Result<bool, Status> {
        if self.is_due(hub, handler).await? {
            return Ok(false);
        }
        for _ in 0..NEWS_POLLS {
            let record = self.record(hub, instance).await?;
            let known = record.as_ref().and_then(InstanceRecord::handler);
            if !known.is_some_and(|it| it.instance == handler && it.is_due()) {
                return Ok(true);
            }
            tokio::time::sleep(NEWS_PAUSE).await;
        }
        Ok(false)
    }

    /// Whether a handler exists, and its compensation is due.
    pub(crate) async fn is_due(&self, hub: HubId, handler: &str) -> Result<bool, Status> {
        Ok(self.record(hub, handler).await?.is_some_and(|it| it.is_due(&self.end_rules(hub))))
    }

    /// Says why an orchestration that belongs to a compensation must not be repaired.
    ///
    /// For example, a client has started a new order with the id of the failed one. The old handler could now refund the new order.
    pub(crate) async fn refusal_of_compensation(
        &self,
        hub: HubId,
        instance: &str,
        undoes_anyway: bool,
    ) -> Result<Option<SkipReason>, Status> {
        let mut line = self.line_of_ancestors(hub, instance).await?;
        let Some((id, handler)) = line.pop().filter(|(_, it)| it.handler_of().is_some()) else {
            return Ok(None);
        };
        let handled = self.record(hub, handler.handler_of().unwrap_or_default()).await?;
        if handler.is_waived() || handled.as_ref().is_some_and(|it| it.has_waived(&id)) {
            return Ok(Some(SkipReason::Waived));
        }
        let is_current = match handled {
            // The handler above this orchestration was purged.
            _ if !handler.is_handler() => false,
            Some(handled) => handled.handler().is_some_and(|it| it.instance == id),
            None => {
                let hears_of_waiver = handler.handler_role().is_some_and(|it| it.hears_of_waiver());
                !handler.is_outdated() && (hears_of_waiver || !handler.is_terminal())
            }
        };
        let is_outdated = !is_current && self.end_rules(hub).is_compensation(&handler);
        Ok((is_outdated && !undoes_anyway).then_some(SkipReason::OutdatedHandler))
    }

    /// Returns an ancestor whose compensation is due. Its handler would also undo what a repair of this descendant does.
    pub(crate) async fn due_ancestor(
        &self,
        hub: HubId,
        instance: &str,
    ) -> Result<Option<String>, Status> {
        let mut ancestors = self.line_of_ancestors(hub, instance).await?.into_iter().skip(1);
        Ok(ancestors.find(|(_, it)| it.handler().is_some_and(|it| it.is_due())).map(|(id, _)| id))
    }

    /// Returns an orchestration and then its ancestors, as far as they exist.
    pub(crate) async fn line_of_ancestors(
        &self,
        hub: HubId,
        instance: &str,
    ) -> Result<Vec<(String, InstanceRecord)>, Status> {
        let (mut line, mut next) =
            (Vec::<(String, InstanceRecord)>::new(), Some(instance.to_owned()));
        while let Some(id) = next.filter(|id| line.iter().all(|(known, _)| known != id))
            && let Some(record) = self.record(hub, &id).await?
            // A later start can have taken the id of the parent.
            && line.last().is_none_or(|(_, child)| record.created() <= child.created())
        {
            next = record.parent_instance().map(str::to_owned);
            line.push((id, record));
        }
        Ok(line)
    }

    pub(crate) async fn record(
        &self,
        hub: HubId,
        instance: &str,
    ) -> Result<Option<InstanceRecord>, Status> {
        let query = GetHead { at: InstanceKey::new(hub, instance), steps: false };
        Ok(read_partition(self.0.partitions.of(hub, instance), query).await?.take_record())
    }

    /// The rules in this node's copy of the metadata.
    pub(crate) fn end_rules(&self, hub: HubId) -> EndRules {
        read::end_rules_of(&LocalRows(&self.0.metadata), hub).unwrap_or_default()
    }
}

impl HubView {
    /// Whether a running parent waits for the compensation of a child whose handler has failed, or was terminated.
    pub async fn awaits_stopped_handler(&self, parent: &str) -> Result<bool, Status> {
        if !self.api.has_obstacles(self.id) {
            return Ok(false);
        }
        let query = GetHead { at: InstanceKey::new(self.id, parent), steps: true };
        let head = read_partition(self.api.0.partitions.of(self.id, parent), query).await?;
        let mut handlers = head.steps.unwrap_or_default().compensations.into_values();
        Ok(handlers.any(|it| is_terminal(it.status())))
    }
}
