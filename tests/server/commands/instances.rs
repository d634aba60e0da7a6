//! The command `durahub instance`.

use std::io::Write as _;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::ChildStdout;

use crate::commands::{command, greeter, line, run};
use harness::actions::{complete, start_child};
use harness::wait::{until, within};
use harness::{Program, TestServer, WorkerOptions};

async fn get(server: &TestServer, id: &str) -> Value {
    run(server, &["instance", "get", id, "--output", "json"]).await.code(0).json()
}

/// Reads the output of a command up to the next line that contains `text`.
async fn read_until(lines: &mut Lines<BufReader<ChildStdout>>, text: &str) {
    let read = async {
        while let Some(line) = lines.next_line().await.unwrap() {
            if line.contains(text) {
                return;
            }
        }
        panic!("the output ended before {text:?}");
    };
    within(format!("the command prints {text:?}"), read).await;
}

#[tokio::test]
async fn started_instance_can_be_awaited_and_shown() {
    let server = TestServer::start().await;
    let _worker = greeter(&server);
    // Without `--id` the server chooses the id, and the command prints only the id.
    let started = run(&server, &["instance", "start", "Greet", "--input", "\"Ann\""]).await.code(0);
    let id = started.out.strip_suffix('\n').unwrap();
    assert!(id.len() == 32 && id.chars().all(|c| c.is_ascii_hexdigit()), "{id:?}");
    let awaited = run(&server, &["instance", "wait", id, "--timeout", "20s"]).await.code(0).out;
    for line in [format!("Instance   {id}").as_str(), "Name       Greet", "Status     Completed"] {
        assert!(awaited.lines().any(|it| it == line), "{line:?} is missing in\n{awaited}");
    }
    assert!(awaited.contains("Output     \"Hello Ann\""), "{awaited}");

    let json = get(&server, id).await;
    let shown = ["instanceId", "name", "status", "input", "output"].map(|key| &json[key]);
    assert_eq!(shown, [id, "Greet", "Completed", "\"Ann\"", "\"Hello Ann\""], "{json}");
    assert!(json["createdAt"].as_str().unwrap().ends_with('Z'), "{json}");
    let bare = ["instance", "get", id, "--no-payloads", "--output", "json"];
    let bare = run(&server, &bare).await.code(0).json();
    assert!(bare.get("input").is_none() && bare.get("output").is_none(), "{bare}");

    let short = run(&server, &["instance", "history", id]).await.code(0).out;
    assert!(short.contains("taskCompleted") && !short.contains("orchestratorStarted"), "{short}");
    let history = run(&server, &["instance", "history", id, "--full"]).await.code(0).out;
    let kinds: Vec<_> =
        history.lines().skip(1).filter_map(|it| it.split_whitespace().nth(3)).collect();
    let expected = [
        "orchestratorStarted",
        "executionStarted",
        "taskScheduled",
        "orchestratorStarted",
        "taskCompleted",
        "executionCompleted",
    ];
    for kind in expected {
        assert!(kinds.contains(&kind), "{kind} is missing in\n{history}");
    }
    assert!(history.contains("name=Hello"), "{history}");
    let json = run(&server, &["instance", "history", id, "--output", "json"]).await.code(0).json();
    let events = json["events"].as_array().unwrap();
    assert_eq!(events.len(), kinds.len());
    let result = events.iter().find_map(|it| it.get("taskCompleted")).unwrap();
    assert_eq!(result["result"], "\"Hello Ann\"");
}

#[tokio::test]
async fn start_accepts_all_options_of_the_protocol() {
    let server = TestServer::start().await;
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all("{\"from\": \"a file\"}".as_bytes()).unwrap();
    let path = file.path().to_str().unwrap();
    let line = [
        "instance",
        "start",
        "Later",
        "--id",
        "l",
        "--input-file",
        path,
        "--version-name",
        "2",
        "--at",
        "2200-01-31T08:00:00Z",
        "--tag",
        "team=blue",
        "--tag",
        "a=b=c",
        "--output",
        "json",
    ];
    assert_eq!(run(&server, &line).await.code(0).json(), json!({ "instanceId": "l" }));
    let state = get(&server, "l").await;
    assert_eq!(state["status"], "Pending");
    assert_eq!(state["input"], "{\"from\": \"a file\"}");
    assert_eq!(state["version"], "2");
    assert_eq!(state["scheduledStartAt"], "2200-01-31T08:00:00Z");
    assert_eq!(state["tags"], json!({ "team": "blue", "a": "b=c" }));
    // The start replaces a pending instance only if `--replace` names this status.
    let again = ["instance", "start", "Other", "--id", "l"];
    run(&server, &again).await.code(4);
    run(&server, &[&again[..], &["--replace", "completed,failed"]].concat()).await.code(4);
    run(&server, &[&again[..], &["--replace", "pending,terminated"]].concat()).await.code(0);
    assert_eq!(get(&server, "l").await["name"], "Other");
    run(&server, &["instance", "start", "A", "--input-file", "/nowhere"]).await.code(1);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn exit_code_shows_how_an_instance_ended() {
    let server = TestServer::start().await;
    let worker = greeter(&server);
    run(&server, &["instance", "start", "Break", "--id", "b"]).await.code(0);
    let failed = run(&server, &["instance", "wait", "b", "--timeout", "20s"]).await.code(7);
    assert!(failed.out.contains("Failure") && failed.out.contains("Oops: broken"), "{failed:?}");
    assert!(!failed.out.contains('\u{1b}'), "control characters of an instance are not printed");
    let json = get(&server, "b").await;
    assert_eq!(
        json["failure"]["errorMessage"], "broken\u{1b}[2J",
        "JSON contains the original text"
    );
    let bare = run(&server, &["instance", "get", "b", "--no-payloads"]).await.code(0).out;
    assert!(bare.contains("Oops: broken"), "the failure is no payload: {bare}");
    let watched =
        run(&server, &["instance", "get", "b", "--watch", "--no-payloads"]).await.code(7).out;
    assert!(watched.contains("Failed       Oops: broken"), "{watched}");
    let history = run(&server, &["instance", "history", "b"]).await.code(0).out;
    assert!(history.contains("orchestrationStatus=FAILED"), "{history}");
    assert!(history.contains("failure=Oops: broken"), "{history}");

    // After a rewind the instance fails again. A restart with a new id creates a second instance.
    run(&server, &["instance", "rewind", "b", "--reason", "again"]).await.code(0);
    run(&server, &["instance", "wait", "b", "--timeout", "20s"]).await.code(7);
    let new = run(&server, &["instance", "restart", "b", "--new-id"]).await.code(0).out;
    assert_ne!(new.trim(), "b");
    let tags = server.client().wait(new.trim()).await.tags;
    assert_eq!(tags["MS_DurableFunctions_SourceInstanceId"], "b", "R10.22");
    run(&server, &["instance", "wait", new.trim(), "--timeout", "20s"]).await.code(7);
    assert_eq!(run(&server, &["instance", "restart", "b"]).await.code(0).out, "b\n");

    worker.stop().await;
    run(&server, &["instance", "start", "Await", "--id", "slow"]).await.code(0);
    for watch in [&[][..], &["--watch"]] {
        let line = [&["instance", "wait", "slow", "--timeout", "300ms"], watch].concat();
        let late = run(&server, &line).await.code(8);
        assert!(late.err.contains("slow has not ended after 300ms"), "{late:?}");
    }
}

#[tokio::test]
async fn invalid_arguments_are_refused_before_the_call() {
    let server = TestServer::start().await;
    let refused = run(&server, &["instance", "start", "Greet", "--input", "Tokyo"]).await.code(2);
    assert!(refused.err.contains("write '\"Tokyo\"'"), "{refused:?}");
    for line in [&["instance", "start", "Greet"][..], &["instance", "get", "a"]] {
        let refused = run(&server, &[line, &["--timeout", "5s"]].concat()).await.code(2);
        assert!(refused.err.contains("--watch"), "{refused:?}");
    }
    assert_eq!(run(&server, &["instance", "list"]).await.code(0).out.lines().count(), 1);
}

#[tokio::test]
async fn start_replaces_an_instance_only_on_request() {
    let server = TestServer::start().await;
    let _worker = greeter(&server);
    let start = |name: &'static str| ["instance", "start", name, "--id", "a"];
    run(&server, &[&start("Greet")[..], &["--input", "1", "--watch"]].concat()).await.code(0);
    let refused = run(&server, &start("Await")).await.code(4);
    assert!(refused.err.contains("Completed") && refused.err.contains("--replace completed"));
    assert_eq!(get(&server, "a").await["name"], "Greet");
    run(&server, &[&start("Await")[..], &["--replace", "completed"]].concat()).await.code(0);
    run(&server, &["instance", "wait", "a", "--for", "start"]).await.code(0);
    run(&server, &[&start("Greet")[..], &["--replace", "running"]].concat()).await.code(0);
    run(&server, &["instance", "wait", "a"]).await.code(0);
}

#[tokio::test]
async fn a_command_that_changes_nothing_has_its_own_exit_code() {
    let server = TestServer::start().await;
    let _worker = greeter(&server);
    let start = ["instance", "start", "Greet", "--id", "ended", "--input", "1", "--watch"];
    run(&server, &start).await.code(0);
    run(&server, &["instance", "start", "Await", "--id", "running"]).await.code(0);
    run(&server, &["instance", "start", "Await", "--id", "suspended"]).await.code(0);
    run(&server, &["instance", "suspend", "suspended"]).await.code(0);
    for (line, reason) in [
        (&["raise", "ended", "Go"][..], "already ended with status Completed"),
        (&["terminate", "ended"], "already ended with status Completed"),
        (&["suspend", "ended"], "already ended with status Completed"),
        (&["suspend", "suspended"], "already suspended"),
        (&["resume", "running"], "not suspended"),
        (&["purge", "running"], "must end first"),
    ] {
        let line = [&["instance"], line].concat();
        let unchanged = run(&server, &line).await.code(9);
        assert!(unchanged.err.contains(reason), "{unchanged:?}");
    }
    let missing = run(&server, &["instance", "purge", "nobody"]).await.code(3);
    assert!(missing.err.contains("there is no instance nobody"), "{missing:?}");
}

/// The commands `start --watch` and `wait` run while the server is killed and started again.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn waiting_commands_survive_a_restart_of_the_server() {
    let mut server = TestServer::start().await;
    let start = ["instance", "start", "Await", "--id", "w", "--watch"];
    let mut watch = command(&server, &start).spawn().unwrap();
    let mut lines = BufReader::new(watch.stdout.take().unwrap()).lines();
    read_until(&mut lines, "Pending").await;
    read_until(&mut lines, "No worker is connected to task hub default").await;
    let wait = command(&server, &["instance", "wait", "w"]).spawn().unwrap();
    // A command first sends a health check. Only after its response, the command survives a restart of the server.
    let are_connected = async || {
        let (_, metrics) = server.http_get("/metrics").await.unwrap();
        metrics.contains("durahub_requests_total{rpc=\"(other)\",code=\"OK\"} 2")
    };
    until("both commands are connected", are_connected).await;
    server.restart_same_ports().await;
    let worker = greeter(&server);
    run(&server, &["instance", "raise", "w", "Go", "--input", "\"now\""]).await.code(0);
    read_until(&mut lines, "Completed").await;
    assert!(within("the watch ends", watch.wait()).await.unwrap().success());
    let wait = within("the wait ends", wait.wait_with_output()).await.unwrap();
    assert!(wait.status.success(), "{wait:?}");
    drop(worker);
}

#[tokio::test]
async fn a_watch_shows_every_change_until_the_end() {
    let server = TestServer::start().await;
    let _worker = greeter(&server);
    let line = ["instance", "start", "Await", "--id", "w", "--watch", "--output", "json"];
    let mut child = command(&server, &line).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut next = async || -> Option<Value> {
        let line =
            within("the command prints a line, or ends", lines.next_line()).await.unwrap()?;
        Some(serde_json::from_str(&line).unwrap_or_else(|error| panic!("{error}: {line}")))
    };
    let mut await_status = async |status: &str| loop {
        let state = next().await.unwrap_or_else(|| panic!("ended before {status}"));
        if state["status"] == status {
            return state;
        }
    };
    await_status("Running").await;
    run(&server, &["instance", "suspend", "w", "--reason", "lunch"]).await.code(0);
    await_status("Suspended").await;
    run(&server, &["instance", "resume", "w"]).await.code(0);
    await_status("Running").await;
    run(&server, &["instance", "raise", "w", "Go", "--input", "\"now\""]).await.code(0);
    assert_eq!(await_status("Completed").await["output"], "\"now\"");
    assert!(next().await.is_none(), "the command ends with the instance");
    assert!(within("the command ends", child.wait()).await.unwrap().success());
    let shown = run(&server, &["instance", "get", "w", "--watch"]).await.code(0).out;
    assert!(shown.contains("Completed") && shown.ends_with("\"now\"\n"), "{shown}");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn lists_have_filters_and_limits() {
    let server = TestServer::start().await;
    let names = |json: Value| -> Vec<String> {
        let list = json["instances"].as_array().unwrap().iter();
        list.map(|it| it["instanceId"].as_str().unwrap().to_owned()).collect()
    };
    for (id, team) in [("a1", "blue"), ("a2", "blue"), ("a3", "red"), ("b1", "blue")] {
        let start = ["instance", "start", "Await", "--id", id, "--input", "5"];
        let tags = [format!("team={team}"), format!("group={}", &id[..1])];
        let line = [&start[..], &["--tag", &tags[0], "--tag", &tags[1]]].concat();
        run(&server, &line).await.code(0);
    }
    let line = ["instance", "terminate", "a2", "--output-payload", "\"enough\""];
    let worker = greeter(&server);
    run(&server, &line).await.code(0);
    run(&server, &["instance", "wait", "a2", "--timeout", "20s"]).await.code(7);
    assert_eq!(get(&server, "a2").await["output"], "\"enough\"");
    drop(worker);

    let list = async |more: &[&str]| {
        let line = [&["instance", "list", "--output", "json"], more].concat();
        run(&server, &line).await.code(0).json()
    };
    assert_eq!(names(list(&[]).await), ["b1", "a3", "a2", "a1"], "the newest first");
    assert_eq!(names(list(&["--oldest-first"]).await), ["a1", "a2", "a3", "b1"]);
    assert_eq!(names(list(&["--prefix", "a"]).await), ["a1", "a2", "a3"]);
    assert_eq!(names(list(&["--status", "terminated,failed"]).await), ["a2"]);
    assert_eq!(names(list(&["--created-to", "2020-01-01T00:00:00Z"]).await), [""; 0]);
    assert_eq!(names(list(&["--tag", "team=blue"]).await), ["b1", "a2", "a1"]);
    assert_eq!(names(list(&["--tag", "team=blue", "--tag", "group=a"]).await), ["a2", "a1"]);
    // Relative times. The ended instance a2 is never idle.
    assert_eq!(names(list(&["--created-from", "1h"]).await), ["b1", "a3", "a2", "a1"]);
    assert_eq!(names(list(&["--created-to", "1h"]).await), [""; 0]);
    assert_eq!(names(list(&["--idle-for", "1ms"]).await), ["b1", "a3", "a1"]);
    assert_eq!(names(list(&["--idle-for", "1h"]).await), [""; 0]);
    let two_values = ["instance", "list", "--tag", "team=blue", "--tag", "team=red"];
    run(&server, &two_values).await.code(2);
    let two = list(&["--limit", "2"]).await;
    assert_eq!(two["hasMore"], true);
    assert!(two["instances"][0].get("input").is_none(), "{two}");
    assert_eq!(names(two), ["b1", "a3"]);
    let all = list(&["--all", "--payloads"]).await;
    assert_eq!((&all["hasMore"], &all["instances"][0]["input"]), (&json!(false), &json!("5")));
    let table = run(&server, &["instance", "list", "--limit", "3"]).await.code(0).out;
    assert!(table.starts_with("INSTANCE  NAME   STATUS"), "{table}");
    assert!(table.lines().next().unwrap().contains("AGE"), "{table}");
    assert!(table.ends_with("there are more; see --limit and --all\n"), "{table}");
    assert_eq!(table.lines().count(), 5);
}

#[tokio::test]
async fn list_by_parent_contains_only_its_children() {
    let server = TestServer::start().await;
    let _worker = Program::new()
        .orchestrator("Parent", |history| match history.result(1) {
            None => vec![start_child(1, "child", "Child", "")],
            Some(_) => vec![complete(2, "done")],
        })
        .orchestrator("Child", |_| vec![complete(1, "done")])
        .run(&server.client(), WorkerOptions::default());
    run(&server, &["instance", "start", "Parent", "--id", "parent"]).await.code(0);
    run(&server, &["instance", "wait", "parent", "--timeout", "20s"]).await.code(0);
    let line = ["instance", "list", "--parent", "parent", "--output", "json"];
    let list = run(&server, &line).await.code(0).json();
    assert_eq!(list["instances"].as_array().unwrap().len(), 1, "{list}");
    assert_eq!(list["instances"][0]["instanceId"], "child");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn purge_removes_only_the_selected_instances() {
    let server = TestServer::start().await;
    let worker = greeter(&server);
    for id in ["a", "b", "c", "d"] {
        let start = ["instance", "start", "Greet", "--id", id, "--input", "1"];
        run(&server, &[&start[..], &["--watch", "--timeout", "20s"]].concat()).await.code(0);
    }
    run(&server, &["instance", "start", "Break", "--id", "f"]).await.code(0);
    run(&server, &["instance", "wait", "f", "--timeout", "20s"]).await.code(7);
    run(&server, &["instance", "start", "Await", "--id", "open"]).await.code(0);
    worker.stop().await;

    let purged = run(&server, &["instance", "purge", "a", "b", "open", "none"]).await.code(0).out;
    assert_eq!(purged, "2 instances purged\n");
    let purge = async |more: &[&str]| {
        let line = [&["instance", "purge", "--output", "json"], more].concat();
        run(&server, &line).await.code(0).json()
    };
    let whole = |count: i32| json!({ "deletedInstanceCount": count, "isComplete": true, "keptInstanceCount": 0 });
    assert_eq!(purge(&["--created-to", "2020-01-01T00:00:00Z"]).await, whole(0));
    assert_eq!(purge(&["--status", "failed", "--recursive"]).await, whole(1));
    assert_eq!(purge(&["--all", "--timeout", "30s"]).await, whole(2));
    let left = run(&server, &["instance", "list", "--output", "json"]).await.code(0).json();
    assert_eq!(left["instances"].as_array().unwrap().len(), 1);
    assert_eq!(left["instances"][0]["instanceId"], "open");
}

#[tokio::test]
async fn watched_list_and_followed_history_show_later_changes() {
    let server = TestServer::start().await;
    let _worker = greeter(&server);
    run(&server, &["instance", "start", "Await", "--id", "w"]).await.code(0);
    let mut list = command(&server, &["instance", "list", "--watch"]).spawn().unwrap();
    let mut history = command(&server, &["instance", "history", "w", "--follow"]).spawn().unwrap();
    let [mut rows, mut events] =
        [&mut list, &mut history].map(|it| BufReader::new(it.stdout.take().unwrap()).lines());
    read_until(&mut rows, "Running").await;
    read_until(&mut events, "executionStarted").await;
    run(&server, &["instance", "raise", "w", "Go"]).await.code(0);
    read_until(&mut rows, "Completed").await;
    read_until(&mut events, "executionCompleted").await;
    assert!(within("the history ends", history.wait()).await.unwrap().success());
}

/// R10.3
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn commands_read_an_instance_that_is_larger_than_a_work_item() {
    let server = TestServer::start_with_args(&["--max-payload-bytes=8MiB"]).await;
    let input = "x".repeat(5 << 20);
    server.client().start("large", "O", &input).await;
    server.client().terminate("large", "").await;
    for words in ["get large", "history large", "list --payloads"] {
        let ended = line(&server, &format!("instance {words} --output json")).await.code(0);
        assert!(ended.out.contains(&input), "{words}");
    }
}
