//! Each form of the dashboard has the effect of the commands that it shows, and keeps what its user has not touched.
//!
//! Three servers have equal data. The first gets each form, the second its `durahub` command, and the third its `curl` command.

mod html;

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use harness::TestServer;
use harness::actions::{create_timer, fail, failure, schedule_task, start_child};
use harness::wait::until;
use serde_json::{Value, json};

use super::repairs::answer;
use super::surfaces::OPERATIONS;
use super::{finish, line, request, rest};
use crate::entities::locks::lock_accounts;
use crate::entities::ok;

/// Each row has a form, the input of its user, and a path of the REST API that shows the effect. The last cell is a part of this
/// effect, or the word `refused`.
const CASES: &str = include_str!("cases.txt");

/// These forms need a worker of an SDK, or a cluster. The tests of the dashboard in a browser run them and their commands.
const TESTED_IN_A_BROWSER: [&str; 7] =
    ["call", "pause-schedule", "resume-schedule", "delete-schedule", "drain", "undrain", "lead"];

async fn server_with_data() -> TestServer {
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let (client, mut worker) = server.client_and_worker().await;
    for entity in ["@account@a", "@cart@1"] {
        line(&server, &format!("entity signal {entity} add")).await.code(0);
        let batch = worker.next_entity().await;
        worker.complete_entity(&batch, ok(&["100"], "100")).await;
    }
    let turn = lock_accounts(&client, &mut worker, "transfer").await;
    worker.complete_turn(&turn, Vec::new()).await;
    for id in ["failed-1", "failed-2", "failed-3"] {
        client.start(id, "Order", "").await;
        answer(&mut worker, id, vec![schedule_task(1, "ship", "")]).await;
        let activity = worker.next_activity().await;
        worker.fail_activity(&activity, failure("Error", "down")).await;
        answer(&mut worker, id, vec![fail(2, failure("TaskFailedError", "down"))]).await;
    }
    line(&server, "instance start Undo --id undo --tag durahub.handler-of=gone").await.code(0);
    answer(&mut worker, "undo", vec![fail(1, failure("KeyError", ""))]).await;
    client.start("order", "Order", "").await;
    let timer = create_timer(2, Duration::from_secs(3600));
    let steps = vec![schedule_task(1, "pack", ""), timer, start_child(3, "child", "C", "")];
    answer(&mut worker, "order", steps).await;
    // This job takes five minutes.
    join_all((0..300).map(|_| client.start("", "Many", ""))).await;
    line(&server, "job create suspend name:Many --rate 1 --yes --no-wait").await.code(0);
    server
}

/// Opens a form, and returns its body after the input.
async fn fill(server: &TestServer, path: &str, input: &str) -> String {
    let mut fields = html::fields(&request(server, "GET", path, "").await.2).expect(path);
    for (name, value) in input.split('&').filter_map(|it| it.split_once('=')) {
        fields.iter_mut().find(|(own, _)| own == name).expect(name).1 = value.to_owned();
    }
    serde_html_form::to_string(fields).unwrap()
}

/// Submits a form and confirms its question, or runs the command that it shows for `program`. Returns the answer.
async fn act(server: &TestServer, program: Option<&str>, form: &str, input: &str) -> String {
    let path = format!("/hubs/default/{form}");
    let body = fill(server, &path, input).await;
    let Some(program) = program else {
        let (status, _, page) = request(server, "POST", &path, body.clone()).await;
        let Some(button) = html::confirmation(&page) else { return status.to_string() };
        let body = format!("{body}&{}", serde_html_form::to_string([button]).unwrap());
        return request(server, "POST", &path, body).await.0.to_string();
    };
    let preview = request(server, "POST", &path, body + "&preview=1").await.2;
    let Some(mut command) = html::command(&preview, program) else { return "no command".into() };
    // At a terminal, these commands ask first.
    if ["durahub job create", "durahub instance reset"].iter().any(|it| command.starts_with(it)) {
        command += " --yes";
    }
    let binary = harness::binary();
    let directory = Path::new(&binary).parent().unwrap().display();
    let mut shell = tokio::process::Command::new("sh");
    shell
        .env("PATH", format!("{directory}:{}", std::env::var("PATH").unwrap()))
        .env("no_proxy", "*");
    format!("{command}: {:?}", finish(shell.args(["-c", &command])).await)
}

/// Removes what differs between servers with equal data: times, random ids, and the progress of work.
fn without_accidents(value: Value) -> Value {
    let others = ["at", "executionId", "since", "backlog", "counts", "changed", "revision"];
    let is_kept = |name: &str| !name.ends_with("At") && !others.contains(&name);
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter().filter(|(name, _)| is_kept(name));
            fields.map(|(name, it)| (name, without_accidents(it))).collect()
        }
        Value::Array(items) => items.into_iter().map(without_accidents).collect(),
        other => other,
    }
}

async fn read(server: &TestServer, path: &str) -> String {
    let path = format!("/api/v1/hubs/default{path}").replace("default/../", "");
    let body = request(server, "GET", path.trim_end_matches('/'), "").await.2;
    without_accidents(serde_json::from_str(&body).unwrap()).to_string()
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn each_form_has_the_effect_of_its_commands() {
    let servers = join_all([(); 3].map(|()| server_with_data())).await;
    for row in CASES.trim().lines() {
        let [form, input, path, effect] =
            row.split('|').map(str::trim).collect::<Vec<_>>().try_into().unwrap();
        let before = read(&servers[0], path).await;
        let ways = servers.iter().zip([None, Some("durahub"), Some("curl")]);
        let answers =
            join_all(ways.map(|(server, program)| act(server, program, form, input))).await;
        let is_refused = effect == "refused";
        assert_eq!(answers[0] != "302", is_refused, "{row}: {answers:#?}");
        let has_effect = async || {
            let states = join_all(servers.iter().map(|it| read(it, path))).await;
            let is_right = match is_refused {
                true => states[0] == before,
                false => states[0] != before && states[0].contains(effect),
            };
            if is_right && states.iter().all(|it| *it == states[0]) {
                Ok(())
            } else {
                Err(states.join("\n"))
            }
        };
        until(format!("{row}: {answers:#?}"), has_effect).await;
    }
}

#[tokio::test]
async fn each_form_has_a_case() {
    let server = TestServer::start().await;
    let name_of = |page: &'static str| page.split(['?', ' ']).next().unwrap();
    let tested: Vec<_> = CASES.trim().lines().map(name_of).chain(TESTED_IN_A_BROWSER).collect();
    let pages = OPERATIONS.lines().filter_map(|row| Some(row.rsplit_once("| /")?.1));
    for page in pages.filter(|page| !tested.contains(&name_of(page))) {
        // Only a form answers with a preview.
        let answer = request(&server, "POST", &format!("/hubs/default/{page}"), "preview=1").await;
        assert_eq!(html::command(&answer.2, "curl"), None, "add {page} to the cases");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_form_keeps_what_has_changed_since_it_was_opened() {
    let server = TestServer::start().await;
    let (limit, handler) = ("rule default --activity pay", "rule default --orchestration a");
    for (form, input, command, [first, meanwhile, edit]) in [
        (
            "limit-set?name=pay",
            "concurrent=3",
            limit,
            ["--concurrent 5", "--timeout 2m", "--concurrent 3"],
        ),
        (
            "handler?name=a",
            "on-failure=tell&undoes=no",
            handler,
            ["--on-cancel old --undoes=no", "--on-cancel new --undoes=no", "--on-failure tell"],
        ),
        (
            "settings",
            "keep-completed=5d",
            "set default",
            ["--keep-failed 1d", "--keep-failed 90d", "--keep-completed 5d"],
        ),
    ] {
        let change =
            async |flags: &str| line(&server, &format!("hub {command} {flags}")).await.code(0);
        let state = async || [read(&server, "/").await, read(&server, "/limits").await];
        change(first).await;
        let path = format!("/hubs/default/{form}");
        let body = fill(&server, &path, input).await;
        change(meanwhile).await;
        line(&server, "hub limit default --activity pay --pause").await.code(0);
        assert_eq!(request(&server, "POST", &path, body).await.0, 302);
        let after_form = state().await;
        change(&format!("{meanwhile} {edit}")).await;
        assert_eq!(after_form, state().await, "{form}");
    }
}

#[tokio::test]
async fn the_form_of_a_schedule_keeps_texts_that_it_cannot_show() {
    let server = TestServer::start().await;
    let exact = json!({ "orchestration": "A", "cron": ["@yearly"], "input": "[\r\n]", "tags": { "a=b": " c " } });
    request(&server, "PUT", "/api/v1/hubs/default/server-schedules/s", exact.to_string()).await;
    assert_eq!(act(&server, None, "schedule-update?schedule=s", "jitter=5m").await, "302");
    let stored = &rest(&server, "/server-schedules/s").await["settings"];
    assert_eq!([&stored["input"], &stored["tags"]], [&exact["input"], &exact["tags"]]);
}
