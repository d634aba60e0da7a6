//! Kills the server between a speculative turn and the commit of the activity result in this turn (S15).

use durahub_proto::wire::{self, work_item};
use harness::actions::{complete, schedule_task};
use harness::{TestServer, Worker, WorkerOptions};

/// Number of kills that must lose the result.
const LOST_RESULTS: usize = 50;

/// The commit follows the turn within milliseconds, so some kills come after it. The test checks those rounds too.
const MAX_ROUNDS: usize = 1000;

async fn connect(server: &TestServer) -> Worker {
    Worker::connect(&server.client(), WorkerOptions::default()).await
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn turn_with_a_lost_result_changes_nothing() {
    let mut server = TestServer::start_with_args(&["--partitions", "1"]).await;
    let mut worker = connect(&server).await;
    let mut lost = 0;
    for round in 0..MAX_ROUNDS {
        let (client, id) = (server.client(), format!("round-{round}"));
        client.start(&id, "Echo", "").await;
        let turn = worker.next_turn().await;
        worker.complete_turn(&turn, vec![schedule_task(1, "Random", "")]).await;
        let result = |completion_token, text: &str| wire::ActivityResponse {
            completion_token,
            task_id: 1,
            result: Some(text.into()),
            ..Default::default()
        };
        let first = result(worker.next_activity().await.token, "first");
        let call = tokio::spawn(async move { client.rpc().complete_activity_task(first).await });
        let speculative = worker.next_turn().await;
        server.restart().await;
        assert_eq!(speculative.history.result(1), Some(Ok("first".into())));
        let is_acknowledged = call.await.unwrap().is_ok();

        worker = connect(&server).await;
        let (client, item) = (server.client(), worker.next().await);
        let echo = |text| vec![complete(2, text)];
        if let Some(work_item::Request::ActivityRequest(_)) = item.request {
            assert!(!is_acknowledged, "{id}: an acknowledged result is lost");
            lost += 1;
            // The old turn arrives before and after the result of the second run.
            worker.complete_turn(&speculative, echo("first")).await;
            client
                .rpc()
                .complete_activity_task(result(item.completion_token, "other"))
                .await
                .unwrap();
            worker.complete_turn(&speculative, echo("first")).await;
            let turn = worker.next_turn().await;
            worker.complete_turn(&turn, echo("other")).await;
            assert_eq!(client.output(&id).await, "other");
        } else {
            // The result was committed, so the old turn is still valid (R3.48).
            worker.complete_turn(&speculative, echo("first")).await;
            assert_eq!(client.output(&id).await, "first");
        }
        if lost == LOST_RESULTS {
            return;
        }
    }
    panic!("only {lost} of {MAX_ROUNDS} kills came between the turn and the commit");
}
