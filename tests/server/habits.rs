//! The behaviour of each public SDK, tested with the real server. `tests/harness/habits` imitates the SDKs.
//! `tests/tools/sdk/mod.rs` runs the SDKs themselves.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, mpsc};
use std::time::{Duration, Instant};

use durahub_proto::wire;
use harness::actions::{
    complete, continue_as_new, create_timer_at, failure, schedule_task, start_child,
};
use harness::habits::{dotnet, go, java, python};
use harness::history::compact;
use harness::wait::until;
use harness::worker::Turn;
use harness::{Activity, Client, History, Program, TestServer, Worker, WorkerOptions};
use tonic::Code;
use wire::OrchestrationStatus;

/// Schedules `width` activities with ids from `first`. Returns the number of completed activities.
fn fan_out(first: i32, width: i32) -> impl Fn(&History) -> Vec<wire::OrchestratorAction> {
    move |history| {
        let ids = first..first + width;
        let done = history.succeeded().into_iter().filter(|id| ids.contains(id)).count();
        if done == width as usize {
            return vec![complete(first + width, &done.to_string())];
        }
        ids.map(|id| schedule_task(id, "Echo", &id.to_string())).collect()
    }
}

fn echoing() -> Program {
    Program::new().activity("Echo", |input| Ok(input.to_owned()))
}

async fn start(client: &Client, name: &str, count: usize) -> Vec<String> {
    let mut ids = Vec::new();
    for number in 0..count {
        ids.push(client.start(&format!("{name}-{number}"), name, "").await);
    }
    ids
}

/// R3.44, R4.17, A12: several workers complete items without tokens and send actions in any order. No item is lost or
/// confused with another.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn go_worker_completes_items_without_tokens() {
    let server = TestServer::start_with_args(&["--redelivery-grace", "1s"]).await;
    let client = server.client();
    let program = echoing().orchestrator("Fan", fan_out(0, 8)).orchestrator("Loop", |history| {
        // The ids start again in every generation (R3.34). The Go worker may send the completion before other
        // actions.
        let round: i32 = history.input().parse().unwrap_or_default();
        match history.result(0) {
            None => vec![schedule_task(0, "Echo", history.input())],
            Some(Ok(echo)) if round == 5 => vec![complete(1, &echo)],
            Some(Ok(_)) => vec![continue_as_new(1, &(round + 1).to_string(), Vec::new())],
            Some(Err(_)) => vec![complete(1, "failed")],
        }
    });
    let first = go::run(&program, &client);
    let second = go::run(&program, &client);
    let fans = start(&client, "Fan", 10).await;
    let loops = start(&client, "Loop", 10).await;
    // R3.49: the items of a stopped worker are sent to another worker.
    first.stop().await;
    for id in &fans {
        assert_eq!(client.output(id).await, "8");
        let history = client.history(id).await;
        let ids: Vec<i32> =
            history.iter().map(|event| event.event_id).filter(|id| *id > 0).collect();
        assert!(ids.is_sorted(), "R4.17: in the order of their ids: {}", compact(&history));
    }
    for id in &loops {
        assert_eq!(client.output(id).await, "5");
        assert_eq!(client.get(id).await.expect("exists").custom_status, None, "R4.86");
    }
    assert_eq!(second.counts.refused.load(Relaxed), 0);
    second.stop().await;
}

/// R3.44: the connection breaks and the server sends each item again. So the worker completes each item twice, without
/// tokens. The second completion arrives when the worker has the next item of the instance. It must not count for it.
#[tokio::test]
async fn late_completions_of_a_go_worker_count_for_no_other_item() {
    let server = TestServer::start_with_args(&["--redelivery-grace", "0s"]).await;
    let client = server.client().with_user_agent(go::USER_AGENT);
    let mut worker = Worker::connect(&client, WorkerOptions::default()).await;
    let complete_turn = async |turn: &Turn, actions| {
        let response = go::response(&turn.request, actions);
        client.rpc().complete_orchestrator_task(response).await.expect("is OK");
    };
    let without_token = |activity: Activity| Activity { token: String::new(), ..activity };
    client.start("a1", "Loop", "0").await;
    let lost = worker.next_turn().await;
    let mut late_turn = (lost, vec![schedule_task(0, "Echo", "0")]);
    let mut late_activity = None;
    for round in 0..3 {
        worker.reconnect().await.expect("connects again");
        let turn = worker.next_turn().await;
        let schedule = || vec![schedule_task(0, "Echo", &round.to_string())];
        complete_turn(&late_turn.0, late_turn.1).await;
        complete_turn(&turn, schedule()).await;

        let lost = worker.next_activity().await;
        assert_eq!(lost.input(), round.to_string());
        worker.reconnect().await.expect("connects again");
        let activity = without_token(worker.next_activity().await);
        if let Some(late) = late_activity.replace(without_token(lost)) {
            worker.complete_activity(&late, "late").await;
        }
        worker.complete_activity(&activity, &round.to_string()).await;

        let second = worker.next_turn().await;
        assert_eq!(second.history.result(0), Some(Ok(round.to_string())));
        complete_turn(&turn, schedule()).await;
        let next = (round + 1).to_string();
        complete_turn(&second, vec![continue_as_new(1, &next, Vec::new())]).await;
        late_turn = (second, vec![continue_as_new(1, "late", Vec::new())]);
    }
    let last = worker.next_turn().await;
    assert_eq!(last.history.input(), "3");
    complete_turn(&late_turn.0, late_turn.1).await;
    complete_turn(&last, vec![complete(0, "done")]).await;
    assert_eq!(client.output("a1").await, "done");
}

/// R4.36: a Go worker sends no ids for children. The server chooses them and stores them in the history.
#[tokio::test]
async fn go_worker_gets_child_ids_from_the_server() {
    let server = TestServer::start().await;
    let client = server.client();
    let program = Program::new()
        .orchestrator("Child", |history| vec![complete(0, history.input())])
        .orchestrator("Parent", |history| match history.succeeded().len() {
            3 => vec![complete(3, "all")],
            _ => (0..3).map(|id| start_child(id, "ignored", "Child", "x")).collect(),
        });
    let worker = go::run(&program, &client);
    client.start("p1", "Parent", "").await;
    assert_eq!(client.output("p1").await, "all");
    for id in 0..3 {
        assert_eq!(client.output(&format!("p1:000{id}")).await, "x");
    }
    let created: Vec<String> = client
        .history("p1")
        .await
        .into_iter()
        .filter_map(|event| match event.event_type {
            Some(wire::history_event::EventType::SubOrchestrationInstanceCreated(it)) => {
                Some(it.instance_id)
            }
            _ => None,
        })
        .collect();
    assert_eq!(created, ["p1:0000", "p1:0001", "p1:0002"]);
    worker.stop().await;
}

/// R3.55: the server answers OK to repeated and late completions. After an error a Java worker would disconnect for 5
/// s.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn java_worker_keeps_its_stream() {
    let server = TestServer::start().await;
    let client = server.client();
    let program = echoing().orchestrator("Fan", fan_out(0, 3));
    let worker = java::run(&program, &client, true);
    for id in start(&client, "Fan", 20).await {
        assert_eq!(client.output(&id).await, "3");
        let history = compact(&client.history(&id).await);
        assert_eq!(history.matches("TaskCompleted").count(), 3, "R3.60: {history}");
    }
    let counts = &worker.counts;
    assert_eq!((counts.refused.load(Relaxed), counts.streams_ended.load(Relaxed)), (0, 0));
    worker.stop().await;
}

/// R1.43, R3.22: the worker handles one item at a time, and the first one is slow. The others wait in the worker and
/// are completed later.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn java_worker_handles_one_item_at_a_time() {
    let server = TestServer::start_with_args(&["--orchestrator-lease", "1s"]).await;
    let client = server.client();
    let slow = |input: &str| {
        std::thread::sleep(Duration::from_millis(1_500));
        Ok(input.to_owned())
    };
    let program = echoing().activity("Slow", slow).orchestrator("Fan", fan_out(0, 3)).orchestrator(
        "Slowly",
        |history| match history.result(0) {
            None => vec![schedule_task(0, "Slow", "done")],
            Some(result) => vec![complete(1, &result.expect("never fails"))],
        },
    );
    let worker = java::run(&program, &client, false);
    let slow = start(&client, "Slowly", 2).await;
    let fans = start(&client, "Fan", 5).await;
    for id in slow {
        assert_eq!(
            client.output(&id).await,
            "done",
            "an item whose lease ended in the worker's queue is still completed"
        );
    }
    for id in fans {
        assert_eq!(client.output(&id).await, "3");
    }
    assert_eq!(worker.counts.streams_ended.load(Relaxed), 0);
    worker.stop().await;
}

/// R1.43, R3.22: a Java worker handles one item at a time, so it gets no item in advance. While it is busy with a long
/// activity, all other items go to the worker that connects later.
#[tokio::test]
async fn idle_java_worker_never_waits_for_a_busy_one() {
    let server = TestServer::start().await;
    let client = server.client();
    let (end, ended) = mpsc::channel::<()>();
    let ended = Mutex::new(ended);
    let wait = move |_: &str| {
        // If the test fails, it drops the sender. Then the activity ends as well.
        let _ = ended.lock().expect("the activity runs once").recv();
        Ok("waited".to_owned())
    };
    let program = echoing()
        .activity("Wait", wait)
        .orchestrator("Empty", |_| vec![complete(0, "done")])
        .orchestrator("Fan", fan_out(0, 20))
        .orchestrator("Long", |history| match history.result(0) {
            None => vec![schedule_task(0, "Wait", "")],
            Some(result) => vec![complete(1, &result.expect("never fails"))],
        });
    let busy = java::run(&program, &client, false);
    let long = client.start("long", "Long", "").await;
    until("the activity runs", async || busy.counts.activities.load(Relaxed) == 1).await;
    let fan = client.start("fan", "Fan", "").await;
    let idle = java::run(&program, &client, false);
    assert_eq!(client.output(&fan).await, "20");
    for id in start(&client, "Empty", 5).await {
        assert_eq!(client.output(&id).await, "done");
    }
    end.send(()).expect("the activity waits");
    assert_eq!(client.output(&long).await, "waited");
    busy.stop().await;
    idle.stop().await;
}

/// R1.9: after an error, some workers open the next stream without a pause. So the server delays the answer, and logs
/// only the first error of a connection.
#[tokio::test]
async fn repeated_streams_of_an_unknown_hub_are_refused_slowly() {
    let server = TestServer::start().await;
    let client = server.client_in("nowhere");
    let refuse = async || {
        let refused = client.rpc().get_work_items(wire::GetWorkItemsRequest::default()).await;
        assert_eq!(refused.expect_err("is refused").code(), Code::NotFound);
    };
    refuse().await;
    server.wait_for_log("refused a worker").await;
    let began = Instant::now();
    refuse().await;
    assert!(began.elapsed() >= Duration::from_secs(1), "{:?}", began.elapsed());
    assert_eq!(server.log().matches("refused a worker").count(), 1);
}

/// R3.65 to R3.69, A11: a completion in several parts is committed once, complete and in order.
#[tokio::test]
async fn dotnet_worker_splits_large_completions() {
    let server = TestServer::start().await;
    let client = server.client();
    let program = echoing().orchestrator("Fan", fan_out(0, 200));
    let options = dotnet::Options { chunk_bytes: 1_000, ..Default::default() };
    let worker = dotnet::run(&program, &client, options);
    let id = &start(&client, "Fan", 1).await[0];
    assert_eq!(client.output(id).await, "200");
    assert!(worker.counts.in_parts.load(Relaxed) > 0);
    assert_eq!(worker.counts.refused.load(Relaxed), 0);
    let history = client.history(id).await;
    let scheduled: Vec<i32> = history.iter().map(|it| it.event_id).filter(|id| *id >= 0).collect();
    let expected: Vec<i32> = [0].into_iter().chain(0..=200).collect();
    assert_eq!(scheduled, expected);
    worker.stop().await;
}

/// R3.66, R3.68: the server commits nothing of an incomplete series of parts. It drops the parts when the stream or
/// the server ends.
#[tokio::test]
async fn incomplete_series_of_parts_is_not_committed() {
    let mut server = TestServer::start_with_args(&["--redelivery-grace", "0s"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a1", "Greet", "").await;
    let part = |response: wire::OrchestratorResponse, index: i32, last: bool| {
        #[allow(deprecated)]
        wire::OrchestratorResponse { chunk_index: Some(index), is_partial: !last, ..response }
    };
    let send = async |response| {
        client.rpc().complete_orchestrator_task(response).await.expect("is OK");
    };
    let turn = worker.next_turn().await;
    send(part(worker.response(&turn, vec![schedule_task(1, "A", "")]), 0, false)).await;
    assert_eq!(client.status("a1").await, OrchestrationStatus::Pending);
    assert!(client.history("a1").await.is_empty());
    worker.reconnect().await.expect("connects again");
    let turn = worker.next_turn().await;
    assert_eq!(turn.history.compact(), " | OrchestratorStarted#-1, ExecutionStarted#0");
    send(part(worker.response(&turn, vec![schedule_task(1, "A", "")]), 0, false)).await;

    server.kill9();
    server.restart_same_ports().await;
    // The last part alone is no completion, so the server sends the turn again.
    send(part(worker.response(&turn, vec![complete(2, "half")]), 1, true)).await;
    let _ = worker.reconnect().await;
    let turn = worker.next_turn().await;
    assert_eq!(turn.history.compact(), " | OrchestratorStarted#-1, ExecutionStarted#0");
    send(part(worker.response(&turn, vec![schedule_task(1, "A", "")]), 0, false)).await;
    send(part(worker.response(&turn, vec![complete(2, "whole")]), 1, true)).await;
    assert_eq!(client.output("a1").await, "whole");
    let history = compact(&client.history("a1").await);
    assert_eq!(
        history,
        "OrchestratorStarted#-1, ExecutionStarted#0, TaskScheduled#1, ExecutionCompleted#2"
    );
}

/// R3.30, R2.94: a long history is not part of the turn. The worker requests it and gets exactly the missing events.
#[tokio::test]
async fn dotnet_worker_streams_long_histories() {
    let server = TestServer::start_with_args(&["--stream-history-above", "16KiB"]).await;
    let client = server.client();
    let program = echoing().orchestrator("Chain", |history| {
        let done = (1..).take_while(|id| history.result(*id).is_some()).count() as i32;
        match done {
            60 => vec![complete(61, &done.to_string())],
            _ => vec![schedule_task(done + 1, "Echo", &"x".repeat(1_000))],
        }
    });
    let worker = dotnet::run(&program, &client, dotnet::Options::default());
    let id = &start(&client, "Chain", 1).await[0];
    assert_eq!(client.output(id).await, "60");
    let (turns, asked) = (worker.counts.turns.load(Relaxed), worker.counts.histories.load(Relaxed));
    assert!(asked > 20 && asked < turns, "{asked} of {turns} turns came without their history");
    worker.stop().await;
}

/// R1.27, R3.30: a history that does not fit into a message is no problem for a worker that streams histories.
#[tokio::test]
async fn dotnet_worker_streams_a_history_above_the_message_size() {
    let server = TestServer::start().await;
    let client = server.client();
    // The result of each activity is in the history.
    let program = echoing().orchestrator("Chain", |history| {
        let done = (1..).take_while(|id| history.result(*id).is_some()).count() as i32;
        match done {
            9 => vec![complete(10, &done.to_string())],
            _ => vec![schedule_task(done + 1, "Echo", &"x".repeat(600_000))],
        }
    });
    let worker = dotnet::run(&program, &client, dotnet::Options::default());
    let id = &start(&client, "Chain", 1).await[0];
    assert_eq!(client.output(id).await, "9");
    assert!(worker.counts.histories.load(Relaxed) > 0);
    worker.stop().await;
}

/// R3.31: a worker that cannot stream histories gets the whole history with the turn, up to the size limit of a
/// message.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn history_of_ten_thousand_events_works_with_and_without_streaming() {
    let server = TestServer::start_with_args(&["--stream-history-above", "64KiB"]).await;
    let client = server.client();
    let program = echoing().orchestrator("Fan", fan_out(0, 5_000));
    let worker = dotnet::run(&program, &client, dotnet::Options::default());
    let streamed = client.start("streamed", "Fan", "").await;
    assert_eq!(client.output_of_long_run(&streamed).await, "5000");
    assert!(worker.counts.histories.load(Relaxed) > 0);
    worker.stop().await;
    let worker = go::run(&program, &client);
    let whole = client.start("whole", "Fan", "").await;
    assert_eq!(client.output_of_long_run(&whole).await, "5000");
    worker.stop().await;
    for id in [streamed, whole] {
        assert!(client.history(&id).await.len() > 10_000);
    }
}

/// R3.62, R3.63: the server sends an abandoned turn again after growing delays, and prefers another worker.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn dotnet_worker_abandons_rejected_versions() {
    let server = TestServer::start().await;
    let client = server.client();
    let program = Program::new().orchestrator("Any", |_| vec![complete(1, "ok")]);
    let rejects = Some("2".to_owned());
    let worker = dotnet::run(&program, &client, dotnet::Options { rejects, ..Default::default() });
    let request = |id: &str, version: &str| wire::CreateInstanceRequest {
        instance_id: id.into(),
        name: "Any".into(),
        version: Some(version.into()),
        ..Default::default()
    };
    let began = Instant::now();
    client.start_with(request("two", "2")).await;
    client.start_with(request("one", "1")).await;
    assert_eq!(client.output("one").await, "ok", "other instances continue");
    let is_repeated = async || worker.counts.abandoned.load(Relaxed) >= 3;
    until("the worker abandons the instance three times", is_repeated).await;
    assert!(began.elapsed() >= Duration::from_secs(3), "after 0, 1 and 3 s: {:?}", began.elapsed());
    assert_eq!(client.status("two").await, OrchestrationStatus::Pending);
    // The other worker has less free credit, but the server prefers it for an abandoned item.
    let options = WorkerOptions { orchestrations: 1, ..Default::default() };
    let other = program.run(&client, options);
    assert_eq!(client.output("two").await, "ok");
    other.stop().await;
    worker.stop().await;
}

/// R1.28, R3.5: the server sends pings often enough that the worker does not close an idle stream.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "depends on speed")]
async fn dotnet_worker_keeps_an_idle_stream_with_pings() {
    let server = TestServer::start_with_args(&["--health-ping", "1s"]).await;
    let client = server.client();
    let silence = Duration::from_secs(3);
    let options = dotnet::Options { silence, ..Default::default() };
    let worker = dotnet::run(&Program::new(), &client, options);
    tokio::time::sleep(Duration::from_secs(7)).await;
    let counts = &worker.counts;
    assert_eq!((counts.silences.load(Relaxed), counts.streams_ended.load(Relaxed)), (0, 0));
    assert!(counts.pings.load(Relaxed) >= 6);
    worker.stop().await;
}

/// R4.31: the worker decides how an activity with an unknown name fails, not the server.
#[tokio::test]
async fn unknown_activity_fails_with_the_error_of_the_worker() {
    let server = TestServer::start().await;
    let client = server.client();
    let program = Program::new().orchestrator("Ask", |history| match history.result(1) {
        None => vec![schedule_task(1, "Nobody", "")],
        Some(result) => vec![complete(2, &result.expect_err("fails").error_type)],
    });
    let worker = java::run(&program, &client, false);
    let id = &start(&client, "Ask", 1).await[0];
    assert_eq!(client.output(id).await, "ActivityTaskNotFound");
    worker.stop().await;
}

/// R3.34, R4.19: a retry uses the id of the first attempt. The history contains each attempt with its result.
#[tokio::test]
async fn python_worker_reuses_ids_in_retries() {
    let server = TestServer::start().await;
    let client = server.client();
    let program = Program::new()
        .repeating_ids()
        .activity("Flaky", |attempt| match attempt {
            "3" => Ok("third time lucky".to_owned()),
            _ => Err(failure("Oops", attempt)),
        })
        .orchestrator("Retry", |history| {
            use wire::history_event::EventType::{
                TaskCompleted, TaskFailed, TaskScheduled, TimerFired,
            };
            let count = |fits: &dyn Fn(&wire::history_event::EventType) -> bool| {
                history.events().filter(|event| fits(event)).count()
            };
            let attempts = count(&|event| matches!(event, TaskScheduled(_)));
            let failed = count(&|event| matches!(event, TaskFailed(_)));
            let waits = count(&|event| matches!(event, TimerFired(_)));
            if count(&|event| matches!(event, TaskCompleted(_))) == 1 {
                return vec![complete(9, &format!("{attempts} attempts"))];
            }
            // Each attempt has the id 1. Each delay has its own id.
            match (attempts, failed, waits) {
                (0, 0, 0) => vec![schedule_task(1, "Flaky", "1")],
                (a, f, w) if a == f && w == f => {
                    vec![schedule_task(1, "Flaky", &(a + 1).to_string())]
                }
                (a, f, w) if a == f && w < f => {
                    vec![create_timer_at(1 + f as i32, history.now())]
                }
                _ => Vec::new(),
            }
        });
    let worker = python::run(&program, &client, 10);
    let id = &start(&client, "Retry", 1).await[0];
    assert_eq!(client.output(id).await, "3 attempts");
    let history = compact(&client.history(id).await);
    assert_eq!(history.matches("TaskScheduled#1").count(), 3, "{history}");
    assert_eq!(history.matches("TaskFailed#-1(1)").count(), 2, "{history}");
    worker.stop().await;
}

/// R3.61, R3.64, R8.2: a stopping worker abandons the items in its queue. The next worker gets them without a grace period.
#[tokio::test]
async fn python_worker_abandons_its_queue_when_it_stops() {
    let server = TestServer::start_with_args(&["--redelivery-grace=1h"]).await;
    let client = server.client();
    let mut only_turns =
        Worker::connect(&client, WorkerOptions::default().serving(&["Wide"], &[])).await;
    client.start("wide", "Wide", "").await;
    let turn = only_turns.next_turn().await;
    only_turns.complete_turn(&turn, fan_out(1, 10)(&turn.history)).await;
    let ids = start(&client, "One", 5).await;

    let program = echoing().orchestrator("One", fan_out(1, 1));
    python::run(&program, &client, 100).stop_with_queue(15).await;
    for (kind, count) in [("turn", 5.0), ("activity", 10.0)] {
        let labels = format!(r#"hub="default",kind="{kind}",reason="abandoned""#);
        let series = format!("durahub_work_items_returned_total{{{labels}}}");
        assert_eq!(server.metric(&series).await, count, "{series}");
    }

    let _next = program.run(&client, WorkerOptions::default().serving(&["One"], &["Echo"]));
    for id in &ids {
        assert_eq!(client.output(id).await, "1");
    }
    let results = r#"durahub_actions_total{hub="default",kind="activity"}"#;
    until("all activities have run", async || server.metric(results).await == 15.0).await;
}

/// R3.60: a worker stops under load. The next worker also gets the items that the first one never received.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn python_worker_that_stops_under_load_loses_no_item() {
    let server = TestServer::start_with_args(&["--redelivery-grace", "1s"]).await;
    let client = server.client();
    let program = Program::new()
        .activity("Slow", |input| {
            std::thread::sleep(Duration::from_millis(100));
            Ok(input.to_owned())
        })
        .orchestrator("One", |history| match history.result(1) {
            None => vec![schedule_task(1, "Slow", "x")],
            Some(result) => vec![complete(2, &result.expect("never fails"))],
        });
    let first = python::run(&program, &client, 100);
    let ids = start(&client, "One", 30).await;
    client.output(&ids[0]).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    let counts = first.counts();
    assert_eq!(counts.refused.load(Relaxed), 0);
    first.stop().await;
    let next = program.run(&client, WorkerOptions::default());
    for id in &ids {
        assert_eq!(client.output(id).await, "x");
        let history = compact(&client.history(id).await);
        assert_eq!(history.matches("TaskCompleted").count(), 1, "R3.60: {history}");
    }
    next.stop().await;
}
