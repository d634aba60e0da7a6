//! Retention purges ended instances when the retention time of their task hub is over.
//!
//! Each node purges the instances of the partitions that it leads. It does this in passes. One pass goes through all
//! task hubs and all these partitions, one after the other. The metadata group stores the retention times, and every
//! partition has an index by time of completion. So retention needs no other state, and a new leader can continue.
//!
//! A pass reads only the expired part of the index and proposes small `Purge` commands. Such a command purges
//! an instance only if the instance still has the expected status and its retention time is over. So an instance that
//! was restarted in the meantime remains. [`pace`] leaves time for other work.
//!
//! Each instance is purged according to its own status and time. It stays as long as one of its descendants is running,
//! as long as an unfinished compensation needs it, as long as its parent may need it, and as long as a run that it has replaced.
//!
//! A pass can take minutes, and an operator who has typed `1s` for `1y` must be able to stop it. So each step that deletes
//! first asks the leader of the metadata group whether its rule still applies.
//!
//! [`earlier_runs`] and [`entities`] are further parts of a pass.

mod earlier_runs;
mod entities;
mod pace;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use durahub_base::clock::Clock;
use durahub_cluster::{Error, GroupId};
use durahub_engine::command::{Purge, PurgeTarget, Waive};
use durahub_engine::read::{
    self, GetHead, GetParent, ListFilter, ListOrder, ParentAnswer, TreeNode, TreeNodeRef,
};
use durahub_engine::state::HubRecord;
use durahub_engine::{
    Command, HubId, InstanceKey, InstanceSizes, ListCursor, Rejection, Reply, View, decode_answer,
};
use durahub_proto::wire::OrchestrationStatus;
use tokio::sync::watch;

use self::pace::Pace;
use crate::dispatch::reporting::hub_metrics::HubMetrics;
use crate::partition::state_machine::{EngineView, Partition, VersionGate as _};
use crate::partition::{Partitions, compensations, leads, reader, run_blocking};
use crate::policy::PolicyHandle;

/// Maximum number of instances that one command purges.
const STEP: usize = 32;
/// Maximum time between two retention passes.
const PASS_MAX: Duration = Duration::from_secs(60);
/// Minimum time between two retention passes. A change of the retention times starts a pass earlier.
const PASS_MIN: Duration = Duration::from_secs(1);

/// Number of instances that one pass has purged in a task hub. When this value is dropped, the number is logged and the
/// listener is called.
pub struct PurgeSummary {
    /// Name of the task hub.
    pub hub: String,
    /// Number of purged instances by status, or as `entity`. A status without purged instances is missing.
    pub by_status: BTreeMap<&'static str, usize>,
    by_partition: BTreeMap<GroupId, usize>,
    listener: PurgeListener,
}

/// Function that is called with the summary of each task hub.
pub type PurgeListener = Arc<dyn Fn(&PurgeSummary) + Send + Sync>;

impl PurgeSummary {
    fn count(&mut self, partition: GroupId, status: &'static str, count: usize) {
        if count > 0 {
            *self.by_partition.entry(partition).or_default() += count;
            *self.by_status.entry(status).or_default() += count;
        }
    }
}

impl Drop for PurgeSummary {
    /// Logs one line for the task hub, with the number of purged instances in each partition. Logs nothing if no
    /// instance was purged.
    fn drop(&mut self) {
        if self.by_status.is_empty() {
            return;
        }
        let parts =
            self.by_partition.iter().map(|(partition, count)| format!("{}: {count}", partition.0));
        let partitions = parts.collect::<Vec<_>>().join(", ");
        let (hub, removed) = (&self.hub, self.by_status.values().sum::<usize>());
        tracing::info!(hub, removed, partitions, "instances removed by retention");
        (self.listener)(self);
    }
}

/// Returns the name of a terminal status, as settings and metrics spell it.
fn status_label(status: OrchestrationStatus) -> &'static str {
    match status {
        OrchestrationStatus::Completed => "completed",
        OrchestrationStatus::Failed => "failed",
        _ => "terminated",
    }
}

/// The retention time of one status in one task hub, as a pass has read it.
#[derive(Clone, Copy)]
struct Rule<'a> {
    hub_name: &'a str,
    hub: HubId,
    status: OrchestrationStatus,
    time: Duration,
}

/// Purges expired instances in the partitions that this node leads.
pub struct RetentionTask {
    pub metadata: Partition,
    pub partitions: Partitions,
    pub policy: PolicyHandle,
    pub metrics: Arc<HubMetrics>,
    pub clock: Clock,
    pub listener: PurgeListener,
    pub entity_scans: entities::EntityScans,
}

impl RetentionTask {
    /// Purges expired instances until the future is dropped. `metadata_changes` is notified when the retention times of
    /// a task hub have changed.
    pub async fn run(self, mut metadata_changes: watch::Receiver<()>) {
        let mut policy_changes = self.policy.subscribe();
        loop {
            let next = self.run_pass().await;
            let pause = next.map_or(PASS_MAX, |time| time.clamp(PASS_MIN, PASS_MAX));
            tokio::select! {
                // A retention time may be shorter now, so more instances may have expired.
                Ok(()) = metadata_changes.changed() => {}
                Ok(()) = policy_changes.changed() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Runs one pass over all task hubs. Returns the time until more instances can expire, or `None` if all instances
    /// are kept forever.
    pub(crate) async fn run_pass(&self) -> Option<Duration> {
        let hubs = self.metadata.read_stale(|rows| read::hubs(&EngineView(rows)));
        // New task hubs may be created before the next pass. They have the default retention times. So the pause before
        // the next pass must not be longer than the shortest default time.
        let defaults = self.policy.get().retention;
        let mut next = defaults.expiring_statuses().map(|(_, time)| time).min();
        self.entity_scans.forget_deleted(&hubs);
        let mut pace = Pace::begin();
        for (name, hub) in hubs.iter().filter(|(_, hub)| !hub.is_frozen()) {
            let mut summary = PurgeSummary {
                hub: name.clone(),
                by_status: BTreeMap::new(),
                by_partition: BTreeMap::new(),
                listener: Arc::clone(&self.listener),
            };
            let of_entities = Box::pin(self.expire_entities(hub, &mut pace, &mut summary)).await;
            next = next.into_iter().chain(of_entities).min();
            for (status, time) in defaults.for_hub(hub).expiring_statuses() {
                next = next.into_iter().chain([time]).min();
                let rule = Rule { hub_name: name, hub: hub.id, status, time };
                for partition in self.partitions.all().iter().filter(|partition| leads(partition)) {
                    match self.purge_expired(partition, rule, &mut pace, &mut summary).await {
                        Ok(due) => next = next.into_iter().chain(due).min(),
                        // The next pass tries again. If another node leads the partition by then, that node purges the
                        // instances.
                        Err(error) => {
                            tracing::debug!(
                                partition = %partition.id(),
                                %error,
                                "cannot purge expired instances now"
                            );
                        }
                    }
                }
            }
        }
        next
    }

    /// Reads a task hub with all acknowledged changes, because this node's copy can lag. `None` if it is frozen or deleted.
    async fn active_hub(&self, name: &str, id: HubId) -> Result<Option<HubRecord>, Error> {
        let hub = self.metadata.read(|rows| read::hub(&EngineView(rows), name)).await?;
        Ok(hub.filter(|it| it.id == id && !it.is_frozen()))
    }

    async fn still_applies(&self, rule: Rule<'_>) -> Result<bool, Error> {
        let Some(hub) = self.active_hub(rule.hub_name, rule.hub).await? else { return Ok(false) };
        let times = self.policy.get().retention.for_hub(&hub);
        Ok(times.expiring_statuses().any(|it| it == (rule.status, rule.time)))
    }

    /// Purges the expired instances of one partition that have one status. Returns the time until the next instance
    /// with this status expires, or `None` if there is none.
    async fn purge_expired(
        &self,
        partition: &Partition,
        rule: Rule<'_>,
        pace: &mut Pace,
        summary: &mut PurgeSummary,
    ) -> Result<Option<Duration>, Error> {
        let Rule { hub, status, time, .. } = rule;
        let time = i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
        let cut_off = self.clock.now().saturating_sub(time);
        let list = ListFilter {
            hub,
            order: ListOrder::Ended.into(),
            statuses: vec![status.into()],
            before: Some(cut_off),
            ..Default::default()
        };
        let mut after = None::<ListCursor>;
        // An instance can go only after the runs that it has replaced.
        let oldest_run = self.expire_runs(partition, rule, cut_off, pace).await?;
        while leads(partition) {
            let limit = STEP * pace.next_step().await;
            let (part, cursor) = (list.clone(), after.take());
            let (expired, reached) = read_local(partition, move |view| {
                let slice = read::list(view, &part, cursor.as_ref(), limit);
                let ids = slice.cursors.into_iter().map(|it| it.instance);
                let nodes = ids.filter_map(|id| {
                    read::tree_node(view, part.hub, &TreeNodeRef::root(id), 0, None)
                });
                (nodes.filter(|it| !it.has_replaced_runs).collect::<Vec<_>>(), slice.reached)
            })
            .await?;
            let needed = expired.iter().map(|node| self.parent_needs(hub, node, status));
            let needed = futures::future::join_all(needed).await;
            let mut targets = Vec::new();
            for (mut node, _) in expired.into_iter().zip(needed).filter(|(_, is_needed)| !is_needed)
            {
                if let Some(handler) = &node.due_handler {
                    self.waive_if_deleted(hub, &node.target.instance, handler).await?;
                    continue;
                }
                reader::add_earlier_children(&self.partitions, hub, &mut node).await?;
                let is_running = |it: &TreeNode| !it.ended;
                if !reader::has_descendant(&self.partitions, hub, &node, is_running).await?
                    && !compensations::is_needed(&self.partitions, hub, &node).await?
                {
                    targets.push(node.target);
                }
            }
            if !targets.is_empty() && !self.still_applies(rule).await? {
                return Ok(None);
            }
            let purge = |it: &[_]| self.propose_purge(partition, hub, status, cut_off, it.to_vec());
            let counts = futures::future::join_all(targets.chunks(STEP).map(purge)).await;
            summary.count(partition.id(), status_label(status), counts.iter().flatten().sum());
            counts.into_iter().try_for_each(|count| count.map(drop))?;
            after = reached;
            if after.is_none() {
                break;
            }
        }
        let list = ListFilter { from: Some(cut_off), before: None, ..list };
        let now = self.clock.now();
        let first =
            read_local(partition, move |view| read::list(view, &list, None, 1).cursors.pop())
                .await?;
        // The time is 0 if the instance has expired in the meantime.
        let next_end = first.map(|cursor| cursor.time).into_iter().chain(oldest_run).min();
        let due = next_end.map(|end| end.saturating_add(time).saturating_sub(now).max(0));
        Ok(due.map(|nanos| Duration::from_nanos(nanos.unsigned_abs())))
    }

    /// Purges instances with one command. The engine checks the status and the time of completion again.
    async fn propose_purge(
        &self,
        partition: &Partition,
        hub: HubId,
        status: OrchestrationStatus,
        cut_off: i64,
        targets: Vec<PurgeTarget>,
    ) -> Result<usize, Error> {
        let command = Command::Purge(Purge {
            hub,
            targets,
            statuses: vec![status.into()],
            ended_before: Some(cut_off),
            ..Default::default()
        });
        let command = partition.encode(command, &InstanceSizes::DEFAULT);
        match decode_answer(partition.propose(command).await?) {
            Some(Ok(Reply::Purged { count })) => {
                self.metrics.for_hub(hub).removed.increment(count.into());
                Ok(count as usize)
            }
            Some(Err(Rejection::HubFrozen)) => Ok(0),
            other => {
                let (hub, partition) = (self.metrics.hub_name(hub), partition.id());
                tracing::warn!(
                    %hub,
                    %partition,
                    ?other,
                    "unexpected reply to the purge of expired instances"
                );
                Ok(0)
            }
        }
    }

    /// Version 0.1.1 has deleted handlers without telling their instances, which would now stay for ever.
    async fn waive_if_deleted(
        &self,
        hub: HubId,
        instance: &str,
        handler: &str,
    ) -> Result<(), Error> {
        let (partition, at) = (self.partitions.of(hub, handler), InstanceKey::new(hub, handler));
        if handler != instance
            && reader::read(partition, GetHead { at: at.clone(), steps: false })
                .await?
                .take_record()
                .is_none()
        {
            let command = Command::Waive(Waive { at, handled: instance.to_owned() });
            partition.propose(partition.encode(command, &InstanceSizes::DEFAULT)).await?;
        }
        Ok(())
    }

    /// A child stays while its parent cannot be asked.
    async fn parent_needs(&self, hub: HubId, node: &TreeNode, status: OrchestrationStatus) -> bool {
        if !ParentAnswer::matters_for(status) && !node.is_final_child {
            return false;
        }
        let Some(parent) = node.parent.clone() else { return false };
        let partition = self.partitions.of(hub, &parent.instance);
        let child = InstanceKey::new(hub, &node.target.instance);
        reader::read(partition, GetParent { child, parent })
            .await
            .ok()
            .is_none_or(|it| it.may_need(status) || (node.is_final_child && it.can_go_on()))
    }
}

/// Reads the rows of a partition that this node leads, on a thread that may wait for the disk.
///
/// Fails if any replica has a damaged cold file. Sooner or later, a purge would need that file, and end its node.
async fn read_local<T: Send + 'static>(
    partition: &Partition,
    read: impl Fn(&dyn View) -> T + Send + 'static,
) -> Result<T, Error> {
    let partition = partition.clone();
    let reading = run_blocking(move || match partition.has_damaged_replica() {
        true => None,
        false => partition.try_search_stale(|rows| read(&EngineView(rows))),
    });
    match reading.await {
        Some(found) => found.ok_or_else(|| Error::Unavailable("the rows cannot be read".into())),
        // The node is stopping.
        None => futures::future::pending().await,
    }
}
