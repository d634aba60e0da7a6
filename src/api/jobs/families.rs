//! The job `repair`. Its filter finds 70 failed children in eight partitions, but their parent should be repaired once.
//!
//! So the first match repairs all matches of its family. The attempt of a job never changes, so a second visit after a crash
//! tries no instance again.

use std::collections::BTreeMap;

use durahub_engine::InstanceKey;
use durahub_engine::repair::{FamilyRequest, GetDiagnosis, Preview};
use durahub_engine::state::{JobRecord, JobSpec, SkipReason, SkippedInstance};
use durahub_proto::ErrorReason;
use tonic::Status;

use crate::model::RepairPreview;
use crate::status::unless_missing;
use crate::{Api, read_partition};

/// A runner remembers this many matches. Beyond them, it reads a family again.
const REMEMBERED_MAX: usize = 100_000;

/// The matches whose families a runner has repaired, each with the reason if nothing was done for it.
pub(super) type VisitedMatches = BTreeMap<String, Option<SkipReason>>;

impl Api {
    /// Repairs the families of the targets. Returns the number of changed instances, and the skipped targets.
    pub(super) async fn repair_families(
        &self,
        job: &JobRecord,
        targets: Vec<String>,
        visited: &mut VisitedMatches,
    ) -> Result<(u32, Vec<SkippedInstance>), Status> {
        let (number, attempt) = (job.number, job.created);
        let request = FamilyRequest { job: number, attempt, ..self.job_request(&job.spec).await? };
        if visited.len() > REMEMBERED_MAX {
            visited.clear();
        }
        let (mut changed, mut skipped) = (0, Vec::new());
        for instance in targets {
            if !visited.contains_key(&instance) {
                let mut plan = self.plan_for_match(&instance, &request).await?;
                if !self.execute_plan(&mut plan, job.spec.payload.clone()).await? {
                    return Err(ErrorReason::ChangedMeanwhile
                        .error(format!("the family of {instance} has changed meanwhile")));
                }
                changed += plan.changes() as u32;
                visited.extend(plan.matches);
            }
            let reason = visited.get(&instance).copied().flatten();
            skipped.extend(reason.map(|it| SkippedInstance { instance, reason: it.into() }));
        }
        Ok((changed, skipped))
    }

    /// Shows what the one pass of a job would do.
    pub(super) async fn plan_families(
        &self,
        spec: &JobSpec,
        targets: Vec<String>,
    ) -> Result<RepairPreview, Status> {
        let request = FamilyRequest { attempt: self.now(), ..self.job_request(spec).await? };
        let mut all = Preview::default();
        for instance in targets {
            if !all.matches.contains_key(&instance) {
                all.include(self.plan_for_match(&instance, &request).await?);
            }
        }
        let mut preview = RepairPreview::of_plan(&all, &request, false);
        if preview.is_waiting {
            let text = "a job makes one pass, and does not wait for handlers; run it again when they have completed";
            preview.warnings.push(text.to_owned());
        }
        Ok(preview)
    }

    async fn job_request(&self, spec: &JobSpec) -> Result<FamilyRequest, Status> {
        let hub = spec.filter.hub;
        Ok(FamilyRequest {
            hub,
            filter: Some(spec.filter.clone()),
            options: self.complete_options(hub, spec.options.clone().unwrap_or_default()).await?,
            starts_over: spec.starts_over,
            ..Default::default()
        })
    }

    /// `status:failed` finds an order and its handler. The order decides for both, because it may continue instead.
    async fn is_handler_of_match(&self, id: &str, request: &FamilyRequest) -> Result<bool, Status> {
        let handler = self.record(request.hub, id).await?.filter(|it| it.is_handler());
        let Some(handled) = handler.as_ref().and_then(|it| it.handler_of()) else {
            return Ok(false);
        };
        let partition = self.0.partitions.of(request.hub, handled);
        let at = InstanceKey::new(request.hub, handled);
        let query = GetDiagnosis { at, filter: request.filter.clone(), ..Default::default() };
        let mut found = read_partition(partition, query).await?;
        let record = found.take_record();
        let current = record.as_ref().and_then(|it| it.handler());
        Ok(found.is_match && current.is_some_and(|it| it.instance == id && it.is_due()))
    }

    async fn plan_for_match(&self, id: &str, request: &FamilyRequest) -> Result<Preview, Status> {
        if self.is_handler_of_match(id, request).await? {
            return Ok(Preview::default());
        }
        let plan = Box::pin(self.plan_family(id, request.clone())).await;
        Ok(unless_missing(plan)?.unwrap_or_default())
    }
}
