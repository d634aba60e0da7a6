//! Compares a task hub with its file, applies the file, and exports it.

use durahub_base::input::cron;
use durahub_engine::command::SetLimit;
use durahub_engine::state::{HubRecord, LIMITS_MAX};
use durahub_proto::{ErrorReason, own};
use durahub_runtime::partition::run_blocking;
use durahub_runtime::policy::handlers::{self, HANDLERS_MAX};
use durahub_runtime::policy::idle_entities::{IdleRules, RULES_MAX};
use tonic::Status;

use super::entries::{self, Entries, EntryName, Section};
use super::plan::{Plan, Report};
use super::{deletions, omissions, read};
use crate::hubs::requests::check_hub_name;
use crate::model::TaskHub;
use crate::pages::PAGE_MAX;
use crate::status::unless_missing;
use crate::{Api, stopping_status};

/// The state in which an apply creates a schedule. An existing schedule keeps its state.
#[derive(Clone, Copy, PartialEq)]
pub enum NewSchedules {
    Active,
    Paused,
}

impl Api {
    pub async fn diff_file(&self, name: &str, file: &own::TaskHubFile) -> Result<Report, Status> {
        Ok(self.plan(name, file).await?.report)
    }

    /// Each step leaves a valid task hub, so an interrupted call can be repeated.
    pub async fn apply_file(
        &self,
        name: &str,
        file: &own::TaskHubFile,
        new_schedules: NewSchedules,
    ) -> Result<Report, Status> {
        let mut plan = self.plan(name, file).await?;
        if !plan.report.has_changes() {
            return Ok(plan.report);
        }
        plan.report.check_consent("file", file.allows_deletion)?;
        if !plan.schedules.is_empty() && self.read_hub(name).await?.is_some_and(|it| it.is_frozen())
        {
            return Err(ErrorReason::HubFrozen.error(format!(
                "nothing has changed, because the file changes schedules of the frozen task hub {name}; \
                 apply it after `durahub hub unfreeze {name}`"
            )));
        }
        if plan.report.is_new {
            self.create_task_hub(name, false).await?;
        }
        let executed = Box::pin(self.execute(name, &plan, new_schedules)).await;
        let warnings = executed.map_err(|status| {
            let text =
                format!("the file may be applied in part; apply it again: {}", status.message());
            ErrorReason::of(&status).error(text)
        })?;
        plan.report.warnings.extend(warnings);
        Ok(plan.report)
    }

    pub async fn export_file(&self, name: &str) -> Result<String, Status> {
        let hub = self.existing_hub(name).await?;
        let (entries, _) = self.stored_entries(name, &hub, |_| true).await?;
        Ok(entries::to_toml(name, &entries))
    }

    pub(crate) async fn existing_hub(&self, name: &str) -> Result<HubRecord, Status> {
        let not_found =
            || ErrorReason::HubNotFound.error(format!("Task hub not found: {name:.200}"));
        self.read_hub(name).await?.ok_or_else(not_found)
    }

    /// Compares a file with its task hub, and changes nothing.
    ///
    /// For example, the file shortens the retention and lacks a schedule. The plan has one change with its deletions, and only lists
    /// the schedule.
    async fn plan(&self, name: &str, file: &own::TaskHubFile) -> Result<Plan, Status> {
        check_hub_name(name)
            .map_err(|remedy| Status::invalid_argument(format!("taskhub: {remedy}")))?;
        let (api, text) = (self.clone(), file.text.clone());
        let read =
            run_blocking(move || read::read(&api, &text)).await.ok_or_else(stopping_status)?;
        let (mut new, warnings) = read.map_err(Status::invalid_argument)?;
        let hub = self.read_hub(name).await?;
        let (old, limits) = match &hub {
            Some(hub) => {
                self.stored_entries(name, hub, |at| file.prunes || new.contains_key(at)).await?
            }
            None => Default::default(),
        };
        omissions::complete(&mut new, &old).map_err(Status::invalid_argument)?;
        // Without `--prune`, an entry that the file lacks stays, and so it counts towards the limits.
        let mut not_in_file = Vec::new();
        for (at, entry) in &old {
            if !file.prunes && !new.contains_key(at) {
                not_in_file.push(at.to_string());
                new.insert(at.clone(), entry.clone());
            }
        }
        let mut plan = self.plan_between(name, hub.is_none(), &old, &new, &limits).await?;
        plan.report = Report { not_in_file, warnings, ..plan.report };
        Ok(plan)
    }

    /// `limits` are the stored ones, with their pauses.
    pub(super) async fn plan_between(
        &self,
        name: &str,
        is_new: bool,
        old: &Entries,
        new: &Entries,
        limits: &[own::Limit],
    ) -> Result<Plan, Status> {
        let mut plan = Plan::between(old, new);
        check_numbers(new, plan.limits_after(limits))?;

        let defaults = self.0.settings.policy.get().retention;
        let mut deletions =
            deletions::between(&entries::settings_of(old), &entries::settings_of(new), defaults);
        // An empty task hub has nothing to lose.
        if is_new || (!deletions.is_empty() && self.has_no_data(name).await?) {
            deletions.clear();
        }
        plan.report = Report { task_hub: name.to_owned(), is_new, deletions, ..plan.report };
        Ok(plan)
    }

    /// Returns the entries except the schedules, and the limits with their pauses.
    pub(super) async fn stored_rules(
        &self,
        name: &str,
        hub: &HubRecord,
    ) -> Result<(Entries, Vec<own::Limit>), Status> {
        let settings = TaskHub::of(name, hub, &self.0.settings.policy.get()).settings;
        let limits: Vec<_> =
            self.stored_limits(hub.id).await?.into_iter().map(|it| it.settings).collect();
        Ok((entries::of_stored(settings, limits.iter().cloned()), limits))
    }

    /// Like [`Api::stored_rules`], with the schedules.
    ///
    /// Each schedule needs a read of its own, and apps can create thousands. So its entry is empty unless it `is_needed`.
    async fn stored_entries(
        &self,
        name: &str,
        hub: &HubRecord,
        is_needed: impl Fn(&EntryName) -> bool,
    ) -> Result<(Entries, Vec<own::Limit>), Status> {
        let (mut entries, limits) = self.stored_rules(name, hub).await?;
        let mut after = String::new();
        loop {
            let page = self.list_schedules(hub.id, &after, PAGE_MAX).await?;
            for schedule in page.items {
                let at = Section::Schedules.entry(&schedule.name);
                let spec = match is_needed(&at) {
                    true => unless_missing(self.get_schedule(hub.id, &at.name).await)?
                        .and_then(|it| it.spec),
                    false => None,
                };
                // Older versions have stored cron expressions as they were typed.
                entries.entry(at).or_default().schedule =
                    spec.map(|it| cron::normalize(it.clone()).unwrap_or(it));
            }
            let Some(next) = page.next else { return Ok((entries, limits)) };
            after = next;
        }
    }

    async fn has_no_data(&self, name: &str) -> Result<bool, Status> {
        let hub = self.view(name, false).await?;
        let instances = Box::pin(hub.count("", "")).await?;
        let entities = Box::pin(hub.entities("", "", 1)).await?;
        let is_complete = instances.next.is_none() && entities.next.is_none();
        Ok(is_complete && instances.count == 0 && entities.items.is_empty())
    }

    /// Returns warnings. A deadline must find its handler, and a run of a schedule all rules, which gives the order.
    pub(super) async fn execute(
        &self,
        name: &str,
        plan: &Plan,
        new_schedules: NewSchedules,
    ) -> Result<Vec<String>, Status> {
        let (hub, mut warnings) = (self.view(name, false).await?, Vec::new());
        if !plan.settings.is_empty() {
            warnings = self.set_settings(name, &plan.settings).await?;
        }
        if let [first, further @ ..] = &plan.limits[..] {
            let command = SetLimit {
                hub_name: name.to_owned(),
                limit: first.clone(),
                keeps_pause: true,
                further_limits: further.to_vec(),
            };
            let mut uncounted = Box::pin(hub.uncounted_work(&plan.limits)).await?;
            self.propose_limits(hub.id, command).await?;
            let limits = hub.limits().await?;
            // A paused limit stays paused, and gets its warning when it resumes.
            for paused in limits.iter().filter(|it| it.is_paused) {
                uncounted.retain(|it| !it.limit.has_same_target(&paused.stored()));
            }
            warnings.extend(uncounted.iter().map(ToString::to_string));
            warnings.extend(limits.into_iter().filter_map(|it| it.warning));
            let deadlines = plan
                .limits
                .iter()
                .filter(|it| it.deadline_milliseconds.is_some_and(|time| time > own::Limit::NEVER));
            warnings.extend(deadlines.filter_map(|it| hub.missing_handler(&it.name, true)));
        }
        for (name, spec) in plan.schedules.iter().cloned() {
            if spec.is_some() {
                let is_paused = new_schedules == NewSchedules::Paused;
                let request = own::PutScheduleRequest { name, spec, revision: None, is_paused };
                self.put_schedule(hub.id, request).await?;
            } else if let Some(old) = unless_missing(self.get_schedule(hub.id, &name).await)? {
                unless_missing(self.delete_schedule(hub.id, &name).await)?;
                warnings.extend(old.is_paused.then(|| {
                    format!(
                        "the deleted schedule {name} was paused; if a file adds it again, it runs"
                    )
                }));
            }
        }
        Ok(warnings)
    }
}

fn check_numbers(entries: &Entries, limits: usize) -> Result<(), Status> {
    let settings = entries::settings_of(entries);
    let numbers = [
        ("limits", limits, LIMITS_MAX),
        ("handlers", settings.keys().filter_map(|it| handlers::split(it)).count(), HANDLERS_MAX),
        ("idle times", IdleRules::of(&settings).count(), RULES_MAX),
    ];
    match numbers.into_iter().find(|(_, count, most)| count > most) {
        Some((what, count, most)) => Err(ErrorReason::LimitReached.error(format!(
            "the task hub would have {count} {what}, but it can have {most}; \
             combine names with *, or remove old entries with `hub apply --prune`"
        ))),
        None => Ok(()),
    }
}
