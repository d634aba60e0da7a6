//! Worker streams and waiting calls end when their token or role is withdrawn. Streams of other callers stay open. The
//! expiry of a token ends no running work.

use std::time::Duration;

use durahub_proto::wire;
use serde_json::json;
use tonic::{Code, Status};

use super::SecuredServer;
use harness::actions::{complete, schedule_task};
use harness::security::now;
use harness::wait::{LIMIT, until, within};
use harness::{Client, Worker, WorkerOptions};

/// How the worker's stream ends. The test fails if the stream stays open.
async fn end_of(worker: &mut Worker) -> Status {
    worker.next_within(LIMIT).await.expect_err("the stream ends")
}

async fn wait(client: Client, id: &'static str) -> Status {
    let request = wire::GetInstanceRequest { instance_id: id.into(), ..Default::default() };
    let mut rpc = client.rpc();
    let answer = within("the wait ends", rpc.wait_for_instance_completion(request)).await;
    answer.expect_err("the instance runs")
}

fn one_turn() -> WorkerOptions {
    WorkerOptions { orchestrations: 1, ..Default::default() }
}

/// Returns two clients on one connection. The token of the first one expires after some seconds.
fn short_and_long(secured: &SecuredServer) -> [Client; 2] {
    let over = Client::over(secured.channel(None)).in_hub("a");
    [4, 3600].map(|seconds| {
        let claims = json!({ "role": "contributor", "exp": now() + seconds });
        over.with_token(&secured.signer.token(&claims))
    })
}

/// Gives the worker a running activity of the instance "a".
async fn begin_activity(client: &Client, worker: &mut Worker) -> wire::ActivityResponse {
    client.start("a", "A", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![schedule_task(1, "Charge", "")]).await;
    let completion_token = worker.next_activity().await.token;
    wire::ActivityResponse { completion_token, ..Default::default() }
}

/// Waits until the token of a client has expired, and until its open calls have noticed that.
async fn until_expired(client: &Client, worker: &mut Worker) {
    until("the token expires", async || client.rpc().hello(()).await.is_err()).await;
    worker.expect_nothing(Duration::from_secs(1)).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn stream_with_an_expired_token_gets_no_work_and_ends_after_its_activity() {
    let secured = SecuredServer::start(&["--auth-jwt-clock-skew=1s"]).await;
    let ([short, _], [_, other]) = (short_and_long(&secured), short_and_long(&secured));
    let mut worker = Worker::connect(&short, one_turn()).await;
    let result = begin_activity(&other, &mut worker).await;
    let waiting = tokio::spawn({
        let short = short.clone();
        async move { short.output("a").await }
    });
    until_expired(&short, &mut worker).await;

    // A token on another connection does not renew the stream, so the next turn does not arrive.
    other.rpc().complete_activity_task(result).await.unwrap();
    let ended = end_of(&mut worker).await;
    assert_eq!(ended.code(), Code::Unauthenticated, "{ended}");
    assert!(ended.message().contains("expired"), "{ended}");
    let refused = worker.reconnect().await.expect_err("the token is over");
    assert_eq!(refused.code(), Code::Unauthenticated, "{refused}");

    let mut worker = Worker::connect(&other, one_turn()).await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![complete(2, "done")]).await;
    assert_eq!(waiting.await.unwrap(), "done");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn completion_with_a_fresh_token_renews_the_stream() {
    let secured = SecuredServer::start(&["--auth-jwt-clock-skew=1s"]).await;
    let [short, long] = short_and_long(&secured);
    let mut worker = Worker::connect(&short, one_turn()).await;
    begin_activity(&long, &mut worker).await;
    until_expired(&short, &mut worker).await;
    long.start("b", "A", "").await;
    worker.expect_nothing(Duration::from_millis(300)).await;

    long.rpc().complete_activity_task(wire::ActivityResponse::default()).await.unwrap();
    worker.next_turn_of("b").await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn worker_with_an_id_keeps_its_activity_when_it_connects_with_a_new_token() {
    let args = ["--auth-jwt-clock-skew=1s", "--live-worker-grace=0s", "--redelivery-grace=1s"];
    let secured = SecuredServer::start(&args).await;
    let [short, long] = short_and_long(&secured);
    let options = WorkerOptions { worker_id: Some("w".into()), ..one_turn() };
    let mut worker = Worker::connect(&short, options.clone()).await;
    let result = begin_activity(&long, &mut worker).await;
    assert_eq!(end_of(&mut worker).await.code(), Code::Unauthenticated);

    let mut worker = Worker::connect(&long, options).await;
    worker.expect_nothing(Duration::from_secs(2)).await;
    long.rpc().complete_activity_task(result).await.unwrap();
    worker.next_turn_of("a").await;
}

#[tokio::test]
async fn withdrawn_token_or_role_ends_only_its_own_streams() {
    let secured = SecuredServer::start(&[]).await;
    let contributor = secured.client("contributor");
    contributor.start("a", "A", "").await;
    let mut worker = Worker::connect(&secured.client("worker"), one_turn()).await;
    let held = worker.next_turn().await;
    let mut admin = Worker::connect(&secured.client("admin"), one_turn()).await;
    let mut other = Worker::connect(&contributor, one_turn()).await;
    let waiting = tokio::spawn(wait(secured.client("reader"), "a"));
    // The grants of certificates are in a separate file.
    let pair = secured.ca.issue(secured.folder.path(), "cert", &[], "cert-worker");
    let certified = Client::over(secured.channel(Some(&pair))).in_hub("a");
    let mut certified = Worker::connect(&certified, one_turn()).await;

    // A reload of unchanged files ends no stream.
    secured.send_sighup();
    let is_read = async || {
        secured.server.log().contains("reloading the configuration, certificates and tokens")
    };
    until("the server reads its files again", is_read).await;

    let path = secured.path("tokens.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    let gone = |entry: &&str| !entry.contains("'worker'") && !entry.contains("'reader'");
    let kept: Vec<_> = text.split("[[token]]").filter(gone).collect();
    // The admin keeps the token and loses the role in the hub.
    std::fs::write(&path, kept.join("[[token]]").replace("admin@a", "reader@a")).unwrap();
    secured.send_sighup();
    let ended = end_of(&mut worker).await;
    assert_eq!(ended.code(), Code::Unauthenticated, "{ended}");
    let ended = waiting.await.unwrap();
    assert_eq!(ended.code(), Code::Unauthenticated, "{ended}");
    // The turn is sent to one of the other workers.
    let turn = tokio::select! {
        turn = other.next_turn() => turn,
        turn = certified.next_turn() => turn,
    };
    assert_eq!(turn.request.instance_id, held.request.instance_id);
    other.complete_turn(&turn, vec![complete(1, "done")]).await;
    assert_eq!(contributor.output("a").await, "done");
    let ended = end_of(&mut admin).await;
    assert_eq!(ended.code(), Code::PermissionDenied, "{ended}");

    let grants = secured.path("grants.toml");
    let text = std::fs::read_to_string(&grants).unwrap();
    std::fs::write(&grants, text.replace("cert-worker=worker@a", "cert-worker=reader@a")).unwrap();
    secured.send_sighup();
    let ended = end_of(&mut certified).await;
    assert_eq!(ended.code(), Code::PermissionDenied, "{ended}");
    contributor.start("b", "A", "").await;
    assert_eq!(
        other.next_turn().await.request.instance_id,
        "b",
        "the contributor's stream stayed open"
    );
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn quiet_javascript_worker_gets_only_probes_until_it_answers_with_a_fresh_token() {
    let secured =
        SecuredServer::start(&["--auth-jwt-clock-skew=1s", "--live-worker-grace=0s"]).await;
    let [short, long] = short_and_long(&secured);
    let mut worker =
        Worker::connect(&short.with_user_agent("grpc-node-js/1.14.0"), one_turn()).await;
    begin_activity(&long, &mut worker).await;
    let probe = worker.next_turn_of("durahub-token-probe").await;
    long.start("b", "A", "").await;
    worker.next_turn_of("durahub-token-probe").await;

    long.rpc().complete_orchestrator_task(worker.response(&probe, Vec::new())).await.unwrap();
    while worker.next_turn().await.request.instance_id != "b" {}
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn javascript_worker_without_a_fresh_token_loses_its_stream() {
    let secured =
        SecuredServer::start(&["--auth-jwt-clock-skew=1s", "--live-worker-grace=0s"]).await;
    let [short, long] = short_and_long(&secured);
    let mut worker =
        Worker::connect(&short.with_user_agent("grpc-node-js/1.14.0"), one_turn()).await;
    begin_activity(&long, &mut worker).await;
    let probe = worker.next_turn_of("durahub-token-probe").await;
    until("the token expires", async || short.rpc().hello(()).await.is_err()).await;
    short.rpc().complete_orchestrator_task(worker.response(&probe, Vec::new())).await.unwrap_err();
    let end = async {
        loop {
            worker.next_within(LIMIT).await?;
        }
    };
    let ended: Result<(), Status> = within("the stream ends", end).await;
    assert_eq!(ended.unwrap_err().code(), Code::Unauthenticated);
}
