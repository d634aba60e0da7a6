//! A cluster of the previous version gets the defaults of this one: a closed peer port, and replaced runs that stay.

use std::process::Command;

use durahub_engine::command::COMMAND_SET;
use harness::actions::{complete, fail, failure, schedule_task};
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::rest::Request;
use harness::server::previous_binary;
use harness::wait::{output, until_time};
use harness::{Client, Program, WorkerOptions};
use tokio::sync::oneshot;

use super::command_sets::wait_for_confirmed_set;

const NODES: [u64; 3] = [1, 2, 3];

/// Lets all nodes demand a token, and returns it.
fn require_token(cluster: &mut Cluster) -> String {
    let new =
        output(Command::new(harness::binary()).args(["token", "new", "ops", "--grants=admin@*"]));
    let printed = String::from_utf8(new.stdout).unwrap();
    let file = cluster.data(1).with_extension("tokens");
    std::fs::write(&file, &printed[printed.find("[[token").unwrap()..]).unwrap();
    cluster.add_args(&["--auth-mode=token", &format!("--auth-tokens-file={}", file.display())]);
    printed.lines().nth(1).unwrap().to_owned()
}

fn orders() -> Program {
    Program::new()
        .orchestrator("Order", |history| match history.result(1) {
            None => vec![schedule_task(1, "charge", "")],
            Some(_) => vec![complete(2, "done")],
        })
        .activity("charge", |_| Ok(String::new()))
}

/// Runs orders until it is told to stop, and returns their number. A failed call panics.
async fn run_orders(client: Client, round: usize, mut stop: oneshot::Receiver<()>) -> usize {
    let _worker = orders().run(&client, WorkerOptions::default());
    let mut count = 0;
    while count == 0 || stop.try_recv().is_err() {
        let id = format!("order-{round}-{count}");
        client.start(&id, "Order", "").await;
        assert_eq!(client.output_of_long_run(&id).await, "done");
        count += 1;
    }
    count
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn cluster_of_the_previous_version_with_tokens_follows_the_upgrade_step_and_fails_no_call() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    let token = require_token(&mut cluster);
    NODES.into_iter().for_each(|id| cluster.options_mut(id).program = Some(previous_binary()));
    cluster.start_nodes(1..=3).await;

    // A node without the step refuses to start, and can still return to the previous version.
    let (old, new) = (Some(previous_binary()), None);
    let steps = [(3, &old), (3, &new), (2, &new), (2, &old), (2, &new), (1, &new)];
    for (round, (id, program)) in steps.into_iter().enumerate() {
        let client = cluster.client(id % 3 + 1).with_token(&token);
        let (stop, stopped) = oneshot::channel();
        let load = tokio::spawn(run_orders(client, round, stopped));
        cluster.terminate(id).await;
        if round == 0 {
            cluster.options_mut(id).program = None;
            let (_, refusal) = cluster.start_refused(id).await;
            assert!(refusal.contains("DURAHUB_TRUST_PEER_NETWORK=true"), "{refusal}");
        }
        let options = cluster.options_mut(id);
        options.env.push(("DURAHUB_TRUST_PEER_NETWORK".into(), "true".into()));
        options.program.clone_from(program);
        cluster.restart(id).await;
        stop.send(()).unwrap();
        assert!(load.await.unwrap() > 0);
    }
    for id in NODES {
        wait_for_confirmed_set(&cluster, id, COMMAND_SET).await;
    }
}

/// Lets an id fail twice. Returns how many executions each node lists.
async fn fail_twice(cluster: &Cluster, id: &str) -> Vec<usize> {
    for _ in 0..2 {
        cluster.client(1).start(id, "Order", "").await;
        cluster.client(1).wait(id).await;
    }
    let mut counts = Vec::new();
    for node in NODES {
        let request = Request::get(&format!("/orchestrations/{id}/executions"));
        let answer = request.send(cluster.node(node).addresses.http).await;
        counts.push(answer.body["items"].as_array().unwrap().len());
    }
    counts
}

/// Pages as a history export does, and returns the number of ids.
async fn exported(cluster: &Cluster, node: u64) -> usize {
    let (mut count, mut last_instance_key) = (0, None);
    loop {
        let request = durahub_proto::wire::ListInstanceIdsRequest {
            page_size: 3,
            last_instance_key,
            ..Default::default()
        };
        let page =
            cluster.client(node).rpc().list_instance_ids(request).await.unwrap().into_inner();
        if page.instance_ids.is_empty() {
            return count;
        }
        assert!(page.last_instance_key.is_some(), "a page with ids has no key");
        (count, last_instance_key) = (count + page.instance_ids.len(), page.last_instance_key);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn replaced_runs_stay_only_after_the_previous_version() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    let program = Program::new().orchestrator("Order", |_| vec![fail(1, failure("Declined", ""))]);
    let _worker = program.run(&cluster.client(1), WorkerOptions::default());
    // These instances have leaders of both versions. The old replica would delete the run, so all replicas do.
    for number in 0..8 {
        assert_eq!(fail_twice(&cluster, &format!("before-{number}")).await, [1; 3]);
    }
    assert_eq!(exported(&cluster, 1).await, 8);

    cluster.terminate(3).await;
    cluster.options_mut(3).program = None;
    cluster.restart(3).await;
    for id in NODES {
        wait_for_confirmed_set(&cluster, id, COMMAND_SET).await;
    }
    for number in 0..8 {
        assert_eq!(fail_twice(&cluster, &format!("after-{number}")).await, [2; 3]);
    }
    assert_eq!(exported(&cluster, 3).await, 16);
    assert_eq!(cluster.log_errors(), [""; 0]);

    let identity = cluster.data(3).join("node");
    let has_format =
        async || std::fs::read_to_string(&identity).unwrap().contains("\"format\": 10");
    until_time(CLUSTER_LIMIT, "the directory has the new format", has_format).await;
    cluster.terminate(3).await;
    cluster.options_mut(3).program = Some(previous_binary());
    let (_, refusal) = cluster.start_refused(3).await;
    assert!(refusal.contains("has format 10"), "{refusal}");
}
