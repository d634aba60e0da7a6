//! Retention while a leader is killed: instances are removed when their retention time is over, and no others are.

use std::collections::BTreeSet;
use std::time::Duration;

use durahub_cluster::placement;
use durahub_proto::wire;

use harness::actions::complete;
use harness::nodes::{CLUSTER_LIMIT, Cluster};
use harness::wait::{output, until_time, within_time};
use harness::{Client, Program, WorkerOptions, binary};

/// Instances that end and are removed, and instances that keep running.
const ENDED: usize = 1200;
const RUNNING: usize = 20;
/// The number of the hub `default`, and the number of partitions.
const HUB: u32 = 1;
const PARTITIONS: u32 = 4;
/// The partition whose leader is killed.
const PARTITION: usize = 1;

/// Orchestrations that end at once. With the input `wait` they end at the event `go`.
fn program() -> Program {
    Program::new().orchestrator("End", |history| match history.input() {
        "wait" if history.raised("go").is_empty() => vec![],
        _ => vec![complete(1, "done")],
    })
}

async fn start(client: &Client, ids: &[String], input: &str) {
    for some in ids.chunks(100) {
        let starts = some.iter().map(|id| client.start(id, "End", input));
        futures::future::join_all(starts).await;
    }
}

/// The ids of all instances of the hub, read page by page.
async fn all(client: &Client) -> BTreeSet<String> {
    let (mut found, mut token) = (BTreeSet::new(), None);
    let pages = async {
        loop {
            let query = wire::InstanceQuery {
                max_instance_count: 1000,
                continuation_token: token,
                ..Default::default()
            };
            let request = wire::QueryInstancesRequest { query: Some(query) };
            // The call fails while the partition has no leader, and is then repeated.
            let Ok(page) = client.rpc().query_instances(request).await else {
                tokio::time::sleep(Duration::from_millis(50)).await;
                (found, token) = (BTreeSet::new(), None);
                continue;
            };
            let page = page.into_inner();
            found.extend(page.orchestration_state.into_iter().map(|state| state.instance_id));
            token = page.continuation_token;
            if token.is_none() {
                return found;
            }
        }
    };
    within_time(CLUSTER_LIMIT, "all pages are read", pages).await
}

async fn removed(cluster: &Cluster, node: u64) -> u64 {
    let text = cluster.metrics(node).await;
    let series = "durahub_instances_removed_total{hub=\"default\"} ";
    let value = text.lines().find_map(|line| line.strip_prefix(series));
    value.map_or(0, |value| value.parse().expect("a number"))
}

#[tokio::test(flavor = "multi_thread")]
async fn next_leader_continues_the_retention_of_a_killed_leader() {
    let mut cluster = Cluster::start_balanced().await;
    let victim = cluster.leader(1, PARTITION).expect("a leader");
    let other = cluster.running().into_iter().find(|id| *id != victim).expect("another node");
    let client = cluster.client(other);
    let ids = |what: &str, count| (0..count).map(|n| format!("{what}-{n}")).collect::<Vec<_>>();
    let (go, stay) = (ids("go", ENDED), ids("stay", RUNNING));
    {
        let options = WorkerOptions { orchestrations: 200, ..Default::default() };
        let _worker = program().run(&client, options);
        start(&client, &stay, "wait").await;
        start(&client, &go, "now").await;
        for some in go.chunks(100) {
            futures::future::join_all(some.iter().map(|id| client.wait(id))).await;
        }
        futures::future::join_all(stay.iter().map(|id| client.wait_started(id))).await;
    }
    let histories: Vec<_> =
        futures::future::join_all(stay.iter().map(|id| client.history(id))).await;
    let its = |id: &String| placement::partition_of(HUB, id, PARTITIONS).0 as usize == PARTITION;
    let of_partition = go.iter().filter(|id| its(id)).count() as u64;
    assert!(of_partition > 200, "{of_partition}");

    let endpoint = format!("http://{}", cluster.grpc(other));
    let mut command = std::process::Command::new(binary());
    command.args(["hub", "--endpoint", &endpoint, "retention", "default", "--completed", "1s"]);
    let output = output(&mut command);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    // The metric counts instances of all partitions that the victim leads; retention begins with this partition.
    // The loop has no pause, because the victim must be killed before it has removed all instances.
    let goes = async { while removed(&cluster, victim).await == 0 {} };
    within_time(CLUSTER_LIMIT, "the victim has removed instances", goes).await;
    cluster.kill9(victim);

    let expected: BTreeSet<_> = stay.iter().cloned().collect();
    let are_gone = async || {
        let found = all(&client).await;
        assert!(found.is_superset(&expected), "running instances are missing: {found:?}");
        if found == expected { Ok(()) } else { Err(found.len()) }
    };
    until_time(CLUSTER_LIMIT, "retention removes all ended instances", are_gone).await;
    // The killed leader had not finished, so the next leader logs how many instances of this partition it removed.
    let logged_partition = format!("\"partitions\":\"{PARTITION}: ");
    let others: Vec<_> = cluster.running();
    let has_logged = async || {
        others.iter().any(|id| {
            let log = cluster.log_text(*id);
            log.lines().any(|line| {
                line.contains("removed by retention") && line.contains(&logged_partition)
            })
        })
    };
    until_time(CLUSTER_LIMIT, format!("a log names partition {PARTITION}"), has_logged).await;
    // After the restart of the victim, all nodes return the same instances with unchanged histories.
    cluster.restart(victim).await;
    cluster.wait_until_balanced(3).await;
    for id in 1..=3 {
        let client = cluster.client(id);
        assert_eq!(all(&client).await, expected, "through node {id}");
        for (id, history) in stay.iter().zip(&histories) {
            assert_eq!(&client.history(id).await, history, "{id}");
        }
    }
    let _worker = program().run(&client, WorkerOptions::default());
    for id in &stay {
        client.raise(id, "go", "").await;
        assert_eq!(client.output(id).await, "done", "{id}");
    }
    assert!(cluster.log_errors().is_empty(), "{:#?}", cluster.log_errors());
}
