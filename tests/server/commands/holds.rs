//! What operators and tests see of held instances. `tests/tools/holds` has the tests with the SDKs.

use durahub_proto::{ErrorReason, wire};
use harness::actions::{
    complete, continue_as_new, fail, failure, schedule_task, start_child, terminated,
};
use harness::rest::Request;
use harness::wait::until;
use harness::{Program, TestServer, WorkerOptions};
use serde_json::json;

use super::repairs::{answer, page};
use super::{line, rest};

fn bug(error_type: &str) -> Vec<wire::OrchestratorAction> {
    let trace = format!("first line\n{}\nlast line", "frame\n".repeat(2000));
    let error = wire::TaskFailureDetails {
        stack_trace: Some(trace.into()),
        ..failure(error_type, "no plan")
    };
    vec![fail(1, error)]
}

/// The input of `Plan` is the type of its error.
fn program() -> Program {
    Program::new().orchestrator("Plan", |history| bug(history.input())).orchestrator(
        "Parent",
        |history| match history.actions().contains(&1) {
            true => Vec::new(),
            false => vec![start_child(1, "child", "Plan", "KeyError")],
        },
    )
}

#[tokio::test]
async fn health_metrics_and_the_banner_name_the_error_of_each_name() {
    let server = TestServer::start().await;
    line(&server, "hub set default --hold-on bugs").await.code(0);
    let client = server.client();
    let _worker = program().run(&client, WorkerOptions::default());
    for (id, error_type) in [("a", "builtins.KeyError"), ("b", "KeyError"), ("c", "TypeError")] {
        client.start(id, "Plan", error_type).await;
    }
    let series = |error| {
        format!(
            r#"durahub_held_orchestrations_by_error{{hub="default",name="Plan",error="{error}"}}"#
        )
    };
    until("all are held", async || {
        rest(&server, "/orchestrations?q=held:yes").await["items"][2].is_object()
    })
    .await;
    assert_eq!(
        (server.metric(&series("KeyError")).await, server.metric(&series("TypeError")).await),
        (2.0, 1.0)
    );

    let held = &rest(&server, "/health").await["names"][0]["held"];
    assert_eq!(
        (&held[0]["errorType"], &held[0]["count"], &held[1]["count"]),
        (&json!("KeyError"), &json!(2), &json!(1))
    );
    let health = line(&server, "hub health").await.code(0).out;
    assert!(
        health.contains("Plan: 1 held by TypeError, such as c; deploy a fix: no plan"),
        "{health}"
    );
    let (_, overview) = server.http_get("/hubs/default").await.unwrap();
    assert!(
        overview.contains("2 instances of Plan are held by KeyError. Deploy a fix."),
        "{overview}"
    );

    let list = line(&server, "instance list id:c").await.code(0).out;
    assert!(list.contains("HELD BY") && list.contains("TypeError: no plan"), "{list}");
    let (_, list) = server.http_get("/hubs/default/orchestrations?q=id:c").await.unwrap();
    assert!(list.contains("Held by "), "{list}");
    assert_eq!(server.log_lines("holding an instance; see docs/holds.md").len(), 3);

    let hold = &rest(&server, "/orchestrations/a").await["hold"];
    let trace = hold["failure"]["stackTrace"].as_str().unwrap();
    assert!(
        trace.starts_with("first line") && trace.ends_with("last line") && trace.len() < 2100,
        "{hold}"
    );

    client.terminate("c", "").await;
    assert_eq!(server.metric(&series("TypeError")).await, 0.0);
}

#[tokio::test]
async fn a_server_for_tests_fails_the_wait_for_a_held_descendant_until_the_fix() {
    let server = TestServer::start_with_args(&["--ephemeral", "--fail-waits-on-hold"]).await;
    line(&server, "hub set default --hold-on bugs").await.code(0);
    let client = server.client();
    let faulty = program().run(&client, WorkerOptions::default());
    client.start("parent", "Parent", "").await;
    let request = wire::GetInstanceRequest { instance_id: "parent".into(), ..Default::default() };
    let error = client.rpc().wait_for_instance_completion(request).await.unwrap_err();
    assert_eq!(ErrorReason::of(&error), ErrorReason::InstanceHeld);
    assert!(
        error.message().starts_with("instance child is held by KeyError: no plan\nfirst line"),
        "{error}"
    );

    faulty.stop().await;
    let fix = async {
        let (_, mut worker) = server.client_and_worker().await;
        for instance in ["child", "parent"] {
            answer(&mut worker, instance, vec![complete(2, "done")]).await;
        }
    };
    assert_eq!(tokio::join!(client.output("parent"), fix).0, "done");
}

#[tokio::test]
async fn a_kept_generation_shows_its_own_input_and_cannot_be_reset() {
    let server = TestServer::start().await;
    line(&server, "hub set default --keep-generations 1").await.code(0);
    let (client, mut worker) = server.client_and_worker().await;
    client.start("a", "Plan", "january").await;
    for month in ["february", "march"] {
        answer(&mut worker, "a", vec![continue_as_new(1, month, Vec::new())]).await;
    }
    let executions = rest(&server, "/orchestrations/a/executions").await;
    let [kept, current] = &executions["items"].as_array().unwrap()[..] else {
        panic!("{executions}")
    };
    assert_eq!((&kept["continuedAsNew"], &current["isCurrent"]), (&json!(true), &json!(true)));

    let path = format!(
        "/hubs/default/orchestrations/a?execution={}",
        kept["executionId"].as_str().unwrap()
    );
    let (_, page) = server.http_get(&path).await.unwrap();
    assert!(page.contains("Continued as new after") && page.contains("february"), "{page}");
    assert!(!page.contains("Reset…"), "{page}");
    let (_, page) = server.http_get("/hubs/default/orchestrations/a").await.unwrap();
    assert!(page.contains("Earlier executions") && !page.contains("is not stored"), "{page}");
}

#[tokio::test]
async fn a_repeated_drop_with_the_revision_of_its_preview_spares_the_next_event() {
    let server = TestServer::start().await;
    let client = server.client();
    client.start("a", "Plan", "").await;
    for data in ["wrong", "good"] {
        client.raise("a", "change", data).await;
    }
    let route = "POST /orchestrations/a/steps/0/control";
    let send = async |body| Request::new(route, body).send(server.addresses.http).await;
    let preview = send(json!({ "action": "drop", "dryRun": true })).await.body;
    let revision = preview["revision"].as_str().unwrap();
    let form = page(&server, "step?id=a&step=0").await;
    assert!(form.contains(&format!(r#"name="revision" value="{revision}""#)), "{form}");

    let drop = json!({ "action": "drop", "revision": revision });
    assert_eq!(send(drop.clone()).await.status, 204);
    assert_eq!(send(drop).await.status, 409);
    let (_, mut worker) = server.client_and_worker().await;
    assert_eq!(worker.next_turn_of("a").await.history.raised("change"), ["good"]);
}

#[tokio::test]
async fn a_child_stays_terminated_after_its_parent_has_continued_as_new() {
    let server = TestServer::start().await;
    let (client, mut worker) = server.client_and_worker().await;
    client.start("parent", "Parent", "").await;
    answer(&mut worker, "parent", vec![start_child(1, "child", "Plan", "")]).await;
    answer(&mut worker, "child", Vec::new()).await;
    client.terminate("child", "").await;
    answer(&mut worker, "child", vec![terminated(1, "")]).await;
    answer(&mut worker, "parent", vec![continue_as_new(2, "refunded", Vec::new())]).await;
    line(&server, "instance reset child --to-end --yes")
        .await
        .code(4)
        .says("its parent parent has got its failure");

    line(&server, "instance reset child --to 0 --yes").await.code(0);
    answer(&mut worker, "child", vec![complete(1, "done")]).await;
    assert_eq!(client.output("child").await, "done");
}

#[tokio::test]
async fn a_job_refuses_a_number_and_a_reset_needs_exactly_one_place() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    line(&server, "job create reset name:Plan --to 0 --yes")
        .await
        .code(4)
        .says("a job takes no numbers");
    line(&server, "job create rewind name:Plan --to-end --yes")
        .await
        .code(2)
        .says("it is for reset");
    line(&server, "instance reset a --yes").await.code(2).says("--to");
    line(&server, "instance reset a --to 1 --to-end --yes").await.code(2).says("--to-end");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_child_continues_at_once_under_a_limit_and_the_preview_names_what_stays_behind() {
    let server = TestServer::start().await;
    line(&server, "hub rule default --orchestration Other --concurrent 1").await.code(0);
    line(&server, "hub limit default --activity mail --pause").await.code(0);
    let (client, mut worker) = server.client_and_worker().await;
    client.start("parent", "Parent", "").await;
    let leave = vec![
        start_child(1, "old", "Plan", ""),
        schedule_task(2, "mail", ""),
        continue_as_new(3, "", Vec::new()),
    ];
    answer(&mut worker, "parent", leave).await;
    drop(worker);
    let worker =
        program().orchestrator("Plan", |_| Vec::new()).run(&client, WorkerOptions::default());
    until("the child runs", async || client.get("child").await.is_some()).await;
    worker.stop().await;
    line(&server, "instance terminate parent --recursive").await.code(0);
    for id in ["parent", "old", "child"] {
        client.wait(id).await;
    }

    let shown = line(&server, "instance reset parent --to-end --yes").await.code(0).out;
    for warning in ["on purpose: child", "nothing awaits stays terminated", "were dropped (1)"] {
        assert!(shown.contains(warning), "{shown}");
    }
    client.wait_status("child", wire::OrchestrationStatus::Running).await;
}

#[tokio::test]
async fn a_suspended_instance_shows_its_hold() {
    let server = TestServer::start().await;
    line(&server, "hub set default --hold-on bugs").await.code(0);
    let client = server.client();
    let _worker = program().run(&client, WorkerOptions::default());
    client.start("a", "Plan", "KeyError").await;
    until("it is held", async || rest(&server, "/orchestrations/a").await["hold"].is_object())
        .await;
    client.suspend("a").await;
    let shown = line(&server, "instance get a").await.code(0).out;
    assert!(shown.contains("Suspended") && shown.contains("Held by KeyError"), "{shown}");
}
