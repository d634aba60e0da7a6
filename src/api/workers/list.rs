//! The list of connected workers, and the work that none of them accepts, for operators.

use std::collections::{BTreeSet, HashMap, HashSet};

use durahub_proto::peer::{ConnectedWorker, UnclaimedItems, WorkerReport};
use prost::Message as _;

use crate::model::{
    HubView, ItemKind, Slots, Time, UnclaimedName, Work, Worker, excerpt, similar_name,
};

/// Maximum size of the listed workers, in bytes.
const WORKERS_BYTES: usize = 2 << 20;
/// Maximum number of entries in the list of work that no worker accepts.
const UNCLAIMED_MAX: usize = 200;
/// Number of these entries for which the node looks for a similar name.
const SUGGESTIONS_MAX: usize = 10;

impl HubView {
    pub async fn work(&self) -> Work {
        // A freeze waits for the number of running items, and a new leader first reports none of its leases.
        let is_complete =
            !self.api.is_frozen(self.id) || self.api.count_work_items(self.id).await.is_ok();
        let work =
            merge(&self.api.0.dispatch.leaders().worker_reports(self.id, Default::default()).await);
        Work { running_items: work.running_items.filter(|_| is_complete), ..work }
    }
}

/// Merges the reports of all nodes. The leaders on several nodes can send work to the same worker.
pub(super) fn merge(reports: &[(u64, Option<WorkerReport>)]) -> Work {
    let mut work = Work::default();
    let (mut workers, mut unclaimed) = (Vec::new(), Vec::new());
    let mut leased: HashMap<(u64, u64), [u32; 3]> = HashMap::new();
    let mut silent = HashSet::new();
    for (node, report) in reports {
        let Some(report) = report else {
            work.missing_nodes.push(*node);
            continue;
        };
        *work.running_items.get_or_insert(0) +=
            report.queues.iter().map(|it| it.leased).sum::<u64>();
        workers.extend(report.workers.iter().map(|worker| (*node, worker)));
        for load in &report.loads {
            silent.extend(load.is_silent.then_some((load.boot_id, load.stream)));
            let sum = leased.entry((load.boot_id, load.stream)).or_default();
            sum.iter_mut().zip(&load.leased).for_each(|(sum, count)| *sum += count);
        }
        unclaimed.extend(&report.unclaimed);
    }
    workers.sort_by_key(|(_, worker)| (&worker.name, &worker.address));
    let mut bytes = 0;
    for (node, worker) in workers {
        bytes += worker.encoded_len();
        if bytes > WORKERS_BYTES {
            work.omitted_workers += 1;
            continue;
        }
        let used = leased.get(&(worker.boot_id, worker.stream)).copied().unwrap_or_default();
        let is_silent = silent.contains(&(worker.boot_id, worker.stream));
        work.workers.push(describe(node, worker, used, is_silent));
    }
    Work { unclaimed: merge_unclaimed(unclaimed, &work.workers), ..work }
}

fn describe(node: u64, worker: &ConnectedWorker, used: [u32; 3], is_silent: bool) -> Worker {
    let slots = |kind: usize| Slots {
        used: used[kind],
        total: worker.capacity.get(kind).copied().unwrap_or_default(),
        names: worker.accepted.get(kind).filter(|it| !it.all).map(|it| it.names.clone()),
    };
    Worker {
        name: excerpt(if worker.name.is_empty() { &worker.address } else { &worker.name })
            .to_owned(),
        address: worker.address.clone(),
        sdk: excerpt(&worker.sdk).to_owned(),
        identity: worker.identity.clone(),
        node,
        is_silent,
        connected_at: Time(worker.connected),
        slots: ItemKind::ALL.map(|kind| (kind, slots(kind as usize))).into(),
    }
}

/// Several leaders can have work with the same name. The oldest work comes first.
fn merge_unclaimed(mut parts: Vec<&UnclaimedItems>, workers: &[Worker]) -> Vec<UnclaimedName> {
    parts.sort_by_key(|it| (it.since, it.kind, &it.name, &it.version));
    let mut waiting = HashMap::<_, u64>::new();
    for part in &parts {
        *waiting.entry((part.kind, &part.name, &part.version)).or_default() += part.waiting;
    }
    let oldest = parts
        .iter()
        .filter_map(|it| Some((it, waiting.remove(&(it.kind, &it.name, &it.version))?)));
    let describe = |(index, (oldest, waiting)): (usize, (&&UnclaimedItems, u64))| {
        let kind = ItemKind::from_number(oldest.kind);
        let accepted =
            workers.iter().filter_map(|worker| worker.slots[&kind].names.as_ref()).flatten();
        UnclaimedName {
            kind,
            similar_name: (index < SUGGESTIONS_MAX)
                .then(|| similar_name(&oldest.name, BTreeSet::from_iter(accepted)))
                .flatten(),
            name: if oldest.written_name.is_empty() { &oldest.name } else { &oldest.written_name }
                .clone(),
            version: oldest.version.clone(),
            waiting,
            since: Time(oldest.since),
            instance_id: oldest.instance.clone(),
        }
    };
    oldest.take(UNCLAIMED_MAX).enumerate().map(describe).collect()
}

#[cfg(test)]
mod tests {
    use durahub_proto::peer::StreamLoad;

    use super::*;

    #[test]
    fn reports_of_several_nodes_are_merged() {
        let worker = |name: &str, stream| ConnectedWorker {
            boot_id: 1,
            stream,
            name: name.into(),
            capacity: vec![10, 20, 30],
            ..Default::default()
        };
        let load = |stream, leased: [u32; 3]| StreamLoad {
            boot_id: 1,
            stream,
            leased: leased.into(),
            is_silent: false,
        };
        let work = |waiting, since| UnclaimedItems {
            kind: 1,
            name: "charge".into(),
            waiting,
            since,
            ..Default::default()
        };
        let first = WorkerReport {
            workers: vec![worker("b", 1), worker("a", 2)],
            loads: vec![load(1, [1, 2, 0])],
            unclaimed: vec![work(3, 2_000_000_000)],
            ..Default::default()
        };
        let second = WorkerReport {
            workers: Vec::new(),
            loads: vec![load(1, [1, 0, 4])],
            unclaimed: vec![work(4, 1_000_000_000)],
            ..Default::default()
        };
        let merged = merge(&[(1, Some(first)), (2, Some(second)), (3, None)]);
        let names: Vec<_> = merged.workers.iter().map(|it| (it.name.as_str(), it.node)).collect();
        assert_eq!(names, [("a", 1), ("b", 1)]);
        let slots = merged.workers[1].slots.values().map(|it| (it.used, it.total));
        assert_eq!(Vec::from_iter(slots), [(2, 10), (2, 20), (4, 30)]);
        assert_eq!(merged.missing_nodes, [3]);
        assert_eq!((merged.unclaimed.len(), merged.unclaimed[0].waiting), (1, 7));
        assert_eq!(merged.unclaimed[0].since, Time(1_000_000_000));
    }
}
