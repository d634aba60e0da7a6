//! Deletes the states of idle entities.
//!
//! The index by the last change also lists old entities that never expire. So a node remembers how far it has read, and a pass
//! reads only the entities that have become old since the last one.

use std::collections::BTreeMap;
use std::time::Duration;

use durahub_cluster::{Error, GroupId};
use durahub_engine::command::ExpireEntities;
use durahub_engine::read::{self, Idleness};
use durahub_engine::state::HubRecord;
use durahub_engine::{Command, HubId, InstanceKey, ListCursor, Reply, View, decode_answer};

use super::pace::Pace;
use super::{PurgeSummary, RetentionTask, STEP, read_local};
use crate::partition::leads;
use crate::partition::state_machine::Partition;
use crate::partition::state_machine::VersionGate as _;
use crate::policy::idle_entities::IdleRules;

/// Number of index rows that one read covers.
const ROWS: usize = 256;
/// If more old entities are needed, the next pass reads the index from its beginning.
const NEEDED_MAX: usize = 10_000;

/// The progress in each task hub.
#[derive(Default)]
pub struct EntityScans(parking_lot::Mutex<BTreeMap<HubId, HubScans>>);

#[derive(Default)]
struct HubScans {
    rules: IdleRules,
    /// Each time of the rules has its own scan.
    scans: BTreeMap<(GroupId, Duration), Scan>,
}

#[derive(Default)]
struct Scan {
    reached: Option<ListCursor>,
    /// Old entities that had a lock or an operation. These can end without a new row in the index.
    needed: Vec<String>,
}

impl EntityScans {
    pub(super) fn forget_deleted(&self, hubs: &BTreeMap<String, HubRecord>) {
        self.0.lock().retain(|id, _| hubs.values().any(|hub| hub.id == *id));
    }
}

/// Deletes the entities with one retention time in one partition.
struct Expiry<'a> {
    task: &'a RetentionTask,
    partition: &'a Partition,
    hub: HubId,
    rules: &'a IdleRules,
    time: Duration,
    pace: &'a mut Pace,
    summary: &'a mut PurgeSummary,
}

impl RetentionTask {
    /// Returns the shortest time of the task hub's rules.
    pub(super) async fn expire_entities(
        &self,
        hub: &HubRecord,
        pace: &mut Pace,
        summary: &mut PurgeSummary,
    ) -> Option<Duration> {
        let rules = IdleRules::of(&hub.settings);
        let earlier = self.entity_scans.0.lock().remove(&hub.id);
        let mut scans = earlier.filter(|it| it.rules == rules).unwrap_or_default().scans;
        let shortest = rules.times().pop_first()?;
        for time in rules.times() {
            for partition in self.partitions.all().iter().filter(|it| leads(it)) {
                let key = (partition.id(), time);
                let mut expiry = Expiry {
                    task: self,
                    partition,
                    hub: hub.id,
                    rules: &rules,
                    time,
                    pace,
                    summary,
                };
                match expiry.run(scans.remove(&key).unwrap_or_default()).await {
                    Ok(scan) => scans.extend(scan.map(|scan| (key, scan))),
                    Err(error) => {
                        tracing::debug!(partition = %partition.id(), %error, "cannot delete idle entities now")
                    }
                }
            }
        }
        self.entity_scans.0.lock().insert(hub.id, HubScans { rules, scans });
        Some(shortest)
    }
}

impl Expiry<'_> {
    /// Returns `None` if the next pass must read the index from its beginning.
    async fn run(&mut self, earlier: Scan) -> Result<Option<Scan>, Error> {
        let hub = self.hub;
        let since = self.task.clock.now().saturating_sub(self.time.as_nanos() as i64);
        let begin = read_local(self.partition, move |view| read::periods_begin(view, hub)).await?;
        // No entity has been idle for long enough since a restore.
        if begin.is_none_or(|begin| begin >= since) {
            return Ok(Some(earlier));
        }
        let mut scan = Scan { reached: earlier.reached, needed: Vec::new() };
        let mut candidates = earlier.needed;
        let mut has_rows = true;
        while has_rows || !candidates.is_empty() {
            let count = STEP * self.pace.next_step().await;
            if !leads(self.partition) {
                return Ok(None);
            }
            if has_rows && candidates.len() < count {
                let after = scan.reached.clone();
                let rows = read_local(self.partition, move |view| {
                    read::entities_changed_before(view, hub, since, after.as_ref(), ROWS)
                })
                .await?;
                has_rows = rows.len() == ROWS;
                scan.reached = rows.last().cloned().or(scan.reached);
                let ids = rows.into_iter().map(|it| it.instance);
                candidates.extend(ids.filter(|id| self.rules.time_of(id) == Some(self.time)));
            } else if !self.rules_still_apply().await? {
                return Ok(None);
            } else {
                let next = candidates.split_off(candidates.len().saturating_sub(count));
                scan.needed.extend(self.delete(next, since).await?);
                scan.needed.truncate(NEEDED_MAX);
            }
        }
        Ok((scan.needed.len() < NEEDED_MAX).then_some(scan))
    }

    async fn rules_still_apply(&self) -> Result<bool, Error> {
        let hub = self.task.active_hub(&self.summary.hub, self.hub).await?;
        Ok(hub.is_some_and(|it| IdleRules::of(&it.settings) == *self.rules))
    }

    /// Deletes the idle ones among some entities. Returns those that the next pass must check again.
    async fn delete(&mut self, ids: Vec<String>, idle_since: i64) -> Result<Vec<String>, Error> {
        let (hub, partition) = (self.hub, self.partition);
        let (idle, mut needed) =
            read_local(partition, move |view| idle_and_needed(view, hub, &ids, idle_since)).await?;
        let proposals = idle.chunks(STEP).map(|ids| {
            let command = ExpireEntities { hub, instances: ids.to_vec(), idle_since };
            partition.propose(partition.encode_upkeep(Command::ExpireEntities(command)))
        });
        let mut deleted = 0;
        for reply in futures::future::try_join_all(proposals).await? {
            if let Some(Ok(Reply::Purged { count })) = decode_answer(reply) {
                deleted += count as usize;
            }
        }
        self.summary.count(partition.id(), "entity", deleted);
        self.task.metrics.for_hub(hub).expired_entities.increment(deleted as u64);
        if deleted < idle.len() {
            needed.extend(idle);
        }
        Ok(needed)
    }
}

fn idle_and_needed(
    view: &dyn View,
    hub: HubId,
    ids: &[String],
    since: i64,
) -> (Vec<String>, Vec<String>) {
    let (mut idle, mut needed) = (Vec::new(), Vec::new());
    for id in ids {
        match read::idleness(view, &InstanceKey::new(hub, id), since) {
            Idleness::Idle => idle.push(id.clone()),
            Idleness::Needed => needed.push(id.clone()),
            Idleness::NoOldState => {}
        }
    }
    (idle, needed)
}
