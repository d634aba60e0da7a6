//! Due compensations, the rule `once`, unawaited activities and the repair of families, while a cluster is upgraded (S24 to S28).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use durahub_proto::wire::OrchestrationStatus::Failed;
use harness::actions::{complete, fail, failure, schedule_task, start_child};
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::server::previous_binary;
use harness::wait::until_time;
use harness::{Program, WorkerOptions};
use serde_json::Value;

use super::retries::durahub;

/// The bank refuses payments and refunds alike. No worker has the activity `mail`.
fn program(is_down: &Arc<AtomicBool>) -> Program {
    let is_down = is_down.clone();
    let end = |result| match result {
        Ok(_) => vec![complete(2, "done")],
        Err(error) => vec![fail(2, error)],
    };
    let call_bank =
        move |result: Option<_>| result.map_or_else(|| vec![schedule_task(1, "bank", "")], end);
    Program::new()
        .orchestrator("Run", move |history| {
            history
                .result(1)
                .map_or_else(|| vec![start_child(1, history.input(), "Payout", "")], end)
        })
        .orchestrator("Payout", move |history| call_bank(history.result(1)))
        .orchestrator("undo", move |history| call_bank(history.result(1)))
        .orchestrator("Hasty", |_| vec![schedule_task(1, "mail", ""), fail(2, failure("Bug", ""))])
        .activity("bank", move |_| match is_down.load(Ordering::SeqCst) {
            true => Err(failure("ConnectionError", "the bank is down")),
            false => Ok(String::new()),
        })
}

/// Runs a command, checks its exit code, and returns all that it has printed.
#[track_caller]
pub(super) fn expect(cluster: &Cluster, code: i32, line: &str) -> String {
    let output = durahub(cluster, &line.split(' ').collect::<Vec<_>>());
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    text
}

pub(super) fn count(cluster: &Cluster, filter: &str) -> u64 {
    let answer = expect(cluster, 0, &format!("instance list {filter} --count --output json"));
    serde_json::from_str::<Value>(&answer).unwrap()["count"].as_u64().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn compensations_and_repairs_work_beside_the_previous_version() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    let (client, is_down) = (cluster.client(1), Arc::new(AtomicBool::new(true)));
    let options = WorkerOptions::default().serving(&["Run", "Payout", "undo", "Hasty"], &["bank"]);
    let _worker = program(&is_down).run(&client, options);
    expect(&cluster, 0, "hub rule default --orchestration Payout --on-failure undo --undoes");
    for name in ["repaired", "waived"] {
        // The run itself waits for the refund.
        let payout = format!("{name}-payout");
        client.start(name, "Run", &payout).await;
        client.wait_status(&payout, Failed).await;
    }
    client.start("hasty", "Hasty", "").await;
    client.wait("hasty").await;

    is_down.store(false, Ordering::SeqCst);
    assert_eq!(count(&cluster, "due:yes"), 2);
    expect(&cluster, 0, "hub rule default --orchestration Payout --once yes");
    expect(&cluster, 0, "instance repair repaired --start-over");
    assert_eq!(client.output_of_long_run("repaired").await, "done");
    assert!(expect(&cluster, 4, "instance restart repaired").contains("the rule once"));
    expect(&cluster, 4, "instance purge waived-payout");
    expect(&cluster, 0, "instance waive waived-payout");
    client.wait_status("waived", Failed).await;
    expect(&cluster, 0, "instance purge waived-payout");

    assert!(expect(&cluster, 0, "instance steps hasty").contains("open, not awaited"));
    expect(&cluster, 0, "instance terminate hasty");
    let is_dropped = async || expect(&cluster, 0, "instance steps hasty").contains("dropped");
    until_time(CLUSTER_LIMIT, "the mail is dropped", is_dropped).await;
    assert_eq!(cluster.log_errors(), [""; 0]);
}
