//! The running work that a new limit does not count.
//!
//! Say that three imports run, and an operator limits them to three. Work gets its permit only when it starts, so six can run.

use std::collections::BTreeMap;
use std::fmt;

use durahub_engine::state::NamePattern;
use durahub_proto::own::{self, WorkKind};
use durahub_proto::peer::NamesOf;
use futures::FutureExt as _;
use tokio::time::timeout;
use tonic::Status;

use super::limits::REPORT_TIME;
use crate::model::{HubView, InstanceStatus, ItemKind, OTHER_NAMES, StatusCounts, excerpt};

/// Running work that has no permit of a limit. Its text is a warning for people.
pub struct UncountedWork {
    pub limit: own::Limit,
    pub count: u64,
    /// False if there may be more, for example because a node has not answered.
    is_complete: bool,
}

impl fmt::Display for UncountedWork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (one, many) = match self.limit.kind() {
            WorkKind::Orchestrator => ("orchestration", "orchestrations"),
            WorkKind::Activity => ("activity", "activities"),
            WorkKind::Entity => ("entity", "entities"),
        };
        let at_least = if self.is_complete { "" } else { "at least " };
        let work = match self.count {
            0 => format!("any {many} that are"),
            1 => format!("{at_least}1 {one} that is"),
            count => format!("{at_least}{count} {many} that are"),
        };
        write!(
            f,
            "the limit of {} does not count {work} already running, so more than its number can run until this work ends",
            excerpt(&self.limit.name)
        )
    }
}

/// The running work of one kind.
#[derive(Default)]
struct RunningWork {
    /// The names are in lower case. [`OTHER_NAMES`] has the rest of a long list.
    by_name: Vec<(String, u64)>,
    has_all_nodes: bool,
}

impl RunningWork {
    fn uncounted_by(&self, limit: &own::Limit, permits: u64) -> UncountedWork {
        let pattern = limit.name.to_lowercase();
        let mut running = 0;
        let mut is_complete = self.has_all_nodes;
        for (name, count) in &self.by_name {
            if NamePattern(&pattern).matches(name) {
                running += count;
            } else if name == OTHER_NAMES && *count > 0 {
                is_complete = false;
            }
        }
        UncountedWork { limit: limit.clone(), count: running.saturating_sub(permits), is_complete }
    }
}

impl HubView {
    /// Returns the work that these limits would not count. Call it before they are stored: afterwards, the permits of work
    /// that has not begun would hide the work without a permit.
    ///
    /// Only a limit that gets a number or resumes has an entry. Otherwise its permits change all the time, and cannot be
    /// compared with the running work. A pause must not wait for other nodes.
    pub(crate) async fn uncounted_work(
        &self,
        limits: &[own::Limit],
    ) -> Result<Vec<UncountedWork>, Status> {
        let has_places = |limit: &own::Limit| limit.concurrent.is_some_and(|places| places > 0);
        let stored = self.api.stored_limits(self.id).await?;
        let mut by_kind = BTreeMap::<WorkKind, Vec<_>>::new();
        for limit in limits.iter().filter(|it| has_places(it)) {
            let permits = match stored.iter().find(|it| it.settings.has_same_target(limit)) {
                Some(old) if has_places(&old.settings) => continue,
                Some(old) => self.api.count_running(self.id, old).await,
                None => 0,
            };
            by_kind.entry(limit.kind()).or_default().push((limit, permits));
        }
        let mut all = Vec::new();
        for (kind, limits) in by_kind {
            let running = timeout(REPORT_TIME, self.running_work(kind).boxed()).await;
            let running = running.unwrap_or_default();
            all.extend(limits.iter().map(|(limit, permits)| running.uncounted_by(limit, *permits)));
        }
        all.retain(|it| it.count > 0 || !it.is_complete);
        Ok(all)
    }

    async fn running_work(&self, kind: WorkKind) -> RunningWork {
        match kind {
            WorkKind::Orchestrator => self.running_orchestrations().await.unwrap_or_default(),
            WorkKind::Activity => self.running_items(ItemKind::Activity).await,
            WorkKind::Entity => self.running_items(ItemKind::Entity).await,
        }
    }

    async fn running_orchestrations(&self) -> Result<RunningWork, Status> {
        let counts = self.counts().await?;
        // A suspended orchestration needs no new permit to go on.
        let begun =
            |it: &StatusCounts| it.of(InstanceStatus::Running) + it.of(InstanceStatus::Suspended);
        let mut by_name: Vec<_> =
            counts.by_name.iter().map(|(name, it)| (name.to_lowercase(), begun(it))).collect();
        let named: u64 = by_name.iter().map(|(_, count)| count).sum();
        by_name.push((OTHER_NAMES.to_owned(), begun(&counts.total).saturating_sub(named)));
        Ok(RunningWork { by_name, has_all_nodes: true })
    }

    async fn running_items(&self, kind: ItemKind) -> RunningWork {
        let request = NamesOf { name: None, has_open_items: true };
        let reports = self.api.0.dispatch.leaders().name_reports(self.id, &request).await;
        let has_all_nodes = reports.iter().all(|(_, report)| report.is_some());
        let figures = reports.into_iter().filter_map(|(_, report)| report).flat_map(|it| it.names);
        let of_kind = figures.filter(|it| it.kind == kind as u32);
        let by_name = of_kind.map(|it| (it.name.to_lowercase(), it.running)).collect();
        RunningWork { by_name, has_all_nodes }
    }
}
