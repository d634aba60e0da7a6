//! Held bugs, kept generations and resets to the end, while a cluster is upgraded.

use harness::actions::{complete, continue_as_new, fail, failure};
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::server::previous_binary;
use harness::wait::until_time;
use harness::{Program, WorkerOptions};

use super::compensations::{count, expect};

/// The input of `Plan` is the type of its error. `Loop` continues as new once, and then waits for an event.
fn program() -> Program {
    Program::new()
        .orchestrator("Plan", |history| vec![fail(1, failure(history.input(), "no plan"))])
        .orchestrator("Loop", |history| match history.input() {
            "" => vec![continue_as_new(1, "second", Vec::new())],
            _ => history.raised("end").iter().map(|_| complete(1, "done")).collect(),
        })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn holds_and_kept_generations_work_beside_the_previous_version() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    let client = cluster.client(1);
    let _worker = program().run(&client, WorkerOptions::default());
    expect(&cluster, 0, "hub set default --on-nondeterminism hold");
    // Each node leads a partition with some of them.
    for number in 0..12 {
        client.start(&format!("old-{number}"), "Plan", "NonDeterminismError").await;
    }
    client.start("stopped", "Loop", "second").await;
    client.wait_started("stopped").await;
    client.terminate("stopped", "").await;
    client.wait("stopped").await;
    until_time(CLUSTER_LIMIT, "all are held", async || count(&cluster, "held:yes") == 12).await;
    expect(&cluster, 0, "hub set default --hold-on bugs --keep-generations 2");
    let is_shown = async |text| expect(&cluster, 0, "hub health").contains(text);
    until_time(CLUSTER_LIMIT, "the holds are shown", || is_shown("12 held by NonDeterminismError"))
        .await;

    client.start("new", "Plan", "KeyError").await;
    until_time(CLUSTER_LIMIT, "the bug is held", || is_shown("1 held by KeyError")).await;
    client.start("loop", "Loop", "").await;
    expect(&cluster, 0, "instance reset stopped --to-end --yes");
    for id in ["loop", "stopped"] {
        client.raise(id, "end", "").await;
    }
    assert_eq!(client.output_of_long_run("stopped").await, "done");
    let is_kept =
        async || expect(&cluster, 0, "instance executions loop").contains("continued as new");
    until_time(CLUSTER_LIMIT, "the first generation is kept", is_kept).await;
    assert_eq!(cluster.log_errors(), [""; 0]);
}
