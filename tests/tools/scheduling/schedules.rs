//! Schedules on one node whose clock the test moves. The engine's scripts have the details of each rule.

use std::time::SystemTime;

use serde_json::{Value, json};

use crate::scheduling::application::Application;
use crate::scheduling::command::Operator;
use crate::sdks::Sdk;
use harness::TestServer;

with_both_sdks!(
    a_schedule_runs_through_all_its_commands,
    a_late_run_is_skipped_awaited_or_terminated
);

/// A Thursday. Berlin changes to summer time on the next Sunday.
const START: &str = "2101-03-24T00:00:00Z";

async fn start(sdk: &Sdk) -> (TestServer, Operator, Application) {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let grpc = server.addresses.grpc;
    let operator = Operator::new(grpc, "default");
    let wait = humantime::parse_rfc3339(START).expect("a time").duration_since(SystemTime::now());
    operator.text(&format!(
        "time advance {}s",
        wait.expect("the start is in the future").as_secs() + 2
    ));
    (server, operator, Application::start(sdk, grpc, "default"))
}

/// Returns one field of each run of a schedule, the oldest run first.
fn runs(schedule: &Value, field: &str) -> Value {
    schedule["runs"]
        .as_array()
        .expect("a list")
        .iter()
        .rev()
        .map(|run| run[field].clone())
        .collect()
}

async fn a_schedule_runs_through_all_its_commands(sdk: Sdk) {
    let (_server, operator, mut application) = start(&sdk).await;
    let create = r#"schedule create nightly --cron 0_3_*_*_mon-fri --zone Europe/Berlin --start charges --input {"count":1}"#;
    let times =
        ["24T02", "25T02", "28T01", "29T01", "30T01"].map(|time| format!("2101-03-{time}:00:00Z"));
    assert_eq!(operator.json(create)["nextTimes"], json!(times));
    assert!(operator.refusal(create).contains("exists"));

    operator.text("time advance 7d");
    let ids = times.clone().map(|time| format!("nightly-{time}"));
    assert_eq!(application.result(&ids[4]), json!({ "count": 1 }));
    let schedule = operator.json("schedule get nightly");
    assert_eq!(runs(&schedule, "instanceId"), json!(ids));
    assert_eq!(runs(&schedule, "status"), json!(vec!["Completed"; 5]));
    assert_eq!(operator.ids(&format!("--tag durahub.planned-time={}", times[2])), [&*ids[2]]);
    assert!(
        operator.text("schedule get nightly").contains("2101-03-31T01:00:00Z  (Thu 03:00 CEST)")
    );

    assert_eq!(operator.json("schedule pause nightly")["state"], "paused");
    operator.text("time advance 7d");
    assert_eq!(operator.json("schedule resume nightly")["nextTimes"][0], "2101-04-07T01:00:00Z");
    assert_eq!(operator.ids("tag:durahub.schedule=nightly"), ids);

    // The period also contains a time that has run already.
    operator
        .text("schedule backfill nightly --from 2101-03-30T00:00:00Z --to 2101-04-02T00:00:00Z");
    operator.text("time advance 1s");
    application.result("nightly-2101-04-01T01:00:00Z");
    assert_eq!(application.charges().len(), 7);

    operator.text(r#"schedule update nightly --every 6h --input {"count":2}"#);
    let triggered = operator.json("schedule trigger nightly");
    assert_eq!(
        application.result(triggered["instanceId"].as_str().expect("an id")),
        json!({ "count": 2 })
    );
    operator.text("time advance 7h");
    application.result("nightly-2101-04-07T06:00:00Z");
    assert!(operator.text("schedule list").contains("every 6h"));

    operator.text("schedule delete nightly");
    operator.text("time advance 7d");
    assert_eq!(operator.ids("tag:durahub.schedule=nightly").len(), 9);
    assert_eq!(operator.json("schedule list")["schedules"], json!([]));
}

async fn a_late_run_is_skipped_awaited_or_terminated(sdk: Sdk) {
    let (_server, operator, _application) = start(&sdk).await;
    let cases = [
        ("skip", json!(["Running"])),
        ("wait", json!(["Running"])),
        ("allow", json!(["Running", "Running"])),
        ("terminate", json!(["Terminated", "Running"])),
    ];
    // Each run lasts three hours. The planned times are 02:00 and 04:00.
    for (overlap, _) in &cases {
        operator.text(&format!(
            "schedule create {overlap} --cron 0_2,4_*_*_* --overlap {overlap} --start remind --input [3]"
        ));
    }
    operator.text("time advance 270m");
    let statuses = |name: &str| runs(&operator.json(&format!("schedule get {name}")), "status");
    for (overlap, expected) in &cases {
        assert_eq!(statuses(overlap), *expected, "{overlap}");
    }
    operator.text("time advance 1h");
    assert_eq!(statuses("skip"), json!(["Completed"]));
    assert_eq!(statuses("wait"), json!(["Completed", "Running"]));
}
