//! The clock of a server for tests.

use std::time::Duration;

use serde_json::json;

use crate::scheduling::application::Application;
use crate::scheduling::command::Operator;
use crate::sdks::Sdk;
use harness::TestServer;
use harness::wait::output;

with_both_sdks!(
    the_clock_skips_to_each_timer,
    the_clock_waits_for_running_work,
    a_command_moves_the_clock
);

async fn start(sdk: &Sdk, args: &[&str]) -> (TestServer, Operator, Application) {
    let server = TestServer::start_with_args(args).await;
    let grpc = server.addresses.grpc;
    (server, Operator::new(grpc, "default"), Application::start(sdk, grpc, "default"))
}

async fn the_clock_skips_to_each_timer(sdk: Sdk) {
    let (_server, operator, mut application) = start(&sdk, &["--ephemeral", "--skip-time"]).await;
    application.start_instance("remind", "month", json!([24, 29 * 24]), json!({}));
    assert_eq!(application.result("month"), 30 * 24);

    let history = operator.json("instance history month");
    let events = history["events"].as_array().expect("a list");
    let time = |index: usize| {
        humantime::parse_rfc3339(events[index]["timestamp"].as_str().expect("a time"))
    };
    let length = time(events.len() - 1).expect("a time").duration_since(time(0).expect("a time"));
    assert_eq!(length.expect("the end follows the start").as_secs() / 3600, 30 * 24);
}

async fn the_clock_waits_for_running_work(sdk: Sdk) {
    let (_server, operator, mut application) = start(&sdk, &["--ephemeral", "--skip-time"]).await;
    application.hold();
    application.start_instance("charges", "busy", json!({ "count": 1 }), json!({}));
    application.wait_for_charges(1).await;
    application.start_instance("remind", "later", json!([1]), json!({}));
    // An idle server would skip the hour within a few milliseconds.
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(application.charges().len(), 1);
    assert_eq!(operator.ids("status:completed"), [""; 0]);
    application.release();
    assert_eq!(application.result("later"), 1);
}

async fn a_command_moves_the_clock(sdk: Sdk) {
    let (_server, operator, mut application) = start(&sdk, &["--ephemeral"]).await;
    application.start_instance("remind", "steps", json!([1, 1, 1]), json!({}));
    // The second timer exists only after the work of the first one.
    operator.text("time advance 150m");
    assert_eq!(application.charges().len(), 2);
    assert_eq!(operator.ids("status:running"), ["steps"]);
    operator.text("time advance 10d");
    assert_eq!(application.result("steps"), 3);
}

#[tokio::test]
async fn the_clock_skips_after_the_deletion_of_a_task_hub() {
    let sdk = Sdk::python();
    let (_server, operator, mut application) = start(&sdk, &["--ephemeral", "--skip-time"]).await;
    operator.text("hub create empty");
    operator.text("hub delete empty --yes");
    application.start_instance("remind", "later", json!([1]), json!({}));
    assert_eq!(application.result("later"), 1);
}

#[tokio::test]
async fn a_server_that_keeps_data_does_not_move_its_clock() {
    let mut server = TestServer::start().await;
    let error = Operator::new(server.addresses.grpc, "default").refusal("time advance 1h");
    assert!(error.contains("--ephemeral"), "{error}");

    server.kill9();
    let refused = output(server.command().arg("--skip-time"));
    let error = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && error.contains("set ephemeral too"), "{error}");
}

#[tokio::test]
async fn a_command_stops_at_each_timer_although_no_worker_takes_the_work() {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let operator = Operator::new(server.addresses.grpc, "default");
    // After one jump of two days, the first time would count as missed.
    operator.text("schedule create daily --every 1d --first 1h --overlap allow --start unknown");
    operator.text("time advance 2d");
    assert_eq!(operator.ids("status:pending").len(), 2);
}
