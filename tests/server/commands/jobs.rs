//! `durahub job`, and the lists that select its instances.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use durahub_proto::wire::OrchestrationStatus::{Completed, Failed};
use harness::actions::{complete, fail, failure, schedule_task};
use harness::program::Running;
use harness::{Program, TestServer, WorkerOptions};
use serde_json::json;

use super::{at_terminal, line, request, rest, run};

/// Six orders fail because of the tax service until the returned flag is set, and two fail for another reason.
async fn failed_orders(server: &TestServer) -> (Running, Arc<AtomicBool>) {
    let is_repaired = Arc::new(AtomicBool::new(false));
    let works = is_repaired.clone();
    let worker = Program::new()
        .orchestrator("Order", |history| match history.result(1) {
            None => vec![schedule_task(1, "tax", history.input())],
            Some(Ok(result)) => vec![complete(2, &result)],
            Some(Err(_)) => vec![fail(2, failure("TaskFailedError", "tax has failed"))],
        })
        .activity("tax", move |input| match input {
            "2" => Err(failure("CardDeclined", "no credit")),
            _ if works.load(Relaxed) => Ok("1".to_owned()),
            _ => Err(failure("shop.TaxServiceError", "no VAT rate for CH")),
        })
        .run(&server.client(), WorkerOptions::default());
    for number in 0..8 {
        let id = server
            .client()
            .start(&format!("order-{number}"), "Order", if number < 6 { "1" } else { "2" })
            .await;
        server.client().wait_status(&id, Failed).await;
    }
    (worker, is_repaired)
}

#[tokio::test]
#[cfg_attr(any(windows, not(feature = "slow-tests")), ignore = "slow, and needs a Unix terminal")]
async fn three_commands_find_the_failed_orders_repair_them_and_show_the_result() {
    let server = TestServer::start().await;
    let (_worker, is_repaired) = failed_orders(&server).await;
    let groups = line(&server, "instance list --group-by error").await.code(0).out;
    let rows: Vec<Vec<_>> =
        groups.lines().map(|row| row.split_whitespace().take(2).collect()).collect();
    assert_eq!(rows, [["COUNT", "ERROR"], ["6", "shop.TaxServiceError"], ["2", "CardDeclined"]]);

    is_repaired.store(true, Relaxed);
    let job = at_terminal(&server, "job create rewind error:TaxServiceError", "y").await.code(0);
    let job = job.says("The job would rewind 6 instances").says("##] 6 of 6 instances, finished");
    assert!(job.out.contains("durahub instance list 'job:1'"), "{job:?}");

    for number in 0..6 {
        server.client().wait_status(&format!("order-{number}"), Completed).await;
    }
    let result = line(&server, "instance list job:1").await.code(0).out;
    assert_eq!([result.lines().count(), result.matches("Completed").count()], [7, 6], "{result}");
    assert_eq!(
        line(&server, "job get 1 --output json").await.code(0).json(),
        rest(&server, "/jobs/1").await
    );
    assert_eq!(
        line(&server, "job list --output json").await.code(0).json(),
        rest(&server, "/jobs").await
    );
    assert!(
        request(&server, "GET", "/hubs/default/jobs/1", "")
            .await
            .2
            .contains("orchestrations?q=job:1")
    );
}

#[tokio::test]
#[cfg_attr(any(windows, not(feature = "slow-tests")), ignore = "slow, and needs a Unix terminal")]
async fn a_job_needs_a_filter_and_a_confirmation_and_can_be_paused_and_stopped() {
    let server = TestServer::start().await;
    let _worker = failed_orders(&server).await;
    let dry_run =
        line(&server, "job create Purge name:order --dry-run --output json").await.code(0).json();
    assert_eq!([&dry_run["affected"], &dry_run["matches"]], [&json!(8), &json!({ "failed": 8 })]);
    line(&server, "job create purge").await.code(2);
    line(&server, "job create purge --all").await.code(2).says("add --yes");
    at_terminal(&server, "job create purge --all", "n").await.code(2);
    line(&server, "job create purge --all --new-id --yes")
        .await
        .code(2)
        .says("--new-id has no effect on purge");
    line(&server, "job create purge name:Ordre --yes")
        .await
        .code(9)
        .says("did you mean name:Order ");
    line(&server, "job create resume --all --yes --idempotent").await.code(0);
    assert_eq!(rest(&server, "/jobs").await["items"], json!([]));

    line(&server, "job create purge --all --yes --no-wait --rate 1")
        .await
        .code(0)
        .says("task hub: default");
    for (command, code, phase) in [
        ("pause", 0, "paused"),
        ("pause", 9, "paused"),
        ("stop", 0, "stopped"),
        ("resume", 4, "stopped"),
    ] {
        line(&server, &format!("job {command} 1")).await.code(code);
        assert_eq!(rest(&server, "/jobs/1").await["phase"], phase);
    }
    line(&server, "job get 1 --watch").await.code(1).says("job 1 was stopped before its end");
    line(&server, "job get 2").await.code(3);
    line(&server, "instance rewind error:CardDeclined")
        .await
        .code(3)
        .says("use `durahub job create`");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn ordinary_filters_match_and_an_empty_list_names_a_near_match() {
    let server = TestServer::start().await;
    let _worker = failed_orders(&server).await;
    line(&server, "instance start transfer --id 007 --at 1h --tag country=CH").await.code(0);
    let today =
        &rest(&server, "/orchestrations/007").await["createdAt"].as_str().unwrap()[..10].to_owned();
    for (filter, expected) in [
        ("error:TaskFailedError", 8),
        ("error:taxserviceerror", 6),
        ("error:Tax*", 6),
        ("error:TaxServiceError,CardDeclined", 8),
        ("message:vat", 6),
        ("name:Transfer", 1),
        ("name:'transfer'", 1),
        ("name:\"Transfer\"", 0),
        ("name:trans*,order", 9),
        ("tag:country=US,CH", 1),
        ("id:*-3,007", 2),
        ("Status:Failed root:true ended:1h", 8),
        ("--status Failed", 8),
        ("--name Order --prefix order-1", 1),
        ("--created-from -1h", 9),
        (&format!("--created-to {today}"), 9),
    ] {
        let listed =
            line(&server, &format!("instance list {filter} --output JSON")).await.code(0).json();
        assert_eq!(listed["instances"].as_array().unwrap().len(), expected, "{filter}");
        let counted = line(&server, &format!("instance list {filter} --count")).await.code(0).out;
        assert_eq!(counted, format!("{expected}\n"), "{filter}");
    }
    for (filter, better) in [
        ("name:tranfer", "name:transfer"),
        ("name:\"Transfer\"", "name:transfer"),
        ("error:Declined", "error:CardDeclined"),
        ("error:no VAT rate", "message:\"no VAT rate\""),
        ("tag:country=ch", "tag:country=CH"),
        ("tag:Country=CH", "tag:country=CH"),
        ("id:ORDER-7", "id:order-7"),
    ] {
        run(&server, &["instance", "list", filter])
            .await
            .code(0)
            .says(&format!("did you mean {better} instead"));
    }
    assert_eq!(
        rest(&server, "/orchestrations?q=name:tranfer").await["notes"][0],
        "did you mean name:transfer instead of name:tranfer?"
    );
    let table = line(&server, "instance list id:order-1").await.code(0).out;
    assert!(table.ends_with("shop.TaxServiceError: no VAT rate for CH\n"), "{table}");
    let groups = line(&server, "instance list error:Card* --group-by error --output json")
        .await
        .code(0)
        .json();
    assert_eq!(
        (&groups, &groups["groups"][0]["count"]),
        (&rest(&server, "/failures?q=error:Card*").await, &json!(2))
    );
    let csv =
        request(&server, "GET", "/api/v1/hubs/default/export?format=csv&q=id:007", "").await.2;
    assert!(csv.lines().nth(1).unwrap().starts_with("\"'007\",\"transfer\",,pending,"), "{csv}");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_count_and_a_download_include_all_pages() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let client = server.client();
    let start = async |number: u32| {
        drop(client.start(&format!("a{number}"), ["Even", "Odd"][number as usize % 2], "").await)
    };
    futures::StreamExt::for_each_concurrent(futures::stream::iter(0..2100), 64, start).await;
    // The stored counts answer only the first of these.
    for path in ["/count?q=name:odd", "/count?q=name:odd+root:yes"] {
        assert_eq!(rest(&server, path).await, json!({ "count": 1050, "next": null }));
    }
    let all = rest(&server, "/export?q=name:odd").await;
    let ids: std::collections::BTreeSet<_> =
        all.as_array().unwrap().iter().map(|it| it["instanceId"].as_str()).collect();
    assert_eq!([ids.len(), all.as_array().unwrap().len()], [1050; 2]);
    for (filter, text) in [
        ("status:pending", "50 of 2,100 instances"),
        ("name:odd", "50 of 1,050 instances"),
        ("name:odd+root:yes", "50 of at least "),
        ("id:a10*", "50 of 111 instances"),
    ] {
        let page = request(&server, "GET", &format!("/hubs/default/orchestrations?q={filter}"), "")
            .await
            .2;
        assert!(page.contains(text), "{filter}: {}", &page[page.find("id=\"count\"").unwrap()..]);
    }
}
