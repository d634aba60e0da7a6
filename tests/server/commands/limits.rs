//! Limits on the command line, in the REST API and in the dashboard.

use harness::actions::schedule_task;
use harness::rest::Request;
use harness::wait::until;
use harness::{TestServer, Worker};
use serde_json::json;

use super::{command, finish, greeter, line, request, request_with_header, rest};

#[tokio::test]
async fn work_that_waits_for_a_paused_limit_is_visible_and_a_resume_restores_the_number() {
    let server = TestServer::start().await;
    let (client, _worker) = (server.client(), greeter(&server));
    client.output(&client.start("first", "Greet", "1").await).await;
    line(&server, "hub limit default --activity helo --pause")
        .await
        .code(0)
        .says("did you mean hello?");
    line(&server, "hub limit default --activity helo --resume").await.code(0);
    assert_eq!(rest(&server, "/limits").await["items"], json!([]));

    let limit = "/api/v1/hubs/default/limits/activity/Hello";
    assert_eq!(request(&server, "PUT", limit, r#"{"concurrent": 5}"#).await.0, 204);
    line(&server, "hub limit default --activity hello --pause").await.code(0);
    assert_eq!(request(&server, "POST", &format!("{limit}/pause"), "").await.0, 204);
    for number in 0..12 {
        client.start(&format!("order-{number}"), "Greet", "1").await;
    }
    until("twelve activities wait", async || {
        rest(&server, "/limits").await["items"][0]["waiting"] == 12
    })
    .await;
    let table = line(&server, "hub limit default").await.code(0).out;
    assert!(table.contains("WAITING\n") && table.ends_with(" 12\n"), "{table}");
    assert_eq!(rest(&server, "").await["backlog"][1]["limited"], 12);
    for (path, text) in [
        ("", "12 work items are waiting, because hello is paused."),
        ("", "12 for a limit"),
        ("/orchestrations/order-3", "waiting for a limit"),
        ("/limit-resume?name=hello", "Lets 12 waiting work items start. Afterwards: 5 at a time."),
    ] {
        let page = async || {
            request(&server, "GET", &format!("/hubs/default{path}"), "").await.2.contains(text)
        };
        until(format!("the page shows {text}"), page).await;
    }

    assert_eq!(request(&server, "POST", "/hubs/default/limit-resume?name=hello", "").await.0, 302);
    for number in 0..12 {
        client.output(&format!("order-{number}")).await;
    }
    assert_eq!(rest(&server, "/limits").await["items"][0]["settings"]["concurrent"], 5);
    for (method, body, status) in [("PUT", "{}", 400), ("DELETE", "", 204), ("DELETE", "", 404)] {
        assert_eq!(request(&server, method, limit, body).await.0, status);
    }
}

/// Three orchestrations `Load` run, and each has an activity `Copy` in the worker.
async fn three_imports() -> (TestServer, Worker) {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    for id in ["a", "b", "c"] {
        client.start(id, "Load", "").await;
        let turn = worker.next_turn_of(id).await;
        worker.complete_turn(&turn, vec![schedule_task(1, "Copy", "")]).await;
        worker.next_activity().await;
    }
    (server, worker)
}

#[tokio::test]
async fn a_new_limit_says_how_much_running_work_it_does_not_count() {
    let (server, mut worker) = three_imports().await;
    let rule = async |args| line(&server, &format!("hub rule default {args}")).await.code(0);
    let limit = async |args| line(&server, &format!("hub limit default {args}")).await.code(0);
    rule("--orchestration Load --concurrent 3")
        .await
        .says("the limit of load does not count 3 orchestrations that are already running");
    rule("--activity co* --concurrent 1").await.says("does not count 3 activities");
    for args in ["--activity co* --concurrent 2", "--activity copy --per-second 5"] {
        assert_eq!(rule(args).await.err, "");
    }

    // This orchestration has a permit, which it keeps during the pause.
    server.client().start("d", "Load", "").await;
    let turn = worker.next_turn_of("d").await;
    worker.complete_turn(&turn, Vec::new()).await;
    line(&server, "instance suspend a").await.code(0);
    assert_eq!(limit("--orchestration load --pause").await.err, "");
    limit("--orchestration load --resume").await.says("does not count 3 orchestrations");
}

#[tokio::test]
async fn the_rest_api_and_the_dashboard_say_how_much_work_a_new_limit_does_not_count() {
    let (server, _worker) = three_imports().await;
    let put = Request::new("PUT /limits/activity/copy", json!({ "concurrent": 1 }));
    put.send(server.addresses.http).await.warns(204, "does not count 3 activities");

    let form = "/hubs/default/limit-set";
    let fields = "kind=orchestration&name=load&concurrent=1";
    let (_, _, preview) = request(&server, "POST", form, format!("{fields}&preview=1")).await;
    assert!(preview.contains("does not count 3 orchestrations"), "{preview}");
    let (status, next, _) = request_with_header(&server, "POST", form, fields, "location: ").await;
    assert_eq!(status, 302);
    let (_, page) = server.http_get(&next).await.unwrap();
    assert!(page.contains("does not count 3 pieces of work"), "{page}");
}

#[tokio::test]
async fn a_file_says_how_much_work_its_new_limits_do_not_count() {
    let (server, _worker) = three_imports().await;
    let file = tempfile::NamedTempFile::new().unwrap().into_temp_path();
    let apply = async |text: &str| {
        std::fs::write(&file, format!("task_hub = \"default\"\n{text}")).unwrap();
        finish(command(&server, &["hub", "apply", "--prune"]).arg(file.as_os_str())).await.code(0)
    };
    apply("[orchestrations.load]\nconcurrent = 1\n[activities.copy]\nconcurrent = 1")
        .await
        .says("load does not count 3 orchestrations")
        .says("copy does not count 3 activities");
    apply("[orchestrations.'load*']\nconcurrent = 1")
        .await
        .says("load* does not count 3 orchestrations");

    line(&server, "hub limit default --activity copy --pause").await.code(0);
    assert_eq!(apply("[activities.copy]\nconcurrent = 2").await.err, "");
}
