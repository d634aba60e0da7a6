//! Shows and changes the limits of a task hub.

use std::ops::RangeInclusive;

use durahub_proto::own;
use tonic::Status;

use super::{Api, propose, status};
use crate::engine::command::{Feature, SetLimit};
use crate::engine::{Command, read};
use crate::partition::state_machine::EngineView;

/// Allowed rates: about one start per day to a million per second.
const RATES: RangeInclusive<f64> = 0.000_01..=1_000_000.0;
/// One day, in milliseconds.
const GRACE_MAX: u64 = 86_400_000;
/// One second to one week, in milliseconds.
const LEASES: RangeInclusive<u64> = 1000..=7 * GRACE_MAX;
/// Number of counters that one read adds up. The metadata group applies no commands during a read.
const COUNTERS_AT_ONCE: usize = 1000;

impl Api {
    /// Adds, replaces or removes a limit. Returns all limits of the task hub.
    pub(crate) async fn set_limit(
        &self,
        hub_name: &str,
        limit: own::Limit,
    ) -> Result<own::ListLimitsResponse, Status> {
        self.check_limit(&limit).map_err(Status::invalid_argument)?;
        self.check_upgraded(Feature::Limits, "limits")?;
        if limit.lease().is_some() {
            self.check_upgraded(Feature::LeasesOfNames, "leases of activity names")?;
        }
        self.view(hub_name, false).await?;
        let command = SetLimit { hub_name: hub_name.to_owned(), limit: limit.clone() };
        propose(&self.0.metadata, Command::SetLimit(command)).await?;
        tracing::info!(hub = hub_name, kind = limit.kind_name(), %limit, lease_ms = limit.lease_milliseconds, "a limit of the task hub changed");
        let limits = self.list_limits(hub_name).await;
        // This node obeys the limit before it answers. The other nodes follow when they apply the command.
        self.0.dispatch.dispatcher.limiter.read_limits(&self.0.metadata);
        limits
    }

    pub(crate) async fn list_limits(
        &self,
        hub_name: &str,
    ) -> Result<own::ListLimitsResponse, Status> {
        let (hub, metadata) = (self.view(hub_name, false).await?.id, &self.0.metadata);
        let stored = metadata.read(|rows| read::work_limits(&EngineView(rows)).remove(&hub)).await;
        let mut limits = Vec::new();
        for limit in stored.map_err(status::from_cluster_error)?.unwrap_or_default().limits {
            let (mut running, mut last) = (0, None::<String>);
            loop {
                let (of, after) = ((hub, limit.id), last.as_deref());
                let mut counts = metadata.read_stale(|rows| {
                    read::running_counts(&EngineView(rows), of, after, COUNTERS_AT_ONCE)
                });
                running += counts.iter().map(|(_, count)| u64::from(*count)).sum::<u64>();
                let Some((value, _)) = counts.pop() else { break };
                last = Some(value);
                tokio::task::yield_now().await;
            }
            limits.push(own::LimitStatus { limit: Some(limit.settings), running });
        }
        Ok(own::ListLimitsResponse { limits })
    }

    fn check_limit(&self, limit: &own::Limit) -> Result<(), String> {
        self.limits().check_name("name", &limit.name)?;
        self.limits().check_name("perTag", &limit.per_tag)?;
        let problem = if own::WorkKind::try_from(limit.kind).is_err() {
            "kind: is unknown; use orchestrator, activity or entity"
        } else if limit.name.is_empty() {
            "name: is empty; set it to a name, or to a pattern such as charge-*"
        } else if limit.kind() == own::WorkKind::Entity && !limit.per_tag.is_empty() {
            "perTag: entities have no tags; remove this setting"
        } else if limit.per_second.is_some_and(|rate| !RATES.contains(&rate)) {
            "perSecond: is out of range; use 0.00001 to 1000000, or set concurrent to 0 to stop the work"
        } else if limit.grace_milliseconds > Some(GRACE_MAX) {
            "grace: is out of range; use at most one day"
        } else if limit.lease().is_some() && limit.kind() != own::WorkKind::Activity {
            "lease: only activities have one; use limits.orchestrator_lease or limits.entity_lease for other work"
        } else if limit.lease().is_some() && !limit.per_tag.is_empty() {
            "lease: is the same for all values of a tag; set it without perTag"
        } else if limit.lease_milliseconds.is_some_and(|lease| !LEASES.contains(&lease)) {
            "lease: is out of range; use one second to seven days"
        } else {
            return Ok(());
        };
        Err(problem.to_owned())
    }
}
