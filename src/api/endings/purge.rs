//! `PurgeInstances` deletes ended instances by id or by filter, with or without their children (contract section 2.11).
//!
//! A purge sends small commands to the partitions that store the instances. A purge by filter pauses between its
//! commands, so that the partitions have time for other work. If the client cancels the call, the purge stops after the
//! current command.
//!
//! A recursive purge first reads the whole tree of an instance. Then it purges the tree from the leaves to the root. If
//! the purge is interrupted, the root still exists and the client can repeat the call. A tree that contains a running
//! instance is not purged. If this instance is being terminated, a purge by id first waits for its end.
//!
//! A purge by filter skips what an unfinished compensation needs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use durahub_base::clock;
use durahub_cluster::GroupId;
use durahub_engine::command::{Purge, PurgeEntities, PurgeTarget, RequestKey};
use durahub_engine::read::{
    GetTreeNodes, ListFilter, ListInstances, ListOrder, TreeNode, TreeNodeRef,
};
use durahub_engine::state::{SkipReason, entity_id};
use durahub_engine::time::nanos;
use durahub_engine::{Command, HubId, ListCursor, Reply, is_entity};
use durahub_proto::wire::OrchestrationStatus::{Completed, Failed, Terminated};
use durahub_proto::wire::purge_instances_request::Request;
use durahub_proto::{ErrorReason, wire};
use durahub_runtime::partition::reader;
use durahub_runtime::partition::state_machine::Partition;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use tokio::time::Instant;
use tonic::Status;

use super::force_terminate::check_id_count;
use crate::instances::keyed_requests::with_key;
use crate::instances::list::{exclusive_end, statuses};
use crate::{Api, propose, read_partition, status, stopping_status};

/// Maximum number of instances that one command purges or one read examines.
const STEP: usize = 32;
/// Number of partitions that a purge by filter processes at the same time.
const PARTITIONS_AT_ONCE: usize = 2;
/// Maximum pause between two commands of a purge by filter.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Maximum time that a purge by id waits for the end of descendants that are being terminated.
const TERMINATION_TIMEOUT: Duration = Duration::from_secs(30);
/// The same for the instance itself, if the client asks for it.
const OWN_TERMINATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum polling interval while a purge waits for a termination.
const TERMINATION_PAUSE: Duration = Duration::from_millis(50);
/// Maximum number of purges by filter that run at the same time on this node. Further purges wait.
pub(crate) const FILTERS_AT_ONCE: usize = 2;

/// The descendant because of which a tree is not purged.
enum Kept {
    Active(String),
    Due { child: String, handler: String },
}

/// What a purge has done.
#[derive(Default)]
struct Purged {
    count: usize,
    /// Number of matches that an unfinished compensation needs.
    kept: usize,
    /// Whether the time limit has ended the purge early.
    is_cut_short: bool,
}

fn due_child(child: &str, handler: &str) -> Status {
    ErrorReason::WrongState.error(format!(
        "instanceId: the compensation of the child {child} is unfinished, and without this child, its parent could repeat its steps; \
         first repair, waive or purge its handler {handler}"
    ))
}

impl Api {
    pub async fn purge(
        &self,
        hub: HubId,
        request: wire::PurgeInstancesRequest,
        key: Option<RequestKey>,
    ) -> Result<wire::PurgeInstancesResponse, Status> {
        let wire::PurgeInstancesRequest {
            request,
            recursive,
            is_orchestration,
            waits_for_termination,
        } = request;
        if let (Some(Request::InstanceId(id)), true) = (&request, waits_for_termination) {
            self.wait_while_terminating(hub, id).await?;
        }
        let by_id = async |ids: Vec<String>| {
            // With `isOrchestration`, the client purges only orchestrations (R2.90).
            let entities =
                if is_orchestration { 0 } else { self.purge_entities(hub, &ids).await? };
            Ok::<_, Status>(entities + self.purge_ids(hub, ids, recursive).await?)
        };
        match &request {
            Some(Request::InstanceId(id)) => {
                self.check_compensations(hub, std::slice::from_ref(id)).await?
            }
            Some(Request::InstanceBatch(batch)) => {
                check_id_count("instanceBatch.instanceIds", &batch.instance_ids)?;
                self.check_compensations(hub, &batch.instance_ids).await?
            }
            _ => {}
        }
        let all = |count| Purged { count, ..Default::default() };
        let Purged { count, kept, is_cut_short } = match request {
            Some(Request::InstanceId(id)) if !recursive => {
                all(self.purge_one(hub, id, is_orchestration, key).await?)
            }
            Some(Request::InstanceId(id)) => all(by_id(vec![id]).await?),
            Some(Request::InstanceBatch(batch)) => all(by_id(batch.instance_ids).await?),
            Some(Request::PurgeInstanceFilter(filter)) => {
                self.purge_filter(hub, &filter, recursive).await?
            }
            None => {
                return Err(Status::invalid_argument(
                    "request: selects no instances; set instanceId, instanceBatch or purgeInstanceFilter",
                ));
            }
        };
        let (hub, complete) = (self.0.dispatch.hub_name(hub), !is_cut_short);
        tracing::info!(%hub, count, kept, recursive, complete, "instances purged");
        Ok(wire::PurgeInstancesResponse {
            deleted_instance_count: i32::try_from(count).unwrap_or(i32::MAX),
            is_complete: Some(complete),
            kept_instance_count: i32::try_from(kept).unwrap_or(i32::MAX),
        })
    }

    /// The engine skips a child whose compensation is due. A request that names such a child gets the reason. The purge of a handler
    /// waives it, so it has the condition of a waiver.
    async fn check_compensations(&self, hub: HubId, ids: &[String]) -> Result<(), Status> {
        if !self.has_obstacles(hub) {
            return Ok(());
        }
        for id in ids.iter().filter(|id| !is_entity(id)) {
            let record = self.record(hub, id).await?.filter(|it| it.is_terminal());
            if let Some(handler) = record.as_ref().and_then(|it| it.handler_before_purge())
                && !self.wait_until_waiver_arrives(hub, id, handler).await?
            {
                return Err(due_child(id, handler));
            }
            if record.is_some_and(|it| it.is_due(&self.end_rules(hub))) {
                Box::pin(self.check_handler_rests(hub, id)).await?;
            }
        }
        Ok(())
    }

    /// Gives a worker time for the turn that ends a terminated orchestration (R10.12).
    async fn wait_while_terminating(&self, hub: HubId, id: &str) -> Result<(), Status> {
        let until = Instant::now() + OWN_TERMINATION_TIMEOUT;
        while Instant::now() < until {
            if !self.record(hub, id).await?.is_some_and(|it| it.is_being_terminated()) {
                break;
            }
            self.pause(TERMINATION_PAUSE).await?;
        }
        Ok(())
    }

    /// Fails if the node stops meanwhile.
    async fn pause(&self, time: Duration) -> Result<(), Status> {
        tokio::select! {
            () = tokio::time::sleep(time) => Ok(()),
            () = self.wait_for_shutdown() => Err(stopping_status()),
        }
    }

    /// Purges one orchestration without its children, or the state of one entity.
    async fn purge_one(
        &self,
        hub: HubId,
        id: String,
        is_orchestration: bool,
        key: Option<RequestKey>,
    ) -> Result<usize, Status> {
        let entity = entity_id(&id);
        let command = match entity.clone() {
            Some(_) if is_orchestration => return Ok(0),
            Some(entity) => Command::PurgeEntities(PurgeEntities { hub, instances: vec![entity] }),
            None => {
                let targets = vec![PurgeTarget { instance: id.clone(), generation: 0 }];
                Command::Purge(Purge { hub, targets, ..Default::default() })
            }
        };
        let id = entity.unwrap_or(id);
        purged_count(self.propose(hub, &id, with_key(hub, &id, command, key)).await?)
    }

    /// Purges orchestrations. Ignores the ids of entities.
    async fn purge_ids(
        &self,
        hub: HubId,
        ids: Vec<String>,
        recursive: bool,
    ) -> Result<usize, Status> {
        let ids: BTreeSet<String> = ids.into_iter().filter(|id| !is_entity(id)).collect();
        if !recursive {
            let targets = ids.into_iter().map(|instance| PurgeTarget { instance, generation: 0 });
            return self.purge_targets(hub, targets).await;
        }
        let mut count = 0;
        for id in ids {
            let wait_until = Instant::now() + TERMINATION_TIMEOUT;
            count += self.purge_tree(hub, id.clone(), wait_until).await?.map_err(|kept| match kept {
                Kept::Active(child) => ErrorReason::DescendantNotEnded.error(format!(
                    "instanceId: {id} has ended, but its descendant {child} has not; wait until it ends or \
                     terminate it, or purge without recursive"
                )),
                Kept::Due { child, handler } => due_child(&child, &handler),
            })?;
        }
        Ok(count)
    }

    /// Purges the instances that match a filter. Stops early if the client has set a time limit and the time is over.
    async fn purge_filter(
        &self,
        hub: HubId,
        filter: &wire::PurgeInstanceFilter,
        recursive: bool,
    ) -> Result<Purged, Status> {
        let until = time_limit(filter.timeout.as_ref())?.and_then(clock::deadline);
        let requested = statuses("purgeInstanceFilter.runtimeStatus", &filter.runtime_status)?;
        let ended = [Completed, Failed, Terminated].into_iter().map(i32::from);
        let statuses: Vec<_> =
            ended.filter(|status| requested.is_empty() || requested.contains(status)).collect();
        if statuses.is_empty() {
            // The filter contains no terminal status, and a purge deletes only ended instances (R2.86).
            return Ok(Purged::default());
        }
        let list = ListFilter {
            hub,
            order: ListOrder::Created.into(),
            statuses,
            from: filter.created_time_from.as_ref().map(nanos),
            before: filter.created_time_to.as_ref().map(exclusive_end),
            ..Default::default()
        };
        // The semaphore is never closed, so the result always contains a slot.
        let _purge_slot = self.0.purge_slots.acquire().await;
        let partitions = self.0.partitions.all().iter();
        let purges: Vec<_> = partitions
            .map(|partition| self.purge_partition(partition, &list, recursive, until))
            .collect();
        let purged: Vec<_> =
            stream::iter(purges).buffer_unordered(PARTITIONS_AT_ONCE).try_collect().await?;
        Ok(Purged {
            count: purged.iter().map(|it| it.count).sum(),
            kept: purged.iter().map(|it| it.kept).sum(),
            is_cut_short: purged.iter().any(|it| it.is_cut_short),
        })
    }

    /// Purges the matching instances of one partition.
    async fn purge_partition(
        &self,
        partition: &Partition,
        list: &ListFilter,
        recursive: bool,
        until: Option<Instant>,
    ) -> Result<Purged, Status> {
        let (mut purged, mut after) = (Purged::default(), None::<ListCursor>);
        loop {
            if until.is_some_and(|until| Instant::now() >= until) {
                return Ok(Purged { is_cut_short: true, ..purged });
            }
            let began = Instant::now();
            let query = ListInstances {
                list: list.clone(),
                after: after.take(),
                limit: STEP as u32,
                newest_first: false,
            };
            let slice = read_partition(partition, query).await?;
            let matches: Vec<_> = slice.cursors.into_iter().map(|cursor| cursor.instance).collect();
            let needed = self.needed_by_compensations(list.hub, matches.clone()).await?;
            purged.kept += needed.len();
            let targets = matches.into_iter().filter(|it| !needed.contains(it));
            if recursive {
                for instance in targets {
                    if until.is_some_and(|until| Instant::now() >= until) {
                        return Ok(Purged { is_cut_short: true, ..purged });
                    }
                    // A tree that contains a running instance is skipped.
                    purged.count += self.purge_tree(list.hub, instance, began).await?.unwrap_or(0);
                }
            } else {
                // The command purges only instances that still match the filter.
                let command = Purge {
                    hub: list.hub,
                    targets: targets
                        .map(|instance| PurgeTarget { instance, generation: 0 })
                        .collect(),
                    statuses: list.statuses.clone(),
                    created_from: list.from,
                    created_before: list.before,
                    ended_before: None,
                };
                purged.count += propose_purge(partition, command).await?;
            }
            after = slice.reached;
            if after.is_none() {
                return Ok(purged);
            }
            // The purge pauses after each step, so that the partition has time for other work. The pause is as long as
            // the step, but at most `PAUSE_MAX`.
            tokio::time::sleep(began.elapsed().min(PAUSE_MAX)).await;
        }
    }

    /// Purges instances that can belong to different partitions. Returns the number of purged instances.
    async fn purge_targets(
        &self,
        hub: HubId,
        targets: impl Iterator<Item = PurgeTarget>,
    ) -> Result<usize, Status> {
        let mut count = 0;
        for (partition, targets) in self.group_by_partition(hub, targets, |target| &target.instance)
        {
            for targets in targets.chunks(STEP) {
                let command = Purge { hub, targets: targets.to_vec(), ..Default::default() };
                count += propose_purge(&partition, command).await?;
            }
        }
        Ok(count)
    }

    /// Purges an instance and all its descendants (R2.89). Returns the number of purged instances. The number is 0 if
    /// the instance does not exist or has not ended. If a descendant must stay, the function purges nothing and
    /// returns `Ok(Err(_))`.
    ///
    /// A recursive termination ends the descendants only after the root, and clients often purge the root at once.
    /// Therefore the function waits for descendants that are being terminated, but at most until `wait_until`.
    async fn purge_tree(
        &self,
        hub: HubId,
        root: String,
        wait_until: Instant,
    ) -> Result<Result<usize, Kept>, Status> {
        match self.read_ended_tree(hub, root, wait_until).await? {
            Ok(levels) => self.purge_levels(hub, levels).await.map(Ok),
            Err(kept) => Ok(Err(kept)),
        }
    }

    /// Purges the descendants of an ended instance. If one of them must stay, purges nothing and returns the reason.
    pub(crate) async fn purge_descendants(
        &self,
        hub: HubId,
        root: String,
    ) -> Result<Option<SkipReason>, Status> {
        match self.read_ended_tree(hub, root, Instant::now()).await? {
            Ok(levels) => {
                self.purge_levels(hub, levels.into_iter().skip(1).collect()).await.map(|_| None)
            }
            Err(Kept::Active(_)) => Ok(Some(SkipReason::ActiveDescendant)),
            Err(Kept::Due { .. }) => Ok(Some(SkipReason::DueCompensation)),
        }
    }

    /// Purges the levels of a tree, the deepest level first. Returns the number of purged instances.
    async fn purge_levels(
        &self,
        hub: HubId,
        levels: Vec<Vec<PurgeTarget>>,
    ) -> Result<usize, Status> {
        let mut purged = 0;
        for targets in levels.into_iter().rev() {
            purged += self.purge_targets(hub, targets.into_iter()).await?;
        }
        Ok(purged)
    }

    /// Counts the descendants of an instance that have not ended, and those that have ended. Reads at most `limit`.
    pub async fn count_descendants(
        &self,
        hub: HubId,
        root: &str,
        limit: usize,
    ) -> Result<(usize, usize), Status> {
        let mut level = self.read_tree_nodes(hub, vec![TreeNodeRef::root(root.to_owned())]).await?;
        let (mut all, mut ended) = (0, 0);
        while !level.is_empty() {
            let children =
                level.into_iter().flat_map(|node| node.children).take(limit - all).collect();
            level = self.read_tree_nodes(hub, children).await?;
            all += level.len();
            ended += level.iter().filter(|node| node.ended).count();
        }
        Ok((all - ended, ended))
    }

    /// Whether a recursive termination of an ended orchestration would change a descendant.
    pub(crate) async fn terminates_descendants(
        &self,
        hub: HubId,
        root: &str,
    ) -> Result<bool, Status> {
        let mut level = self.read_tree_nodes(hub, vec![TreeNodeRef::root(root.to_owned())]).await?;
        while !level.is_empty() {
            let children = level.into_iter().flat_map(|node| node.children).collect();
            level = self.read_tree_nodes(hub, children).await?;
            if level.iter().any(|it| !it.ended || it.has_work_to_drop || it.takes_late_stop) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Reads only the partition of the orchestration, so a child without a leader does not matter.
    pub(crate) async fn may_have_children(&self, hub: HubId, id: &str) -> Result<bool, Status> {
        let partition = self.0.partitions.of(hub, id);
        let query = GetTreeNodes {
            hub,
            known: vec![TreeNodeRef::root(id.to_owned())],
            from: 0,
            in_parts: true,
        };
        let nodes = read_partition(partition, query).await?.seen;
        Ok(nodes.iter().any(|it| !it.children.is_empty() || it.earlier.is_some()))
    }

    /// Returns the levels of a tree, the root first. Returns no levels if the root has not ended, and a
    /// descendant that must stay as the inner error.
    async fn read_ended_tree(
        &self,
        hub: HubId,
        root: String,
        wait_until: Instant,
    ) -> Result<Result<Vec<Vec<PurgeTarget>>, Kept>, Status> {
        let mut levels: Vec<Vec<PurgeTarget>> = Vec::new();
        let mut known = BTreeSet::new();
        // Ids of the instances that will be terminated because an ancestor is being terminated recursively.
        let mut terminated = BTreeSet::new();
        let mut level = vec![TreeNodeRef::root(root)];
        while !level.is_empty() {
            let began = Instant::now();
            let mut nodes = self.read_tree_nodes(hub, level.clone()).await?;
            for node in &mut nodes {
                node.terminating |= terminated.contains(&node.target.instance);
            }
            let mut must_wait = false;
            for node in &nodes {
                if node.ended {
                    continue;
                }
                if levels.is_empty() {
                    return Ok(Ok(levels));
                }
                if !node.terminating || began >= wait_until {
                    return Ok(Err(Kept::Active(node.target.instance.clone())));
                }
                must_wait = true;
            }
            if must_wait {
                self.pause(began.elapsed().max(TERMINATION_PAUSE)).await?;
                continue;
            }
            let (mut targets, mut next_level) = (Vec::new(), Vec::new());
            for node in nodes.into_iter().filter(|it| known.insert(it.target.instance.clone())) {
                if let Some(handler) = node.due_handler.filter(|_| node.parent.is_some())
                    && self.has_obstacles(hub)
                    && !self.wait_until_waiver_arrives(hub, &node.target.instance, &handler).await?
                {
                    return Ok(Err(Kept::Due { child: node.target.instance, handler }));
                }
                if node.terminating {
                    terminated.extend(node.children.iter().map(|child| child.instance.clone()));
                }
                targets.push(node.target);
                next_level.extend(node.children);
            }
            levels.push(targets);
            level = next_level;
        }
        Ok(Ok(levels))
    }

    /// Reads instances and their children from the partitions that store them. The result omits an instance that no
    /// longer exists. It also omits an instance whose id was reused for a new instance.
    pub(crate) async fn read_tree_nodes(
        &self,
        hub: HubId,
        instances: Vec<TreeNodeRef>,
    ) -> Result<Vec<TreeNode>, Status> {
        reader::read_tree_level(&self.0.partitions, hub, instances)
            .await
            .map_err(status::from_cluster_error)
    }

    /// Groups items by the partition that stores their instance. `instance` returns the instance id of an item.
    pub(crate) fn group_by_partition<T>(
        &self,
        hub: HubId,
        items: impl IntoIterator<Item = T>,
        instance: impl Fn(&T) -> &str,
    ) -> Vec<(Partition, Vec<T>)> {
        let mut groups: BTreeMap<GroupId, (Partition, Vec<T>)> = BTreeMap::new();
        for item in items {
            let partition = self.0.partitions.of(hub, instance(&item));
            let group =
                groups.entry(partition.id()).or_insert_with(|| (partition.clone(), Vec::new()));
            group.1.push(item);
        }
        groups.into_values().collect()
    }
}

/// Proposes the purge of instances of one partition. Returns the number of purged instances.
async fn propose_purge(partition: &Partition, command: Purge) -> Result<usize, Status> {
    if command.targets.is_empty() {
        return Ok(0);
    }
    purged_count(propose(partition, Command::Purge(command)).await?)
}

pub(crate) fn purged_count(reply: Reply) -> Result<usize, Status> {
    match reply {
        Reply::Purged { count } => Ok(count as usize),
        other => Err(Status::internal(format!("unexpected reply: {other:?}"))),
    }
}

/// Converts the time limit of a purge by filter. An unset or zero value means no limit (R2.87).
fn time_limit(timeout: Option<&prost_types::Duration>) -> Result<Option<Duration>, Status> {
    // `Duration::try_from` is not suitable here: it negates the seconds, which overflows for `i64::MIN`.
    let prost_types::Duration { seconds, nanos } = timeout.copied().unwrap_or_default();
    match (u64::try_from(seconds), u32::try_from(nanos)) {
        (Ok(0), Ok(0)) => Ok(None),
        (Ok(seconds), Ok(nanos)) => Ok(Some(Duration::new(seconds, nanos))),
        _ => Err(Status::invalid_argument(
            "purgeInstanceFilter.timeout: is negative; leave it unset for no limit",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_limit_is_positive_or_none() {
        let limit = |seconds, nanos| {
            let limit = time_limit(Some(&prost_types::Duration { seconds, nanos }));
            limit.map_err(|status| status.code())
        };
        assert_eq!(time_limit(None).unwrap(), None);
        assert_eq!(limit(0, 0), Ok(None));
        assert_eq!(limit(2, 500_000_000), Ok(Some(Duration::from_millis(2500))));
        let longest = limit(i64::MAX, i32::MAX).unwrap().unwrap();
        // Only the clock of Windows can represent this time.
        assert_eq!(clock::deadline(longest).is_some(), cfg!(windows));
        for (seconds, nanos) in [(i64::MIN, 0), (-1, 0), (0, -1), (i64::MIN, i32::MIN)] {
            assert_eq!(limit(seconds, nanos), Err(tonic::Code::InvalidArgument));
        }
    }
}
