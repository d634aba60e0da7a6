//! Shows and changes the limits of a task hub.

use std::time::Duration;

use durahub_base::input::choice::most_similar;
use durahub_engine::command::SetLimit;
use durahub_engine::state::{NamePattern, WorkLimit, WorkLimits};
use durahub_engine::{Command, HubId, read};
use durahub_proto::own;
use durahub_runtime::partition::state_machine::EngineView;
use durahub_runtime::policy::retries;
use futures::FutureExt as _;
use tokio::time::timeout;
use tonic::Status;

use crate::model::{HubView, Limit, UncountedWork};
use crate::{Api, propose, status};

/// Maximum time that a list of limits waits for a read of other nodes.
pub(crate) const REPORT_TIME: Duration = Duration::from_secs(3);
/// Number of counters that one read adds up. The metadata group applies no commands during a read.
const COUNTERS_AT_ONCE: usize = 1000;

impl Api {
    /// Adds, replaces or removes a limit. Returns a warning about it.
    ///
    /// An operator can pause a name while a script changes its number. With `keeps_pause`, the change ends no such pause.
    pub(super) async fn store_limit(
        &self,
        hub: &HubView,
        mut limit: own::Limit,
        keeps_pause: bool,
    ) -> Result<Option<String>, Status> {
        self.check_limit(&limit).map_err(Status::invalid_argument)?;
        limit.resumes_with = limit.resumes_with.filter(|count| *count > 0 && limit.is_paused());
        let command = SetLimit {
            hub_name: hub.name.clone(),
            limit: limit.clone(),
            keeps_pause,
            ..Default::default()
        };
        let uncounted = hub.uncounted_work(std::slice::from_ref(&limit)).boxed().await?;
        self.propose_limits(hub.id, command).await?;
        let all = self.describe_limits(hub, Some(&limit), uncounted.first()).await?;
        Ok(all.into_iter().find(|it| it.stored().has_same_target(&limit)).and_then(|it| it.warning))
    }

    /// Stores limits that have passed their checks.
    pub(crate) async fn propose_limits(&self, hub: HubId, command: SetLimit) -> Result<(), Status> {
        let (hub_name, old) = (&command.hub_name, self.stored_limits(hub).await?);
        propose(&self.0.metadata, Command::SetLimit(command.clone())).await?;
        let mut changes_end_rules = false;
        for limit in [&command.limit].into_iter().chain(&command.further_limits) {
            let old = old.iter().find(|it| it.settings.has_same_target(limit));
            changes_end_rules |= limit.deadline() != old.and_then(|it| it.settings.deadline())
                || limit.once != old.and_then(|it| it.settings.once);
            tracing::info!(
                hub = hub_name,
                kind = limit.kind_name(),
                %limit,
                lease_ms = limit.lease_milliseconds,
                timeout_ms = limit.timeout_milliseconds,
                retry_for_ms = limit.retry_for_milliseconds,
                batch = limit.batch,
                deadline_ms = limit.deadline_milliseconds,
                once = limit.once,
                "a limit of the task hub changed"
            );
        }
        self.stored_limits(hub).await?;
        // This node obeys the limit before it answers. The other nodes follow when they apply the command.
        self.0.dispatch.read_limits(&self.0.metadata);
        // Other changes, such as a pause, must also work while a partition has no leader.
        if changes_end_rules {
            self.copy_end_rules(hub).await?;
        }
        Ok(())
    }

    pub(crate) async fn stored_limits(&self, hub: HubId) -> Result<Vec<WorkLimit>, Status> {
        let stored =
            self.0.metadata.read(|rows| read::work_limits(&EngineView(rows)).remove(&hub)).await;
        Ok(stored.map_err(status::from_cluster_error)?.unwrap_or_default().limits)
    }

    pub(crate) async fn stored_limit(
        &self,
        hub: HubId,
        target: &own::Limit,
    ) -> Result<Option<own::Limit>, Status> {
        let mut all = self.stored_limits(hub).await?.into_iter().map(|it| it.settings);
        Ok(all.find(|it| it.has_same_target(target)))
    }

    /// Counts the permits of a limit. One with `per_tag` has a counter for each value, so they are read in parts.
    pub(crate) async fn count_running(&self, hub: HubId, limit: &WorkLimit) -> u64 {
        let (mut running, mut last) = (0, None::<String>);
        loop {
            let mut counts = self.0.metadata.read_stale(|rows| {
                read::running_counts(
                    &EngineView(rows),
                    (hub, limit.id),
                    last.as_deref(),
                    COUNTERS_AT_ONCE,
                )
            });
            running += counts.iter().map(|(_, count)| u64::from(*count)).sum::<u64>();
            let Some((value, _)) = counts.pop() else { return running };
            last = Some(value);
            tokio::task::yield_now().await;
        }
    }

    /// Lists the limits with their running and waiting items, and warns of probable mistakes, such as a limit for `chrage`.
    /// `changed` is the limit that the caller has just set, and `uncounted` is the work that was running then.
    pub(super) async fn describe_limits(
        &self,
        view: &HubView,
        changed: Option<&own::Limit>,
        uncounted: Option<&UncountedWork>,
    ) -> Result<Vec<Limit>, Status> {
        let mut stored = self.stored_limits(view.id).await?;
        stored.sort_by_key(|it| {
            (it.settings.kind_name(), it.settings.name.clone(), it.settings.per_tag.clone())
        });
        // A partition without a leader must not hide the limits in an incident.
        let (report, counts) = tokio::join!(
            timeout(REPORT_TIME, view.read_report().boxed()),
            timeout(REPORT_TIME, view.counts().boxed())
        );
        let (report, counts) = (report.ok(), counts.ok().and_then(Result::ok));
        let orchestrators: Vec<_> = counts.unwrap_or_default().by_name.into_keys().collect();
        let rules = WorkLimits { limits: stored.clone(), ..Default::default() };
        let mut limits = Vec::new();
        for limit in stored {
            let running = self.count_running(view.id, &limit).await;
            let waiting =
                report.as_ref().and_then(|it| it.limited.get(&limit.id).copied()).unwrap_or(0);
            let known = match limit.settings.kind() {
                own::WorkKind::Orchestrator => &orchestrators[..],
                _ => report.as_ref().map_or(&[][..], |it| &it.known_names),
            };
            let is_changed = changed.is_some_and(|it| it.has_same_target(&limit.settings));
            let mut warnings = Vec::new();
            // An item that the limit counts proves that the name exists.
            if running + waiting == 0 {
                warnings.extend(unknown_name(&limit.settings.name, known, is_changed));
            }
            warnings.extend(uncounted.filter(|_| is_changed).map(UncountedWork::to_string));
            // Without a handler, a deadline ends an order and undoes nothing.
            let deadline = limit.settings.deadline_milliseconds;
            if is_changed && deadline.is_some_and(|time| time != own::Limit::NEVER) {
                warnings.extend(view.missing_handler(&limit.settings.name, true));
            }
            warnings.extend(unused_exceptions(&limit.settings, &rules));
            let warning = Some(warnings.join("; also, ")).filter(|it| !it.is_empty());
            limits.push(Limit::of(limit.settings, running, waiting, warning));
        }
        Ok(limits)
    }

    /// Returns a warning if no recent work has this name. A failed read must not fail the change that it follows.
    pub(crate) async fn warn_of_unknown_name(
        &self,
        hub_name: &str,
        kind: own::WorkKind,
        name: &str,
    ) -> Option<String> {
        let view = self.view(hub_name, false).await.ok()?;
        let known = match kind {
            own::WorkKind::Orchestrator => {
                let counts = timeout(REPORT_TIME, view.counts().boxed()).await.ok()?.ok()?;
                counts.by_name.into_keys().collect()
            }
            _ => timeout(REPORT_TIME, view.read_report().boxed()).await.ok()?.known_names,
        };
        unknown_name(name, &known, true)
    }

    /// Refuses an option that is out of range, or that would have no effect, such as the timeout of an entity.
    pub(crate) fn check_limit(&self, limit: &own::Limit) -> Result<(), String> {
        self.limits().check_name("name", &limit.name)?;
        self.limits().check_name("perTag", &limit.per_tag)?;
        super::limit_checks::first_problem(limit).map_or(Ok(()), |problem| Err(problem.to_owned()))
    }
}

/// Returns a warning if a limit names errors that nothing would retry anyway.
fn unused_exceptions(limit: &own::Limit, rules: &WorkLimits) -> Option<String> {
    let may_be_retried = match NamePattern(&limit.name).is_exact() {
        true => retries::time_of(rules, &limit.name).is_some(),
        false => retries::has_rule(rules),
    };
    (!limit.retry_except.is_empty() && !may_be_retried).then(|| {
        format!(
            "the server does not retry {}, so retry_except has no effect; set retry_for",
            limit.name
        )
    })
}

/// Returns a warning if the name of a limit matches no known name. Rare work can have a limit too, so without a sign of a
/// mistake, only the user who has changed the limit gets the warning.
fn unknown_name(name: &str, known: &[String], is_changed: bool) -> Option<String> {
    if name == "*" || known.iter().any(|it| NamePattern(name).matches(&it.to_lowercase())) {
        return None;
    }
    let advice = match most_similar(name, known.iter().map(String::as_str)) {
        _ if name.contains(',') => {
            "a limit has one name or pattern, so set one limit for each name".to_owned()
        }
        Some(similar) => format!("did you mean {similar}?"),
        None if is_changed => "check its spelling".to_owned(),
        None => return None,
    };
    Some(format!("no recent work has the name {name}; {advice}"))
}
