//! Repairs an orchestration with its family. The engine's [`Family`] chooses the commands, and this file reads and proposes.
//!
//! A call makes one pass, and never waits. If a handler must finish first, the caller repeats the call with the same attempt.

use durahub_engine::command::{RepairFamily, RepairOptions};
use durahub_engine::repair::{Family, FamilyRequest, Preview, Treatment};
use durahub_engine::state::SkipReason;
use durahub_engine::{Command, InstanceKey, Rejection};
use durahub_proto::{ErrorReason, Text};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tonic::Status;

use super::checks::MEMBERS_AT_ONCE;
use crate::Api;
use crate::actions::FamilyOptions;
use crate::model::{HubView, RepairPreview};
use crate::status::from_rejection;

impl HubView {
    /// Shows what all passes of a repair would do, if the handlers complete.
    pub async fn plan_repair(
        &self,
        id: &str,
        options: &FamilyOptions,
    ) -> Result<RepairPreview, Status> {
        let request = self.family_request(options).await?;
        let plan = self.api.plan_family(id, request.clone()).await?;
        let mut preview = RepairPreview::of_plan(&plan, &request, true);
        if preview.groups.is_empty() {
            preview.waits_for =
                self.waiting_reasons(id).await?.into_iter().next().map(|it| it.text);
        }
        Ok(preview)
    }

    async fn family_request(&self, options: &FamilyOptions) -> Result<FamilyRequest, Status> {
        let attempt = match &options.attempt {
            None => self.api.now(),
            Some(text) => i64::from_str_radix(text, 16).ok().filter(|it| *it > 0).ok_or_else(|| {
                Status::invalid_argument(
                    "attempt: is not the value from a preview or a pass; omit it to begin a new repair",
                )
            })?,
        };
        let chosen = RepairOptions {
            repeats_failed: options.repeat_failed,
            shifts_timers: options.shift_timers,
            ..Default::default()
        };
        Ok(FamilyRequest {
            hub: self.id,
            options: self.api.complete_options(self.id, chosen).await?,
            starts_over: options.start_over,
            attempt,
            ..Default::default()
        })
    }
}

impl Api {
    /// Makes one pass.
    pub async fn repair_family(
        &self,
        hub: &HubView,
        id: &str,
        options: &FamilyOptions,
    ) -> Result<RepairPreview, Status> {
        let reason = options.reason.clone().map(Text::from);
        self.check_payload("reason", reason.as_ref())?;
        let request = hub.family_request(options).await?;
        let mut plan = self.plan_family(id, request.clone()).await?;
        self.execute_plan(&mut plan, reason).await?;
        Ok(RepairPreview::of_plan(&plan, &request, false))
    }

    /// Plans one pass for an orchestration. Its ancestors take part, because each must take back the failure of its child.
    pub(crate) async fn plan_family(
        &self,
        id: &str,
        mut request: FamilyRequest,
    ) -> Result<Preview, Status> {
        let hub = request.hub;
        request.options.has_repair_turn = true;
        request.command_set = self.command_set();
        let mut ancestors = self.line_of_ancestors(hub, id).await?;
        // If an ancestor no longer leads to the orchestration, the next lower one is the top of the family.
        while let Some((top, record)) = ancestors.last() {
            let refusal = match record.is_handler() {
                true => self.refusal_of_compensation(hub, top, false).await?,
                false => None,
            };
            if refusal == Some(SkipReason::Waived) {
                return Ok(Preview::default());
            }
            let is_outdated = refusal == Some(SkipReason::OutdatedHandler);
            let line = ancestors.iter().rev().map(|(id, _)| id.clone()).collect();
            let request = FamilyRequest { line, is_outdated, now: self.now(), ..request.clone() };
            let mut family = Family::new(request);
            while let queries = family.queries()
                && !queries.is_empty()
            {
                let answers = self.ask_members(queries, |it| &it.at).await?;
                answers.into_iter().for_each(|answer| family.add(answer));
            }
            if family.has_chosen() {
                return Ok(family.plan());
            }
            ancestors.pop();
        }
        Err(from_rejection(Rejection::NotFound { instance: id.to_owned() }))
    }

    /// Proposes the commands of a pass. An orchestration that has changed since its diagnosis waits for the next pass.
    /// Returns whether all commands were accepted.
    pub(crate) async fn execute_plan(
        &self,
        plan: &mut Preview,
        reason: Option<Text>,
    ) -> Result<bool, Status> {
        let commands = std::mem::take(&mut plan.commands);
        // If a parent has missed its announcement, a handler must not hand it the failure.
        let announced =
            self.propose_repairs(std::mem::take(&mut plan.announcements), reason.as_ref()).await?;
        let accepted = match announced.contains(&false) {
            true => vec![false; commands.len()],
            false => self.propose_repairs(commands, reason.as_ref()).await?,
        };
        for decision in &mut plan.decisions {
            if decision.command.is_some_and(|index| !accepted[index]) {
                decision.treatment = Treatment::Waits;
            }
        }
        Ok(!announced.contains(&false) && !accepted.contains(&false))
    }

    /// Returns for each command whether it was accepted.
    async fn propose_repairs(
        &self,
        commands: Vec<RepairFamily>,
        reason: Option<&Text>,
    ) -> Result<Vec<bool>, Status> {
        let propose = |command: RepairFamily| async move {
            let InstanceKey { hub, instance } = command.at.clone();
            let command =
                Command::RepairFamily(RepairFamily { reason: reason.cloned(), ..command });
            match self.change(hub, &instance, command, "instance repaired").await {
                Err(status) if is_outdated(&status) => Ok(false),
                result => result.map(|()| true),
            }
        };
        let proposals: Vec<_> = commands.into_iter().map(propose).collect();
        stream::iter(proposals).buffered(MEMBERS_AT_ONCE).try_collect().await
    }
}

fn is_outdated(status: &Status) -> bool {
    matches!(ErrorReason::of(status), ErrorReason::ChangedMeanwhile | ErrorReason::InstanceNotFound)
}
