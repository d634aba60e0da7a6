//! Checks whether a family can follow the rewind, the reset or the restart that an operator has chosen.
//!
//! The members can be in other partitions. So the node first asks all of them, and proposes the command only if each can follow. The
//! command applies only to the history that the node has checked.

use durahub_base::input::words::exactly;
use durahub_engine::command::Repair;
use durahub_engine::read::Query;
use durahub_engine::repair::{FamilyCheck, GetRepair, Preview, RepairAnswer, StepEffect};
use durahub_engine::state::SkipReason;
use durahub_engine::{HubId, InstanceKey, Rejection};
use durahub_proto::wire::OrchestrationStatus;
use durahub_runtime::partition::reader;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tonic::Status;

use crate::status::{from_cluster_error, from_rejection};
use crate::{Api, read_partition};

/// Number of the members that a node asks or changes at the same time.
pub(super) const MEMBERS_AT_ONCE: usize = 16;

/// What a request would do at one moment.
pub(crate) struct CheckedFamily {
    pub(crate) preview: Preview,
    /// The command of a rewind or a reset.
    pub(crate) command: Repair,
    /// The answer of the chosen orchestration.
    pub(super) root: RepairAnswer,
}

impl Api {
    /// Asks some members of a family, and returns their answers in the same order.
    pub(super) async fn ask_members<Q: Query>(
        &self,
        queries: Vec<Q>,
        member: fn(&Q) -> &InstanceKey,
    ) -> Result<Vec<Q::Answer>, Status> {
        let ask = |query: Q| {
            let InstanceKey { hub, instance } = member(&query);
            read_partition(self.0.partitions.of(*hub, instance), query)
        };
        let reads = Vec::from_iter(queries.into_iter().map(ask));
        stream::iter(reads).buffered(MEMBERS_AT_ONCE).try_collect().await
    }

    /// Whether a rule of a task hub can forbid that the steps of an orchestration run a second time.
    pub(crate) fn has_obstacles(&self, hub: HubId) -> bool {
        self.end_rules(hub).revision > 0
    }

    /// Asks an orchestration, its affected descendants, and the relatives that can forbid the request.
    pub(super) async fn check_family(
        &self,
        query: GetRepair,
        undoes_anyway: bool,
    ) -> Result<CheckedFamily, Status> {
        let query = GetRepair { now: self.now(), command_set: self.command_set(), ..query };
        let InstanceKey { hub, instance } = query.at.clone();
        let mut family = Box::pin(self.ask_descendants(query.clone())).await?;
        // A program may repair an order as soon as it has seen the end of its handler, before the order has.
        if let Some(due) =
            family.preview().refusal.filter(|it| it.reason == SkipReason::DueCompensation)
            && self.wait_until_waiver_arrives(hub, &due.instance, &due.undone.instance).await?
        {
            family = Box::pin(self.ask_descendants(query.clone())).await?;
        }
        let command =
            family.command().ok_or_else(|| from_rejection(Rejection::NotFound { instance }))?;
        let mut preview = family.preview();
        if preview.refusal.is_none() {
            let refusal = Box::pin(self.refusal_by_relative(&query, &family, undoes_anyway));
            preview = refusal.await?.unwrap_or(preview);
        }
        Ok(CheckedFamily { preview, command, root: family.root })
    }

    async fn ask_descendants(&self, query: GetRepair) -> Result<FamilyCheck, Status> {
        let (hub, mut family) = (query.at.hub, FamilyCheck::new(query));
        while let queries = family.queries()
            && !queries.is_empty()
        {
            let answers = self.ask_members(queries, |it| &it.at).await?;
            answers.into_iter().for_each(|answer| family.add(answer));
            let search = |parent| reader::find_children(&self.0.partitions, hub, parent);
            let found = stream::iter(family.take_searches()).map(search).buffered(MEMBERS_AT_ONCE);
            family.add_found(found.try_concat().await.map_err(from_cluster_error)?);
        }
        Ok(family)
    }

    /// Asks the handlers of lost children, the ancestors, and the instance of a handler.
    async fn refusal_by_relative(
        &self,
        query: &GetRepair,
        family: &FamilyCheck,
        undoes_anyway: bool,
    ) -> Result<Option<Preview>, Status> {
        let (hub, instance, root) = (query.at.hub, &query.at.instance, &family.root);
        let refuse = |instance, reason, cause| Ok(Some(Preview::refused(instance, reason, cause)));
        let is_released = root.hazards.as_ref().is_some_and(|it| !it.released.is_empty());
        if self.has_obstacles(hub) {
            for (child, handler) in &family.lost_handlers {
                if self.is_due(hub, handler).await? {
                    return refuse(child, SkipReason::DueCompensation, handler);
                }
            }
            let repeats_steps = query.is_restart || (query.step.is_some() && !is_released);
            if repeats_steps && let Some(ancestor) = self.due_ancestor(hub, instance).await? {
                return Ok(Some(Preview::refused(instance, SkipReason::UndoneAncestor, &ancestor)));
            }
            if let Some(reason) = self.refusal_of_compensation(hub, instance, undoes_anyway).await?
            {
                return refuse(instance, reason, "");
            }
        }
        let is_to_end = query.options.as_ref().is_some_and(|it| it.to_end) && !is_released;
        if let Some(parent) = root.parent.as_ref().filter(|_| is_to_end)
            && self.ask_parent(hub, instance, parent).await?.may_get_failure()
        {
            return refuse(&parent.instance, SkipReason::ParentHasFailure, "");
        }
        Ok(None)
    }

    /// Adds the warnings about a safe rewind or reset that only its relatives and the rules can give.
    pub(super) async fn warn_of_relatives(
        &self,
        checked: &CheckedFamily,
        warnings: &mut Vec<String>,
    ) {
        let CheckedFamily { preview, command: Repair { hub, instance, .. }, root } = checked;
        if let Some(view) = self.known_view(&self.0.dispatch.hub_name(*hub)) {
            warnings.splice(..0, Box::pin(view.handler_warning(&preview.hazards.handlers)).await);
            let children = format!("parent:{}", exactly(instance));
            if preview.hazards.may_leave_descendants
                && !Box::pin(view.count(&children, "")).await.is_ok_and(|it| it.count == 0)
            {
                let text = "a terminated descendant that nothing awaits stays terminated, such as a child from before a \
                            continue-as-new; reset it to its step Termination";
                warnings.push(text.to_owned());
            }
            let rules = view.end_rules();
            if rules.on_cancel.len() + rules.on_failure.len() > 0
                && preview.steps.iter().any(|it| it.effect() != StepEffect::Arrives)
            {
                let text =
                    "a later handler will not get the attempts that this repair forgets or repeats";
                warnings.push(text.to_owned());
            }
        }
        // A parent without a leader must not prevent the repair of its child.
        if let Some(parent) = &root.parent
            && let Ok(answer) = self.ask_parent(*hub, instance, parent).await
            && answer.has_result
        {
            let remedy = match answer.status() {
                OrchestrationStatus::Failed => {
                    "; `durahub instance repair` of the parent can take a failure back"
                }
                _ => "",
            };
            warnings.push(format!(
                "its parent {} has already handled its failure or its result, and will not see the new one{remedy}",
                parent.instance
            ));
        }
    }
}
