//! The reasons of errors in gRPC, in the REST API and on the command line (R10.14).

use std::process::{Command, Output};

use durahub_proto::{ErrorReason, wire};
use harness::TestServer;
use harness::rest::Request;
use serde_json::{Value, json};

fn run(server: &TestServer, words: &str) -> Output {
    let mut command = Command::new(harness::binary());
    command.args(words.split(' ')).env("DURAHUB_ENDPOINT", server.addresses.grpc.to_string());
    harness::wait::output(&mut command)
}

/// The task hub `frozen` is frozen. `default` has the instances `ended` and `waits`, whose inbox is full.
async fn start_server() -> TestServer {
    let server = TestServer::start_with_args(&["--max-waiting-events=1"]).await;
    let client = server.client();
    for id in ["ended", "waits"] {
        client.start(id, "O", "").await;
    }
    client.terminate("ended", "").await;
    client.raise("waits", "e", "").await;
    for words in ["hub create frozen", "hub freeze frozen"] {
        let ended = run(&server, words);
        assert!(ended.status.success(), "{ended:?}");
    }
    server
}

#[test]
fn manual_lists_each_reason_with_its_code() {
    let page = std::fs::read_to_string(harness::project("docs/errors.md")).unwrap();
    let rows = page.lines().filter(|line| line.starts_with("| `")).map(|line| {
        let parts: Vec<_> = line.split('`').collect();
        (parts[1], parts[3].replace('_', ""))
    });
    let reasons =
        ErrorReason::ALL.iter().map(|it| (it.name(), format!("{:?}", it.code()).to_uppercase()));
    assert_eq!(rows.collect::<Vec<_>>(), reasons.collect::<Vec<_>>());
}

/// R10.14
#[tokio::test]
async fn grpc_error_has_error_info() {
    let server = start_server().await;
    for (hub, id, name, reason) in [
        ("typo", "waits", "e", "TASK_HUB_NOT_FOUND"),
        ("default", "Task hub not found", "e", "INSTANCE_NOT_FOUND"),
        ("default", &"語".repeat(700), "e", "INSTANCE_NOT_FOUND"),
        ("default", "waits", "", "INVALID_REQUEST"),
        ("default", "waits", "e", "QUEUE_FULL"),
        ("frozen", "waits", "e", "TASK_HUB_FROZEN"),
    ] {
        let event =
            wire::RaiseEventRequest { instance_id: id.into(), name: name.into(), input: None };
        let error = server.client_in(hub).rpc().raise_event(event).await.unwrap_err();
        assert_eq!(ErrorReason::stated_in(&error).map(ErrorReason::name), Some(reason), "{error}");
        assert!(error.details().len() < 1700, "clients limit the size of trailers");
    }
}

/// R10.14: nginx takes larger headers for a failure of the node.
#[tokio::test]
async fn grpc_error_fits_into_4_kib_whatever_it_quotes() {
    let server = TestServer::start().await;
    for (text, count) in
        ["x", "注", "😀", " ", "% ü"].into_iter().flat_map(|it| [(it, 400), (it, 5000)])
    {
        let text = text.repeat(count);
        let event =
            wire::RaiseEventRequest { instance_id: text.clone(), name: "e".into(), input: None };
        let mut rpc = server.client().rpc();
        let missing = rpc.raise_event(event).await.unwrap_err();
        assert_eq!(ErrorReason::stated_in(&missing), Some(ErrorReason::InstanceNotFound));
        let signal = wire::SignalEntityRequest { instance_id: text, ..Default::default() };
        let invalid = rpc.signal_entity(signal).await.unwrap_err();
        for error in [missing, invalid] {
            let details: tonic_types::Status = prost::Message::decode(error.details()).unwrap();
            assert_eq!(details.message, error.message(), "Python compares both copies");
            let response = error.into_http::<()>();
            // HTTP/2 counts 32 further bytes for each header.
            let sizes =
                response.headers().iter().map(|(name, it)| name.as_str().len() + it.len() + 32);
            assert!(sizes.sum::<usize>() < 4000, "{response:?}");
        }
    }
}

#[test]
fn long_error_keeps_its_problem_and_its_remedy() {
    let id = "注".repeat(1000);
    let error =
        ErrorReason::WrongState.error(format!("entity {id} is locked by {id}; end it first"));
    let words = error.message().replace('注', "");
    assert_eq!(words, "entity … is locked by …; end it first");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn rest_error_has_a_reason() {
    let server = start_server().await;
    for (route, body, status, reason) in [
        ("GET /api/v1/hubs/typo/orchestrations/a", Value::Null, 404, "TASK_HUB_NOT_FOUND"),
        ("GET /orchestrations/a", Value::Null, 404, "INSTANCE_NOT_FOUND"),
        ("GET /entities/@a@b", Value::Null, 404, "ENTITY_NOT_FOUND"),
        ("GET /jobs/7", Value::Null, 404, "JOB_NOT_FOUND"),
        ("GET /nothing", Value::Null, 404, "NOT_FOUND"),
        ("PUT /orchestrations/waits", json!({ "name": "Other" }), 409, "INSTANCE_EXISTS"),
        ("PUT /orchestrations/a", json!({ "name": "" }), 400, "INVALID_REQUEST"),
        ("DELETE /orchestrations/waits", Value::Null, 409, "INSTANCE_NOT_ENDED"),
        ("POST /orchestrations/ended/events/e", json!({}), 409, "INSTANCE_ENDED"),
        ("POST /orchestrations/waits/events/e", json!({}), 429, "QUEUE_FULL"),
    ] {
        let answer = Request::new(route, body).send(server.addresses.http).await;
        assert_eq!(
            (answer.status, &answer.body["reason"]),
            (status, &json!(reason)),
            "{route}: {answer:?}"
        );
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn command_with_json_output_prints_the_reason() {
    let server = start_server().await;
    for (words, code, reason) in [
        ("instance get a", 3, "INSTANCE_NOT_FOUND"),
        ("instance get a --task-hub=defualt", 3, "TASK_HUB_NOT_FOUND"),
        ("instance purge a", 3, "INSTANCE_NOT_FOUND"),
        ("instance purge waits", 9, "INSTANCE_NOT_ENDED"),
        ("instance raise ended e", 9, "INSTANCE_ENDED"),
        ("instance raise ended e --idempotency-key=k", 9, "INSTANCE_ENDED"),
        ("instance start O --id=waits", 4, "INSTANCE_EXISTS"),
        ("instance start O --task-hub=frozen", 4, "TASK_HUB_FROZEN"),
        ("instance rewind ended", 4, "REPAIR_REFUSED"),
        ("entity get @a@b", 3, "ENTITY_NOT_FOUND"),
        ("hub delete typo --yes", 9, "TASK_HUB_NOT_FOUND"),
        ("hub limit default --activity=A --resume", 9, "NOT_FOUND"),
        ("schedule delete a", 3, "SCHEDULE_NOT_FOUND"),
    ] {
        let ended = run(&server, &format!("{words} --output=json"));
        let errors = String::from_utf8_lossy(&ended.stderr);
        let last: Value = serde_json::from_str(errors.lines().last().unwrap()).expect(&errors);
        assert_eq!(
            (ended.status.code(), &last["reason"]),
            (Some(code), &json!(reason)),
            "{words}: {errors}"
        );
        assert!(ended.stdout.is_empty(), "{words}");
    }
    assert!(!String::from_utf8_lossy(&run(&server, "instance get a").stderr).contains("reason"));
}
