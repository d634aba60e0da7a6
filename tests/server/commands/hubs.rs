//! The command `durahub hub`.

use serde_json::json;

use crate::commands::{CommandOutput, run};
use harness::TestServer;

fn names(ran: &CommandOutput) -> Vec<String> {
    let json = ran.json();
    let hubs = json["taskHubs"].as_array().unwrap().iter();
    hubs.map(|hub| hub["name"].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn hubs_are_created_listed_and_deleted() {
    let server = TestServer::start().await;
    let created = run(&server, &["hub", "create", "orders"]).await.code(0).out;
    assert_eq!(created, "task hub orders created\n");
    let again = run(&server, &["hub", "create", "orders"]).await.code(9).err;
    assert_eq!(again, "error: task hub orders already exists; nothing has changed\n");
    let listed = run(&server, &["hub", "list", "--output", "json"]).await.code(0);
    assert_eq!(names(&listed), ["default", "orders"]);
    let listed = run(&server, &["hub", "list"]).await.code(0).out;
    let lines: Vec<_> = listed.lines().collect();
    assert!(lines.len() == 3 && lines[0].starts_with("TASK HUB"), "{listed}");
    assert!(lines[2].starts_with("orders    20"), "with the time of its creation: {listed}");

    // Retention times: the configured ones first, then those that the command sets.
    assert!(lines[2].contains("forever (default)"), "{listed}");
    let retention = ["hub", "retention", "orders"];
    let set = ["--completed", "7d", "--failed", "off"];
    run(&server, &[&retention[..], &set].concat()).await.code(0);
    let shown = run(&server, &[&retention[..], &["--output", "json"]].concat()).await.code(0);
    let times = &shown.json()["retention"];
    assert_eq!(times["completed"], json!({ "staysFor": "7days", "configured": false }));
    assert_eq!(times["failed"], json!({ "staysFor": "off", "configured": false }));
    assert_eq!(times["terminated"], json!({ "staysFor": "off", "configured": true }));
    run(&server, &[&retention[..], &["--completed", "default"]].concat()).await.code(0);
    let listed = run(&server, &["hub", "list", "--output", "json"]).await.code(0).json();
    assert_eq!(listed["taskHubs"][1]["retention"]["completed"]["configured"], true);
    run(&server, &[&retention[..], &["--failed", "never"]].concat()).await.code(2);
    let short = run(&server, &[&retention[..], &["--failed", "5ms"]].concat()).await.code(4);
    assert!(short.err.contains("failed: 5 milliseconds"), "{short:?}");
    run(&server, &["hub", "retention", "nobody"]).await.code(3);
    run(&server, &["hub", "retention", "nobody", "--failed", "1d"]).await.code(3);
    // `hub set` changes the same record.
    let set = run(&server, &["hub", "set", "orders", "--keep-completed", "90d"]).await.code(0).out;
    assert!(set.contains(" 90d\n") && set.contains(" off (default)\n"), "{set}");
    let shown = run(&server, &["hub", "set", "orders", "--output", "json"]).await.code(0).json();
    assert_eq!(shown["settings"]["keep-failed"], json!({ "value": "off", "isDefault": false }));
    assert_eq!(shown["retention"]["completed"]["configured"], false);
    let refused = run(&server, &["hub", "set", "orders", "--keep-failed", "soon"]).await.code(4);
    assert!(refused.err.contains("keep-failed: write a time"), "{refused:?}");

    let start = ["instance", "start", "A", "--id", "a", "--task-hub", "orders"];
    run(&server, &start).await.code(0);
    // Deleting or recreating a hub needs the flag `--yes`.
    for line in [&["hub", "delete", "orders"][..], &["hub", "create", "orders", "--recreate"]] {
        let refused = run(&server, line).await.code(2);
        assert!(refused.err.contains("--yes"), "{refused:?}");
    }
    let get = ["instance", "get", "a", "--task-hub", "orders"];
    run(&server, &get).await.code(0);
    run(&server, &["hub", "create", "orders", "--recreate", "--yes"]).await.code(0);
    let gone = run(&server, &get).await.code(3);
    assert!(gone.err.contains("instance a does not exist"), "{gone:?}");

    run(&server, &["hub", "delete", "orders", "--yes"]).await.code(0);
    assert_eq!(names(&run(&server, &["hub", "list", "--output", "json"]).await), ["default"]);
    // Deleting a hub again changes nothing (R2.97).
    let again = run(&server, &["hub", "delete", "orders", "--yes"]).await.code(9).err;
    assert_eq!(again, "error: task hub orders does not exist; nothing has changed\n");
    run(&server, &["hub", "create", "a b"]).await.code(4);
    // The log is written in order, so it is complete up to the line of a later call.
    run(&server, &["hub", "create", "last"]).await.code(0);
    server.wait_for_log(r#""hub":"last""#).await;
    assert_eq!(server.log().matches(r#""task hub deleted""#).count(), 1);
}
