//! Large inputs of steps, the child of an HTTP call, and the tag of a copy, while a cluster is upgraded.

use durahub_engine::command::COMMAND_SET;
use harness::actions::{complete, continue_as_new, schedule_task, start_child};
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::server::previous_binary;
use harness::wait::until_time;
use harness::{Client, History, Program, WorkerOptions};

use super::command_sets::wait_for_confirmed_set;
use super::compensations::expect;

const HTTP_CHILD: &str = "BuiltIn__HttpPollOrchestrator";
const SOURCE_TAG: &str = "MS_DurableFunctions_SourceInstanceId";

/// Runs a step with an input of 900 kB for each event `think`, and ends after six of them.
fn agent(history: &History) -> Vec<durahub_proto::wire::OrchestratorAction> {
    let next = history.succeeded().len() as i32 + 1;
    let has_begun = history.past.iter().any(|it| it.event_id == next);
    match next {
        7 => vec![complete(next, "done")],
        _ if has_begun || next > history.raised("think").len() as i32 => Vec::new(),
        _ => vec![schedule_task(next, "Think", &"x".repeat(900_000))],
    }
}

/// `Monitor` makes an HTTP call in each of two generations, and says whether the second child was refused.
fn program() -> Program {
    Program::new()
        .orchestrator("Agent", agent)
        .activity("Think", |_| Ok(String::new()))
        .orchestrator(HTTP_CHILD, |_| vec![complete(1, "")])
        .orchestrator("Monitor", |history| match (history.result(1), history.input()) {
            (None, _) => vec![start_child(1, &format!("{}:1", history.instance), HTTP_CHILD, "")],
            (Some(_), "") => vec![continue_as_new(2, "second", Vec::new())],
            (Some(result), _) => {
                vec![complete(2, if result.is_ok() { "called" } else { "refused" })]
            }
        })
}

async fn think_three_times(client: &Client) {
    for _ in 0..3 {
        client.raise("agent", "think", "").await;
    }
}

/// Returns the outputs of six new monitors, and whether the copies that a job makes of them name their sources.
async fn run_monitors(cluster: &Cluster, prefix: &str, job: u32) -> Vec<(String, bool)> {
    let client = cluster.client(1);
    let mut outputs = Vec::new();
    for number in 0..6 {
        let id = client.start(&format!("{prefix}-{number}"), "Monitor", "").await;
        outputs.push((client.output_of_long_run(&id).await, id));
    }
    expect(cluster, 0, &format!("job create restart name:Monitor id:{prefix}-* --new-id --yes"));
    let mut results = Vec::new();
    for (output, id) in outputs {
        let copy = format!("{id}-job{job}");
        let copy = until_time(CLUSTER_LIMIT, "the copy exists", async || client.get(&copy).await);
        results.push((output, copy.await.tags.get(SOURCE_TAG) == Some(&id)));
    }
    results
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn agents_and_http_calls_continue_after_the_previous_version() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    let client = cluster.client(1);
    let _worker = program().run(&client, WorkerOptions::default());
    expect(&cluster, 0, "hub rule default --orchestration * --once yes");
    client.start("agent", "Agent", "").await;
    think_three_times(&client).await;
    // Each node leads a partition with some of them, and all replicas must decide alike.
    assert_eq!(run_monitors(&cluster, "old", 1).await, vec![("called".into(), true); 6]);

    cluster.terminate(3).await;
    cluster.options_mut(3).program = None;
    cluster.restart(3).await;
    for id in 1..=3 {
        wait_for_confirmed_set(&cluster, id, COMMAND_SET).await;
    }
    assert_eq!(run_monitors(&cluster, "new", 2).await, vec![("called".into(), true); 6]);
    think_three_times(&client).await;
    assert_eq!(client.output_of_long_run("agent").await, "done");
    assert_eq!(cluster.log_errors(), [""; 0]);
}
