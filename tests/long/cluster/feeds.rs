//! Worker streams in a cluster: a worker at any gateway gets work from the leaders on all nodes.
//!
//! Workers are connected to one node, clients to another, and the leaders are spread over all nodes. Gateways and
//! leaders are killed while workers hold work items.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use durahub_cluster::placement;
use durahub_proto::peer::StatusResponse;
use durahub_proto::wire;
use tonic::Code;
use wire::OrchestrationStatus;
use wire::history_event::EventType;

use harness::actions::{complete, create_timer_at, schedule_task, send_event, start_child};
use harness::nodes::{CLUSTER_LIMIT, Cluster};
use harness::wait::until_time;
use harness::{Client, Program, Worker, WorkerOptions, scaler};

/// The number of the hub `default`, and the number of partitions.
const HUB: u32 = 1;
pub(crate) const PARTITIONS: u32 = 4;

/// Orchestrations that wait for a child, an activity, a timer, an event from a client and an event from another
/// orchestration.
fn program() -> Program {
    Program::new()
        .orchestrator("Parent", |history| {
            let id = &history.instance;
            let mut actions = vec![
                start_child(1, &format!("{id}-child"), "Child", id),
                create_timer_at(2, history.now() + Duration::from_millis(300)),
            ];
            if let (Some(Ok(child)), true) = (history.result(1), history.fired(2)) {
                let (outside, inside) = (history.raised("go"), history.raised("hello"));
                if let (Some(go), Some(hello)) = (outside.first(), inside.first()) {
                    actions.push(complete(3, &format!("{child} {go} {hello}")));
                }
            }
            actions
        })
        .orchestrator("Child", |history| {
            let parent = history.input().to_owned();
            let mut actions = vec![
                schedule_task(1, "Hello", &parent),
                send_event(2, &parent, "hello", "from the child"),
            ];
            if let Some(Ok(hello)) = history.result(1) {
                actions.push(complete(3, &hello));
            }
            actions
        })
        .activity("Hello", |name| Ok(format!("hello {name}")))
}

pub(crate) fn partition_of(instance: &str) -> usize {
    placement::partition_of(HUB, instance, PARTITIONS).0 as usize
}

/// Instance ids: `each` ids in each partition.
pub(crate) fn spread(prefix: &str, each: usize) -> Vec<String> {
    let mut found: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    for n in 0.. {
        let id = format!("{prefix}{n}");
        let part = found.entry(partition_of(&id)).or_default();
        if part.len() < each {
            part.push(id);
        }
        if found.len() == PARTITIONS as usize && found.values().all(|part| part.len() == each) {
            break;
        }
    }
    found.into_values().flatten().collect()
}

/// Starts an instance, and repeats the call as an SDK does.
pub(crate) async fn start(client: &Client, id: &str, name: &str, input: &str) {
    let is_started = async || {
        let request = wire::CreateInstanceRequest {
            instance_id: id.into(),
            name: name.into(),
            input: Some(input.into()),
            ..Default::default()
        };
        match client.rpc().start_instance(request).await {
            Err(status) if status.code() != Code::AlreadyExists => Err(status),
            _ => Ok(()),
        }
    };
    until_time(CLUSTER_LIMIT, format!("{id} is started"), is_started).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_on_one_node_serves_clients_on_all_nodes() {
    let cluster = Cluster::start_balanced().await;
    let _worker = program().run(&cluster.client(1), WorkerOptions::default());
    let (second, third) = (cluster.client(2), cluster.client(3));
    let ids = spread("all-", 6);
    for id in &ids {
        second.start(id, "Parent", "").await;
    }
    for id in &ids {
        third.raise(id, "go", "now").await;
    }
    for id in &ids {
        assert_eq!(second.output(id).await, format!("hello {id} now from the child"), "{id}");
    }

    // Every node lists instances that were acknowledged through another node.
    let statuses = vec![OrchestrationStatus::Completed.into()];
    for node in 1..=3 {
        let query = wire::InstanceQuery { runtime_status: statuses.clone(), ..Default::default() };
        let request = wire::QueryInstancesRequest { query: Some(query) };
        let page = cluster.client(node).rpc().query_instances(request).await.unwrap().into_inner();
        assert_eq!(page.orchestration_state.len(), 2 * ids.len(), "through node {node}");
    }
    let purge = wire::PurgeInstancesRequest {
        request: Some(wire::purge_instances_request::Request::PurgeInstanceFilter(
            wire::PurgeInstanceFilter { runtime_status: statuses, ..Default::default() },
        )),
        recursive: true,
        ..Default::default()
    };
    let purged = third.rpc().purge_instances(purge).await.unwrap().into_inner();
    assert_eq!(purged.deleted_instance_count as usize, 2 * ids.len());
    assert!(second.get(&ids[0]).await.is_none());

    // Every node knows a task hub that was created or deleted through another node.
    let hub = |node| cluster.client(node).in_hub("made-here");
    let create = |recreate_if_exists| wire::CreateTaskHubRequest { recreate_if_exists };
    hub(2).rpc().create_task_hub(create(false)).await.unwrap();
    let options = WorkerOptions { task_hub: Some("made-here".into()), ..Default::default() };
    let _other = program().run(&cluster.client(3), options);
    hub(1).start("in-hub", "Child", "nobody").await;
    assert_eq!(hub(3).output("in-hub").await, "hello nobody");
    hub(3).rpc().create_task_hub(create(true)).await.unwrap();
    // A node that does not know the new hub yet refuses calls. A call that another node accepts is not lost.
    let is_started = async || {
        let request = wire::CreateInstanceRequest {
            instance_id: "again".into(),
            name: "Child".into(),
            input: Some("nobody".into()),
            ..Default::default()
        };
        let started = hub(1).rpc().start_instance(request).await;
        started.inspect_err(|status| assert_eq!(status.code(), Code::NotFound, "{status}"))
    };
    until_time(CLUSTER_LIMIT, "node 1 knows the new hub", is_started).await;
    assert_eq!(hub(2).output("again").await, "hello nobody");
    hub(1).rpc().delete_task_hub(wire::DeleteTaskHubRequest {}).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn worker_with_one_credit_gets_work_from_all_leaders() {
    let cluster = Cluster::start_balanced().await;
    let (running, most) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let counters = (running, most.clone());
    let program = Program::new()
        .orchestrator("Many", |history| {
            let mut actions: Vec<_> = (1..=5).map(|id| schedule_task(id, "Work", "")).collect();
            if (1..=5).all(|id| history.result(id).is_some()) {
                actions.push(complete(6, "done"));
            }
            actions
        })
        .activity("Work", move |_| {
            let (running, most) = &counters;
            most.fetch_max(running.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
            std::thread::sleep(Duration::from_millis(5));
            running.fetch_sub(1, Ordering::SeqCst);
            Ok(String::new())
        });
    let options = WorkerOptions { orchestrations: 2, activities: 1, ..Default::default() };
    let _worker = program.run(&cluster.client(1), options);
    let ids = spread("one-", 5);
    let client = cluster.client(2);
    for id in &ids {
        client.start(id, "Many", "").await;
    }
    for id in &ids {
        assert_eq!(client.output(id).await, "done", "{id}");
    }
    assert_eq!(most.load(Ordering::SeqCst), 1, "the worker got more than it asked for (R3.2)");
}

#[tokio::test(flavor = "multi_thread")]
async fn items_of_a_killed_gateway_are_sent_again_and_completed_once() {
    let mut cluster = Cluster::start_balanced().await;
    let turns = Program::new().orchestrator("Slow", |history| match history.result(1) {
        None => vec![schedule_task(1, "Slow", history.input())],
        Some(result) => vec![complete(2, &result.expect("it never fails"))],
    });
    let only_turns = WorkerOptions::default().serving(&["Slow"], &[]);
    let only_activities = || WorkerOptions::default().serving(&[], &["Slow"]);
    let _turns = turns.run(&cluster.client(1), only_turns);
    let ids = spread("slow-", 3);
    let mut lost = Worker::connect(&cluster.client(3), only_activities()).await;
    for id in &ids {
        cluster.client(2).start(id, "Slow", id).await;
    }
    // The worker on node 3 holds all activities, whichever node leads their partitions.
    let mut held = BTreeMap::new();
    while held.len() < ids.len() {
        let activity = lost.next_activity().await;
        assert!(
            held.insert(activity.instance().to_owned(), activity).is_none(),
            "an activity was sent twice"
        );
    }
    // Some activities are completed through another gateway than the one that sent them.
    let through_first = Worker::connect(&cluster.client(1), only_activities()).await;
    for id in &ids[..2] {
        through_first.complete_activity(&held[id], "early").await;
        // A second completion changes nothing (R3.60).
        through_first.complete_activity(&held[id], "late").await;
    }
    drop(through_first);
    cluster.kill9(3);
    let mut again = Worker::connect(&cluster.client(2), only_activities()).await;
    let mut seen = BTreeMap::new();
    while seen.len() < ids.len() - 2 {
        let activity = again.next_activity().await;
        again.complete_activity(&activity, "again").await;
        seen.insert(activity.instance().to_owned(), ());
    }
    let client = cluster.client(1);
    for (n, id) in ids.iter().enumerate() {
        assert_eq!(client.output(id).await, if n < 2 { "early" } else { "again" }, "{id}");
        let history = client.history(id).await;
        let results = history.iter().filter_map(|event| event.event_type.as_ref());
        let results = results.filter(|event| matches!(event, EventType::TaskCompleted(_))).count();
        assert_eq!(results, 1, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_calls_and_tokens_survive_a_new_leader() {
    let mut cluster = Cluster::start_balanced().await;
    let id = spread("wait-", 1).remove(0);
    let leader = cluster.leader(1, partition_of(&id)).expect("a leader");
    let others: Vec<u64> = (1..=3).filter(|node| *node != leader).collect();
    let (first, second) = (cluster.client(others[0]), cluster.client(others[1]));
    let mut worker = Worker::connect(&second, WorkerOptions::default()).await;
    start(&first, &id, "Anything", "").await;
    let waiting = {
        let (first, id) = (first.clone(), id.clone());
        tokio::spawn(async move { first.output(&id).await })
    };
    let turn = worker.next_turn_of(&id).await;
    cluster.kill9(leader);
    // The killed leader has created the token. The waiting call continues at a node that never led the partition.
    let response = worker.response(&turn, vec![complete(1, "done")]);
    let complete = async || second.rpc().complete_orchestrator_task(response.clone()).await;
    until_time(CLUSTER_LIMIT, "the next leader takes the completion", complete).await;
    assert_eq!(waiting.await.expect("the waiting call succeeds"), "done");
}

#[tokio::test(flavor = "multi_thread")]
async fn draining_gateway_waits_for_work_that_others_lead() {
    let mut cluster = Cluster::start_balanced().await;
    let activities = || WorkerOptions::default().serving(&[], &["Slow"]);
    let turns = Program::new().orchestrator("Slow", |history| match history.result(1) {
        None => vec![schedule_task(1, "Slow", history.input())],
        Some(result) => vec![complete(2, &result.expect("it never fails"))],
    });
    let _turns = turns.run(&cluster.client(1), WorkerOptions::default().serving(&["Slow"], &[]));
    // The node that stops leads some of the partitions of these instances.
    let ids = spread("drain-", 1);
    let mut leaving = Worker::connect(&cluster.client(3), activities()).await;
    for id in &ids {
        cluster.client(2).start(id, "Slow", id).await;
    }
    let mut held = Vec::new();
    for _ in &ids {
        held.push(leaving.next_activity().await);
    }
    cluster.signal(3, "TERM");
    let leads_nothing =
        |status: &StatusResponse| status.nodes.iter().all(|it| it.node != 3 || it.leads == 0);
    cluster.wait_for_status(1, "node 3 leads nothing", leads_nothing).await;
    // No other worker gets the activities that this worker still holds, and this worker gets nothing new.
    let mut other = Worker::connect(&cluster.client(2), activities()).await;
    let id = spread("late-", 1).remove(0);
    cluster.client(2).start(&id, "Slow", &id).await;
    let late = other.next_activity().await;
    assert_eq!(late.instance(), id, "an item of the stopping node was sent twice");
    other.complete_activity(&late, "late").await;
    other.expect_nothing(Duration::from_secs(6)).await;
    for activity in &held {
        leaving.complete_activity(activity, "in time").await;
    }
    cluster.wait_for_end(3).await;
    for id in &ids {
        assert_eq!(cluster.client(1).output(id).await, "in time", "{id}");
    }
    assert_eq!(cluster.client(1).output(&id).await, "late");
}

/// R3.49: the leaders on all nodes follow a worker whose stream ends, also if it comes back at another gateway.
#[tokio::test(flavor = "multi_thread")]
async fn live_worker_keeps_the_items_of_all_leaders() {
    let cluster = Cluster::start_balanced().await;
    let activities = |id: &str| {
        let options = WorkerOptions::default().serving(&[], &["Slow"]);
        WorkerOptions { worker_id: Some(id.into()), is_direct: true, ..options }
    };
    let turns = Program::new().orchestrator("Slow", |_| vec![schedule_task(1, "Slow", "")]);
    let _turns = turns.run(&cluster.client(1), WorkerOptions::default().serving(&["Slow"], &[]));
    let ids = spread("live-", 1);
    let mut first = Worker::connect(&cluster.client(3), activities("w")).await;
    for id in &ids {
        cluster.client(2).start(id, "Slow", "").await;
        first.next_activity().await;
    }
    let mut other = Worker::connect(&cluster.client(1), activities("other")).await;
    let longer_than_grace = Duration::from_secs(4);
    first.drop_stream();
    other.expect_nothing(longer_than_grace).await;

    let second = Worker::connect(&cluster.client(2), activities("w")).await;
    drop(first);
    other.expect_nothing(longer_than_grace).await;
    drop(second);
    for _ in &ids {
        other.next_activity().await;
    }
}

/// Every node reports the number of work items of all leaders to KEDA. After a node was killed, the number is
/// complete again when its partitions have new leaders.
#[tokio::test(flavor = "multi_thread")]
async fn every_node_reports_all_work_items_of_a_hub() {
    let mut cluster = Cluster::start_balanced().await;
    let ids = spread("figure-", 3);
    let count = ids.len() as i64;
    for id in &ids {
        cluster.client(1).start(id, "Parent", "").await;
    }
    for node in 1..=3 {
        let mut rpc = scaler::Rpc::new(cluster.client(node).channel());
        scaler::until(&mut rpc, "default", [count, 0, 0]).await;
    }
    // Worker streams hold the items of one leader, and the items of the other leaders wait. All of them count.
    let options = WorkerOptions { orchestrations: 2, ..Default::default() };
    let mut worker = Worker::connect(&cluster.client(2), options).await;
    worker.next_turn().await;
    worker.next_turn().await;
    let mut rpc = scaler::Rpc::new(cluster.client(1).channel());
    scaler::until(&mut rpc, "default", [count, 0, 0]).await;

    cluster.kill9(3);
    let figure = async || {
        let object = scaler::object("default", "Orchestration", "1");
        let figure = scaler::metric(&mut rpc.clone(), object).await;
        figure.inspect_err(|status| assert_eq!(status.code(), Code::Unavailable, "{status}"))
    };
    // The number is never too small while leaders change.
    let found = until_time(CLUSTER_LIMIT, "the number is complete without node 3", figure).await;
    assert_eq!(found, count);
}
