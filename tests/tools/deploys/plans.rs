//! Random programs whose steps fail a few times. Rewinds, and the resets that their refusals name, complete all of them.

use std::collections::BTreeMap;

use durahub_proto::wire::OrchestrationStatus::Completed;
use futures::{StreamExt as _, stream};
use harness::TestServer;
use serde_json::{Value, json};

use super::{deploy, run};
use crate::sdks::{Sdk, skipped};
use crate::workers::processes::Workers;

const PLANS: u64 = 40;

fn plan(seed: u64) -> Value {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut below = |limit: usize| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % limit
    };
    let (mut statements, mut names) = (Vec::new(), (0..).map(|number| format!("step{number}")));
    for _ in 0..2 + below(3) {
        let kind = ["all", "all", "all", "fallback", "compensate", "timer", "event"][below(7)];
        let calls = names.by_ref().take(if kind == "all" { 1 + below(4) } else { 2 }).map(|name| {
            let (failures, attempts, pause) =
                ([0, 0, 1, 2, 3][below(5)], 1 + below(3), [5, 40, 200][below(3)]);
            json!({
                "key": format!("{seed}/{name}"), "name": name, "isChild": below(5) == 0,
                "failures": failures, "attempts": attempts, "pause": pause,
            })
        });
        statements.push(json!([kind, calls.collect::<Vec<_>>()]));
    }
    statements.into()
}

/// Completes one plan. Returns the kinds of its repairs, and the completed or unfinished steps that they have named.
async fn complete(server: &TestServer, seed: u64) -> (Vec<&'static str>, Vec<String>) {
    let (client, id) = (server.client(), seed.to_string());
    let (mut repairs, mut named) = (Vec::new(), Vec::new());
    client.start(&id, "plan", &plan(seed).to_string()).await;
    loop {
        for _ in 0..4 {
            client.raise(&id, "go", "null").await;
        }
        let state = client.wait(&id).await;
        if state.orchestration_status() == Completed {
            return (repairs, named);
        }
        let error = state.failure_details.unwrap();
        assert!(
            !error.error_type.contains("NonDeterminism") && repairs.len() < 40,
            "{error:?} in {}",
            plan(seed)
        );
        let (_, mut preview) = run(server, &format!("instance rewind {id} --dry-run")).await;
        let refusal = preview["refusal"].as_str().map(str::to_owned);
        repairs.push(if refusal.is_some() { "reset" } else { "rewind" });
        let code = match refusal {
            None => run(server, &format!("instance rewind {id}")).await.0,
            Some(refusal) => {
                let (code, done) = run(
                    server,
                    &format!("{} --yes", refusal.split_once("run: durahub ").unwrap().1),
                )
                .await;
                preview = done;
                code
            }
        };
        assert_eq!(code, 0, "{preview}");
        let steps =
            preview["steps"].as_array().unwrap().iter().filter(|it| it["effect"] != "repeats");
        named.extend(steps.map(|it| format!("{seed}/{}", it["name"].as_str().unwrap())));
    }
}

async fn repair_plans(sdk: Sdk) {
    if skipped() {
        return;
    }
    let server = TestServer::start().await;
    let endpoint = server.addresses.grpc.to_string();
    let mut workers = Workers::new(&endpoint, None);
    deploy(&mut workers, &sdk, "good", &endpoint).await;
    let results: Vec<_> = stream::iter(0..PLANS)
        .map(|seed| complete(&server, seed))
        .buffer_unordered(4)
        .collect()
        .await;

    let mut spare_runs: BTreeMap<String, i32> = BTreeMap::new();
    for step in results.iter().flat_map(|(_, named)| named) {
        *spare_runs.entry(step.clone()).or_insert(1) += 1;
    }
    for step in workers.runs() {
        let spare = spare_runs.entry(step.clone()).or_insert(1);
        *spare -= 1;
        assert!(*spare >= 0, "{step} has run again, although no preview has named it");
    }
    let count =
        |kind| results.iter().flat_map(|(repairs, _)| repairs).filter(|it| **it == kind).count();
    assert!(count("rewind") > 20 && count("reset") > 3, "{results:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn repairs_complete_random_python_programs() {
    repair_plans(Sdk::python()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repairs_complete_random_javascript_programs() {
    repair_plans(Sdk::javascript()).await;
}
