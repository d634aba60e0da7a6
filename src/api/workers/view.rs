//! The state of dispatch in a task hub, from the memory of all nodes: workers, waiting work, and refused names.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use durahub_proto::peer;
use durahub_runtime::dispatch::filter_advice;
use durahub_runtime::dispatch::requests::worker_reports::NAMES_MAX;
use durahub_runtime::policy::refusals::refused_kind;
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use super::list::merge;
use crate::model::{HubView, Instance, MINUTE, Point, Time};

/// Time for which all pages share one report.
const LIFETIME: Duration = Duration::from_millis(250);

/// Kind of a work item.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "camelCase")]
pub enum ItemKind {
    Orchestrator,
    Activity,
    Entity,
}

impl ItemKind {
    pub const ALL: [ItemKind; 3] = [ItemKind::Orchestrator, ItemKind::Activity, ItemKind::Entity];

    pub fn name(self) -> &'static str {
        ["orchestrator", "activity", "entity"][self as usize]
    }

    /// The name of this kind in a limit.
    pub fn limit_name(self) -> &'static str {
        ["orchestration", "activity", "entity"][self as usize]
    }

    pub fn from_number(number: u32) -> ItemKind {
        ItemKind::ALL.get(number as usize).copied().unwrap_or(ItemKind::Activity)
    }
}

/// The workers of a task hub, and the work for them.
#[derive(Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Work {
    /// In the order of their names.
    pub workers: Vec<Worker>,
    /// Number of further workers, which the answer has no room for.
    pub omitted_workers: u32,
    /// The oldest work comes first.
    pub unclaimed: Vec<UnclaimedName>,
    /// Number of work items that wait for the result of a worker, even of one that has disconnected. In a frozen task hub, it is
    /// null while a leader does not know all its work.
    pub running_items: Option<u64>,
    /// Nodes that have not answered. The answer lacks their workers and their work.
    pub missing_nodes: Vec<u64>,
}

/// A connected worker.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Worker {
    /// The name that the worker has chosen, or its address.
    pub name: String,
    pub address: String,
    pub sdk: String,
    /// Name in the credentials of the worker.
    pub identity: String,
    /// The node to which the worker is connected.
    pub node: u64,
    pub connected_at: Time,
    /// The worker lets work expire, and answers nothing. It gets no work that another worker accepts.
    pub is_silent: bool,
    pub slots: BTreeMap<ItemKind, Slots>,
}

/// The work items of one kind that a worker accepts.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Slots {
    pub used: u32,
    pub total: u32,
    /// The first 100 accepted names. Null if the worker has no work item filters, and so accepts all names.
    pub names: Option<Vec<String>>,
}

impl Worker {
    /// Whether the worker accepts work items with this name. Also true if the list of its names is incomplete.
    pub fn accepts(&self, kind: ItemKind, name: &str) -> bool {
        let Slots { total, names, .. } = &self.slots[&kind];
        *total > 0
            && names.as_ref().is_none_or(|names| {
                names.len() >= NAMES_MAX || names.iter().any(|it| it.eq_ignore_ascii_case(name))
            })
    }
}

/// The work items of one kind in a task hub.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Backlog {
    pub kind: ItemKind,
    /// Number of work items that wait for a worker.
    pub waiting: u64,
    /// Time since which the oldest work item has waited.
    pub since: Option<Time>,
    pub slots_used: u64,
    pub slots_total: u64,
    /// Number of work items that wait for a limit. `waiting` does not include them.
    pub limited: u64,
}

/// Waiting work items that no connected worker accepts.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct UnclaimedName {
    pub kind: ItemKind,
    pub name: String,
    pub version: String,
    pub waiting: u64,
    /// Time since which the oldest work item has waited.
    pub since: Time,
    /// Instance of the oldest work item.
    pub instance_id: String,
    /// The most similar name that a worker accepts.
    pub similar_name: Option<String>,
}

/// A name that a worker does not know.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct RefusedName {
    pub kind: ItemKind,
    pub name: String,
    pub worker: String,
    /// Number of refused work items.
    pub count: u64,
    pub last_at: Time,
    /// Instance of the last refused work item.
    pub instance_id: String,
    /// How a worker of this SDK gets only the names that it knows. The text is for people.
    pub remedy: &'static str,
}

/// The reports of all nodes about one task hub.
pub struct HubReport {
    pub workers: Vec<Worker>,
    pub backlog: [Backlog; 3],
    /// The oldest work comes first.
    pub unclaimed: Vec<UnclaimedName>,
    /// The newest refusal comes first.
    pub refused: Vec<RefusedName>,
    /// One entry for each name. The oldest activity comes first.
    pub overdue: Vec<peer::OverdueActivities>,
    pub harmful: Vec<peer::HarmfulItems>,
    /// Number of waiting work items, by the id of each limit that applies to them.
    pub limited: BTreeMap<u64, u64>,
    /// Names of activities and entities that have run recently, that wait, or that a worker accepts.
    pub known_names: Vec<String>,
    /// Rejected clients of all task hubs, newest first.
    pub rejected: Vec<peer::RejectedClient>,
    /// Nodes that have not answered. The report lacks their workers and their work.
    pub missing_nodes: Vec<u64>,
    pub last_five_minutes: Point,
}

impl HubReport {
    /// Returns the refusal that has most likely made an orchestration fail. `failed_step` is the name of its last failed
    /// step, and whether a worker has refused that step.
    pub fn refusal_of(
        &self,
        instance: &Instance,
        failed_step: Option<(&str, bool)>,
    ) -> Option<&RefusedName> {
        let own = instance.failure.as_ref().map(|it| {
            (
                instance.name.as_str(),
                refused_kind(&it.error_type, it.error_message.as_deref().unwrap_or_default())
                    .is_some(),
            )
        });
        let (name, _) = failed_step.into_iter().chain(own).find(|(_, is_refused)| *is_refused)?;
        let same_name =
            self.refused.iter().filter(|it| it.name == name && it.last_at >= instance.created_at);
        same_name.min_by_key(|it| it.instance_id != instance.instance_id)
    }
}

impl HubView {
    pub async fn report(&self) -> Result<Arc<HubReport>, Status> {
        self.shared().reports.get(self.id, async { Ok((self.read_report().await, LIFETIME)) }).await
    }

    /// Like [`HubView::report`], but always asks the nodes.
    pub async fn read_report(&self) -> HubReport {
        let request = peer::WorkersOf { period: MINUTE, from: Time::now().0 - 5 * MINUTE };
        let answers = self.api.0.dispatch.leaders().worker_reports(self.id, request).await;
        let Work { workers, unclaimed, missing_nodes, .. } = merge(&answers);
        let reports: Vec<_> = answers.into_iter().filter_map(|(_, report)| report).collect();

        let mut rejected: Vec<_> =
            reports.iter().flat_map(|it| &it.node).flat_map(|it| it.rejected.clone()).collect();
        rejected.sort_by_key(|client| Reverse(client.time));
        let mut limited = BTreeMap::new();
        for part in reports.iter().flat_map(|it| &it.limited) {
            *limited.entry(part.limit).or_default() += part.waiting;
        }
        let accepted =
            workers.iter().flat_map(|it| it.slots.values()).flat_map(|it| &it.names).flatten();
        let known_names: BTreeSet<_> = (reports.iter().flat_map(|it| &it.recent_names))
            .chain(accepted)
            .cloned()
            .chain(unclaimed.iter().map(|it| it.name.to_lowercase()))
            .collect();
        HubReport {
            limited,
            known_names: known_names.into_iter().collect(),
            backlog: ItemKind::ALL.map(|kind| backlog(kind, &reports, &workers)),
            unclaimed,
            refused: refused(&reports),
            overdue: overdue(&reports),
            harmful: harmful(&reports),
            last_five_minutes: Point::sum(request.from, reports.iter().flat_map(|it| &it.samples)),
            missing_nodes,
            rejected,
            workers,
        }
    }
}

fn backlog(kind: ItemKind, reports: &[peer::WorkerReport], workers: &[Worker]) -> Backlog {
    let queues = || reports.iter().filter_map(|report| report.queues.get(kind as usize));
    let slots = || workers.iter().map(|worker| &worker.slots[&kind]);
    let usable = slots().filter(|slots| slots.names.as_ref().is_none_or(|names| !names.is_empty()));
    Backlog {
        kind,
        waiting: queues().map(|queue| queue.waiting).sum(),
        limited: queues().map(|queue| queue.limited).sum(),
        since: queues().filter_map(|queue| queue.since).min().map(Time),
        slots_used: slots().map(|slots| u64::from(slots.used)).sum(),
        slots_total: usable.map(|slots| u64::from(slots.total)).sum(),
    }
}

fn overdue(reports: &[peer::WorkerReport]) -> Vec<peer::OverdueActivities> {
    let mut parts: Vec<_> = reports.iter().flat_map(|report| &report.overdue).collect();
    parts.sort_by_key(|part| part.since);
    let mut merged: Vec<peer::OverdueActivities> = Vec::new();
    for part in parts {
        match merged.iter_mut().find(|it| it.name == part.name) {
            Some(older) => older.count += part.count,
            None => merged.push(part.clone()),
        }
    }
    merged
}

fn harmful(reports: &[peer::WorkerReport]) -> Vec<peer::HarmfulItems> {
    let mut merged = BTreeMap::<_, peer::HarmfulItems>::new();
    for part in reports.iter().flat_map(|report| &report.harmful) {
        let entry = merged.entry((part.isolation, part.kind, &part.name));
        entry.and_modify(|it| it.count += part.count).or_insert_with(|| part.clone());
    }
    merged.into_values().collect()
}

fn refused(reports: &[peer::WorkerReport]) -> Vec<RefusedName> {
    let mut parts: Vec<_> = reports.iter().flat_map(|report| report.refused.clone()).collect();
    parts.sort_by_key(|part| Reverse(part.time));
    let mut merged: Vec<RefusedName> = Vec::new();
    for peer::RefusedName { worker, kind, name, count, time, instance, sdk } in parts {
        let kind = ItemKind::from_number(kind);
        match merged.iter_mut().find(|it| (it.kind, &it.name, &it.worker) == (kind, &name, &worker))
        {
            Some(newer) => newer.count += count,
            None => merged.push(RefusedName {
                kind,
                name,
                worker,
                count,
                last_at: Time(time),
                instance_id: instance,
                remedy: filter_advice(sdk.try_into().unwrap_or_default()),
            }),
        }
    }
    merged
}
