//! Planned changes of leaders while workers hold work items: the workers keep their items, and no item runs twice.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use durahub_proto::peer::StatusResponse;
use durahub_proto::wire;
use parking_lot::Mutex;
use wire::operation_result::ResultType;

use crate::cluster::feeds::{PARTITIONS, partition_of, spread, start};
use harness::actions::{complete, schedule_task};
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::wait::{blocking, until_time, within_time};
use harness::{Client, Program, Worker, WorkerOptions};

/// Work items of a lost worker are sent again within this time: the default grace period and a margin.
pub(super) const AFTER_GRACE: Duration = Duration::from_secs(7);

/// Orchestrations `Slow`, which run one activity and return its result.
fn slow() -> Program {
    Program::new().orchestrator("Slow", |history| match history.result(1) {
        None => vec![schedule_task(1, "Slow", history.input())],
        Some(result) => vec![complete(2, &result.expect("it never fails"))],
    })
}

/// The options of a worker whose activities, turns and entity batches the test completes itself.
fn manual_worker() -> WorkerOptions {
    let mut options = WorkerOptions::default().serving(&["Held"], &["Slow"]);
    if let Some(filters) = &mut options.filters {
        filters.entities.push(wire::EntityFilter { name: "thing".into() });
    }
    options
}

/// Moves the leader of every partition to another node.
pub(crate) fn move_all(cluster: &Cluster) {
    for partition in 1..=PARTITIONS as usize {
        // The controller balances the leaders meanwhile, and a partition has none during such a move.
        let has_leader = |status: &StatusResponse| status.groups[partition].leader.is_some();
        let status = blocking(cluster.wait_for_status(1, "the partition has a leader", has_leader));
        transfer_leader(cluster, partition, status.groups[partition].leader() % 3 + 1);
    }
}

pub(super) fn transfer_leader(cluster: &Cluster, partition: usize, to: u64) {
    let through = cluster.running()[0];
    let output =
        cluster.run_command(through, &["transfer-leader", &partition.to_string(), &to.to_string()]);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

async fn signal(client: &Client, entity: &str) {
    let request = wire::SignalEntityRequest {
        instance_id: entity.into(),
        name: "set".into(),
        input: Some("\"it\"".into()),
        request_id: format!("signal of {entity}"),
        ..Default::default()
    };
    client.rpc().signal_entity(request).await.expect("signalled");
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_keep_their_items_while_leaders_move() {
    // With the default lease, a turn is sent again after 15 s, whether or not leaders move. This test holds its turns
    // for longer on a slow machine.
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.add_args(&["--orchestrator-lease=2m"]);
    cluster.start_members_balanced().await;
    let client = cluster.client(2);
    let _turns = slow().run(&cluster.client(1), WorkerOptions::default().serving(&["Slow"], &[]));
    let mut holder = Worker::connect(&cluster.client(3), manual_worker()).await;
    let (slow, held, things) = (spread("move-", 3), spread("turn-", 1), spread("@thing@", 1));
    for id in &slow {
        client.start(id, "Slow", id).await;
    }
    for id in &held {
        client.start(id, "Held", "").await;
    }
    for id in &things {
        signal(&client, id).await;
    }
    let (mut activities, mut turns, mut batches) = (Vec::new(), Vec::new(), Vec::new());
    for _ in &slow {
        activities.push(holder.next_activity().await);
    }
    for _ in &held {
        turns.push(holder.next_turn().await);
        batches.push(holder.next_entity().await);
    }

    // The other worker has enough credit for all items, but gets none that the first worker holds.
    let mut other = Worker::connect(&cluster.client(2), manual_worker()).await;
    for _ in 0..3 {
        move_all(&cluster);
        other.expect_nothing(Duration::from_millis(100)).await;
    }
    other.expect_nothing(AFTER_GRACE).await;
    holder.expect_nothing(Duration::from_millis(100)).await;

    // New work items are sent while the first worker still holds its items.
    let late = spread("late-", 1);
    for id in &late {
        client.start(id, "Slow", id).await;
    }
    let mut seen = BTreeSet::new();
    let are_done = async {
        while seen.len() < late.len() {
            for worker in [&mut holder, &mut other] {
                let Ok(Some(item)) = worker.next_within(Duration::from_millis(50)).await else {
                    continue;
                };
                let Some(wire::work_item::Request::ActivityRequest(request)) = item.request else {
                    panic!("an item was sent twice: {:?}", item.request)
                };
                let activity = harness::Activity { token: item.completion_token, request };
                assert!(late.iter().any(|id| id == activity.instance()), "{}", activity.instance());
                worker.complete_activity(&activity, "late").await;
                seen.insert(activity.instance().to_owned());
            }
        }
    };
    within_time(CLUSTER_LIMIT, "the new activities are sent to workers", are_done).await;

    // Completions reach the current leader through any gateway.
    for activity in &activities {
        other.complete_activity(activity, activity.instance()).await;
    }
    for turn in &turns {
        holder.complete_turn(turn, vec![complete(1, "held")]).await;
    }
    for batch in &batches {
        let success = wire::OperationResultSuccess::default();
        let results =
            vec![wire::OperationResult { result_type: Some(ResultType::Success(success)) }];
        let state = Some("\"done\"".into());
        let result = wire::EntityBatchResult { results, entity_state: state, ..Default::default() };
        holder.complete_entity(batch, result).await;
    }
    for id in &slow {
        assert_eq!(&client.output(id).await, id);
    }
    for id in &held {
        assert_eq!(client.output(id).await, "held", "{id}");
    }
    other.expect_nothing(Duration::from_millis(300)).await;
    holder.expect_nothing(Duration::from_millis(100)).await;
}

/// Runs orchestrations with three activities through these gateways while `move_leaders` runs.
async fn check_activities_run_once(
    cluster: &Cluster,
    gateways: &[u64],
    run_millis: Range<u64>,
    move_leaders: impl AsyncFnOnce(),
) {
    let runs = Arc::new(Mutex::new(BTreeMap::<String, usize>::new()));
    let counted = Arc::clone(&runs);
    let program = Program::new()
        .orchestrator("Three", |history| {
            let id = &history.instance;
            let done = (1..=3).take_while(|step| history.result(*step).is_some()).count() as i32;
            match done {
                3 => vec![complete(4, "done")],
                done => vec![schedule_task(done + 1, "Count", &format!("{id}/{done}"))],
            }
        })
        .activity("Count", move |input| {
            *counted.lock().entry(input.to_owned()).or_default() += 1;
            std::thread::sleep(Duration::from_millis(fastrand::u64(run_millis.clone())));
            Ok(String::new())
        });
    let run_worker = |node: &u64| program.run(&cluster.client(*node), WorkerOptions::default());
    let _workers: Vec<_> = gateways.iter().map(run_worker).collect();
    let moved = Arc::new(AtomicBool::new(false));
    let (client, over) = (cluster.client(2), Arc::clone(&moved));
    let load = tokio::spawn(async move {
        let mut ids = Vec::new();
        while !over.load(Ordering::Acquire) {
            let id = format!("three-{}", ids.len());
            start(&client, &id, "Three", "").await;
            ids.push(id);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        ids
    });
    until_time(CLUSTER_LIMIT, "activities run", async || runs.lock().len() >= 20).await;
    move_leaders().await;
    moved.store(true, Ordering::Release);
    let ids = load.await.expect("the load ends");
    let client = cluster.client(1);
    for id in &ids {
        assert_eq!(client.output(id).await, "done", "{id}");
    }
    let runs = runs.lock();
    assert_eq!(runs.len(), 3 * ids.len());
    let twice: Vec<_> = runs.iter().filter(|(_, count)| **count > 1).collect();
    assert!(twice.is_empty(), "of {} activities ran more than once: {twice:?}", runs.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn activities_run_once_while_leaders_move() {
    let cluster = Cluster::start_balanced().await;
    let move_leaders = async || {
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_secs(10) {
            move_all(&cluster);
        }
    };
    check_activities_run_once(&cluster, &[1, 2, 3], 0..30, move_leaders).await;
}

/// Starts three nodes with one partition. Node 1 leads it, and node 2 leads the metadata group.
async fn start_with_links() -> Cluster {
    let options = ClusterOptions { partitions: 1, links: true, ..Default::default() };
    let cluster = Cluster::start_with_options(options).await;
    transfer_leader(&cluster, 0, 2);
    transfer_leader(&cluster, 1, 1);
    cluster
}

/// The old leader does not learn in time that the last items have arrived.
#[tokio::test(flavor = "multi_thread")]
async fn activities_run_once_if_their_gateway_is_slow_during_a_move() {
    let cluster = start_with_links().await;
    let move_leader = async || {
        cluster.links.delay([(3, 1), (3, 2)], Duration::from_millis(300));
        for to in [2, 1, 2, 1] {
            transfer_leader(&cluster, 1, to);
        }
    };
    check_activities_run_once(&cluster, &[2, 3], 700..800, move_leader).await;
}

/// The leader cannot reach the chosen node, so another one wins the election.
#[tokio::test(flavor = "multi_thread")]
async fn activities_run_once_if_the_chosen_node_does_not_take_over() {
    let cluster = start_with_links().await;
    let move_leader = async || {
        cluster.links.cut([(1, 3), (3, 1)]);
        // The command may give up before node 3 leads.
        cluster.run_command(2, &["transfer-leader", "1", "3"]);
        let has_moved = |status: &StatusResponse| status.groups[1].leader.is_some_and(|it| it != 1);
        cluster.wait_for_status(2, "another node leads", has_moved).await;
        cluster.links.heal();
    };
    check_activities_run_once(&cluster, &[2], 300..400, move_leader).await;
}

/// The next leader receives the leases from the old leader and is killed. All work items are sent again.
#[tokio::test(flavor = "multi_thread")]
async fn items_are_sent_again_after_kill_9_of_the_next_leader() {
    let mut cluster = Cluster::start_balanced().await;
    let ids = spread("lost-", 3);
    let first = partition_of(&ids[0]);
    let leader = cluster.leader(1, first).expect("a leader");
    // The three nodes are the leader, the next leader, and the node of the worker.
    let (next, worker_at) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let _turns =
        slow().run(&cluster.client(worker_at), WorkerOptions::default().serving(&["Slow"], &[]));
    let mut holder = Worker::connect(&cluster.client(worker_at), manual_worker()).await;
    let client = cluster.client(worker_at);
    for id in &ids {
        client.start(id, "Slow", id).await;
    }
    let mut held = Vec::new();
    for _ in &ids {
        held.push(holder.next_activity().await);
    }
    for partition in 1..=PARTITIONS as usize {
        if cluster.leader(worker_at, partition) != Some(next) {
            transfer_leader(&cluster, partition, next);
        }
    }
    cluster.kill9(next);
    // The leases are lost. The new leaders know none, and the worker disconnects as well.
    drop(holder);
    let mut again = Worker::connect(&cluster.client(worker_at), manual_worker()).await;
    let mut seen = BTreeSet::new();
    let come_again = async {
        while seen.len() < ids.len() {
            let activity = again.next_activity().await;
            again.complete_activity(&activity, "again").await;
            seen.insert(activity.instance().to_owned());
        }
    };
    within_time(CLUSTER_LIMIT, "all activities are sent again", come_again).await;
    for id in &ids {
        assert_eq!(client.output(id).await, "again", "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg(target_os = "linux")]
async fn activities_that_a_link_loses_during_a_transfer_are_sent_again() {
    let options = ClusterOptions { partitions: 1, links: true, ..Default::default() };
    let mut cluster = Cluster::prepare(options).await;
    cluster.start_members_balanced().await;
    transfer_leader(&cluster, 0, 2);
    transfer_leader(&cluster, 1, 1);
    let options = WorkerOptions::default;
    let mut turns = Worker::connect(&cluster.client(1), options().serving(&["Order"], &[])).await;
    let mut worker = Worker::connect(&cluster.client(3), options().serving(&[], &["Pay"])).await;
    cluster.client(1).start("order", "Order", "").await;
    let turn = turns.next_turn().await;
    turns.complete_turn(&turn, vec![schedule_task(1, "Pay", "before")]).await;
    let running = worker.next_activity().await;
    cluster.client(1).raise("order", "more", "").await;
    let turn = turns.next_turn().await;

    cluster.links.cut([(1, 3)]);
    turns.complete_turn(&turn, (2..7).map(|id| schedule_task(id, "Pay", "lost")).collect()).await;
    let arguments = ["transfer-leader", "1", "2"];
    assert!(cluster.run_command(2, &arguments).status.success());
    for _ in 2..7 {
        let activity = worker.next_activity().await;
        assert_eq!(activity.input(), "lost");
        worker.complete_activity(&activity, "").await;
    }
    cluster.links.heal();
    worker.expect_nothing(AFTER_GRACE).await;
    worker.complete_activity(&running, "").await;
}
