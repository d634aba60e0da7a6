//! Priorities and fairness, for the activity of a child orchestration. So the tags must be inherited twice.

use serde_json::{Value, json};

use crate::scheduling::application::Application;
use crate::scheduling::command::Operator;
use crate::sdks::Sdk;
use harness::TestServer;
use harness::wait::until;

with_both_sdks!(tags_let_one_activity_pass_a_backlog);

/// Number of activities that the worker runs at a time.
const CREDITS: usize = 100;
const BACKLOG: usize = 400;

async fn tags_let_one_activity_pass_a_backlog(sdk: Sdk) {
    let tenant = |name| json!({ "durahub.fairness-key": name });
    let cases = [
        (json!({}), json!({ "durahub.priority": "1" }), true),
        (tenant("large"), tenant("small"), true),
        (tenant("large"), tenant("large"), false),
    ];
    for (backlog_tags, tags, passes) in cases {
        let position = position_behind_backlog(&sdk, backlog_tags, tags.clone()).await;
        // The worker can begin the activities of its credits in any order.
        let expected =
            if passes { CREDITS..2 * CREDITS + 10 } else { BACKLOG - CREDITS..BACKLOG + 1 };
        assert!(expected.contains(&position), "{tags}: position {position}");
    }
}

/// Starts a backlog and then one more activity. Returns how many activities of the backlog begin before this one.
async fn position_behind_backlog(sdk: &Sdk, backlog_tags: Value, tags: Value) -> usize {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let operator = Operator::new(server.addresses.grpc, "default");
    let mut application = Application::start(sdk, server.addresses.grpc, "default");
    application.hold();
    application.start_instance("parent", "backlog", json!({ "count": BACKLOG }), backlog_tags);
    application.wait_for_charges(CREDITS).await;
    application.start_instance("parent", "single", json!({ "count": 1 }), tags);
    let is_queued = async || operator.ids("status:running id:single-child").len() == 1;
    until("the single activity is scheduled", is_queued).await;
    application.release();
    application.wait_for_charges(BACKLOG + 1).await;
    application
        .charges()
        .iter()
        .position(|it| it.label.starts_with("single"))
        .expect("the activity has begun")
}
