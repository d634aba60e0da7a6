//! Worker streams and waiting calls end when their token or role is withdrawn. Streams of other callers stay open. The
//! expiry of a token ends no running work.
//!
//! These tests use static tokens, whose expiry they can change. `tests/tools/workers/` lets JSON Web Tokens expire.

use std::time::{Duration, SystemTime};

use durahub_proto::wire;
use tonic::{Code, Status};

use super::SecuredServer;
use harness::actions::{complete, schedule_task};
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

/// A server with two more tokens of one caller. The test chooses when the short one expires.
struct TwoTokens {
    secured: SecuredServer,
    /// Both clients use the same connection.
    short: Client,
    long: Client,
    long_token: String,
}

impl TwoTokens {
    async fn start(args: &[&str]) -> TwoTokens {
        let log = "--log-level=info,durahub_api::instances::waits=debug,durahub_runtime::dispatch::streams=debug";
        let secured = SecuredServer::start(&[&[log], args].concat()).await;
        let connection = Client::over(secured.channel(None)).in_hub("a");
        let [long_token, short_token] = ["expires = 2200-01-01", ""].map(|expiry| {
            let (token, sha256) = durahub_base::auth::new_token().unwrap();
            let entry = format!("name = 'app'\nsha256 = '{sha256}'\ngrants = ['contributor@a']");
            append_to_tokens(&secured, &format!("[[token]]\n{entry}\n{expiry}"));
            token
        });
        let [long, short] = [&long_token, &short_token].map(|token| connection.with_token(token));
        until("the server knows the tokens", async || short.rpc().hello(()).await).await;
        TwoTokens { secured, short, long, long_token }
    }

    /// Lets the short token expire, and waits until its worker stream has noticed that.
    async fn expire_short(&self) {
        // The time is in the future, so that a timer of the stream must notice the expiry. The short token is the last entry.
        let soon = humantime::format_rfc3339_seconds(SystemTime::now() + Duration::from_secs(2));
        append_to_tokens(&self.secured, &format!("expires = {soon}"));
        self.secured.server.wait_for_log("gets no new items, because its token has expired").await;
    }
}

fn append_to_tokens(secured: &SecuredServer, lines: &str) {
    let tokens = std::fs::read_to_string(secured.path("tokens.toml")).unwrap();
    std::fs::write(secured.path("tokens.new"), format!("{tokens}{lines}\n")).unwrap();
    std::fs::rename(secured.path("tokens.new"), secured.path("tokens.toml")).unwrap();
    secured.send_sighup();
}

/// Gives the worker a running activity of the instance "a".
async fn begin_activity(client: &Client, worker: &mut Worker) -> wire::ActivityResponse {
    client.start("a", "A", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![schedule_task(1, "Charge", "")]).await;
    let completion_token = worker.next_activity().await.token;
    wire::ActivityResponse { completion_token, ..Default::default() }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn stream_with_an_expired_token_gets_no_work_and_ends_after_its_activity() {
    let tokens = TwoTokens::start(&[]).await;
    let TwoTokens { secured, short, long_token, .. } = &tokens;
    let other = Client::over(secured.channel(None)).in_hub("a").with_token(long_token);
    let mut worker = Worker::connect(short, one_turn()).await;
    let result = begin_activity(&other, &mut worker).await;
    let waiting = tokio::spawn({
        let short = short.clone();
        async move { short.output("a").await }
    });
    secured.server.wait_for_log("a call waits").await;
    tokens.expire_short().await;
    worker.expect_nothing(Duration::from_millis(300)).await;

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
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn completion_with_a_fresh_token_renews_the_stream() {
    let tokens = TwoTokens::start(&[]).await;
    let TwoTokens { short, long, .. } = &tokens;
    let mut worker = Worker::connect(short, one_turn()).await;
    begin_activity(long, &mut worker).await;
    tokens.expire_short().await;
    long.start("b", "A", "").await;
    worker.expect_nothing(Duration::from_millis(300)).await;

    long.rpc().complete_activity_task(wire::ActivityResponse::default()).await.unwrap();
    worker.next_turn_of("b").await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn worker_with_an_id_keeps_its_activity_when_it_connects_with_a_new_token() {
    let args =
        ["--ephemeral", "--live-worker-grace=0s", "--redelivery-grace=2m", "--overdue-after=1h"];
    let tokens = TwoTokens::start(&args).await;
    let TwoTokens { short, long, .. } = &tokens;
    let options = WorkerOptions { worker_id: Some("w".into()), ..one_turn() };
    let mut worker = Worker::connect(short, options.clone()).await;
    let result = begin_activity(long, &mut worker).await;
    tokens.expire_short().await;
    assert_eq!(end_of(&mut worker).await.code(), Code::Unauthenticated);

    let mut worker = Worker::connect(long, options).await;
    let as_root = [("DURAHUB_TOKEN", tokens.secured.token("root"))];
    let (code, _, errors) = tokens.secured.run(&["time", "advance", "3m"], &as_root);
    assert_eq!(code, 0, "{errors}");
    worker.expect_nothing(Duration::from_secs(1)).await;
    long.rpc().complete_activity_task(result).await.unwrap();
    worker.next_turn_of("a").await;
}

#[tokio::test]
#[cfg_attr(any(windows, not(feature = "slow-tests")), ignore = "slow, and needs Unix signals")]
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
    let pair = secured.ca.issue(secured.directory.path(), "cert", &[], "cert-worker");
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
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn quiet_javascript_worker_gets_only_probes_until_it_answers_with_a_fresh_token() {
    let tokens = TwoTokens::start(&["--live-worker-grace=0s"]).await;
    let TwoTokens { short, long, .. } = &tokens;
    let mut worker =
        Worker::connect(&short.with_user_agent("grpc-node-js/1.14.0"), one_turn()).await;
    begin_activity(long, &mut worker).await;
    tokens.expire_short().await;
    let probe = worker.next_turn_of("durahub-token-probe").await;
    long.start("b", "A", "").await;
    worker.next_turn_of("durahub-token-probe").await;

    long.rpc().complete_orchestrator_task(worker.response(&probe, Vec::new())).await.unwrap();
    let after_probes = async { while worker.next_turn().await.request.instance_id != "b" {} };
    within("the worker gets work again", after_probes).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn javascript_worker_without_a_fresh_token_loses_its_stream() {
    let tokens = TwoTokens::start(&["--live-worker-grace=0s"]).await;
    let TwoTokens { short, long, .. } = &tokens;
    let mut worker =
        Worker::connect(&short.with_user_agent("grpc-node-js/1.14.0"), one_turn()).await;
    begin_activity(long, &mut worker).await;
    tokens.expire_short().await;
    let probe = worker.next_turn_of("durahub-token-probe").await;
    short.rpc().complete_orchestrator_task(worker.response(&probe, Vec::new())).await.unwrap_err();
    let end = async {
        loop {
            worker.next_within(LIMIT).await?;
        }
    };
    let ended: Result<(), Status> = within("the stream ends", end).await;
    assert_eq!(ended.unwrap_err().code(), Code::Unauthenticated);
}
