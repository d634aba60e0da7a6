//! The list of connected workers, and the work that none of them accepts, for operators.

use std::collections::{HashMap, HashSet};

use durahub_proto::own;
use durahub_proto::peer::{ConnectedWorker, WorkerReport};
use prost::Message as _;
use tonic::{Response, Status};

use crate::admission::throttle::RequestReservation;
use crate::api::{Api, SEND_LIMIT};
use crate::engine::HubId;
use crate::engine::time::timestamp;

/// Maximum size of the worker list in a response, in bytes. The rest of the response lists work that no worker accepts.
const WORKERS_BYTES: usize = SEND_LIMIT / 2;
/// Maximum number of entries in the list of work that no worker accepts.
const UNCLAIMED_MAX: usize = 200;

impl Api {
    /// Returns the workers of a task hub at all nodes, and the waiting work that no connected worker accepts.
    pub(crate) async fn list_workers(
        &self,
        hub: HubId,
        reservation: &RequestReservation,
    ) -> Result<Response<own::ListWorkersResponse>, Status> {
        let reserved = self.reserve_response(reservation).await?;
        // A freeze waits for this number, and a new leader first reports none of its leases.
        let is_complete = !self.is_frozen(hub) || self.count_work_items(hub).await.is_ok();
        let reports = self.0.dispatch.leaders().worker_reports(hub, Default::default()).await;
        let mut response = merge(reports);
        if !is_complete {
            response.running_items = None;
        }
        Ok(reserved.respond(response))
    }
}

/// Merges the reports of all nodes. The leaders on several nodes can send work to the same worker.
pub(crate) fn merge(reports: Vec<(u64, Option<WorkerReport>)>) -> own::ListWorkersResponse {
    let mut response = own::ListWorkersResponse::default();
    let (mut workers, mut unclaimed) = (Vec::new(), Vec::new());
    let mut leased: HashMap<(u64, u64), [u32; 3]> = HashMap::new();
    let mut silent = HashSet::new();
    for (node, report) in reports {
        let Some(report) = report else {
            response.missing_nodes.push(node);
            continue;
        };
        *response.running_items.get_or_insert(0) +=
            report.queues.iter().map(|it| it.leased).sum::<u64>();
        workers.extend(report.workers.into_iter().map(|worker| (node, worker)));
        for load in report.loads {
            silent.extend(load.is_silent.then_some((load.run, load.stream)));
            let sum = leased.entry((load.run, load.stream)).or_default();
            sum.iter_mut().zip(load.leased).for_each(|(sum, count)| *sum += count);
        }
        unclaimed.extend(report.unclaimed);
    }
    workers.sort_by(|(_, a), (_, b)| (&a.name, &a.address).cmp(&(&b.name, &b.address)));
    let mut bytes = 0;
    for (node, worker) in workers {
        let used = leased.get(&(worker.run, worker.stream)).copied().unwrap_or_default();
        let is_silent = silent.contains(&(worker.run, worker.stream));
        let worker = worker_response(node, worker, used, is_silent);
        bytes += worker.encoded_len();
        if bytes <= WORKERS_BYTES {
            response.workers.push(worker);
        } else {
            response.omitted_workers += 1;
        }
    }
    // Several leaders can have work with the same name.
    let mut groups: HashMap<_, (u64, i64)> = HashMap::new();
    for group in unclaimed {
        let key = (group.kind, group.name, group.version);
        let (waiting, since) = groups.entry(key).or_insert((0, group.since));
        (*waiting, *since) = (*waiting + group.waiting, group.since.min(*since));
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by(|(a, (_, a_since)), (b, (_, b_since))| (a_since, a).cmp(&(b_since, b)));
    let groups = groups.into_iter().take(UNCLAIMED_MAX);
    response.unclaimed = groups
        .map(|((kind, name, version), (waiting, since))| own::UnclaimedWork {
            kind: kind.try_into().unwrap_or_default(),
            name,
            version,
            waiting,
            since: Some(timestamp(since)),
        })
        .collect();
    response
}

fn worker_response(
    node: u64,
    worker: ConnectedWorker,
    used: [u32; 3],
    is_silent: bool,
) -> own::Worker {
    let slots = |kind: usize| {
        Some(own::Slots {
            used: used[kind],
            total: worker.capacity.get(kind).copied().unwrap_or_default(),
            is_filtered: worker.accepted.get(kind).is_some_and(|it| !it.all),
            names: worker.accepted.get(kind).map_or_else(Vec::new, |it| it.names.clone()),
        })
    };
    own::Worker {
        orchestrators: slots(0),
        activities: slots(1),
        entities: slots(2),
        node,
        is_silent,
        connected: Some(timestamp(worker.connected)),
        name: worker.name,
        address: worker.address,
        sdk: worker.sdk,
        identity: worker.identity,
    }
}

#[cfg(test)]
mod tests {
    use durahub_proto::peer::{StreamLoad, UnclaimedItems};

    use super::*;

    #[test]
    fn reports_of_several_nodes_are_merged() {
        let worker = |name: &str, stream| ConnectedWorker {
            run: 1,
            stream,
            name: name.into(),
            capacity: vec![10, 20, 30],
            ..Default::default()
        };
        let load = |stream, leased: [u32; 3]| StreamLoad {
            run: 1,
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
        let merged = merge(vec![(1, Some(first)), (2, Some(second)), (3, None)]);
        let names: Vec<_> = merged.workers.iter().map(|it| (it.name.as_str(), it.node)).collect();
        assert_eq!(names, [("a", 1), ("b", 1)]);
        let b = merged.workers[1].clone();
        let slots = [b.orchestrators, b.activities, b.entities].map(Option::unwrap_or_default);
        assert_eq!(slots.map(|slots| (slots.used, slots.total)), [(2, 10), (2, 20), (4, 30)]);
        assert_eq!(merged.missing_nodes, [3]);
        assert_eq!((merged.unclaimed.len(), merged.unclaimed[0].waiting), (1, 7));
        assert_eq!(merged.unclaimed[0].since.map(|time| time.seconds), Some(1));
    }
}
