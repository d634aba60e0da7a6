//! A turn lacks the inputs of past activities and children (R3.24), and its size check counts only what it has (R3.31).

use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::{self, OrchestrationStatus};
use harness::actions::{complete, fail, failure, schedule_task, start_child};
use harness::habits::dotnet;
use harness::{Client, History, Program, TestServer, Worker, WorkerOptions};

use crate::commands::line;

/// Returns the length of each input that an activity or a child has in these events.
fn input_lengths(events: &[wire::HistoryEvent]) -> Vec<usize> {
    let inputs = events.iter().filter_map(|event| match event.event_type.as_ref()? {
        EventType::TaskScheduled(it) => it.input.as_ref(),
        EventType::SubOrchestrationInstanceCreated(it) => it.input.as_ref(),
        _ => None,
    });
    inputs.map(|it| it.as_str().len()).collect()
}

/// `Agent` runs ten steps with inputs of 500 kB, and waits for an event. The result of each step has `result_bytes` bytes.
fn agent(result_bytes: usize) -> Program {
    let next_step = |history: &History| {
        assert_eq!(input_lengths(&history.past), [0; 0]);
        let input = "x".repeat(500_000);
        let id = 1 + (1..).take_while(|id| history.result(*id).is_some()).count() as i32;
        match id {
            11 => history.raised("end").iter().map(|_| complete(id, "done")).collect(),
            // The turn has only an event, and the step is still open.
            _ if history.past.iter().any(|it| it.event_id == id) => Vec::new(),
            3 | 7 => vec![start_child(id, &format!("child-{id}"), "Child", &input)],
            _ => vec![schedule_task(id, "Think", &input)],
        }
    };
    Program::new()
        .orchestrator("Agent", next_step)
        .orchestrator("Child", |history| vec![complete(1, &history.input().len().to_string())])
        .activity("Think", move |_| Ok("y".repeat(result_bytes)))
}

async fn run_agent(client: &Client) -> wire::OrchestrationState {
    client.start("agent", "Agent", "").await;
    client.raise("agent", "end", "").await;
    client.wait("agent").await
}

#[tokio::test]
async fn inputs_do_not_count_for_the_size_of_a_turn_and_clients_still_get_them() {
    let server = TestServer::start().await;
    let client = server.client();
    let _worker = agent(10).run(&client, WorkerOptions::default());
    assert_eq!(run_agent(&client).await.orchestration_status(), OrchestrationStatus::Completed);
    assert_eq!(input_lengths(&client.history("agent").await), [500_000; 10]);
    assert_eq!(client.output("child-7").await, "500000");
}

/// R2.94, R3.30
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_streamed_history_lacks_the_inputs_and_they_do_not_cause_streaming() {
    for (result_bytes, is_streamed) in [(10, false), (20_000, true)] {
        let server = TestServer::start_with_args(&["--stream-history-above", "16KiB"]).await;
        let client = server.client();
        let worker = dotnet::run(&agent(result_bytes), &client, dotnet::Options::default());
        assert_eq!(run_agent(&client).await.orchestration_status(), OrchestrationStatus::Completed);
        let streams = worker.counts.histories.load(std::sync::atomic::Ordering::Relaxed);
        assert_eq!(streams > 0, is_streamed);
        assert_eq!(input_lengths(&client.history("agent").await), [500_000; 10]);
    }
}

#[tokio::test]
async fn the_error_for_a_large_history_names_its_largest_part_and_the_limit() {
    let server = TestServer::start().await;
    let client = server.client();
    let _worker = agent(900_000).run(&client, WorkerOptions::default());
    let error = run_agent(&client).await.failure_details.unwrap().error_message;
    for part in ["results of the activity Think (5 in all)", "raise limits.worker_message_bytes"] {
        assert!(error.contains(part), "{error}");
    }
}

/// The waiting results fit into a message, but not beside the history.
#[tokio::test]
async fn a_turn_takes_as_many_events_as_fit_beside_its_history() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    let large = "x".repeat(900_000);
    client.start("a", "A", &large).await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, (1..=4).map(|id| schedule_task(id, "Read", "")).collect()).await;
    let mut activities = Vec::new();
    for _ in 1..=4 {
        activities.push(worker.next_activity().await);
    }
    // While the worker has this turn, the results gather.
    client.raise("a", "wake", "").await;
    let turn = worker.next_turn().await;
    for activity in &activities {
        worker.complete_activity(activity, &large).await;
    }
    worker.complete_turn(&turn, Vec::new()).await;
    let turn = worker.next_turn().await;
    assert_eq!(turn.history.succeeded().len(), 3);
    worker.complete_turn(&turn, Vec::new()).await;

    let error = client.wait("a").await.failure_details.unwrap().error_message;
    assert!(error.contains("results of the activity Read (4 in all)"), "{error}");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn turns_lack_the_inputs_after_a_restart_a_rewind_and_a_reset() {
    let mut server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "A", "").await;
    let input = "x".repeat(900_000);
    let run_step = async |worker: &mut Worker, id| {
        let turn = worker.next_turn().await;
        assert_eq!(input_lengths(&turn.history.past), [0; 0]);
        assert!(!turn.history.compact().contains("Rewound"), "R4.82");
        assert_eq!(turn.history.succeeded().len() as i32, id - 1);
        worker.complete_turn(&turn, vec![schedule_task(id, "Think", &input)]).await;
        let activity = worker.next_activity().await;
        assert_eq!(activity.input(), input);
        activity
    };
    for id in 1..=3 {
        let activity = run_step(&mut worker, id).await;
        worker.complete_activity(&activity, "").await;
    }
    server.kill9();
    server.restart().await;
    let (client, mut worker) = server.client_and_worker().await;
    let activity = run_step(&mut worker, 4).await;
    worker.fail_activity(&activity, failure("Outage", "no model")).await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, vec![fail(5, failure("TaskFailedError", "no model"))]).await;

    for (repair, first_step) in [("instance rewind a", 4), ("instance reset a --to 2 --yes", 3)] {
        line(&server, repair).await.code(0);
        for id in first_step..=7 {
            let activity = run_step(&mut worker, id).await;
            worker.complete_activity(&activity, "").await;
        }
        let turn = worker.next_turn().await;
        worker.complete_turn(&turn, vec![fail(8, failure("Bug", "at the end"))]).await;
        assert_eq!(input_lengths(&client.history("a").await), [900_000; 7]);
    }
}

#[tokio::test]
async fn replay_omits_the_inputs_too() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    let steps = || (1..=6).map(|id| schedule_task(id, "Think", &"x".repeat(900_000)));
    client.start("a", "A", "").await;
    let turn = worker.next_turn().await;
    worker.complete_turn(&turn, steps().collect()).await;

    let address = harness::ports::free();
    let program = Program::new().orchestrator("A", |history| {
        assert_eq!(input_lengths(&history.past), [0; 0]);
        let is_terminated = |it| matches!(it, &EventType::ExecutionTerminated(_));
        history.events().filter(|it| is_terminated(it)).map(|_| complete(7, "")).collect()
    });
    let _worker = program.run(&Client::new(address), WorkerOptions::default());
    line(&server, &format!("replay --port {}", address.port())).await.code(0);
}
