//! Decides whether the limits of a task hub let the leader send an item now.

use std::collections::BTreeMap;
use std::sync::Arc;

use durahub_engine::state::{CounterKey, PermitKey, WorkLimit, WorkLimits, entity_name};
use durahub_engine::{ActionKey, HubId, InstanceKey, View, read};
use durahub_proto::own;

use super::{Limiter, PermitState};
use crate::dispatch::queue::{Assignment, Cause, LimitQueueKey, WorkKey, WorkKind};

/// The current work of a queued item, and the limits that apply to this work.
pub(crate) struct LimitedWork {
    key: PermitKey,
    /// In lower case.
    name: String,
    revision: u64,
    counters: Vec<CounterKey>,
}

impl LimitedWork {
    /// Returns `None` if the item needs no permit.
    pub(crate) fn read(
        view: &dyn View,
        hub: HubId,
        item: &WorkKey,
        limits: &WorkLimits,
    ) -> Option<LimitedWork> {
        let kind = item.kind().into();
        limits
            .limits
            .iter()
            .find(|it| it.settings.kind() == kind && it.settings.needs_permits())?;
        let key = current_permit_key(view, hub, item)?;
        let at = InstanceKey::new(hub, &**item.instance());
        let mut ancestors = None;
        let (name, tags) = match *item {
            WorkKey::Turn { .. } => {
                // An orchestration needs its permit for the first turn, and for the first turn after a repair.
                let record = read::head(view, &at)
                    .filter(|it| !it.has_run() || it.repair().is_rewinding())?;
                ancestors = record.ancestors().cloned();
                (record.name().to_owned(), record.tags().clone())
            }
            WorkKey::Activity { generation, number, .. } => {
                let mut tags =
                    read::head(view, &at).map(|it| it.tags().clone()).unwrap_or_default();
                let task = read::task(view, &ActionKey { at, generation, number })?;
                tags.extend(task.tags);
                (task.name, tags)
            }
            WorkKey::Entity { .. } => (entity_name(&at.instance)?.to_owned(), BTreeMap::new()),
        };
        let name = name.to_lowercase();
        let counter = |limit: &WorkLimit| {
            let tag = Some(&limit.settings.per_tag).filter(|tag| !tag.is_empty());
            let value = tag.and_then(|tag| tags.get(tag)).cloned().unwrap_or_default();
            CounterKey { limit: limit.id, value }
        };
        // An instance keeps its permit until it is undone, so its compensation runs under this permit.
        let is_needed = |WorkLimit { settings, .. }: &&WorkLimit| {
            let has_places = settings.concurrent.is_some_and(|places| places > 0);
            !(has_places
                && ancestors.as_ref().is_some_and(|it| it.may_block_compensation(&settings.name)))
        };
        let counters: Vec<_> =
            limits.matching(kind, &name).filter(is_needed).map(counter).collect();
        (!counters.is_empty()).then_some(LimitedWork {
            key,
            name,
            revision: limits.revision,
            counters,
        })
    }
}

/// Returns the key that a permit for the current work of an item has. `None` if the work is over.
pub(super) fn current_permit_key(view: &dyn View, hub: HubId, item: &WorkKey) -> Option<PermitKey> {
    let at = InstanceKey::new(hub, &**item.instance());
    let (generation, number) = match *item {
        WorkKey::Turn { .. } => {
            (read::head(view, &at).filter(|record| !record.is_terminal())?.created() as u64, 0)
        }
        WorkKey::Activity { generation, number, .. } => {
            read::task(view, &ActionKey { at: at.clone(), generation, number })?;
            (generation, number)
        }
        WorkKey::Entity { .. } => (read::entity(view, &at)?.version, 0),
    };
    let kind = own::WorkKind::from(item.kind()).into();
    Some(PermitKey { hub, instance: at.instance, kind, generation, number })
}

/// Returns the item that a permit belongs to.
pub(super) fn item_of(permit: &PermitKey) -> WorkKey {
    let (instance, generation, number) =
        (permit.instance.as_str().into(), permit.generation, permit.number);
    match permit.kind() {
        own::WorkKind::Orchestrator => WorkKey::Turn { instance },
        own::WorkKind::Activity => WorkKey::Activity { instance, generation, number },
        own::WorkKind::Entity => WorkKey::Entity { instance },
    }
}

impl Limiter {
    /// Returns true if the item has a permit. Otherwise ends the item's lease, and lets the item wait.
    pub(in crate::dispatch) fn use_permit(&self, to: &Assignment, work: LimitedWork) -> bool {
        let LimitedWork { key, name, revision, counters } = work;
        let (hub, kind) = (key.hub, to.key.kind());
        let partition = self.partitions.of(hub, &key.instance);
        let Some(permits) = self.permits_of(partition) else {
            self.queues.with_hub(hub, |it| it.end_delivery(&to.key, to.lease, Cause::DEFERRED));
            return false;
        };
        // The table stays locked until the item waits in its queue. Otherwise the keeper could miss the item.
        let (table, item) = (&mut *permits.table.lock(), (hub, to.key.clone()));
        let (partition, is_loaded) = (partition.id().0, table.is_loaded);
        let queue = match table.permits.get_mut(&item) {
            None if is_loaded => {
                LimitQueueKey { partition, kind, revision, counters, name, priority: to.priority }
            }
            Some(permit) if permit.key == key => match &permit.state {
                PermitState::InUse if kind == WorkKind::Turn => return true,
                PermitState::Unused(queue)
                    if (queue.revision, &queue.counters) == (revision, &counters) =>
                {
                    let is_running = kind == WorkKind::Turn
                        || self
                            .queues
                            .with_hub(hub, |it| it.leases.attach_permit(&to.key, Some(to)));
                    permit.state = if is_running { PermitState::InUse } else { PermitState::Free };
                    if permit.grace.is_none() {
                        table.permits.remove(&item);
                    }
                    permits.wake_keeper();
                    return is_running;
                }
                _ => LimitQueueKey::parked(partition, kind),
            },
            _ => LimitQueueKey::parked(partition, kind),
        };
        let queue = Arc::new(queue);
        self.queues.with_hub(hub, |it| it.set_aside(to, queue.clone()));
        permits.waiting.lock().add((hub, queue));
        permits.wake_keeper();
        false
    }
}
