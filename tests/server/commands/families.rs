//! `durahub instance repair` on all surfaces (S26). The engine's tests have the rows of its table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use harness::actions::{complete, fail, failure, schedule_task, start_child};
use harness::rest::Request;
use harness::wait::until;
use harness::{Program, TestServer, WorkerOptions};
use serde_json::{Value, json};

use super::compensation::with_rule;
use super::repairs::page;
use super::{line, request, rest};

const SELLERS: i32 = 6;

#[derive(Default)]
struct Bank {
    /// The answers to the payments of these sellers are lost.
    broken: BTreeSet<String>,
    refuses_refunds: bool,
    balances: BTreeMap<String, i32>,
}

/// A run awaits all its payouts, and then fails with an error of its own.
fn program(bank: &Arc<Mutex<Bank>>) -> Program {
    let (paying, refunding) = (bank.clone(), bank.clone());
    let one_step =
        |activity: &'static str, input: &str, result: Option<Result<String, _>>| match result {
            None => vec![schedule_task(1, activity, input)],
            Some(Ok(_)) => vec![complete(2, "")],
            Some(Err(error)) => vec![fail(2, error)],
        };
    Program::new()
        .orchestrator("Run", |history| {
            let results: Vec<_> = (0..SELLERS).map(|number| history.result(number)).collect();
            let start = |number| {
                start_child(number, &format!("s{number}"), "Order", &format!(r#""s{number}""#))
            };
            let open: Vec<_> =
                (0..SELLERS).filter(|it| results[*it as usize].is_none()).map(start).collect();
            match results.iter().flatten().all(Result::is_ok) {
                _ if !open.is_empty() => open,
                true => vec![complete(SELLERS, "all paid")],
                false => vec![fail(SELLERS, failure("RuntimeError", "some payouts have failed"))],
            }
        })
        .orchestrator("Order", move |history| one_step("pay", history.input(), history.result(1)))
        .orchestrator("undo", move |history| {
            let end: Value = serde_json::from_str(history.input()).unwrap();
            one_step("refund", &end["input"].to_string(), history.result(1))
        })
        .activity("pay", move |seller| {
            let (mut bank, seller) = (paying.lock().unwrap(), seller.trim_matches('"'));
            *bank.balances.entry(seller.to_owned()).or_default() += 1;
            match bank.broken.contains(seller) {
                true => Err(failure("Timeout", "no answer")),
                false => Ok(String::new()),
            }
        })
        .activity("refund", move |seller| {
            let mut bank = refunding.lock().unwrap();
            if bank.refuses_refunds {
                return Err(failure("ConnectionError", "down"));
            }
            *bank.balances.entry(seller.trim_matches('"').to_owned()).or_default() -= 1;
            Ok(String::new())
        })
}

/// The payouts `s1`, `s2` and `s3` fail. The run waits for their refunds, and then fails too. Afterwards the bank works again.
async fn after_an_outage(refuses_refunds: bool) -> (TestServer, Arc<Mutex<Bank>>, impl Sized) {
    let server = with_rule("--undoes").await;
    let broken = ["s1", "s2", "s3"].map(str::to_owned).into();
    let bank = Arc::new(Mutex::new(Bank { broken, refuses_refunds, ..Default::default() }));
    let worker = program(&bank).run(&server.client(), WorkerOptions::default());
    server.client().start("run", "Run", "").await;
    if refuses_refunds {
        let is_waiting = async || {
            let reasons = rest(&server, "/orchestrations/run/waiting").await["items"].take();
            let awaited = reasons.to_string().matches("has not completed").count();
            awaited == 3 && reasons.as_array().unwrap().len() == 3
        };
        until("the run waits for the failed refunds alone", is_waiting).await;
    } else {
        server.client().wait("run").await;
    }
    bank.lock().unwrap().broken.clear();
    bank.lock().unwrap().refuses_refunds = false;
    (server, bank, worker)
}

async fn assert_each_is_paid_once(server: &TestServer, bank: &Mutex<Bank>) {
    assert_eq!(server.client().output("run").await, "all paid");
    let balances: Vec<_> = bank.lock().unwrap().balances.values().copied().collect();
    assert_eq!(balances, [1; SELLERS as usize]);
}

/// Returns texts such as `3 startsOver`.
fn groups(report: &Value) -> Vec<String> {
    let text = |it: &Value| format!("{} {}", it["count"], it["treatment"].as_str().unwrap());
    report["groups"].as_array().unwrap().iter().map(text).collect()
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn one_command_finishes_the_refunds_and_pays_again_and_the_next_one_takes_the_rest() {
    let (server, bank, _worker) = after_an_outage(true).await;
    let preview = line(&server, "instance repair run --start-over --dry-run").await;
    assert!(preview.out.starts_with("REPEATS: all steps of 3 undone instances"), "{}", preview.out);
    assert!(preview.out.contains("\n3 start over after their compensation (s1, s2, s3)\n"));
    let warning = "Warning: the code of run gets a child's failure";
    assert!(!preview.code(0).out.contains(warning));
    let without_option = line(&server, "instance repair run --dry-run").await;
    assert!(without_option.out.contains(warning), "{}", without_option.out);

    bank.lock().unwrap().broken.insert("s3".to_owned());
    let done = line(&server, "instance repair run --start-over --output json").await.json();
    // The waiting run has started its children over by itself, and the result says so.
    assert_eq!(groups(&done)[0], "3 handlerRunsAgain", "{done}");
    assert!(groups(&done).contains(&"3 startsOver".to_owned()), "{done}");
    server.client().wait("run").await;
    let balances = ["s1", "s2", "s3"].map(|it| bank.lock().unwrap().balances[it]);
    assert_eq!(balances, [1, 1, 0]);
    bank.lock().unwrap().broken.clear();

    line(&server, "instance repair run").await.code(4).says("add --start-over");
    line(&server, "instance repair s3 --start-over").await.code(0).says("1 starts over (s3)");
    assert_each_is_paid_once(&server, &bank).await;
    let child = rest(&server, "/orchestrations/s3").await;
    assert_eq!(child["parentInstanceId"], "run");
    assert_eq!(rest(&server, "/orchestrations/s3/executions").await["items"][2]["isCurrent"], true);
    line(&server, "instance repair run").await.code(9);
    line(&server, "instance repair nobody").await.code(3);
}

#[tokio::test]
async fn no_advice_names_a_reset_of_the_parent() {
    let (server, _bank, _worker) = after_an_outage(false).await;
    let refused = line(&server, "instance rewind run --repeat-failed").await;
    assert!(!refused.err.contains("reset"), "{}", refused.err);
    refused.code(4).says("durahub instance repair run --start-over --dry-run");
    assert!(page(&server, "rewind?id=s1").await.contains("/repair?id=s1"));

    let reset = line(&server, "instance reset run --to 1 --dry-run").await;
    let repeats: Vec<_> = reset.out.lines().take_while(|it| it.starts_with("REPEATS: ")).collect();
    assert!(repeats.len() == 1 && repeats[0].contains("pay (in 2 instances"), "{}", reset.out);
    assert_eq!(reset.out.matches("the steps of 3 handlers").count(), 1, "{}", reset.out);
    let form = page(&server, "reset?id=run&to=1").await;
    assert!(form.find(r#"class="harm""#).is_some_and(|it| Some(it) < form.find(r#"class="note""#)));
}

#[tokio::test]
async fn a_request_makes_one_pass_and_a_form_repeats_itself_while_handlers_run() {
    let (server, bank, _worker) = after_an_outage(true).await;
    line(&server, "hub limit default --activity refund --pause").await.code(0);
    let parent = page(&server, "orchestrations/run").await;
    assert!(parent.contains("Waiting for the compensation of child s1"), "{parent}");
    assert!(parent.contains("/repair?id=run"), "{parent}");
    let post = async |body| {
        Request::new("POST /orchestrations/run/repair", body).send(server.addresses.http).await
    };
    post(json!({ "attempt": "yesterday" })).await.is_problem(400, "attempt: ");
    let path = "/api/v1/hubs/default/orchestrations/run/repair";
    let (_, _, pass) = request(&server, "POST", path, r#"{"startOver": true}"#).await;
    let pass: Value = serde_json::from_str(&pass).unwrap();
    assert_eq!(groups(&pass), ["3 handlerRunsAgain"]);
    assert_eq!(pass["isWaiting"], true);
    line(&server, "instance repair run --start-over --timeout 1ms").await.code(8);

    let form = "/hubs/default/repair?id=run&start-over=yes";
    let (status, _, waiting) = request(&server, "POST", form, "attempt=1").await;
    assert!(status == 200 && waiting.contains("data-repeat"), "{waiting}");
    line(&server, "hub limit default --activity refund --resume").await.code(0);
    until("the form is done", async || request(&server, "POST", form, "attempt=1").await.0 == 302)
        .await;
    assert_each_is_paid_once(&server, &bank).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_job_repairs_the_matching_children_and_their_parent_once() {
    let (server, bank, _worker) = after_an_outage(false).await;
    line(&server, "job create rewind id:s1 --start-over --dry-run").await.code(2).says("repair");
    line(&server, "job create repair id:s1 --yes").await.code(9).says("can only start over");
    let job = "job create repair id:s1,s2 --start-over --output json";
    let dry_run = line(&server, &format!("{job} --dry-run")).await.json();
    assert_eq!(groups(&dry_run["repair"]), ["1 continues", "2 startsOver"]);

    line(&server, &format!("{job} --yes --no-wait")).await.code(0);
    server.advance_time("11s");
    let finished = line(&server, "job get 1 --watch --output json").await.json();
    assert_eq!((&finished["changed"], &finished["skipped"]), (&json!(3), &json!(0)));
    server.client().wait("run").await;
    let executions = rest(&server, "/orchestrations/run/executions").await;
    assert_eq!(executions["items"].as_array().unwrap().len(), 2);
    assert_eq!(
        rest(&server, "/orchestrations?q=job:1").await["items"].as_array().unwrap().len(),
        3
    );

    line(&server, "instance repair run --start-over").await.code(0).says("1 starts over (s3)");
    assert_each_is_paid_once(&server, &bank).await;
}

#[tokio::test]
async fn the_dashboard_and_the_rest_api_keep_a_failed_payout_from_starting_over() {
    let (server, bank, _worker) = after_an_outage(false).await;
    assert!(page(&server, "orchestrations/s1").await.contains("/terminate?id=s1"));
    assert!(page(&server, "terminate?id=s1").await.contains("has already failed"));
    request(&server, "POST", "/hubs/default/terminate?id=s1", "").await;
    assert!(page(&server, "orchestrations/s1").await.contains("terminated after its failure"));
    let terminate = Request::new("POST /orchestrations/s2/terminate", json!({}));
    terminate.send(server.addresses.http).await.warns(204, "has already failed");
    assert_eq!(rest(&server, "/orchestrations/s2").await["ending"]["lateStop"], "terminated");

    let done = line(&server, "instance repair run --start-over --output json").await.json();
    assert_eq!(groups(&done), ["1 continues", "1 startsOver", "2 stays"]);
    server.client().wait("run").await;
    let balances: Vec<_> = bank.lock().unwrap().balances.values().copied().collect();
    assert_eq!(balances, [1, 0, 0, 1, 1, 1]);
}
