//! KEDA's external scaler: it returns the number of waiting and leased items by kind, and refuses invalid triggers.

use durahub_proto::scaler::{GetMetricsRequest, IsActiveResponse};
use durahub_proto::wire;
use tonic::{Code, Streaming};

use harness::actions::{complete, schedule_task};
use harness::client::expect_ok;
use harness::scaler::{Rpc, metric, object, until};
use harness::server::ServerOptions;
use harness::wait::within;
use harness::{TestServer, Worker, WorkerOptions};

async fn next_message(stream: &mut Streaming<IsActiveResponse>) -> bool {
    let response = within("the scaler gets a message", stream.message()).await;
    response.expect("the stream is open").expect("no end").result
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn scaler_counts_waiting_and_leased_items() {
    let task_hubs = vec!["default".to_owned(), "orders".to_owned()];
    let server = TestServer::start_with(ServerOptions { task_hubs, ..Default::default() }).await;
    let client = server.client_in("orders");
    let mut rpc = Rpc::new(client.channel());
    until(&mut rpc, "orders", [0, 0, 0]).await;
    let activities = || object("orders", "activity", "7");
    let mut stream = expect_ok("stream", rpc.stream_is_active(activities()).await);
    assert!(!next_message(&mut stream).await, "the first message arrives at once");

    // Without a worker all items wait.
    for id in ["a", "b", "c"] {
        client.start(id, "Order", "").await;
    }
    let signal = wire::SignalEntityRequest {
        instance_id: "@counter@1".into(),
        name: "add".into(),
        request_id: "00000000-0000-4000-8000-000000000001".into(),
        ..Default::default()
    };
    expect_ok("signal", client.rpc().signal_entity(signal).await);
    until(&mut rpc, "orders", [3, 0, 1]).await;
    until(&mut rpc, "default", [0, 0, 0]).await;

    // Items that a worker holds still count. Otherwise KEDA would stop the worker.
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    let mut turns = Vec::new();
    for _ in 0..3 {
        turns.push(worker.next_turn().await);
    }
    let entity = worker.next_entity().await;
    until(&mut rpc, "orders", [3, 0, 1]).await;
    let result = wire::EntityBatchResult {
        results: vec![wire::OperationResult {
            result_type: Some(wire::operation_result::ResultType::Success(
                wire::OperationResultSuccess::default(),
            )),
        }],
        ..Default::default()
    };
    worker.complete_entity(&entity, result).await;
    for turn in &turns {
        let two = vec![schedule_task(1, "Pack", ""), schedule_task(2, "Send", "")];
        worker.complete_turn(turn, two).await;
    }
    until(&mut rpc, "orders", [0, 6, 0]).await;
    assert!(next_message(&mut stream).await, "a message reports new work");

    let mut done = 0;
    while done < 6 {
        let activity = worker.next_activity().await;
        worker.complete_activity(&activity, "ok").await;
        done += 1;
    }
    for id in ["a", "b", "c"] {
        // A turn may contain one result or both.
        while client.status(id).await != wire::OrchestrationStatus::Completed {
            let turn = worker.next_turn_of(id).await;
            let both = turn.history.result(1).is_some() && turn.history.result(2).is_some();
            let actions = if both { vec![complete(3, "ok")] } else { Vec::new() };
            worker.complete_turn(&turn, actions).await;
        }
    }
    until(&mut rpc, "orders", [0, 0, 0]).await;
    assert!(!next_message(&mut stream).await, "a message reports that no work remains");

    let spec = expect_ok("spec", rpc.get_metric_spec(activities()).await).metric_specs;
    assert_eq!(spec.len(), 1);
    assert_eq!((spec[0].target_size, spec[0].target_size_float), (7, 7.0));
    let by_name = |metric_name: &str| GetMetricsRequest {
        scaled_object_ref: Some(activities()),
        metric_name: metric_name.into(),
    };
    let values =
        expect_ok("metric", rpc.get_metrics(by_name(&spec[0].metric_name)).await).metric_values;
    assert_eq!(values[0].metric_name, spec[0].metric_name);
    let other = rpc.get_metrics(by_name("something-else")).await.expect_err("another metric");
    assert_eq!(other.code(), Code::InvalidArgument, "{other}");

    // The hub is deleted, and the status of the stream says so.
    expect_ok("delete", client.rpc().delete_task_hub(wire::DeleteTaskHubRequest {}).await);
    let ended = within("the stream ends", stream.message()).await;
    assert_eq!(ended.expect_err("the hub is deleted").code(), Code::NotFound);
}

#[tokio::test]
async fn invalid_trigger_is_refused_and_creates_no_hub() {
    let server = TestServer::start_with_args(&["--dynamic-task-hubs"]).await;
    let mut rpc = Rpc::new(server.client().channel());
    for (hub, kind, each, code, text) in [
        ("", "Activity", "1", Code::InvalidArgument, "taskhubName: is missing"),
        ("default", "", "1", Code::InvalidArgument, "workItemType: is missing"),
        ("default", "Activity", "", Code::InvalidArgument, "maxConcurrentWorkItemsCount: is missi"),
        ("default", "Activities", "1", Code::InvalidArgument, "Orchestration, Activity or Entity"),
        ("default", "Activity", "0", Code::InvalidArgument, "from 1 to 1000000"),
        ("default", "Activity", "2.5", Code::InvalidArgument, "maxConcurrentWorkItemsCount"),
        ("orders", "Activity", "1", Code::NotFound, "\"orders\""),
    ] {
        let wrong = object(hub, kind, each);
        let mut refusals = vec![
            rpc.is_active(wrong.clone()).await.expect_err("refused"),
            rpc.get_metric_spec(wrong.clone()).await.expect_err("refused"),
            metric(&mut rpc, wrong.clone()).await.expect_err("refused"),
        ];
        refusals.push(rpc.stream_is_active(wrong).await.expect_err("refused"));
        for refused in refusals {
            assert_eq!(refused.code(), code, "{refused}");
            assert!(refused.message().contains(text), "{refused}");
        }
    }
    // A call for an unknown hub does not create it.
    let again = metric(&mut rpc, object("orders", "Entity", "1")).await.expect_err("no such hub");
    assert_eq!(again.code(), Code::NotFound);
}
