//! Limits on one node.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::scheduling::application::{Application, most_concurrent};
use crate::scheduling::command::Operator;
use crate::sdks::Sdk;
use harness::wait::until;
use harness::{TestServer, Worker, WorkerOptions, actions};

with_both_sdks!(
    activities_wait_for_their_limit_and_other_work_continues,
    a_limit_of_zero_stops_each_kind_of_work,
    a_rate_spreads_the_starts,
    each_value_of_a_tag_has_its_own_limit
);

async fn start(sdk: &Sdk) -> (TestServer, Operator, Application) {
    let server = TestServer::start().await;
    let grpc = server.addresses.grpc;
    (server, Operator::new(grpc, "default"), Application::start(sdk, grpc, "default"))
}

/// Waits until the metric counts this number of work items that wait for a limit.
async fn wait_for_limited(server: &TestServer, kind: &str, count: usize) {
    let expected = format!(r#"durahub_limited_items{{hub="default",kind="{kind}"}} {count}"#);
    let is_shown = async || {
        let (_, page) = server.http_get("/metrics").await.expect("the server answers");
        let lines: Vec<_> = page
            .lines()
            .filter(|it| it.starts_with("durahub_limited"))
            .map(str::to_owned)
            .collect();
        if lines.contains(&expected) { Ok(()) } else { Err(lines) }
    };
    until(&expected, is_shown).await;
}

async fn activities_wait_for_their_limit_and_other_work_continues(sdk: Sdk) {
    let (server, operator, mut application) = start(&sdk).await;
    operator.text("hub rule default --activity char* --concurrent 3");
    application.hold();
    // More activities wait than the worker has credits, so they would hold up all other work.
    let ids = ["a", "b", "c", "d", "e"];
    for id in ids {
        application.start_instance("charges", id, json!({ "count": 24 }), json!({}));
    }
    application.wait_for_charges(3).await;
    wait_for_limited(&server, "activity", 117).await;
    application.run_other_work("other");

    let reason = "has waited for a limit";
    let shown = operator.text("instance get e");
    assert!(shown.contains(reason) && shown.contains("char*"), "{shown}");
    let (_, page) =
        server.http_get("/hubs/default/orchestrations/e").await.expect("the server answers");
    assert!(page.contains(reason), "{page}");
    assert_eq!(operator.json("hub limit default")["limits"][0]["running"], 3);
    assert_eq!(application.charges().len(), 3);

    operator.text("hub rule default --activity char* --concurrent 5");
    application.wait_for_charges(5).await;
    application.release();
    ids.iter().for_each(|id| drop(application.result(id)));
    let charges = application.charges();
    assert_eq!((charges.len(), most_concurrent(&charges)), (120, 5));
    wait_for_limited(&server, "activity", 0).await;
    let is_unused = async || operator.json("hub limit default")["limits"][0]["running"] == 0;
    until("all permits are released", is_unused).await;
}

async fn a_limit_of_zero_stops_each_kind_of_work(sdk: Sdk) {
    let (server, operator, mut application) = start(&sdk).await;
    let order = json!({ "count": 1 });
    let cases = [
        ("--activity charge", "activity", "charges", order.clone()),
        ("--orchestration charges", "turn", "charges", order.clone()),
        ("--entity counter", "entity", "count", json!(1)),
    ];
    for (name, kind, orchestration, expected) in cases {
        operator.text(&format!("hub limit default {name} --pause"));
        let before = application.charges().len();
        application.start_instance(orchestration, kind, order.clone(), json!({}));
        wait_for_limited(&server, kind, 1).await;
        application.run_other_work(&format!("other-{kind}"));
        assert_eq!(operator.ids("status:pending,running"), [kind]);
        assert_eq!(application.charges().len(), before);

        // The entity gets a real limit, so that its permits are tested too.
        if kind == "entity" {
            operator.text(&format!("hub rule default {name} --concurrent 1"));
        }
        operator.text(&format!("hub limit default {name} --resume"));
        assert_eq!(application.result(kind), expected);
    }
    application.start_instance("count", "again", json!(null), json!({}));
    assert_eq!(application.result("again"), 2);
}

async fn a_rate_spreads_the_starts(sdk: Sdk) {
    let (_server, operator, mut application) = start(&sdk).await;
    operator.text("hub rule default --activity charge --per-second 10");
    let began = Instant::now();
    for id in ["a", "b", "c"] {
        application.start_instance("charges", id, json!({ "count": 10 }), json!({}));
    }
    // A busy machine can only delay a start, so these lower bounds always hold.
    for (count, earliest) in [(12, 1), (22, 2)] {
        application.wait_for_charges(count).await;
        assert!(
            began.elapsed() >= Duration::from_secs(earliest),
            "{count} starts in {:?}",
            began.elapsed()
        );
    }
    operator.wait_until_all_have_ended().await;
}

async fn each_value_of_a_tag_has_its_own_limit(sdk: Sdk) {
    let (server, operator, mut application) = start(&sdk).await;
    operator.text("hub rule default --orchestration charges --per-tag tenant --concurrent 1");
    application.hold();
    for id in ["acme-1", "acme-2", "acme-3", "zeta-1", "zeta-2"] {
        application.start_instance(
            "charges",
            id,
            json!({ "count": 1 }),
            json!({ "tenant": id[..4] }),
        );
    }
    application.wait_for_charges(2).await;
    wait_for_limited(&server, "turn", 3).await;
    application.release();
    operator.wait_until_all_have_ended().await;

    let charges = application.charges();
    assert_eq!((charges.len(), most_concurrent(&charges)), (5, 2));
    let (acme, zeta): (Vec<_>, Vec<_>) =
        charges.into_iter().partition(|it| it.label.starts_with("acme"));
    assert_eq!((most_concurrent(&acme), most_concurrent(&zeta)), (1, 1));
}

/// A worker continues an activity even if its orchestration has ended and its server has restarted.
#[tokio::test]
async fn an_activity_of_an_ended_orchestration_keeps_its_permit_until_its_result() {
    let mut server = TestServer::start().await;
    let operator = Operator::new(server.addresses.grpc, "default");
    operator.text("hub rule default --activity charge --concurrent 1 --grace 1h");
    let schedule_charge = async |server: &TestServer, id| {
        let mut worker = Worker::connect(&server.client(), WorkerOptions::default()).await;
        server.client().start(id, "charges", "").await;
        let turn = worker.next_turn_of(id).await;
        worker.complete_turn(&turn, vec![actions::schedule_task(0, "charge", "")]).await;
        worker
    };
    let mut worker = schedule_charge(&server, "first").await;
    let charge = worker.next_activity().await;
    server.client().terminate("first", "").await;
    let turn = worker.next_turn_of("first").await;
    worker.complete_turn(&turn, vec![actions::terminated(1, "")]).await;

    server.restart_same_ports().await;
    let mut worker = schedule_charge(&server, "second").await;
    worker.expect_nothing(Duration::from_millis(500)).await;
    worker.complete_activity(&charge, "").await;
    assert_eq!(worker.next_activity().await.instance(), "second");
}
