//! The invariants that the history checker cannot see from outside: L2, S12, S11 and S13 for stored rows, and R1.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use durahub_cluster::{GroupId, Progress};
use durahub_proto::wire::{
    CreateInstanceRequest, PurgeInstanceFilter, PurgeInstancesRequest, purge_instances_request,
};
use tokio::time::{Instant, sleep};

use crate::faults;
use crate::load::Load;
use crate::machine::Machine;
use crate::process::End;
use crate::scenario::id_in_partition;
use crate::world::{Millis, add_to_fingerprint, machines, now, one_in, partitions, world};
use harness::history_checker::calls::{Client, within};
use harness::history_checker::recorded_history::REGISTER;

/// After the faults have ended, each step must finish within this simulated time.
pub(crate) const LIMIT: Duration = Duration::from_secs(40);
/// The time in which a partition must accept commands again (L2).
const FAILOVER_LIMIT: Duration = Duration::from_secs(2);
/// Additional time for each election without a winner: the longest election timeout, and one tick.
const ELECTION_TIME: Duration = Duration::from_millis(750);
/// More elections without a winner are no accident.
const MAX_SPLIT_VOTES: u64 = 4;
/// A leader survives a pause of this length.
const SHORT_PAUSE: Millis = 500;
/// Longer than the controller needs for its moves of leaders.
pub(crate) const QUIET_TIME: Duration = Duration::from_secs(10);

/// Waits until `check` succeeds. The error contains the last error of `check`.
pub(crate) async fn eventually(
    goal: &str,
    mut check: impl FnMut() -> Result<(), String>,
) -> Result<(), String> {
    let deadline = Instant::now() + LIMIT;
    while let Err(obstacle) = check() {
        if Instant::now() > deadline {
            return Err(format!("not within {LIMIT:?}: {goal}; {obstacle}"));
        }
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

pub(crate) fn groups() -> impl Iterator<Item = GroupId> {
    (0..=partitions()).map(GroupId)
}

/// The progress of all running replicas of a group, by node.
pub(crate) fn replicas(group: GroupId) -> BTreeMap<u64, Progress> {
    let replica = |machine: &Machine| {
        let partition = machine.node()?.cluster.group(group).clone();
        partition.has_replica().then(|| (machine.id, partition.progress()))
    };
    machines().iter().filter_map(|machine| replica(machine)).collect()
}

/// Checks that a group has a leader and all its voters, and that each replica has applied the whole log.
fn is_stable(group: GroupId) -> Result<(), String> {
    let (replicas, nodes) = (replicas(group), machines().len());
    let leader =
        replicas.iter().find(|(id, _)| replicas.values().all(|it| it.leader == Some(**id)));
    let is_stable = leader.is_some_and(|(_, leader)| {
        let members = if group == GroupId::METADATA { nodes } else { nodes.min(3) };
        leader.voters.len() >= nodes.min(3)
            && leader.voters.len() + leader.learners.len() == members
            && replicas.len() == members
            && replicas.values().all(|it| it.applied_index == leader.last_index)
    });
    if is_stable { Ok(()) } else { Err(format!("partition {group} has the replicas {replicas:?}")) }
}

pub(crate) async fn wait_until_stable() -> Result<(), String> {
    eventually("all replicas exist and have caught up", || {
        let down = machines().into_iter().find(|machine| !machine.serves_clients());
        down.map_or(Ok(()), |machine| Err(format!("node {} serves no clients", machine.id)))?;
        groups().try_for_each(is_stable)
    })
    .await
}

/// Lets each node ask the others for their versions. Until then, it uses the command set of the last release.
/// The real program asks regularly in the check of its readiness, which simulated nodes do not run.
pub(crate) async fn exchange_versions() {
    for machine in machines() {
        let ask = machine.node().unwrap().cluster.reachability();
        machine.process().unwrap().spawn(ask()).await.unwrap();
    }
}

/// Restarts a follower during the lease of its leader (S12). Among random faults, this one seldom meets a stable partition.
pub(crate) async fn restarted_follower_respects_the_lease() -> Result<(), String> {
    if machines().len() < 3 || !one_in(3) {
        return Ok(());
    }
    wait_until_stable().await?;
    let is_follower = |(id, it): &(u64, Progress)| it.voters.contains(id) && it.leader != Some(*id);
    let (follower, _) = replicas(GroupId(1)).into_iter().find(is_follower).unwrap();
    faults::restart_during_lease(follower, Millis::MAX).await;
    faults::end_all();
    wait_until_stable().await
}

/// Pauses the leader of partition 1 for less than the election timeout. No other node may replace it.
pub(crate) async fn short_pause_keeps_the_leader() -> Result<(), String> {
    if machines().len() < 3 || !one_in(8) {
        return Ok(());
    }
    let leader_and_term = || {
        let latest = replicas(GroupId(1)).into_values().max_by_key(|it| it.term).unwrap();
        (latest.leader, latest.term)
    };
    // The controller moves leaders until the nodes share them evenly.
    let mut last_change = (leader_and_term(), Instant::now());
    eventually("the leader stays", || {
        if last_change.0 != leader_and_term() {
            last_change = (leader_and_term(), Instant::now());
        }
        if last_change.1.elapsed() > QUIET_TIME { Ok(()) } else { Err("it changes".into()) }
    })
    .await?;
    let before = leader_and_term();
    let leader = machines().into_iter().find(|machine| Some(machine.id) == before.0).unwrap();
    leader.process().unwrap().paused_until.store(now() + SHORT_PAUSE, Ordering::Relaxed);
    sleep(FAILOVER_LIMIT).await;
    match leader_and_term() {
        after if after == before => Ok(()),
        after => {
            Err(format!("a short pause has changed leader and term from {before:?} to {after:?}"))
        }
    }
}

/// Ends the leader of partition 1, and measures the time until another node has accepted a command (L2).
pub(crate) async fn lost_leader_is_replaced(load: &Load) -> Result<(), String> {
    if machines().len() < 3 || !one_in(4) {
        return Ok(());
    }
    wait_until_stable().await?;
    let latest = || replicas(GroupId(1)).into_values().max_by_key(|it| it.term).unwrap();
    let (leader, term) = (latest().leader.unwrap(), latest().term);
    let machine = machines().into_iter().find(|machine| machine.id == leader).unwrap();
    machine.down_until.store(now() + LIMIT.as_millis() as u64, Ordering::Relaxed);
    machine.process().unwrap().end_now(End::Killed);
    let (_, mut client) = load.gateways.all().into_iter().find(|(id, _)| *id != leader).unwrap();
    let instance_id = id_in_partition(&format!("{REGISTER}-failover"), 1);
    let request =
        CreateInstanceRequest { instance_id, name: REGISTER.into(), ..Default::default() };
    let lost = Instant::now();
    let result = client.start_instance(within(20, request)).await;
    tracing::info!(time = ?lost.elapsed(), "the partition has a new leader");
    let split_votes = (latest().term - term).saturating_sub(1).min(MAX_SPLIT_VOTES) as u32;
    if result.is_err() || lost.elapsed() > FAILOVER_LIMIT + ELECTION_TIME * split_votes {
        return Err(format!(
            "a call took {:?} without the leader (L2): {result:?}",
            lost.elapsed()
        ));
    }
    machine.down_until.store(0, Ordering::Relaxed);
    wait_until_stable().await
}

/// Purges all ended orchestrations. Then the replicas must be equal (S13), contain no row of these orchestrations (S11),
/// and use few resources (R1).
pub(crate) async fn purge_leaves_equal_and_small_replicas(load: &Load) -> Result<(), String> {
    eventually("the replicas have applied the same commands", || groups().try_for_each(is_stable))
        .await?;
    groups().try_for_each(|group| equal_rows(group).map(drop))?;
    let purge = |mut client: Client| async move {
        let filter = PurgeInstanceFilter {
            created_time_from: Some(Default::default()),
            ..Default::default()
        };
        let request = Some(purge_instances_request::Request::PurgeInstanceFilter(filter));
        client
            .purge_instances(within(30, PurgeInstancesRequest { request, ..Default::default() }))
            .await
    };
    load.gateways.call(purge).await.map_err(|status| format!("the purge fails: {status}"))?;
    let purged: Vec<_> = load.history.instances().into_keys().collect();
    eventually("the purge is complete", || {
        for group in groups() {
            is_stable(group)?;
            for key in equal_rows(group)?.keys() {
                let contains = |text: &str| key.windows(text.len()).any(|it| it == text.as_bytes());
                // The request ids of payments look like instance ids, and must remain.
                if let Some(id) =
                    purged.iter().find(|id| contains(&format!("{id}\0")) && !contains("payment-"))
                {
                    return Err(format!("the row {} of {id} remains (S11)", key.escape_ascii()));
                }
            }
        }
        machines().iter().try_for_each(|machine| uses_few_resources(machine))
    })
    .await
}

/// Returns the rows of a stable group, if all its replicas have the same rows.
fn equal_rows(group: GroupId) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, String> {
    let read = |machine: &Machine| {
        machine.node()?.cluster.group(group).try_read_stale(|stored| {
            let mut rows = BTreeMap::new();
            stored.scan(&[], &[0xff; 2], &mut |key, value| {
                rows.insert(key.to_vec(), value.to_vec());
                ControlFlow::Continue(())
            });
            rows
        })
    };
    let mut replicas: Vec<_> = machines().iter().filter_map(|machine| read(machine)).collect();
    let rows = replicas.pop().unwrap();
    if replicas.iter().any(|other| *other != rows) {
        return Err(format!("the replicas of partition {group} have different rows (S13)"));
    }
    add_to_fingerprint(&rows);
    Ok(rows)
}

/// Checks that an idle node has kept no leases, tasks, snapshot files or old log entries.
fn uses_few_resources(machine: &Machine) -> Result<(), String> {
    let (process, node) = machine.process().zip(machine.node()).ok_or("a node is down")?;
    let layout = &world().layout;
    let log_entries = |group: GroupId| {
        let Progress { last_index, purged_index, .. } = node.cluster.group(group).progress();
        let (last, at_start) =
            (last_index.unwrap_or(0), process.first_indexes.get().unwrap()[group.0 as usize]);
        // A start postpones the purge until the next compaction point (docs/internals/storage.md, "Known limits").
        let is_due = last >= at_start + 2 * layout.snapshot_every;
        if is_due { last - purged_index.unwrap_or(0) } else { 0 }
    };
    let usage = [
        ("leases", u64::from(node.has_leases()), 0),
        ("tasks", process.task_count() as u64, 80 + 25 * u64::from(partitions())),
        ("snapshot files", count_files(&machine.config.data_dir.join("snap")), 0),
        ("entries in one log", groups().map(log_entries).max().unwrap(), 3 * layout.snapshot_every),
    ];
    match usage.into_iter().find(|(_, used, limit)| used > limit) {
        Some((name, used, _)) => {
            Err(format!("the idle node {} has {used} {name} (R1)", machine.id))
        }
        None => Ok(()),
    }
}

fn count_files(directory: &Path) -> u64 {
    let paths =
        std::fs::read_dir(directory).into_iter().flatten().map(|entry| entry.unwrap().path());
    paths.map(|path| if path.is_dir() { count_files(&path) } else { 1 }).sum()
}
