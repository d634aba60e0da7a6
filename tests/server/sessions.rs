//! A turn names the previous one only if the history ends with exactly that turn (R10.18).

use std::time::{Duration, SystemTime};

use durahub_proto::wire::{self, OrchestrationStatus};
use harness::actions::{complete, continue_as_new, fail, failure, schedule_task};
use harness::worker::Turn;
use harness::{Client, TestServer, Worker, WorkerOptions};

use crate::commands::line;

/// The orchestration `a`, whose worker asks for a session after each turn.
struct Order {
    server: TestServer,
    client: Client,
    worker: Worker,
}

async fn connect(client: &Client) -> Worker {
    let capabilities = vec![wire::WorkerCapability::HistoryStreaming];
    Worker::connect(client, WorkerOptions { capabilities, ..Default::default() }).await
}

impl Order {
    /// Returns the turn that has the result of the first step.
    async fn after_first_step(args: &[&str]) -> (Order, Turn) {
        let server = TestServer::start_with_args(args).await;
        let client = server.client();
        let mut order = Order { worker: connect(&client).await, server, client };
        order.client.start("a", "Order", "").await;
        let first = order.turn_with_history().await;
        order.answer(&first, vec![schedule_task(1, "charge", "")]).await;
        order.run_activity().await;
        let second = order.turn_after(&first).await;
        (order, second)
    }

    async fn answer(&self, turn: &Turn, actions: Vec<wire::OrchestratorAction>) {
        let mut response = self.worker.response(turn, actions);
        response.session_milliseconds = 600_000;
        self.client.rpc().complete_orchestrator_task(response).await.unwrap();
    }

    async fn run_activity(&mut self) {
        let activity = self.worker.next_activity().await;
        self.worker.complete_activity(&activity, "1").await;
    }

    async fn turn_after(&mut self, previous: &Turn) -> Turn {
        let turn = self.worker.next_turn().await;
        assert_eq!(turn.request.previous_token, previous.token);
        assert!(turn.request.past_events.is_empty() && turn.request.requires_history_streaming);
        turn
    }

    async fn turn_with_history(&mut self) -> Turn {
        let turn = self.worker.next_turn().await;
        assert_eq!(turn.request.previous_token, "");
        assert!(!turn.request.requires_history_streaming);
        turn
    }
}

/// R10.18
#[tokio::test]
async fn turns_stay_with_their_session_until_the_worker_is_gone() {
    let (mut order, mut turn) = Order::after_first_step(&[]).await;
    let other = connect(&order.client.on_own_connection()).await;
    for _ in 0..5 {
        order.answer(&turn, vec![]).await;
        order.client.raise("a", "news", "").await;
        turn = order.turn_after(&turn).await;
    }
    order.answer(&turn, vec![]).await;
    assert_eq!(order.server.metric(r#"durahub_session_turns_total{hub="default"}"#).await, 6.0);

    order.worker = other;
    order.server.wait_for_log("worker disconnected").await;
    order.client.raise("a", "news", "").await;
    let past = order.turn_with_history().await.request.past_events;
    assert_eq!(past.len(), order.client.history("a").await.len());
}

#[tokio::test]
async fn a_suspension_and_an_idle_timeout_end_the_session() {
    let (mut order, turn) = Order::after_first_step(&["--ephemeral"]).await;
    order.answer(&turn, vec![]).await;
    order.client.suspend("a").await;
    order.client.resume("a").await;
    let turn = order.turn_with_history().await;

    order.answer(&turn, vec![]).await;
    order.server.advance_time("11m");
    order.client.raise("a", "news", "").await;
    order.turn_with_history().await;
}

#[tokio::test]
async fn a_held_turn_and_dropped_actions_leave_no_session() {
    let (mut order, turn) = Order::after_first_step(&["--on-nondeterminism", "hold"]).await;
    let repeated = || schedule_task(1, "charge", "");
    order.answer(&turn, vec![repeated(), fail(2, failure("KeyError", "sku"))]).await;
    let turn = order.turn_with_history().await;

    order.answer(&turn, vec![repeated(), continue_as_new(2, "", vec![])]).await;
    assert_eq!(order.turn_with_history().await.request.past_events.len(), 0);
}

/// Both copies get an OK, and would give histories of the same length.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn only_the_committed_copy_of_a_turn_can_leave_a_session() {
    let (mut order, late) = Order::after_first_step(&["--orchestrator-lease", "2s"]).await;
    let copy = order.turn_with_history().await;
    order.answer(&late, vec![schedule_task(2, "ship", "by air")]).await;
    order.answer(&copy, vec![schedule_task(2, "ship", "by sea")]).await;
    order.run_activity().await;
    order.turn_with_history().await;
}

/// The turn of an activity's result is speculative. The reset makes the engine drop it.
#[tokio::test]
async fn a_reset_ends_the_session_before_and_after_the_answer() {
    for is_dropped in [true, false] {
        let (mut order, turn) = Order::after_first_step(&[]).await;
        if !is_dropped {
            order.answer(&turn, vec![]).await;
        }
        line(&order.server, "instance reset a --to charge --yes").await.code(0);
        order.answer(&turn, vec![]).await;
        order.turn_with_history().await;
    }
}

#[tokio::test]
async fn a_rewind_and_a_new_start_of_the_id_have_no_session() {
    let (mut order, turn) = Order::after_first_step(&["--max-pending-per-instance", "1"]).await;
    // The worker believes that the orchestration goes on, but the engine fails it.
    order.answer(&turn, vec![schedule_task(2, "pack", ""), schedule_task(3, "ship", "")]).await;
    assert_eq!(order.client.status("a").await, OrchestrationStatus::Failed);
    line(&order.server, "instance rewind a --yes").await.code(0);
    let turn = order.turn_with_history().await;

    order.answer(&turn, vec![]).await;
    line(&order.server, "instance start Order --id a --replace running").await.code(0);
    let turn = order.turn_with_history().await;
    order.answer(&turn, vec![complete(1, "second")]).await;
    assert_eq!(order.client.output("a").await, "second");
}

/// Starts a fan-out in a session, after results of `megabytes`. Returns for how long the turn of its first result has waited.
async fn wait_of_first_result(args: &[&str], activities: i32, megabytes: i32) -> Duration {
    let (mut order, mut turn) = Order::after_first_step(args).await;
    for number in 0..megabytes {
        order.answer(&turn, vec![schedule_task(2 + number, "read", "")]).await;
        let activity = order.worker.next_activity().await;
        order.worker.complete_activity(&activity, &"x".repeat(1_000_000)).await;
        turn = order.turn_after(&turn).await;
    }
    let fan_out = (0..activities).map(|it| schedule_task(2 + megabytes + it, "import", ""));
    order.answer(&turn, fan_out.collect()).await;
    order.run_activity().await;
    let turn = order.turn_after(&turn).await;
    let [sent, result] =
        [0, 1].map(|it| SystemTime::try_from(turn.history.new[it].timestamp.unwrap()).unwrap());
    sent.duration_since(result).unwrap()
}

#[tokio::test]
async fn results_of_a_fan_out_gather_as_they_do_without_a_session() {
    let waited = wait_of_first_result(&[], 20, 2).await;
    assert!(waited >= Duration::from_millis(128), "{waited:?} for a history of 2 MB");
}

#[tokio::test]
async fn results_gather_for_longer_if_their_turns_could_overflow_the_history() {
    let waited = wait_of_first_result(&["--max-history-events=10000"], 4000, 0).await;
    assert!(waited >= Duration::from_millis(400), "{waited:?} for 4,000 events");
}
