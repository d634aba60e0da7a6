//! Applies random files to one task hub, between pauses and interrupted applies.
//!
//! `HUB_FILES=500 cargo test --test server hub_files::random` applies more files.

use std::collections::BTreeSet;
use std::time::Duration;

use durahub_proto::own;
use durahub_proto::own::task_hub_file_service_client::TaskHubFileServiceClient;
use fastrand::Rng;
use harness::TestServer;
use serde_json::{Value, json};

use super::{export, hub, read};

const NAMES: [&str; 6] = ["charge", "*", "import-*", "shop.order", "prüfen", "it's\"odd\""];

/// Keeps about half of the options, each with one of its values.
fn some_of(random: &mut Rng, options: &Value) -> Value {
    let options = half_of(random, options.as_object().unwrap());
    options
        .map(|(key, values)| (key, random.choice(values.as_array().unwrap()).unwrap().clone()))
        .collect()
}

fn half_of<T>(random: &mut Rng, items: impl IntoIterator<Item = T>) -> std::vec::IntoIter<T> {
    Vec::from_iter(items.into_iter().filter(|_| random.bool())).into_iter()
}

fn rule(random: &mut Rng, section: &str) -> Value {
    let (times, or_never) = (json!(["1s 500ms", "2m", "1d"]), json!(["3m", "7d", "never"]));
    let handlers = json!(["Undo", "tell staff", "off"]);
    let mut options = match section {
        "orchestrations" => {
            json!({ "deadline": or_never, "on_cancel": handlers, "on_failure": handlers })
        }
        "activities" => json!({ "timeout": or_never, "lease": times }),
        _ => json!({ "batch": [1, 100], "idle": ["30d", "1h", "off"] }),
    };
    options["concurrent"] = json!([1, 5, u32::MAX]);
    options["per_second"] = json!([0.00001, 0.1, 7]);
    let mut rule = some_of(random, &options);
    let named = ["on_cancel", "on_failure"]
        .into_iter()
        .filter(|it| rule.get(it).is_some_and(|it| it != "off"));
    match (&named.collect::<Vec<_>>()[..], random.usize(..4)) {
        (both @ [_, _], index @ 0..2) => rule["undoes"] = json!(both[index]),
        ([_, ..], 2) => rule["undoes"] = json!(true),
        _ => {}
    }
    let mut per_tag = some_of(random, &json!({ "grace": times, "per_second": [2.5] }));
    per_tag["per_tag"] = json!(random.choice(["tenant", "Region"]));
    per_tag["concurrent"] = json!(random.u8(1..4));
    match (rule == json!({}), section != "entities" && random.bool()) {
        (_, false) => rule,
        (true, true) => per_tag,
        (false, true) => json!([rule, per_tag]),
    }
}

fn schedule(random: &mut Rng) -> Value {
    let mut options = json!({
        "cron": ["0 3 * * *", ["0 4 * * mon", "*/5 * * * *"]],
        "zone": ["Europe/Berlin", "UTC"],
        "version_name": ["1.10", ""],
        "tags": [{ "a.b": "ü" }, { "team": "", "durahub.priority": "1" }],
        "overlap": ["wait", "allow", "terminate"],
        "catch_up": ["1h", "2d"],
        "jitter": ["30s"],
        "first": ["2100-01-31T08:00:00Z", "2100-01-31T08:00:00.5Z"],
        "last": ["2200-01-01T00:00:00Z"],
    });
    match random.bool() {
        true => options["input"] = json!(["{\"b\": 1.0,\r\n\"a\": \"'''\\\\\"}", "null"]),
        false => options["raw_input"] = json!(["plain\u{1b}", ""]),
    }
    let mut schedule = some_of(random, &options);
    schedule["start"] = json!(random.choice(["Report", "poll"]));
    schedule["every"] = random.choice([json!("1d"), json!(["6h", "1h 30m"])]).unwrap();
    schedule
}

/// Each value has the form of an export, so the file itself is the expected result.
fn configuration(random: &mut Rng) -> Value {
    let mut file = some_of(
        random,
        &json!({ "on_nondeterminism": ["hold", "fail"], "unawaited_activities": ["drop"] }),
    );
    let times = json!(["30d", "1year", "off"]);
    file["task_hub"] = json!("shop");
    file["retention"] =
        some_of(random, &json!({ "completed": times, "failed": times, "terminated": times }));
    for section in ["orchestrations", "activities", "entities"] {
        let rules = half_of(random, NAMES).map(|name| (name, rule(random, section)));
        file[section] = rules.filter(|(_, rule)| *rule != json!({})).collect();
    }
    file["schedules"] = half_of(random, ["nightly", "Nightly", "v1.2"])
        .map(|name| (name, schedule(random)))
        .collect();
    file.as_object_mut().unwrap().retain(|_, table| *table != json!({}));
    file
}

async fn interrupt_apply(server: &TestServer, text: &str, after: Duration) {
    let mut request = tonic::Request::new(own::TaskHubFile {
        text: text.to_owned(),
        prunes: true,
        allows_deletion: true,
    });
    request.metadata_mut().insert("taskhub", "shop".parse().unwrap());
    let mut rpc = TaskHubFileServiceClient::new(server.client().channel());
    if let Ok(answer) = tokio::time::timeout(after, rpc.apply_file(request)).await {
        answer.unwrap();
    }
}

#[tokio::test]
async fn a_task_hub_equals_its_last_file_and_keeps_its_pauses() {
    let (server, elsewhere) =
        (TestServer::start().await, TestServer::start_with_args(&["--ephemeral"]).await);
    read(&server, "hub create").await;
    let mut paused = BTreeSet::new();
    for seed in 0..std::env::var("HUB_FILES").map_or(25, |it| it.parse().unwrap()) {
        let random = &mut Rng::with_seed(seed);
        let file = configuration(random);
        let text = toml::to_string(&file).unwrap();
        println!("file {seed}");

        let name = random.choice(NAMES).unwrap();
        let verb = if paused.remove(name) { "resume" } else { "pause" };
        paused.extend((verb == "pause").then_some(name));
        let toggle = format!("hub limit --activity {name} --{verb}");
        tokio::join!(
            read(&server, &toggle),
            interrupt_apply(&server, &text, Duration::from_millis(random.u64(..60)))
        );

        hub(&server, "apply --prune --yes", &text).await.code(0);
        hub(&server, "diff --prune", &text).await.code(0);
        assert_eq!(read(&server, "hub export").await, file);
        let limits = read(&server, "hub limit").await;
        let found = limits["limits"].as_array().unwrap().iter().filter(|it| it["isPaused"] == true);
        assert_eq!(found.map(|it| it["name"].as_str().unwrap()).collect::<BTreeSet<_>>(), paused);

        read(&elsewhere, "hub delete --yes --idempotent").await;
        hub(&elsewhere, "apply", export(&server, "shop").await).await.code(0);
        assert_eq!(read(&elsewhere, "hub export").await, file);
    }
}
