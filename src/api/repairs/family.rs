//! Repairs an orchestration with its family. The engine's [`Family`] chooses the commands, and this file reads and proposes.
//!
//! A call makes one pass, and never waits. If a handler must finish first, the caller repeats the call with the same attempt.

use durahub_proto::{ErrorReason, Text};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tonic::Status;

use super::repair::READS_AT_ONCE;
use crate::api::actions::FamilyOptions;
use crate::api::model::{HubView, RepairReport};
use crate::api::status::from_rejection;
use crate::api::{Api, read_partition};
use crate::engine::command::{RepairFamily, RepairOptions};
use crate::engine::repair::{Family, FamilyPlan, FamilyRequest, GetDiagnosis, Treatment};
use crate::engine::state::SkipReason;
use crate::engine::{Command, Rejection};

impl HubView {
    /// Shows what all passes of a repair would do, if the handlers complete.
    pub(crate) async fn plan_repair(
        &self,
        id: &str,
        options: &FamilyOptions,
    ) -> Result<RepairReport, Status> {
        let request = self.family_request(options).await?;
        let mut report =
            RepairReport::preview(&self.api.plan_family(id, request.clone()).await?, &request);
        if report.groups.is_empty() {
            report.waits_for = self.waiting_reasons(id).await?.into_iter().next().map(|it| it.text);
        }
        Ok(report)
    }

    pub(crate) async fn repair_family(
        &self,
        id: &str,
        options: &FamilyOptions,
    ) -> Result<RepairReport, Status> {
        let reason = options.reason.clone().map(Text::from);
        self.api.check_payload("reason", reason.as_ref())?;
        let request = self.family_request(options).await?;
        let mut plan = self.api.plan_family(id, request.clone()).await?;
        self.api.execute_plan(&mut plan, reason).await?;
        Ok(RepairReport::of_pass(&plan, &request))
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
    /// Plans one pass for an orchestration. Its ancestors take part, because each must take back the failure of its child.
    pub(crate) async fn plan_family(
        &self,
        id: &str,
        mut request: FamilyRequest,
    ) -> Result<FamilyPlan, Status> {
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
                return Ok(FamilyPlan::default());
            }
            let is_outdated = refusal == Some(SkipReason::OutdatedHandler);
            let line = ancestors.iter().rev().map(|(id, _)| id.clone()).collect();
            let request = FamilyRequest { line, is_outdated, now: self.now(), ..request.clone() };
            let family = self.read_family(Family::new(request)).await?;
            if family.has_chosen() {
                return Ok(family.plan());
            }
            ancestors.pop();
        }
        Err(from_rejection(Rejection::NotFound { instance: id.to_owned() }))
    }

    async fn read_family(&self, mut family: Family) -> Result<Family, Status> {
        let ask = |query: GetDiagnosis| {
            read_partition(self.0.partitions.of(query.at.hub, &query.at.instance), query)
        };
        loop {
            let queries = family.queries();
            if queries.is_empty() {
                return Ok(family);
            }
            let answers: Vec<_> =
                stream::iter(queries).map(&ask).buffered(READS_AT_ONCE).try_collect().await?;
            answers.into_iter().for_each(|answer| family.add(answer));
        }
    }

    /// Proposes the commands of a pass. An orchestration that has changed since its diagnosis waits for the next pass.
    /// Returns whether all commands were accepted.
    pub(crate) async fn execute_plan(
        &self,
        plan: &mut FamilyPlan,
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
        let propose =
            |command| self.propose_repair(RepairFamily { reason: reason.cloned(), ..command });
        let proposals: Vec<_> = commands.into_iter().map(propose).collect();
        stream::iter(proposals).buffered(READS_AT_ONCE).try_collect().await
    }

    async fn propose_repair(&self, command: RepairFamily) -> Result<bool, Status> {
        let (hub, instance) = (command.at.hub, command.at.instance.clone());
        let change =
            self.change(hub, &instance, Command::RepairFamily(command), "instance repaired");
        match change.await {
            Err(status) if is_outdated(&status) => Ok(false),
            result => result.map(|()| true),
        }
    }
}

fn is_outdated(status: &Status) -> bool {
    matches!(ErrorReason::of(status), ErrorReason::ChangedMeanwhile | ErrorReason::InstanceNotFound)
}
