//! The order in which work gets the permits of a limit. The work is spread over all partitions.

use durahub_proto::wire;
use harness::actions::schedule_task;
use harness::rest::{forward, message};
use harness::wait::until;
use harness::{Client, TestServer, Worker, WorkerOptions};
use serde_json::json;

/// An orchestration: its id, its tags, and the number of its activities.
type Job<'a> = (String, &'a [(&'a str, &'a str)], i32);

/// Lets the activities of the jobs wait, and then runs one at a time. Returns their orchestrations in this order.
async fn run_limited(client: &Client, jobs: &[Job<'_>]) -> Vec<String> {
    let set_limit = async |name: &str, concurrent: u32| {
        let route = format!("PUT /limits/activity/{name}");
        forward(client.channel(), message(&route, json!({ "concurrent": concurrent }))).await
    };
    until("the nodes accept a limit", async || set_limit("call", 0).await).await;
    set_limit("marker", 1000).await.unwrap();
    let mut worker = Worker::connect(client, WorkerOptions::default()).await;
    for (id, tags, count) in jobs {
        let tags =
            tags.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
        client.start_with(wire::CreateInstanceRequest { tags, ..super::start(id, "Job") }).await;
        let turn = worker.next_turn_of(id).await;
        let mut actions: Vec<_> = (1..=*count).map(|it| schedule_task(it, "call", "")).collect();
        // Work has a place in the order only after its partition has requested a permit. A partition sends its requests
        // one after another, so the calls have their places when the marker gets its permit.
        actions.push(schedule_task(count + 1, "marker", ""));
        worker.complete_turn(&turn, actions).await;
        assert_eq!(worker.next_activity().await.instance(), id);
    }
    set_limit("call", 1).await.unwrap();
    forward(client.channel(), message("POST /limits/activity/call/resume", json!(null)))
        .await
        .unwrap();
    let mut order = Vec::new();
    for _ in 0..jobs.iter().map(|job| job.2).sum() {
        let activity = worker.next_activity().await;
        order.push(activity.instance().to_owned());
        worker.complete_activity(&activity, "").await;
    }
    order
}

#[tokio::test]
async fn urgent_work_overtakes_the_work_of_other_partitions() {
    let server = TestServer::start_with_args(&["--partitions=8"]).await;
    let (low, urgent): (&[_], &[_]) = (&[("durahub.priority", "5")], &[("durahub.priority", "1")]);
    let mut jobs: Vec<_> = (0..24).map(|it| (it.to_string(), low, 2)).collect();
    jobs.push(("urgent".into(), urgent, 10));
    let order = run_limited(&server.client(), &jobs).await;
    assert!(order[12..].iter().all(|id| id != "urgent"), "{order:?}");
}

#[tokio::test]
async fn the_oldest_work_comes_first() {
    let server = TestServer::start_with_args(&["--partitions=8"]).await;
    let jobs: Vec<_> = (0..20).map(|it| (format!("{it:02}"), &[][..], 1)).collect();
    let order = run_limited(&server.client(), &jobs).await;
    assert!(order.is_sorted(), "{order:?}");
}

#[tokio::test]
async fn a_tenant_does_not_wait_for_the_backlog_of_another_tenant() {
    let server = TestServer::start_with_args(&["--partitions=8"]).await;
    let (large, small): (&[_], &[_]) =
        (&[("durahub.fairness-key", "a")], &[("durahub.fairness-key", "b")]);
    let mut jobs: Vec<_> = (0..16).map(|it| (it.to_string(), large, 4)).collect();
    jobs.push(("small".into(), small, 1));
    let order = run_limited(&server.client(), &jobs).await;
    let place = order.iter().position(|id| id == "small");
    assert!(place < Some(2 * 8), "each partition may go first twice: {order:?}");
}

#[tokio::test]
async fn a_tenant_with_its_own_limit_does_not_take_all_permits_of_a_general_limit() {
    let server = TestServer::start_with_args(&["--partitions=1"]).await;
    let limit = message("PUT /limits/activity/call?perTag=tenant", json!({ "concurrent": 1 }));
    forward(server.client().channel(), limit).await.unwrap();
    let jobs = [("x".into(), &[("tenant", "x")][..], 4), ("y".into(), &[("tenant", "y")], 4)];
    let order = run_limited(&server.client(), &jobs).await.concat();
    assert!(["xyxyxyxy", "yxyxyxyx"].contains(&&*order), "{order}");
}
