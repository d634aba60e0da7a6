//! What a list says about cancels and retries, and the filters for them.

use std::time::Duration;

use durahub_proto::wire::{self, OrchestrationStatus::Terminated};
use harness::actions::{create_timer, fail, failure, schedule_task, terminated};
use harness::wait::until;
use harness::{TestServer, Worker};
use serde_json::json;

use super::cancels::order;
use super::repairs::{answer, page};
use super::{line, rest, run};

/// The ids that a filter finds, in the order of the alphabet.
async fn found(server: &TestServer, filter: &str) -> String {
    let list = run(server, &["instance", "list", filter, "--output=json"]).await.code(0).json();
    let mut ids: Vec<_> = list["instances"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["instanceId"].as_str().unwrap())
        .collect();
    ids.sort_unstable();
    ids.join(" ")
}

/// The error of `fetch` in JavaScript.
pub(super) fn refused() -> wire::TaskFailureDetails {
    let inner_failure = Some(Box::new(failure("SystemError", "connect ECONNREFUSED")));
    wire::TaskFailureDetails { inner_failure, ..failure("TypeError", "fetch failed") }
}

async fn fail_next(worker: &mut Worker, details: wire::TaskFailureDetails) {
    let activity = worker.next_activity().await;
    worker.fail_activity(&activity, details).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_list_tells_cancels_deadlines_and_terminations_apart() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    for id in ["cancel", "stop", "active"] {
        order(&server, &mut worker, id, &[]).await;
    }
    line(&server, "hub rule default --orchestration order --deadline 1m").await.code(0);
    order(&server, &mut worker, "late", &[]).await;
    line(&server, "instance cancel cancel --reason =customer").await.code(0);
    client.terminate("stop", "fraud").await;
    answer(&mut worker, "stop", vec![terminated(1, "fraud")]).await;
    line(&server, "time advance 2m").await.code(0);
    for id in ["cancel", "late"] {
        client.wait_status(id, Terminated).await;
    }
    for (filter, ids) in [
        ("cause:Canceled", "cancel"),
        ("cause:deadline,terminated", "late stop"),
        ("cause:deadline status:running", ""),
    ] {
        assert_eq!(found(&server, filter).await, ids, "{filter}");
    }
    line(&server, "instance list status:cancelled").await.code(4).says("cause:cancelled");
    line(&server, "instance list cause:Timeout").await.code(4).says("error: or message:");

    assert!(line(&server, "instance list").await.out.contains("cancelled: =customer"));
    assert_eq!(
        rest(&server, "/orchestrations?q=id:late").await["items"][0]["endCause"],
        "deadline"
    );
    assert!(page(&server, "export?format=csv").await.contains(",cancelled,\"'=customer\""));
    let list = page(&server, "orchestrations").await;
    for text in ["Cancelled: =customer", "The deadline has passed", "Terminated: fraud"] {
        assert!(list.contains(text), "{text} is missing in {list}");
    }
    assert!(server.http_get("/hubs/default").await.unwrap().1.contains("No instance has failed"));
    line(&server, "job create purge cause:deadline --yes").await.code(0);
    assert_eq!(found(&server, "name:order").await, "active cancel stop");
}

#[tokio::test]
async fn filters_find_the_step_of_an_outage_and_its_inner_error() {
    let server = TestServer::start().await;
    let (_, mut worker) = server.client_and_worker().await;
    order(&server, &mut worker, "failed", &["bookHotel"]).await;
    fail_next(&mut worker, refused()).await;
    answer(&mut worker, "failed", vec![fail(2, failure("TaskFailedError", "task #1 failed"))])
        .await;
    order(&server, &mut worker, "past", &["bookHotel"]).await;
    fail_next(&mut worker, refused()).await;
    answer(&mut worker, "past", vec![schedule_task(2, "bookTent", "")]).await;
    worker.next_activity().await;
    // This order retries two steps at once.
    order(&server, &mut worker, "both", &["bookHotel", "charge"]).await;
    let activities = [worker.next_activity().await, worker.next_activity().await];
    for (activity, (id, error)) in
        activities.iter().zip([(3, refused()), (4, failure("Declined", "no credit"))])
    {
        worker.fail_activity(activity, error).await;
        answer(&mut worker, "both", vec![create_timer(id, Duration::from_secs(3600))]).await;
    }
    for (filter, ids) in [
        ("message:econnrefused", "failed"),
        ("error:SystemError", "failed"),
        ("error:TypeError", "failed"),
        ("step:bookhotel", "both failed"),
        ("step:book* status:running", "both past"),
        ("step:bookTent retrying:yes", ""),
        ("step:bookHotel retrying:yes message:ECONNREFUSED", "both"),
        ("step:charge retrying:yes message:ECONNREFUSED", ""),
    ] {
        assert_eq!(found(&server, filter).await, ids, "{filter}");
    }
    let list = rest(&server, "/orchestrations?q=step:bookHotel+id:both").await;
    let retrying = &list["items"][0]["retrying"];
    assert_eq!(
        json!([retrying["step"], retrying["failure"]["errorMessage"]]),
        json!(["bookHotel", "connect ECONNREFUSED"])
    );
    assert!(page(&server, "orchestrations").await.contains("Retrying <b>charge</b>"));
    assert!(line(&server, "instance list").await.out.contains("charge    Declined: no credit"));
    let failed = page(&server, "orchestrations/failed").await;
    assert!(failed.contains("last failed step is") && failed.contains("bookHotel ›"), "{failed}");
}

#[tokio::test]
async fn an_instance_names_its_retry_after_a_parallel_step_has_succeeded() {
    let server = TestServer::start().await;
    let (_, mut worker) = server.client_and_worker().await;
    order(&server, &mut worker, "a", &["bookHotel", "bookFlight"]).await;
    let (hotel, flight) = (worker.next_activity().await, worker.next_activity().await);
    worker.fail_activity(&hotel, refused()).await;
    answer(&mut worker, "a", vec![create_timer(3, Duration::from_secs(3600))]).await;
    worker.complete_activity(&flight, "").await;
    answer(&mut worker, "a", Vec::new()).await;
    let text = line(&server, "instance get a").await.out;
    assert!(text.contains("bookHotel has failed once") && text.contains("ECONNREFUSED"), "{text}");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_custom_status_is_found_as_people_copy_or_type_it() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    for (id, status) in [
        ("a", r#"{"stage": "approved", "items": 1, "note": "\u00dcberpr\u00fcfung ok"}"#),
        ("b", r#"{"stage":"not approved","items":12}"#),
        ("c", r#""stage=packing""#),
    ] {
        client.start(id, "Order", "").await;
        let turn = worker.next_turn().await;
        let response = wire::OrchestratorResponse {
            custom_status: Some(status.into()),
            ..worker.response(&turn, Vec::new())
        };
        client.rpc().complete_orchestrator_task(response).await.unwrap();
    }
    for (typed, id) in [
        (r#""stage":"approved""#, "a"),
        (r#""stage": "approved", "items": 1 status:running"#, "a"),
        (r#"{"stage":"not approved","items":12}"#, "b"),
        ("{\n  \"stage\": \"not approved\",\n  \"items\": 12\n}", "b"),
        (r#"{"stage":"approved"}"#, "a"),
        ("stage=approved", "a"),
        ("{stage:approved}", "a"),
        ("stage=not approved", "b"),
        ("stage=*approved", "a b"),
        ("items=1", "a"),
        (r#""items":1"#, "a"),
        ("items=12", "b"),
        ("stage=packing", "c"),
        ("“not approved”", "b"),
        ("überprüfung", "a"),
    ] {
        assert_eq!(found(&server, &format!("custom:{typed}")).await, id, "{typed}");
    }
    line(&server, "instance list custom:{stage:approved,items:12}")
        .await
        .code(4)
        .says("single quotes");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn the_first_overview_reads_only_the_newest_failures() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    for id in (0..230).map(|it| it.to_string()) {
        client.start(&id, "Order", "").await;
        answer(&mut worker, &id, vec![fail(1, refused())]).await;
    }
    let shows = async |count: &str| {
        server.http_get("/hubs/default").await.unwrap().1.contains(&format!("<b>{count}</b></td>"))
    };
    assert!(shows("200+").await);
    until("a later overview has all failures", || shows("230")).await;
}
