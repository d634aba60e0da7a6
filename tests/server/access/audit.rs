//! The audit log records caller, call, task hub, instance and decision, but never a payload.

use std::collections::BTreeMap;
use std::time::Duration;

use durahub_proto::wire;
use serde_json::Value;

use super::SecuredServer;
use harness::actions::{complete, fail, failure};
use harness::wait::until;
use harness::{Client, Program, WorkerOptions};

pub(super) async fn lines(secured: &SecuredServer, count: usize) -> Vec<Value> {
    let path = secured.path("audit.jsonl");
    let has_lines = async || {
        let text = std::fs::read_to_string(&path).unwrap();
        let is_there = text.ends_with('\n') && text.lines().count() >= count;
        if is_there { Ok(text) } else { Err(text) }
    };
    let text = until(format!("the audit file has {count} lines"), has_lines).await;
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test]
#[cfg_attr(windows, ignore = "needs Unix signals")]
async fn audit_log_records_changes_and_denied_calls_without_payloads() {
    let secured = SecuredServer::start(&[]).await;
    let contributor = secured.client("contributor");
    let created = contributor.start("order-1", "Order", "\"secret payload\"").await;
    let generated = contributor.start("", "Order", "\"secret payload\"").await;
    let mut rpc = contributor.rpc();
    rpc.terminate_instance(wire::TerminateRequest {
        instance_id: "order-1".into(),
        output: Some("\"secret payload\"".into()),
        ..Default::default()
    })
    .await
    .unwrap();
    // The audit log does not record reads.
    contributor.rpc().get_instance(wire::GetInstanceRequest::default()).await.unwrap();
    // Denied calls: a missing role, a role in another hub, and no credentials.
    let mut denied = secured.client("reader").rpc();
    denied.create_task_hub(wire::CreateTaskHubRequest::default()).await.unwrap_err();
    let query = wire::QueryInstancesRequest::default();
    secured.client("other").rpc().query_instances(query).await.unwrap_err();
    let stranger = Client::over(secured.channel(None)).in_hub("b");
    stranger.rpc().start_instance(wire::CreateInstanceRequest::default()).await.unwrap_err();
    // A call of an operator on the peer port.
    let token = secured.token("root").to_owned();
    let peer = format!("http://{}", secured.server.addresses.peer);
    let drain = ["cluster", "--endpoint", &peer, "drain", "1"];
    assert_eq!(secured.run(&drain, &[("DURAHUB_TOKEN", &token)]).0, 0);
    // The same call on the gRPC port.
    let undo = ["cluster", "drain", "1", "--undo"];
    assert_eq!(secured.run(&undo, &[("DURAHUB_TOKEN", &token)]).0, 0);

    let lines = lines(&secured, 8).await;
    let row = |line: &Value| {
        let text = |key: &str| line[key].as_str().unwrap_or("-").to_owned();
        [
            text("who"),
            text("identity"),
            text("what"),
            text("hub"),
            text("instance"),
            text("decision"),
        ]
        .join(" ")
    };
    let expected = [
        format!("contributor token StartInstance a {created} allowed"),
        format!("contributor token StartInstance a {generated} allowed"),
        "contributor token TerminateInstance a order-1 allowed".to_owned(),
        "reader token CreateTaskHub a - denied".to_owned(),
        "other token QueryInstances a - denied".to_owned(),
        "- unknown StartInstance b - denied".to_owned(),
        "root token Drain - node 1 allowed".to_owned(),
        "root token Drain - node 1, undo allowed".to_owned(),
    ];
    assert_eq!(lines.iter().map(row).collect::<Vec<_>>(), expected);
    for line in &lines {
        assert!(line["time"].as_str().unwrap().ends_with('Z'), "{line}");
        assert!(!line.to_string().contains("secret"), "{line}");
    }
    assert_eq!(lines[0]["code"], 0);
    assert!(lines[0]["from"].as_str().unwrap().starts_with("127.0.0.1:"), "{}", lines[0]);

    // After a log rotation and SIGHUP, the server writes to a new file with the old name.
    let (path, old) = (secured.path("audit.jsonl"), secured.path("audit.1"));
    std::fs::rename(&path, &old).unwrap();
    secured.send_sighup();
    until("the server opens a new audit file", async || path.exists()).await;
    contributor.start("order-2", "Order", "").await;
    assert_eq!(self::lines(&secured, 1).await[0]["instance"], "order-2");
}

/// No client asks for retention, so the audit log names the node as the caller.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn audit_log_counts_instances_removed_by_retention() {
    let secured =
        SecuredServer::start(&["--retention-completed=1s", "--retention-failed=1s"]).await;
    let contributor = secured.client("contributor");
    let program = Program::new().orchestrator("Order", |history| match history.input() {
        "\"secret payload\"" => vec![complete(1, "\"secret payload\"")],
        _ => vec![fail(1, failure("Oops", "secret payload"))],
    });
    let _worker = program.run(&secured.client("worker"), WorkerOptions::default());
    for (id, input) in
        [("one", "\"secret payload\""), ("two", "\"secret payload\""), ("three", "\"fails\"")]
    {
        contributor.start(id, "Order", input).await;
    }
    let (mut removed, expected) =
        (BTreeMap::new(), BTreeMap::from([("completed", 2), ("failed", 1)]));
    let mut count = 4;
    while removed != expected {
        let lines = lines(&secured, count).await;
        removed = BTreeMap::new();
        for line in lines.iter().filter(|line| line["what"] == "RemoveInstances") {
            assert_eq!((&line["who"], &line["identity"]), (&"node 1".into(), &"server".into()));
            assert_eq!((&line["hub"], &line["decision"]), (&"a".into(), &"allowed".into()));
            for status in ["completed", "failed", "terminated"] {
                if let Some(more) = line["removed"][status].as_u64() {
                    *removed.entry(status).or_default() += more;
                }
            }
        }
        assert!(lines.iter().all(|line| !line.to_string().contains("secret")), "{lines:?}");
        count = lines.len() + 1;
    }
    for id in ["one", "two", "three"] {
        assert!(contributor.get(id).await.is_none(), "{id}");
    }
}

/// The server may carry out a call although the client disconnects before the response. The audit log records such a
/// call too.
#[tokio::test]
async fn audit_log_records_calls_of_disconnected_clients() {
    let secured = SecuredServer::start(&[]).await;
    let contributor = secured.client("contributor");
    for number in 0..100 {
        let mut rpc = contributor.rpc();
        let call = rpc.start_instance(wire::CreateInstanceRequest {
            instance_id: format!("order-{number}"),
            name: "Order".into(),
            ..Default::default()
        });
        // The client disconnects at any moment between sending the request and receiving the response.
        let _ = tokio::time::timeout(Duration::from_micros(50 * number), call).await;
    }
    contributor.start("last", "Order", "").await;
    let query = wire::InstanceQuery { max_instance_count: 200, ..Default::default() };
    let request = wire::QueryInstancesRequest { query: Some(query) };
    let done = contributor.rpc().query_instances(request).await.unwrap().into_inner();
    let lines = lines(&secured, done.orchestration_state.len()).await;
    for state in done.orchestration_state {
        let of_it = lines.iter().filter(|line| line["instance"] == *state.instance_id);
        assert_eq!(of_it.count(), 1, "lines of {}", state.instance_id);
    }
}

/// Otherwise a caller without credentials could fill the disk.
#[tokio::test]
async fn a_line_has_only_the_beginning_of_a_long_name() {
    let secured = SecuredServer::start(&[]).await;
    let stranger = Client::over(secured.channel(None)).in_hub(&"x".repeat(10_000));
    stranger.rpc().start_instance(wire::CreateInstanceRequest::default()).await.unwrap_err();
    assert_eq!(lines(&secured, 1).await[0]["hub"], "x".repeat(1000));
}
